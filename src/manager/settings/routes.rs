//! What the routes of a spec mean for its tasks.
//!
//! A route publishes no port. Each task gets an ingress port without a published number for it, so that its node maps the port as
//! it does for the routing mesh. Only tasks have these ports: no service does.

use std::collections::BTreeSet;

use super::limits::MAX_PORTS;
use super::{ports, proxy_protocol};
use skep_base::types::object::{Endpoint, PortConfig, Protocol, PublishMode, ServiceSpec};
use skep_base::types::workload::https::route::{self, MAX_PER_SERVICE};
use skep_base::types::{Code, Status};

/// The endpoint of a new task. The published ports come first, because the first port is the `PORT` of a process.
pub fn task_endpoint(spec: &ServiceSpec) -> Option<Box<Endpoint>> {
    let mut endpoint = spec.endpoint.clone();
    for target_port in unpublished_ports(spec) {
        let name = route::LABEL.to_owned();
        let protocol = Protocol::Tcp;
        let publish_mode = PublishMode::Ingress;
        let port = PortConfig { name, protocol, target_port, published_port: 0, publish_mode };
        endpoint.get_or_insert_default().ports.push(port);
    }
    endpoint.map(|spec| Box::new(Endpoint { spec, ..Endpoint::default() }))
}

/// The ports that tasks have only for routes.
pub fn unpublished_ports(spec: &ServiceSpec) -> BTreeSet<u32> {
    let routed = route::ports(&spec.annotations.labels).into_iter();
    routed.filter(|port| !ports(spec).iter().any(|it| leads_to(it, *port))).map(u32::from).collect()
}

/// Whether a task has this port only for a route.
pub fn is_for_route(port: &PortConfig) -> bool {
    port.name == route::LABEL
}

/// Whether a route to `target` can use this port of a task.
pub fn leads_to(port: &PortConfig, target: u16) -> bool {
    (port.protocol, port.publish_mode, port.target_port) == (Protocol::Tcp, PublishMode::Ingress, target.into())
}

/// Validates the routes of a spec against each other and against the rest of it.
pub fn check(spec: &ServiceSpec) -> Result<(), Status> {
    let refuse = |message: String, hint: &str| Err(Status::new(Code::InvalidArgument, message).with_hint(hint));
    if ports(spec).iter().any(is_for_route) {
        return refuse(format!("publish: the name {} is reserved", route::LABEL), "give the port another name");
    }
    let routes = route::of(&spec.annotations.labels);
    if routes.len() > MAX_PER_SERVICE {
        let message = format!("the service has {} routes, and the limit is {MAX_PER_SERVICE}", routes.len());
        return refuse(message, "each host of a label counts; one wildcard such as *.example.com may replace many");
    }
    for (index, it) in routes.iter().enumerate() {
        let key = route::key(&it.name);
        if let Some(other) = routes[..index].iter().find(|other| (&other.host, &other.path) == (&it.host, &it.path)) {
            let message = format!("labels {} and {key} both have the route {}", route::key(&other.name), it.address());
            return refuse(message, "remove one, or give it a path= of its own");
        }
        let Some(port) = it.port() else { continue };
        if spec.mode.is_job() {
            return refuse(format!("label {key}: a job serves no requests"), "use the mode replicated or global");
        }
        if proxy_protocol::of_spec(spec).is_some() && ports(spec).iter().any(|it| leads_to(it, port)) {
            let message = format!("label {key}: port {port} expects the PROXY protocol, which a route does not send");
            let hint = "remove skep.proxy-protocol, or route to another port; X-Forwarded-For has the client's address";
            return refuse(message, hint);
        }
    }
    match ports(spec).len() + unpublished_ports(spec).len() {
        0..=MAX_PORTS => Ok(()),
        count => refuse(format!("with its routes the service has {count} ports, and the limit is {MAX_PORTS}"), ""),
    }
}

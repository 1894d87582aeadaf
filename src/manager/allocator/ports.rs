//! Gives services their published ports.
//!
//! Ports are allocated in the change that writes the service, so a clash is refused at once. A service owns a port through
//! a custom index of its annotations. The change demands that no other service has that index, which makes two concurrent
//! claims of one port exclude each other.
//!
//! Two services may publish one port in host mode: the scheduler keeps their tasks on different nodes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use crate::settings;
use crate::volumes::given;
use skep_base::types::object::{Endpoint, NodeState, PortConfig, Protocol, PublishMode, Service, ServiceSpec};
use skep_base::types::{Code, Kind, Operation, Selector, Status};
use skep_consensus::store::State;

/// Ingress ports that a spec leaves open come from here.
const DYNAMIC_PORTS: RangeInclusive<u32> = 30_000..=32_767;

/// Sets the endpoint and the port indices of `service` from its spec. Keeps the dynamic ports and the virtual
/// addresses of its present endpoint. Returns the demands that must precede the write of the service in its change.
pub fn allocate_ports(state: &State, service: &mut Service) -> Result<Vec<Operation>, Status> {
    let former = service.endpoint.take();
    let of_daemons = LazyCell::new(|| daemon_ports(state));
    let daemon = |port: &PortConfig| {
        let is_proxied = (port.protocol, port.publish_mode) == (Protocol::Tcp, PublishMode::Ingress);
        is_proxied.then(|| of_daemons.get(&port.published_port)).flatten()
    };
    let is_free =
        |port: &PortConfig| state.find_some(Kind::Service, &rivals(port), 1).is_empty() && daemon(port).is_none();
    let ports = choose_ports(&service.spec, former.as_ref(), is_free)?;
    // A port that the service has already must not stop it from being scaled or updated.
    let key = |port: &PortConfig| (port.protocol, port.published_port, port.publish_mode);
    let is_new = |port: &&PortConfig| former.iter().flat_map(|it| &it.ports).all(|held| key(held) != key(port));
    if let Some((port, (node, flag))) = ports.iter().filter(is_new).find_map(|port| Some((port, daemon(port)?))) {
        let message = format!("port {} is already in use by skep itself, as {flag} of node {node}", port_name(port));
        return Err(Status::new(Code::InvalidArgument, message)
            .with_hint(format!("publish another port, or give that node another {flag}")));
    }
    let Endpoint { virtual_ips, .. } = former.unwrap_or_default();
    let mut indices = BTreeMap::new();
    let mut any_of = Vec::new();
    for port in ports.iter().filter(|port| port.published_port != 0) {
        for rival in rivals(port) {
            let holders = state.find_some(Kind::Service, std::slice::from_ref(&rival), 2);
            if let Some(other) = holders.iter().find(|holder| holder.object.id() != service.id) {
                let holder = other.object.name().unwrap_or_default();
                let message = format!("port {} is already published by service {holder}", port_name(port));
                return Err(Status::new(Code::InvalidArgument, message).with_hint("publish another port"));
            }
            // The service's own index would fail the demand.
            any_of.extend(holders.is_empty().then_some(rival));
        }
        indices.insert(index_name(port), mode_name(port.publish_mode).to_owned());
    }
    service.spec.annotations.indices = indices;
    // Every write of a spec renews its indices here.
    given::keep_note(state, service);
    let spec = service.spec.endpoint.clone().or_else(|| (!virtual_ips.is_empty()).then(Default::default));
    service.endpoint = spec.map(|spec| Endpoint { spec, ports, virtual_ips });
    Ok((!any_of.is_empty()).then_some(Operation::RequireNone { kind: Kind::Service, any_of }).into_iter().collect())
}

/// The ports of a spec, with a number for each ingress port that it leaves open: the one that it has in the `former`
/// endpoint, or the first that is free.
pub fn choose_ports(
    spec: &ServiceSpec,
    former: Option<&Endpoint>,
    is_free: impl Fn(&PortConfig) -> bool,
) -> Result<Vec<PortConfig>, Status> {
    let mut ports = settings::ports(spec).to_vec();
    let mut taken: BTreeSet<(Protocol, u32)> = ports.iter().map(|port| (port.protocol, port.published_port)).collect();
    let mut former = former.map(dynamic_ports).unwrap_or_default();
    let is_open = |port: &&mut PortConfig| port.published_port == 0 && port.publish_mode == PublishMode::Ingress;
    for port in ports.iter_mut().filter(is_open) {
        let same = former.iter().position(|it| (it.protocol, it.target_port) == (port.protocol, port.target_port));
        let kept = same.map(|at| former.remove(at).published_port);
        port.published_port = kept.filter(|number| taken.insert((port.protocol, *number))).unwrap_or(0);
    }
    let mut next = BTreeMap::new();
    for port in ports.iter_mut().filter(is_open) {
        let is_usable = |number: &u32| {
            !taken.contains(&(port.protocol, *number))
                && is_free(&PortConfig { published_port: *number, ..port.clone() })
        };
        port.published_port = next.entry(port.protocol).or_insert(DYNAMIC_PORTS).find(is_usable).ok_or_else(|| {
            Status::new(Code::FailedPrecondition, "all ports from 30000 to 32767 are published")
                .with_hint("name a port: `--publish 8080:80`")
        })?;
    }
    Ok(ports)
}

/// The modes in which no other service may publish a port that one publishes in `mode`.
pub const fn rival_modes(mode: PublishMode) -> &'static [PublishMode] {
    match mode {
        PublishMode::Ingress => &[PublishMode::Ingress, PublishMode::Host],
        PublishMode::Host => &[PublishMode::Ingress],
    }
}

/// A published port as people write it: `80/tcp`.
pub fn port_name(port: &PortConfig) -> String {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    format!("{}/{protocol}", port.published_port)
}

/// The TCP ports that some node cannot publish, each with the name of such a node and the flag of its daemon.
fn daemon_ports(state: &State) -> BTreeMap<u32, (&str, &str)> {
    let descriptions = state.nodes().filter(|node| node.status.state != NodeState::Down).map(|node| &node.description);
    descriptions
        .flat_map(|it| it.daemon_ports().map(|(port, flag)| (port.into(), (it.hostname.as_str(), flag))))
        .collect()
}

/// The ports of an endpoint that its spec left open. Both lists have the same order.
fn dynamic_ports(endpoint: &Endpoint) -> Vec<PortConfig> {
    let pairs = endpoint.spec.ports.iter().zip(&endpoint.ports);
    pairs
        .filter(|(asked, given)| asked.published_port != given.published_port)
        .map(|(_, given)| given.clone())
        .collect()
}

/// Selects the services whose ports clash with this one.
fn rivals(port: &PortConfig) -> Vec<Selector> {
    let modes = rival_modes(port.publish_mode);
    modes.iter().map(|mode| Selector::Custom { index: index_name(port), value: mode_name(*mode).to_owned() }).collect()
}

fn index_name(port: &PortConfig) -> String {
    format!("port:{}", port_name(port))
}

const fn mode_name(mode: PublishMode) -> &'static str {
    match mode {
        PublishMode::Ingress => "ingress",
        PublishMode::Host => "host",
    }
}

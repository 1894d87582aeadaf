//! Checks which hosts and paths a service may claim with its routes, in the change that writes the service.
//!
//! Each combination of host and path belongs to one service. Each host belongs to one stack, and a wildcard claims all
//! hosts that it matches. A route with `shared=true` opens its host to other stacks. A host is checked only when a
//! stack first uses it, so removing `shared=true` takes no route away.
//!
//! As with ports, the claims are custom indices of the store. The change has a precondition that fails if another
//! service has made a competing claim in the meantime.

use std::collections::{BTreeMap, BTreeSet};

use super::users::{self, MAX_USERS};
use crate::constraint::Constraint;
use crate::guard::ways_around::is_on_host;
use crate::settings;
use skep_base::types::limits::MAX_LABEL_BYTES;
use skep_base::types::object::{Node, PortConfig, Protocol, PublishMode, Service, ServiceSpec};
use skep_base::types::workload::https::dns::wildcard_over;
use skep_base::types::workload::https::route::{self, HttpRoute, MAX_PER_SWARM};
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT, HttpsSettings};
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Expect, Kind, Operation, Selector, Status};
use skep_consensus::store::State;

/// Checks the routes of `service`, and adds their indices to it. Call it after the indices of the ports are set.
/// Returns the preconditions that must precede the service's write.
pub fn claim(state: &State, old: Option<&Service>, service: &mut Service) -> Result<Vec<Operation>, Status> {
    if !entry_ports(&service.spec).is_empty() && super::settings(state).is_some() {
        check_ports(&super::entry_nodes(state), old.map(|old| &old.spec), &service.spec)?;
    }
    let routes = route::of(&service.spec.annotations.labels);
    if routes.is_empty() {
        return Ok(Vec::new());
    }
    let mut preconditions = require_secrets(state, &routes)?;
    preconditions.extend(super::maintenance::require_pages(state, &routes)?);

    // Check the new routes against other services. If the service changes its stack, all its routes count as new.
    let old_spec = old.map(|old| &old.spec);
    let old_spec_in_same_stack = old_spec.filter(|old_spec| stack_of(old_spec) == stack_of(&service.spec));
    let rivals = rival_indices(old_spec_in_same_stack, &routes);
    if !rivals.is_empty() {
        let mut holders = Holders::default();
        for stored_service in state.services() {
            holders.add(&stored_service.spec);
        }
        holders.check(&service.spec).map_err(|clash| clash.status)?;
        preconditions.extend(require_still_unused(state, rivals));
    }

    // Record the claims as indices of the service.
    let annotations = &mut service.spec.annotations;
    for index in routes.iter().flat_map(indices) {
        annotations.indices.insert(index, HELD.to_owned());
    }

    // The indices count towards the size limit of the labels.
    let entries = annotations.labels.iter().chain(&annotations.indices);
    let bytes: usize = entries.map(|(key, value)| key.len() + value.len()).sum();
    if bytes > MAX_LABEL_BYTES {
        return Err(invalid(format!("the labels and routes take {bytes} bytes, and the limit is {MAX_LABEL_BYTES}"))
            .with_hint("a route takes its host about four times; a wildcard may replace many"));
    }
    Ok(preconditions)
}

/// Returns a precondition that fails if another service takes one of these indices before the change is committed.
/// Indices that are already in use are left out, because the caller has checked the services that have them.
fn require_still_unused(state: &State, indices: BTreeSet<String>) -> Option<Operation> {
    let mut unused = Vec::new();
    for index in indices {
        let index_selector = selector(index);
        let is_unused = state.find_some(Kind::Service, std::slice::from_ref(&index_selector), 1).is_empty();
        if is_unused {
            unused.push(index_selector);
        }
    }
    if unused.is_empty() { None } else { Some(Operation::RequireNone { kind: Kind::Service, any_of: unused }) }
}

/// Returns the indices that a service would have if it competed with one of these routes. Routes that the `old` spec
/// already has are skipped.
fn rival_indices(old: Option<&ServiceSpec>, routes: &[HttpRoute]) -> BTreeSet<String> {
    let mut rivals = BTreeSet::new();
    for route in routes {
        let address = address_index(route);
        if old.is_some_and(|old| old.annotations.indices.contains_key(&address)) {
            continue;
        }
        rivals.insert(address);
        rivals.insert(host_index(&route.host));
        // `*.example.com` competes with hosts such as `shop.example.com`, and such a host competes with that wildcard.
        if let Some(domain) = route.host.strip_prefix("*.") {
            rivals.insert(domain_index(domain));
        } else if let Some(wildcard) = wildcard_over(&route.host) {
            rivals.insert(host_index(&wildcard));
        }
    }
    rivals
}

/// Selects the services whose routes take their users from this secret.
pub fn users_of_secret(name: &str) -> Selector {
    selector(secret_index(name))
}

/// Selects the services whose routes have this config as their error page.
pub fn users_of_config(name: &str) -> Selector {
    selector(config_index(name))
}

/// Returns the services that publish port 80 or 443 on an entry node, each with that port.
pub fn publishers<'a>(state: &'a State, settings: &HttpsSettings) -> Vec<(&'a Service, u16)> {
    let entry_nodes: Vec<_> = state.nodes().filter(|node| super::is_entry(settings, node)).collect();
    let mut publishers = Vec::new();
    for service in state.services() {
        for port in entry_ports(&service.spec) {
            if is_in_the_way(&entry_nodes, &service.spec, &port) {
                publishers.push((service, port.published_port as u16));
            }
        }
    }
    publishers
}

/// The routes of a set of services, by host. `stack deploy` uses it to find conflicts before it writes any service.
#[derive(Default)]
pub struct Holders<'a> {
    by_host: BTreeMap<String, Vec<Holder<'a>>>,
    /// The host of each route of a service, by the service's name.
    hosts_by_service: BTreeMap<&'a str, Vec<String>>,
    route_count: usize,
}

/// One route on a host, and the service that has it.
struct Holder<'a> {
    service: &'a str,
    /// The service's stack. All services without a stack count as one owner.
    stack: Option<&'a str>,
    path: String,
    is_shared: bool,
}

/// Why a spec cannot have its routes.
pub struct Clash<'a> {
    /// The name of the service that is in the way. `None` if the swarm would have too many routes.
    pub holder: Option<&'a str>,
    pub status: Status,
}

impl<'a> Holders<'a> {
    pub fn add(&mut self, spec: &'a ServiceSpec) {
        let service = spec.annotations.name.as_str();
        let stack = stack_of(spec);
        for HttpRoute { host, path, is_shared, .. } in route::of(&spec.annotations.labels) {
            self.hosts_by_service.entry(service).or_default().push(host.clone());
            self.by_host.entry(host).or_default().push(Holder { service, stack, path, is_shared });
            self.route_count += 1;
        }
    }

    pub fn remove(&mut self, service: &str) {
        for host in self.hosts_by_service.remove(service).unwrap_or_default() {
            self.by_host.entry(host).or_default().retain(|holder| holder.service != service);
            self.route_count -= 1;
        }
    }

    /// Checks that `spec` may be written, in place of any service with the same name.
    pub fn check(&self, spec: &ServiceSpec) -> Result<(), Clash<'a>> {
        let name = spec.annotations.name.as_str();
        let routes = route::of(&spec.annotations.labels);
        for route in &routes {
            // No other service may have the same host and path.
            let rival = self.on_host(&route.host).find(|holder| holder.path == route.path && holder.service != name);
            if let Some(rival) = rival {
                let status = invalid(format!("the route {} belongs to service {}", route.address(), rival.service))
                    .with_hint("remove it there first (--prune, for a renamed service of a stack), or give this route another host or a path=");
                return Err(Clash { holder: Some(rival.service), status });
            }
            // The host must be open to this stack. One route with `shared=true` shares the whole host.
            let is_shared = routes.iter().any(|sibling| sibling.host == route.host && sibling.is_shared);
            self.check_host(&route.host, is_shared, name, stack_of(spec))?;
        }

        // The swarm must have room for the routes. A spec without routes is never refused.
        let replaced_count = self.hosts_by_service.get(name).map_or(0, Vec::len);
        let count = self.route_count - replaced_count + routes.len();
        if count > MAX_PER_SWARM && !routes.is_empty() {
            let status = invalid(format!("the swarm would have {count} routes, and the limit is {MAX_PER_SWARM}"));
            return Err(Clash { holder: None, status: status.with_hint("`skep route ls` lists them") });
        }
        Ok(())
    }

    /// Checks that a service of this stack may have a route on `host`. `is_shared` is the value of `shared=`.
    fn check_host(&self, host: &str, is_shared: bool, service: &str, stack: Option<&str>) -> Result<(), Clash<'a>> {
        // The host itself must not belong to another stack.
        if self.is_open_to(host, stack) {
            return Ok(());
        }
        if let Some(holder) = self.foreign_holder(host, service, stack) {
            return Err(holder.clash(&format!("the host {host}"), holder.sharing_hint()));
        }

        // If the host is a plain name, the wildcard that covers it must not belong to another stack.
        if let Some(wildcard) = wildcard_over(host) {
            if !self.is_open_to(&wildcard, stack)
                && let Some(holder) = self.foreign_holder(&wildcard, service, stack)
            {
                return Err(holder.clash(&format!("{wildcard}, which covers {host},"), holder.sharing_hint()));
            }
            return Ok(());
        }

        // The host is a wildcard. It may cover a host of another stack only if it is shared.
        if is_shared {
            return Ok(());
        }
        for other_host in self.by_host.keys() {
            let is_covered = wildcard_over(other_host).as_deref() == Some(host);
            if is_covered && let Some(holder) = self.foreign_holder(other_host, service, stack) {
                let hint = "add shared=true to this route; a host with a route of its own keeps it".to_owned();
                return Err(holder.clash(&format!("{other_host}, which {host} covers,"), hint));
            }
        }
        Ok(())
    }

    /// Whether the stack already has a route on this host, or some route shares the host with all stacks.
    fn is_open_to(&self, host: &str, stack: Option<&str>) -> bool {
        self.on_host(host).any(|holder| holder.stack == stack || holder.is_shared)
    }

    /// Finds a route on this host that belongs neither to `service` nor to `stack`.
    fn foreign_holder(&self, host: &str, service: &str, stack: Option<&str>) -> Option<&Holder<'a>> {
        self.on_host(host).find(|holder| holder.stack != stack && holder.service != service)
    }

    /// Returns the routes on exactly this host.
    fn on_host<'s>(&'s self, host: &str) -> std::slice::Iter<'s, Holder<'a>> {
        self.by_host.get(host).map(Vec::as_slice).unwrap_or_default().iter()
    }
}

impl<'a> Holder<'a> {
    /// Returns the refusal which says that `subject` belongs to this holder.
    fn clash(&self, subject: &str, hint: String) -> Clash<'a> {
        let owner = self.stack.map_or("no stack".to_owned(), |stack| format!("stack {stack:.80}"));
        let status = invalid(format!("{subject} belongs to service {} of {owner}", self.service)).with_hint(hint);
        Clash { holder: Some(self.service), status }
    }

    fn sharing_hint(&self) -> String {
        format!("to let others use it, add shared=true to the route of {}", self.service)
    }
}

/// Refuses a new use of port 80 or 443 while HTTPS is on. A port that the service already has is accepted, so that the
/// service can still be scaled and updated.
pub fn check_ports(entry_nodes: &[&Node], old: Option<&ServiceSpec>, spec: &ServiceSpec) -> Result<(), Status> {
    let old_ports = old.map(entry_ports).unwrap_or_default();
    for port in entry_ports(spec) {
        let is_already_held = old_ports.iter().any(|old_port| {
            old_port.published_port == port.published_port && old_port.publish_mode == port.publish_mode
        });
        if !is_already_held && is_in_the_way(entry_nodes, spec, &port) {
            return Err(port_refusal(spec, &port));
        }
    }
    Ok(())
}

/// Returns the error for a spec that uses port 80 or 443, with a hint that fits the way in which it uses the port.
fn port_refusal(spec: &ServiceSpec, port: &PortConfig) -> Status {
    let hint = if is_on_host(spec) {
        "on the network host, the program must listen on another port; or take the service off that network".to_owned()
    } else if route::is_routed(&spec.annotations.labels) {
        "a route needs no published port: remove it from `ports` or --publish".to_owned()
    } else {
        format!("remove the port, and give the service the label skep.route=HOST:{} instead", port.target_port)
    };
    invalid(format!("port {}/tcp is in use by HTTPS on the entry nodes", port.published_port)).with_hint(hint)
}

/// Returns the spec's ports that occupy TCP port 80 or 443 of a node.
pub fn entry_ports(spec: &ServiceSpec) -> Vec<PortConfig> {
    let mut node_ports = settings::ports(spec).to_vec();

    // On the network `host`, a task listens on the node itself. So a route's port occupies a port of the node too, and
    // HAProxy would send the route's requests to itself.
    if is_on_host(spec) {
        let routes = route::of(&spec.annotations.labels);
        for port in routes.iter().filter_map(HttpRoute::port) {
            node_ports.push(PortConfig {
                published_port: port.into(),
                target_port: port.into(),
                publish_mode: PublishMode::Host,
                ..PortConfig::default()
            });
        }
    }

    let web_ports = [HTTP_PORT, HTTPS_PORT].map(u32::from);
    node_ports.retain(|port| port.protocol == Protocol::Tcp && web_ports.contains(&port.published_port));
    node_ports
}

/// Whether the service could occupy this port on an entry node. An ingress port is open on every node. A port in host
/// mode matters only if the service's constraints allow a task on an entry node.
fn is_in_the_way(entry_nodes: &[&Node], spec: &ServiceSpec, port: &PortConfig) -> bool {
    let constraints = Constraint::of(&spec.task);
    port.publish_mode == PublishMode::Ingress
        || entry_nodes.iter().any(|node| constraints.iter().all(|constraint| constraint.holds(node)))
}

/// Checks that the secrets of the routes exist and hold valid users. Returns preconditions that they still exist.
fn require_secrets(state: &State, routes: &[HttpRoute]) -> Result<Vec<Operation>, Status> {
    // Each secret is checked once. An error names the last route that uses the secret.
    let mut route_by_secret = BTreeMap::new();
    for route in routes {
        if let Some(name) = &route.auth_secret {
            route_by_secret.insert(name, route);
        }
    }

    let mut preconditions = Vec::new();
    let mut count = 0;
    for (name, route) in route_by_secret {
        let refusal = |why: &str| invalid(format!("label {}: the secret {name} {why}", route::key(&route.name)));
        let secret = users::secret(state, name).ok_or_else(|| {
            let hint = format!("create it: `echo \"USER:$(openssl passwd -6)\" | skep secret create {name} -`");
            refusal("does not exist").with_hint(hint)
        })?;
        let users = users::parse(&secret.spec.data.0).map_err(|error| refusal(&error.message).with_hint(error.hint))?;
        count += users.len();
        preconditions.push(Operation::Require { kind: Kind::Secret, id: secret.id, expect: Expect::Present });
    }
    if count > MAX_USERS {
        return Err(invalid(format!("the routes have {count} users, and the limit is {MAX_USERS} for a service")));
    }
    Ok(preconditions)
}

fn stack_of(spec: &ServiceSpec) -> Option<&str> {
    spec.annotations.labels.get(STACK_LABEL).map(String::as_str)
}

/// Returns the indices that a service gets for this route.
fn indices(route: &HttpRoute) -> Vec<String> {
    let mut indices = vec![address_index(route), host_index(&route.host)];
    // A host that is not a wildcard is also indexed by its domain, so that a new wildcard can find it.
    if let Some((first_label, domain)) = route.host.split_once('.')
        && first_label != "*"
    {
        indices.push(domain_index(domain));
    }
    if let Some(secret) = &route.auth_secret {
        indices.push(secret_index(secret));
    }
    indices.extend(route.error_page.as_deref().map(config_index));
    indices
}

fn address_index(route: &HttpRoute) -> String {
    format!("route:{}", route.address())
}

fn host_index(host: &str) -> String {
    format!("host:{host}")
}

/// Returns the index of the services that have a host directly below this domain.
fn domain_index(domain: &str) -> String {
    format!("below:{domain}")
}

/// Returns the index of the services whose routes use this secret. It is in lower case, because the store compares
/// names without case.
fn secret_index(name: &str) -> String {
    format!("auth:{}", name.to_ascii_lowercase())
}

fn config_index(name: &str) -> String {
    format!("page:{}", name.to_ascii_lowercase())
}

fn selector(index: String) -> Selector {
    Selector::Custom { index, value: HELD.to_owned() }
}

fn invalid(message: String) -> Status {
    Status::new(Code::InvalidArgument, message)
}

/// The value of every index of this module. Only the index's name carries information.
const HELD: &str = "held";

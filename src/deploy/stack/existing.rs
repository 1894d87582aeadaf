//! Adds the defaults that only new services get. Deployed services do not get them, so that deploying an unchanged file
//! replaces no task.
//!
//! In Compose's dialect, a new service behaves as it would under Compose. The service gets the label `skep.unhealthy`,
//! which tells later deploys to keep that behaviour. A deployed service without the label behaves as in Swarm, until
//! the user sets the label in the file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;

use super::convert::{ComposeOptions, FixedAddress};
use super::node::Warnings;
use super::{Condition, NetworkDefinition, ServiceDefinition, Stack, exposure, jobs, up_defaults};
use skep_base::types::api::Filter;
use skep_base::types::labels::{DEPENDS_ON, DNS_SELF, KEEPS_UNHEALTHY, PROXY_PROTOCOL, SCHEDULE, VIRTUAL_IPS};
use skep_base::types::object::{
    IpamConfig, Network, PortConfig, Protocol, PublishMode, ResolutionMode, Service, ServiceMode, ServiceSpec,
};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::network::{HOST_NETWORK_ID, parse_address};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_base::types::{Kind, Status};
use skep_manager::{defaults, settings};
use skep_transport::client::{Client, ClientError};

/// The facts about the swarm that decide which defaults a new service gets.
#[derive(Default)]
pub(super) struct SwarmProperties {
    pub node_count: usize,
    pub defaults: ServiceDefaults,
}

impl SwarmProperties {
    pub fn read(client: &mut Client, timeout: Duration) -> Result<Self, ClientError> {
        let node_count = client.list_as(Kind::Node, &Filter::default(), false, timeout, |_| ())?.len();
        Ok(Self { node_count, defaults: client.service_defaults(false, timeout)? })
    }
}

/// Adds the defaults to a stack's specs before it is planned. `services` and `networks` are the swarm's current ones.
pub(super) fn adapt(
    stack: &mut Stack,
    services: &[Service],
    networks: &[Network],
    swarm: &SwarmProperties,
    warnings: &mut Warnings,
) -> Result<(), Status> {
    let deployed_spec = |name: &str| services.iter().map(|it| &it.spec).find(|spec| spec.annotations.name == name);
    let shared_ports = ports_published_twice(&stack.services);
    for service in &mut stack.services {
        let old = deployed_spec(&service.spec.annotations.name);
        exposure::order_networks(service, old, &stack.networks, networks);
    }

    let addresses = Addresses::new(&mut stack.networks, networks);
    let mut adapter = Adapter { swarm, is_up: stack.is_up, shared_ports, addresses, new_in_host_mode: Vec::new() };
    for service in &mut stack.services {
        let old = deployed_spec(&service.spec.annotations.name);
        adapter.adapt_service(service, old, warnings)?;
        exposure::add_stored_labels(service, old);
    }
    jobs::check_awaited(&stack.services)?;

    if swarm.node_count > 1 && !adapter.new_in_host_mode.is_empty() {
        warnings.push(format!(
            "the ports of {} are open only on the node that runs the service, which then sees its clients' addresses; \
             `mode: ingress` opens a port on every node",
            adapter.new_in_host_mode.join(", ")
        ));
    }
    Ok(())
}

/// Adds the defaults to the services of one stack, one service after the other.
struct Adapter<'a> {
    swarm: &'a SwarmProperties,
    /// Whether the command is `skep up`.
    is_up: bool,
    /// The ports that several services of the stack publish.
    shared_ports: BTreeSet<(Protocol, u32)>,
    addresses: Addresses<'a>,
    /// The names of the new services that have had a port switched to host mode so far.
    new_in_host_mode: Vec<String>,
}

impl Adapter<'_> {
    /// Adds the defaults to one service. `old` is its deployed spec, or `None` for a new service.
    fn adapt_service(
        &mut self,
        service: &mut ServiceDefinition,
        old: Option<&ServiceSpec>,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        defaults::complete(&self.swarm.defaults, old, &mut service.spec);
        // The other defaults are only for a service in Compose's dialect.
        let Some(compose_options) = service.compose_options.take() else { return Ok(()) };

        if gets_compose_behaviour(old, &service.spec) {
            add_labels(service);
            self.addresses.assign(&mut service.spec, &compose_options.addresses, warnings)?;
            let has_switched_ports = publish_on_host(service, old, &compose_options, &self.shared_ports);
            if has_switched_ports && old.is_none() {
                self.new_in_host_mode.push(service.spec.annotations.name.clone());
            }
        } else {
            warn_of_former_behaviour(&compose_options, warnings);
        }
        up_defaults::add_defaults(service, old, &compose_options, self.is_up);
        Ok(())
    }
}

/// Returns whether a service is to behave as under Compose. `old` is its deployed spec, if it has one.
///
/// A deployed service keeps its behaviour, unless the file sets the label itself.
fn gets_compose_behaviour(old: Option<&ServiceSpec>, new: &ServiceSpec) -> bool {
    is_as_compose(new) || old.is_none_or(is_as_compose)
}

/// Returns whether a deploy in Compose's dialect restarts this service even if its spec is unchanged.
pub(super) fn runs_again(summary: &ServiceSummary) -> bool {
    let spec = &summary.service.spec;
    // A scheduled job runs on its schedule, and not because of a deploy.
    if SCHEDULE.of(&spec.annotations.labels).is_some() {
        return false;
    }
    let has_ended = if spec.mode.is_job() {
        // A rollback can store a job's spec without running the job. The next deploy must then run the job.
        summary.completed > 0 || summary.service.awaits_first_run()
    } else {
        summary.running < summary.desired
    };
    match summary.tasks {
        Convergence::Failed { .. } => true,
        Convergence::Converged => has_ended && is_as_compose(spec),
        _ => false,
    }
}

/// Returns whether the spec has the label `skep.unhealthy`, which marks a service that behaves as under Compose.
fn is_as_compose(spec: &ServiceSpec) -> bool {
    spec.annotations.labels.contains_key(KEEPS_UNHEALTHY.key)
}

/// Warns that a service behaves as in Swarm and not as under Compose, so that its `ipv4_address` has no effect.
fn warn_of_former_behaviour(compose_options: &ComposeOptions, warnings: &mut Warnings) {
    for FixedAddress { location, .. } in &compose_options.addresses {
        warnings.remark(location, "has no effect until the service has `skep.unhealthy: keep` in deploy.labels");
    }
}

/// Returns the value of the label that lists a service's dependencies, such as `cache,db:ready`.
fn dependency_list(service: &ServiceDefinition) -> String {
    let mut dependencies = Vec::new();
    for (name, condition) in &service.after {
        match condition {
            Condition::Started => dependencies.push(name.clone()),
            Condition::Healthy | Condition::Completed => dependencies.push(format!("{name}:ready")),
        }
    }
    dependencies.join(",")
}

/// Adds the labels that make a service behave as under Compose. A label that the file sets stays as it is.
fn add_labels(service: &mut ServiceDefinition) {
    let dependencies = dependency_list(service);

    let mut defaults = vec![(KEEPS_UNHEALTHY.key, "keep")];
    if is_on_overlay(&service.spec) {
        defaults.push((DNS_SELF.key, "true"));
    }
    if !dependencies.is_empty() && dependencies.len() <= MAX_DEPENDENCY_BYTES {
        defaults.push((DEPENDS_ON.key, dependencies.as_str()));
    }
    for (key, value) in defaults {
        service.spec.annotations.labels.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
}

fn is_container(spec: &ServiceSpec) -> bool {
    spec.task.container().is_some_and(|container| !container.is_host())
}

pub(super) fn is_on_overlay(spec: &ServiceSpec) -> bool {
    is_container(spec) && spec.task.networks.iter().any(|it| it.target != HOST_NETWORK_ID)
}

/// Switches a service's ports to host mode if the service has one task that cannot leave its node. Such a task needs no
/// proxy, and a proxy would hide the addresses of its clients. Returns whether any port was switched.
///
/// A port is not switched if:
///
/// - the file gives the port a mode,
/// - the port is already deployed in ingress mode, or
/// - the port is in `shared`, the ports that several services publish.
fn publish_on_host(
    service: &mut ServiceDefinition,
    old: Option<&ServiceSpec>,
    compose_options: &ComposeOptions,
    shared: &BTreeSet<(Protocol, u32)>,
) -> bool {
    if !needs_no_proxy(service) {
        return false;
    }

    let mut deployed_as_ingress = BTreeSet::new();
    for port in old.map(settings::ports).unwrap_or_default() {
        if port.publish_mode == PublishMode::Ingress {
            deployed_as_ingress.insert(number(port));
        }
    }

    let Some(endpoint) = &mut service.spec.endpoint else { return false };
    let mut has_switched = false;
    for port in &mut endpoint.ports {
        // A port without a published number stays in ingress mode. In host mode each task would get a different number.
        if port.publish_mode != PublishMode::Ingress || port.published_port == 0 {
            continue;
        }
        let file_names_mode = !compose_options.ports_without_mode.contains(port);
        if file_names_mode || deployed_as_ingress.contains(&number(port)) || shared.contains(&number(port)) {
            continue;
        }
        port.publish_mode = PublishMode::Host;
        has_switched = true;
    }
    has_switched
}

/// Returns whether a service has at most one container, which stays on one node and does not use the PROXY protocol.
fn needs_no_proxy(service: &ServiceDefinition) -> bool {
    let spec = &service.spec;
    let is_single_container = matches!(spec.mode, ServiceMode::Replicated { replicas: 0 | 1 }) && is_container(spec);
    let stays_on_one_node = spec.has_pinned_volume() || service.needs_one_machine();
    let uses_proxy_protocol = PROXY_PROTOCOL.of(&spec.annotations.labels).is_some();
    is_single_container && stays_on_one_node && !uses_proxy_protocol
}

/// Returns the ports that several services publish. These ports must stay in ingress mode, so that the plan reports the
/// conflict. In host mode there would be no error, and a task would wait for its port forever.
fn ports_published_twice(services: &[ServiceDefinition]) -> BTreeSet<(Protocol, u32)> {
    let mut seen = BTreeSet::new();
    let mut shared = BTreeSet::new();
    for port in services.iter().flat_map(|service| settings::ports(&service.spec)) {
        if !seen.insert(number(port)) {
            shared.insert(number(port));
        }
    }
    shared
}

const fn number(port: &PortConfig) -> (Protocol, u32) {
    (port.protocol, port.published_port)
}

/// Turns each service's `ipv4_address` into its virtual address. A new network reserves these addresses, so that no
/// task of another service gets one of them first.
struct Addresses<'a> {
    declared: &'a mut [NetworkDefinition],
    existing: &'a [Network],
    /// The name of the service that has each address.
    holders: BTreeMap<Ipv4Addr, String>,
}

impl<'a> Addresses<'a> {
    /// Copies the reserved addresses of each existing network into its declaration. Without them, the plan would think
    /// that the network has changed.
    fn new(declared: &'a mut [NetworkDefinition], existing: &'a [Network]) -> Self {
        for network in declared.iter_mut() {
            let Some(stored) = stored_subnet(existing, &network.name) else { continue };
            let Some(config) = declared_subnet(network) else { continue };
            for (key, address) in &stored.reserved {
                if key.starts_with(RESERVATION_PREFIX) {
                    config.reserved.insert(key.clone(), address.clone());
                }
            }
        }
        Self { declared, existing, holders: BTreeMap::new() }
    }

    /// Checks the fixed `addresses` of one service, and lists them in a label of the service's spec. An address on a
    /// new network is also reserved in that network.
    fn assign(
        &mut self,
        spec: &mut ServiceSpec,
        addresses: &[FixedAddress],
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let mut assigned = Vec::new();
        for fixed in addresses {
            if self.check_has_effect(spec, fixed, warnings)? {
                self.reserve(&spec.annotations.name, fixed)?;
                assigned.push(fixed.address.to_string());
            }
        }
        if !assigned.is_empty() {
            spec.annotations.labels.entry(VIRTUAL_IPS.key.to_owned()).or_insert(assigned.join(","));
        }
        Ok(())
    }

    /// Checks one fixed address of the service `spec`. Returns false, with a remark, if the address can have no effect.
    /// Returns an error if the address does not fit the network's subnet.
    fn check_has_effect(
        &mut self,
        spec: &ServiceSpec,
        fixed: &FixedAddress,
        warnings: &mut Warnings,
    ) -> Result<bool, Status> {
        let FixedAddress { location, network, .. } = fixed;
        // The subnet of an existing network wins, because a deploy never changes a network.
        let stored = stored_subnet(self.existing, network);
        let declared = self.declared_subnet_by_name(network);
        let Some(subnet) = stored.or(declared.as_deref()) else {
            warnings.remark(location, format!("has no effect: the network {network} has no ipam.config.subnet"));
            return Ok(false);
        };

        let is_balanced = spec.endpoint.as_ref().is_none_or(|endpoint| endpoint.mode == ResolutionMode::VirtualIp);
        let has_virtual_address = is_balanced && is_on_overlay(spec);
        if !has_virtual_address {
            warnings.remark(location, "has no effect: the service has no virtual address");
            return Ok(false);
        }
        check_address(fixed, subnet)?;
        Ok(true)
    }

    /// Records that `service` holds a fixed address, and reserves the address in its network if that network is new.
    fn reserve(&mut self, service: &str, fixed: &FixedAddress) -> Result<(), Status> {
        let FixedAddress { location, network, address } = fixed;
        let earlier_holder = self.holders.insert(*address, service.to_owned());
        if let Some(other) = earlier_holder {
            return Err(location.error(format!("the service {other} has the address {address} too")));
        }
        let is_new_network = stored_subnet(self.existing, network).is_none();
        if is_new_network && let Some(subnet) = self.declared_subnet_by_name(network) {
            subnet.reserved.insert(format!("{RESERVATION_PREFIX}{service}"), address.to_string());
        }
        Ok(())
    }

    /// Returns the first subnet that the files declare for the network `name`.
    fn declared_subnet_by_name(&mut self, name: &str) -> Option<&mut IpamConfig> {
        self.declared.iter_mut().find(|network| network.name == name).and_then(declared_subnet)
    }
}

/// Returns the first subnet of the existing network `name`.
fn stored_subnet<'a>(existing: &'a [Network], name: &str) -> Option<&'a IpamConfig> {
    let network = existing.iter().find(|network| network.name().eq_ignore_ascii_case(name))?;
    let ipam = network.ipam.as_ref()?;
    ipam.configs.first()
}

/// Returns the first subnet that the files declare for a network.
fn declared_subnet(network: &mut NetworkDefinition) -> Option<&mut IpamConfig> {
    let spec = network.spec.as_mut()?;
    let ipam = spec.ipam.as_mut()?;
    let config = ipam.configs.first_mut()?;
    if config.subnet.is_empty() { None } else { Some(config) }
}

/// Refuses an address that lies outside the subnet, or that is its gateway.
fn check_address(
    FixedAddress { location, network, address }: &FixedAddress,
    config: &IpamConfig,
) -> Result<(), Status> {
    let subnet: Ipv4Net = config.subnet.parse().unwrap_or_default();
    if *address <= subnet.network() || *address >= subnet.broadcast() {
        let error = location.error(format!("{address} is no address of a host in {subnet}, the subnet of {network}"));
        return Err(error.with_hint("choose an address in that subnet; a network that exists keeps its subnet"));
    }
    // Without a configured gateway, the first address of the subnet is the gateway.
    let gateway = parse_address(&config.gateway).or_else(|| subnet.hosts().next());
    if gateway == Some(*address) {
        return Err(location.error(format!("{address} is the gateway of the network {network}")));
    }
    Ok(())
}

/// The prefix of the key that reserves a service's address among a network's auxiliary addresses. The key for the
/// service `shop_db` is `skep.shop_db`.
const RESERVATION_PREFIX: &str = "skep.";
/// The size limit for the label that lists a service's dependencies. A longer label is omitted, to leave room for the
/// other labels. `stack stop` and `stack start` then do not know those dependencies.
const MAX_DEPENDENCY_BYTES: usize = 4096;

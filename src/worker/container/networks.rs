//! Keeps the shim's [`NetworkState`] in step with the node's overlays and containers, and plans each container's names.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Mutex;

use ipnet::Ipv4Net;

use crate::base::sys::entropy::{Entropy as _, OsEntropy};
use crate::base::types::ObjectId;
use crate::base::types::object::Task;
use crate::base::types::workload::network::{Overlay, overlays_of, parse_address};
use crate::worker::executor::NodeInfo;
use crate::worker::executor::container::{Binding, Description};
use crate::worker::executor::pool::lock;
use crate::worker::network::dns::RESOLVER;
use crate::worker::network::driver::NetworksClient;
use crate::worker::network::name_files::{self, NameSettings};
use crate::worker::network::resolv_conf::ResolvConf;
use crate::worker::network::routes;
use crate::worker::network::sandbox::{addresses, namespace_path};
use crate::worker::network::state::{Container, NetworkErrors, NetworkState, Sandbox};
use crate::worker::oci::bundle::NetworkPlan;
use crate::worker::shim::ShimHandle;
use crate::worker::shim::layout::Layout;

pub struct Networks {
    shim: ShimHandle,
    client: NetworksClient,
    /// Never held while something blocks.
    wanted: Mutex<NetworkState>,
    /// What the shim was last sent, with its answer. Held during a call, so tasks that start together share the next one.
    sent: Mutex<Option<(NetworkState, NetworkErrors)>>,
}

impl Networks {
    /// Begins with what the shim has, so that a new daemon changes nothing before it has heard from the managers.
    pub fn new(node: &NodeInfo, shim: ShimHandle) -> Self {
        let client = NetworksClient::new(Layout::of(&node.data_dir).network());
        let saved = Some(client.saved_state()).filter(|state| state.is_builtin && state.node == node.id);
        let wanted = NetworkState { node: node.id, is_builtin: true, ..saved.unwrap_or_default() };
        Self { shim, client, wanted: Mutex::new(wanted), sent: Mutex::default() }
    }

    pub fn set_overlays(&self, overlays: &[Overlay]) {
        let mut wanted = lock(&self.wanted);
        wanted.overlays =
            overlays.iter().filter(|overlay| overlay.address_of(wanted.node).is_some()).cloned().collect();
    }

    pub fn overlays(&self) -> Vec<Overlay> {
        lock(&self.wanted).overlays.clone()
    }

    pub fn retain(&self, is_kept: impl Fn(&ObjectId) -> bool) {
        let mut wanted = lock(&self.wanted);
        wanted.sandboxes.retain(|task, _| is_kept(task));
        wanted.containers.retain(|task, _| is_kept(task));
    }

    /// Returns when the task has its namespace, with routes, ports and names.
    pub fn join(&self, task: &Task, description: &Description, ports: Vec<Binding>) -> Result<NetworkPlan, String> {
        let (of_host, mut foreign) = (host_resolver(), routes::destinations(&routes::routing_table()));
        foreign.extend(of_host.nameservers.iter().filter_map(|it| it.parse::<Ipv4Addr>().ok()).map(Ipv4Net::from));
        let plan = add(&mut lock(&self.wanted), task, description, ports, of_host, foreign)?;
        let errors = self.send(false)?;
        let mut ids = overlays_of(task).map(|attachment| attachment.network_id).chain([task.id]);
        ids.find_map(|id| errors.get(&id)).map_or(Ok(plan), |error| Err(format!("cannot set up its network: {error}")))
    }

    /// Returns the shim's errors. `repeats` sends an unchanged state too, in case the shim is a new one.
    pub fn send(&self, repeats: bool) -> Result<NetworkErrors, String> {
        let mut sent = lock(&self.sent);
        let state = lock(&self.wanted).clone();
        let errors = match sent.take() {
            Some((before, errors)) if before == state && !repeats => errors,
            _ if state.is_empty() && !self.client.has_state() => NetworkErrors::new(),
            _ => self.shim.with_shim(|| self.client.apply(&state))?,
        };
        Ok(sent.insert((state, errors)).1.clone())
    }
}

/// Adds the sandbox of a task to the state. Its link to the host avoids the `foreign` networks.
fn add(
    state: &mut NetworkState,
    task: &Task,
    description: &Description,
    ports: Vec<Binding>,
    of_host: ResolvConf,
    mut foreign: Vec<Ipv4Net>,
) -> Result<NetworkPlan, String> {
    let namespace = Some(namespace_path(state.node, task.id));
    let mut plan = NetworkPlan { namespace: namespace.clone(), ports: ports.clone(), ..NetworkPlan::default() };
    let (mut sandbox, mut has_way_out, mut server) =
        (Sandbox { ports, ..Sandbox::default() }, !plan.ports.is_empty(), None);
    for attachment in overlays_of(task) {
        let overlay = state.overlays.iter().find(|overlay| overlay.id == attachment.network_id);
        let address = attachment.addresses.first().and_then(|text| parse_address(text));
        let (overlay, address) = overlay.zip(address).ok_or("the node is no longer on one of the task's networks")?;
        sandbox.overlays.push((overlay.id, address));
        plan.overlays.push((overlay.name.clone(), attachment.clone()));
        foreign.push(overlay.net());
        (has_way_out, server) = (has_way_out || !overlay.internal, server.or(overlay.address_of(state.node)));
    }
    if has_way_out || sandbox.overlays.is_empty() {
        let used = state.sandboxes.values().filter_map(|other| other.gateway).collect();
        sandbox.gateway = Some(addresses::choose(&used, &foreign, OsEntropy.next_u64())?);
    }
    plan.address = sandbox.gateway;
    let settings = NameSettings {
        host_gateway: Vec::from_iter(sandbox.gateway.map(|it| addresses::router(it).into())),
        ..NameSettings::default()
    };
    let own = sandbox.overlays.iter().map(|(_, address)| *address).chain(sandbox.gateway.filter(|_| server.is_none()));
    plan.hosts = name_files::hosts(&description.hostname, own, &description.hosts, &settings);
    let direct = with_spec(of_host.clone(), description);
    plan.resolv_conf = direct.to_string();
    if let Some(server) = server.or(direct.nameservers.is_empty().then_some(RESOLVER)) {
        plan.resolv_conf = name_files::resolver(server, &description.dns, &settings, of_host);
        let container = Container {
            namespace,
            standalone: None,
            first_network: sandbox.overlays.first().map(|(network, _)| *network),
            nameservers: description.dns.nameservers.clone(),
            publishes_ports: !plan.ports.is_empty(),
        };
        state.containers.insert(task.id, container);
    }
    state.sandboxes.insert(task.id, sandbox);
    Ok(plan)
}

/// For a container on the host's network.
pub fn on_host(description: &Description) -> NetworkPlan {
    let settings = NameSettings { host_gateway: vec![IpAddr::from(Ipv4Addr::LOCALHOST)], ..NameSettings::default() };
    let of_host = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
    let extra = description.hosts.iter().flat_map(|line| name_files::extra_host(line, &settings));
    NetworkPlan {
        hosts: of_host
            .lines()
            .map(str::to_owned)
            .chain(extra.map(|it| it.replace('\n', " ")))
            .map(|it| it + "\n")
            .collect(),
        resolv_conf: with_spec(ResolvConf::of_host(), description).to_string(),
        ..NetworkPlan::default()
    }
}

/// For a node that starts without built-in containers.
pub fn remove_networks(data_dir: &Path, shim: &ShimHandle) {
    let client = NetworksClient::new(Layout::of(data_dir).network());
    let NetworkState { node, is_builtin, .. } = client.saved_state();
    if is_builtin && let Err(error) = shim.with_shim(|| client.apply(&NetworkState { node, ..NetworkState::default() }))
    {
        warn!("cannot remove the networks of the built-in containers: {error}");
    }
}

/// The host's file, with only the servers that a container can reach. It has no IPv6 route, and a loopback of its own.
fn host_resolver() -> ResolvConf {
    let mut file = ResolvConf::of_host();
    file.nameservers.retain(|server| server.parse::<Ipv4Addr>().is_ok_and(|ip| !ip.is_loopback()));
    file
}

fn with_spec(mut file: ResolvConf, Description { dns, .. }: &Description) -> ResolvConf {
    for (field, own) in
        [(&mut file.nameservers, &dns.nameservers), (&mut file.search, &dns.search), (&mut file.options, &dns.options)]
    {
        if !own.is_empty() {
            field.clone_from(own);
        }
    }
    file
}

//! Keeps the shim's [`NetworkState`] in step with the node's overlays and containers, and plans each container's names.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::Ipv4Net;

use crate::executor::NodeInfo;
use crate::executor::container::{Binding, Description};
use crate::network::dns::RESOLVER;
use crate::network::driver::{Feed, NetworksClient};
use crate::network::name_files::{self, NameSettings};
use crate::network::proxy::is_local;
use crate::network::resolv_conf::ResolvConf;
use crate::network::routes;
use crate::network::sandbox::{addresses, namespace_path};
use crate::network::state::{Container, NetworkErrors, NetworkState, Sandbox, has_link_to_host, is_cut_off};
use crate::oci::bundle::{NetworkPlan, Plan};
use crate::shim::ShimHandle;
use crate::shim::layout::Layout;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;
use skep_base::types::ObjectId;
use skep_base::types::labels::DNS_SELF;
use skep_base::types::object::Task;
use skep_base::types::workload::difference::EndpointChange;
use skep_base::types::workload::network::{Overlay, overlays_of, parse_address};
use skep_base::types::workload::outside::Confinement;

pub struct Networks {
    shim: ShimHandle,
    client: NetworksClient,
    /// Never held while something blocks.
    wanted: Mutex<NetworkState>,
    /// What the shim was last sent, with its answer. Held during a call, so tasks that start together share the next one.
    sent: Mutex<Feed>,
    /// The shim may be another one than that.
    must_repeat: AtomicBool,
}

impl Networks {
    /// Begins with what the shim has, so that a new daemon removes nothing before it has heard from the managers.
    pub fn new(node: &NodeInfo, shim: ShimHandle) -> Self {
        let client = NetworksClient::new(Layout::of(&node.data_dir).network());
        let saved = Some(client.saved_state()).filter(|state| state.is_builtin && state.node == node.id);
        let mut wanted = NetworkState { node: node.id, is_builtin: true, ..saved.unwrap_or_default() };
        move_task_ports(&mut wanted, node.listen_ip, is_local);
        Self { shim, client, wanted: Mutex::new(wanted), sent: Mutex::default(), must_repeat: AtomicBool::new(false) }
    }

    pub fn set_overlays(&self, overlays: &[Overlay]) {
        let mut wanted = lock(&self.wanted);
        if EndpointChange::follow(&mut wanted.overlays, overlays).is_none() {
            wanted.overlays =
                overlays.iter().filter(|overlay| overlay.address_of(wanted.node).is_some()).cloned().collect();
        }
    }

    pub fn overlays(&self) -> Vec<Overlay> {
        lock(&self.wanted).overlays.clone()
    }

    pub fn retain(&self, is_kept: impl Fn(&ObjectId) -> bool) {
        let mut wanted = lock(&self.wanted);
        wanted.sandboxes.retain(|task, _| is_kept(task));
        wanted.containers.retain(|task, _| is_kept(task));
        wanted.cut_off.retain(is_kept);
    }

    /// Returns when the task has its namespace, with routes, ports and names.
    pub fn join(&self, task: &Task, description: &Description, ports: Vec<Binding>) -> io::Result<NetworkPlan> {
        let of_host = host_resolver();
        let mut foreign = routes::destinations(&routes::routing_table());
        foreign.extend(of_host.nameservers.iter().filter_map(|it| it.parse::<Ipv4Addr>().ok()).map(Ipv4Net::from));
        let plan = add(&mut lock(&self.wanted), task, description, ports, of_host, foreign)?;
        let errors = self.send()?;
        let mut ids = overlays_of(task).map(|attachment| attachment.network_id).chain([task.id]);
        if let Some(error) = ids.find_map(|id| errors.get(&id)) {
            bail!("cannot set up its network: {error}");
        }
        let is_cut_off = lock(&self.wanted).cut_off.contains(&task.id);
        if is_cut_off {
            self.client.check_cut_off(task.id)?;
        }
        Ok(plan)
    }

    /// The `resolv.conf` that a running container should have now, unless it is on an overlay, whose server follows the host.
    pub fn resolv_conf(&self, plan: &Plan) -> Option<String> {
        if plan.network.namespace.is_none() {
            return Some(with_spec(ResolvConf::of_host(), &plan.description).to_string());
        }
        let of_host = host_resolver();
        let mut wanted = lock(&self.wanted);
        let is_plain = wanted.sandboxes.get(&plan.task)?.overlays.is_empty();
        is_plain.then(|| plan_resolver(&mut wanted, plan.task, &plan.description, None, of_host))
    }

    /// Makes the next [`Self::send`] send an unchanged state too.
    pub fn on_new_connection(&self) {
        self.must_repeat.store(true, Ordering::SeqCst);
    }

    /// Returns the shim's errors.
    pub fn send(&self) -> io::Result<NetworkErrors> {
        let mut sent = lock(&self.sent);
        let repeats = self.must_repeat.swap(false, Ordering::SeqCst);
        sent.set(&lock(&self.wanted), repeats);
        sent.send(&self.client, &|state| self.shim.with_shim(|| self.client.apply(state)))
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
) -> io::Result<NetworkPlan> {
    let namespace = Some(namespace_path(state.node, task.id));
    let mut plan = NetworkPlan { namespace, ports: ports.clone(), ..NetworkPlan::default() };
    let mut sandbox = Sandbox { ports, ..Sandbox::default() };
    let mut overlays = Vec::new();
    let mut server = None;
    for attachment in overlays_of(task) {
        let overlay = state.overlays.iter().find(|overlay| overlay.id == attachment.network_id);
        let address = attachment.addresses.first().and_then(|text| parse_address(text));
        let (overlay, address) = overlay.zip(address).context("the node is no longer on one of the task's networks")?;
        sandbox.overlays.push((overlay.id, address));
        plan.overlays.push((overlay.name.clone(), attachment.clone()));
        foreign.push(overlay.net());
        overlays.push(overlay);
        server = server.or(overlay.address_of(state.node));
    }
    let has_ports = !plan.ports.is_empty();
    if is_cut_off(Confinement::of(task), &overlays, has_ports) {
        state.cut_off.insert(task.id);
    } else {
        state.cut_off.remove(&task.id);
    }
    if has_link_to_host(&overlays, has_ports) {
        let used = state.sandboxes.values().filter_map(|other| other.gateway).collect();
        sandbox.gateway = Some(addresses::choose(&used, &foreign, OsEntropy.next_u64())?);
    }
    plan.address = sandbox.gateway;
    let mut settings = NameSettings::default();
    if let Some(gateway) = sandbox.gateway {
        settings.host_gateway.push(addresses::router(gateway).into());
    }
    let own_gateway = if server.is_none() { sandbox.gateway } else { None };
    let own = sandbox.overlays.iter().map(|(_, address)| *address).chain(own_gateway);
    plan.hosts = name_files::hosts(&description.hostname, own, &description.hosts, &settings);
    state.sandboxes.insert(task.id, sandbox);
    plan.resolv_conf = plan_resolver(state, task.id, description, server, of_host);
    if let Some(container) = state.containers.get_mut(&task.id) {
        container.resolves_self = DNS_SELF.of(&task.service_annotations.labels);
    }
    Ok(plan)
}

/// The `resolv.conf` of a task that has a sandbox. `server` is the node's address on its first overlay. The shim also serves
/// a container that can reach no other server, and goes on doing so, because a program may have read the file only once.
fn plan_resolver(
    state: &mut NetworkState,
    task: ObjectId,
    description: &Description,
    server: Option<Ipv4Addr>,
    of_host: ResolvConf,
) -> String {
    let direct = with_spec(of_host.clone(), description);
    let needs_shim = direct.nameservers.is_empty() || state.containers.contains_key(&task);
    let Some((server, sandbox)) = server.or(needs_shim.then_some(RESOLVER)).zip(state.sandboxes.get(&task)) else {
        return direct.to_string();
    };
    let container = Container {
        namespace: Some(namespace_path(state.node, task)),
        standalone: None,
        first_network: sandbox.overlays.first().map(|(network, _)| *network),
        nameservers: description.dns.nameservers.clone(),
        publishes_ports: !sandbox.ports.is_empty(),
        resolves_self: false,
    };
    state.containers.insert(task, container);
    name_files::resolver(server, &description.dns, &NameSettings::default(), of_host)
}

/// Moves the ports of running containers to the node's present address, where the proxies look for them. A port that has other
/// clients too moves only from an address that the machine has lost.
fn move_task_ports(state: &mut NetworkState, listen_ip: IpAddr, is_local: impl Fn(IpAddr) -> bool) {
    let lost = state.listen_ip.replace(listen_ip).filter(|old| !old.is_unspecified() && !is_local(*old));
    for binding in state.sandboxes.values_mut().flat_map(|sandbox| &mut sandbox.ports) {
        if !binding.is_public || lost.is_some() && binding.ip == lost {
            binding.ip = Some(listen_ip).filter(|ip| !ip.is_unspecified());
            binding.is_public |= listen_ip.is_ipv6();
        }
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Protocol;

    #[test]
    fn task_ports_follow_the_node_and_public_ports_only_leave_a_lost_address() {
        let [old, new, floating] = [1, 2, 3].map(|host| IpAddr::from([192, 0, 2, host]));
        let check = |ip, is_public, has_old: bool| {
            let ports = vec![Binding { protocol: Protocol::Tcp, ip, port: 20_000, target: 80, is_public }];
            let sandboxes = [(ObjectId(1), Sandbox { ports, ..Sandbox::default() })].into();
            let mut state = NetworkState { sandboxes, listen_ip: Some(old), ..NetworkState::default() };
            move_task_ports(&mut state, new, |ip| ip == new || ip == old && has_old);
            state.sandboxes[&ObjectId(1)].ports[0].ip
        };
        assert_eq!([check(Some(old), false, true), check(Some(old), true, false)], [Some(new); 2]);
        assert_eq!(check(Some(old), true, true), Some(old));
        assert_eq!([check(Some(floating), true, false), check(None, true, false)], [Some(floating), None]);
    }
}

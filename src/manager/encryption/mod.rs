//! The managers' part in encrypted traffic: which tasks need a tunnel, which nodes can have one, and the swarm's setting.
//!
//! A new swarm begins with `On`. In a swarm of several machines the setting goes from `Off` to `On` through `Preparing`, and only
//! when every node has said that it is prepared. `On` takes effect once traffic can leave a machine (`need`).
//!
//! Not here: the tunnel itself (`worker::network::tunnel`), and what nodes are told (`dispatcher`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::allocator::networks;
use crate::constraint::host;
use crate::settings;
use skep_base::types::object::{
    Cluster, MembershipState, Network, Node, NodeState, PublishMode, Service, ServiceSpec, TaskSpec,
};
use skep_base::types::workload::addresses::AddressCheck;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::tunnel::{Encryption, PATH_MTUS, Peer, Report, TunnelSettings};
use skep_base::types::workload::wire::EncryptionChange;
use skep_base::types::workload::{DOCKER_EXECUTOR, PROCESS_EXECUTOR};
use skep_base::types::{Code, NodeId, Selector, Status};
use skep_consensus::store::State;

mod need;

pub use need::{check_newcomer, has_traffic, is_proxied, spans_machines};

/// The settings as they are stored.
pub fn chosen_settings(state: &State) -> TunnelSettings {
    state.cluster().map(TunnelSettings::of).unwrap_or_default()
}

/// The settings that the nodes follow now.
pub fn settings(state: &State) -> TunnelSettings {
    let mut settings = chosen_settings(state);
    if settings.encryption == Encryption::On && !need::is_needed(state) {
        settings.encryption = Encryption::Off;
    }
    settings
}

/// Whether nodes must make keys.
pub fn is_wanted(state: &State) -> bool {
    settings(state).encryption > Encryption::Off || networks::all(state).any(|network| network.spec.is_encrypted())
}

pub fn needs_tunnel(state: &State, task: &TaskSpec, has_ingress_port: bool) -> bool {
    (has_ingress_port || uses_overlay(state, task)) && settings(state).encryption == Encryption::On
        || overlays(state, task).any(|network| network.spec.is_encrypted())
}

fn overlays<'a>(state: &'a State, task: &'a TaskSpec) -> impl Iterator<Item = &'a Network> {
    let attached = task.networks.iter().filter(|it| it.target != HOST_NETWORK_ID && task.executor() == DOCKER_EXECUTOR);
    attached.filter_map(|it| state.network(it.target))
}

fn uses_overlay(state: &State, task: &TaskSpec) -> bool {
    overlays(state, task).next().is_some()
}

/// The port of a route counts.
fn has_ingress_port(spec: &ServiceSpec) -> bool {
    let endpoint = settings::routes::task_endpoint(spec);
    endpoint.iter().flat_map(|it| &it.spec.ports).any(|port| port.publish_mode == PublishMode::Ingress)
}

/// Whether the node lacks its address in the swarm, or connects from another one.
pub fn is_behind_nat(node: &Node) -> bool {
    let is_own = |ip: IpAddr| ip.is_loopback() || node.description.link_addresses().any(|it| it.addr() == ip);
    host(node).parse().is_ok_and(|ip| !is_own(ip)) || node.description.address_check() == AddressCheck::Unconfirmed
}

/// `None` for a node without a key, and for one that waits for approval.
pub fn peer(node: &Node) -> Option<Peer> {
    if node.spec.membership != MembershipState::Accepted {
        return None;
    }
    let end = node.description.tunnel_end()?;
    let is_behind_nat = is_behind_nat(node);
    Some(Peer { name: node.description.hostname.clone(), host: host(node).to_owned(), is_behind_nat, end })
}

/// A node that states another's key would take its place among everybody's peers. Its own key is then left out.
pub fn refuse_copied_key(state: &State, stored: &Node, reported: &mut Node) {
    let key = |node: &Node| node.description.tunnel_end().map(|end| end.public_key);
    let Some(new) = key(reported).filter(|new| key(stored).as_ref() != Some(new)) else { return };
    if let Some(other) = state.nodes().find(|other| key(other).as_ref() == Some(&new)) {
        let error = Some(format!("node {} has the same key", other.description.hostname));
        reported.description.update_facts(|facts| facts.tunnel = Report { error, ..Report::default() });
    }
}

/// Whether a node has a proxy or containers.
pub fn carries_traffic(node: &Node) -> bool {
    let has = |executor| node.description.executor(executor) != ExecutorState::Missing;
    node.spec.membership == MembershipState::Accepted && (has(PROCESS_EXECUTOR) || has(DOCKER_EXECUTOR))
}

/// Why waiting would not make a node follow.
pub fn lasting_obstacle(node: &Node) -> Option<&str> {
    if node.status.state == NodeState::Down {
        return Some("it is down");
    }
    node.description.tunnel_error()
}

/// The outcome of an [`EncryptionChange`].
#[derive(Clone, Copy, Debug)]
pub struct ChangedSettings {
    settings: TunnelSettings,
    is_chosen: bool,
}

impl ChangedSettings {
    pub fn write_to(self, cluster: &mut Cluster) {
        self.settings.write_to(cluster);
        if self.is_chosen {
            TunnelSettings::mark_chosen(cluster);
        }
    }
}

pub fn changed_settings(state: &State, change: &EncryptionChange) -> Result<ChangedSettings, Status> {
    let mut settings = chosen_settings(state);
    let wanted = change.encryption.unwrap_or(settings.encryption);
    // The way back from `Preparing` is no choice, because a switch that has failed ends so too.
    let chooses_off = change.encryption == Some(Encryption::Off) && settings.encryption == Encryption::Off;
    let is_chosen = chooses_off || settings.encryption == Encryption::On;
    if wanted > settings.encryption && spans_machines(state.nodes()) {
        let obstacle = |node: &Node| {
            let is_prepared = node.description.tunnel_report().follows.is_some_and(|it| it.0 > Encryption::Off);
            let unprepared = (wanted == Encryption::On && !is_prepared).then_some("it has not prepared yet");
            Some((node.description.hostname.clone(), lasting_obstacle(node).or(unprepared)?.to_owned()))
        };
        let obstacles: Vec<_> = state.nodes().filter(|node| carries_traffic(node)).filter_map(obstacle).collect();
        refuse_if_any(&obstacles)?;
    }
    settings.encryption = wanted;
    settings.key_generation += u64::from(change.rotates_keys);
    if let Some(mtu) = change.path_mtu {
        if !PATH_MTUS.contains(&mtu) {
            let message = format!("--path-mtu must be from {} to {}", PATH_MTUS.start(), PATH_MTUS.end());
            return Err(Status::new(Code::InvalidArgument, message).with_hint("1500 leaves it to the nodes' links"));
        }
        settings.path_mtu = Some(mtu).filter(|mtu| mtu < PATH_MTUS.end());
    }
    Ok(ChangedSettings { settings, is_chosen })
}

/// Takes the names of the nodes that cannot follow, each with the reason.
pub fn refuse_if_any(obstacles: &[(String, String)]) -> Result<(), Status> {
    let named = obstacles.iter().take(NAMED_NODES).map(|(node, why)| format!("node {node} cannot follow: {why}"));
    let more = obstacles.len().checked_sub(NAMED_NODES).filter(|it| *it > 0).map(|it| format!("nor can {it} more"));
    match named.chain(more).collect::<Vec<_>>().join("; ") {
        message if message.is_empty() => Ok(()),
        message => Err(Status::new(Code::FailedPrecondition, message)
            .with_hint("mend each such node, or remove it with `skep node rm`")),
    }
}

/// The name of a service of processes leads to its nodes' own addresses, outside the tunnel.
pub fn check_networks(state: &State, spec: &ServiceSpec) -> Result<(), Status> {
    if spec.task.executor() != PROCESS_EXECUTOR {
        return Ok(());
    }
    let mut networks = spec.task.networks.iter().filter_map(|it| state.network(it.target));
    let Some(network) = networks.find(|it| it.spec.is_encrypted()) else {
        return Ok(());
    };
    let message = format!("network {} is encrypted, and a process uses its node's own network", network.name());
    Err(Status::new(Code::InvalidArgument, message).with_hint("run it as a container, or leave the network out"))
}

/// What `service why` says of the tunnels that the service's traffic takes.
pub fn explain(state: &State, service: &Service) -> Vec<String> {
    let has_port = has_ingress_port(&service.spec);
    let task = &service.spec.task;
    let is_all_encrypted = settings(state).encryption == Encryption::On;
    let mut texts = Vec::new();
    if is_all_encrypted
        && task.executor() == PROCESS_EXECUTOR
        && task.networks.iter().any(|it| it.target != HOST_NETWORK_ID)
    {
        texts.push("containers that use the name of this service reach its processes unencrypted".to_owned());
    }
    if !needs_tunnel(state, task, has_port) {
        return texts;
    }
    let wanted = state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted());
    let own: BTreeSet<NodeId> = wanted.filter_map(|task| task.node_id).collect();
    for node in state.nodes().filter(|node| node.status.state != NodeState::Down && carries_traffic(node)) {
        let is_concerned = own.contains(&node.id) || has_port && is_all_encrypted;
        if is_concerned && let Some(why) = node.description.tunnel_obstacle() {
            texts.push(format!("node {} cannot encrypt traffic: {why}", node.description.hostname));
        }
    }
    let faults = faults(state.nodes(), |one, other| own.contains(&one) || own.contains(&other));
    let laggards = laggards(state.nodes().filter(|node| is_all_encrypted && (has_port || own.contains(&node.id))));
    texts.extend(laggards.into_iter().chain(faults).map(|(text, hint)| format!("{text}; {hint}")));
    texts
}

/// For a swarm that encrypts all traffic: the nodes that have missed the switch, with hints. Without its daemon, a shim goes on as
/// it was last told.
pub fn laggards<'a>(nodes: impl Iterator<Item = &'a Node>) -> Vec<(String, String)> {
    let is_plain = |node: &&Node| match node.description.tunnel_report() {
        Report { follows: Some((encryption, _)), .. } => encryption < Encryption::On,
        Report { end, .. } => end.is_some() && node.status.state == NodeState::Down,
    };
    let describe = |node: &Node| {
        let name = &node.description.hostname;
        let text = format!("node {name} has not switched to encryption, so its traffic may be in the clear");
        (text, "let its daemon reach a manager, or stop its shim and remove the node".to_owned())
    };
    nodes.filter(is_plain).map(describe).collect()
}

/// What the nodes that are up have found of each other, with hints. Each pair that `is_wanted` is named once.
pub fn faults<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    is_wanted: impl Fn(NodeId, NodeId) -> bool,
) -> Vec<(String, String)> {
    let nodes: BTreeMap<NodeId, &Node> =
        nodes.filter(|node| node.status.state != NodeState::Down).map(|node| (node.id, node)).collect();
    let mut found = BTreeMap::new();
    for (id, node) in &nodes {
        for (other, fault) in node.description.tunnel_report().faults.into_iter().filter(|it| is_wanted(*id, it.0)) {
            let Some((own, peer)) = peer(node).zip(nodes.get(&other).and_then(|other| peer(other))) else { continue };
            found.entry((other.min(*id), other.max(*id))).or_insert_with(|| fault.explain(&own, &peer));
        }
    }
    found.into_values().collect()
}

/// The advice for a swarm in which nobody has chosen whether to encrypt.
pub const HOW_TO_CHOOSE: &str = "run `skep install --install-packages` on each node, and then `skep cluster update \
    --encrypt-traffic`; if the nodes' network is safe already, run `skep cluster update --encrypt-traffic=false`";
const NAMED_NODES: usize = 5;

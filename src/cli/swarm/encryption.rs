//! `skep cluster update --encrypt-traffic`, and the other settings of the tunnels.
//!
//! Turning it on or off takes two writes. Between them every node has a tunnel and still takes plain traffic, so the nodes need
//! not switch at one instant. A swarm that needs no tunnels for now only stores the setting.
//!
//! A node follows a switch only when the connections from before it have ended, so the command waits for those too.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{ArgGroup, Args};

use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::Filter;
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::tunnel::{DRAIN_LIMIT, Encryption, TunnelSettings};
use skep_base::types::workload::wire::{EncryptionChange, WorkloadWrite};
use skep_base::types::{Code, Kind, NodeId, Object, Revision};
use skep_deploy::command::args::boolean;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_manager::encryption::{
    carries_traffic, faults, laggards, lasting_obstacle, peer, refuse_if_any, spans_machines,
};
use skep_transport::client::Written;

#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(group = ArgGroup::new("forcible").args(["encrypt_traffic", "rotate_traffic_keys"]).multiple(true))]
pub struct EncryptionArgs {
    /// Encrypt overlays, routes and published ports between nodes with WireGuard, as a new swarm does; `--encrypt-traffic=false` turns this off
    #[arg(long, value_name = "BOOL", value_parser = boolean(), ignore_case = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "settings")]
    encrypt_traffic: Option<bool>,
    /// Encrypt traffic although some nodes cannot reach each other in the tunnel, or rotate the keys although a node does not answer
    #[arg(long, requires = "forcible")]
    force: bool,
    /// Make each node replace its key for encrypted traffic, which pauses that traffic for a few seconds
    #[arg(long, group = "settings")]
    rotate_traffic_keys: bool,
    /// The MTU of the paths between nodes, for encrypted traffic; 1500 leaves it to the nodes' own links
    #[arg(long, value_name = "N", group = "settings")]
    path_mtu: Option<u32>,
}

impl EncryptionArgs {
    pub const fn is_given(&self) -> bool {
        self.encrypt_traffic.is_some() || self.rotate_traffic_keys || self.path_mtu.is_some()
    }
}

struct Rollout<'a> {
    context: &'a mut CommandContext,
    /// When a node that does not follow is given up. It moves while connections drain, but not beyond `limit`.
    deadline: Instant,
    limit: Instant,
    /// The connections that were draining at the last look.
    draining: Option<Draining>,
    /// Nodes that a forced rotation does not wait for.
    cut_off: Vec<NodeId>,
}

/// The connections from before a switch that are still open.
struct Draining {
    count: u64,
    nodes: Vec<String>,
}

impl Draining {
    fn of<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<Self> {
        let mut draining = Self { count: 0, nodes: Vec::new() };
        for node in nodes {
            if let Some(count) = node.description.facts().draining_connections {
                draining.count = draining.count.saturating_add(count.get());
                draining.nodes.push(node.description.hostname.clone());
            }
        }
        (draining.count > 0).then_some(draining)
    }

    fn describe(&self) -> String {
        let noun = if self.count == 1 { "connection" } else { "connections" };
        let nodes = self.nodes[..self.nodes.len().min(MAX_WARNINGS)].join(", ");
        format!("{} {noun} of routes and published ports from before the switch, on {nodes}", self.count)
    }
}

/// Returns the last write, once every node that is up follows it.
pub fn change(
    context: &mut CommandContext,
    args: &EncryptionArgs,
    if_version: Option<Revision>,
) -> Result<Written, Failure> {
    let deadline = monotonic() + if context.is_limited { context.timeout } else { PATIENCE };
    let limit = if context.is_limited { deadline } else { deadline + DRAIN_LIMIT + PATIENCE_AFTER_DRAINING };
    let mut rollout = Rollout { context, deadline, limit, draining: None, cut_off: Vec::new() };
    if args.rotate_traffic_keys {
        rollout.check_key_holders(args.force)?;
    }
    let before = rollout.settings()?.encryption;
    let wanted = args.encrypt_traffic.map(|is_on| if is_on { Encryption::On } else { Encryption::Off });
    let mut change =
        EncryptionChange { encryption: wanted, rotates_keys: args.rotate_traffic_keys, path_mtu: args.path_mtu };
    if rollout.has_no_tunnels_to_change(before)? {
        return rollout.write(change, if_version);
    }
    let first = wanted.filter(|wanted| *wanted != before).map(|_| Encryption::Preparing);
    change.encryption = first.or(wanted);
    let mut written = rollout.write(change, if_version)?;
    let to = |encryption| EncryptionChange { encryption: Some(encryption), ..EncryptionChange::default() };
    match first.and(wanted) {
        Some(Encryption::On) => {
            rollout.context.ui.note("preparing: the nodes build their tunnels, and lower the MTU of their containers");
            let switched = rollout.await_preparation(args.force).and_then(|()| rollout.write(to(Encryption::On), None));
            // If this fails too, the swarm stays prepared, and `skep doctor` says so.
            let undone = switched.inspect_err(|_| drop(rollout.write(to(Encryption::Off), None)));
            written = undone.map_err(|failure| with_outcome(failure, "the traffic stays plain"))?;
        }
        Some(_) => {
            // A node that does not follow must not keep the operator from turning it off.
            rollout.deadline = rollout.deadline.min(monotonic() + PATIENCE_FOR_OFF);
            match rollout.await_nodes(false) {
                Ok(_) => {}
                // Removing the tunnels would cut them.
                Err(failure) if rollout.draining.is_some() => {
                    return Err(with_outcome(failure, "new connections are plain, and the tunnels stay"));
                }
                Err(failure) => rollout.warn(&failure.message),
            }
            for peer in rollout.nodes()?.iter().filter_map(peer).filter(|it| it.is_behind_nat).take(MAX_WARNINGS) {
                rollout
                    .warn(&format!("node {} seems to be behind NAT, where plain traffic cannot reach it", peer.name));
            }
            let written = rollout.write(to(Encryption::Off), None)?;
            // After a switch that was interrupted, only a write from `Off` stores the choice.
            return if before == Encryption::On { Ok(written) } else { rollout.write(to(Encryption::Off), None) };
        }
        None => {}
    }
    if wanted == Some(Encryption::On) || args.rotate_traffic_keys {
        let outcome = match wanted {
            Some(Encryption::On) => "the other nodes encrypt, and these may send in the clear",
            _ => "the other nodes have new keys",
        };
        let nodes = rollout.await_nodes(false).map_err(|failure| with_outcome(failure, outcome))?;
        if let Some((text, hint)) = laggards(nodes.iter()).first()
            && wanted == Some(Encryption::On)
        {
            let failure = Failure::refused(Code::Unavailable, text).with_hint(hint);
            return Err(with_outcome(failure, "the other nodes encrypt"));
        }
        for (text, hint) in &faults(nodes.iter(), |_, _| true) {
            rollout.warn(&format!("{text}; {hint}"));
        }
    }
    Ok(written)
}

fn drain_limit_text() -> String {
    format!("skep closes what is still open after {} minutes", DRAIN_LIMIT.as_secs() / 60)
}

fn with_outcome(mut failure: Failure, outcome: &str) -> Failure {
    failure.message = format!("{}; {outcome}", failure.message);
    failure
}

impl Rollout<'_> {
    /// Whether no node has a key, and none has to prepare for a switch.
    fn has_no_tunnels_to_change(&mut self, before: Encryption) -> Result<bool, Failure> {
        let nodes = self.nodes()?;
        let has_keys = nodes.iter().any(|node| peer(node).is_some());
        Ok(!has_keys && (before == Encryption::On || !spans_machines(nodes.iter())))
    }

    /// Only its daemon can tell a node's shim the new keys of its peers.
    fn check_key_holders(&mut self, is_forced: bool) -> Result<(), Failure> {
        let holders: BTreeMap<_, _> =
            self.nodes()?.iter().filter_map(|node| Some((node.id, peer(node)?.name))).collect();
        let mut silent: Vec<_> = holders.keys().copied().collect();
        let deadline = self.deadline.min(monotonic() + PATIENCE_FOR_SESSIONS);
        loop {
            silent = self.context.client.silent_nodes(&silent, self.context.timeout)?;
            if silent.is_empty() {
                return Ok(());
            } else if is_forced || monotonic() >= deadline {
                break;
            }
            std::thread::sleep(POLL);
        }
        let names = silent.iter().take(MAX_WARNINGS).map(|node| holders[node].as_str()).collect::<Vec<_>>().join(", ");
        let text = format!("new keys can cut off the encrypted traffic of nodes whose daemons do not answer: {names}");
        if is_forced {
            self.warn(&text);
            self.cut_off = silent;
            return Ok(());
        }
        Err(Failure::refused(Code::FailedPrecondition, format!("{text}; no key was changed"))
            .with_hint("start each daemon, or remove its node with `skep node rm`; --force rotates all the same"))
    }

    fn await_preparation(&mut self, is_forced: bool) -> Result<(), Failure> {
        let find_faults = |nodes: Vec<Node>| faults(nodes.iter(), |_, _| true);
        let mut faults = find_faults(self.await_nodes(true)?);
        if is_forced {
            return Ok(());
        }
        // A node that was ready long before its peer has found a fault, and takes a moment to report that it is over.
        let deadline = self.deadline.min(monotonic() + PATIENCE_FOR_FAULTS);
        while !faults.is_empty() && monotonic() < deadline {
            std::thread::sleep(POLL);
            faults = find_faults(self.nodes()?);
        }
        let Some((text, hint)) = faults.first() else { return Ok(()) };
        for (text, hint) in faults.iter().skip(1).take(MAX_WARNINGS) {
            self.warn(&format!("{text}; {hint}"));
        }
        Err(Failure::refused(Code::FailedPrecondition, text)
            .with_hint(format!("{hint}; --force encrypts all the same")))
    }

    /// Waits until the nodes follow the settings. A node that cannot is an error if `needs_all`, and is else passed over.
    fn await_nodes(&mut self, needs_all: bool) -> Result<Vec<Node>, Failure> {
        let TunnelSettings { encryption, key_generation, .. } = self.settings()?;
        loop {
            let nodes = self.nodes()?;
            let obstacle = |node: &Node| Some((node.description.hostname.clone(), lasting_obstacle(node)?.to_owned()));
            if needs_all {
                let obstacles: Vec<_> = nodes.iter().filter_map(obstacle).collect();
                refuse_if_any(&obstacles)?;
            }
            // No node calls itself prepared while a peer lacks a key. On the way to `Off` it need only have left `On`.
            let stays_unprepared = encryption == Encryption::Preparing && nodes.iter().any(|it| obstacle(it).is_some());
            let is_awaited = |node: &&Node| {
                let report = node.description.tunnel_report();
                // While nothing is encrypted, no node has a key.
                let has_nothing_to_do = encryption == Encryption::Off && report.end.is_none()
                    || stays_unprepared && report.follows.is_none();
                let is_able = node.status.state != NodeState::Down && obstacle(node).is_none();
                let is_cut_off = !needs_all && self.cut_off.contains(&node.id);
                is_able && !is_cut_off && !has_nothing_to_do && report.follows != Some((encryption, key_generation))
            };
            let awaited: Vec<_> =
                nodes.iter().filter(is_awaited).map(|node| node.description.hostname.as_str()).collect();
            let draining = Draining::of(nodes.iter().filter(is_awaited));
            self.note_draining(draining);
            if awaited.is_empty() {
                if encryption == Encryption::On {
                    for (node, why) in nodes.iter().filter_map(obstacle).take(MAX_WARNINGS) {
                        self.warn(&format!("node {node} has not followed: {why}"));
                    }
                }
                return Ok(nodes);
            }
            if monotonic() >= self.deadline {
                if let Some(draining) = &self.draining {
                    let message = format!("the time is over while waiting for {}", draining.describe());
                    return Err(Failure::refused(Code::DeadlineExceeded, message)
                        .with_hint(format!("run the command again; {}", drain_limit_text())));
                }
                let names = awaited[..awaited.len().min(MAX_WARNINGS)].join(", ");
                return Err(Failure::refused(
                    Code::DeadlineExceeded,
                    format!("these nodes have not followed in time: {names}"),
                )
                .with_hint("see `skep doctor` on each, and run the command again"));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Says what the command waits for, and keeps the deadline from passing meanwhile.
    fn note_draining(&mut self, draining: Option<Draining>) {
        if let Some(draining) = &draining {
            self.deadline = self.deadline.max(self.limit.min(monotonic() + PATIENCE_AFTER_DRAINING));
            if self.draining.as_ref().is_none_or(|before| before.nodes != draining.nodes) {
                self.context.ui.note(format!("waiting for {}; {}", draining.describe(), drain_limit_text()));
            }
        }
        self.draining = draining;
    }

    fn write(&mut self, change: EncryptionChange, if_version: Option<Revision>) -> Result<Written, Failure> {
        let write = WorkloadWrite::ChangeEncryption { change, if_version };
        Ok(self.context.client.write_workload(write, None, self.context.timeout)?)
    }

    fn settings(&mut self) -> Result<TunnelSettings, Failure> {
        let of = |object| if let Object::Cluster(cluster) = object { Some(TunnelSettings::of(&cluster)) } else { None };
        Ok(self.list(Kind::Cluster)?.into_iter().find_map(of).unwrap_or_default())
    }

    fn nodes(&mut self) -> Result<Vec<Node>, Failure> {
        let as_node = |object| if let Object::Node(node) = object { Some(*node) } else { None };
        Ok(self.list(Kind::Node)?.into_iter().filter_map(as_node).filter(carries_traffic).collect())
    }

    fn list(&mut self, kind: Kind) -> Result<Vec<Object>, Failure> {
        Ok(self.context.client.list(kind, &Filter::default(), false, self.context.timeout)?)
    }

    fn warn(&self, text: &str) {
        self.context.ui.warn(text);
    }
}

const PATIENCE: Duration = Duration::from_secs(90);
const PATIENCE_FOR_OFF: Duration = Duration::from_secs(20);
/// For a daemon that has just started, or is changing its manager.
const PATIENCE_FOR_SESSIONS: Duration = Duration::from_secs(5);
const PATIENCE_AFTER_DRAINING: Duration = Duration::from_secs(20);
/// It covers one more handshake of WireGuard, a probe and a report.
const PATIENCE_FOR_FAULTS: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(250);
const MAX_WARNINGS: usize = 10;

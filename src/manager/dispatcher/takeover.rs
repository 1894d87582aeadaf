//! Keeps a copy of a worker's disk from acting as that worker. No clock, no I/O.
//!
//! The store names the [`Instance`] that holds each node, and only that instance gets a session. Another instance takes the node
//! over with its report. The leader holds such a report back, and probes the node's stream of assignments on all managers:
//!
//! | the holder | as after | the report is |
//! |---|---|---|
//! | has announced its shutdown, or the node is down | a reboot | stored at once |
//! | is silent or has no stream for [`PATIENCE`] | a power cut | stored then |
//! | answers | a copied disk | refused with `AlreadyExists` |
//!
//! A restarted daemon, a new address and a move to another manager keep the instance, and cost no probe.
//!
//! Not here: copies of a manager, which its peers refuse (`node::manager::greeting`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{decode, host};
use skep_base::sys::time::Instant;
use skep_base::types::api::{Call, IssueRequest, ReportRequest};
use skep_base::types::object::{Node, NodeState};
use skep_base::types::workload::instance::Instance;
use skep_base::types::{Caller, Code, NodeId, Role, Status};
use skep_consensus::store::State;
use skep_transport::net::handler::Incoming;

/// The takeovers that the leader is deciding, or has just allowed. `R` is a request that waits.
#[derive(Debug)]
pub struct Takeovers<R> {
    nodes: BTreeMap<NodeId, Takeover<R>>,
}

/// An instance asks to act as a node that another instance holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub node: NodeId,
    pub instance: Option<Instance>,
    pub is_node_down: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Effect<R> {
    /// Send [`Instance::probe`], and pass the result to [`Takeovers::probed`].
    Probe { claim: Claim, deadline: Instant },
    /// Decide the request again.
    Retry(R),
    /// The holder has answered.
    Refuse(R),
}

/// The result of a probe that has not timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    Answers,
    /// The holder has left, or the stream is the claimant's own.
    Gone,
}

#[derive(Debug)]
struct Takeover<R> {
    claim: Claim,
    phase: Phase,
    /// When the phase ends.
    until: Instant,
    waiting: Vec<(Option<Instance>, R)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Probing {
        next_at: Instant,
    },
    /// Other instances wait, so that this one can open its stream. Copies that boot together would displace each other.
    Allowed,
}

impl<R> Default for Takeovers<R> {
    fn default() -> Self {
        Self { nodes: BTreeMap::new() }
    }
}

impl<R> Takeovers<R> {
    pub fn allows(&self, claim: Claim) -> bool {
        self.nodes.get(&claim.node).is_some_and(|it| it.phase == Phase::Allowed && it.claim.instance == claim.instance)
    }

    /// Keeps a request until its claim is decided. Returns it if too many of the node's requests wait.
    pub fn hold(&mut self, now: Instant, claim: Claim, request: R) -> Result<(), R> {
        let until = if claim.is_node_down { now } else { now + PATIENCE };
        let begin = || Takeover { claim, phase: Phase::Probing { next_at: now }, until, waiting: Vec::new() };
        let takeover = self.nodes.entry(claim.node).or_insert_with(begin);
        if takeover.waiting.len() >= MAX_WAITING {
            return Err(request);
        }
        takeover.waiting.push((claim.instance, request));
        Ok(())
    }

    pub fn probed(&mut self, now: Instant, claim: Claim, holder: Holder) -> Vec<Effect<R>> {
        let is_asked = |it: &&mut Takeover<R>| it.claim == claim && it.phase != Phase::Allowed;
        let Some(takeover) = self.nodes.get_mut(&claim.node).filter(is_asked) else { return Vec::new() };
        if holder == Holder::Gone {
            return takeover.allow(now);
        }
        let waiting = self.nodes.remove(&claim.node).into_iter().flat_map(|it| it.waiting);
        let decide = |(instance, request)| match instance == claim.instance {
            true => Effect::Refuse(request),
            false => Effect::Retry(request),
        };
        waiting.map(decide).collect()
    }

    /// What is due.
    pub fn tick(&mut self, now: Instant) -> Vec<Effect<R>> {
        let mut effects = Vec::new();
        self.nodes.retain(|_, takeover| {
            match takeover.phase {
                Phase::Allowed if now >= takeover.until => {
                    effects.extend(takeover.release());
                    return false;
                }
                Phase::Probing { .. } if now >= takeover.until => effects.extend(takeover.allow(now)),
                // A rebooted machine resets its old connection at the first probe, and the next one finds no stream.
                Phase::Probing { next_at } if now >= next_at => {
                    takeover.phase = Phase::Probing { next_at: now + PROBE_PAUSE };
                    effects.push(Effect::Probe { claim: takeover.claim, deadline: takeover.until });
                }
                Phase::Allowed | Phase::Probing { .. } => {}
            }
            true
        });
        effects
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let deadline = |takeover: &Takeover<R>| match takeover.phase {
            Phase::Probing { next_at } => next_at.min(takeover.until),
            Phase::Allowed => takeover.until,
        };
        self.nodes.values().map(deadline).min()
    }
}

impl<R> Takeover<R> {
    fn allow(&mut self, now: Instant) -> Vec<Effect<R>> {
        self.phase = Phase::Allowed;
        self.until = now + PATIENCE;
        self.release()
    }

    fn release(&mut self) -> Vec<Effect<R>> {
        self.waiting.drain(..).map(|(_, request)| Effect::Retry(request)).collect()
    }
}

impl Claim {
    /// The claim that a report or a request for a certificate makes, unless it comes from the node's holder.
    pub fn of(state: &State, request: &Incoming) -> Option<Self> {
        let node = state.node(worker(&request.caller)?)?;
        let description = match request.call {
            Call::Report => decode::<ReportRequest>(request).ok()?.description,
            Call::Issue => decode::<IssueRequest>(request).ok()?.description,
            _ => return None,
        };
        let instance = description.instance();
        let is_node_down = node.status.state == NodeState::Down;
        (instance != node.description.instance()).then_some(Self { node: node.id, instance, is_node_down })
    }
}

/// The instance that a worker's session or stream is for. The stream ends when another instance takes the node over.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    node: NodeId,
    instance: Option<Instance>,
}

impl Tenure {
    /// `None` unless the caller is a worker.
    pub fn new(caller: &Caller, instance: Option<Instance>) -> Option<Self> {
        worker(caller).map(|node| Self { node, instance })
    }

    /// Refuses with `Aborted` if another instance holds the node.
    pub fn check(&self, state: &State) -> Result<(), Status> {
        match state.node(self.node).filter(|node| node.description.instance() != self.instance) {
            Some(node) => Err(Status::new(Code::Aborted, format!("{} has reported as this node", place(node)))),
            None => Ok(()),
        }
    }
}

/// The refusal of a copy.
pub fn refusal(node: &Node) -> Status {
    let message = format!("{} already runs as node {}", place(node), node.description.hostname);
    Status::new(Code::AlreadyExists, message)
}

/// What the swarm says of a node while a refused copy of it runs. `source` is where the copy connects from, as `host:port`.
pub fn notice(source: &str) -> String {
    format!(
        "a second machine at {} uses its certificate, as when a disk was copied, and is refused: `skep status` on that \
         machine says how to make it a node of its own",
        host(source)
    )
}

fn place(node: &Node) -> String {
    match node.status.addr.as_str() {
        "" => "another machine".to_owned(),
        addr => format!("the machine at {addr}"),
    }
}

const fn worker(caller: &Caller) -> Option<NodeId> {
    match caller {
        Caller::Node { node_id, role: Role::Worker, .. } => Some(*node_id),
        _ => None,
    }
}

/// How long a holder has to answer, and how long a new holder has to connect.
const PATIENCE: Duration = Duration::from_secs(5);
const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// For each node.
const MAX_WAITING: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn claim(boot_id: &str) -> Claim {
        Claim {
            node: NodeId(7),
            instance: Some(Instance::new(skep_base::codec::digest128(&[boot_id.as_bytes()]))),
            is_node_down: false,
        }
    }

    /// Holds a request that is named after its instance, and checks that a probe goes out at once.
    #[track_caller]
    fn ask(takeovers: &mut Takeovers<&'static str>, ms: u64, boot_id: &'static str) {
        assert_eq!(takeovers.hold(at(ms), claim(boot_id), boot_id), Ok(()));
        assert_eq!(takeovers.tick(at(ms)), [Effect::Probe { claim: claim(boot_id), deadline: at(ms) + PATIENCE }]);
        assert!(!takeovers.allows(claim(boot_id)));
    }

    #[test]
    fn a_copy_is_refused_if_the_holder_answers_and_a_rebooted_machine_waits_for_no_timer() {
        let takeovers = &mut Takeovers::default();
        ask(takeovers, 0, "copy");
        assert_eq!(takeovers.probed(at(1), claim("copy"), Holder::Answers), [Effect::Refuse("copy")]);
        ask(takeovers, 2, "reboot");
        assert_eq!(takeovers.probed(at(3), claim("copy"), Holder::Gone), [], "it answers an earlier probe");
        assert_eq!(takeovers.probed(at(3), claim("reboot"), Holder::Gone), [Effect::Retry("reboot")]);
        assert!(takeovers.allows(claim("reboot")) && !takeovers.allows(claim("copy")));
    }

    #[test]
    fn a_silent_holder_is_probed_again_and_then_replaced() {
        let takeovers = &mut Takeovers::default();
        ask(takeovers, 0, "a");
        assert_eq!(takeovers.next_deadline(), Some(at(500)));
        assert!(matches!(takeovers.tick(at(4999))[..], [Effect::Probe { .. }]));
        assert_eq!(takeovers.tick(at(5000)), [Effect::Retry("a")]);
        assert_eq!(takeovers.probed(at(5001), claim("a"), Holder::Answers), []);
        assert!(takeovers.allows(claim("a")));
    }

    #[test]
    fn a_node_that_is_down_is_taken_over_without_a_probe() {
        let mut takeovers = Takeovers::default();
        assert_eq!(takeovers.hold(at(0), Claim { is_node_down: true, ..claim("a") }, "a"), Ok(()));
        assert_eq!(takeovers.tick(at(0)), [Effect::Retry("a")]);
    }

    #[test]
    fn of_two_copies_that_boot_together_the_second_waits_until_the_first_can_answer() {
        let takeovers = &mut Takeovers::default();
        ask(takeovers, 0, "a");
        assert_eq!(takeovers.probed(at(1), claim("a"), Holder::Gone), [Effect::Retry("a")]);
        let held = (0..=MAX_WAITING).filter(|_| takeovers.hold(at(2), claim("b"), "b").is_ok());
        assert_eq!(held.count(), MAX_WAITING);
        assert_eq!(takeovers.tick(at(5000)), []);
        assert_eq!(takeovers.tick(at(5001)).len(), MAX_WAITING);
        ask(takeovers, 5001, "b");
    }
}

//! Moves every node to a new root certificate, then completes the rotation.
//!
//! `control` starts a rotation by writing the new root into the cluster object. From then on, the CA signs with the new
//! root. [`Rotation`] asks nodes to renew in small batches, so that a large swarm does not overload the CA.
//!
//! A node has converged when it *reports* that it uses a certificate from the new root. Issuing the certificate is not
//! enough, because a node with a full disk may fail to save it.
//!
//! When all required nodes have converged, one change installs the new root and its join tokens. Nodes are told to
//! trust the old root before that change, and only the new root after it.
//!
//! The target may be replaced during a rotation. Reports about the previous target then no longer count. A change that
//! would complete the previous rotation is refused, because the cluster object's version has changed.
//!
//! Not here: validating a new root (`control`), and generating one (`client`).

use std::collections::{BTreeMap, BTreeSet};

use crate::term::{Effect, Event, LeaderLoop};
use crate::users::roots;
use skep_base::codec::digest128;
use skep_base::pki;
use skep_base::types::object::{Cluster, IssuanceState, Node, RootRotation, RotationProgress, Standing};
use skep_base::types::{Change, ChangeId, Kind, MemberRole, NodeId, Object, Operation, Timestamp};
use skep_consensus::store::State;

/// The leader's loop that drives a root rotation. It keeps only timers and proposals; all progress is in the store.
#[derive(Debug, Default)]
pub struct Rotation {
    /// The earliest wall-clock time for the next batch: [`BATCH_PAUSE_MS`] after the previous one.
    next_batch_ms: u64,
    /// When each stuck node was first seen to be stuck. See [`is_stuck`].
    stuck: BTreeMap<NodeId, u64>,
    /// The changes in flight, by effect token: the node asked to renew, or `None` for completing the rotation.
    under_way: BTreeMap<u64, Option<NodeId>>,
    next_token: u64,
    next_pass_ms: Option<u64>,
}

impl LeaderLoop for Rotation {
    fn name(&self) -> &'static str {
        "rotation"
    }

    fn concerns(&self, kind: Kind) -> bool {
        matches!(kind, Kind::Node | Kind::Cluster)
    }

    fn step(&mut self, now_ms: u64, event: Event<'_>) -> Vec<Effect> {
        match event {
            Event::Look { state, .. } => self.reconcile(now_ms, state),
            Event::Outcome { token, .. } => {
                // The outcome does not matter, because the next pass finds any remaining work in the store.
                self.under_way.remove(&token);
                let soon = now_ms.saturating_add(RETRY_MS);
                self.next_pass_ms = Some(self.next_pass_ms.map_or(soon, |at| at.min(soon)));
                Vec::new()
            }
        }
    }

    fn clock_stepped(&mut self, by_ms: i64) {
        for at_ms in self.stuck.values_mut().chain([&mut self.next_batch_ms]).chain(&mut self.next_pass_ms) {
            *at_ms = at_ms.saturating_add_signed(by_ms);
        }
    }

    fn next_deadline(&self) -> Option<u64> {
        self.next_pass_ms
    }
}

impl Rotation {
    fn reconcile(&mut self, now_ms: u64, state: &State) -> Vec<Effect> {
        self.next_pass_ms = None;
        // Cap the delay, in case the clock was set back.
        self.next_batch_ms = self.next_batch_ms.min(now_ms.saturating_add(BATCH_PAUSE_MS));
        let rotating = state.cluster().and_then(|cluster| Some((cluster, cluster.root_ca.rotation.as_ref()?)));
        let Some((cluster, rotation)) = rotating else {
            self.stuck.clear();
            return Vec::new();
        };
        let progress = rotation.progress(nodes(state), &voters(state));
        if progress.waiting.is_empty() {
            return self.end(now_ms, state, cluster, rotation);
        }
        self.request_renewals(now_ms, state, rotation, &progress)
    }

    /// Asks the next batch of nodes to renew their certificates.
    fn request_renewals(
        &mut self,
        now_ms: u64,
        state: &State,
        rotation: &RootRotation,
        progress: &RotationProgress,
    ) -> Vec<Effect> {
        // Skip nodes that joined during the rotation and have not connected yet: their certificate is from the new
        // root. Updating such a node would restart its join timeout, so an abandoned join could block the rotation
        // forever.
        let is_new = |id: &NodeId| {
            let certificate = node(state, *id).map(|node| &node.certificate);
            certificate.is_some_and(|it| it.reported_issuer.is_empty() && !it.in_use && it.issuer == rotation.issuer)
        };
        let behind = || progress.waiting.iter().chain(&progress.skipped).filter(|(id, _)| !is_new(id));
        let stuck_now: BTreeSet<NodeId> =
            behind().filter(|(_, standing)| is_stuck(*standing)).map(|(id, _)| *id).collect();
        self.stuck.retain(|id, since| {
            // The clock may have been set back.
            *since = (*since).min(now_ms);
            stuck_now.contains(id)
        });
        for id in stuck_now {
            self.stuck.entry(id).or_insert(now_ms);
        }
        let mut effects = Vec::new();
        let mut asked = 0;
        for (id, standing) in behind() {
            let due_ms = match standing {
                Standing::NotAsked => now_ms,
                standing if is_stuck(*standing) => {
                    self.stuck.get(id).map_or(now_ms, |since| since.saturating_add(STUCK_MS))
                }
                _ => continue,
            };
            if self.under_way.values().any(|node| *node == Some(*id)) {
                continue;
            }
            let due_ms = due_ms.max(self.next_batch_ms);
            if due_ms > now_ms || asked == BATCH_NODES {
                let at = due_ms.max(if asked > 0 { now_ms.saturating_add(BATCH_PAUSE_MS) } else { 0 });
                self.next_pass_ms = Some(self.next_pass_ms.map_or(at, |earlier| earlier.min(at)));
                continue;
            }
            let Some(node) = node(state, *id) else { continue };
            asked += 1;
            self.stuck.remove(id);
            let mut node = node.clone();
            let version = node.meta.version;
            node.certificate.state = IssuanceState::Rotate;
            let change_id = change_id(state, &[b"node", &id.0.to_le_bytes(), &version.0.to_le_bytes()]);
            let operations = vec![Operation::Update(Object::Node(Box::new(node)))];
            effects.push(self.propose(now_ms, state, change_id, operations, Some(*id)));
        }
        if asked > 0 {
            self.next_batch_ms = now_ms.saturating_add(BATCH_PAUSE_MS);
        }
        effects
    }

    /// Completes the rotation by installing the new root.
    fn end(&mut self, now_ms: u64, state: &State, cluster: &Cluster, rotation: &RootRotation) -> Vec<Effect> {
        if self.under_way.values().any(Option::is_none) {
            return Vec::new();
        }
        let mut ended = cluster.clone();
        let root_ca = &mut ended.root_ca;
        root_ca.digest = pki::root_digest(&rotation.certificate);
        root_ca.certificate.clone_from(&rotation.certificate);
        root_ca.key.clone_from(&rotation.key);
        root_ca.join_tokens.clone_from(&rotation.join_tokens);
        root_ca.rotation = None;
        let version = cluster.meta.version;
        let change_id = change_id(state, &[b"end", &version.0.to_le_bytes()]);
        let mut operations = vec![Operation::Update(Object::Cluster(Box::new(ended)))];
        operations.extend(roots::record_succession(state, rotation));
        vec![self.propose(now_ms, state, change_id, operations, None)]
    }

    fn propose(
        &mut self,
        now_ms: u64,
        state: &State,
        id: ChangeId,
        operations: Vec<Operation>,
        node: Option<NodeId>,
    ) -> Effect {
        let token = self.next_token;
        self.next_token += 1;
        self.under_way.insert(token, node);
        let change = Change { id, after: state.revision(), time: Timestamp(now_ms), term: None, operations };
        Effect::Propose { token, change }
    }
}

/// Whether a node's renewal failed, or its new certificate is not reported in use. Such a node is asked again later.
const fn is_stuck(standing: Standing) -> bool {
    matches!(standing, Standing::Issued | Standing::Failed)
}

/// Derives a change id from `parts` and the term. The store remembers outcomes by change id, and a previous leader's
/// change may have been refused when its term ended. Without the term, this leader would reuse that id and get the same
/// refusal at every retry.
fn change_id(state: &State, parts: &[&[u8]]) -> ChangeId {
    let term = state.applied().term.0.to_le_bytes();
    let all: Vec<&[u8]> = [b"rotation".as_slice(), &term].into_iter().chain(parts.iter().copied()).collect();
    ChangeId(digest128(&all))
}

fn nodes(state: &State) -> impl Iterator<Item = &Node> {
    state.iter(Kind::Node).filter_map(|stored| match &stored.object {
        Object::Node(node) => Some(&**node),
        _ => None,
    })
}

fn node(state: &State, id: NodeId) -> Option<&Node> {
    match &state.get(Kind::Node, id.into())?.object {
        Object::Node(node) => Some(node),
        _ => None,
    }
}

fn voters(state: &State) -> BTreeSet<NodeId> {
    let members = state.members().values();
    members.filter(|member| member.role == MemberRole::Voter).map(|member| member.node_id).collect()
}

/// The number of nodes asked to renew in one batch, as SwarmKit's `IssuanceStateRotateMaxBatchSize`.
pub const BATCH_NODES: usize = 30;
/// The pause between batches, which equals the interval of SwarmKit's reconciler.
pub const BATCH_PAUSE_MS: u64 = 3000;

/// The delay before a stuck node is asked again. It may have lost its new certificate in a crash, or the failure may
/// have been temporary.
const STUCK_MS: u64 = 60_000;

/// The delay before the next pass after a proposal ends, in case the proposal was declined.
const RETRY_MS: u64 = 1000;

#[cfg(test)]
mod tests;

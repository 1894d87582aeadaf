//! Limits on joins, and on the writes that each node requests.

use std::collections::BTreeMap;

use super::is_complete;
use skep_base::types::{Code, Kind, NodeId, Object, Role, Status};
use skep_consensus::store::State;

/// The leader's limits on joining nodes. A token bucket limits the rate of joins. A count from the store limits
/// unfinished joins: nodes that requested a certificate and never connected. Without both limits, anyone with a join
/// token could fill every manager's memory.
///
/// This state is not replicated. A new leader starts with a full bucket, and counts the unfinished joins in its store.
#[derive(Clone, Debug)]
pub struct RateLimiter {
    /// The available join permits, in thousandths.
    permits: u64,
    /// When `permits` was last refilled.
    refilled_ms: u64,
    /// The unfinished joins of workers and of managers: the last count from the store, plus admissions since.
    unfinished_joins: [usize; 2],
    /// When the unfinished joins were last counted, if ever.
    scanned_ms: Option<u64>,
    /// A token bucket for each node that wrote recently: its permits in thousandths, and the time of its last refill.
    pub(super) writers: BTreeMap<NodeId, (u64, u64)>,
    /// When idle nodes were last pruned from `writers`.
    pruned_ms: u64,
}

impl Default for RateLimiter {
    fn default() -> Self {
        Self {
            permits: BURST * 1000,
            refilled_ms: 0,
            unfinished_joins: [0, 0],
            scanned_ms: None,
            writers: BTreeMap::new(),
            pruned_ms: 0,
        }
    }
}

impl RateLimiter {
    /// Takes a permit for a joining node that has a valid token. `now_ms` may come from any monotonic clock.
    ///
    /// # Errors
    /// `ResourceExhausted` if a limit is reached. No permit is consumed, and the node may retry.
    pub fn admit(&mut self, state: &State, role: Role, now_ms: u64) -> Result<(), Status> {
        let passed_ms = now_ms.saturating_sub(self.refilled_ms);
        self.refilled_ms = self.refilled_ms.max(now_ms);
        self.permits = self.permits.saturating_add(passed_ms.saturating_mul(PER_SECOND)).min(BURST * 1000);
        if self.permits < 1000 {
            let message = format!("more than {PER_SECOND} nodes a second ask to join");
            return Err(
                Status::new(Code::ResourceExhausted, message).with_hint(format!("try again in a moment; {LEAKED}"))
            );
        }
        if self.scanned_ms.is_none_or(|scanned| now_ms.saturating_sub(scanned) >= SCAN_INTERVAL_MS) {
            self.scanned_ms = Some(now_ms);
            self.unfinished_joins = unfinished_joins(state);
        }
        let (place, limit) = place(role);
        if self.unfinished_joins[place] >= limit {
            let message =
                format!("{limit} {}s have asked to join and have not connected: no more are admitted", role.name());
            let after =
                if role == Role::Worker { "two minutes" } else { "an hour, or a day if they wait for approval" };
            let hint = format!("such nodes are removed after {after}; {LEAKED}");
            return Err(Status::new(Code::ResourceExhausted, message).with_hint(hint));
        }
        self.permits -= 1000;
        self.unfinished_joins[place] += 1;
        Ok(())
    }

    /// Takes a permit for a node's renewal or report. A node normally needs a few per day. The limit stops a stolen
    /// node key from saturating every manager's disk.
    ///
    /// # Errors
    /// `ResourceExhausted` if the limit is reached. No permit is consumed, and the node may retry.
    pub fn write(&mut self, node: NodeId, now_ms: u64) -> Result<(), Status> {
        let left = |(permits, at): (u64, u64)| {
            let more = now_ms.saturating_sub(at).saturating_mul(1000) / NODE_REFILL_MS;
            permits.saturating_add(more).min(NODE_BURST * 1000)
        };
        if self.writers.len() >= MAX_WRITERS && now_ms.saturating_sub(self.pruned_ms) >= NODE_REFILL_MS {
            // A full bucket needs no entry. Pruning scans the whole map, so it runs only periodically.
            self.pruned_ms = now_ms;
            self.writers.retain(|_, writer| left(*writer) < NODE_BURST * 1000);
        }
        let permits = self.writers.get(&node).map_or(NODE_BURST * 1000, |writer| left(*writer));
        if permits < 1000 {
            let message = format!("node {node} renews its certificate or reports too often");
            let hint = format!(
                "try again in a moment; if this continues, its key may be stolen: remove the node with `skep node rm \
                 --force {node}`"
            );
            return Err(Status::new(Code::ResourceExhausted, message).with_hint(hint));
        }
        self.writers.insert(node, (permits - 1000, now_ms));
        Ok(())
    }
}

/// Counts the unfinished joins of workers and of managers.
pub(super) fn unfinished_joins(state: &State) -> [usize; 2] {
    let mut count = [0, 0];
    for stored in state.iter(Kind::Node) {
        if let Object::Node(node) = &stored.object
            && !is_complete(state, node)
        {
            count[place(node.role).0] += 1;
        }
    }
    count
}

/// The role's index in the array of unfinished joins, and its limit.
const fn place(role: Role) -> (usize, usize) {
    match role {
        Role::Worker => (0, MAX_UNFINISHED_WORKERS),
        Role::Manager => (1, MAX_UNFINISHED_MANAGERS),
    }
}

const LEAKED: &str = "if a token leaked, `skep token rotate` on a manager replaces it";

/// The capacity of the join bucket: enough for a rack of machines that boot together.
const BURST: u64 = 500;

/// The sustained join rate. One core can sign the certificates and accept the connections of about this many nodes
/// per second. Only a join with a valid token consumes a permit.
/// [`MAX_UNFINISHED_WORKERS`] limits the unfinished joins that a leaked token can create.
const PER_SECOND: u64 = 1000;

/// The maximum number of unfinished worker joins. Each takes about 2 KiB.
pub const MAX_UNFINISHED_WORKERS: usize = 2000;

/// The maximum number of unfinished manager joins. It is lower, because removing one stores a revocation until its
/// certificate expires. No working swarm has this many managers.
pub const MAX_UNFINISHED_MANAGERS: usize = 100;

/// The capacity of a node's write bucket: enough for several root rotations or role changes in quick succession.
const NODE_BURST: u64 = 30;

/// The time in which a node regains one write permit.
const NODE_REFILL_MS: u64 = 2000;

/// The number of tracked nodes at which idle ones are pruned.
const MAX_WRITERS: usize = 4096;

/// The minimum interval between counts of unfinished joins, because counting scans all nodes.
const SCAN_INTERVAL_MS: u64 = 1000;

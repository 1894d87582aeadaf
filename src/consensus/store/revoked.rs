//! Removed managers whose certificates are still valid. This is replicated state, and every entry expires.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use skep_base::types::{NodeId, Timestamp};

/// The managers to reject until their certificates expire. Rejecting all unknown managers would not work: one may have
/// joined while this replica was partitioned, and its votes are needed.
///
/// Only a removal adds an entry, and it also drops a few expired ones. The size is therefore bounded by the number of
/// removals within a certificate's lifetime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<NodeId, Timestamp>", into = "BTreeMap<NodeId, Timestamp>")]
pub(super) struct Revocations {
    by_node: BTreeMap<NodeId, Timestamp>,
    /// The same entries ordered by expiry, to find the oldest without a scan.
    by_end: BTreeSet<(Timestamp, NodeId)>,
}

/// How long an entry outlives its certificate: clocks differ, and a log or backup may be read late. Seven days, as in
/// SwarmKit's blacklist.
pub(super) const KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// Expired entries dropped per revocation: more than one to clear a backlog, but few to keep each change fast.
const DROPPED: usize = 8;

impl Revocations {
    pub fn contains(&self, node: NodeId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Lifts a node's revocation.
    pub fn unrevoke(&mut self, node: NodeId) {
        if let Some(until) = self.by_node.remove(&node) {
            self.by_end.remove(&(until, node));
        }
    }

    /// Revokes a node until `until`, unless it is already revoked for longer. `now` is the change's timestamp.
    pub fn revoke(&mut self, node: NodeId, until: Timestamp, now: Timestamp) {
        let before = self.by_node.get(&node).copied();
        if before.is_none_or(|before| before < until) {
            if let Some(before) = before {
                self.by_end.remove(&(before, node));
            }
            self.by_node.insert(node, until);
            self.by_end.insert((until, node));
        }
        for _ in 0..DROPPED {
            let Some(&(end, old)) = self.by_end.first() else { return };
            if end.0.saturating_add(KEPT_MS) >= now.0 {
                return;
            }
            self.by_end.pop_first();
            self.by_node.remove(&old);
        }
    }
}

impl From<BTreeMap<NodeId, Timestamp>> for Revocations {
    fn from(by_node: BTreeMap<NodeId, Timestamp>) -> Self {
        let by_end = by_node.iter().map(|(node, until)| (*until, *node)).collect();
        Self { by_node, by_end }
    }
}

impl From<Revocations> for BTreeMap<NodeId, Timestamp> {
    fn from(revocations: Revocations) -> Self {
        revocations.by_node
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::codec::envelope;

    /// Applies each (node, until, now) of `script`, and checks that the entries in `left` remain.
    #[track_caller]
    fn check(script: &[(u128, u64, u64)], left: &[(u128, u64)]) {
        let mut revocations = Revocations::default();
        for &(node, until, now) in script {
            revocations.revoke(NodeId(node), Timestamp(until), Timestamp(now));
            assert_eq!(revocations.by_node.len(), revocations.by_end.len());
        }
        let found: Vec<_> = revocations.by_node.iter().map(|(node, until)| (node.0, until.0)).collect();
        assert_eq!(found, left);
        let bytes = envelope::encode(&revocations);
        assert_eq!(envelope::decode::<Revocations>(&bytes, bytes.len()), Ok(revocations));
    }

    #[test]
    fn an_entry_stays_for_a_week_after_its_end_and_goes_with_a_later_removal() {
        let end = 100 + KEPT_MS;
        check(&[(1, 100, 0)], &[(1, 100)]);
        check(&[(1, 100, 0), (2, u64::MAX, end)], &[(1, 100), (2, u64::MAX)]);
        check(&[(1, 100, 0), (2, u64::MAX, end + 1)], &[(2, u64::MAX)]);
        // An entry that has already expired is dropped at once.
        check(&[(1, 100, end + 1)], &[]);
    }

    #[test]
    fn the_latest_end_counts() {
        check(&[(1, 100, 0), (1, 50, 0)], &[(1, 100)]);
        check(&[(1, 100, 0), (1, 200, 0)], &[(1, 200)]);
    }

    #[test]
    fn a_change_drops_a_few_and_a_backlog_goes_away() {
        let mut script: Vec<(u128, u64, u64)> = (0..20).map(|node| (node, 100, 0)).collect();
        script.push((20, u64::MAX, u64::MAX));
        let left: Vec<_> = (8..20).map(|node| (node, 100)).chain([(20, u64::MAX)]).collect();
        check(&script, &left);
        script.extend([(21, u64::MAX, u64::MAX), (22, u64::MAX, u64::MAX)]);
        check(&script, &[(20, u64::MAX), (21, u64::MAX), (22, u64::MAX)]);
    }
}

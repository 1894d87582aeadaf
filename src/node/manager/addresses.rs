//! Tracks unreachable members, and decides when to ask other managers for their current addresses.
//!
//! A manager that was partitioned while a peer moved still has the old address. The log brings the new address only
//! through the leader, which may be the peer that moved. Any other connected manager may know it. This module reads no
//! clock and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;

/// The delay before the first lookup, long enough for a member to restart.
const FIRST_PAUSE: Duration = Duration::from_secs(3);
/// The pause doubles up to this limit, so that a member that is switched off causes few lookups.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Lost {
    since: Instant,
    at: Instant,
    pause: Duration,
    /// The number of lookups so far, used to ask a different manager each time.
    turn: usize,
}

/// Members without a connection.
#[derive(Debug, Default)]
pub struct Addresses {
    lost: BTreeMap<NodeId, Lost>,
}

impl Addresses {
    /// Records that there is no connection to `node`.
    pub fn lost(&mut self, now: Instant, node: NodeId) {
        self.lost.entry(node).or_insert(Lost { since: now, at: now + FIRST_PAUSE, pause: FIRST_PAUSE, turn: 0 });
    }

    /// Stops tracking `node`, because it is connected or no longer a member.
    pub fn found(&mut self, node: NodeId) {
        self.lost.remove(&node);
    }

    /// How long there has been no connection to `node`. `None` if there is one.
    pub fn silence(&self, now: Instant, node: NodeId) -> Option<Duration> {
        self.lost.get(&node).map(|lost| now.since(lost.since))
    }

    /// When to call [`Self::due`] next.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.lost.values().map(|lost| lost.at).min()
    }

    /// Returns the members that are due for a lookup, each with a connected manager to ask, if there is one.
    pub fn due(&mut self, now: Instant, connected: &[NodeId]) -> Vec<(NodeId, Option<NodeId>)> {
        let mut due = Vec::new();
        for (node, lost) in self.lost.iter_mut().filter(|(_, lost)| lost.at <= now) {
            let asked = connected.get(lost.turn % connected.len().max(1)).copied();
            lost.turn += 1;
            lost.pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(lost.pause);
            lost.at = now + lost.pause;
            due.push((*node, asked));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn a_member_that_stays_away_is_asked_for_in_turn_and_ever_less_often() {
        let mut addresses = Addresses::default();
        let gone = NodeId(3);
        let others = [NodeId(1), NodeId(2)];
        addresses.lost(at(0), gone);
        addresses.lost(at(2), gone);
        assert_eq!(addresses.due(at(2), &others), []);
        let mut asked = Vec::new();
        while let Some(next) = addresses.next_deadline().filter(|next| *next < at(200)) {
            for (node, whom) in addresses.due(next, &others) {
                assert_eq!(node, gone);
                asked.push((next.since(at(0)).as_secs(), whom.map(|whom| whom.0)));
            }
        }
        let expected = [(3, 1), (9, 2), (21, 1), (45, 2), (93, 1), (153, 2)];
        assert_eq!(asked, expected.map(|(second, whom)| (second, Some(whom))));
        assert_eq!(addresses.due(at(300), &[]), [(gone, None)], "nobody is there to be asked");
        addresses.found(gone);
        assert_eq!((addresses.next_deadline(), addresses.due(at(999), &others)), (None, Vec::new()));
    }
}

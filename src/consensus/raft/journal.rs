//! Recent Raft events, kept for diagnosis.
//!
//! The machine reports each event ([`JournalEvent`]), and the raft thread adds the time. Events are small fixed-size
//! values in a bounded ring (under 64 KiB), so the journal is always on. It holds no entry contents and no addresses.

use std::collections::VecDeque;
use std::fmt;

use skep_base::sys::time::Instant;
use skep_base::types::api::RaftEvent;
use skep_base::types::{Index, NodeId, RaftId, Term};

/// Why a manager asked for votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The election timeout expired.
    Timeout,
    /// The leader's process is gone.
    LeaderGone,
    /// A retry: the campaign that followed a timeout was rejected or got no answer.
    Refused,
    /// A majority is reachable again, and no leader is known.
    MajorityBack,
    /// This manager is the only voter.
    Alone,
}

/// An event in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// This member asked for votes.
    Campaigned {
        /// The term that it campaigned for.
        term: Term,
        /// What triggered the campaign.
        cause: Cause,
    },
    /// This member became the leader.
    BecameLeader {
        /// The term that it leads.
        term: Term,
    },
    /// This member follows a leader.
    Follows {
        /// The leader's Raft id.
        leader: RaftId,
        /// The leader's term.
        term: Term,
    },
    /// This member knows no leader.
    LostLeader {
        /// The current term.
        term: Term,
    },
    /// This member began a leadership transfer.
    HandsOver {
        /// The target of the transfer.
        to: RaftId,
    },
    /// A connection with a peer came up.
    LinkUp {
        /// The peer.
        node: NodeId,
    },
    /// All connections with a peer are gone.
    LinkDown {
        /// The peer.
        node: NodeId,
        /// Its address refused a redial: its process is gone.
        refused: bool,
    },
    /// A membership change took effect or was refused.
    Member {
        /// The log index of the change.
        index: Index,
        /// Whether it was accepted.
        accepted: bool,
        /// How many voters there are now.
        voters: u32,
    },
    /// A local snapshot was written.
    SnapshotWritten {
        /// The snapshot's log index.
        index: Index,
        /// The size of the snapshot file.
        bytes: u64,
    },
    /// A local snapshot could not be written.
    SnapshotFailed,
    /// A leader offered a snapshot.
    SnapshotOffered {
        /// The snapshot's log index.
        index: Index,
    },
    /// An offered snapshot could not be fetched.
    SnapshotNotFetched {
        /// The snapshot's log index.
        index: Index,
    },
    /// A fetched snapshot replaces the state.
    SnapshotInstalled {
        /// The snapshot's log index.
        index: Index,
    },
    /// A write took long to become durable.
    SlowSync {
        /// The number of consecutive slow writes.
        times: u32,
        /// The longest time from request to completion, in milliseconds.
        ms: u64,
    },
    /// The disk has not finished a write for too long.
    DiskStalled,
    /// Replicas' state hashes differ.
    HashesDiffer {
        /// The log index at which the state hashes were compared.
        index: Index,
    },
    /// This replica stops because its state is wrong.
    Fenced,
}

impl JournalEvent {
    /// A machine-readable name for the kind of event.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Campaigned { .. } => "election",
            Self::BecameLeader { .. } => "leads",
            Self::Follows { .. } => "follows",
            Self::LostLeader { .. } => "no-leader",
            Self::HandsOver { .. } => "transfer",
            Self::LinkUp { .. } => "link-up",
            Self::LinkDown { .. } => "link-down",
            Self::Member { .. } => "member",
            Self::SnapshotWritten { .. } => "snapshot-written",
            Self::SnapshotFailed => "snapshot-failed",
            Self::SnapshotOffered { .. } => "snapshot-offered",
            Self::SnapshotNotFetched { .. } => "snapshot-not-fetched",
            Self::SnapshotInstalled { .. } => "snapshot-installed",
            Self::SlowSync { .. } => "slow-sync",
            Self::DiskStalled => "disk-stalled",
            Self::HashesDiffer { .. } => "hashes-differ",
            Self::Fenced => "fenced",
        }
    }
}

impl fmt::Display for JournalEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Campaigned { term, cause } => {
                let why = match cause {
                    Cause::Timeout => "no leader was heard from for an election timeout",
                    Cause::LeaderGone => "the leader's process is gone",
                    Cause::Refused => "the previous campaign elected no leader",
                    Cause::MajorityBack => "a majority is reachable again, and there is no leader",
                    Cause::Alone => "it is the only voter",
                };
                write!(f, "asked for votes in term {term}: {why}")
            }
            Self::BecameLeader { term } => write!(f, "leads in term {term}"),
            Self::Follows { leader, term } => write!(f, "follows member {leader} in term {term}"),
            Self::LostLeader { term } => write!(f, "knows no leader in term {term}"),
            Self::HandsOver { to } => write!(f, "hands leadership over to member {to}"),
            Self::LinkUp { node } => write!(f, "a connection with node {node} is up"),
            Self::LinkDown { node, refused: true } => {
                write!(f, "no connection with node {node}, and its address refuses new ones")
            }
            Self::LinkDown { node, refused: false } => write!(f, "no connection with node {node}"),
            Self::Member { index, accepted, voters } => {
                let what = if *accepted { "accepted" } else { "refused" };
                write!(f, "the membership change at log index {index} was {what}: {voters} voters")
            }
            Self::SnapshotWritten { index, bytes } => write!(f, "wrote a snapshot at log index {index}, {bytes} bytes"),
            Self::SnapshotFailed => write!(f, "could not write a snapshot"),
            Self::SnapshotOffered { index } => write!(f, "was offered a snapshot at log index {index}"),
            Self::SnapshotNotFetched { index } => write!(f, "could not fetch the snapshot at log index {index}"),
            Self::SnapshotInstalled { index } => write!(f, "installs a snapshot at log index {index}"),
            Self::SlowSync { ms, times: 1 } => write!(f, "a write took {ms} ms to become durable"),
            Self::SlowSync { ms, times } => write!(f, "{times} writes took up to {ms} ms each to become durable"),
            Self::DiskStalled => write!(f, "the disk does not finish a write"),
            Self::HashesDiffer { index } => write!(f, "state hashes differ at log index {index}"),
            Self::Fenced => write!(f, "stops, because its replica is wrong"),
        }
    }
}

/// The last [`KEPT`] events.
#[derive(Debug, Default)]
pub struct Journal {
    events: VecDeque<(Instant, JournalEvent)>,
}

/// The capacity of the journal, in events.
pub const KEPT: usize = 1000;

impl Journal {
    /// Notes what happened at `now`.
    pub fn extend(&mut self, now: Instant, happened: impl IntoIterator<Item = JournalEvent>) {
        for what in happened {
            // Merge consecutive slow syncs, or a slow disk would soon fill the journal.
            if let (Some((at, JournalEvent::SlowSync { ms, times })), JournalEvent::SlowSync { ms: last, .. }) =
                (self.events.back_mut(), what)
            {
                *at = now;
                *ms = last.max(*ms);
                *times = times.saturating_add(1);
                continue;
            }
            if self.events.len() == KEPT {
                self.events.pop_front();
            }
            self.events.push_back((now, what));
            self.shorten();
        }
    }

    /// Keeps only the first and last occurrence of a repeating event or pair of events. Otherwise a long loss of quorum
    /// would evict the events that explain it.
    fn shorten(&mut self) {
        let from_end = |back: usize| self.events.iter().rev().nth(back).map(|(_, what)| what);
        let comes_again = |period: usize| {
            (0..2 * period).all(|back| from_end(back).is_some() && from_end(back) == from_end(back + period))
        };
        if let Some(period) = [1, 2].into_iter().find(|period| comes_again(*period)) {
            let end = self.events.len();
            self.events.drain(end - 2 * period..end - period);
        }
    }

    /// All events in readable form, oldest first.
    pub fn show(&self, now: Instant) -> Vec<RaftEvent> {
        let event = |(at, what): &(Instant, JournalEvent)| RaftEvent {
            age_ms: u64::try_from(now.since(*at).as_millis()).unwrap_or(u64::MAX),
            kind: what.kind().to_owned(),
            text: what.to_string(),
        };
        self.events.iter().map(event).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_keeps_the_newest_and_stays_small() {
        let mut journal = Journal::default();
        for n in 0..3000 {
            journal.extend(Instant::from_nanos(n * 1_000_000), [JournalEvent::SnapshotOffered { index: Index(n) }]);
        }
        let shown = journal.show(Instant::from_nanos(3_000_000_000));
        assert_eq!(shown.len(), KEPT);
        assert_eq!((shown[0].age_ms, shown[999].age_ms), (1000, 1));
        assert_eq!(shown[999].text, "was offered a snapshot at log index 2999");
        assert!(KEPT.next_power_of_two() * size_of::<(Instant, JournalEvent)>() <= 128 << 10);
    }

    #[test]
    fn repeated_events_keep_only_their_first_and_last_occurrence() {
        let mut journal = Journal::default();
        let node = NodeId(2);
        journal.extend(Instant::default(), [JournalEvent::DiskStalled]);
        let campaigned = JournalEvent::Campaigned { term: Term(3), cause: Cause::Refused };
        let down = JournalEvent::LinkDown { node, refused: true };
        let up = JournalEvent::LinkUp { node };
        for n in 1..=2000 {
            journal.extend(Instant::from_nanos(n * 1_000_000), [campaigned]);
        }
        for n in 2001..=4000 {
            journal.extend(Instant::from_nanos(n * 1_000_000), [down, up]);
        }
        journal.extend(Instant::from_nanos(4_001_000_000), [down]);
        let shown = journal.show(Instant::from_nanos(4_001_000_000));
        let shown: Vec<_> = shown.iter().map(|event| (event.age_ms, &*event.kind)).collect();
        let pair = |age_ms| [(age_ms, "link-down"), (age_ms, "link-up")];
        let [first, last] = [pair(2000), pair(1)];
        let expected =
            [&[(4001, "disk-stalled"), (4000, "election"), (2001, "election")], &first[..], &last, &[(0, "link-down")]];
        assert_eq!(shown, expected.concat());
    }

    #[test]
    fn a_slow_disk_does_not_drive_everything_else_out() {
        let mut journal = Journal::default();
        journal.extend(Instant::default(), [JournalEvent::DiskStalled]);
        for ms in [150, 900, 300] {
            journal.extend(Instant::from_nanos(ms * 1_000_000), [JournalEvent::SlowSync { ms, times: 1 }]);
        }
        let shown = journal.show(Instant::from_nanos(1_000_000_000));
        assert_eq!(shown.len(), 2);
        assert_eq!((shown[1].age_ms, &*shown[1].text), (700, "3 writes took up to 900 ms each to become durable"));
    }
}

//! Feeds the test of lag (`raft::lag`) at each tick. Nothing in Raft depends on its verdicts.

use super::*;
use crate::raft::lag::{LagTest, Sample};
use skep_base::types::lag::{LagCause, Lags, Verdict};

/// The tests that one member runs.
#[derive(Debug, Default)]
pub(super) struct LagTests {
    own: LagTest,
    /// The commit index of the latest append or snapshot offer, even if it was dropped. raft-rs knows no commit index
    /// beyond its own log, and a leader's heartbeats carry none.
    heard_commit: Index,
    followers: BTreeMap<NodeId, LagTest>,
    /// How long this leader has had no connection to each follower that lacks one.
    unlinked: BTreeMap<NodeId, Duration>,
}

impl LagTests {
    pub(super) fn hear(&mut self, message: &Message) {
        match message.msg_type {
            MessageType::MsgAppend => self.heard_commit = Index(message.commit),
            MessageType::MsgSnapshot => self.heard_commit = self.heard_commit.max(snapshot_position(message).index),
            _ => {}
        }
    }

    /// A part of a snapshot has gone to the follower `node`, or has come from the leader `node`.
    pub(super) fn snapshot_moved(&mut self, node: NodeId) {
        self.followers.get_mut(&node).unwrap_or(&mut self.own).snapshot_moved();
    }
}

impl Machine {
    /// Who is behind, as of the last tick.
    pub fn lags(&self) -> Lags {
        let own = self.lag.own.verdict();
        let mut members: BTreeMap<_, _> =
            self.lag.followers.iter().map(|(node, test)| (*node, test.verdict())).collect();
        if self.is_leader() {
            members.insert(self.node_id, own);
        }
        let own = match own {
            Verdict::Behind(cause) => Some(cause),
            Verdict::Unknown | Verdict::Current => None,
        };
        let unlinked = self.lag.unlinked.iter().filter(|(_, lasted)| **lasted >= UNLINKED_AFTER).map(|(node, _)| *node);
        Lags { own, members, has_full_peer: self.some_disk_full, unlinked: unlinked.collect(), work: self.work() }
    }

    pub(super) fn test_lag(&mut self, now: Instant) {
        let elapsed = self.tick_interval();
        if self.node.raft.leader_id != 0 && self.is_member() {
            let sample = self.own_sample(now);
            self.lag.own.tick(elapsed, sample);
        } else {
            self.lag.own.disconnected();
        }

        let mut former = std::mem::take(&mut self.lag.followers);
        let unlinked = std::mem::take(&mut self.lag.unlinked);
        if !self.is_leader() {
            return;
        }
        for member in self.replicated.members.iter().filter(|member| member.raft_id != self.raft_id) {
            let mut test = former.remove(&member.node_id).unwrap_or_default();
            match self.follower_sample(member) {
                Some(sample) => {
                    // A new member waits for the snapshot that this leader is writing.
                    if self.creating_snapshot && sample.reached == Index(0) {
                        test.snapshot_moved();
                    }
                    test.tick(elapsed, sample);
                }
                None => {
                    test.disconnected();
                    let before = unlinked.get(&member.node_id).copied().unwrap_or_default();
                    self.lag.unlinked.insert(member.node_id, before + elapsed);
                }
            }
            self.lag.followers.insert(member.node_id, test);
        }
    }

    fn own_sample(&self, now: Instant) -> Sample {
        let oldest_sync = self.in_flight.iter().find(|flight| flight.sync);
        let is_hung = oldest_sync.is_some_and(|flight| now.since(flight.since) > HUNG_SYNC);
        let mut wanted = self.lag.heard_commit.max(Index(self.node.raft.raft_log.committed));
        if is_hung && !self.is_leader() {
            // A follower that cannot sync a new term answers no heartbeat, and so is told of no later commit.
            wanted = wanted.max(self.applied.next());
        }
        let obstacle = if self.disk.level == DiskLevel::Full {
            LagCause::FullDisk
        } else if is_hung {
            LagCause::HungDisk
        } else if self.offered.is_some() {
            LagCause::MissingSnapshot
        } else {
            LagCause::Stalled
        };
        Sample { reached: self.applied, wanted, obstacle }
    }

    /// Returns `None` for a follower without a connection.
    fn follower_sample(&self, member: &Member) -> Option<Sample> {
        let peer = self.peers.get(&member.node_id).filter(|peer| peer.up)?;
        let progress = self.node.raft.prs().get(member.raft_id.0)?;
        let obstacle = if peer.disk == DiskLevel::Full {
            LagCause::FullDisk
        } else if progress.next_idx < self.node.store().first().0 {
            LagCause::MissingSnapshot
        } else {
            LagCause::Stalled
        };
        Some(Sample { reached: Index(progress.matched), wanted: Index(self.node.raft.raft_log.committed), obstacle })
    }
}

/// A manager that nobody reaches has been declared down by this time.
const UNLINKED_AFTER: Duration = Duration::from_secs(60);
/// A sync that takes longer is the likely cause if nothing is applied.
const HUNG_SYNC: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::lag::PATIENCE;
    use crate::raft::machine::tests::machine;

    /// Member 1 of three, with member 2 as its only peer that takes entries.
    struct Rig {
        machine: Machine,
        now: Instant,
        syncs: bool,
        unsynced: Option<u64>,
    }

    impl Rig {
        fn new() -> Self {
            let now = Instant::from_nanos(1_000_000_000);
            Self { machine: machine(now, 3), now, syncs: true, unsynced: None }
        }

        fn step(&mut self, event: Event) {
            self.machine.step(self.now, event);
            loop {
                let effects = self.machine.finish(self.now);
                self.unsynced = effects.persist.last().map(|(persist, _)| persist.number).or(self.unsynced);
                if let Some((entry, _)) = effects.apply.last() {
                    let position = Position { term: Term(entry.term), index: Index(entry.index) };
                    self.machine.step(self.now, Event::Applied(Applied { position, ..Applied::default() }));
                } else if self.syncs
                    && let Some(number) = self.unsynced.take()
                {
                    self.machine.step(self.now, Event::Persisted { number });
                } else {
                    return;
                }
            }
        }

        fn hear(&mut self, from: u64, message: Message) {
            let message = Message { from, to: 1, term: 2, ..message };
            self.step(Event::Peer { from: NodeId(from.into()), message });
        }

        /// Lets time pass, in which member 2 sends `message` at each tick, and a heartbeat if it leads.
        fn pass(&mut self, duration: Duration, message: &Message) -> Lags {
            let end = self.now + duration;
            while self.now < end {
                self.now = self.now + self.machine.tick_interval();
                if !self.machine.is_leader() {
                    self.hear(2, of_type(MessageType::MsgHeartbeat));
                }
                self.hear(2, message.clone());
                self.step(Event::Tick);
            }
            self.machine.lags()
        }

        fn disk(&mut self, level: DiskLevel) {
            self.step(Event::DiskSpace(DiskSpace { level, segments: 1, ..DiskSpace::default() }));
        }
    }

    const LONG_ENOUGH: Duration = PATIENCE.saturating_add(Duration::from_secs(2));

    fn of_type(msg_type: MessageType) -> Message {
        Message { msg_type, ..Message::default() }
    }

    fn committed_entry() -> Message {
        let entries = vec![Entry { term: 2, index: 2, data: b"x".as_slice().into(), ..Entry::default() }].into();
        Message { index: 1, log_term: 1, commit: 2, entries, ..of_type(MessageType::MsgAppend) }
    }

    #[test]
    fn a_follower_with_a_full_disk_is_behind_once_it_misses_an_entry() {
        let mut rig = Rig::new();
        rig.disk(DiskLevel::Full);
        assert_eq!(rig.pass(LONG_ENOUGH, &of_type(MessageType::MsgHeartbeat)).own, None);
        assert_eq!(rig.pass(LONG_ENOUGH, &committed_entry()).own, Some(LagCause::FullDisk));
        rig.disk(DiskLevel::Ok);
        assert_eq!(rig.pass(Duration::from_secs(1), &committed_entry()).own, None);
    }

    #[test]
    fn a_follower_with_a_hung_disk_is_behind_even_if_it_hears_of_no_commit() {
        for message in [committed_entry(), of_type(MessageType::MsgHeartbeat)] {
            let mut rig = Rig::new();
            rig.syncs = false;
            assert_eq!(rig.pass(LONG_ENOUGH, &message).own, Some(LagCause::HungDisk));
            rig.syncs = true;
            assert_eq!(rig.pass(Duration::from_secs(1), &message).own, None);
        }
    }

    #[test]
    fn a_follower_that_fetches_a_snapshot_is_behind_only_when_no_part_arrives() {
        let mut rig = Rig::new();
        let mut offer = of_type(MessageType::MsgSnapshot);
        let metadata = offer.mut_snapshot().mut_metadata();
        metadata.index = 50;
        metadata.term = 1;
        metadata.mut_conf_state().voters = vec![1, 2, 3];
        let heartbeat = of_type(MessageType::MsgHeartbeat);
        rig.hear(2, heartbeat.clone());
        rig.hear(2, offer);
        for _ in 0..100 {
            assert_eq!(rig.pass(PATIENCE / 2, &heartbeat).own, None);
            rig.step(Event::SnapshotServing { node: NodeId(2) });
        }
        assert_eq!(rig.pass(LONG_ENOUGH, &heartbeat).own, Some(LagCause::MissingSnapshot));
    }

    #[test]
    fn a_leader_judges_only_the_followers_that_are_connected() {
        let mut rig = Rig::new();
        rig.step(Event::Link { node: NodeId(2), up: true, refused: false });
        rig.machine.campaign(Cause::Timeout);
        rig.hear(2, of_type(MessageType::MsgRequestPreVoteResponse));
        rig.hear(2, of_type(MessageType::MsgRequestVoteResponse));
        let confirmation = Message { index: 2, ..of_type(MessageType::MsgAppendResponse) };
        let check = |rig: &mut Rig, third| {
            let verdicts: Vec<_> = rig.pass(LONG_ENOUGH, &confirmation).members.into_values().collect();
            assert_eq!(verdicts, [Verdict::Current, Verdict::Current, third]);
        };
        check(&mut rig, Verdict::Unknown);
        rig.step(Event::Link { node: NodeId(3), up: true, refused: false });
        check(&mut rig, Verdict::Behind(LagCause::Stalled));
        rig.step(Event::PeerDisk { node: NodeId(3), level: DiskLevel::Full });
        check(&mut rig, Verdict::Behind(LagCause::FullDisk));
        rig.hear(3, confirmation.clone());
        check(&mut rig, Verdict::Current);
    }
}

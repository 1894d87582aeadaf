//! Fewer and larger batches while the log grows fast.
//!
//! Even a small batch costs each manager a message, a sync and several wake-ups. Under light load each change is sent
//! at once. A [busy](Pace::busy_entries) leader uses two techniques:
//!
//! - *Group commit.* A small batch of proposals waits while many earlier entries are uncommitted. ReadIndex rounds are
//!   sent with the batch.
//! - *Thrifty replication* (Moraru et al., "There Is More Consensus in Egalitarian Parliaments", SOSP 2013). The
//!   fastest followers, enough for a majority, get every batch. The others are *spared*: they get many batches in one
//!   message. After each such message the fastest are chosen again. A stalled follower therefore delays commits only
//!   once, for [`Pace::lag`], and delays reads until a new entry has shown which followers are fastest.
//!
//! Pacing only delays or drops messages, as a network might, and each delay has a deadline. raft-rs alone decides which
//! entries are committed and which reads are confirmed.

use super::*;

/// After this long without fast log growth, the load has ended rather than paused between bursts.
const CALM: Duration = Duration::from_secs(1);

/// The thresholds for larger batches, and the latency that they may add.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// A leader is busy for one [`Self::window`] after its log grows by this many entries within one window.
    pub busy_entries: u64,
    /// See [`Self::busy_entries`].
    pub window: Duration,
    /// A batch of this many proposals is sent at once. A smaller batch waits while at least half this many entries are
    /// uncommitted. With fewer in flight there are few writers, and waiting would not fill the batch.
    pub batch: usize,
    /// The maximum delay of a smaller batch, and of reads.
    pub linger: Duration,
    /// The maximum delay of entries for a follower outside the fastest majority.
    pub lag: Duration,
}

impl Default for Pace {
    /// Busy from 5,000 changes a second. The simulator, whose clients are slower, has other numbers.
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self { busy_entries: 100, window: ms(20), batch: 32, linger: ms(2), lag: ms(8) }
    }
}

/// The delayed work and its deadlines.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    pace: Pace,
    /// The time and last log index from which growth is measured.
    counted: (Instant, u64),
    busy_until: Instant,
    /// When the proposals and reads that wait for a larger batch must be sent.
    batch_due: Option<Instant>,
    /// When the followers in `spared` must be sent their entries.
    spared_due: Option<Instant>,
    spared: Vec<u64>,
    /// The index of an entry sent to all followers. The first majority to acknowledge this entry counts as the fastest.
    race: u64,
    /// Until this time, no follower's entries are delayed, because a follower is serving reads that wait for those
    /// entries.
    readers_until: Instant,
}

impl Pacing {
    pub(super) fn new(pace: Pace, now: Instant, last: Index) -> Self {
        Self { pace, counted: (now, last.0), ..Self::default() }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        [self.batch_due, self.spared_due].into_iter().flatten().min()
    }

    /// Whether proposals or reads are waiting for a larger batch.
    pub(super) const fn has_batch(&self) -> bool {
        self.batch_due.is_some()
    }

    /// Measures log growth, given the current last index.
    pub(super) fn count(&mut self, now: Instant, last: u64) {
        let (since, before) = self.counted;
        if now.since(since) > self.pace.window {
            self.counted = (now, last);
        } else if last >= before + self.pace.busy_entries {
            self.counted = (now, last);
            self.busy_until = now + self.pace.window;
        }
    }

    /// Whether the log has grown slowly for a while.
    pub(super) fn is_calm(&self, now: Instant) -> bool {
        now >= self.busy_until + CALM
    }

    /// Records that a follower has sent a ReadIndex request.
    pub(super) fn follower_reads(&mut self, now: Instant) {
        self.readers_until = now + self.pace.window;
    }

    /// Whether to drop `message` because it is a ReadIndex heartbeat to a follower outside the fastest majority. A
    /// majority is enough to confirm the read.
    pub(super) fn spares(&self, message: &Message) -> bool {
        message.msg_type == MessageType::MsgHeartbeat && !message.context.is_empty() && self.is_spared(message.to)
    }

    pub(super) fn is_spared(&self, follower: u64) -> bool {
        self.spared.contains(&follower)
    }
}

impl Machine {
    /// Whether the collected proposals and reads should wait for a larger batch.
    pub(super) fn batch_lingers(&mut self, now: Instant) -> bool {
        let log = &self.node.raft.raft_log;
        // A sole voter sends nothing, and its log already batches the entries that arrive during a sync.
        let wanted = self.leads_busily(now)
            && !self.is_sole_voter()
            && 2 * (log.last_index() - log.committed) >= self.pacing.pace.batch as u64
            && self.proposing.len() < self.pacing.pace.batch
            && (!self.proposing.is_empty() || self.reads.can_begin());
        let due = self.pacing.batch_due.unwrap_or(now + self.pacing.pace.linger);
        self.pacing.batch_due = (wanted && now < due).then_some(due);
        self.pacing.has_batch()
    }

    /// Starts delaying entries for the voters outside the fastest majority. That majority is known once the entry at
    /// index `race` is committed.
    pub(super) fn begin_sparing(&mut self, now: Instant) {
        let raft = &self.node.raft;
        if !self.may_spare(now) {
            self.pacing.race = raft.raft_log.last_index();
            return;
        }
        if self.pacing.spared_due.is_some() || raft.raft_log.committed < self.pacing.race {
            return;
        }
        let others = self.voters().map(|member| member.raft_id.0).filter(|id| *id != self.raft_id.0);
        let mut others: Vec<_> = others.filter_map(|id| Some((id, raft.prs().get(id)?))).collect();
        others.sort_by_key(|(_, progress)| std::cmp::Reverse(progress.matched));
        // Never delay entries for a follower that is catching up.
        let spared = others.iter().skip(self.voters().count() / 2).filter(|(_, progress)| {
            progress.state == ProgressState::Replicate && progress.next_idx > raft.raft_log.last_index()
        });
        self.pacing.spared.extend(spared.map(|(id, _)| id));
        for id in &self.pacing.spared {
            self.node.raft.adjust_max_inflight_msgs(*id, 0);
            self.pacing.spared_due = Some(now + self.pacing.pace.lag);
        }
    }

    /// Sends the delayed entries to the followers outside the fastest majority, once they are due.
    pub(super) fn end_sparing(&mut self, now: Instant) {
        if self.pacing.spared_due.is_none_or(|due| now < due && self.may_spare(now)) {
            return;
        }
        let leads = self.is_leader();
        let raft = &mut self.node.raft;
        self.pacing.spared_due = None;
        self.pacing.race = raft.raft_log.last_index();
        for id in self.pacing.spared.drain(..) {
            // Restore the limit even after a step-down: raft-rs would keep it for the next term.
            raft.adjust_max_inflight_msgs(id, self.windows.of(id));
            // Send at least one append, for the commit index. Send more while entries remain and the in-flight window
            // has room.
            let mut before = None;
            while let Some(next) = raft.prs().get(id).map(|progress| progress.next_idx)
                && leads
                && before.is_none_or(|before| before < next && next <= raft.raft_log.last_index())
            {
                raft.send_append(id);
                before = Some(next);
            }
        }
        if raft.pending_read_count() > 0 {
            raft.ping();
        }
    }

    fn may_spare(&self, now: Instant) -> bool {
        self.leads_busily(now) && now >= self.pacing.readers_until
    }

    fn leads_busily(&self, now: Instant) -> bool {
        now < self.pacing.busy_until && self.is_leader() && self.node.raft.lead_transferee.is_none() && !self.stopping
    }
}

#[cfg(test)]
mod tests {
    use MessageType::*;

    use super::*;

    /// Member 1 as leader, with instant syncs.
    struct Leader {
        machine: Machine,
        now: Instant,
        replies: Vec<Reply>,
    }

    impl Leader {
        /// A leader of `voters` voters after `changes` changes. Just enough followers for a majority, those with the
        /// highest ids, have acknowledged them.
        fn after(voters: u64, changes: u64) -> Self {
            let now = Instant::from_nanos(1_000_000_000);
            let mut leader = Self { machine: super::super::tests::machine(now, voters), now, replies: Vec::new() };
            leader.win(voters);
            leader.propose(changes);
            for from in voters / 2 + 2..=voters {
                leader.hear(from, MsgAppendResponse);
            }
            leader
        }

        fn win(&mut self, voters: u64) {
            self.machine.node.raft.become_candidate();
            self.turn([]);
            // So many answers open each window fully.
            for kind in [MsgRequestVoteResponse].into_iter().chain([MsgAppendResponse; 32]) {
                for from in 2..=voters {
                    self.hear(from, kind);
                }
            }
        }

        /// Runs one batch. Returns the messages sent, each as `recipient:entry count` or `recipient:read`.
        fn turn(&mut self, events: impl IntoIterator<Item = Event>) -> String {
            for event in events {
                self.machine.step(self.now, event);
            }
            let effects = self.machine.finish(self.now);
            assert!(self.machine.deadline().is_none_or(|due| due > self.now), "its thread would spin");
            self.machine.step(self.now, Event::Persisted { number: self.machine.persist_number });
            self.replies.extend(effects.replies);
            let sent = effects.messages.iter().filter_map(|Outgoing { message, .. }| match message.msg_type {
                MsgAppend if !message.entries.is_empty() => Some(format!("{}:{}", message.to, message.entries.len())),
                MsgHeartbeat if !message.context.is_empty() => Some(format!("{}:read", message.to)),
                _ => None,
            });
            let mut sent: Vec<_> = sent.collect();
            sent.sort();
            sent.join(" ")
        }

        fn propose(&mut self, count: u64) -> String {
            self.turn((0..count).map(|token| Event::Propose { token, command: Bytes::from_static(b"x") }))
        }

        /// Delivers a message from a member that has the whole log.
        fn hear(&mut self, from: u64, msg_type: MessageType) -> String {
            let term = self.machine.node.raft.term;
            let index = self.machine.node.raft.raft_log.last_index();
            let mut message = Message { msg_type, from, to: 1, term, index, ..Message::default() };
            if msg_type == MsgReadIndex {
                message.term = 0;
                message.index = 0;
                message.entries.push(Entry { data: vec![1; 16].into(), ..Entry::default() });
            }
            self.turn([Event::Peer { from: NodeId(from.into()), message }])
        }

        /// Advances the clock, running the machine only at its own deadlines.
        fn wait(&mut self, time: Duration) -> String {
            let until = self.now + time;
            let mut sent = String::new();
            while let Some(due) = self.machine.deadline().filter(|due| *due <= until) {
                self.now = due;
                sent += &self.turn([]);
            }
            self.now = until;
            sent
        }
    }

    #[test]
    fn a_leader_that_is_not_busy_sends_everything_to_everybody_at_once() {
        let mut rested = Leader::after(3, 100);
        rested.wait(Pace::default().window * 2);
        assert_eq!(rested.machine.deadline(), None);
        for mut leader in [Leader::after(3, 50), rested] {
            assert_eq!([leader.propose(1), leader.propose(1)], ["2:1 3:1", "2:1 3:1"]);
        }
    }

    #[test]
    fn a_few_proposals_wait_for_the_commit_before_them_or_for_more_but_not_for_long() {
        let mut leader = Leader::after(3, 100);
        assert_eq!([leader.propose(15), leader.propose(1)], ["3:15", "3:1"], "few writers");
        assert_eq!([leader.propose(1), leader.propose(15)], ["", ""]);
        assert_eq!(leader.hear(3, MsgAppendResponse), "3:16");
        assert_eq!([leader.propose(31), leader.propose(1), leader.propose(1)], ["", "3:32", ""]);
        assert_eq!(leader.turn([Event::Read { token: 9 }]), "");
        assert_eq!(leader.wait(Pace::default().linger), "3:1 3:read");
    }

    #[test]
    fn a_majority_gets_every_batch_and_the_others_get_many_as_one() {
        let mut leader = Leader::after(5, 100);
        assert_eq!([leader.propose(40), leader.propose(40)], ["4:40 5:40", "4:40 5:40"]);
        assert_eq!(leader.wait(Pace::default().lag), "2:80 3:80");

        let mut leader = Leader::after(3, 100);
        leader.propose(20_000);
        assert_eq!(leader.wait(Pace::default().lag), "2:20000", "more than raft-rs reads for one append");
    }

    #[test]
    fn after_a_probe_a_followers_window_opens_by_one_append_with_each_answer() {
        let mut leader = Leader::after(3, 0);
        let sent = |leader: &mut Leader| (0..10).filter(|_| leader.propose(1).contains("2:")).count();
        assert_eq!(sent(&mut leader), 10);
        leader.turn([Event::Unreachable { node: NodeId(2) }]);
        for window in [4, 5, 6] {
            leader.hear(2, MsgAppendResponse);
            assert_eq!(sent(&mut leader), window);
        }
    }

    #[test]
    fn a_follower_that_stalls_holds_up_writes_and_reads_once() {
        let mut leader = Leader::after(3, 100);
        assert_eq!([leader.turn([Event::Read { token: 9 }]), leader.propose(40)], ["3:read", "3:40"]);
        assert_eq!(leader.wait(Pace::default().lag), "2:40 2:read 3:read");
        assert_eq!(leader.propose(40), "2:40 3:40", "nobody has won the race yet");
        leader.hear(2, MsgAppendResponse);
        assert_eq!(leader.propose(40), "2:40");
    }

    #[test]
    fn a_follower_with_readers_is_not_spared() {
        let mut leader = Leader::after(3, 100);
        leader.propose(40);
        assert!(leader.hear(2, MsgReadIndex).starts_with("2:40 2:read"));
        leader.hear(3, MsgAppendResponse);
        assert_eq!(leader.propose(40), "2:40 3:40");
    }

    #[test]
    fn a_transfer_sends_entries_at_once_and_refuses_delayed_proposals() {
        let mut leader = Leader::after(3, 100);
        assert_eq!([leader.propose(40), leader.propose(1)], ["3:40", ""]);
        leader.machine.node.transfer_leader(2);
        assert_eq!(leader.turn([]), "2:40");
        assert_eq!(leader.replies, [Reply::NotLeader(0)]);
    }

    #[test]
    fn a_follower_deferred_in_one_term_gets_entries_at_once_in_the_next() {
        let mut leader = Leader::after(3, 100);
        leader.machine.node.raft.become_follower(5, 0);
        leader.wait(Duration::from_secs(1));
        leader.win(3);
        assert_eq!(leader.propose(1), "2:1 3:1");
    }
}

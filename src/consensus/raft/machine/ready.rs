//! raft-rs's ready loop: sends messages, requests persistence, and tracks what is durable.

use super::ranking::{DISK_STALL, FAST_SYNC_US};
use super::*;

impl Machine {
    pub(super) fn run_ready_loop(&mut self, now: Instant) {
        self.bypass_ready_while_stalled(now);
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let number = ready.number();
            let held = self.send_durable(ready.take_messages());
            for read in ready.take_read_states() {
                self.reads.confirm(&read.request_ctx, Index(read.index));
            }
            let snapshot = if ready.snapshot().is_empty() { None } else { Some(ready.snapshot().clone()) };
            let mut persist_snapshot = None;
            if let Some(snapshot) = snapshot {
                let metadata = snapshot.get_metadata();
                let state = metadata.get_conf_state();
                let configuration = Configuration {
                    voters: state.voters.iter().map(|id| RaftId(*id)).collect(),
                    learners: state.learners.iter().map(|id| RaftId(*id)).collect(),
                };
                let position = Position { term: Term(metadata.term), index: Index(metadata.index) };
                let bytes = self.fetched_bytes;
                self.node.mut_store().install(SnapshotMark { position, configuration, bytes });
                self.log_bytes = 0;
                self.sizes.clear();
                self.committed.clear();
                self.committed_bytes = 0;
                self.deciding = None;
                self.effects.install = Some(position);
                // The snapshot makes all earlier segments obsolete.
                self.effects.compact = Some(position.index.next());
                self.effects.happened.push(JournalEvent::SnapshotInstalled { index: position.index });
                persist_snapshot = Some(wal::SnapshotMark::Installed(position));
            }
            let entries = ready.take_entries();
            self.node.mut_store().append(&entries);
            for entry in ready.take_committed_entries() {
                self.committed_bytes += entry_bytes(&entry);
                self.committed.push_back(entry);
            }
            let mut releases = held;
            releases.extend(self.sort_persisted_messages(ready.take_persisted_messages()));
            let must_sync = ready.must_sync();
            self.node.advance_append_async(ready);
            if planted(Fault::LeaderCountsUnsynced) && self.is_leader() {
                self.node.on_persist_ready(number);
            }
            if must_sync {
                self.persist(now, Some(number), entries, persist_snapshot, releases);
                if let Some(wal::SnapshotMark::Installed(position)) = persist_snapshot {
                    self.installing = Some((self.persist_number, position.index));
                    self.installed_early = None;
                }
            } else if self.in_flight.is_empty() {
                self.effects.messages.extend(releases);
                self.node.on_persist_ready(number);
            } else {
                self.persist_nothing(now, number, releases);
            }
        }
    }

    /// While the disk is stalled, handles messages without creating a Ready for them. raft-rs keeps every Ready until
    /// the oldest is durable, and this machine keeps the messages that wait for it. A log that waits days for space
    /// would thus accumulate heartbeats. Messages that need a sync are dropped instead, and Raft retransmits.
    fn bypass_ready_while_stalled(&mut self, now: Instant) {
        if self.in_flight.front().is_none_or(|oldest| now.since(oldest.since) <= DISK_STALL) {
            return;
        }
        let messages = std::mem::take(&mut self.node.raft.msgs);
        let reads = std::mem::take(&mut self.node.raft.read_states);
        if self.node.has_ready() {
            self.node.raft.msgs = messages;
            self.node.raft.read_states = reads;
            return;
        }
        if self.is_leader() {
            self.send_durable(messages)
        } else {
            self.sort_persisted_messages(messages)
        };
        for read in reads {
            self.reads.confirm(&read.request_ctx, Index(read.index));
        }
    }

    /// Sends a leader's messages whose term is durable, and returns the rest. raft-rs assumes that a leader's term is
    /// durable, because vote requests are sent after the sync. A sole voter, however, wins without requests. After a
    /// crash it could reuse the term for different entries than a learner already holds.
    fn send_durable(&mut self, messages: Vec<Message>) -> Vec<Outgoing> {
        let mut held = Vec::new();
        for message in messages {
            let is_durable = message.term <= self.durable.hard_state.term.0;
            if is_durable || planted(Fault::LeaderOfUnsyncedTerm) {
                self.send(message);
            } else {
                held.extend(self.address(message));
            }
        }
        held
    }

    /// Sends the messages that need only a durable term, and returns those that must wait for the sync.
    pub(super) fn sort_persisted_messages(&mut self, messages: Vec<Message>) -> Vec<Outgoing> {
        let mut held = Vec::new();
        for message in messages {
            let granted = message.msg_type == MessageType::MsgRequestVoteResponse && !message.reject;
            if granted {
                self.failover.cancel();
            }
            let needs_only_term = matches!(
                message.msg_type,
                MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
            );
            let durable = message.term <= self.durable.hard_state.term.0 || planted(Fault::HeartbeatOfUnsyncedTerm);
            let too_early = planted(Fault::AppendAnsweredBeforeSync)
                && message.msg_type == MessageType::MsgAppendResponse
                || planted(Fault::VoteAnsweredBeforeSync) && message.msg_type == MessageType::MsgRequestVoteResponse;
            if needs_only_term && durable || too_early {
                self.send(message);
            } else if let Some(outgoing) = self.address(message) {
                held.push(outgoing);
            }
        }
        held
    }

    pub(super) fn current_hard_state(&self) -> wal::HardState {
        let raft = &self.node.raft;
        wal::HardState { term: Term(raft.term), vote: RaftId(raft.vote), commit: Index(raft.raft_log.committed) }
    }

    /// Syncs the commit index once writes have paused. That index otherwise reaches the disk only with the next entry, so a
    /// member that boots without a majority could not apply the last write, however old it is.
    pub(super) fn sync_commit_after_pause(&mut self, now: Instant) {
        let is_behind = Index(self.node.raft.raft_log.committed) > self.commit_asked;
        let has_paused = self.in_flight.is_empty() && now.since(self.last_persist) >= COMMIT_SYNC_PAUSE;
        // A Ready that is not handled yet may hold entries below that commit index.
        if is_behind && has_paused && !self.is_installing() && !self.node.has_ready() {
            self.persist(now, None, Vec::new(), None, Vec::new());
        }
    }

    pub(super) fn persist(
        &mut self,
        now: Instant,
        ready: Option<u64>,
        entries: Vec<Entry>,
        snapshot: Option<wal::SnapshotMark>,
        releases: Vec<Outgoing>,
    ) {
        self.persist_number += 1;
        let hard_state = self.current_hard_state();
        let bytes: u64 = entries.iter().map(entry_bytes).sum();
        let last = entries.last().map(|entry| Position { term: Term(entry.term), index: Index(entry.index) });
        let last = last.or(match snapshot {
            Some(wal::SnapshotMark::Installed(position)) => Some(position),
            _ => None,
        });
        self.note_sizes(&entries);
        self.unsynced_bytes += bytes;
        self.commit_asked = hard_state.commit;
        self.last_persist = now;
        let number = self.persist_number;
        let is_installed = matches!(snapshot, Some(wal::SnapshotMark::Installed(_)));
        let hard_state = (!(is_installed && planted(Fault::SnapshotWithoutHardState))).then_some(hard_state);
        self.in_flight.push_back(InFlight { number, ready, since: now, sync: true, bytes, last, hard_state });
        self.effects.persist.push((Persist { number, entries, hard_state, snapshot, must_sync: true }, releases));
    }

    /// Queues a Ready with nothing to sync, so that its messages are sent only after the sync in flight. A Ready
    /// without messages is merged into that sync: a log that waits for space must not accumulate Readys.
    pub(super) fn persist_nothing(&mut self, now: Instant, ready: u64, releases: Vec<Outgoing>) {
        if releases.is_empty()
            && let Some(last) = self.in_flight.back_mut()
        {
            last.ready = Some(ready);
            return;
        }
        self.persist_number += 1;
        let number = self.persist_number;
        let flight =
            InFlight { number, ready: Some(ready), since: now, sync: false, bytes: 0, last: None, hard_state: None };
        self.in_flight.push_back(flight);
        let persist = Persist { number, entries: Vec::new(), hard_state: None, snapshot: None, must_sync: false };
        self.effects.persist.push((persist, releases));
    }

    /// Adds a journal event for a sync that was slow enough to delay elections and writes.
    pub(super) fn note_slow_sync(&mut self, now: Instant, number: u64) {
        let mut done = self.in_flight.iter().take_while(|flight| flight.number <= number);
        let Some(since) = done.find(|flight| flight.sync).map(|flight| flight.since) else { return };
        let took = now.since(since);
        if took > Duration::from_micros(FAST_SYNC_US) {
            self.effects.happened.push(JournalEvent::SlowSync { ms: took.as_millis() as u64, times: 1 });
        }
    }

    pub(super) fn on_persisted(&mut self, number: u64) {
        let mut ready = None;
        while self.in_flight.front().is_some_and(|flight| flight.number <= number) {
            let flight = self.in_flight.pop_front().expect("front() was there");
            self.unsynced_bytes -= flight.bytes;
            ready = flight.ready.or(ready);
            if let Some(hard_state) = flight.hard_state {
                self.durable.hard_state = hard_state;
            }
            if let Some(last) = flight.last {
                self.durable.last = last;
            }
        }
        if let Some(ready) = ready {
            self.node.on_persist_ready(ready);
        }
        if !self.is_unsynced() {
            for vote in std::mem::take(&mut self.early_votes) {
                self.step_raft(vote);
            }
        }
        if self.installing.take_if(|(installed, _)| *installed <= number).is_some()
            && let Some(applied) = self.installed_early.take()
        {
            self.on_applied(applied);
        }
    }
}

/// A program that writes more often than this pays no second sync.
const COMMIT_SYNC_PAUSE: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::machine::tests::machine;

    #[test]
    fn a_follower_whose_disk_finishes_nothing_for_an_hour_answers_and_gathers_nothing() {
        let mut now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, ..Message::default() };
        let mut append = Message { msg_type: MessageType::MsgAppend, index: 1, log_term: 1, ..Message::default() };
        let probe = append.clone();
        append.entries = vec![Entry { term: 2, index: 2, data: b"x".as_slice().into(), ..Entry::default() }].into();
        let hear = |machine: &mut Machine, now, message: &Message| {
            let message = Message { from: 2, to: 1, term: 2, ..message.clone() };
            machine.step(now, Event::Peer { from: NodeId(2), message });
            let effects = machine.finish(now);
            let answers = |out: &Outgoing| out.message.msg_type == MessageType::MsgHeartbeatResponse;
            effects.messages.iter().any(answers)
        };
        hear(&mut machine, now, &heartbeat);
        let number = machine.persist_number;
        machine.step(now, Event::Persisted { number });
        hear(&mut machine, now, &append);
        let gathered =
            |machine: &Machine| (machine.in_flight.len(), machine.in_flight.back().and_then(|last| last.ready));
        let mut after_a_minute = None;
        for tick in 0..36_000 {
            now = now + machine.tick_interval();
            assert!(hear(&mut machine, now, &heartbeat), "it is alive");
            hear(&mut machine, now, &probe);
            if tick == 600 {
                after_a_minute = Some(gathered(&machine));
            }
        }
        assert_eq!(Some(gathered(&machine)), after_a_minute);

        // The disk recovers, and replication resumes.
        let number = machine.persist_number;
        machine.step(now, Event::Persisted { number });
        hear(&mut machine, now, &probe);
        assert_eq!((machine.in_flight.len(), machine.durable().last.index), (0, Index(2)));
    }
}

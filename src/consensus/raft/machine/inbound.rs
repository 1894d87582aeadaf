//! Incoming Raft messages: checks of the sender, and snapshot offers.

use super::*;

/// How far a message's term may exceed the local term: twelve days of one election per second.
const MAX_TERMS_AHEAD: u64 = 1 << 20;

impl Machine {
    pub(super) fn on_peer(&mut self, now: Instant, from: NodeId, message: Message) {
        let known = self.replicated.members.iter().find(|member| member.raft_id.0 == message.from);
        let is_vote = matches!(message.msg_type, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        match known {
            // A former leader forwards its followers' read requests. Drop them: the followers retry.
            Some(member) if member.node_id != from && message.msg_type == MessageType::MsgReadIndex => return,
            Some(member) if member.node_id != from => {
                warn!("dropping a raft message: node {from} claims to be member {}", message.from);
                return;
            }
            Some(_) => {}
            None if message.from < self.replicated.next_raft_id.0 && self.was_member(message.from) => {
                return;
            }
            None if is_vote && planted(Fault::StrangersNotHeard) => return,
            None if !NON_MEMBER_MESSAGES.contains(&message.msg_type) => return,
            None => {
                self.non_members.insert(message.from, from);
                if self.non_members.len() > 64 {
                    self.non_members.pop_first();
                }
            }
        }
        // A higher term spreads to every member, and lower terms are then ignored. Without this bound, a manager that
        // was removed while this one was down could block all elections by sending a huge term.
        let own_term = self.node.raft.term;
        if own_term > 0 && message.term > own_term.saturating_add(MAX_TERMS_AHEAD) {
            warn!("dropping a raft message of node {from}: its term {} is far beyond {own_term}", message.term);
            return;
        }
        if let Err(invalid) = validate::check(&message, self.raft_id.0, &self.node.raft.raft_log) {
            if invalid == Invalid::LogLost && message.term >= self.node.raft.term {
                let text = format!(
                    "the leader has this member's log confirmed up to {}, but it ends at {}: the disk lost acknowledged data",
                    message.commit,
                    self.node.raft.raft_log.last_index()
                );
                self.effects.stop = Some(Stop::Fenced(text));
            } else if invalid == Invalid::ContradictsCommitted && message.term >= self.node.raft.term {
                self.contradicted(&message);
            } else {
                // A leader that resumes after a pause sends stale entries until it learns that its term is over.
                let is_late = invalid == Invalid::ContradictsCommitted && message.term < self.node.raft.term;
                let level = if is_late { log::Level::Debug } else { log::Level::Warn };
                log!(level, "dropping a raft message {:?} of node {from}: {invalid}", message.msg_type);
            }
            return;
        }
        if message.msg_type == MessageType::MsgAppend {
            self.contradiction = None;
        }
        if known.is_some() {
            let peer = self.peers.entry(from).or_default();
            if !peer.up && self.failover.has_forgotten(message.term, message.from) {
                // A dead leader's message, read after its link went down. Accepting it would make this member follow
                // that leader again and reject vote requests for a whole election timeout.
                return;
            }
            peer.heard = Some(now);
        }
        self.lag.hear(&message);
        self.note_refusal(now, &message);
        match message.msg_type {
            _ if is_vote && self.replicated.members.is_empty() && !planted(Fault::EmptyLogVotes) => {
                // Only voters are asked for votes, and every voter once had a log. So this member has lost its log.
                warn!("not voting for node {from}: it counts this member as a voter, but this member has no log");
                return;
            }
            // Keep the request, to answer it if the leader turns out to be dead. The sender may have noticed the death
            // first, and will not ask again soon.
            MessageType::MsgRequestPreVote if self.node.raft.leader_id != 0 && !self.is_leader() => {
                self.early_request = Some((now, message.clone()));
            }
            MessageType::MsgAppend if self.is_over_budget() || self.has_no_room_for(&message) => return,
            // A sole voter would win at once, and raft-rs panics if it wins while a Ready is unsynced.
            MessageType::MsgTimeoutNow if self.is_installing() || self.is_sole_voter() => return,
            MessageType::MsgTimeoutNow => self.ranking.takes_over(now, &message),
            MessageType::MsgReadIndex => self.pacing.follower_reads(now),
            MessageType::MsgSnapshot => return self.on_snapshot_offer(now, from, message),
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if self.is_candidate()
                    && self.is_unsynced()
                    && self.early_votes.len() < 64
                    && !planted(Fault::EarlyVotesTaken) =>
            {
                // The vote request was sent after the sync, but `Event::Persisted` has not arrived yet.
                self.early_votes.push(message);
                return;
            }
            _ => {}
        }
        let is_answer = message.msg_type == MessageType::MsgAppendResponse;
        if is_answer {
            self.open_window(message.from);
        }
        self.step_raft(message);
        // Promote a learner that has caught up without waiting for the next tick.
        if is_answer && self.has_learners() {
            self.promote_learners();
        }
    }

    /// Raises an alarm, once per leader, if the leader's log contradicts locally committed entries. Only a disk that
    /// lost acknowledged data can cause this. Which disk is unknown, so this manager keeps its log.
    fn contradicted(&mut self, message: &Message) {
        let by = (message.term, message.from);
        if self.contradiction.as_ref().is_none_or(|(before, _)| *before != by) {
            let text = format!(
                "member {} leads with a log that contradicts what was committed here: one of the two has lost what was \
                 acknowledged, and this manager cannot follow it",
                message.from
            );
            error!("{text}");
            self.contradiction = Some((by, text));
        }
    }

    /// Schedules a retry if this candidate's vote request was rejected in the current term. The peer either voted for
    /// another candidate, most likely itself, or has a longer log and will campaign too.
    fn note_refusal(&mut self, now: Instant, message: &Message) {
        let raft = &self.node.raft;
        let refused = message.msg_type == MessageType::MsgRequestVoteResponse && message.reject;
        if refused && raft.state == StateRole::Candidate && message.term == raft.term {
            let jitter = failover::spread(self.seed, self.raft_id.0, now.as_nanos(), 3);
            self.failover.duel_lost(now, self.turn(), jitter);
        }
    }

    /// Whether some entries are not yet known to be durable. raft-rs panics if it wins an election in that state.
    pub(super) fn is_unsynced(&self) -> bool {
        self.node.raft.raft_log.persisted < self.node.raft.raft_log.last_index()
    }

    /// Whether a snapshot has replaced the log but is not yet applied. A campaign would then panic in raft-rs, which
    /// scans the unapplied entries and finds them gone.
    pub(super) fn is_installing(&self) -> bool {
        self.node.store().first().0 > self.node.raft.raft_log.applied + 1
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        let kind = message.msg_type;
        if let Err(error) = self.node.step(message) {
            debug!("raft did not take a {kind:?}: {error}");
        }
    }

    /// Whether `id`, which is not a current member, was removed: ids below `next_raft_id` have all been assigned.
    pub(super) fn was_member(&self, id: u64) -> bool {
        // A higher id may belong to a new member that this lagging replica does not know yet.
        !self.replicated.members.is_empty() && id < self.replicated.next_raft_id.0
    }

    pub(super) fn on_snapshot_offer(&mut self, now: Instant, from: NodeId, message: Message) {
        let position = snapshot_position(&message);
        if message.term < self.node.raft.term || position.index <= self.applied {
            // raft-rs answers the offer of an outdated snapshot with the local commit index, which lets the sender
            // continue.
            self.step_raft(message);
            return;
        }
        let offered_by = |offered: &Message| (snapshot_position(offered), offered.from);
        if let Some((offered, at)) = &mut self.offered
            && offered_by(offered) == offered_by(&message)
            && now.since(*at) < SNAPSHOT_FETCH_TIMEOUT
        {
            // The fetch is still running. Keep the newest offer: the sender may have been re-elected, and raft-rs
            // ignores older terms.
            if message.term > offered.term {
                *offered = message;
            }
            return;
        }
        // The leader offers a snapshot again if its transfer makes no progress. So a repeated offer also restarts a
        // fetch that died silently.
        let state = message.get_snapshot().get_metadata().get_conf_state();
        let configuration = Configuration {
            voters: state.voters.iter().map(|id| RaftId(*id)).collect(),
            learners: state.learners.iter().map(|id| RaftId(*id)).collect(),
        };
        let mark = SnapshotMark { position, configuration, bytes: 0 };
        self.offered = Some((message, now));
        self.effects.happened.push(JournalEvent::SnapshotOffered { index: position.index });
        self.effects.fetch_snapshot = Some(FetchSnapshot { from, mark });
    }

    pub(super) fn on_snapshot_fetched(&mut self, position: Position, bytes: u64) {
        let Some((message, _)) = self.offered.take_if(|(offered, _)| snapshot_position(offered) == position) else {
            return;
        };
        self.fetched_bytes = bytes;
        self.step_raft(message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::machine::tests::machine;

    #[test]
    fn a_snapshot_that_its_leader_offers_again_in_a_later_term_is_fetched_once() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let position = Position { term: Term(1), index: Index(50) };
        let mut hear = |term, msg_type| {
            let mut message = Message { msg_type, from: 2, to: 1, term, ..Message::default() };
            if msg_type == MessageType::MsgSnapshot {
                let metadata = message.mut_snapshot().mut_metadata();
                metadata.index = position.index.0;
                metadata.term = position.term.0;
                metadata.mut_conf_state().voters = vec![1, 2, 3];
            }
            machine.step(now, Event::Peer { from: NodeId(2), message });
            let effects = machine.finish(now);
            for (persist, _) in &effects.persist {
                machine.step(now, Event::Persisted { number: persist.number });
            }
            effects.fetch_snapshot.is_some()
        };
        let fetched = [2, 3].map(|term| {
            hear(term, MessageType::MsgHeartbeat);
            hear(term, MessageType::MsgSnapshot)
        });
        assert_eq!(fetched, [true, false]);
        machine.step(now, Event::SnapshotFetched { position, bytes: 1 });
        // A local snapshot finishes meanwhile. Its record would reach the disk first, with the fetched snapshot's
        // commit index.
        let own = Position { term: Term(1), index: Index(20) };
        let mark = SnapshotMark { position: own, configuration: Configuration::default(), bytes: 1 };
        machine.step(now, Event::SnapshotCreated { mark });
        let effects = machine.finish(now);
        let recorded: Vec<_> = effects.persist.iter().filter_map(|(persist, _)| persist.snapshot).collect();
        assert_eq!(recorded, [wal::SnapshotMark::Installed(position)]);
        assert_eq!((effects.install, effects.compact), (Some(position), Some(Index(51))), "and the log before it goes");
    }

    #[test]
    fn a_leader_that_contradicts_what_was_committed_is_told_of_until_another_is_followed() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let mut alarms = |term, log_term, entry_term| {
            let mut message = Message { msg_type: MessageType::MsgAppend, from: 2, to: 1, term, ..Message::default() };
            let index = u64::from(log_term != 0);
            message.index = index;
            message.log_term = log_term;
            message.entries = vec![Entry { term: entry_term, index: index + 1, ..Entry::default() }].into();
            machine.step(now, Event::Peer { from: NodeId(2), message });
            machine.finish(now);
            machine.report(now).alarms
        };
        let said = alarms(2, 0, 2);
        assert!(said.len() == 1 && said[0].contains("one of the two has lost"), "{said:?}");
        assert_eq!(alarms(2, 0, 2).len(), 1);
        assert!(alarms(3, 1, 3).is_empty());
    }
}

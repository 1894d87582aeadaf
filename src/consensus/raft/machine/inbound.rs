//! What peers send: who may send what, and snapshots that a leader offers.

use super::*;

/// Twelve days of an election every second.
const MOST_TERMS_AHEAD: u64 = 1 << 20;

impl Machine {
    pub(super) fn on_peer(&mut self, now: Instant, from: NodeId, message: Message) {
        let known = self.replicated.members.iter().find(|member| member.raft_id.0 == message.from);
        let is_vote = matches!(message.msg_type, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        match known {
            // A leader that is none any more passes on what its followers asked of it. They ask again.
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
            None if !STRANGERS_MAY.contains(&message.msg_type) => return,
            None => {
                self.strangers.insert(message.from, from);
                if self.strangers.len() > 64 {
                    self.strangers.pop_first();
                }
            }
        }
        // Whoever takes a term passes it on, and who is behind it is heard by nobody. A manager that was removed while this one was off
        // could end all elections so.
        let own_term = self.node.raft.term;
        if own_term > 0 && message.term > own_term.saturating_add(MOST_TERMS_AHEAD) {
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
                // A leader that was stopped and goes on has entries of its own to send, until it hears that its term is over.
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
                // The last words of a leader whose process is gone, read after the news of its end. Whoever takes them follows
                // it again, and refuses the others' votes for a whole timeout.
                return;
            }
            peer.heard = Some(now);
        }
        self.note_refusal(now, &message);
        match message.msg_type {
            _ if is_vote && self.replicated.members.is_empty() && !planted(Fault::EmptyLogVotes) => {
                // Only a voter is asked, and only a member that had its log becomes one.
                warn!("not voting for node {from}: it counts this member as a voter, but this member has no log");
                return;
            }
            // Its sender may have seen the leader's end a moment before we do, and does not ask again for as long as a turn.
            MessageType::MsgRequestPreVote if self.node.raft.leader_id != 0 && !self.is_leader() => {
                self.early_request = Some((now, message.clone()));
            }
            MessageType::MsgAppend if self.is_over_budget() || self.has_no_room_for(&message) => return,
            // A sole voter needs nobody's leave to lead, and raft-rs panics when it wins with a Ready unsynced.
            MessageType::MsgTimeoutNow if self.is_installing() || self.is_sole_voter() => return,
            MessageType::MsgReadIndex => self.pacing.follower_reads(now),
            MessageType::MsgSnapshot => return self.on_snapshot_offer(now, from, message),
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if self.is_candidate()
                    && self.is_unsynced()
                    && self.early_votes.len() < 64
                    && !planted(Fault::EarlyVotesTaken) =>
            {
                // The request left when everything was synced, and the report of that is still on its way here.
                self.early_votes.push(message);
                return;
            }
            _ => {}
        }
        let is_answer = message.msg_type == MessageType::MsgAppendResponse;
        self.step_raft(message);
        // A newcomer that has caught up need not wait for the next tick.
        if is_answer && self.has_learners() {
            self.promote_learners();
        }
    }

    /// Two histories were acknowledged, which only a disk that lost something can do. Which of the two did is not known here,
    /// so that this manager keeps what it has and says so, once for each leader.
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

    /// A vote refused in the term for which we ask: who refuses has given it to another, most likely to itself, or knows a
    /// longer log, whose owner will campaign too.
    fn note_refusal(&mut self, now: Instant, message: &Message) {
        let raft = &self.node.raft;
        let refused = message.msg_type == MessageType::MsgRequestVoteResponse && message.reject;
        if refused && raft.state == StateRole::Candidate && message.term == raft.term {
            let jitter = failover::spread(self.seed, self.raft_id.0, now.as_nanos(), 3);
            self.failover.duel_lost(now, self.turn(), jitter);
        }
    }

    /// Entries are not known to be durable yet. raft-rs panics when it wins an election then.
    pub(super) fn is_unsynced(&self) -> bool {
        self.node.raft.raft_log.persisted < self.node.raft.raft_log.last_index()
    }

    /// A snapshot has replaced the log and is not applied yet. raft-rs looks through the entries in between when it
    /// campaigns, and panics because they are gone.
    pub(super) fn is_installing(&self) -> bool {
        self.node.store().first().0 > self.node.raft.raft_log.applied + 1
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        let kind = message.msg_type;
        if let Err(error) = self.node.step(message) {
            debug!("raft did not take a {kind:?}: {error}");
        }
    }

    /// A raft id below the counter that is no member now has been removed.
    pub(super) fn was_member(&self, id: u64) -> bool {
        // A member that is itself behind does not know newer ones: only ids below its own counter are judged.
        !self.replicated.members.is_empty() && id < self.replicated.next_raft_id.0
    }

    pub(super) fn on_snapshot_offer(&mut self, now: Instant, from: NodeId, message: Message) {
        let position = snapshot_position(&message);
        if message.term < self.node.raft.term || position.index <= self.applied {
            // raft-rs answers an old one with what is committed here, which moves the sender on.
            self.step_raft(message);
            return;
        }
        let offered_by = |offered: &Message| (snapshot_position(offered), offered.from);
        if let Some((offered, at)) = &mut self.offered
            && offered_by(offered) == offered_by(&message)
            && now.since(*at) < SNAPSHOT_PATIENCE
        {
            // The fetch goes on. Its sender may have been elected again, and raft takes the word of the newest term only.
            if message.term > offered.term {
                *offered = message;
            }
            return;
        }
        // The leader offers again after a while without progress: so does a fetch that died without a word.
        let state = message.get_snapshot().get_metadata().get_conf_state();
        let configuration = Configuration {
            voters: state.voters.iter().map(|id| RaftId(*id)).collect(),
            learners: state.learners.iter().map(|id| RaftId(*id)).collect(),
        };
        let mark = SnapshotMark { position, configuration, bytes: 0 };
        self.offered = Some((message, now));
        self.effects.happened.push(Happened::SnapshotOffered { index: position.index });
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
    use crate::consensus::raft::machine::tests::machine;

    #[test]
    fn a_snapshot_that_its_leader_offers_again_in_a_later_term_is_fetched_once() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let position = Position { term: Term(1), index: Index(50) };
        let mut hear = |term, msg_type| {
            let mut message = Message { msg_type, from: 2, to: 1, term, ..Message::default() };
            if msg_type == MessageType::MsgSnapshot {
                let metadata = message.mut_snapshot().mut_metadata();
                (metadata.index, metadata.term) = (position.index.0, position.term.0);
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
        // One of its own, written meanwhile: a record of it would reach the disk first, with a commit index of the other.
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
            (message.index, message.log_term) = (index, log_term);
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

//! Announces leadership changes, cleans up after a step-down, and proposes the `Mark` entries at which replicas compare
//! state hashes.

use super::*;

impl Machine {
    pub(super) fn note_leadership(&mut self, now: Instant) {
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        let term = Term(raft.term);
        let leader_id = raft.leader_id;
        if leader_id != 0 {
            self.last_leader = Some(RaftId(leader_id));
            self.leader_lost = None;
            self.failover.cancel();
        } else if self.leader_lost.is_none() {
            self.leader_lost = Some(now);
        }
        let led = self.leadership.leader == Some(self.node_id);
        let new_term = term != self.leadership.term;
        if is_leader && (new_term || !led) {
            self.term_began = Index(raft.raft_log.last_index());
        }
        if led && (!is_leader || new_term) {
            self.leadership_ended(now);
        }
        let leader = if leader_id == 0 { None } else { self.node_of(leader_id) };
        let is_current = self.applied >= self.term_began || planted(Fault::ServesBeforeOwnTerm);
        let serving = is_leader && is_current && self.replicated.floor_raise.is_none();
        let leadership = Leadership { leader, serving, term };
        self.settle_transfer(leader_id, term);
        if leadership != self.leadership {
            self.leadership = leadership;
            self.effects.leadership = Some(leadership);
        }
    }

    /// Proposes [`Replicated::floor_raise`] once in a term, when all entries of earlier terms are applied. Nothing else is
    /// proposed until then, because this leader does not serve yet.
    pub(super) fn propose_floor_raise(&mut self) {
        let Some(command) = &self.replicated.floor_raise else { return };
        let term = Term(self.node.raft.term);
        let has_begun = self.leadership.term == term && self.leadership.leader == Some(self.node_id);
        if has_begun && self.applied >= self.term_began && self.floor_raised_in != Some(term) {
            self.floor_raised_in = self.propose(vec![command.clone()]).map(|(_, term)| term);
        }
    }

    /// Adds a journal event if the batch changed the role, term or leader.
    pub(super) fn note_role(&mut self) {
        let raft = &self.node.raft;
        let state = raft.state;
        let term = Term(raft.term);
        let leader = raft.leader_id;
        let before = std::mem::replace(&mut self.noted, (state, term.0, leader));
        if before == self.noted {
            return;
        }
        let happened = match state {
            StateRole::Leader => JournalEvent::BecameLeader { term },
            _ if leader != 0 => JournalEvent::Follows { leader: RaftId(leader), term },
            _ => JournalEvent::LostLeader { term },
        };
        let same = before.2 == leader && before.1 == term.0 && state != StateRole::Leader;
        if !same {
            self.effects.happened.push(happened);
        }
    }

    pub(super) fn leadership_ended(&mut self, now: Instant) {
        let uncertain = std::mem::take(&mut self.pending).into_iter().map(|(_, _, token)| Reply::Uncertain(token));
        self.effects.replies.extend(uncertain);
        let replies = self.orders.leadership_ended();
        self.effects.replies.extend(replies);
        if let Some(transfer) = &mut self.orders.transfer {
            transfer.ended = Some(now);
        }
        self.mark_proposed = None;
        self.ranking.lead_ended();
        for peer in self.peers.values_mut() {
            peer.snapshot = None;
        }
    }

    /// Answers the caller of a leadership transfer once an entry of the new term is applied locally. The new leader
    /// serves only after applying that entry, and the caller must find it serving.
    pub(super) fn settle_transfer(&mut self, leader: u64, term: Term) {
        let serves = self.node.raft.raft_log.term(self.applied.0) == Ok(term.0);
        let settled = self.orders.transfer.take_if(|transfer| transfer.term != term && leader != 0 && serves);
        if let Some(Transfer { token: Some(token), to, .. }) = settled {
            self.answer_transfer(token, to, leader);
        }
    }

    fn answer_transfer(&mut self, token: Token, to: RaftId, leader: u64) {
        let result = match self.node_of(leader) {
            Some(node) if to.0 == leader => OrderResult::Done(Answer::Leader(node)),
            _ => {
                let message = format!("member {leader} took over instead of member {to}");
                OrderResult::Refused(Status::new(Code::Aborted, message).with_hint("try again"))
            }
        };
        self.effects.replies.push(Reply::Order(token, result));
    }

    /// Times out a leadership transfer that still waits for the next leader to serve. The election may fail, or a full
    /// disk may keep this manager from following the new leader.
    pub(super) fn watch_ended_transfer(&mut self, now: Instant) {
        let timeout = self.tick_interval() * self.timing.election_ticks as u32 * TRANSFER_ELECTION_TIMEOUTS;
        let given_up = |transfer: &mut Transfer| transfer.ended.is_some_and(|ended| now.since(ended) > timeout);
        let Some(Transfer { token: Some(token), to, term, .. }) = self.orders.transfer.take_if(given_up) else {
            return;
        };
        let leader = self.node.raft.leader_id;
        if leader != 0 && Term(self.node.raft.term) != term {
            return self.answer_transfer(token, to, leader);
        }
        let message = format!("this manager is no longer the leader, and does not know whether member {to} leads now");
        let status = Status::new(Code::Unknown, message).with_hint("`skep members` on another manager shows who leads");
        self.effects.replies.push(Reply::Order(token, OrderResult::Refused(status)));
    }

    /// The highest index that every member has, or the maximum index if this member does not lead. Members that lag far
    /// beyond the entries in memory are ignored: they are served from disk until they have nearly caught up.
    pub(super) fn matched_everywhere(&self) -> Index {
        if !self.is_leader() {
            return Index(u64::MAX);
        }
        let log = self.node.store();
        let matched = self.node.raft.prs().iter().map(|(_, progress)| Index(progress.matched));
        matched.filter(|matched| log.reaches(*matched)).min().unwrap_or(Index(u64::MAX))
    }

    pub(super) fn propose_mark(&mut self, now: Instant) {
        let due = self.changes_since_mark >= MARK_CHANGES
            || (self.changes_since_mark > 0 && now.since(self.unmarked_since) > MARK_AGE);
        if !due || self.mark_proposed.is_some() || !self.leadership.serving {
            return;
        }
        let progress = self.node.raft.prs();
        let floors = self
            .voters()
            .map(|member| {
                (member.raft_id, Index(progress.get(member.raft_id.0).map_or(0, |progress| progress.matched)))
            })
            .collect();
        self.mark_proposed = self.propose_command(&Command::Mark { floors }).map(|(index, _)| index);
        // Restart the timer for the next `Mark` entry: the changes that it will cover are committed after this
        // proposal.
        self.unmarked_since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::machine::tests::machine;
    use skep_base::types::{Change, ChangeId, Revision, Timestamp};

    #[test]
    fn a_leader_commits_the_raise_to_the_floor_once_and_serves_only_afterwards() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 1);
        let raised = machine.replicated.clone();
        let raise = Bytes::from_static(b"raise");
        machine.replicated.floor_raise = Some(raise.clone());
        let mut commands = Vec::new();
        let mut last = Position::default();
        for _ in 0..10 {
            let effects = machine.finish(now);
            for (persist, _) in effects.persist {
                machine.step(now, Event::Persisted { number: persist.number });
            }
            for (entry, _) in effects.apply {
                last = Position { term: Term(entry.term), index: Index(entry.index) };
                if entry.data.is_empty() {
                    machine.step(now, Event::Applied(Applied { position: last, ..Applied::default() }));
                } else {
                    commands.push(entry.data);
                }
            }
            assert!(!machine.leadership().serving);
        }
        assert_eq!(commands, [raise]);

        machine.step(now, Event::Applied(Applied { position: last, replicated: Some(raised), ..Applied::default() }));
        machine.finish(now);
        assert!(machine.leadership().serving);
    }

    #[test]
    fn a_mark_comes_every_ten_seconds_while_somebody_writes_once_a_second() {
        let mut now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 1);
        let id = ChangeId(1);
        let after = Revision(0);
        let time = Timestamp(1);
        let command =
            envelope::encode(&Command::Change(Change { id, after, time, term: None, operations: Vec::new() }));
        let mut marks = Vec::new();
        // A leader ticks five times a second.
        for tick in 0..200 {
            now = now + machine.tick_interval();
            machine.step(now, Event::Tick);
            // Write once a second, then so often that changes always follow a mark by the time it is applied.
            if tick % 5 == 0 || tick >= 100 {
                machine.step(now, Event::Propose { token: tick, command: command.clone().into() });
            }
            loop {
                let effects = machine.finish(now);
                let mut applied = Applied::default();
                for (entry, _) in &effects.apply {
                    applied.position = Position { term: Term(entry.term), index: Index(entry.index) };
                    if let Ok(Command::Mark { .. }) = crate::apply::decode(&entry.data) {
                        marks.push(tick);
                        applied.mark = Some(StateHash { index: Index(entry.index), revision: Revision(1), sum: 1 });
                    }
                }
                for (persist, _) in &effects.persist {
                    machine.step(now, Event::Persisted { number: persist.number });
                }
                if !effects.apply.is_empty() {
                    machine.step(now, Event::Applied(applied));
                } else if effects.persist.is_empty() {
                    break;
                }
            }
        }
        assert_eq!(marks.len(), 3, "{marks:?}");
        assert!(marks.windows(2).all(|two| (50..=56).contains(&(two[1] - two[0]))), "{marks:?}");
    }
}

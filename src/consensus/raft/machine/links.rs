//! Handles ticks, link changes and ping results. Ticks detect stalled transfers and snapshot fetches.

use super::*;

impl Machine {
    pub(super) fn on_tick(&mut self, now: Instant) {
        // raft-rs panics when a sole voter ticks into a campaign while a Ready is unsynced.
        if self.is_sole_voter() && !self.is_leader() && !self.in_flight.is_empty() {
            return;
        }
        self.test_lag(now);
        self.sync_commit_after_pause(now);
        if !self.is_installing() {
            for _ in 0..self.ticks_at_once() {
                self.node.tick();
            }
        }
        self.forget_silent_leader();
        // After a tick, `election_elapsed` is zero only if the timeout fired. This also detects a candidate's timeout,
        // which does not change its role.
        if self.is_candidate() && self.node.raft.election_elapsed == 0 {
            self.elections += 1;
            self.failover.timed_out();
            let term = Term(self.node.raft.term + u64::from(self.node.raft.state == StateRole::PreCandidate));
            self.effects.happened.push(JournalEvent::Campaigned { term, cause: Cause::Timeout });
        }
        let expired = self.reads.expire(now, READ_TIMEOUT);
        if !expired.is_empty() {
            self.effects.replies.push(Reply::ReadFailed(expired));
        }
        self.watch_rank(now);
        if !self.is_leader() {
            self.watch_ended_transfer(now);
        } else {
            self.watch_transfer();
            self.watch_snapshots(now);
            self.promote_learners();
            self.propose_mark(now);
        }
    }

    /// raft-rs forgets a silent leader only by campaigning. A learner, or a member removed before it received any
    /// state, never campaigns and would otherwise follow that leader for ever.
    fn forget_silent_leader(&mut self) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower && !raft.promotable() && raft.pass_election_timeout() {
            raft.leader_id = 0;
        }
    }

    pub(super) fn watch_transfer(&mut self) {
        let Some(transfer) = self.orders.transfer.as_ref() else { return };
        // raft-rs gives a transfer up after an election timeout, silently.
        if self.node.raft.lead_transferee.is_none() {
            let to = transfer.to;
            if let Some(token) = self.orders.transfer.take().and_then(|transfer| transfer.token) {
                let message = format!("member {to} did not take over; this manager is still the leader");
                // Use `Aborted`, because clients would retry `Unavailable`, and every attempt to transfer leadership
                // blocks proposals.
                let status = Status::new(Code::Aborted, message).with_hint("`skep members` shows who is reachable");
                self.effects.replies.push(Reply::Order(token, OrderResult::Refused(status)));
            }
        }
    }

    pub(super) fn watch_snapshots(&mut self, now: Instant) {
        let members: Vec<(u64, NodeId)> =
            self.replicated.members.iter().map(|member| (member.raft_id.0, member.node_id)).collect();
        for (id, node) in members {
            let progress = self.node.raft.prs().get(id);
            let is_waiting = progress.is_some_and(|progress| progress.state == ProgressState::Snapshot);
            let peer = self.peers.entry(node).or_default();
            if !is_waiting {
                peer.snapshot = None;
                continue;
            }
            let since = *peer.snapshot.get_or_insert(now);
            if now.since(since) > SNAPSHOT_FETCH_TIMEOUT || !peer.up {
                peer.snapshot = None;
                // Report the snapshot as failed, or raft-rs would never offer it to the follower again.
                if !planted(Fault::SnapshotFailureUntold) {
                    self.node.report_snapshot(id, SnapshotStatus::Failure);
                }
            }
        }
    }

    pub(super) fn on_link(&mut self, now: Instant, node: NodeId, up: bool, refused: bool) {
        let peer = self.peers.entry(node).or_default();
        if peer.up != up {
            let happened = if up { JournalEvent::LinkUp { node } } else { JournalEvent::LinkDown { node, refused } };
            self.effects.happened.push(happened);
        }
        peer.up = up;
        if up {
            // A follower that was unreachable is probed at once instead of at the next heartbeat.
            if self.is_leader() {
                self.node.ping();
            }
            let there = self.voters().filter(|member| self.is_up(member.node_id)).count();
            if self.node.raft.leader_id == 0 && self.node.raft.promotable() && there > self.voters().count() / 2 {
                self.failover.majority_returned(now, self.rank_without(RaftId(0)), self.turn());
            }
            return;
        }
        let Some(id) = self.raft_id_of(node) else { return };
        self.node.report_unreachable(id.0);
        let raft = &self.node.raft;
        let refused = refused && !planted(Fault::LeaderDeathUnnoticed);
        if refused && raft.state == StateRole::Follower && raft.leader_id == id.0 && raft.promotable() {
            let term = raft.term;
            if self.failover.leader_died(now, term, id.0, self.rank_without(id), self.turn()) {
                // Clear only the leader's id, so that raft-rs answers vote requests again. `become_follower` would also
                // restart the election timer.
                self.node.raft.leader_id = 0;
                if let Some((_, request)) = self.early_request.take().filter(|(at, _)| now.since(*at) < self.turn()) {
                    self.step_raft(request);
                }
            }
        }
    }

    /// The delay between the campaigns of successive voters ([`failover::turn`]), from the latencies of the reachable
    /// voters. A dead leader's latencies do not count, because it will not vote.
    pub(super) fn turn(&self) -> Duration {
        let others = || self.voters().filter_map(|member| self.peers.get(&member.node_id)).filter(|peer| peer.up);
        let rtt = others().map(|peer| peer.rtt_us).max().unwrap_or(0);
        let sync = others().map(|peer| peer.sync_us).max().unwrap_or(0).max(self.own_sync_us);
        failover::turn(rtt, sync)
    }

    pub(super) fn on_measured(&mut self, node: NodeId, rtt_us: u64, sync_us: u64, mark: (Index, u128)) {
        let peer = self.peers.entry(node).or_default();
        peer.rtt_us = rtt_us;
        peer.sync_us = sync_us;
        if mark.0.0 != 0 && peer.marks.back() != Some(&mark) {
            peer.marks.push_back(mark);
            if peer.marks.len() > MARKS_KEPT {
                peer.marks.pop_front();
            }
        }
        self.compare_hashes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::machine::tests::machine;

    #[test]
    fn a_candidate_tries_a_lost_duel_again_after_every_timeout_not_only_the_first() {
        let mut now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let mut causes = Vec::new();
        let mut stayed_candidate = 0;
        // Member 2 grants the pre-vote but then votes for itself, and member 3 is silent. So member 1 stays a candidate
        // until its next timeout.
        while causes.len() < 12 {
            now = now + machine.tick_interval();
            let was_candidate = machine.node.raft.state == StateRole::Candidate;
            machine.step(now, Event::Tick);
            loop {
                let effects = machine.finish(now);
                for happened in &effects.happened {
                    if let JournalEvent::Campaigned { cause, .. } = happened {
                        stayed_candidate += u32::from(was_candidate && *cause == Cause::Timeout);
                        causes.push(*cause);
                    }
                }
                let after_sync = effects.persist.iter().flat_map(|(_, released)| released);
                let answers: Vec<_> =
                    effects.messages.iter().chain(after_sync).filter_map(|out| answer(&out.message)).collect();
                let is_idle = effects.persist.is_empty() && answers.is_empty();
                for (persist, _) in effects.persist {
                    machine.step(now, Event::Persisted { number: persist.number });
                }
                for message in answers {
                    machine.step(now, Event::Peer { from: NodeId(2), message });
                }
                if is_idle {
                    break;
                }
            }
        }
        let round = [Cause::Timeout, Cause::Refused, Cause::Refused, Cause::Refused];
        assert_eq!(causes, round.repeat(3));
        assert_eq!(stayed_candidate, 2, "the timeouts after the first were a candidate's");
    }

    #[test]
    fn a_late_heartbeat_does_not_restore_a_dead_leader() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        let leader = NodeId(2);
        let heartbeat = |from| {
            let msg_type = MessageType::MsgHeartbeat;
            let message = Message { msg_type, from, to: 1, term: 2, ..Message::default() };
            Event::Peer { from: NodeId(from.into()), message }
        };
        let mut check = |event, follows| {
            machine.step(now, event);
            machine.finish(now);
            assert_eq!(machine.leadership().leader, follows);
        };
        check(Event::Link { node: leader, up: true, refused: false }, None);
        check(heartbeat(2), Some(leader));
        check(Event::Link { node: leader, up: false, refused: true }, None);
        check(heartbeat(2), None);
        // The redial was refused for another reason, and the leader is alive.
        check(Event::Link { node: leader, up: true, refused: false }, None);
        check(heartbeat(2), Some(leader));
    }

    #[test]
    fn both_voters_and_learners_stop_following_a_silent_leader() {
        for learns in [false, true] {
            let mut now = Instant::from_nanos(1_000_000_000);
            let mut machine = self::machine(now, 3);
            if learns {
                let change_type = ConfChangeType::AddLearnerNode;
                let change = ConfChange { change_type, node_id: 1, ..ConfChange::default() };
                machine.node.apply_conf_change(&change).unwrap();
            }
            let heartbeat = Message { from: 2, to: 1, term: 2, ..Message::default() };
            let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, ..heartbeat };
            machine.step(now, Event::Peer { from: NodeId(2), message: heartbeat });
            machine.finish(now);
            let mut ticks = 0;
            while machine.leadership().leader.is_some() {
                ticks += 1;
                now = now + machine.tick_interval();
                machine.step(now, Event::Tick);
                machine.finish(now);
                assert!(ticks <= 2 * machine.timing.election_ticks, "it follows one that is silent");
            }
            assert!(ticks >= machine.timing.election_ticks, "after {ticks} ticks");
            assert_eq!(machine.is_candidate(), !learns);
        }
    }

    #[test]
    fn a_follower_defers_only_the_first_ticks_after_a_heartbeat() {
        let now = Instant::from_nanos(1_000_000_000);
        let mut machine = self::machine(now, 3);
        assert_eq!(machine.deferrable_ticks(), 0, "it has no leader");
        let heartbeat = Message { msg_type: MessageType::MsgHeartbeat, from: 2, to: 1, term: 2, ..Message::default() };
        machine.step(now, Event::Peer { from: NodeId(2), message: heartbeat });
        let mut deferrable = Vec::new();
        for _ in 0..6 {
            deferrable.push(machine.deferrable_ticks());
            machine.step(now, Event::Tick);
            machine.finish(now);
        }
        assert_eq!(deferrable, [4, 3, 2, 1, 0, 0]);
        assert_eq!(machine.leadership().leader, Some(NodeId(2)));
    }

    /// Member 2's response: it grants pre-votes and rejects votes.
    fn answer(request: &Message) -> Option<Message> {
        let (msg_type, reject) = match request.msg_type {
            MessageType::MsgRequestPreVote => (MessageType::MsgRequestPreVoteResponse, false),
            MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, true),
            _ => return None,
        };
        let from = 2;
        let to = request.from;
        let term = request.term;
        (request.to == from).then(|| Message { msg_type, from, to, term, reject, ..Message::default() })
    }
}

//! Handles administrative requests (leadership transfer, join, leave, address change) and proposes the resulting
//! membership changes.

use super::*;

impl Machine {
    pub(super) fn on_order(&mut self, token: Token, order: Order) {
        if let Order::Snapshot = order {
            if self.applied.0 == 0 {
                let why = "this manager has not received the swarm's data yet: try again when it has joined";
                let status = Status::new(Code::FailedPrecondition, why);
                self.effects.replies.push(Reply::Order(token, OrderResult::Refused(status)));
                return;
            }
            let mark = self.node.store().snapshot_mark();
            if mark.position.index == self.applied && mark.position.index.0 > 1 {
                let answer = Answer::SnapshotWritten { position: mark.position, bytes: mark.bytes };
                self.effects.replies.push(Reply::Order(token, OrderResult::Done(answer)));
                return;
            }
            self.orders.snapshots.push(token);
            self.create_snapshot();
            return;
        }
        if !self.is_leader() || self.stopping {
            self.effects.replies.push(Reply::Order(token, OrderResult::Again));
            return;
        }
        let immediate = match order {
            Order::Snapshot => None,
            Order::Transfer { to } => self.order_transfer(token, to, true),
            Order::HandOver { to } => self.order_transfer(token, Some(to), false),
            Order::Join { node_id, addr } => self.order_join(token, node_id, addr),
            Order::Leave { node_id, force, for_good } => self.order_leave(token, node_id, force, for_good),
            Order::SetAddress { node_id, addr } => self.order_address(token, node_id, &addr),
        };
        if let Some(result) = immediate {
            self.effects.replies.push(Reply::Order(token, result));
        }
    }

    /// With `is_chosen`, a person has asked for the transfer.
    fn order_transfer(&mut self, token: Token, to: Option<NodeId>, is_chosen: bool) -> Option<OrderResult> {
        if to == Some(self.node_id) {
            self.suspend_ranking();
            return Some(OrderResult::Done(Answer::Leader(self.node_id)));
        }
        if self.orders.transfer.is_some() {
            let status = Status::new(Code::FailedPrecondition, "a leadership transfer is already in progress");
            return Some(OrderResult::Refused(status.with_hint("see who leads with `skep members`")));
        }
        let target = match to {
            None => self.best_voter(),
            Some(node) => match self.voters().find(|member| member.node_id == node) {
                Some(member) if self.is_up(node) => Some(member.raft_id),
                Some(_) => {
                    let status = Status::new(Code::FailedPrecondition, format!("manager {node} is not reachable"));
                    return Some(OrderResult::Refused(status.with_hint("`skep members` shows who is reachable")));
                }
                None => {
                    let status = Status::new(Code::FailedPrecondition, format!("node {node} is not a voter"));
                    return Some(OrderResult::Refused(status.with_hint("see who votes with `skep members`")));
                }
            },
        };
        let Some(to) = target else {
            let status = Status::new(Code::FailedPrecondition, "there is no other reachable voter to lead");
            return Some(OrderResult::Refused(status.with_hint("add one with `skep run --join`")));
        };
        self.node.transfer_leader(to.0);
        self.effects.happened.push(JournalEvent::HandsOver { to });
        let term = Term(self.node.raft.term);
        self.orders.transfer = Some(Transfer { token: Some(token), to, term, ended: None, is_chosen });
        None
    }

    pub(super) fn order_join(&mut self, token: Token, node_id: NodeId, addr: String) -> Option<OrderResult> {
        if let Some(member) = self.replicated.members.iter().find(|member| member.node_id == node_id) {
            if member.addr == addr {
                return Some(OrderResult::Done(self.join_answer(member.raft_id, addr)));
            }
            // A repeated join with a new address is an address change.
            return self.order_address(token, node_id, &addr);
        }
        if let Some(member) = self.replicated.members.iter().find(|member| member.addr == addr) {
            let message = format!("another member listens on {addr}");
            let status = Status::new(Code::AlreadyExists, message).with_hint(format!(
                "start the joiner with another --advertise; or, if that member is gone, remove it first on a manager: `skep node \
                 rm --force {}`",
                member.node_id
            ));
            return Some(OrderResult::Refused(status));
        }
        self.want(QueuedChange { token: Some(token), node_id, kind: QueuedChangeKind::Join(addr), force: false })
    }

    pub(super) fn want(&mut self, wanted: QueuedChange) -> Option<OrderResult> {
        if wanted.token.is_some()
            && let Some(status) = self.others_without_room()
        {
            return Some(OrderResult::Refused(status));
        }
        if self.orders.concerns(wanted.node_id) && wanted.token.is_some() {
            let message = format!("a membership change of node {} is under way", wanted.node_id);
            let status = Status::new(Code::Unavailable, message).with_hint("try again in a second");
            return Some(OrderResult::Refused(status));
        }
        if self.orders.want(wanted) {
            return None;
        }
        let status = Status::new(Code::ResourceExhausted, "too many membership changes are queued");
        Some(OrderResult::Refused(status.with_hint("try again in a second")))
    }

    pub(super) fn order_leave(
        &mut self,
        token: Token,
        node_id: NodeId,
        force: bool,
        for_good: bool,
    ) -> Option<OrderResult> {
        let Some(member) = self.replicated.members.iter().find(|member| member.node_id == node_id) else {
            return Some(OrderResult::Done(Answer::Done));
        };
        let member = member.clone();
        let voters = self.voters().count();
        if member.role == MemberRole::Voter && voters == 1 {
            let status = Status::new(Code::FailedPrecondition, "the last manager cannot leave its swarm");
            return Some(OrderResult::Refused(status.with_hint(
                "to end the swarm, stop the daemon and its tasks (`skep shim --stop --data-dir DIR`), and remove its \
                 data directory",
            )));
        }
        if !force && let Some(status) = self.would_lose_quorum(node_id) {
            return Some(OrderResult::Refused(status));
        }
        let kind = if for_good { QueuedChangeKind::Leave } else { QueuedChangeKind::Remove };
        let wanted = QueuedChange { token: Some(token), node_id, kind, force };
        if member.raft_id == self.raft_id {
            // A removed leader would keep sending heartbeats for ever, so hand over and let the next leader remove it.
            if self.node.raft.lead_transferee.is_none() && !self.hand_over() {
                let status = Status::new(Code::Unavailable, "no other voter is reachable to take over leadership");
                return Some(OrderResult::Refused(status.with_hint("see who is reachable with `skep members`")));
            }
            // Keep the request queued. When this member steps down, the caller is told to retry at the new leader.
            self.orders.waiting.push_back(wanted);
            return None;
        }
        self.want(wanted)
    }

    /// An error if removing this voter would lose quorum. A majority of the remaining voters must be reachable and have
    /// disk space.
    fn would_lose_quorum(&self, node_id: NodeId) -> Option<Status> {
        let left = self.voters().filter(|member| member.node_id != node_id).count();
        let needed = left / 2 + 1;
        let left_with = |is_fit: &dyn Fn(&Member) -> bool| {
            self.voters().filter(|member| member.node_id != node_id && is_fit(member)).count()
        };
        let reachable = left_with(&|member| self.is_up(member.node_id));
        let with_room = left_with(&|member| self.has_room(member));
        let is_voter = self.voters().any(|member| member.node_id == node_id);
        if !is_voter || with_room >= needed || planted(Fault::QuorumUnguarded) {
            return None;
        }
        if reachable >= needed {
            let message = format!(
                "removing manager {node_id} would leave {left} voters, {needed} of them are needed, and only {with_room} have \
                 room on their disks"
            );
            let hint = "free space on the disks of the others first, or use --force";
            return Some(Status::new(Code::FailedPrecondition, message).with_hint(hint));
        }
        let message = format!(
            "removing manager {node_id} would leave {reachable} reachable of {left} voters, and {needed} are needed"
        );
        let hint = "bring the other managers back first, or use --force";
        Some(Status::new(Code::FailedPrecondition, message).with_hint(hint))
    }

    pub(super) fn order_address(&mut self, token: Token, node_id: NodeId, addr: &str) -> Option<OrderResult> {
        let Some(member) = self.replicated.members.iter().find(|member| member.node_id == node_id) else {
            let status = Status::new(Code::FailedPrecondition, format!("node {node_id} is not a member"));
            return Some(OrderResult::Refused(status.with_hint("join first with `skep run --join`")));
        };
        if member.addr == addr {
            return Some(OrderResult::Done(Answer::Done));
        }
        let command = Command::SetAddress { raft_id: member.raft_id, node_id, addr: addr.to_owned() };
        match self.propose_command(&command) {
            Some((index, term)) => {
                self.orders.addresses.push((index, term, token));
                None
            }
            None => Some(OrderResult::Again),
        }
    }

    pub(super) fn join_answer(&self, raft_id: RaftId, advertise: String) -> Answer {
        Answer::Joined(Box::new(JoinAnswer {
            raft_id,
            advertise,
            lineage: self.lineage,
            profile: self.profile,
            members: self.replicated.members.clone(),
        }))
    }

    /// Proposes the next queued membership change, if raft-rs can accept one now.
    pub(super) fn propose_membership(&mut self) {
        let raft = &self.node.raft;
        let free = self.is_leader()
            && raft.lead_transferee.is_none()
            && self.orders.proposed.is_none()
            && raft.commit_to_current_term()
            && !raft.has_pending_conf()
            && raft.pending_conf_index <= self.applied.0;
        if !free {
            return;
        }
        if self.orders.waiting.front().is_some_and(|next| self.removal_must_wait(next)) {
            return;
        }
        let Some(wanted) = self.orders.waiting.pop_front() else { return };
        // Check quorum again: voters may have left or failed while the change was queued.
        let goes = matches!(wanted.kind, QueuedChangeKind::Remove | QueuedChangeKind::Leave) && !wanted.force;
        if goes && let Some(status) = self.would_lose_quorum(wanted.node_id) {
            if let Some(token) = wanted.token {
                self.effects.replies.push(Reply::Order(token, OrderResult::Refused(status)));
            }
            return;
        }
        let member = self.replicated.members.iter().find(|member| member.node_id == wanted.node_id);
        let (kind, id, change) = match (wanted.kind, member) {
            (QueuedChangeKind::Join(addr), None) => {
                let raft_id = self.replicated.next_raft_id;
                let change = MemberChange::AddLearner { raft_id, node_id: wanted.node_id, addr };
                (ConfChangeType::AddLearnerNode, raft_id, change)
            }
            (QueuedChangeKind::Promote(raft_id), Some(member))
                if member.role == MemberRole::Learner && self.is_up(member.node_id) =>
            {
                (ConfChangeType::AddNode, raft_id, MemberChange::Promote { raft_id })
            }
            (QueuedChangeKind::Remove, Some(member)) if member.raft_id != self.raft_id => {
                let raft_id = member.raft_id;
                (ConfChangeType::RemoveNode, raft_id, MemberChange::Remove { raft_id })
            }
            (QueuedChangeKind::Leave, Some(member)) if member.raft_id != self.raft_id => {
                let raft_id = member.raft_id;
                (ConfChangeType::RemoveNode, raft_id, MemberChange::Leave { raft_id })
            }
            _ => {
                // Another change made this one obsolete. The caller learns the result by retrying.
                if let Some(token) = wanted.token {
                    self.effects.replies.push(Reply::Order(token, OrderResult::Again));
                }
                return;
            }
        };
        let mut conf_change = ConfChange::default();
        conf_change.set_change_type(kind);
        conf_change.node_id = id.0;
        conf_change.context = envelope::encode(&change).into();
        if planted(Fault::MembershipAtProposal) {
            let _ = self.node.apply_conf_change(&conf_change);
        }
        if self.node.propose_conf_change(Vec::new(), conf_change).is_err() {
            if let Some(token) = wanted.token {
                self.effects.replies.push(Reply::Order(token, OrderResult::Again));
            }
            return;
        }
        let index = Index(self.node.raft.raft_log.last_index());
        let term = Term(self.node.raft.term);
        self.orders.proposed = Some(Proposed { token: wanted.token, index, term, change, node_id: wanted.node_id });
    }

    /// Whether `next` must wait because it removes the only other voter, which does not know yet that the two-voter
    /// configuration is committed. Under its older configuration, that voter could still be elected with the vote of a
    /// former member. See [`Self::conclude_removal`].
    fn removal_must_wait(&self, next: &QueuedChange) -> bool {
        let removes = matches!(next.kind, QueuedChangeKind::Remove | QueuedChangeKind::Leave);
        let other = self.voters().find(|member| member.node_id == next.node_id && member.raft_id != self.raft_id);
        let Some(other) = other else { return false };
        if !removes || self.voters().count() != 2 {
            return false;
        }
        let known = self.node.raft.prs().get(other.raft_id.0).map_or(0, |progress| progress.committed_index);
        known < self.node.raft.pending_conf_index
    }

    /// At startup in a group of two voters, commits the removal of the other voter if that entry is in the local log.
    ///
    /// The removed voter may exit as soon as the removal commits, before this member has persisted the commit index.
    /// After a crash at that point, this member would wait for ever for the removed voter's vote.
    ///
    /// Committing the removal alone is safe because, with two voters, every election and commit needs both. So no other
    /// entry was committed at that index, and this member rejects any candidate that lacks the entry. The other voter
    /// knew the two-voter configuration before the entry was written ([`Self::removal_must_wait`]). A leader never
    /// removes itself, so no entry can have removed this member meanwhile.
    pub(super) fn conclude_removal(&mut self) {
        let voters: Vec<u64> = self.voters().map(|member| member.raft_id.0).collect();
        if voters.len() != 2 || !voters.contains(&self.raft_id.0) {
            return;
        }
        let log = &self.node.raft.raft_log;
        let Ok(entries) = log.entries(log.committed + 1, None, GetEntriesContext::empty(false)) else { return };
        // At most one membership change is uncommitted.
        let Some(entry) = entries.iter().find(|entry| entry.entry_type == EntryType::EntryConfChange) else { return };
        let mut change = ConfChange::default();
        let is_removal = change.merge_from_bytes(&entry.data).is_ok()
            && change.get_change_type() == ConfChangeType::RemoveNode
            && change.node_id != self.raft_id.0
            && voters.contains(&change.node_id);
        if is_removal {
            self.node.raft.raft_log.commit_to(entry.index);
        }
    }

    /// Answers the caller of the membership change at `index`. `verdict` is whether the apply thread accepted it, or
    /// `None` if raft-rs replaced it with an empty entry.
    pub(super) fn membership_decided(&mut self, index: Index, verdict: Option<bool>) {
        let Some(proposed) = self.orders.proposed.take_if(|proposed| proposed.index <= index) else { return };
        let decided = proposed.index == index && verdict.is_some();
        let certain = decided && verdict == Some(true);
        let Some(token) = proposed.token else { return };
        let result = match proposed.change {
            MemberChange::AddLearner { raft_id, addr, .. } if certain => {
                OrderResult::Done(self.join_answer(raft_id, addr))
            }
            MemberChange::Promote { .. } | MemberChange::Remove { .. } | MemberChange::Leave { .. } if certain => {
                OrderResult::Done(Answer::Done)
            }
            // The Raft id is new and the node is not a member, so the store can only have refused the change because
            // the node is revoked.
            MemberChange::AddLearner { .. } if decided => {
                let message = format!("node {} was removed from this swarm", proposed.node_id);
                let hint = "join it again with an empty data directory, as a new node";
                OrderResult::Refused(Status::new(Code::FailedPrecondition, message).with_hint(hint))
            }
            _ => OrderResult::Again,
        };
        self.effects.replies.push(Reply::Order(token, result));
    }

    pub(super) fn has_learners(&self) -> bool {
        self.is_leader() && self.replicated.members.iter().any(|member| member.role == MemberRole::Learner)
    }

    pub(super) fn promote_learners(&mut self) {
        let last = self.node.raft.raft_log.last_index();
        let candidate = self.replicated.members.iter().find(|member| {
            let progress = self.node.raft.prs().get(member.raft_id.0);
            // Require a live link: a learner that has just died also looks caught up, but could not vote.
            member.role == MemberRole::Learner
                && self.is_up(member.node_id)
                && self.peers.get(&member.node_id).is_none_or(|peer| peer.disk != DiskLevel::Full)
                && !self.orders.concerns(member.node_id)
                && progress.is_some_and(|progress| {
                    // A learner with the whole log counts too: after a snapshot, raft-rs keeps it in the probe state
                    // until there is an entry to send.
                    let is_following = progress.state == ProgressState::Replicate || progress.matched == last;
                    is_following
                        && progress.recent_active
                        && progress.matched > 0
                        && progress.matched + MAX_LAG_ENTRIES >= last
                        && self.bytes_after(Index(progress.matched)) <= MAX_LEARNER_LAG_BYTES
                })
        });
        if let Some(member) = candidate {
            let kind = QueuedChangeKind::Promote(member.raft_id);
            let node_id = member.node_id;
            self.orders.want(QueuedChange { token: None, node_id, kind, force: false });
        }
    }

    pub(super) fn finish_snapshot_orders(&mut self, result: OrderResult) {
        for token in std::mem::take(&mut self.orders.snapshots) {
            self.effects.replies.push(Reply::Order(token, result.clone()));
        }
    }
}

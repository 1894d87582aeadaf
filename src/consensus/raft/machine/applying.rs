//! Sends committed entries to the apply thread, and handles that thread's results.

use super::*;
use skep_base::sys::flaws::{self, Flaw};

impl Machine {
    pub(super) fn hand_to_apply(&mut self, now: Instant) {
        while let Some(entry) = self.committed.front() {
            if self.deciding.is_some() || self.applying_bytes > MAX_APPLYING_BYTES {
                break;
            }
            let index = Index(entry.index);
            let must_be_durable =
                entry.entry_type == EntryType::EntryConfChange && !planted(Fault::MembershipBeforeCommitSynced);
            if must_be_durable && index > self.durable.hard_state.commit {
                // Sync the commit index before applying a membership change. Otherwise a crash could bring back the
                // previous configuration after the new one was in use.
                if index > self.commit_asked {
                    self.persist(now, None, Vec::new(), None, Vec::new());
                }
                break;
            }
            let entry = self.committed.pop_front().expect("front() was there");
            let bytes = entry_bytes(&entry);
            self.committed_bytes -= bytes;
            self.applying_bytes += bytes;
            self.handed.push_back((index, bytes));
            let token = self.take_token(index, Term(entry.term));
            if entry.entry_type == EntryType::EntryConfChange {
                let mut change = ConfChange::default();
                // Ignore a decoding error: the apply thread stops the node on such an entry, and the empty `change` has
                // no effect here.
                let _ = change.merge_from_bytes(&entry.data);
                self.deciding = Some((index, change));
            } else if entry.data.is_empty() {
                // An empty entry either begins a term, or stands in for a membership change that raft-rs refused.
                if self.orders.proposed.as_ref().is_some_and(|proposed| proposed.index == index) {
                    self.membership_decided(index, None);
                }
            } else {
                if self.changes_since_mark == 0 {
                    self.unmarked_since = now;
                }
                self.changes_since_mark += 1;
            }
            self.effects.apply.push((entry, token));
        }
    }

    /// Takes the token of the proposal that waits for this entry. Overwritten proposals get [`Reply::Lost`].
    pub(super) fn take_token(&mut self, index: Index, term: Term) -> Option<Token> {
        while let Some(&(pending_index, pending_term, token)) = self.pending.front() {
            if pending_index > index {
                return None;
            }
            self.pending.pop_front();
            if pending_index == index && pending_term == term {
                return Some(token);
            }
            self.effects.replies.push(Reply::Lost(token));
        }
        None
    }

    pub(super) fn on_applied(&mut self, applied: Applied) {
        let index = applied.position.index;
        // Hold back the report of an installed snapshot until the log has persisted the snapshot: raft-rs panics if the
        // applied index exceeds the persisted one. The apply thread gets no entries meanwhile.
        if self.installing.is_some_and(|(_, installing)| index >= installing) {
            self.installed_early = Some(applied);
            return;
        }
        self.applied = self.applied.max(index);
        self.state_bytes = applied.state_bytes;
        if let Some(mark) = &applied.mark {
            self.changes_since_mark = self.handed.iter().filter(|(handed, _)| *handed > mark.index).count() as u64;
        }
        while self.handed.front().is_some_and(|(handed, _)| *handed <= index) {
            let (_, bytes) = self.handed.pop_front().expect("front() was there");
            self.applying_bytes -= bytes;
        }
        let was_member = self.is_member();
        if let Some(replicated) = applied.replicated {
            if replicated.members != self.replicated.members {
                self.effects.peers = Some(replicated.members.clone());
            }
            self.replicated = replicated;
        }
        // A snapshot that was fetched in this batch has already replaced raft-rs's configuration with a later one.
        if self.node.raft.raft_log.unstable_snapshot().is_some() && !flaws::has(Flaw::OldChangeAppliedAfterSnapshot) {
            self.deciding = None;
        }
        if let Some((at, change)) = self.deciding.take_if(|(at, _)| *at <= index) {
            let accepted = applied.members.iter().any(|(member, accepted)| *member == at && *accepted);
            if accepted && let Err(error) = self.node.apply_conf_change(&change) {
                panic!("apply accepted a membership change that raft refuses: {error}");
            }
            let configuration = self.configuration();
            self.node.mut_store().set_configuration(&configuration);
            let voters = configuration.voters.len() as u32;
            self.effects.happened.push(JournalEvent::Member { index: at, accepted, voters });
            self.membership_decided(at, Some(accepted));
        }
        if index.0 > self.node.raft.raft_log.applied {
            self.node.advance_apply_to(index.0);
        }
        self.answer_addresses(index);
        if let Some(mark) = applied.mark {
            self.mark_proposed = None;
            self.marks.push_back(mark);
            if self.marks.len() > MARKS_KEPT {
                self.marks.pop_front();
            }
            self.compare_hashes();
        }
        if was_member && !self.is_member() {
            // A new leader can inherit its own removal. raft-rs 0.7 leaves it the lead, and panics at its next sync.
            if self.is_leader() && !flaws::has(Flaw::RemovedLeaderStays) {
                let term = self.node.raft.term;
                self.node.raft.become_follower(term, raft::INVALID_ID);
            }
            self.effects.stop = Some(Stop::Removed);
        }
    }

    /// Returns the members that raft-rs counts, for the simulator. Returns `None` while a snapshot is being installed.
    pub fn counted_configuration(&self) -> Option<Configuration> {
        if self.is_installing() {
            return None;
        }
        let sorted = |mut ids: Vec<u64>| {
            ids.sort_unstable();
            ids.into_iter().map(RaftId).collect()
        };
        let state = self.node.raft.prs().conf().to_conf_state();
        Some(Configuration { voters: sorted(state.voters), learners: sorted(state.learners) })
    }

    pub(super) fn answer_addresses(&mut self, applied: Index) {
        let (done, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.orders.addresses).into_iter().partition(|(index, _, _)| *index <= applied);
        self.orders.addresses = waiting;
        for (index, term, token) in done {
            let same = self.node.store().term_at(index.0).is_none_or(|ours| ours == term);
            let result = if same { OrderResult::Done(Answer::Done) } else { OrderResult::Again };
            self.effects.replies.push(Reply::Order(token, result));
        }
    }
}

//! Compares state hashes, and stops a replica that is known to be wrong. A leader transfers leadership first.

use super::*;

/// How long a leader whose state is wrong waits for another member to take over before it stops.
const FENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// A leader's pending stop, delayed for a leadership transfer.
#[derive(Debug)]
pub(super) struct Fencing {
    stop: Stop,
    until: Instant,
}

/// The result of comparing the voters' state hashes at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
enum HashVerdict {
    /// All reported hashes match the local one.
    Agreement,
    /// A hash differs, but no majority shows that this replica is wrong.
    Alarm(String),
    /// A majority agrees on a hash that differs from the local one.
    Outvoted(String),
}

impl Machine {
    /// Takes this replica out of service. A follower stops at once. A leader refuses requests and transfers leadership,
    /// which saves the others an election timeout. It stops when another member leads, or after [`FENCE_TIMEOUT`].
    pub(super) fn fence(&mut self, now: Instant, stop: Stop) {
        if self.fencing.is_some() {
            return;
        }
        self.stopping = true;
        self.effects.happened.push(JournalEvent::Fenced);
        let reads = self.reads.expire(now, Duration::ZERO);
        if !reads.is_empty() {
            self.effects.replies.push(Reply::ReadFailed(reads));
        }
        if self.hand_over() {
            error!("{stop}: handing leadership over before this manager stops");
            self.fencing = Some(Fencing { stop, until: now + FENCE_TIMEOUT });
        } else {
            self.effects.stop = Some(stop);
        }
    }

    /// Calls [`Self::fence`] if this batch of events showed that the replica is wrong. Stops such a leader once its
    /// leadership transfer ends or times out.
    pub(super) fn watch_fence(&mut self, now: Instant) {
        if let Some(stop) = self.fence_due.take() {
            self.fence(now, stop);
        }
        let Some(fencing) = &self.fencing else { return };
        let late = now >= fencing.until;
        let raft = &self.node.raft;
        let leads = self.is_leader();
        let another = raft.leader_id != 0 && raft.leader_id != self.raft_id.0;
        // raft-rs gives a transfer up after an election timeout.
        let stuck = leads && raft.lead_transferee.is_none() && !late && !self.hand_over();
        if late || (!leads && another) || stuck {
            self.effects.stop = self.fencing.take().map(|fencing| fencing.stop);
        }
    }

    /// When to call [`Self::watch_fence`] next.
    pub(super) fn fence_deadline(&self) -> Option<Instant> {
        self.fencing.as_ref().map(|fencing| fencing.until)
    }

    /// Compares the local state hash at each recent `Mark` entry with the hashes that the voters reported. The newest
    /// entry with reports determines the alarm, so the alarm clears once a rebuilt replica agrees again.
    pub(super) fn compare_hashes(&mut self) {
        let mut alarm = None;
        for own in &self.marks {
            match self.compare_at_mark(own) {
                None => {}
                Some(HashVerdict::Agreement) => alarm = None,
                Some(HashVerdict::Alarm(text)) => alarm = Some((own.index, text)),
                Some(HashVerdict::Outvoted(text)) => {
                    self.fence_due = Some(Stop::Outvoted(text));
                    return;
                }
            }
        }
        if alarm != self.alarm {
            match &alarm {
                // Every ping repeats the hash, so log only when the alarm changes.
                Some((index, text)) => {
                    error!("{text}");
                    self.effects.happened.push(JournalEvent::HashesDiffer { index: *index });
                }
                None => info!("the replicas' state hashes agree again"),
            }
            self.alarm = alarm;
        }
    }

    /// Compares the voters' state hashes at the log index of `own`; `None` if no other voter has reported one.
    fn compare_at_mark(&self, own: &StateHash) -> Option<HashVerdict> {
        let voters = self.voters().count();
        let majority = voters / 2 + 1;
        let mut sums: BTreeMap<u128, Vec<RaftId>> = BTreeMap::new();
        for member in self.voters().filter(|member| member.raft_id != self.raft_id) {
            let marks = self.peers.get(&member.node_id).map(|peer| &peer.marks);
            // Use the latest report: a restarted manager has recomputed its hash.
            let last = marks.into_iter().flatten().rev().find(|(index, _)| *index == own.index);
            if let Some((_, sum)) = last {
                sums.entry(*sum).or_default().push(member.raft_id);
            }
        }
        if sums.is_empty() {
            return None;
        }
        let place = format!("at log index {} (revision {})", own.index, own.revision);
        let ours = sums.remove(&own.sum).map_or(0, |members| members.len());
        let votes = self.voters().any(|member| member.raft_id == self.raft_id);
        let with_us = ours + usize::from(votes);
        let Some((sum, others)) = sums.iter().max_by_key(|(_, members)| members.len()) else {
            return Some(HashVerdict::Agreement);
        };
        let count = others.len();
        if count >= majority && !planted(Fault::DivergenceUnnoticed) {
            return Some(HashVerdict::Outvoted(format!(
                "the state hash {place} is {:032x} here and {sum:032x} at {count} of {voters} voters: this replica is wrong",
                own.sum
            )));
        }
        let differ: Vec<String> = sums.values().flatten().map(ToString::to_string).collect();
        let differ = differ.join(" and ");
        Some(HashVerdict::Alarm(if with_us >= majority {
            format!(
                "member {differ} has another state hash {place} than {with_us} of {voters} voters: its replica is wrong"
            )
        } else {
            format!(
                "member {differ} has another state hash {place} than this one, and no majority of {voters} voters says \
                 which replica is wrong"
            )
        }))
    }

    /// Alarms about diverged replicas, for operators; empty if there are none.
    pub(super) fn alarms(&self) -> Vec<String> {
        let fencing = self.fencing.as_ref().map(|fencing| fencing.stop.to_string());
        let alarm = self.alarm.iter().map(|(_, text)| text.clone());
        let contradiction = self.contradiction.iter().map(|(_, text)| text.clone());
        fencing.into_iter().chain(alarm).chain(contradiction).collect()
    }
}

//! Decides when to take a snapshot and how far to compact the log.

use super::*;

/// A request to replace the log and snapshot on disk, because their key is being retired or they are unreadable.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retiring {
    /// The last entry to remove.
    upto: Index,
    /// A snapshot was already in progress at the time of the request, and may be sealed with the old key.
    skip_next_snapshot: bool,
    /// The replacement snapshot is on disk.
    written: bool,
}

impl Machine {
    pub(super) fn on_retire(&mut self, upto: Index) {
        match &mut self.retiring {
            Some(retiring) if !retiring.written => retiring.upto = retiring.upto.max(upto),
            _ => {
                let skip_next_snapshot = self.creating_snapshot;
                self.retiring = Some(Retiring { upto, skip_next_snapshot, written: false });
            }
        }
    }

    /// Replaces the unreadable log up to `upto`, which a follower needs, with a snapshot of the intact state. The read
    /// fails again at every heartbeat, so repeated reports are ignored.
    pub(super) fn on_unreadable(&mut self, upto: Index) {
        let is_known = self.retiring.is_some_and(|retiring| upto <= retiring.upto);
        if upto >= self.node.store().first() && !is_known {
            error!("writing a snapshot to replace the log up to entry {upto}, which cannot be read: check this disk");
            self.on_retire(upto);
        }
    }

    /// Replaces an unreadable snapshot, which would also make this manager's next start fail.
    pub(super) fn on_snapshot_unreadable(&mut self, position: Position) {
        if position == self.node.store().snapshot_mark().position {
            let index = position.index;
            error!("writing a snapshot to replace the one of entry {index}, which cannot be read: check this disk");
            self.on_retire(index);
        }
    }

    /// Whether the new snapshot at `position` is the replacement that [`Retiring`] waits for. If so, records that.
    fn retires_log(&mut self, position: Position) -> bool {
        let Some(retiring) = self.retiring.as_mut().filter(|retiring| !retiring.written) else { return false };
        if std::mem::take(&mut retiring.skip_next_snapshot) || position.index < retiring.upto {
            return false;
        }
        retiring.written = true;
        true
    }

    /// Advances a request to replace the log ([`Retiring`]): takes a snapshot once `upto` is applied, then compacts the
    /// log as followers allow.
    fn retire(&mut self) {
        let Some(retiring) = self.retiring else { return };
        if !retiring.written {
            if self.applied >= retiring.upto {
                self.create_snapshot();
            }
        } else if self.node.store().first() > retiring.upto {
            self.retiring = None;
        } else {
            self.compact(self.node.store().snapshot_mark().position);
        }
    }

    pub(super) fn note_sizes(&mut self, entries: &[Entry]) {
        const SECTOR: u64 = 512;
        // The log pads each synced batch to whole sectors.
        let together: u64 = entries.iter().map(entry_bytes).sum();
        let mut rest = together.next_multiple_of(SECTOR) - together;
        for entry in entries {
            let bytes = entry_bytes(entry) + std::mem::take(&mut rest);
            self.log_bytes += bytes;
            self.total_bytes += bytes;
            if self.sizes.back().is_none_or(|(index, at)| self.total_bytes >= at + SIZE_GRAIN || index.0 >= entry.index)
            {
                while self.sizes.back().is_some_and(|(index, _)| index.0 >= entry.index) {
                    self.sizes.pop_back();
                }
                self.sizes.push_back((Index(entry.index), self.total_bytes));
            }
        }
    }

    pub(super) fn check_snapshot_due(&mut self, now: Instant) {
        let settings = self.replicated.settings;
        let mut size = settings.snapshot_bytes.max(2 * self.node.store().snapshot_mark().bytes);
        if !self.pacing.is_calm(now) {
            // During a burst of writes, wait until the log is twice the size of the state. A log that mostly creates
            // objects is hardly larger than a snapshot and as fast to read, so one snapshot after the burst is enough.
            size = size.max(2 * self.state_bytes);
        }
        // Raise the threshold by this member's rank among the voters, so that the managers do not all write snapshots
        // at once.
        let due = size + size / 8 * u64::from(self.rank_without(RaftId(0)));
        let wanted = self.node.mut_store().take_snapshot_wanted();
        if self.snapshot_backoff.is_some_and(|(until, _)| now < until) {
            return;
        }
        self.retire();
        // The log may be large but uncommitted. A second snapshot at the same index would free none of it.
        let is_newer = self.node.store().snapshot_mark().position.index < self.applied;
        if self.log_bytes > due && is_newer {
            self.create_snapshot();
        } else if self.would_make_room(now) {
            // A snapshot taken to free disk space misses the unapplied entries. Allow only one more snapshot for those,
            // or a growing log would trigger snapshots endlessly.
            let last = self.node.store().last().index;
            self.low_disk_tail = (!self.has_applied_tail() && last > self.applied).then_some(last);
            self.low_disk_snapshot = Some(now);
            self.low_disk_floor = Some(self.disk.segments);
            self.create_snapshot();
        } else if let Some((index, _)) = wanted
            && index <= self.applied.0
            && is_newer
        {
            self.create_snapshot();
        }
    }

    pub(super) fn create_snapshot(&mut self) {
        if !self.creating_snapshot && self.applied.0 > 0 {
            self.creating_snapshot = true;
            self.effects.create_snapshot = true;
        }
    }

    pub(super) fn on_snapshot_created(&mut self, now: Instant, mark: SnapshotMark) {
        self.creating_snapshot = false;
        self.snapshot_backoff = None;
        let position = mark.position;
        self.effects.happened.push(JournalEvent::SnapshotWritten { index: position.index, bytes: mark.bytes });
        let answer = Answer::SnapshotWritten { position, bytes: mark.bytes };
        self.finish_snapshot_orders(OrderResult::Done(answer));
        if self.node.raft.raft_log.unstable_snapshot().is_some() {
            // A leader's snapshot is about to be installed, and raft-rs already counts its entries as committed. That
            // commit index must not be persisted before the snapshot: the entries now on disk may never have been
            // committed.
            return;
        }
        let retires = self.retires_log(position);
        if position <= self.node.store().snapshot_mark().position {
            // This snapshot is no newer than the last. It may still have replaced that file with one sealed with the
            // new key, so the log can now drop its old key too.
            if retires {
                self.effects.compact = Some(self.node.store().first());
            }
            return;
        }
        self.log_bytes = self.bytes_after(position.index);
        self.node.mut_store().snapshot_created(mark);
        let record = (!planted(Fault::SnapshotUnrecorded)).then_some(wal::SnapshotMark::Created(position));
        self.persist(now, None, Vec::new(), record, Vec::new());
        if retires {
            // Compact even if no entry can be dropped yet, so that the log starts a new segment.
            self.effects.compact = Some(self.node.store().first());
        }
        self.compact(position);
        // A new learner may be waiting for this snapshot.
        if self.has_learners() {
            self.node.raft.bcast_append();
        }
    }

    /// Drops the entries that the snapshot at `position` covers, except those that followers may still need. If disk
    /// space is low or the log is being replaced ([`Retiring`]), lagging followers get the snapshot instead.
    pub(super) fn compact(&mut self, position: Position) {
        let keep_bytes = if self.disk.level == DiskLevel::Ok { self.replicated.settings.keep_bytes } else { 0 };
        let mut keep_from = match self.retiring {
            // The log is being replaced, so drop every entry that the snapshot covers. `index_bytes_before` is
            // approximate and could keep some.
            Some(_) => position.index.next(),
            None => self.index_bytes_before(position.index, keep_bytes),
        };
        let others = || self.replicated.members.iter().filter(|member| member.raft_id != self.raft_id);
        if self.is_leader() && others().all(|member| self.is_up(member.node_id)) {
            let progress = others().filter_map(|member| self.node.raft.prs().get(member.raft_id.0));
            let slowest = progress.map(|progress| progress.matched).min();
            // All followers are up, so drop the entries that all of them have.
            keep_from = keep_from.max(Index(slowest.unwrap_or(u64::MAX).saturating_add(1)).min(position.index.next()));
        }
        // A follower that is fetching an older snapshot needs the log after it, however long the fetch takes. If disk
        // space is low, compact anyway: the follower then gets another snapshot.
        let spares = self.disk.level == DiskLevel::Ok;
        let prs = self.node.raft.prs().iter();
        let sending = prs.filter(|(_, progress)| spares && progress.state == ProgressState::Snapshot);
        let sent = sending.map(|(_, progress)| Index(progress.pending_snapshot)).min().unwrap_or(position.index);
        // Keep the entries that raft-rs considers unapplied: it reads them when it campaigns.
        let keep_from = keep_from.min(position.index.min(sent).min(self.applied).next());
        if keep_from > self.node.store().first() {
            self.node.mut_store().compact(keep_from);
            while self.sizes.len() > 1 && self.sizes[1].0 <= keep_from {
                self.sizes.pop_front();
            }
            self.effects.compact = Some(keep_from);
        }
    }

    pub(super) fn bytes_after(&self, index: Index) -> u64 {
        let at = self.sizes.iter().rev().find(|(sampled, _)| *sampled <= index).map_or(0, |(_, at)| *at);
        self.total_bytes - at.min(self.total_bytes)
    }

    /// The earliest sampled index that is at most `bytes` of log before `index`.
    pub(super) fn index_bytes_before(&self, index: Index, bytes: u64) -> Index {
        let end = self.total_bytes - self.bytes_after(index).min(self.total_bytes);
        let from = self.sizes.iter().find(|(sampled, at)| *sampled <= index && at + bytes >= end);
        from.map_or(index.next(), |(sampled, _)| *sampled)
    }
}

//! Updates of one object, one at a time.
//!
//! An update is built from the current object, and the store accepts it only if the object is unchanged. Of many
//! concurrent updates only the first would succeed, and the others would be rebuilt and conflict again. So the update
//! in flight holds a lock on its object, and other requests are decided only after its outcome.

use super::*;

/// A released update lock: the object, and the requests that wait for it.
pub(super) type ReleasedLock = (ObjectId, BTreeSet<Key>);

/// Returns the object that a change must lock: the first one that it updates.
pub(super) fn changed(change: &Change) -> Option<ObjectId> {
    change.operations.iter().find_map(|operation| match operation {
        Operation::Update(object) => Some(object.id()),
        _ => None,
    })
}

impl<S: Responder> Requests<S> {
    /// Queues the request if the object is locked, or refuses it if the queue is full. Returns false if the object is
    /// not locked.
    pub(super) fn queue(&mut self, key: Key, object: ObjectId, effects: &mut Vec<Effect>) -> bool {
        let Some(waiting) = self.locks.get_mut(&object) else { return false };
        let Some(pending) = self.requests.get_mut(&key) else { return true };
        let bytes = pending.incoming.body.len();
        if self.queued_bytes + bytes > self.limits.queued_bytes {
            self.refuse(key, overloaded("changes wait for others of the same object"), effects);
            return true;
        }
        self.queued_bytes += bytes;
        waiting.insert(key);
        pending.phase = Phase::Queued(object);
        true
    }

    /// Removes a finished request from the object's queue.
    pub(super) fn leave_queue(&mut self, object: ObjectId, key: Key, bytes: usize) {
        self.queued_bytes -= bytes;
        if let Some(waiting) = self.locks.get_mut(&object) {
            waiting.remove(&key);
        }
    }

    /// Releases a request's lock. After advancing that request, the caller must call [`Self::resume_waiters`] or
    /// [`Self::delay_waiters`].
    pub(super) fn release_lock(&mut self, key: Key) -> Option<ReleasedLock> {
        let Phase::Proposed { lock, .. } = &mut self.requests.get_mut(&key)?.phase else { return None };
        let object = lock.take()?;
        Some((object, self.locks.remove(&object)?))
    }

    /// Resumes the waiting requests in order until one takes the lock. Some may have nothing left to propose.
    pub(super) fn resume_waiters(&mut self, now: Instant, lock: Option<ReleasedLock>, effects: &mut Vec<Effect>) {
        let Some((object, mut waiting)) = lock else { return };
        while let Some(key) = waiting.pop_first() {
            if let Some(behind) = self.locks.get_mut(&object) {
                // A resumed request has taken the lock, so queue the rest behind it. Its queue is still empty, so
                // `append` is cheap.
                waiting.insert(key);
                behind.append(&mut waiting);
                return;
            }
            let Some(pending) = self.requests.get_mut(&key) else { continue };
            if pending.incoming.deadline <= now {
                self.on_timer(now, key, effects);
                continue;
            }
            self.queued_bytes -= pending.incoming.body.len();
            pending.phase = Phase::Deciding;
            self.place(now, key, effects);
        }
    }

    /// Retries all waiting requests after a delay. Raft is overloaded, and would now refuse each of them.
    pub(super) fn delay_waiters(&mut self, now: Instant, lock: Option<ReleasedLock>, effects: &mut Vec<Effect>) {
        for key in lock.into_iter().flat_map(|(_, waiting)| waiting) {
            let Some(pending) = self.requests.get_mut(&key) else { continue };
            self.queued_bytes -= pending.incoming.body.len();
            pending.phase = Phase::Deciding;
            self.hold(now, key, now + RETRY_PAUSE, effects);
        }
    }
}

//! Lets the threads of an embedding program wait for a change of the node: its role, its leader, its store or its end.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Term;
use skep_consensus::raft::Leadership;

/// No code of the program runs on the node's threads: they only count a change, and the program's threads look for themselves.
#[derive(Debug, Default)]
pub struct Changes {
    state: Mutex<State>,
    changed: Condvar,
    /// While this is zero, a change of the store wakes nobody.
    store_watchers: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    count: u64,
    leadership: Leadership,
    /// `None` while a leader is known, and before the node is a manager.
    leaderless_since: Option<Instant>,
    /// How many threads of the program wait for the lead.
    awaiting_lead: usize,
    /// The term of the last lead that the program has taken.
    taken_lead: Option<Term>,
}

/// Makes changes of the store count, until it is dropped.
#[derive(Debug)]
pub struct StoreInterest(Arc<Changes>);

impl Changes {
    /// Calls `look` now and after each change, until it returns a value or `deadline` has passed.
    pub fn wait_for<T>(&self, deadline: Option<Instant>, mut look: impl FnMut() -> Option<T>) -> Option<T> {
        loop {
            let seen = self.lock().count;
            if let Some(found) = look() {
                return Some(found);
            }
            let is_unchanged = |state: &mut State| state.count == seen;
            match deadline.map(|deadline| deadline.since(monotonic())) {
                None => drop(self.changed.wait_while(self.lock(), is_unchanged)),
                Some(left) if left.is_zero() => return None,
                Some(left) => drop(self.changed.wait_timeout_while(self.lock(), left, is_unchanged)),
            }
        }
    }

    /// Calls `wait`, which returns the term of the lead that the program gets. The node has work meanwhile, and in that term.
    pub fn await_lead<T>(&self, wait: impl FnOnce() -> Option<(Term, T)>) -> Option<(Term, T)> {
        self.lock().awaiting_lead += 1;
        let lead = wait();
        let mut state = self.lock();
        state.awaiting_lead -= 1;
        state.taken_lead = lead.as_ref().map(|(term, _)| *term).or(state.taken_lead);
        lead
    }

    /// Whether the program waits for the lead, or has taken the present one.
    pub fn has_work(&self) -> bool {
        let state = self.lock();
        state.awaiting_lead > 0 || (state.leadership.serving && state.taken_lead == Some(state.leadership.term))
    }

    /// Call this after the change.
    pub fn notify(&self) {
        self.lock().count += 1;
        self.changed.notify_all();
    }

    pub fn store_moved(&self) {
        if self.store_watchers.load(SeqCst) > 0 {
            self.notify();
        }
    }

    pub fn watch_store(self: &Arc<Self>) -> StoreInterest {
        self.store_watchers.fetch_add(1, SeqCst);
        StoreInterest(self.clone())
    }

    pub fn set_leadership(&self, leadership: Leadership) {
        let mut state = self.lock();
        state.leadership = leadership;
        state.leaderless_since = leadership.leader.is_none().then(|| state.leaderless_since.unwrap_or_else(monotonic));
        drop(state);
        self.notify();
    }

    pub fn leadership(&self) -> Leadership {
        self.lock().leadership
    }

    pub fn leaderless_since(&self) -> Option<Instant> {
        self.lock().leaderless_since
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StoreInterest {
    fn drop(&mut self) {
        self.0.store_watchers.fetch_sub(1, SeqCst);
    }
}

//! The thread `blobs`: fetches the blobs that the store names and this manager lacks, and deletes those that it does not name.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Server;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, Receiver};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::pushed::Blob;
use skep_manager::images::names;

impl Server {
    pub(super) fn keep_blobs(&self, orders: &Receiver<bool>, missing: &Gauge) {
        let mut fingerprint = None;
        let mut named = BTreeSet::new();
        let mut hurried_until = Instant::default();
        let mut fetch_at = Some(monotonic());
        let mut has_unnamed = true;
        let mut complaint = String::new();
        loop {
            let order = orders.recv_until(monotonic() + TICK);
            if self.is_stopped.load(Relaxed) {
                return;
            }
            let state = self.store.snapshot();
            let now = monotonic();
            let current = Some(names::fingerprint(&state));
            let is_changed = current != fingerprint || matches!(order, Received::Item(_));
            if is_changed {
                fingerprint = current;
                named = names::blobs(&state);
                fetch_at = Some(now);
            }
            // A manager that has not received the swarm's state knows no names.
            let has_state = state.cluster().is_some();
            drop(state);
            if matches!(order, Received::Item(true)) {
                hurried_until = now + 2 * HURRIED_PATIENCE;
            }
            if has_state && (is_changed || has_unnamed) {
                has_unnamed = self.blobs.collect(&named, if now < hurried_until { HURRIED_PATIENCE } else { PATIENCE });
            }
            if fetch_at.is_some_and(|at| at <= now) {
                fetch_at = (!self.catch_up(&named, missing, &mut complaint)).then(|| monotonic() + RETRY_PAUSE);
            }
        }
    }

    /// Returns whether this manager now has all blobs. `complaint` is the last warning, which is not repeated.
    fn catch_up(&self, named: &BTreeSet<Blob>, missing: &Gauge, complaint: &mut String) -> bool {
        let lacking: Vec<_> = named.iter().filter(|blob| !self.blobs.has(blob)).collect();
        missing.set(lacking.len() as u64);
        let mut failure = None;
        // A push that is under way fetches its own.
        for blob in lacking.into_iter().filter(|blob| !self.is_stopped.load(Relaxed) && !self.blobs.is_held(blob)) {
            match self.ask(Vec::new()).and_then(|asked| self.fetch(&asked.peers, blob)) {
                Ok(()) => missing.sub(1),
                Err(status) => failure = failure.or(Some(status)),
            }
        }
        if let Some(status) = failure.filter(|status| status.hint != *complaint || complaint.is_empty()) {
            warn!("this manager lacks {} blobs of pushed images: {status} (hint: {})", missing.get(), status.hint);
            *complaint = if status.hint.is_empty() { status.message } else { status.hint };
        }
        missing.get() == 0
    }
}

const TICK: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A push that was cut off can be repeated for this long without sending its finished blobs again.
const PATIENCE: Duration = Duration::from_secs(3600);
/// Enough for this manager's store to learn the name of a push that has just ended.
const HURRIED_PATIENCE: Duration = Duration::from_secs(5);

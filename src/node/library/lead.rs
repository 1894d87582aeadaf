//! Raft's leadership, as the right of one node to act.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use super::core::Core;
use super::node::deadline_after;
use skep_base::sys::time::monotonic;
use skep_base::types::Term;
use skep_consensus::store::ERA;

/// One period in which this node leads the swarm. It costs no write.
///
/// Two nodes may believe for a moment that they lead, as when one was frozen. So protect what must not happen twice with
/// [`Map::fenced`](super::Map::fenced), or give [`Self::fence`] to the receiver. A manager on which no program waits for the
/// lead hands it to one on which a program does.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// let lead = node.lead().ok_or("the node has ended")?;
/// if lead.sleep(std::time::Duration::from_millis(10)) {
///     node.map("meter").fenced(&lead).put("last", lead.fence().to_string())?;
/// }
/// node.stop(std::time::Duration::from_secs(5));
/// assert!(!lead.is_held());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Lead {
    core: Arc<Core>,
    term: Term,
    fence: u64,
    swarm: Arc<str>,
    /// How often [`Self::sleep`] has returned true.
    rounds: Arc<AtomicU32>,
}

thread_local! {
    /// The leads whose closures this thread is in. One closure may call that of another node.
    static RUNNING: RefCell<Vec<Lead>> = const { RefCell::new(Vec::new()) };
}

impl Lead {
    pub(super) fn wait(core: &Arc<Core>) -> Option<Self> {
        let look = || if core.is_stopping() { Some(None) } else { present_term(core).map(Some) };
        let changes = &core.monitors.changes;
        let (term, fence) = changes.await_lead(|| changes.wait_for(None, look)?)?;
        let swarm = core.shared()?.cluster_id.to_string().into();
        Some(Self { core: core.clone(), term, fence, swarm, rounds: Arc::default() })
    }

    /// Returns the lead whose closure the calling thread runs for this node.
    pub(super) fn of_this_thread(core: &Arc<Core>) -> Option<Self> {
        let find = |leads: &RefCell<Vec<Self>>| leads.borrow().iter().rfind(|it| Arc::ptr_eq(&it.core, core)).cloned();
        // A thread that is ending may still write from a destructor.
        RUNNING.try_with(find).ok()?
    }

    /// Calls `work`, which must not panic, with this as the lead of the calling thread.
    pub(super) fn run_here<T>(&self, work: impl FnOnce() -> T) -> T {
        RUNNING.with_borrow_mut(|leads| leads.push(self.clone()));
        let result = work();
        RUNNING.with_borrow_mut(Vec::pop);
        result
    }

    /// The id of the swarm. Fences begin anew in a new swarm, as when all disks were replaced, so a receiver should remember the
    /// highest fence for each id.
    pub fn swarm(&self) -> &str {
        &self.swarm
    }

    /// A number that is higher for every later lead, on any node. A receiver that remembers the highest one can refuse the others.
    ///
    /// It is Raft's term, to which each recovery or restore adds 2^32. Two restores of one backup may repeat a fence.
    pub const fn fence(&self) -> u64 {
        self.fence
    }

    /// Whether this node still leads, as far as it knows. It asks nobody.
    pub fn is_held(&self) -> bool {
        present_term(&self.core) == Some((self.term, self.fence))
    }

    /// Sleeps, and returns true if a majority has then confirmed that this node leads. Returns false as soon as the lead is over,
    /// or the node is stopping. A stop keeps the lead while [`Node::while_leading`](super::Node::while_leading) finishes its work.
    pub fn sleep(&self, duration: Duration) -> bool {
        let changes = &self.core.monitors.changes;
        let is_over = || self.must_end().then_some(());
        let mut wake_at = deadline_after(duration);
        while changes.wait_for(Some(wake_at), is_over).is_none() {
            // A node that was frozen or cut off does not know yet that another leads.
            if self.core.barrier_unless(monotonic() + CONFIRMATION_TIMEOUT, &|| self.must_end()).is_ok() {
                self.rounds.fetch_add(1, Relaxed);
                return !self.must_end();
            }
            wake_at = monotonic() + CONFIRMATION_PAUSE;
        }
        false
    }

    /// Whether the work of this lead should return.
    pub(super) fn must_end(&self) -> bool {
        self.core.is_stopping() || !self.is_held()
    }

    /// Returns how often [`Self::sleep`] has returned true since the last call.
    pub(super) fn take_rounds(&self) -> u32 {
        self.rounds.swap(0, Relaxed)
    }

    pub(super) const fn term(&self) -> Term {
        self.term
    }
}

/// The term and the fence, if this node leads.
fn present_term(core: &Core) -> Option<(Term, u64)> {
    let leadership = core.monitors.changes.leadership();
    if !leadership.serving {
        return None;
    }
    let manager = core.manager().ok()?;
    let recoveries = manager.store.revision().0 / ERA;
    Some((leadership.term, leadership.term.0 + (recoveries << 32)))
}

const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(5);
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(100);

//! The scrub thread: rate limiting and reporting.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::{Corruption, Progress, Scrubber};
use crate::store::Store;
use skep_base::sys::metrics::{Counter, Gauge, Metrics};
use skep_base::sys::queue::{Received, Receiver, Sender, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};

/// The scrubber's rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The bytes of objects that are checked between two pauses (one slice).
    pub slice_bytes: u64,
    /// The minimum pause between slices.
    pub pause: Duration,
    /// The pause is also at least this multiple of the last slice's duration.
    pub rest: u32,
    /// The wait before each pass. The first pass waits too, because the state was verified when it was read from disk.
    pub every: Duration,
}

impl Pace {
    /// One pass an hour, at about 2.5 MB/s or 1 % of a core, whichever is slower. A slice takes 1 to 2 ms. A pass over
    /// 100 MB of objects takes 40 s, and one over an empty store almost no time.
    pub const PRODUCT: Self =
        Self { slice_bytes: 256 << 10, pause: Duration::from_millis(100), rest: 99, every: Duration::from_secs(3600) };
}

/// A request to start a pass now. Ignored if a pass is running.
#[derive(Clone, Copy, Debug)]
pub struct Pass;

/// A handle to the scrub thread. Dropping it stops the thread.
pub type Scrub = Sender<Pass>;

/// Starts the thread. It ends when the [`Scrub`] is dropped, or after it reports the first corruption to
/// `on_corruption`.
pub fn spawn(
    store: Arc<Store>,
    pace: Pace,
    metrics: &Metrics,
    on_corruption: impl FnOnce(Corruption) + Send + 'static,
) -> io::Result<(Scrub, Thread)> {
    let (sender, inbox) = bounded(1, metrics.queue("scrub"));
    let scrub = Runner {
        store,
        pace,
        inbox,
        scrubber: Scrubber::default(),
        passes: metrics.counter("skep_scrub_passes_total"),
        checked: metrics.counter("skep_scrub_checked_total"),
        last_pass: metrics.gauge("skep_scrub_last_pass_ms"),
    };
    let thread = thread::spawn_background("scrub", move || {
        if let Some(rot) = scrub.run() {
            on_corruption(rot);
        }
    })?;
    Ok((sender, thread))
}

struct Runner {
    store: Arc<Store>,
    pace: Pace,
    inbox: Receiver<Pass>,
    scrubber: Scrubber,
    passes: Counter,
    /// The number of objects and deduplication records checked.
    checked: Counter,
    /// How long the last pass took, milliseconds.
    last_pass: Gauge,
}

impl Runner {
    /// Returns the first corruption found, or `None` when the handle is dropped.
    fn run(mut self) -> Option<Corruption> {
        loop {
            let begin = monotonic() + self.pace.every;
            if let Received::Closed = self.inbox.recv_until(begin) {
                return None;
            }
            match self.pass() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(rot) => return Some(rot),
            }
        }
    }

    /// Runs one pass. Returns false if the handle was dropped.
    fn pass(&mut self) -> Result<bool, Corruption> {
        let begin = monotonic();
        loop {
            let slice_begin = monotonic();
            let checked = self.scrubber.checked();
            let progress = self.scrubber.step(&self.store.snapshot(), self.pace.slice_bytes)?;
            self.checked.add(self.scrubber.checked() - checked);
            if progress == Progress::Passed {
                let took = monotonic().since(begin);
                self.passes.add(1);
                self.last_pass.set(u64::try_from(took.as_millis()).unwrap_or(u64::MAX));
                debug!("looked through the state in memory in {took:?}");
                return Ok(true);
            }
            let slice = monotonic().since(slice_begin);
            let until: Instant = monotonic() + self.pace.pause.max(slice * self.pace.rest);
            // Ignore requests for a pass: one is already running.
            while monotonic() < until {
                if let Received::Closed = self.inbox.recv_until(until) {
                    return Ok(false);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::store::State;
    use skep_base::types::object::Config;
    use skep_base::types::{
        Change, ChangeId, Kind, Lineage, NodeId, Object, ObjectId, Operation, Revision, Term, Timestamp,
    };

    const SOON: Duration = Duration::from_secs(10);

    #[test]
    fn a_requested_pass_finds_corruption_and_the_thread_ends_with_its_handle() {
        let mut state = State::bootstrap(Lineage(1), NodeId(1), "a:1");
        for n in 1..=30 {
            let mut config = Config { id: ObjectId(n), ..Config::default() };
            config.spec.annotations.name = format!("c{n}");
            let operations = vec![Operation::Create(config.into())];
            let change = Change { id: ChangeId(n), after: Revision(0), time: Timestamp(5), term: None, operations };
            state.apply_change(change, Term(1));
        }
        let store = Arc::new(Store::new(state, 1 << 20));
        let metrics = Metrics::default();
        let pace = Pace { slice_bytes: 1000, pause: Duration::ZERO, rest: 0, every: Duration::from_secs(3600) };
        let (found, finds) = mpsc::channel();
        let (scrub, thread) = spawn(store.clone(), pace, &metrics, move |rot| found.send(rot).unwrap()).unwrap();
        scrub.try_send(Pass).unwrap();
        let deadline = monotonic() + SOON;
        while metrics.counter("skep_scrub_passes_total").get() == 0 {
            assert!(monotonic() < deadline, "no pass ends");
            std::thread::yield_now();
        }
        assert_eq!(metrics.counter("skep_scrub_checked_total").get(), 60);
        store.write(|state| {
            let rotted = state.rot(Kind::Config, ObjectId(17), |object| match object {
                Object::Config(config) => config.spec.annotations.name.push('x'),
                _ => unreachable!(),
            });
            (assert!(rotted), None)
        });
        scrub.try_send(Pass).unwrap();
        assert_eq!(finds.recv_timeout(SOON).unwrap(), Corruption::Object { kind: Kind::Config, id: ObjectId(17) });
        assert!(thread.join(SOON));

        let (scrub, thread) = spawn(store, pace, &metrics, |rot| panic!("no pass was due: {rot}")).unwrap();
        drop(scrub);
        assert!(thread.join(SOON));
    }
}

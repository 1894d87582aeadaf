//! The apply thread and its handle.
//!
//! If the queue is empty and no other request is running, a small request runs on the caller's thread
//! ([`skep_base::sys::stage`]). Switching threads and back costs more than applying one small write.

use std::io;
use std::sync::Arc;

use raft::eraftpb::Entry;

use super::{Applier, ApplyError, Effect};
use crate::store::State;
use skep_base::sys::metrics::{Counter, Histogram, Metrics};
use skep_base::sys::queue::{self, Full, Receiver, Sender};
use skep_base::sys::stage::Stage;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::monotonic;
use skep_base::types::log::StateHash;
use skep_base::types::{Index, NodeId, Outcome, Position};

/// Committed entries in log order.
#[derive(Debug)]
pub struct Work {
    /// Each entry, with a token if its proposer waits at this manager.
    pub entries: Vec<(Entry, Option<u64>)>,
}

/// What the apply thread is asked to do.
#[derive(Debug)]
pub enum Request {
    /// Apply entries.
    Apply(Work),
    /// Replace the state with a snapshot.
    Install {
        /// The snapshot's state.
        state: Box<State>,
    },
}

/// The result of one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last entry applied.
    pub applied: Position,
    /// Membership entries and whether each was accepted.
    pub members: Vec<(Index, bool)>,
    /// The state hash at the last `Mark` entry applied.
    pub mark: Option<StateHash>,
    /// The entries' payload bytes, for callers that bound the backlog.
    pub bytes: u64,
    /// Whether the Raft configuration changed.
    pub configuration_changed: bool,
    /// Nodes that were removed or demoted.
    pub departed: Vec<NodeId>,
    /// A snapshot replaced the whole state, so any node may have been removed or demoted.
    pub installed: bool,
}

impl Request {
    /// Whether applying this request costs no more than waking another thread.
    fn is_small(&self) -> bool {
        match self {
            Self::Apply(work) => {
                work.entries.len() <= SMALL_ENTRIES
                    && work.entries.iter().map(|(entry, _)| entry.data.len()).sum::<usize>() <= SMALL_BYTES
            }
            Self::Install { .. } => false,
        }
    }
}

/// The maximum entries in a request that runs on the caller's thread.
const SMALL_ENTRIES: usize = 4;
/// The maximum payload bytes in a request that runs on the caller's thread.
const SMALL_BYTES: usize = 16 << 10;

/// A handle to the apply thread. Dropping the last clone stops the thread.
#[derive(Clone, Debug)]
pub struct Handle {
    requests: Sender<Request>,
    stage: Arc<Stage<Apply>>,
}

impl Handle {
    /// Submits a request, which runs after all earlier ones, on the apply thread or inline. Returns the request if the
    /// queue is full. Never blocks.
    pub fn give(&self, request: Request) -> Result<(), Full<Request>> {
        let here = self.requests.is_empty() && request.is_small();
        self.requests.put(request)?;
        if !here || !self.stage.try_run(Apply::drain) {
            self.requests.wake();
        }
        Ok(())
    }
}

/// Called once per request, with its progress and the outcomes of the changes that had a token.
type OnApplied = Box<dyn FnMut(Progress, Vec<(u64, Outcome)>) + Send>;

/// Starts the apply thread with a queue of `capacity` requests. `on_applied` is called once per request, with the
/// outcomes of the changes that had a token. It runs on the thread that executed the request, and must not block. The
/// thread ends when the handle is dropped.
///
/// An entry that cannot be applied ends the process with code 5: this replica cannot follow the others any more, and
/// whatever it would serve might be wrong.
pub fn spawn(
    applier: Applier,
    capacity: usize,
    metrics: &Metrics,
    on_applied: impl FnMut(Progress, Vec<(u64, Outcome)>) + Send + 'static,
) -> io::Result<(Handle, Thread)> {
    let (requests, inbox) = queue::bounded(capacity, metrics.queue("apply"));
    let inbox = Arc::new(inbox);
    let stage = Arc::new(Stage::default());
    stage.begin(Apply {
        applier,
        inbox: inbox.clone(),
        entries: metrics.counter("skep_apply_entries_total"),
        batch_time: metrics.histogram("skep_apply_batch_seconds"),
        on_applied: Box::new(on_applied),
    });
    let handle = Handle { requests, stage: stage.clone() };
    let thread = thread::spawn("apply", move || {
        while inbox.wait() {
            stage.run(Apply::drain);
        }
        stage.end();
    })?;
    Ok((handle, thread))
}

/// Exit code for a node whose data is damaged or not understood.
const EXIT_DAMAGED: i32 = 5;

/// The one writer of the store.
struct Apply {
    applier: Applier,
    /// Requests from Raft.
    inbox: Arc<Receiver<Request>>,
    entries: Counter,
    batch_time: Histogram,
    on_applied: OnApplied,
}

impl Apply {
    fn drain(&mut self) {
        while let Some(request) = self.inbox.try_recv() {
            if thread::has_failed() {
                continue;
            }
            let begin = monotonic();
            match self.carry_out(request) {
                Ok((progress, outcomes)) => {
                    self.batch_time.record(monotonic().since(begin));
                    (self.on_applied)(progress, outcomes);
                }
                Err(error) => {
                    let why = format!("{error}: this manager stops, because it can no longer follow the others");
                    if !thread::contain(&why) {
                        thread::last_words(&why);
                        std::process::exit(EXIT_DAMAGED);
                    }
                }
            }
        }
    }

    fn carry_out(&mut self, request: Request) -> Result<(Progress, Vec<(u64, Outcome)>), ApplyError> {
        let mut progress = Progress::default();
        let mut outcomes = Vec::new();
        match request {
            Request::Apply(work) => self.apply(&work, &mut progress, &mut outcomes)?,
            Request::Install { state } => {
                self.applier.store().install(*state);
                progress.configuration_changed = true;
                progress.installed = true;
            }
        }
        progress.departed = self.applier.take_departed();
        progress.applied = self.applier.store().view(State::applied);
        Ok((progress, outcomes))
    }

    fn apply(
        &mut self,
        work: &Work,
        progress: &mut Progress,
        outcomes: &mut Vec<(u64, Outcome)>,
    ) -> Result<(), ApplyError> {
        let mut tokens = work.entries.iter().map(|(_, token)| *token);
        self.entries.add(work.entries.len() as u64);
        self.applier.apply_all(work.entries.iter().map(|(entry, _)| entry), |entry, effect| {
            let token = tokens.next().flatten();
            progress.bytes += entry.data.len() as u64;
            match effect {
                Effect::Outcome(outcome) => outcomes.extend(token.map(|token| (token, outcome))),
                Effect::Member { accepted, .. } => {
                    progress.members.push((Index(entry.index), accepted));
                    progress.configuration_changed |= accepted;
                }
                Effect::Mark(hash) => progress.mark = Some(hash),
                Effect::None | Effect::Address => {}
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use raft::eraftpb::ConfChangeType;

    use super::super::machine::tests::{applier, create, entry, learner, member};
    use super::*;
    use skep_base::types::log::Command;
    use skep_base::types::{Kind, Revision};

    const SOON: Duration = Duration::from_secs(10);

    #[test]
    fn a_request_is_answered_once_with_everything_it_did() {
        let metrics = Metrics::default();
        let (sender, reports) = mpsc::channel();
        let applier = applier();
        let store = applier.store().clone();
        let (handle, thread) = spawn(applier, 8, &metrics, move |progress, outcomes| {
            sender.send((progress, outcomes)).unwrap();
        })
        .unwrap();

        let entries = vec![
            (entry(2, Vec::new()), None),
            (create(3, "one"), Some(30)),
            (create(4, "two"), None),
            (member(5, ConfChangeType::AddLearnerNode, 2, &learner(2)), None),
            (member(6, ConfChangeType::AddLearnerNode, 2, &learner(2)), None),
            (create(7, "three"), Some(70)),
            (entry(8, super::super::encode(&Command::Mark { floors: Vec::new() })), None),
        ];
        let bytes = entries.iter().map(|(entry, _)| entry.data.len() as u64).sum();
        handle.give(Request::Apply(Work { entries })).unwrap();
        let (progress, outcomes) = reports.recv_timeout(SOON).unwrap();
        let (applied, mark) = store.view(|state| (state.applied(), state.hash()));
        let expected = Progress {
            applied,
            members: vec![(Index(5), true), (Index(6), false)],
            mark: Some(StateHash { index: Index(8), revision: Revision(3), sum: mark }),
            bytes,
            configuration_changed: true,
            ..Progress::default()
        };
        assert_eq!((progress, applied.index), (expected, Index(8)));
        let committed = |revision| Outcome::Committed(Revision(revision));
        assert_eq!(outcomes, [(30, committed(1)), (70, committed(3))]);

        handle.give(Request::Apply(Work { entries: vec![(create(9, "four"), None)] })).unwrap();
        let (progress, outcomes) = reports.recv_timeout(SOON).unwrap();
        assert_eq!((progress.applied.index, progress.configuration_changed, outcomes.len()), (Index(9), false, 0));
        assert_eq!(metrics.counter("skep_apply_entries_total").get(), 8);

        drop(handle);
        assert!(thread.join(SOON));
    }

    #[test]
    fn entries_follow_an_installed_snapshot() {
        let metrics = Metrics::default();
        let (sender, reports) = mpsc::channel();
        let applier = applier();
        let mut other = super::super::machine::tests::applier();
        let store = applier.store().clone();
        for index in 2..10 {
            other.apply(&create(index, &format!("c{index}"))).unwrap();
        }
        let (handle, thread) = spawn(applier, 8, &metrics, move |progress, _| sender.send(progress).unwrap()).unwrap();
        handle.give(Request::Install { state: Box::new(other.store().snapshot()) }).unwrap();
        handle.give(Request::Apply(Work { entries: vec![(create(10, "c10"), None)] })).unwrap();
        let installed = reports.recv_timeout(SOON).unwrap();
        assert_eq!((installed.applied.index, installed.configuration_changed), (Index(9), true));
        assert!(installed.installed);
        assert_eq!(reports.recv_timeout(SOON).unwrap().applied.index, Index(10));
        assert_eq!(store.view(|state| state.count(Kind::Config)), 9);
        drop(handle);
        assert!(thread.join(SOON));
    }
}

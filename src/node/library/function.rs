//! Runs a function of the program as tasks, each on a thread of its own.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::thread::ThreadId;
use std::time::Duration;

use super::Map;
use super::core::Core;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread::{self, Thread, panic_message};
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::object::{Runtime, TaskState, TaskStatus};
use skep_base::types::workload::function_executor;
use skep_base::types::{ObjectId, Timestamp};
use skep_worker::executor::status::next_timestamp;
use skep_worker::executor::{Detach, Executor, Launch, NodeInfo, Reporter};

pub type Function = Arc<dyn Fn(&TaskContext) -> Result<(), Box<dyn std::error::Error>> + Send + Sync>;

/// What a function knows of its task.
///
/// A task may run beside its successor while its node is cut off. For work that must happen once, use
/// [`Node::while_leading`](super::Node::while_leading).
///
/// ```
/// # use skep_node as skep_embed;
/// # let temporary = tempfile::tempdir()?;
/// # let dir = temporary.path();
/// # use skep_base::types::object::ServiceSpec;
/// let node = skep_embed::Node::builder(dir)
///     .function("poller", |task| {
///         while task.sleep(std::time::Duration::from_secs(1)) {
///             let mode = task.map("settings").get_local("mode")?;
///             println!("replica {} polls {:?} in the mode {mode:?}", task.slot(), task.payload());
///         }
///         Ok(())
///     })
///     .start()?;
/// node.ensure_service(ServiceSpec::function("meter", "poller", "/dev/ttyS0"))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct TaskContext {
    core: Arc<Core>,
    payload: Arc<[u8]>,
    slot: u64,
    stop: Arc<StopRequest>,
}

impl TaskContext {
    /// The bytes that the service gives to each task.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The number of the replica, from 1. It is 0 in a global service.
    pub const fn slot(&self) -> u64 {
        self.slot
    }

    /// Sleeps, and returns true. Returns false as soon as the task must stop.
    pub fn sleep(&self, duration: Duration) -> bool {
        let is_made = lock(&self.stop.is_made);
        let waited = self.stop.made.wait_timeout_while(is_made, duration, |is_made| !*is_made);
        !*waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// A map of the node that runs the task. Only a manager has maps.
    pub fn map(&self, name: &str) -> Map {
        Map::new(self.core.clone(), name)
    }
}

#[derive(Debug, Default)]
struct StopRequest {
    is_made: Mutex<bool>,
    made: Condvar,
    /// The thread that runs the function. It may stop the node, and must not wait for itself then.
    thread: OnceLock<ThreadId>,
}

impl StopRequest {
    fn make(&self) {
        *lock(&self.is_made) = true;
        self.made.notify_all();
    }
}

pub struct FunctionExecutor {
    name: String,
    function: Function,
    /// The node owns its executors.
    core: Weak<Core>,
    tasks: Arc<Tasks>,
}

/// The tasks of one function.
#[derive(Default)]
pub struct Tasks {
    reporter: OnceLock<Reporter>,
    /// The node is stopping, so no further task starts.
    is_closed: AtomicBool,
    runs: Mutex<BTreeMap<ObjectId, Run>>,
}

#[derive(Default)]
struct Run {
    status: TaskStatus,
    stop: Arc<StopRequest>,
    thread: Option<Thread>,
}

impl FunctionExecutor {
    pub fn new(name: &str, function: Function, core: Weak<Core>) -> Self {
        Self { name: function_executor(name), function, core, tasks: Arc::default() }
    }

    pub fn tasks(&self) -> Arc<Tasks> {
        self.tasks.clone()
    }
}

/// Asks all these tasks to return, and waits for them until `deadline`. They report no status any more.
pub fn end_tasks(functions: &[Arc<Tasks>], deadline: Instant) {
    let mut threads = Vec::new();
    for tasks in functions {
        let mut runs = lock(&tasks.runs);
        tasks.is_closed.store(true, Relaxed);
        for run in std::mem::take(&mut *runs).into_values() {
            run.stop.make();
            if run.stop.thread.get() != Some(&std::thread::current().id()) {
                threads.extend(run.thread);
            }
        }
    }
    for thread in threads {
        if !thread.join(deadline.since(monotonic())) {
            warn!("a function has not returned, and goes on without its node");
        }
    }
}

impl std::fmt::Debug for Tasks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tasks").finish_non_exhaustive()
    }
}

impl Tasks {
    fn report(&self, id: ObjectId, run: &mut Run, state: TaskState, error: String) {
        let timestamp = Timestamp(next_timestamp(run.status.timestamp.0, wall_ms()));
        run.status = TaskStatus { timestamp, state, error, ..TaskStatus::default() };
        if let Some(reporter) = self.reporter.get() {
            reporter.status(id, run.status.clone());
        }
    }

    fn call(&self, id: ObjectId, function: &Function, context: &TaskContext) {
        context.stop.thread.get_or_init(|| std::thread::current().id());
        let result = catch_unwind(AssertUnwindSafe(|| function(context).map_err(|error| error.to_string())));
        let result = result.unwrap_or_else(|panic| Err(format!("the function panicked: {}", panic_message(&*panic))));
        let was_stopped = *lock(&context.stop.is_made);
        let (state, error) = match result {
            _ if was_stopped => (TaskState::Shutdown, String::new()),
            Ok(()) => (TaskState::Complete, String::new()),
            Err(error) => {
                warn!("task {id} has failed: {}", error.escape_debug());
                (TaskState::Failed, error)
            }
        };
        // A task that was removed meanwhile has no status.
        if let Some(run) = lock(&self.runs).get_mut(&id) {
            self.report(id, run, state, error);
        }
    }
}

impl Executor for FunctionExecutor {
    fn name(&self) -> &str {
        &self.name
    }

    fn attach(&self, _: &NodeInfo, reporter: Reporter) -> io::Result<()> {
        // Its tasks end with the node, so there are none to recover.
        self.tasks.is_closed.store(false, Relaxed);
        self.tasks.reporter.get_or_init(|| reporter).recovered([]);
        Ok(())
    }

    fn start(&self, Launch { task, restart, .. }: Launch) {
        let (Runtime::Generic { payload, .. }, Some(core)) = (task.spec.runtime, self.core.upgrade()) else { return };
        let mut runs = lock(&self.tasks.runs);
        let is_restart_of =
            |run: &Run| restart.as_ref().is_some_and(|it| it.follows(run.status.state, run.status.timestamp));
        if self.tasks.is_closed.load(Relaxed) || runs.get(&task.id).is_some_and(|run| !is_restart_of(run)) {
            return;
        }
        let run = runs.entry(task.id).or_default();
        run.stop = Arc::default();
        let context = TaskContext { core, payload: payload.into(), slot: task.slot, stop: run.stop.clone() };
        let tasks = self.tasks.clone();
        let function = self.function.clone();
        // The thread reports its end under the lock that is held here, so that comes after `Running`.
        match thread::spawn("function", move || tasks.call(task.id, &function, &context)) {
            Ok(thread) => {
                run.thread = Some(thread);
                self.tasks.report(task.id, run, TaskState::Running, String::new());
            }
            Err(error) => {
                self.tasks.report(task.id, run, TaskState::Rejected, format!("cannot start a thread: {error}"))
            }
        }
    }

    fn stop(&self, task: ObjectId) {
        match lock(&self.tasks.runs).entry(task).or_default() {
            run if run.thread.is_none() && !run.status.state.is_terminal() => {
                self.tasks.report(task, run, TaskState::Shutdown, String::new());
            }
            run => run.stop.make(),
        }
    }

    fn remove(&self, task: ObjectId) {
        if let Some(run) = lock(&self.tasks.runs).remove(&task) {
            run.stop.make();
        }
    }

    fn runs_functions(&self) -> bool {
        true
    }

    fn detach(&self, _: Detach) {
        end_tasks(&[self.tasks()], monotonic() + DETACH_TIMEOUT);
    }
}

const DETACH_TIMEOUT: Duration = Duration::from_secs(1);

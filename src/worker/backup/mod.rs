//! Runs backup jobs on a node: in a helper of the shim, or in the daemon if the node has no shim.
//!
//! A job lasts as long as its stream is open. The job's credentials are kept only in memory.
//!
//! Not here: when a job runs (`manager::backup`), and how restic is called (`restic`).
//!
//! Invariants: a node runs only one job at a time that saves, removes, checks or tries copies. Other kinds of job, such
//! as a restore, run in parallel with it.
//!
//! | part | charter |
//! |---|---|
//! | `context` | what every job has: restic, its stream, and the node's directories |
//! | `retention` | chooses the snapshots to remove |
//! | `upkeep` | the jobs that need only a repository |
//! | `pause` | freezes the writers of volumes, and sees to it that they thaw |
//! | `command` | runs the commands that dump and load in a task |
//! | `database` | flushes and counts a known database around its backup |
//! | `holes` | makes restored files sparse again, if restic cannot |
//! | `save` | **saves volumes** |
//! | `swarm` | saves the swarm's state and its pushed images |
//! | `restore` | stages a copy beside its volume, and puts it in place |
//! | `trial` | restores copies into a scratch directory, and starts a twin of their service on them |

mod command;
mod context;
mod database;
mod holes;
mod pause;
mod restore;
mod retention;
mod save;
mod swarm;
#[cfg(test)]
mod tests;
mod trial;
mod upkeep;

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::context::{Context, is_lost};
pub use self::pause::guard as guard_pause;
pub use self::trial::sweep as sweep_trials;
use crate::executor::stores::StoreSetup;
use crate::restic::{self, Restic};
use crate::shim::layout::Layout;
use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_base::types::workload::backup::order::{Event, Job, Order, Outcome};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_base::types::workload::stream::Message;
use skep_base::types::{Code, Status};
use skep_transport::stream::Stream;

/// Serves an order in a helper of the shim, until the requester has closed the stream.
pub fn serve(order: &Order, stream: &Stream, data_dir: &Path, setup: &StoreSetup) {
    // End the job when the shim ends, because a new shim would not know about the job.
    let shim_pid = rustix::process::getppid();
    stream.guard(move || {
        // A process gets a new parent when its parent ends.
        let is_shim_alive = rustix::process::getppid() == shim_pid;
        if is_shim_alive { Ok(()) } else { Err("the shim has ended".to_owned()) }
    });
    answer(stream, || run(order, stream, data_dir, Some(setup), dispatch));
}

/// Serves an order on a thread of the daemon, and returns the requester's end of the stream. The daemon has no access
/// to tasks and volumes, so a job that needs such access fails.
pub fn serve_in_daemon(order: Order, data_dir: PathBuf) -> Result<Stream, Status> {
    let failed =
        |error: io::Error| Status::new(Code::Unavailable, format!("cannot begin the job: {}", describe(&error)));
    let (requester_end, job_end) = UnixStream::pair().map_err(failed)?;
    let stream = Stream::new(job_end, None, Vec::new());
    thread::spawn("backup-job", move || {
        answer(&stream, || run(&order, &stream, &data_dir, None, dispatch_without_tasks))
    })
    .map_err(failed)?;
    Ok(Stream::new(requester_end, None, Vec::new()))
}

/// Accepts the order, runs the job, and sends its result as the last event.
fn answer(stream: &Stream, run: impl FnOnce() -> Result<Outcome, Fault>) {
    stream.begin_serving();
    if stream.send(&Message::Accepted).is_ok() {
        // Sending fails only if the requester is gone, and then nobody needs the result.
        let _ = stream.send_event(&Event::Ended(run()));
    }
    stream.finish(Ok(()));
}

/// Prepares restic for the order's job, and runs the job. `setup` is `None` if this process is the daemon.
fn run(
    order: &Order,
    stream: &Stream,
    data_dir: &Path,
    setup: Option<&StoreSetup>,
    dispatch: Dispatch,
) -> Result<Outcome, Fault> {
    let access = order.access.as_ref().ok_or_else(|| Fault::new(Cause::Other, "the order names no repository"))?;
    let is_in_daemon = setup.is_none();
    let needs_tasks_or_volumes = match &order.job {
        Job::Trial(trial) => !trial.is_of_swarm(),
        job => matches!(job, Job::Save(_) | Job::Restore { .. } | Job::Load { .. }),
    };
    if is_in_daemon && needs_tasks_or_volumes {
        return Err(out_of_reach());
    }
    let data_dir = &data_dir.canonicalize().map_err(cannot("find the data directory"))?;
    let work_dir = data_dir.join(WORK_DIR);

    // Jobs of these kinds run one at a time on a node. The lock also allows them to use restic's shared cache.
    let is_exclusive = matches!(
        order.job,
        Job::Save(_) | Job::SaveSwarm { .. } | Job::Forget { .. } | Job::Check { .. } | Job::Trial(_)
    );
    let _lock = if is_exclusive { Some(lock_work_dir(&work_dir)?) } else { None };
    let watched_stream = stream.clone();
    let is_cancelled = move || is_lost(&watched_stream);
    let mut restic = Restic::new(access, Some(&work_dir), is_cancelled)?;
    if matches!(order.job, Job::Trial(_)) {
        // A trial gets no shared cache, which would hide files that the repository has lost.
        let dir = Layout::of(data_dir).trials();
        restic.use_for_trial(move || if needs_tasks_or_volumes { trial::check_room(&dir, 0) } else { Ok(()) });
    } else if is_exclusive {
        restic.share_cache();
    }
    if is_in_daemon {
        restic.note_daemon();
    } else {
        restic.use_cgroups();
    }

    let no_stores = StoreSetup::default();
    let context = Context::new(restic, stream, data_dir, setup.unwrap_or(&no_stores));
    let result = dispatch(&context, &order.job);
    context.restic.unlock_after_cancellation();
    result
}

/// The caller chooses the function, so that a program without helpers links no job that needs one.
type Dispatch = fn(&Context<'_>, &Job) -> Result<Outcome, Fault>;

fn dispatch(job: &Context<'_>, ordered: &Job) -> Result<Outcome, Fault> {
    match ordered {
        Job::Save(save) => save::run(job, save),
        Job::Trial(order) if !order.is_of_swarm() => trial::run(job, order),
        Job::Load { part, copy, task, command, count } => {
            let outcome = command::load(job, part, copy, *task, command)?;
            database::check_loaded(job, *task, count.as_deref(), copy)?;
            Ok(outcome)
        }
        Job::Restore { part, copy, subject, staging } => restore::run(job, part, copy, subject, staging),
        _ => dispatch_without_tasks(job, ordered),
    }
}

fn dispatch_without_tasks(job: &Context<'_>, ordered: &Job) -> Result<Outcome, Fault> {
    match ordered {
        Job::Probe { creates } => upkeep::probe(job, *creates),
        Job::Trial(order) if order.is_of_swarm() => Ok(trial::run_for_swarm(job, order)),
        Job::Find => upkeep::find(job),
        Job::List { part } => upkeep::list(job, part),
        Job::SaveSwarm { run, digests } => swarm::save(job, run, digests),
        Job::Forget { part, lineage, keep, spared } => upkeep::forget(job, part, lineage, keep, spared),
        Job::Check { part, percent } => upkeep::check(job, part, *percent),
        Job::Save(_) | Job::Trial(_) | Job::Load { .. } | Job::Restore { .. } => Err(out_of_reach()),
    }
}

fn out_of_reach() -> Fault {
    Fault::new(Cause::Other, "the node's executors have no way to reach into tasks and volumes")
}

/// Locks restic's working directory, so that the node runs only one backup, check or removal at a time. Dropping the
/// returned file releases the lock.
fn lock_work_dir(work_dir: &Path) -> Result<File, Fault> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(work_dir);
    created.and_then(|()| restic::lock_within(work_dir, LOCK_TIMEOUT)).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Fault::new(Cause::Busy, "the node runs another backup or check"),
        _ => cannot("lock the directory of restic")(error),
    })
}

/// Returns a function that turns an I/O error into a fault of the form "cannot `attempt`: why".
fn cannot(attempt: &str) -> impl Fn(io::Error) -> Fault {
    move |error| {
        let cause = if error.kind() == io::ErrorKind::StorageFull { Cause::DiskFull } else { Cause::Other };
        Fault::new(cause, format!("cannot {attempt}: {}", describe(&error)))
    }
}

/// The name of the directory for restic's cache and temporary files, inside the data directory.
pub const WORK_DIR: &str = "backup-cache";
/// How long a job waits for the lock on restic's working directory. A cancelled job usually releases the lock within this
/// time. Otherwise the leader orders the job again.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

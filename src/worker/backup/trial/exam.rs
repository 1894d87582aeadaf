//! Starts a twin, waits for its health check, loads its dump, counts its rows, and runs its test.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::scratch::{Scratch, check_room};
use super::twin::{Restored, Setting, Twin};
use super::{builtin, engine};
use crate::backup::command::{self, TaskCommand};
use crate::backup::context::Context;
use crate::backup::database;
use crate::data::capacity;
use crate::executor::health::one_line;
use crate::target::{Kind, Target};
use skep_base::sys::error::describe;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::census::Count;
use skep_base::types::workload::backup::order::Phase;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::trial::{Evidence, TwinOrder};
use skep_base::types::workload::backup::{Cause, Fault};

/// Fails with [`Cause::TwinFailed`] only if neither the node nor the original task explains the failure.
pub fn run(
    job: &Context<'_>,
    scratch: &Scratch,
    order: &TwinOrder,
    restored: &BTreeMap<Part, Restored<'_>>,
) -> Result<Evidence, Fault> {
    job.progress(Phase::Starting, 0, 0);
    // The other half of the processors stays with production.
    let nano_cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64 * 500_000_000;
    let setting = Setting { scratch, order, restored, memory_bytes: memory_bytes(job)?, nano_cpus };
    // The secrets and the image of a task that has ended may be deleted.
    let find_original = || {
        Target::find(order.task).map_err(|_| Fault::new(Cause::Interrupted, "the service's task has ended meanwhile"))
    };
    let started = match find_original()?.kind {
        Kind::Builtin => builtin::start(&setting),
        Kind::Engine { .. } => engine::start(&setting),
        Kind::Process(_) => Err(io::Error::other("it is a process")),
    };
    let twin = started.or_else(|error| {
        find_original()?;
        Err(Fault::new(Cause::Untestable, format!("a copy of its container cannot be created: {}", describe(&error))))
    })?;

    let mut directories = twin.directories();
    directories.push(scratch.dir.clone());
    let bounds = Bounds { directories, deadline: job.restic.deadline() };
    let exam = Exam { job, id: scratch.id, original: order.task, twin: &*twin, bounds };
    exam.run(&setting).or_else(|fault| {
        find_original()?;
        Err(fault)
    })
}

struct Exam<'a> {
    job: &'a Context<'a>,
    id: ObjectId,
    original: ObjectId,
    twin: &'a dyn Twin,
    bounds: Bounds,
}

/// The limits of disk and time at which a twin is stopped.
#[derive(Clone)]
struct Bounds {
    directories: Vec<PathBuf>,
    deadline: Instant,
}

impl Exam<'_> {
    fn run(&self, Setting { order, restored, .. }: &Setting<'_>) -> Result<Evidence, Fault> {
        let mut evidence = Evidence::default();
        let start_limit = order.start_limit_ms.map_or(START_PATIENCE, Duration::from_millis);
        let mut is_ready = self.await_health(order, start_limit)?;
        // Only the count of a recipe tells a server that runs its init scripts from one that is ready.
        let mut found = None;
        if let Some((_, script)) = &order.count {
            found = Some(self.repeat(start_limit, READY_PATIENCE, || self.count(script))?);
            is_ready = true;
        }

        if let Some((part, script)) = &order.load
            && let Some(dump) = restored.get(part)
        {
            self.job.progress(Phase::Loading, 0, 0);
            let patience = if order.count.is_some() || order.loads_by_recipe { READY_PATIENCE } else { start_limit };
            let load = || {
                // The test runs before each attempt, because the server may have refused the earlier ones.
                evidence.passes_without_dump = order.test.as_ref().is_some_and(|test| self.test(test).is_ok());
                self.load(script, &dump.path)
            };
            self.repeat(start_limit, patience, load).map_err(|fault| Fault { part: Some(part.clone()), ..fault })?;
            found = None;
            is_ready = true;
        }

        self.job.progress(Phase::Testing, 0, 0);
        if let Some((part, script)) = &order.count
            && let Some(census) = restored.get(part).and_then(|restored| restored.copy.census.as_ref())
        {
            let found = found.map_or_else(|| self.repeat(start_limit, READY_PATIENCE, || self.count(script)), Ok)?;
            if let Some(lack) = census.lack(&found) {
                let fault = Fault::new(Cause::TwinFailed, format!("the backup lacks {lack}")).with_hint(LACK_HINT);
                return Err(Fault { part: Some(part.clone()), ..fault });
            }
            evidence.counted = Some(found.totals());
        }
        match &order.test {
            Some(script) => {
                let patience = if is_ready { READY_PATIENCE } else { start_limit };
                self.repeat(start_limit, patience, || self.test(script))?;
            }
            None => self.check()?,
        }
        Ok(evidence)
    }

    /// Returns whether the twin has a health check, and passes it.
    ///
    /// A restore loads a dump only into a healthy task. Without a dump the count or the test decides, because a health
    /// check may need another service.
    fn await_health(&self, order: &TwinOrder, start_limit: Duration) -> Result<bool, Fault> {
        let is_needed = order.load.is_some();
        if !is_needed && order.count.is_some() {
            return Ok(false);
        }
        let Some(check) = self.twin.health_check() else { return Ok(false) };
        let own = check.start_period.saturating_add(check.interval.saturating_mul(check.retries));
        let patience = own.min(LONGEST_STEP).max(if is_needed { start_limit } else { START_PATIENCE.min(start_limit) });
        let probe = || self.start("health check", check.argv.clone(), check.timeout)?.finish();
        match self.repeat(patience, patience, probe) {
            Err(fault) if is_needed => Err(fault),
            result => Ok(result.is_ok()),
        }
    }

    fn count(&self, script: &str) -> Result<Count, Fault> {
        database::parse(&self.start("count", command::argv(script), LONGEST_STEP)?.output()?)
    }

    fn test(&self, script: &str) -> Result<(), Fault> {
        self.start("test", command::argv(script), LONGEST_STEP)?.finish()
    }

    fn load(&self, script: &str, dump: &Path) -> Result<(), Fault> {
        let command = self.start("load", command::argv(script), self.job.restic.time_limit())?;
        command::feed(self.job, command, |input| {
            let copied =
                File::open(dump).and_then(|file| io::copy(&mut io::BufReader::with_capacity(1 << 16, file), input));
            copied.map(drop).map_err(crate::backup::cannot("read the restored dump"))
        })
    }

    /// Starts a command in the twin. It is killed after `limit`, and at the twin's bounds.
    fn start(&self, role: &'static str, argv: Vec<String>, limit: Duration) -> Result<TaskCommand, Fault> {
        let command = TaskCommand::start(self.job, self.id, self.original, role, argv)?;
        let bounds = self.bounds.clone();
        let deadline = monotonic() + limit;
        command.stream.guard(move || {
            bounds.check().map_err(|fault| fault.message)?;
            if monotonic() < deadline { Ok(()) } else { Err("its time is over".to_owned()) }
        });
        Ok(command)
    }

    /// Repeats a step until it succeeds, because a server refuses connections while it starts. A step may fail to log
    /// in for `start_limit`, and may then fail otherwise for `patience`.
    fn repeat<T>(
        &self,
        start_limit: Duration,
        patience: Duration,
        mut step: impl FnMut() -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let began = monotonic();
        let mut refused_at = began;
        // A load that has failed halfway fails differently the next time, so the error before the last is kept too.
        let mut earlier = String::new();
        let mut last = String::new();
        loop {
            let fault = match step() {
                Ok(value) => return Ok(value),
                Err(fault) => fault,
            };
            let is_starting = fault.cause == Cause::NoLogin;
            if is_starting {
                refused_at = monotonic();
            }
            self.check()?;
            if fault.cause == Cause::Interrupted {
                return Err(fault);
            }
            if fault.message != last {
                earlier = std::mem::replace(&mut last, fault.message);
            }
            let waited = monotonic().since(began);
            let is_over = if is_starting { waited >= start_limit } else { monotonic().since(refused_at) >= patience };
            if is_over {
                let before = if earlier.is_empty() { earlier } else { format!("; before that, {earlier}") };
                return Err(failure(format!("in a copy of its service, {last}{before}")));
            }
            std::thread::sleep((waited / 4).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
        }
    }

    /// Fails if the twin cannot go on.
    fn check(&self) -> Result<(), Fault> {
        self.job.check()?;
        self.bounds.check()?;
        let running =
            Target::find_if_running(self.id).map_err(|error| Fault::new(Cause::Interrupted, error.to_string()))?;
        if self.twin.was_out_of_memory() {
            let why = "the copy of its service has run out of memory";
            return Err(Fault::new(Cause::OutOfMemory, why).with_hint(MEMORY_HINT));
        }
        if running.is_none() {
            let output = one_line(&String::from_utf8_lossy(&self.twin.last_output()));
            let colon = if output.is_empty() { "" } else { ": " };
            return Err(failure(format!("the copy of its service has exited{colon}{output}")));
        }
        Ok(())
    }
}

impl Bounds {
    fn check(&self) -> Result<(), Fault> {
        if monotonic() >= self.deadline {
            let fault = Fault::new(Cause::TimedOut, "the trial has not finished in time");
            return Err(fault.with_hint("`skep backup enable --time-limit` raises the limit"));
        }
        self.directories.iter().try_for_each(|dir| check_room(dir, 0))
    }
}

/// Returns the twin's limit of memory: that of backups, as far as the node can spare it.
fn memory_bytes(job: &Context<'_>) -> Result<u64, Fault> {
    let free_bytes = capacity::memory().map_or(u64::MAX, |memory| memory.free_bytes);
    if free_bytes < LEAST_FREE_BYTES {
        let why = format!("the node has only {} of memory free for a copy of its service", binary_size(free_bytes));
        return Err(Fault::new(Cause::OutOfMemory, why).with_hint(MEMORY_HINT));
    }
    Ok(job.restic.memory_bytes().min(free_bytes / 4 * 3))
}

fn failure(why: String) -> Fault {
    Fault::new(Cause::TwinFailed, why).with_hint(
        "mend the cause, also in any labels skep.backup.dump, .load and .test that the service has, and make a new backup; \
         skep.update.deadline gives the copy more time to start; if it cannot run without a network, set \
         skep.backup.test=off",
    )
}

const LACK_HINT: &str = "make and try a new backup, because a busy queue can mislead the count; if that fails too, check \
                         the labels skep.backup.dump and .load, if the service has them; if its dump is meant to lack \
                         that, set skep.backup.database=none";
const MEMORY_HINT: &str = "the copy gets free memory up to the service's limit and that of `skep backup enable --memory`; \
                           with the label skep.backup.test=off only the files are tried";
const LEAST_FREE_BYTES: u64 = 128 << 20;
/// How long a server may take to start, if the leader does not say.
const START_PATIENCE: Duration = Duration::from_secs(60);
/// The same for a server that has already answered. The `postgres` image restarts its server once.
const READY_PATIENCE: Duration = Duration::from_secs(10);
/// The longest wait for a health check, and the longest run of a test.
const LONGEST_STEP: Duration = Duration::from_secs(30 * 60);
const SHORTEST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

//! The start of a task that is a process, and the removal of its files. The loop waits for neither.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use mio::Token;

use super::container::LAUNCH_TIMEOUT;
use super::{Adoption, Context, Phase, Task, descriptors, listen_for_maps};
use crate::linux::budget::Claim;
use crate::linux::directories::Directories;
use crate::linux::pid_file::{self, Role};
use crate::linux::spawn::Loan;
use crate::oci::bundle::Bundle;
use crate::oci::job::DISK_FULL;
use crate::shim::layout::cannot_write;
use crate::shim::pending::{Outcome, QUIET_WAIT};
use crate::shim::prepare::{self, Child};
use crate::shim::protocol::ShimSettings;
use crate::shim::record::{Exit, Record};
use crate::shim::spec::ProcessSpec;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::{ContainerStatus, TaskState};
use skep_base::types::workload::details::TaskCause;

impl Task {
    /// The descriptors that a process may hold.
    pub fn claim_for(spec: &ProcessSpec, context: &Context) -> Option<Claim> {
        context.descriptors.claim(descriptors(spec.rotation.is_some(), spec.has_files(), spec.health_check.is_some()))
    }

    /// The caller must drop `loan` before it signals the task or waits for its events.
    pub fn start(
        id: ObjectId,
        outcome: Outcome,
        token: Token,
        settings: &ShimSettings,
        context: &mut Context,
        loan: &mut Option<Loan>,
    ) -> Self {
        let mut task = Self::new(id, token, context);
        if let Err(error) = task.fork(outcome, settings, context, loan) {
            task.reject(error.to_string(), context);
            task.save();
        }
        task
    }

    fn fork(
        &mut self,
        outcome: Outcome,
        settings: &ShimSettings,
        context: &mut Context,
        loan: &mut Option<Loan>,
    ) -> io::Result<()> {
        prepare::create_task_dir(&self.dir).map_err(|error| cannot_write("create the task's directory", &error))?;
        let (ready, claim) = outcome?;
        let open_maps = |record: &Record| {
            self.maps = listen_for_maps(self.id, self.token, record, &self.dir, &context.registry, &mut Vec::new())?;
            Ok(())
        };
        let (child, output) =
            prepare::start(&ready, &self.dir, &mut self.record, settings, &mut context.ports, loan, open_maps)?;
        match child {
            Child::Main(main) => {
                context.children.insert(main.pid, self.id);
                if let Err(error) = self.register(main.as_fd(), context) {
                    error!("cannot watch task {}: {error}", self.id);
                }
                self.record.status.process =
                    Some(ContainerStatus { pid: main.pid, container_id: String::new(), exit_code: 0 });
                self.phase = Phase::Active;
                self.spawning = Some(Box::new(main));
            }
            Child::Launcher(launcher) => {
                context.children.insert(launcher.pid, self.id);
                self.phase = Phase::Launching { launcher, kill_at: monotonic() + LAUNCH_TIMEOUT };
            }
        }
        self.record.set_state(TaskState::Starting, "starting", String::new());
        self.quiet_until = Some(monotonic() + QUIET_WAIT);
        self.output = output;
        self.claim = Some(claim);
        Ok(())
    }

    /// The launcher of a process with a keeper has ended.
    pub(super) fn on_job_launched(&mut self, exit: Exit, context: &mut Context) {
        self.phase = Phase::Exited;
        self.quiet_until = None;
        let error = Bundle(&self.dir).error();
        let has_started = error.is_none() && matches!(exit, Exit::Code(0) | Exit::Unknown);
        let main = if has_started { pid_file::read(&self.dir, Role::Kept) } else { None };
        let Some(main) = main else {
            if self.record.stop_cause.is_none() {
                let noun = if self.record.is_guarded { "task" } else { "job" };
                self.rejection = Some(error.unwrap_or_else(|| format!("cannot start the {noun}: {}", explain(exit))));
            }
            // The keeper may have left a process.
            self.adoption = Some(Adoption::default());
            return;
        };
        self.record.process = Some(main);
        self.record.exit = context.early_exits.remove(&main.pid);
        self.set_started(main.pid);
        self.save();
        self.watch(context);
    }

    /// Whether the status is about to change, and not worth a report.
    pub const fn is_quiet(&self) -> bool {
        self.quiet_until.is_some()
    }

    /// Looks whether the main process has executed its program.
    pub(super) fn watch_spawn(&mut self, now: Instant, context: &Context) {
        if self.quiet_until.take_if(|until| now >= *until).is_some() {
            self.record.set_state(
                TaskState::Starting,
                "waiting for its working directory or its program",
                TaskCause::Waiting,
            );
        }
        let Some((pid, outcome)) = self.spawning.as_mut().and_then(|it| Some((it.pid, it.outcome()?))) else { return };
        self.spawning = None;
        self.rejection = outcome.err().map(|error| error.to_string());
        if self.rejection.is_none() {
            self.record.process = pid_file::read(&self.dir, Role::Main);
            self.quiet_until = None;
            let phase = self.phase;
            if phase == Phase::Active {
                self.set_started(pid);
            }
            self.activate(context);
            // It may have had its stop signal meanwhile.
            self.phase = phase;
            self.save();
        }
    }

    /// Whether a thread still removes the directories of its secrets and volumes, which the task may have filled. It gets a
    /// limited time for that. The record names them until then, for the next shim.
    pub(super) fn awaits_removal(&mut self, now: Instant, context: &mut Context) -> bool {
        let directories = &mut self.record.directories;
        if self.removal.is_none() && (directories.files.is_some() || directories.volumes.is_some()) {
            self.guards.clear();
            let on_tmpfs = Directories { scratch: None, ..directories.clone() };
            // Without a thread, `release` removes them.
            let spawned = thread::spawn("cleanup", move || drop(on_tmpfs.remove()));
            self.removal = spawned.ok().map(|thread| (thread, now + REMOVAL_PATIENCE));
        }
        if let Some((thread, _)) = self.removal.take_if(|(thread, until)| thread.is_finished() || now >= *until) {
            context.cleanups.extend(Some(thread).filter(|thread| !thread.is_finished()));
            directories.files = None;
            directories.volumes = None;
        }
        self.removal.is_some()
    }
}

/// Why the launcher of a job has ended without a program, if it has left no error.
fn explain(exit: Exit) -> String {
    match exit {
        Exit::Code(code) if code == i32::from(DISK_FULL) => "the disk of the node's data directory is full".to_owned(),
        Exit::Signal(libc::SIGKILL) => {
            "its start was killed, or has hung, as on a file server that does not answer".to_owned()
        }
        Exit::Unknown => "the node's shim ended meanwhile".to_owned(),
        exit => format!("its keeper has failed: {exit}"),
    }
}

const REMOVAL_PATIENCE: Duration = Duration::from_secs(10);

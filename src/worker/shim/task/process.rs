//! The start of a task that is a process, and the removal of its files. The loop waits for neither.

use std::fs;
use std::os::fd::AsFd as _;
use std::time::Duration;

use mio::Token;

use super::{Context, Phase, Task, descriptors};
use crate::base::sys::thread;
use crate::base::sys::time::{Instant, monotonic};
use crate::base::types::ObjectId;
use crate::base::types::object::{ContainerStatus, TaskState};
use crate::base::types::workload::details::TaskCause;
use crate::worker::linux::budget::Claim;
use crate::worker::linux::directories::Directories;
use crate::worker::linux::pid_file::{self, Role};
use crate::worker::shim::layout::cannot_write;
use crate::worker::shim::pending::{Outcome, QUIET_WAIT};
use crate::worker::shim::prepare;
use crate::worker::shim::protocol::ShimSettings;
use crate::worker::shim::spec::ProcessSpec;

impl Task {
    /// The descriptors that a process may hold.
    pub fn claim_for(spec: &ProcessSpec, context: &Context) -> Option<Claim> {
        context.descriptors.claim(descriptors(spec.rotation.is_some(), spec.has_files(), spec.health_check.is_some()))
    }

    pub fn start(id: ObjectId, outcome: Outcome, token: Token, settings: &ShimSettings, context: &mut Context) -> Self {
        let mut task = Self::new(id, token, context);
        if let Err(error) = task.fork(outcome, settings, context) {
            task.reject(error, context);
            task.save();
        }
        task
    }

    fn fork(&mut self, outcome: Outcome, settings: &ShimSettings, context: &mut Context) -> Result<(), String> {
        fs::create_dir(&self.dir).map_err(|error| cannot_write("create the task's directory", &error))?;
        let (ready, claim) = outcome?;
        let (child, output) = prepare::start(&ready, &self.dir, &mut self.record, settings, &mut context.ports)?;
        context.children.insert(child.pid, self.id);
        self.register(child.as_fd(), context).unwrap_or_else(|error| error!("cannot watch task {}: {error}", self.id));
        self.record.status.process =
            Some(ContainerStatus { pid: child.pid, container_id: String::new(), exit_code: 0 });
        self.record.set_state(TaskState::Starting, "starting", String::new());
        (self.phase, self.quiet_until) = (Phase::Active, Some(monotonic() + QUIET_WAIT));
        (self.spawning, self.output, self.claim) = (Some(child), output, Some(claim));
        Ok(())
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
        (self.spawning, self.rejection) = (None, outcome.err());
        if self.rejection.is_none() {
            (self.record.process, self.quiet_until) = (pid_file::read(&self.dir, Role::Main), None);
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
            (directories.files, directories.volumes) = (None, None);
        }
        self.removal.is_some()
    }
}

const REMOVAL_PATIENCE: Duration = Duration::from_secs(10);

//! The life of one task in the shim, from its start or recovery to its terminal status.

use std::collections::BTreeMap;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::process::{Pid, PidfdFlags};

use super::keeper;
use super::layout::Layout;
use super::maps_socket::MapsSocket;
use super::output::Output;
use super::probe::{self, Probe};
use super::record::{Exit, Origin, Record, StopCause};
use crate::executor::health::{CheckFailure, Health, HealthCheck, LEFT_RUNNING, WAITING_FOR_HEALTH};
use crate::executor::stop::{SHORTEST_DRAIN, drain_limit, drain_pause, quiet_at};
use crate::linux::budget::{Claim, Pool};
use crate::linux::guard::Guard;
use crate::linux::pid_file::{self, Role};
use crate::linux::{cgroup, directories, freezer, procfs, spawn};
use crate::network::connections::ConnectionScanner;
use crate::network::departures::Departures;
use crate::network::ports::TaskPorts;
use crate::oci::bundle::helper_command;
use skep_base::sys::error::Context as _;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::ObjectId;
use skep_base::types::object::{ContainerStatus, Protocol, PublishMode, TaskState};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::wording::sentences::{self, STARTED};

mod container;
mod process;

/// What all tasks share.
#[derive(Debug)]
pub struct Context {
    pub layout: Layout,
    pub origin: Origin,
    pub registry: Registry,
    pub ports: TaskPorts,
    pub descriptors: Pool,
    /// The main processes and probes that the shim will reap.
    pub children: BTreeMap<i32, ObjectId>,
    /// Without a daemon nothing would replace an unhealthy task, so it is not stopped.
    pub has_daemon: bool,
    pub connections: ConnectionScanner,
    pub departures: Departures,
    /// Threads that delete scratch directories.
    pub cleanups: Vec<Thread>,
    /// Unknown children that ended while containers were launched. A container may be reaped before its runtime.
    pub early_exits: BTreeMap<i32, Exit>,
}

impl Context {
    /// Deletes a directory in the background, because it may be large.
    pub fn delete_later(&mut self, dir: &Path) {
        self.cleanups.retain(|thread| !thread.is_finished());
        let path = dir.to_owned();
        match thread::spawn_background("cleanup", move || directories::remove_tree(&path)) {
            Ok(thread) => self.cleanups.push(thread),
            Err(_) => directories::remove_tree(dir),
        }
    }

    /// Moves a directory of the shim to the trash, where the next shim finds what this one does not delete.
    pub fn discard(&mut self, dir: &Path, name: &str) {
        let trash = self.layout.trash();
        match fs::create_dir_all(&trash).and_then(|()| fs::rename(dir, trash.join(name))) {
            Ok(()) => self.delete_later(&trash.join(name)),
            // A rename may need space.
            Err(_) => self.delete_later(dir),
        }
    }
}

#[derive(Debug)]
pub struct Task {
    pub id: ObjectId,
    /// All of the task's descriptors are registered with this token.
    pub token: Token,
    pub record: Record,
    dir: PathBuf,
    phase: Phase,
    adoption: Option<Adoption>,
    output: Option<Output>,
    health: Option<Health>,
    probe: Option<Box<Probe>>,
    /// What the last failed probe printed.
    probe_error: String,
    guards: Vec<Guard>,
    /// The descriptors that the task may hold.
    claim: Option<Claim>,
    /// The last save has failed.
    is_unsaved: bool,
    /// While a container with its own network drains.
    scanner: Option<ConnectionScanner>,
    /// The parent of the main process of a job or an exclusive task.
    keeper: Option<procfs::ProcessId>,
    maps: Option<Box<MapsSocket>>,
    helpers_deadline: Option<Instant>,
    /// The main process, until it has executed its program. Its descriptor takes the place of a guard's.
    spawning: Option<Box<spawn::Spawning>>,
    /// Why it could not.
    rejection: Option<String>,
    quiet_until: Option<Instant>,
    next_kill_poll: Instant,
    /// Removes the directories on a tmpfs, and is awaited until that time.
    removal: Option<(Thread, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A container is being built, or the keeper of a job starts its program.
    Launching {
        launcher: procfs::ProcessId,
        kill_at: Instant,
    },
    Active,
    /// Out of the local proxy, and waiting for its connections to close.
    Draining {
        since: Instant,
        check_at: Instant,
    },
    /// It has had its stop signal, or with `None` also `SIGKILL`.
    Stopping {
        kill_at: Option<Instant>,
    },
    /// The main process has ended; descendants may be left.
    Exited,
    Ended,
}

/// A task whose main process is not a child of this shim.
#[derive(Debug, Default)]
struct Adoption {
    /// Readable when the process has ended. Without one the process is polled.
    pidfd: Option<OwnedFd>,
    /// Set if this shim has seen the process alive. Else the number may belong to another session by now.
    session: Option<i32>,
    /// Its descendants at the last signal. Once it has ended, nothing else may lead to them.
    descendants: Vec<procfs::ProcessId>,
}

impl Task {
    fn new(id: ObjectId, token: Token, context: &Context) -> Self {
        Self {
            id,
            token,
            record: Record::new(context.origin.clone()),
            dir: context.layout.task(id),
            phase: Phase::Ended,
            adoption: None,
            output: None,
            health: None,
            probe: None,
            probe_error: String::new(),
            guards: Vec::new(),
            claim: None,
            is_unsaved: false,
            scanner: None,
            keeper: None,
            maps: None,
            helpers_deadline: None,
            spawning: None,
            rejection: None,
            quiet_until: None,
            next_kill_poll: monotonic() + cgroup::KILL_POLL,
            removal: None,
        }
    }

    fn reject(&mut self, error: String, context: &mut Context) {
        self.release(context);
        self.output = None;
        self.record.status.process = None;
        self.record.status.ports.clear();
        self.record.set_state(TaskState::Rejected, "rejected", error);
    }

    fn set_started(&mut self, pid: i32) {
        self.record.status.process =
            Some(ContainerStatus { pid, container_id: self.record.container_id(), exit_code: 0 });
        match self.record.health_check {
            Some(_) => self.record.set_state(TaskState::Starting, WAITING_FOR_HEALTH, TaskCause::Waiting),
            None => self.record.set_state(TaskState::Running, STARTED, String::new()),
        }
    }

    /// A task that was stopped before it was started. Its record keeps a late request from starting it.
    pub fn never_started(id: ObjectId, cause: &StopCause, token: Token, context: &Context) -> Self {
        let mut task = Self::new(id, token, context);
        match cause.error() {
            Some(error) => task.record.set_state(TaskState::Failed, "failed", error),
            None => task.record.set_state(TaskState::Shutdown, "shutdown", String::new()),
        }
        // A failure shows in `save`.
        let _ = fs::create_dir(&task.dir);
        task.save();
        task
    }

    /// Takes over a task from its record.
    pub fn recover(id: ObjectId, token: Token, context: &mut Context, inherited: &mut Vec<OwnedFd>) -> Self {
        let mut task = Self::new(id, token, context);
        // A task has a record before it starts. Only a power cut loses that, so a missing record names no boot.
        task.record = Record::load(&task.dir).unwrap_or_else(|| Record::new(Origin::default()));
        if task.record.status.state.is_terminal() {
            return task;
        }
        task.phase = Phase::Exited;
        if task.record.origin.boot_id != context.origin.boot_id {
            task.record.exit.get_or_insert(Exit::Reboot);
            return task;
        }
        if task.record.origin != context.origin {
            (task.record.directories, task.record.cgroup) = Default::default();
            return task;
        }
        context.ports.hold(&task.record.status.ports);
        // A record of an older shim has no space yet. Without it, a save that fails is repeated.
        let _ = task.record.reserve_space(&task.dir);
        probe::kill_unmarked_leftover(&task.dir);
        let maps = listen_for_maps(id, token, &task.record, &task.dir, &context.registry, inherited);
        task.maps = maps.inspect_err(|error| warn!("task {id}: {error}")).ok().flatten();
        let has_launcher = task.record.container.is_some() || task.record.has_keeper;
        if task.record.process.is_none()
            && !has_launcher
            && let Some(process) = pid_file::read(&task.dir, Role::Main)
        {
            // The last shim was killed before it could save the start.
            task.record.process = Some(process);
            task.set_started(process.pid);
            task.save();
        }
        task.output = task.record.rotation.and_then(|rotation| {
            let opened = Output::open(&task.dir, rotation, task.record.journal.clone());
            opened.inspect_err(|error| warn!("task {id} has no output: {error}")).ok()
        });
        if has_launcher && task.record.process.is_none() {
            task.recover_launch(context);
        } else {
            task.watch(context);
        }
        task
    }

    /// Begins to watch the main process, if it is still there.
    fn watch(&mut self, context: &mut Context) {
        let id = self.id;
        if self.record.has_keeper {
            self.keeper = keeper::find(&self.dir);
        }
        match self.record.process.and_then(procfs::ProcessId::stat) {
            // A keeper or a child of crun may be its parent. The shim inherits it from them.
            Some(stat) if procfs::is_in_own_tree(stat.parent) => drop(context.children.insert(stat.id.pid, id)),
            Some(stat) => {
                // If the pid is reused right now, `advance` finds that the process is gone.
                let pidfd = Pid::from_raw(stat.id.pid)
                    .and_then(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()).ok());
                self.adoption = Some(Adoption { pidfd, session: Some(stat.id.pid), descendants: Vec::new() });
                debug!("adopted task {id}, pid {}", stat.id.pid);
            }
            None => {
                self.adoption = Some(Adoption::default());
                return;
            }
        }
        let Record { rotation, directories, health_check, .. } = &self.record;
        let count = descriptors(rotation.is_some(), directories.files.is_some(), health_check.is_some());
        self.claim = Some(context.descriptors.force(count + usize::from(self.adoption.is_some())));
        self.activate(context);
        if self.record.stop_cause.is_some() {
            self.begin_drain(monotonic());
        }
        self.stop_if_socket_is_lost(context);
    }

    fn activate(&mut self, context: &Context) {
        self.phase = Phase::Active;
        self.guards = self.record.directories.paths().map(Guard::new).collect();
        let is_running = self.record.status.state == TaskState::Running;
        self.health = self.record.health_check.as_ref().map(|(check, _)| Health::new(check, monotonic(), is_running));
        let pidfd = self.adoption.as_ref().and_then(|adoption| adoption.pidfd.as_ref());
        for descriptor in self.fifos().chain(pidfd.map(OwnedFd::as_fd)) {
            if let Err(error) = self.register(descriptor, context) {
                error!("cannot watch task {}: {error}", self.id);
            }
        }
    }

    fn register(&self, descriptor: BorrowedFd<'_>, context: &Context) -> io::Result<()> {
        context.registry.register(&mut SourceFd(&descriptor.as_raw_fd()), self.token, Interest::READABLE)
    }

    fn fifos(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.output.iter().flat_map(Output::fifos)
    }

    /// What must stay open while the shim executes a new binary.
    pub fn kept_descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let maps = self.maps.as_deref().map(MapsSocket::listener);
        self.fifos().chain(self.guards.iter().filter_map(Guard::descriptor)).chain(maps)
    }

    pub const fn has_maps(&self) -> bool {
        self.maps.is_some()
    }

    /// Whether only this shim knows how the task's process ended.
    pub const fn has_unsaved_exit(&self) -> bool {
        self.is_unsaved && self.record.exit.is_some()
    }

    /// Repeats what has failed. To be called about once a second.
    pub fn maintain(&mut self) {
        for guard in &mut self.guards {
            guard.maintain();
        }
        if matches!(self.phase, Phase::Draining { .. } | Phase::Stopping { .. } | Phase::Exited) {
            // A backup may have frozen it after the order to stop.
            Layout::current().freezer().release(self.id);
        }
        self.kill_if_unguarded();
        if self.is_unsaved {
            self.save();
        }
    }

    /// Nothing else would stop an exclusive task whose guard has died. A guard ends by itself only after the main process.
    fn kill_if_unguarded(&mut self) {
        let may_run = matches!(self.phase, Phase::Active | Phase::Draining { .. } | Phase::Stopping { .. });
        if self.record.is_guarded
            && may_run
            && !self.keeper.is_some_and(procfs::ProcessId::is_alive)
            && self.record.process.is_some_and(procfs::ProcessId::is_alive)
        {
            self.record.stop_cause.get_or_insert(StopCause::GuardLost);
            self.signal(libc::SIGKILL);
            self.phase = Phase::Stopping { kill_at: None };
        }
    }

    /// Looks for new kills for memory, if that is due. Returns whether the status has changed.
    ///
    /// The count is not saved, because the record has room for only a few saves.
    pub fn poll_memory_kills(&mut self, now: Instant) -> bool {
        if now < self.next_kill_poll || self.phase != Phase::Active || self.record.status.state != TaskState::Running {
            return false;
        }
        self.next_kill_poll = now + cgroup::KILL_POLL;
        self.record.status.note_memory_kills(self.record.cgroup.memory_kills())
    }

    pub fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Whether the task waits for [`Self::finish`].
    pub fn has_exited(&self) -> bool {
        self.phase == Phase::Exited
    }

    /// For a task that another shim started: its session, if that is known.
    pub fn adopted_session(&self) -> Option<Option<i32>> {
        self.adoption.as_ref().map(|adoption| adoption.session)
    }

    /// For a task that another shim started: the descendants that it is known to have left.
    pub fn adopted_descendants(&self) -> impl Iterator<Item = i32> {
        let descendants = self.adoption.iter().flat_map(|adoption| &adoption.descendants);
        descendants.filter(|process| process.is_alive()).map(|process| process.pid)
    }

    /// Whether the local proxy may send connections to the task.
    pub fn takes_traffic(&self) -> bool {
        self.phase == Phase::Active && !self.is_unhealthy() && !self.record.is_left_unhealthy()
    }

    fn is_unhealthy(&self) -> bool {
        self.health
            .as_ref()
            .zip(self.record.health_check.as_ref())
            .is_some_and(|(health, (check, _))| health.is_unhealthy(check))
    }

    /// When [`Self::advance`] has work, if no descriptor becomes ready before.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let next_probe = self.health.as_ref().map(|health| health.next_probe);
        let phase = match self.phase {
            Phase::Launching { .. } => Some(now + ADOPTION_POLL),
            Phase::Active => self.probe.as_ref().map(|probe| probe.deadline).or(next_probe),
            Phase::Draining { check_at, .. } => Some(check_at),
            Phase::Stopping { kill_at } => kill_at,
            Phase::Exited | Phase::Ended => return None,
        };
        let poll = self.adoption.as_ref().filter(|adoption| adoption.pidfd.is_none()).map(|_| now + ADOPTION_POLL);
        let maps = if self.is_launching() { None } else { self.maps.as_ref().and_then(|maps| maps.deadline(now)) };
        [phase, poll, maps, self.quiet_until, self.output.as_ref().and_then(Output::deadline)]
            .into_iter()
            .flatten()
            .min()
    }

    pub fn set_readable(&mut self) {
        if let Some(maps) = &mut self.maps {
            maps.set_readable();
        }
        // The FIFOs are registered only once the main process has executed its program.
        if self.spawning.is_none()
            && let Some(output) = &mut self.output
        {
            output.set_readable();
        }
    }

    /// Does all that is due.
    pub fn advance(&mut self, now: Instant, context: &mut Context) {
        if matches!(self.phase, Phase::Exited | Phase::Ended) {
            return;
        }
        self.watch_spawn(now, context);
        if let Some(output) = &mut self.output {
            output.pump(now);
        }
        // Until the launch is over, the main process is not known.
        if !self.is_launching()
            && let Some(maps) = &mut self.maps
        {
            let main = self.record.status.process.as_ref().map(|process| process.pid);
            let roots: Vec<i32> = main.into_iter().chain(self.probe.as_ref().map(|probe| probe.pid)).collect();
            maps.advance(now, &roots);
        }
        if self.adoption.is_some() && !self.record.process.is_some_and(procfs::ProcessId::is_alive) {
            return self.on_exit(Exit::Unknown, context);
        }
        match self.phase {
            Phase::Launching { launcher, kill_at } => self.watch_launcher(launcher, kill_at, now, context),
            Phase::Active => self.check_health(now, context),
            Phase::Draining { since, check_at } if now >= check_at => {
                let is_requested = self.record.stop_cause == Some(StopCause::Requested);
                let quiet_at = quiet_at(since, self.shortest_drain(), context.departures.dropped_at(self.id));
                let until = quiet_at.max(since + drain_limit(self.record.drain_limit_ms, is_requested));
                if now >= until || now >= quiet_at && self.poll_drained(quiet_at, now, context) {
                    self.send_stop_signal(now);
                } else {
                    self.phase = Phase::Draining { since, check_at: until.min(now + drain_pause(now.since(since))) };
                }
            }
            Phase::Stopping { kill_at: Some(kill_at) } if now >= kill_at => {
                self.signal(libc::SIGKILL);
                self.phase = Phase::Stopping { kill_at: None };
            }
            _ => {}
        }
    }

    pub fn stop(&mut self, cause: StopCause, now: Instant, context: &mut Context) {
        if let Phase::Launching { kill_at, .. } = &mut self.phase
            && self.record.stop_cause.is_none()
        {
            *kill_at = now + container::LAUNCH_STOP_TIMEOUT;
            self.record.stop_cause = Some(cause);
            return self.save();
        }
        if cause == StopCause::ShimStopped {
            // Shortens a drain that has begun. The service manager would kill the task before its stop signal.
            self.record.drain_limit_ms = None;
        }
        if self.phase != Phase::Active {
            return;
        }
        if self.record.status.state == TaskState::Running
            && let Some(error) = cause.error()
        {
            // Takes the task out of the other nodes' proxies.
            self.record.set_state(TaskState::Running, "stopping", error);
        }
        self.record.stop_cause = Some(cause);
        self.cancel_probe(context);
        context.layout.freezer().release(self.id);
        self.begin_drain(now);
        if matches!(self.phase, Phase::Draining { .. }) {
            self.save();
        }
    }

    /// How long the other nodes are given to drop the task, unless they confirm that sooner.
    fn shortest_drain(&self) -> Duration {
        let is_proxied = || self.record.status.ports.iter().any(|port| port.publish_mode == PublishMode::Ingress);
        match &self.record.container {
            Some(container) => Duration::from_millis(container.drain_ms),
            None if is_proxied() => SHORTEST_DRAIN,
            None => Duration::ZERO,
        }
    }

    /// A drain that an earlier shim has not finished begins again.
    fn begin_drain(&mut self, now: Instant) {
        let drain = self.shortest_drain();
        let is_running = self.record.status.state == TaskState::Running;
        if is_running && !drain.is_zero() && self.record.signalled_ms.is_none() {
            let check_at = now + if drain > SHORTEST_DRAIN { drain_pause(Duration::ZERO) } else { drain };
            self.scanner = self.own_scanner();
            self.phase = Phase::Draining { since: now, check_at };
        } else {
            self.send_stop_signal(now);
        }
    }

    fn poll_drained(&mut self, since: Instant, now: Instant, context: &mut Context) -> bool {
        match &mut self.scanner {
            Some(scanner) => scanner.poll_all_closed(since, now),
            None => context.connections.poll_closed(&self.tcp_ports(), since, now),
        }
    }

    fn tcp_ports(&self) -> Vec<u16> {
        let ports = self.record.status.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
        ports.filter_map(|port| port.published_port.try_into().ok()).collect()
    }

    /// Sends the signal unless an earlier shim did, and waits for the rest of the grace period.
    fn send_stop_signal(&mut self, now: Instant) {
        let is_signalled = self.record.signalled_ms.is_some();
        let grace = self.record.on_signalled(procfs::uptime_ms());
        if !is_signalled {
            self.signal(self.record.stop_signal);
            self.save();
        }
        self.phase = Phase::Stopping { kill_at: Some(now + grace) };
    }

    fn signal(&mut self, signal: i32) {
        // The pid of a child cannot be reused before the shim reaps it.
        let is_same_process = self.adoption.is_none() || self.record.process.is_some_and(procfs::ProcessId::is_alive);
        if is_same_process && let Some(process) = self.record.status.process.as_ref() {
            if let Some(adoption) = &mut self.adoption {
                adoption.descendants = procfs::descendants(process.pid);
            }
            spawn::kill(process.pid, signal);
        }
    }

    /// The main process or the probe was reaped.
    pub fn on_child_exit(&mut self, pid: i32, exit: Exit, now: Instant, context: &mut Context) {
        if self.is_launching() {
            return self.on_launched(exit, context);
        }
        self.watch_spawn(now, context);
        let Some(mut probe) = self.probe.take_if(|probe| probe.pid == pid) else { return self.on_exit(exit, context) };
        let result = if exit == Exit::Code(0) { Ok(()) } else { Err(probe.failure(&exit.to_string())) };
        self.on_probe_result(result, now.since(probe.started), now, context);
    }

    fn on_exit(&mut self, exit: Exit, context: &mut Context) {
        self.record.exit = Some(exit);
        self.phase = Phase::Exited;
        self.cancel_probe(context);
    }

    /// Ends the task, once its descendants are gone. To be repeated until it has ended.
    pub fn finish(&mut self, now: Instant, context: &mut Context) {
        if self.awaits_removal(now, context) {
            return;
        }
        self.spawning = None;
        self.quiet_until = None;
        if let Some(mut output) = self.output.take() {
            output.drain();
        }
        let was_out_of_memory = self.record.cgroup.was_out_of_memory();
        let rejection = self.record.container.as_mut().map_or(&mut self.rejection, |it| &mut it.rejection).take();
        // The shim itself sees only a signal, or a start that has failed.
        let has_lost_permit = self.record.is_guarded && keeper::exit(&self.dir) == Some(Exit::PermitEnded);
        if !has_lost_permit && let Some(error) = rejection {
            self.reject(error + if was_out_of_memory { "; its memory limit is too low" } else { "" }, context);
        } else {
            super::volumes::note_files(&self.record, &self.dir);
            self.release(context);
            let seen = self.record.exit.filter(|exit| *exit != Exit::Unknown && !has_lost_permit);
            let exit = seen.or_else(|| keeper::exit(&self.dir)).unwrap_or(Exit::Unknown);
            self.record.set_ended(exit, was_out_of_memory);
        }
        self.phase = Phase::Ended;
        self.adoption = None;
        self.health = None;
        self.save();
    }

    fn release(&mut self, context: &mut Context) {
        context.ports.release(&self.record.status.ports, monotonic());
        self.record.health_check = None;
        self.claim = None;
        self.scanner = None;
        self.maps = None;
        self.guards.clear();
        if self.record.is_guarded {
            // A guard that was not killed has deleted its socket.
            let _ = fs::remove_file(context.layout.guard(self.id));
        }
        Record::delete_environment(&self.dir);
        std::mem::take(&mut self.record.cgroup).remove();
        if let Some(scratch) = std::mem::take(&mut self.record.directories).remove() {
            context.delete_later(&scratch);
        }
        self.release_container(context);
    }

    /// Writes what is only in memory, before the shim executes a new binary.
    pub fn checkpoint(&mut self) {
        if let Some(output) = &mut self.output {
            output.drain();
        }
        if self.has_exited()
            || self.is_unsaved
            || self.record.is_left_unhealthy()
            || self.record.status.memory_kills() > 0
        {
            self.save();
        }
    }

    pub fn save(&mut self) {
        let saved = self.record.save(&self.dir);
        match (std::mem::replace(&mut self.is_unsaved, saved.is_err()), saved) {
            (false, Err(error)) => warn!("cannot write the record of task {}, and will retry: {error}", self.id),
            // Space that stays is freed with the task's directory.
            (_, Ok(())) if self.has_ended() => drop(Record::release_space(&self.dir)),
            _ => {}
        }
    }

    fn check_health(&mut self, now: Instant, context: &mut Context) {
        if let Some(probe) = &mut self.probe {
            probe.read();
            if now >= probe.deadline {
                let output = probe.failure("no output").text().to_owned();
                let duration = now.since(probe.started);
                self.cancel_probe(context);
                let failure = CheckFailure::Explained(format!("the health check timed out: {output}"));
                self.on_probe_result(Err(failure), duration, now, context);
            }
        } else if let Some(health) = self.health.as_mut().filter(|health| now >= health.next_probe) {
            if context.layout.freezer().is_paused(self.id) {
                health.next_probe = now + freezer::PROBE_RETRY;
            } else if let Err(error) = self.start_probe(now, context) {
                self.on_probe_result(Err(CheckFailure::Explained(error.to_string())), Duration::ZERO, now, context);
            }
        }
        if context.has_daemon && self.is_unhealthy() && !self.record.keeps_unhealthy {
            self.stop(StopCause::Unhealthy(self.probe_error.clone()), now, context);
        }
    }

    fn start_probe(&mut self, now: Instant, context: &mut Context) -> io::Result<()> {
        let Some((check, environment)) = &self.record.health_check else { return Ok(()) };
        let (check, cgroup) = match self.record.container {
            // The runtime puts the probe into the cgroup, and does not count against its limits itself.
            Some(_) => (&HealthCheck { argv: helper_command(&["probe"]), ..check.clone() }, &Default::default()),
            None => (check, &self.record.cgroup),
        };
        let probe = Probe::start(check, environment, cgroup, &self.dir, now, |pipe| self.register(pipe, context))?;
        context.children.insert(probe.pid, self.id);
        self.probe = Some(Box::new(probe));
        Ok(())
    }

    /// Kills the probe. Its descendants then become children of the shim, which kills them too.
    fn cancel_probe(&mut self, context: &mut Context) {
        if let Some(probe) = self.probe.take() {
            context.children.remove(&probe.pid);
            spawn::kill(probe.pid, libc::SIGKILL);
        }
    }

    fn on_probe_result(
        &mut self,
        result: Result<(), CheckFailure>,
        duration: Duration,
        now: Instant,
        context: &Context,
    ) {
        let (Some(health), Some((check, _))) = (&mut self.health, &self.record.health_check) else { return };
        let earliest = now + if self.record.container.is_some() { container::PROBE_PAUSE } else { PROBE_PAUSE };
        if result.is_err() && context.layout.freezer().excuses(duration) {
            health.next_probe = now + freezer::PROBE_RETRY;
            return;
        }
        if let Err(error) = result {
            health.on_failure(check, now);
            health.next_probe = health.next_probe.max(earliest);
            // Not saved: the next shim probes again.
            if self.record.keeps_unhealthy && health.is_unhealthy(check) {
                if !self.record.is_left_unhealthy() {
                    self.record.set_state(self.record.status.state, LEFT_RUNNING, sentences::unhealthy(error.text()));
                }
            } else if let Some(message) = health.starting_message(now, self.record.message(), &error) {
                self.record.set_state(TaskState::Starting, &message, TaskCause::Waiting);
            }
            error.text().clone_into(&mut self.probe_error);
            return;
        }
        health.on_success(check, now);
        health.next_probe = health.next_probe.max(earliest);
        if self.record.status.state == TaskState::Starting {
            self.record.set_state(TaskState::Running, STARTED, String::new());
            self.save();
        } else if self.record.is_left_unhealthy() {
            // Not saved, because the record has room for a few saves, and health may change any number of times.
            self.record.set_state(TaskState::Running, STARTED, String::new());
        }
    }
}

/// Opens the socket for maps of the task in `dir`, if its record has a directory for one.
fn listen_for_maps(
    id: ObjectId,
    token: Token,
    record: &Record,
    dir: &Path,
    registry: &Registry,
    inherited: &mut Vec<OwnedFd>,
) -> io::Result<Option<Box<MapsSocket>>> {
    let Some(maps_dir) = &record.directories.maps else { return Ok(None) };
    let socket = MapsSocket::open(id, dir, maps_dir, inherited).context("cannot open its socket for maps")?;
    registry.register(&mut SourceFd(&socket.listener().as_raw_fd()), token, Interest::READABLE)?;
    Ok(Some(Box::new(socket)))
}

/// The most descriptors that a task holds: two FIFOs and a log file, a lock for each directory, and a probe's two pipes.
fn descriptors(has_log: bool, has_files: bool, has_health_check: bool) -> usize {
    3 * usize::from(has_log) + 1 + usize::from(has_files) + 2 * usize::from(has_health_check)
}

/// The least time between two probes of a process. The fork counts against no limit of the task.
const PROBE_PAUSE: Duration = Duration::from_millis(20);
const ADOPTION_POLL: Duration = Duration::from_millis(250);

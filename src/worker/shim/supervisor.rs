//! All tasks of a shim: their timers, their exits, and the processes that they leave behind.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

use mio::{Registry, Token};
use rustix::process::{Pid, Signal, WaitOptions};

use super::layout::Layout;
use super::pending::Pending;
use super::process_ports::ProcessPorts;
use super::protocol::ShimSettings;
use super::record::{Exit, Origin, StopCause};
use super::spec::{ContainerSpec, ProcessSpec};
use super::task::{Context, Task};
use super::{prepare, probe};
use crate::executor::status::Status;
use crate::https::child;
use crate::linux::budget::Pool;
use crate::linux::{directories, procfs, spawn};
use crate::network::connections::ConnectionScanner;
use crate::network::departures::Departures;
use crate::network::firewall::ProcessPort;
use crate::network::ports::TaskPorts;
use crate::network::tunnel;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::{ObjectId, Timestamp};

/// Lower tokens belong to the server.
const PENDING: Token = Token(7);
const FIRST_TASK_TOKEN: usize = 8;

#[derive(Debug)]
pub struct Supervisor {
    context: Context,
    pending: Pending,
    process_ports: ProcessPorts,
    tasks: BTreeMap<ObjectId, Entry>,
    tokens: BTreeMap<Token, ObjectId>,
    next_token: usize,
    timers: BTreeSet<(Instant, ObjectId)>,
    /// Tasks that have not ended.
    live: BTreeSet<ObjectId>,
    /// Containers that are being built.
    launching: BTreeSet<ObjectId>,
    /// Tasks that wait for their descendants to end.
    exited: BTreeSet<ObjectId>,
    /// Tasks whose status the daemon has not been sent.
    changed: BTreeSet<ObjectId>,
    /// Live tasks that must get no traffic.
    excluded: BTreeSet<ObjectId>,
    /// Processes that were killed and are still there, each with the time of the first signal.
    leftovers: BTreeMap<i32, Instant>,
    sweep_at: Option<Instant>,
    /// Until then statuses are collected, as long as more processes are about to start.
    report_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    /// Boxed, because a map keeps a third of its places empty, and each fork pays for every page of the heap.
    task: Box<Task>,
    timer: Option<Instant>,
    /// Since when its end has waited for leftover processes.
    held_since: Option<Instant>,
}

impl Supervisor {
    /// Takes over the tasks that have a record.
    pub fn recover(
        layout: Layout,
        registry: Registry,
        descriptors: Pool,
        departures: Departures,
        inherited: &mut Vec<OwnedFd>,
    ) -> io::Result<Self> {
        let ids = layout.task_ids()?;
        probe::kill_leftovers(ids.iter().map(|id| layout.task(*id)));
        let trash = std::fs::read_dir(layout.trash()).into_iter().flatten().flatten();
        let mut context = Context {
            early_exits: BTreeMap::new(),
            origin: Origin::of(&layout.root)?,
            layout,
            registry,
            ports: TaskPorts::default(),
            descriptors,
            children: BTreeMap::new(),
            has_daemon: false,
            connections: ConnectionScanner::default(),
            departures,
            cleanups: Vec::new(),
        };
        for entry in trash {
            context.delete_later(&entry.path());
        }
        let mut supervisor = Self {
            pending: Pending::new(&context.registry, PENDING)?,
            process_ports: ProcessPorts::default(),
            launching: BTreeSet::new(),
            context,
            tasks: BTreeMap::new(),
            tokens: BTreeMap::new(),
            next_token: FIRST_TASK_TOKEN,
            timers: BTreeSet::new(),
            live: BTreeSet::new(),
            exited: BTreeSet::new(),
            changed: BTreeSet::new(),
            excluded: BTreeSet::new(),
            leftovers: BTreeMap::new(),
            sweep_at: Some(monotonic()),
            report_at: None,
        };
        for id in ids {
            supervisor.insert(id, |token, context| Task::recover(id, token, context, inherited));
        }
        // A power cut may have left the socket of a guard, and not the record of its task.
        let layout = &supervisor.context.layout;
        for id in &layout.guarded_tasks().unwrap_or_default() - &supervisor.live {
            let _ = std::fs::remove_file(layout.guard(id));
        }
        supervisor.reap();
        Ok(supervisor)
    }

    pub fn start(&mut self, spec: ProcessSpec, settings: &ShimSettings) {
        let is_restart = |entry: &Entry| {
            let status = &entry.task.record.status;
            spec.restart.as_ref().is_some_and(|restart| restart.follows(status.state, Timestamp(status.time_ms)))
        };
        if self.tasks.get(&spec.id).is_some_and(|entry| !is_restart(entry)) {
            // The daemon may repeat a request, and waits for an answer.
            self.changed.insert(spec.id);
        } else if !self.pending.contains(spec.id) {
            let claim = Task::claim_for(&spec, &self.context);
            let clearance = self.process_ports.reserve(&spec, settings, &mut self.context.ports);
            self.pending.begin(spec, claim, clearance, settings.grants_permits);
        }
    }

    /// Starts the processes that no longer wait: the first in any case, and the others until the time `until`.
    pub fn start_ready(&mut self, settings: &ShimSettings, until: Instant) {
        // The shim prepares the next task while a child takes its first steps on another processor.
        let mut loan = None;
        while let Some((id, mut outcome)) = self.pending.take_outcome() {
            let reserved_ports = self.process_ports.release(id, &mut self.context.ports);
            if let Ok((ready, _)) = &mut outcome {
                ready.reserved_ports = reserved_ports;
            }
            // A task that is known and pending is one that restarts.
            self.forget_ended(id);
            self.insert(id, |token, context| Task::start(id, outcome, token, settings, context, &mut loan));
            if monotonic() >= until {
                break;
            }
        }
    }

    pub const fn pending(&self) -> &Pending {
        &self.pending
    }

    /// Forgets the processes that still wait. Returns whether there were any.
    pub fn forget_pending(&mut self) -> bool {
        !self.pending.forget_all().is_empty()
    }

    pub fn start_container(&mut self, spec: &ContainerSpec) {
        if spec.is_restart {
            self.forget_ended(spec.plan.task);
        }
        self.changed.insert(spec.plan.task);
        self.insert(spec.plan.task, |token, context| Task::start_container(spec, token, context));
    }

    pub fn stop(&mut self, id: ObjectId, cause: StopCause) {
        self.pending.forget(id);
        // If the stop has withdrawn a restart, the daemon waits for a status.
        self.changed.insert(id);
        self.insert(id, |token, context| Task::never_started(id, &cause, token, context));
        self.update(id, |task, now, context| task.stop(cause, now, context));
    }

    pub fn remove(&mut self, id: ObjectId) {
        self.pending.forget(id);
        self.update(id, |task, now, context| {
            if !std::mem::replace(&mut task.record.is_removed, true) && !task.has_ended() {
                task.save();
            }
            task.stop(StopCause::Requested, now, context);
        });
    }

    pub fn stop_all(&mut self) {
        for id in self.live.clone().into_iter().chain(self.pending.forget_all()) {
            self.stop(id, StopCause::ShimStopped);
        }
    }

    pub fn remove_all(&mut self) {
        self.forget_pending();
        for id in self.tasks.keys().copied().collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    pub fn set_has_daemon(&mut self, has_daemon: bool) {
        self.context.has_daemon = has_daemon;
        for id in self.excluded.clone() {
            self.update(id, |_, _, _| {});
        }
    }

    pub fn on_ready(&mut self, token: Token) {
        if let Some(&id) = self.tokens.get(&token) {
            self.update(id, |task, _, _| task.set_readable());
        }
    }

    /// Collects the children that have ended. Other threads wait for the programs that they run.
    pub fn reap(&mut self) {
        let options = WaitOptions::NOHANG | WaitOptions::from_bits_retain(libc::__WNOTHREAD.cast_unsigned());
        while let Ok(Some((pid, status))) = rustix::process::wait(options) {
            let pid = pid.as_raw_nonzero().get();
            let exit = status.exit_status().map(Exit::Code).or(status.terminating_signal().map(Exit::Signal));
            if let Some(id) = self.context.children.remove(&pid) {
                self.update(id, |task, now, context| {
                    task.on_child_exit(pid, exit.unwrap_or(Exit::Unknown), now, context)
                });
            } else {
                self.context.early_exits.extend(exit.map(|exit| (pid, exit)));
            }
            self.sweep_at = Some(monotonic());
        }
        if self.launching.is_empty() {
            self.context.early_exits.clear();
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.timers
            .first()
            .map(|(time, _)| *time)
            .into_iter()
            .chain(self.sweep_at)
            .chain(self.report_at)
            .chain(self.pending.has_outcome().then(monotonic))
            .min()
    }

    /// Gives each task that is due one turn.
    pub fn on_time(&mut self) {
        let now = monotonic();
        self.report_at.take_if(|time| *time <= now);
        let due: Vec<ObjectId> = self.timers.iter().take_while(|(time, _)| *time <= now).map(|(_, id)| *id).collect();
        for id in due {
            self.update(id, |_, _, _| {});
        }
        if self.sweep_at.is_some_and(|time| time <= now) {
            self.sweep(now);
        }
    }

    /// Processes and containers share the ports.
    pub const fn ports(&mut self) -> &mut TaskPorts {
        &mut self.context.ports
    }

    /// Returns the task ports of all processes, unless they are those of the last call.
    pub fn take_process_ports(&mut self) -> Option<BTreeSet<ProcessPort>> {
        self.process_ports.release_forgotten(&self.pending, &mut self.context.ports);
        self.process_ports.take_changed()
    }

    pub fn serves_maps(&self) -> bool {
        self.tasks.values().any(|entry| entry.task.has_maps())
    }

    pub fn is_idle(&self) -> bool {
        self.live.is_empty()
    }

    /// Whether an exit code would be lost with this shim.
    pub fn has_unsaved_exits(&self) -> bool {
        self.tasks.values().any(|entry| entry.task.has_unsaved_exit())
    }

    /// To be called about once a second.
    pub fn maintain(&mut self) {
        let now = monotonic();
        for (id, entry) in &mut self.tasks {
            entry.task.maintain();
            if entry.task.poll_memory_kills(now) {
                self.changed.insert(*id);
            }
        }
    }

    pub const fn excluded(&self) -> &BTreeSet<ObjectId> {
        &self.excluded
    }

    /// Returns the tasks that have ended, and those that are [excluded](Self::excluded).
    pub fn failed(&self) -> BTreeSet<ObjectId> {
        self.tasks.keys().filter(|id| !self.live.contains(id)).chain(&self.excluded).copied().collect()
    }

    /// The status of every task. Nothing counts as changed afterwards.
    pub fn take_all(&mut self) -> BTreeMap<ObjectId, Status> {
        self.changed.clear();
        self.tasks.iter().map(|(id, entry)| (*id, entry.task.record.status.clone())).collect()
    }

    pub fn take_changed(&mut self) -> Vec<(ObjectId, Status)> {
        if self.pending.is_empty() {
            self.report_at = None;
        } else if self.report_at.is_some() {
            return Vec::new();
        } else if !self.changed.is_empty() {
            self.report_at = Some(monotonic() + REPORT_PAUSE);
        }
        let changed = std::mem::take(&mut self.changed).into_iter();
        let tasks = changed.filter_map(|id| Some(&self.tasks.get(&id)?.task)).filter(|task| !task.is_quiet());
        tasks.map(|task| (task.id, task.record.status.clone())).chain(self.pending.take_waits(monotonic())).collect()
    }

    /// Completes the work that would be lost when the process exits or executes a new binary.
    pub fn checkpoint(&mut self) {
        for entry in self.tasks.values_mut() {
            entry.task.checkpoint();
        }
        let deadline = monotonic() + CLEANUP_PATIENCE;
        for thread in self.context.cleanups.drain(..) {
            thread.join(deadline.since(monotonic()));
        }
    }

    pub fn kept_descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.tasks.values().flat_map(|entry| entry.task.kept_descriptors())
    }

    /// Makes room for another run of a task that has ended.
    fn forget_ended(&mut self, id: ObjectId) {
        if let Some(entry) = self.tasks.get(&id).filter(|entry| entry.task.has_ended()) {
            self.tokens.remove(&entry.task.token);
            self.tasks.remove(&id);
            prepare::clear_run(&self.context.layout.task(id));
        }
    }

    /// Adds a task unless it is known.
    fn insert(&mut self, id: ObjectId, create: impl FnOnce(Token, &mut Context) -> Task) {
        if !self.tasks.contains_key(&id) {
            self.changed.insert(id);
            let token = Token(self.next_token);
            self.next_token += 1;
            self.tokens.insert(token, id);
            let task = Box::new(create(token, &mut self.context));
            self.tasks.insert(id, Entry { task, timer: None, held_since: None });
            self.update(id, |_, _, _| {});
        }
    }

    /// Changes a task, lets it do what is due, and brings the indexes up to date.
    fn update(&mut self, id: ObjectId, change: impl FnOnce(&mut Task, Instant, &mut Context)) {
        let Some(Entry { task, timer, .. }) = self.tasks.get_mut(&id) else { return };
        let now = monotonic();
        let time_ms = task.record.status.time_ms;
        change(task, now, &mut self.context);
        task.advance(now, &mut self.context);
        if task.record.status.time_ms != time_ms {
            self.changed.insert(id);
        }
        if let Some(time) = std::mem::replace(timer, task.deadline(now)) {
            self.timers.remove(&(time, id));
        }
        self.timers.extend(timer.map(|time| (time, id)));
        if task.has_exited() && !self.exited.contains(&id) {
            self.sweep_at = Some(now);
        }
        let mark = |set: &mut BTreeSet<ObjectId>, is_member| if is_member { set.insert(id) } else { set.remove(&id) };
        self.process_ports.note(id, &task.record, task.has_ended());
        mark(&mut self.live, !task.has_ended());
        mark(&mut self.launching, task.is_launching());
        mark(&mut self.exited, task.has_exited());
        mark(&mut self.excluded, !task.has_ended() && !task.takes_traffic());
        if task.has_ended() && task.record.is_removed {
            self.tokens.remove(&task.token);
            self.changed.remove(&id);
            self.tasks.remove(&id);
            let dir = self.context.layout.task(id);
            // A container's directory holds its anonymous volumes.
            if self.context.layout.is_container(id) {
                self.context.discard(&dir, &id.to_string())
            } else {
                directories::remove_tree(&dir)
            }
        }
    }

    /// Kills what ended tasks and probes have left behind, and finishes the tasks once nothing is left.
    fn sweep(&mut self, now: Instant) {
        let mut finished = self.exited.clone();
        finished.retain(|id| self.tasks.get_mut(id).is_some_and(|entry| !entry.task.poll_helpers(now)));
        let mut found = procfs::children();
        // After the listing: a runtime writes its container's pid before the container becomes a child of the shim.
        let spared: BTreeSet<i32> = self.tasks.values().flat_map(|entry| entry.task.spared_processes()).collect();
        found.retain(|pid| !self.context.children.contains_key(pid) && !spared.contains(pid));
        found.retain(|pid| !tunnel::is_own_process(*pid) && !child::is_kept(*pid));
        found.retain(|pid| !self.context.layout.freezer().is_guard(*pid));
        for pid in &found {
            kill_group_of(*pid);
        }
        found.extend(self.orphans().into_iter().filter(|pid| !spared.contains(pid)));
        // The program of an exec descends from a helper, and would keep the task's cgroup from being deleted.
        let records = self.exited.iter().filter_map(|id| Some(&self.tasks.get(id)?.task.record));
        found.extend(records.filter(|record| record.container.is_none()).flat_map(|record| record.cgroup.processes()));
        for pid in &found {
            spawn::kill(*pid, libc::SIGKILL);
        }
        self.leftovers = found.iter().map(|pid| (*pid, self.leftovers.get(pid).copied().unwrap_or(now))).collect();
        let is_killing = self.leftovers.values().any(|since| now.since(*since) < KILL_PATIENCE);
        if is_killing {
            // The probes of another task may leave new ones without end.
            let is_overdue = |entry: &mut Entry| now.since(*entry.held_since.get_or_insert(now)) >= KILL_PATIENCE;
            finished.retain(|id| self.tasks.get_mut(id).is_some_and(is_overdue));
        }
        if !found.is_empty() && !finished.is_empty() {
            warn!("processes of ended tasks outlive SIGKILL: {found:?}");
        }
        for id in finished {
            self.update(id, |task, now, context| task.finish(now, context));
        }
        self.sweep_at = (is_killing || !self.exited.is_empty()).then(|| now + SWEEP_PAUSE);
    }

    /// The descendants of adopted tasks do not become children of this shim, and must be searched for.
    fn orphans(&self) -> Vec<i32> {
        let exited = self.exited.iter().filter_map(|id| self.tasks.get(id));
        let adopted: Vec<_> = exited.filter_map(|entry| Some((&entry.task, entry.task.adopted_session()?))).collect();
        if adopted.is_empty() {
            return Vec::new();
        }
        let mut orphans = procfs::orphans(&adopted.iter().map(|(task, session)| (task.id, *session)).collect());
        orphans.extend(adopted.iter().flat_map(|(task, _)| task.record.cgroup.processes()));
        orphans.extend(adopted.iter().flat_map(|(task, _)| task.adopted_descendants()));
        orphans
    }
}

/// Killing the whole group of a leftover child also catches processes that fork faster than they can be listed.
fn kill_group_of(child: i32) {
    let group = Pid::from_raw(child).and_then(|child| rustix::process::getpgid(Some(child)).ok());
    if let Some(group) = group.filter(|group| *group != rustix::process::getpgrp() && !group.is_init()) {
        // The group may be gone already.
        let _ = rustix::process::kill_process_group(group, Signal::KILL);
    }
}

/// A process that cannot be killed, such as one that waits for a dead disk, holds up the end of tasks no longer than this.
const KILL_PATIENCE: Duration = Duration::from_secs(10);
const SWEEP_PAUSE: Duration = Duration::from_millis(20);
/// Each report costs the managers a synced write.
const REPORT_PAUSE: Duration = Duration::from_millis(50);
const CLEANUP_PATIENCE: Duration = Duration::from_secs(10);

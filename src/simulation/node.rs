//! A simulated node: the real task manager over an executor that pretends.

use std::collections::{BTreeMap, BTreeSet};

use super::spec::Program;
use super::world::Permits;
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::template::NodeFields;
use skep_base::types::labels::KEEPS_UNHEALTHY;
use skep_base::types::object::{ContainerStatus, PortConfig, Sensitive, Task, TaskState, TaskStatus};
use skep_base::types::workload::details::{TaskCause, TaskDetails, TaskError};
use skep_base::types::workload::facts::NodeFacts;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::pull::PullState;
use skep_base::types::workload::status::DetailedStatus;
use skep_base::types::workload::survey::{AnonymousVolume, Found, SlotToName, Survey};
use skep_base::types::workload::wire::{Assignment, StatusBatch};
use skep_base::types::workload::wording::sentences;
use skep_base::types::workload::{DOCKER_EXECUTOR, IngressPort, PROCESS_EXECUTOR};
use skep_base::types::{NodeId, ObjectId, Timestamp};
use skep_worker::executor::{Launch, Reports};
use skep_worker::network::state::TunnelState;
use skep_worker::tasks::{BootMemo, Effect, Machine, PullKey};

pub const PULL_MS: u64 = 3000;
/// How long a node that boots alone waits for a leader.
pub const BOOT_WAIT_MS: u64 = 10_000;
/// No program can start with a secret that has this text.
pub const BROKEN_FILE: &str = "broken";

pub struct SimNode {
    pub id: NodeId,
    pub machine: Machine,
    /// They outlive the daemon, as under a shim.
    pub processes: BTreeMap<ObjectId, Process>,
    pub permits: Permits,
    /// When each ends, and its image. The image `missing` does not exist.
    pub pulls: BTreeMap<PullKey, (u64, String)>,
    pub ingress_ports: Vec<IngressPort>,
    pub overlays: Vec<Overlay>,
    /// How many whole overlays and lists of ingress ports it has received.
    pub whole_lists: usize,
    pub peers: Option<Vec<String>>,
    pub route_ports: skep_worker::executor::RoutePorts,
    pub tunnel: Option<Box<TunnelState>>,
    pub entry: Option<Box<skep_worker::tasks::EntryView>>,
    /// Its stream of assignments, and the beginning of a record.
    pub stream: Option<(u64, Vec<u8>)>,
    /// Its stream has something to send.
    pub is_woken: bool,
    /// What its stream has sent, and it has not read.
    pub unread: Vec<u8>,
    /// It cannot reach a manager, since this time.
    pub cut_since_ms: Option<u64>,
    /// Nothing from the managers reaches it.
    pub is_deaf: bool,
    pub is_frozen: bool,
    /// Its daemon is dead, and its shim reports to the leader.
    pub is_shim_heard: bool,
    /// How far its wall clock is ahead of the true time.
    pub clock_error_ms: i64,
    pub dialect: ReportFormat,
    /// The volumes that it had before any task ran.
    pub volumes: BTreeMap<String, Found>,
    /// The anonymous volumes of its running tasks.
    pub anonymous_volumes: Vec<AnonymousVolume>,
    /// Whether the executors of its next daemon restart tasks in place.
    pub can_restart: bool,
    /// What its shim keeps for the next daemon.
    memo: Option<Sensitive>,
    /// The tasks that it has restarted in place, until the checker takes them.
    pub restarted: Vec<Task>,
    /// What its disk has, if it boots alone.
    pub boot_memo: Option<BootMemo>,
    /// How often it has written that.
    pub boot_memo_writes: usize,
    /// A planted fault: it writes that only after it has sent a report.
    pub saves_late: bool,
    /// The tasks that its assignments have shown as running.
    heard_running: BTreeSet<ObjectId>,
    unsent_ends: BTreeSet<ObjectId>,
    boots: u64,
    is_synced_since_boot: bool,
    pub power: Power,
    /// In its present step it has made a request to an executor, or sent a report.
    pub has_acted: bool,
}

/// A node can lose its power between any two of its effects: a write of its boot memo, a request to an executor, or a report.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Power {
    On,
    /// It goes off after this many more effects.
    OffAfter(u64),
    /// The world boots the node at the end of this step.
    Off,
}

impl Power {
    /// Counts an effect, and returns whether it happens.
    pub const fn spend(&mut self) -> bool {
        *self = match *self {
            Self::On => Self::On,
            Self::OffAfter(0) | Self::Off => Self::Off,
            Self::OffAfter(left) => Self::OffAfter(left - 1),
        };
        !matches!(self, Self::Off)
    }
}

/// How a node reports statuses.
#[derive(Clone, Copy)]
pub enum ReportFormat {
    Present,
    /// Without details, as in a status that 0.3.0 has stored.
    WordsOnly,
    /// With words that no release knows.
    Reworded,
    /// With such words, and without details.
    RewordedOnly,
}

pub struct Process {
    pub task: Task,
    pub status: TaskStatus,
    cause: Option<TaskCause>,
    /// Its next state, and when.
    next: Option<(u64, TaskState)>,
    is_removed: bool,
    is_stopping: bool,
    /// Its program has run to its end, and exited with 0.
    pub has_finished: bool,
    /// The swarm gave its node up while it ran.
    pub was_given_up: bool,
    /// How often it was restarted in place.
    pub restarts: u64,
    /// The contents of the secrets that it has started with.
    pub secrets: Vec<String>,
}

impl SimNode {
    pub fn new(id: NodeId) -> Self {
        let mut node = Self {
            id,
            machine: machine(id),
            processes: BTreeMap::new(),
            permits: Permits::default(),
            pulls: BTreeMap::new(),
            ingress_ports: Vec::new(),
            overlays: Vec::new(),
            whole_lists: 0,
            peers: None,
            route_ports: Default::default(),
            tunnel: None,
            entry: None,
            stream: None,
            is_woken: false,
            unread: Vec::new(),
            cut_since_ms: None,
            is_deaf: false,
            is_frozen: false,
            is_shim_heard: false,
            clock_error_ms: 0,
            dialect: ReportFormat::Present,
            volumes: BTreeMap::new(),
            anonymous_volumes: Vec::new(),
            can_restart: true,
            memo: None,
            restarted: Vec::new(),
            boot_memo: None,
            boot_memo_writes: 0,
            saves_late: false,
            heard_running: BTreeSet::new(),
            unsent_ends: BTreeSet::new(),
            boots: 0,
            is_synced_since_boot: false,
            power: Power::On,
            has_acted: false,
        };
        node.restart_daemon(0);
        node
    }

    pub const fn is_connected(&self) -> bool {
        self.cut_since_ms.is_none() && !self.is_deaf
    }

    /// Whether it boots alone, and has had no whole set of assignments since its last boot.
    pub const fn has_booted_alone(&self) -> bool {
        self.boot_memo.is_some() && !self.is_synced_since_boot
    }

    /// Whether a power cut has kept it from sending the end of this task.
    pub fn was_about_to_report(&self, task: ObjectId) -> bool {
        self.unsent_ends.contains(&task)
    }

    pub fn has_heard_running(&self, task: ObjectId) -> bool {
        self.heard_running.contains(&task)
    }

    pub fn survey(&self, sources: &BTreeSet<String>, slots_to_name: &BTreeSet<SlotToName>) -> Survey {
        let found = self.volumes.clone().into_iter().filter(|(name, _)| sources.contains(name));
        let is_asked = |volume: &&AnonymousVolume| slots_to_name.iter().any(|slot| slot.service == volume.service);
        let named = Some(self.anonymous_volumes.iter().filter(is_asked).cloned().collect());
        Survey { found: found.collect(), named, ..Survey::default() }
    }

    /// Whether assignments reach it without delay.
    pub const fn is_informed(&self) -> bool {
        self.stream.is_some() && !self.is_deaf && self.unread.is_empty()
    }

    pub fn restart_daemon(&mut self, now_ms: u64) {
        self.is_frozen = false;
        let mut machine = machine(self.id).with_restarts([self.can_restart; 2]).with_shim([true, false]);
        if let Some(memo) = &self.boot_memo {
            let resume_at = Instant::from_nanos((now_ms + BOOT_WAIT_MS) * 1_000_000);
            machine = machine.with_boot_memo(memo.clone(), self.boots.to_string(), resume_at);
        }
        self.machine = machine;
        if let Some(memo) = &self.memo {
            self.machine.recall(memo);
        }
        self.pulls.clear();
        self.permits.restart_daemon();
        let all = self.processes.keys().copied().collect::<Vec<_>>();
        self.report(&all, Some(Ok(())));
    }

    /// Each executor reports its own of these tasks.
    fn report(&mut self, tasks: &[ObjectId], readiness: Option<Result<(), String>>) {
        for (index, executor) in EXECUTORS.into_iter().enumerate() {
            let own = tasks.iter().map(|id| &self.processes[id]).filter(|it| it.task.spec.executor() == executor);
            let statuses = own.map(|it| (it.task.id, DetailedStatus::new(it.status.clone(), it.cause))).collect();
            self.machine.reports(index, Reports { readiness: readiness.clone(), statuses, ..Reports::default() });
        }
    }

    /// The task manager's next report, in the node's dialect.
    pub fn take_report(&mut self, now: Instant) -> Option<StatusBatch> {
        let report = self.machine.take_report(now)?;
        if self.power == Power::Off || self.power == Power::OffAfter(0) {
            self.unsent_ends.extend(report.0.iter().filter(|(_, it)| it.state.is_terminal()).map(|(id, _)| *id));
        }
        let dialect = self.dialect;
        let entries = report.into_statuses().flat_map(|(id, mut reported)| {
            if matches!(dialect, ReportFormat::Reworded | ReportFormat::RewordedOnly) {
                reported.status.message.make_ascii_uppercase();
                reported.status.error.make_ascii_uppercase();
            }
            if matches!(dialect, ReportFormat::WordsOnly | ReportFormat::RewordedOnly) {
                return vec![(id, reported.status)];
            }
            StatusBatch::of(id, reported).0
        });
        Some(StatusBatch(entries.collect()))
    }

    pub fn live(&self) -> impl Iterator<Item = &Process> {
        self.processes.values().filter(|process| !process.status.state.is_terminal())
    }

    /// Ends a process from outside.
    pub fn kill(&mut self, task: ObjectId) {
        self.kill_as(task, TaskState::Failed);
    }

    /// Ends a process from outside, and has the executor report `state`.
    pub fn kill_as(&mut self, task: ObjectId, state: TaskState) {
        let process = self.processes.get_mut(&task).unwrap();
        process.next = Some((0, state));
        process.is_stopping = true;
    }

    /// Does what a task's guard does.
    pub fn kill_without_permit(&mut self, now_ms: u64, task: ObjectId) {
        let process = self.processes.get_mut(&task).unwrap();
        process.enter(now_ms, TaskState::Failed);
        process.cause = Some(TaskCause::PermitEnded);
        self.report(&[task], None);
    }

    /// Returns the tasks that ran.
    pub fn end_by_reboot(&mut self, now_ms: u64) -> Vec<ObjectId> {
        self.power = Power::Off;
        while self.take_report(Instant::from_nanos(now_ms * 1_000_000)).is_some() {}
        self.memo = None;
        self.boots += 1;
        self.is_synced_since_boot = false;
        self.overlays.clear();
        self.entry = None;
        self.power = Power::On;
        self.fail_all(now_ms, &sentences::ended_by_reboot())
    }

    pub fn run_out_of_memory(&mut self, now_ms: u64) {
        let failed = self.fail_all(now_ms, &sentences::out_of_memory(137));
        self.report(&failed, None);
    }

    /// Reports these details of each running task. A task with a cause also gets an error.
    pub fn report_details(&mut self, now_ms: u64, details: &TaskDetails) {
        for process in self.processes.values_mut().filter(|process| process.status.state == TaskState::Running) {
            process.cause = details.cause;
            process.status.timestamp = Timestamp(now_ms);
            process.status.error = if details.cause.is_some() { "it is broken" } else { "" }.to_owned();
            let status = DetailedStatus { status: process.status.clone(), details: details.clone() };
            let index = EXECUTORS.into_iter().position(|name| process.task.spec.executor() == name).unwrap();
            self.machine.reports(index, Reports { statuses: [(process.task.id, status)].into(), ..Reports::default() });
        }
    }

    fn fail_all(&mut self, now_ms: u64, why: &TaskError) -> Vec<ObjectId> {
        let live: Vec<ObjectId> = self.live().map(|process| process.task.id).collect();
        for process in self.processes.values_mut().filter(|process| !process.status.state.is_terminal()) {
            process.enter(now_ms, TaskState::Failed);
            process.cause = why.cause;
            process.status.error = why.error.clone();
        }
        live
    }

    /// Takes bytes of its stream. Returns the whole records.
    pub fn receive(&mut self, bytes: &[u8]) -> Vec<Assignment> {
        let (_, buffer) = self.stream.as_mut().unwrap();
        buffer.extend_from_slice(bytes);
        let mut records = Vec::new();
        while let Some(end) = buffer
            .first_chunk()
            .map(|length| 4 + u32::from_le_bytes(*length) as usize)
            .filter(|end| *end <= buffer.len())
        {
            records.push(envelope::decode_v2(&buffer[4..end]).unwrap());
            buffer.drain(..end);
        }
        self.is_synced_since_boot |= records.iter().any(|record| matches!(record, Assignment::Synced { .. }));
        for record in &records {
            if let Assignment::Task(task) = record
                && task.state == TaskState::Running
            {
                self.heard_running.insert(task.id);
            }
        }
        let is_whole = |it: &&Assignment| matches!(it, Assignment::Overlay(_) | Assignment::IngressPorts { .. });
        self.whole_lists += records.iter().filter(is_whole).count();
        records
    }

    /// Lets time pass, and carries out what the task manager asks. Returns the tasks that it started.
    pub fn run(&mut self, now_ms: u64) -> Vec<Task> {
        let wall_ms = now_ms.saturating_add_signed(self.clock_error_ms);
        self.has_acted = false;
        let mut changed = Vec::new();
        for (id, process) in &mut self.processes {
            if let Some((_, state)) = process.next.take_if(|(at_ms, _)| *at_ms <= now_ms) {
                process.enter(now_ms, state);
                process.status.timestamp = Timestamp(wall_ms);
                changed.push(*id);
            }
        }
        self.report(&changed, None);
        self.processes.retain(|_, process| !(process.is_removed && process.status.state.is_terminal()));
        for (key, (_, image)) in self.pulls.iter().filter(|(_, (at_ms, _))| *at_ms <= now_ms) {
            let failure = (image == "missing").then(|| PullState::Failed("cannot pull missing".to_owned()));
            self.machine.pull_state(*key, failure.unwrap_or(PullState::Pulled));
        }
        self.pulls.retain(|_, (at_ms, _)| *at_ms > now_ms);
        let mut started = Vec::new();
        let effects = self.machine.decide(Instant::from_nanos(now_ms * 1_000_000), wall_ms);
        if !self.saves_late {
            self.save_boot_memo();
        }
        for effect in effects {
            if !self.power.spend() {
                break;
            }
            self.has_acted = true;
            match effect {
                Effect::Start(_, launch) if launch.restart.is_some() => {
                    let mut run = self.launch(now_ms, &launch);
                    // Without a record, nothing tells whether the swarm has given the task up.
                    run.was_given_up = true;
                    if let Some(former) = self.processes.get(&launch.task.id) {
                        assert!(launch.restart.as_ref().unwrap().follows(former.status.state, former.status.timestamp));
                        run.was_given_up = former.was_given_up;
                        run.restarts = former.restarts + 1;
                    }
                    self.processes.insert(launch.task.id, run);
                    self.restarted.push(launch.task);
                }
                Effect::Start(_, launch) => {
                    started.push(launch.task.clone());
                    let mut process = self.launch(now_ms, &launch);
                    if process.secrets.iter().any(|text| text == BROKEN_FILE) {
                        process.next = Some((now_ms, TaskState::Rejected));
                    }
                    if let Some((_, first_state)) = process.next.take_if(|_| launch.task.is_exclusive()) {
                        self.permits.guard(launch.task.id, first_state);
                    }
                    self.processes.insert(launch.task.id, process);
                }
                Effect::Stop(_, id) => self.processes.get_mut(&id).unwrap().stop(now_ms),
                Effect::Remove(_, id) => {
                    if let Some(process) = self.processes.get_mut(&id) {
                        process.is_removed = true;
                        process.stop(now_ms);
                    }
                }
                Effect::Permit(..) => unreachable!("these executors start a task at once"),
                Effect::Publish(ingress_ports) => self.ingress_ports = ingress_ports,
                Effect::Peers(hosts) => self.peers = hosts,
                Effect::RoutePorts(ports) => self.route_ports = ports,
                Effect::Entry(view) => self.entry = view,
                Effect::Tunnel(state) => self.tunnel = state,
                Effect::Networks(overlays) => self.overlays = overlays.to_vec(),
                Effect::Pull(_, key, task) => {
                    let image = task.spec.container().unwrap().image.clone();
                    self.machine.pull_state(key, PullState::Pulling(format!("pulling {image}")));
                    self.pulls.insert(key, (now_ms + PULL_MS, image));
                }
                Effect::CancelPull(key) => drop(self.pulls.remove(&key)),
            }
        }
        if let Some(memo) = self.machine.take_memo() {
            self.memo = Some(memo).filter(|memo| !memo.0.is_empty());
        }
        started
    }

    fn launch(&self, now_ms: u64, launch: &Launch) -> Process {
        for attachment in skep_base::types::workload::network::overlays_of(&launch.task) {
            let overlay = self.overlays.iter().find(|it| it.id == attachment.network_id).unwrap();
            assert!(overlay.nodes.iter().any(|node| node.id == self.id), "the node has no address");
        }
        let secrets = launch.secrets.iter().map(|file| String::from_utf8_lossy(&file.data.0).into_owned());
        Process { secrets: secrets.collect(), ..Process::start(now_ms, launch.task.clone()) }
    }

    pub fn save_boot_memo(&mut self) {
        if let Some(memo) = self.machine.take_boot_memo()
            && self.power.spend()
        {
            self.boot_memo = Some(memo.clone());
            self.boot_memo_writes += 1;
        }
    }

    pub fn next_deadline(&self) -> Option<u64> {
        if self.is_frozen {
            return None;
        }
        let processes = self.processes.values().filter_map(|process| process.next).map(|(at_ms, _)| at_ms);
        let pulls = self.pulls.values().map(|(at_ms, _)| *at_ms);
        processes.chain(pulls).min()
    }
}

impl Process {
    fn start(now_ms: u64, task: Task) -> Self {
        let first = match Program::of(&task) {
            Program::Serve { .. } | Program::Exit { .. } | Program::Degrades { .. } => TaskState::Running,
            Program::Missing => TaskState::Rejected,
            Program::Healthy { .. } | Program::Unhealthy { .. } | Program::NeverHealthy { .. } | Program::Hang => {
                TaskState::Starting
            }
        };
        let status = TaskStatus { state: TaskState::Accepted, ..TaskStatus::default() };
        Self {
            task,
            status,
            cause: None,
            next: Some((now_ms, first)),
            is_removed: false,
            is_stopping: false,
            has_finished: false,
            was_given_up: false,
            restarts: 0,
            secrets: Vec::new(),
        }
    }

    /// Its guard lets it run.
    pub fn begin(&mut self, now_ms: u64, first_state: TaskState) {
        self.next.get_or_insert((now_ms, first_state));
    }

    fn enter(&mut self, now_ms: u64, state: TaskState) {
        let ports = self.task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
        let ports = ports.map(|port| PortConfig { published_port: 20_000, ..port.clone() }).collect();
        self.has_finished = state == TaskState::Complete && !self.is_stopping;
        let has_degraded = matches!(state, TaskState::Starting | TaskState::Running) && self.status.state == state;
        let error = if state >= TaskState::Failed || has_degraded { "it is broken" } else { "" }.to_owned();
        let message = if self.has_finished {
            sentences::FINISHED
        } else if state == TaskState::Starting {
            state.name()
        } else {
            ""
        }
        .to_owned();
        let is_left = has_degraded && KEEPS_UNHEALTHY.of(&self.task.service_annotations.labels);
        self.cause = self.has_finished.then_some(TaskCause::Finished).or(is_left.then_some(TaskCause::Unhealthy));
        self.status =
            TaskStatus { timestamp: Timestamp(now_ms), state, message, error, ports, ..TaskStatus::default() };
        if state == TaskState::Running && self.task.spec.executor() == DOCKER_EXECUTOR {
            let container_id = format!("{:032x}", self.task.id.0.reverse_bits());
            self.status.container = Some(ContainerStatus { container_id, pid: 1, exit_code: 0 });
        }
        self.next = match (state, Program::of(&self.task)) {
            (TaskState::Running, Program::Exit { after_ms, code: 0 }) => Some((now_ms + after_ms, TaskState::Complete)),
            (TaskState::Running, Program::Exit { after_ms, .. }) => Some((now_ms + after_ms, TaskState::Failed)),
            (TaskState::Running, _) if has_degraded => Some((now_ms + 60_000, TaskState::Failed)),
            (TaskState::Running, Program::Degrades { after_ms }) => Some((now_ms + after_ms, TaskState::Running)),
            (TaskState::Starting, Program::Healthy { after_ms }) => Some((now_ms + after_ms, TaskState::Running)),
            (TaskState::Starting, Program::NeverHealthy { after_ms }) if !has_degraded => {
                Some((now_ms + after_ms, state))
            }
            (TaskState::Starting, Program::Unhealthy { after_ms }) => Some((now_ms + after_ms, TaskState::Failed)),
            _ => None,
        };
    }

    fn stop(&mut self, now_ms: u64) {
        let stop_ms = if let Program::Serve { stop_ms } = Program::of(&self.task) { stop_ms } else { 0 };
        if !self.status.state.is_terminal() && !std::mem::replace(&mut self.is_stopping, true) {
            // Half of the jobs exit with 0 at the signal, and their executor takes that for a completion.
            let exits_with_0 = self.task.job_iteration.is_some() && self.task.id.0.is_multiple_of(2);
            self.next = Some((now_ms + stop_ms, if exits_with_0 { TaskState::Complete } else { TaskState::Shutdown }));
        }
    }
}

pub const EXECUTORS: [&str; 2] = [PROCESS_EXECUTOR, DOCKER_EXECUTOR];

/// The containers of a simulated node belong to an engine.
pub fn state_executors(facts: &mut NodeFacts) {
    facts.executors = EXECUTORS.map(|name| (name.to_owned(), Ok(()))).into();
    facts.shim_executors = [PROCESS_EXECUTOR.to_owned()].into();
}

fn machine(id: NodeId) -> Machine {
    Machine::new(NodeFields { id, ..NodeFields::default() }, EXECUTORS.map(str::to_owned).to_vec())
}

//! The explanations of `service why` and `task why`. Counts and ages are computed at read time.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::lost;
use super::read::{node_name, short_name};
use crate::allocator::{TaskPorts, fixed_address, links, networks, port_name};
use crate::backup::standby;
use crate::constraint::has_platform;
use crate::https::judge;
use crate::orchestrator::progress::{self, CrashLoop, Holdup};
use crate::orchestrator::{isolation, renewal};
use crate::scheduler::{self, Loads, Needs, Obstacle};
use crate::settings::Settings;
use crate::{encryption, volumes};
use skep_base::sys::order::Order as _;
use skep_base::types::duration::short_duration;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{NodeState, PublishMode, Service, Task, TaskState};
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::https::status::Problem;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::{Convergence, DOCKER_EXECUTOR, Explanation, Reason, ReasonKind};
use skep_base::types::{NodeId, Revision, Selector};
use skep_consensus::store::State;

/// An [`Explanation`] whose reasons have kinds.
pub(super) struct Explained {
    summary: String,
    pub reasons: Vec<(ReasonKind, Reason)>,
}

impl Explained {
    /// Adds what keeps the service's routes from working. A command that waits for tasks does not ask for that.
    pub fn with_routes(self, state: &State, now_ms: u64, service: &Service) -> Explanation {
        let mut explanation = Explanation::from(self);
        let routes = judge::routes(state, now_ms)(service);
        let mut seen = BTreeSet::new();
        let texts = routes.iter().flat_map(|route| &route.problems).map(Problem::sentence);
        let texts = texts.filter(|text| seen.insert(text.clone())).take(REASONS);
        explanation.reasons.extend(texts.map(|text| Reason::default().with_text(text)));
        explanation
    }
}

impl From<Explained> for Explanation {
    fn from(Explained { summary, reasons }: Explained) -> Self {
        let mut explanation = Self::default();
        explanation.summary = summary;
        explanation.reasons = reasons.into_iter().map(|(_, reason)| reason).collect();
        explanation
    }
}

pub(super) fn service(state: &State, now_ms: u64, service: &Service) -> Explained {
    let counts = progress::summary(now_ms, state, service);
    let name = &service.spec.annotations.name;
    if STOPPED.of(&service.spec.annotations.labels) {
        let mut explainer = Explainer::new(state, now_ms);
        for (task, it) in progress::holdups(now_ms, state, service) {
            explainer.add_holdup(task, it);
        }
        return explainer.finish(format!("{name}: is stopped; `skep stack start` or a deploy starts it"));
    }
    if standby::holds(state, service) {
        let mut explainer = Explainer::new(state, now_ms);
        explainer.add(None, standby::NOTICE.to_owned());
        return explainer.finish(format!("{name}: {} of {} tasks running", counts.running, counts.desired));
    }
    let next_run = Settings::of(&service.spec).describe_next_run(now_ms);
    let condition = if counts.running > 0 { ", if this one has ended by then" } else { "" };
    let next_run = next_run.map(|time| format!("; its next run is at {time}{condition}")).unwrap_or_default();
    if service.awaits_first_run() {
        return Explainer::new(state, now_ms).finish(format!("{name}: {}{next_run}", service.first_run_outlook()));
    }
    let mut summary = match service.spec.mode.is_job() {
        true => format!(
            "{name}: {} of {} completed, {} running{next_run}",
            counts.completed, counts.desired, counts.running
        ),
        false if counts.is_done() => format!("{name}: is done"),
        false => format!("{name}: {} of {} tasks running", counts.running, counts.desired),
    };
    match counts.exited_replicas() {
        0 => {}
        1 => summary.push_str("; a task has exited with code 0, and its restart policy starts no other"),
        count => summary
            .push_str(&format!("; {count} tasks have exited with code 0, and its restart policy starts no others")),
    }
    let mut explainer = Explainer::new(state, now_ms);
    match counts.update {
        Convergence::Converging { .. } => summary.push_str(&format!(", {} updated", counts.up_to_date)),
        Convergence::Failed { reason, .. } => explainer.add(None, reason),
        _ => {}
    }
    if service.spec.mode.is_global() && counts.desired > 0 {
        let unfit = state.nodes().filter(|node| !has_platform(&service.spec.task, node)).count();
        if unfit > 0 {
            summary.push_str(&format!("; of the nodes, {}", Obstacle::Platform(&service.spec.task).describe(unfit, 0)));
        }
    }
    if service.spec.mode.is_global() && counts.desired == 0 {
        let spec = service.spec.task.clone();
        let service_annotations = service.spec.annotations.clone();
        let text = explainer.placement(&Task { spec, service_annotations, ..Task::default() });
        explainer.add(None, text);
    }
    for (task, holdup) in progress::holdups(now_ms, state, service) {
        explainer.add_holdup(task, holdup);
    }
    explainer.add_crash_loops(progress::crash_loops(now_ms, state, service));
    for task in state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted()) {
        explainer.add_warnings(task);
    }
    if let Some(found) = judge::mounts(state, now_ms)(service) {
        explainer.add(None, found.problem.sentence());
    }
    if let Some(lag) = renewal::lag(now_ms, state, service) {
        explainer.add(None, lag.text);
    }
    explainer.add_port_errors(service);
    explainer.add_address_problems(service);
    explainer.add_missing_virtual_ips(service);
    for text in encryption::explain(state, service) {
        explainer.add(None, text);
    }
    explainer.finish(summary)
}

pub(super) fn task(state: &State, now_ms: u64, task: &Task) -> Explained {
    let status = &task.status;
    let node = node_name(state, task.node_id);
    let age = short_duration(now_ms.saturating_sub(status.applied_at.unwrap_or(status.timestamp).0));
    let place = if node.is_empty() { node } else { format!(" on {node}") };
    let summary = format!("{}: {}{place} for {age}", short_name(task), status.state.name());
    let mut explainer = Explainer::new(state, now_ms);
    let service = task.service_id.and_then(|id| state.service(id));
    if task.is_wanted() && service.is_some_and(|it| standby::holds(state, it)) {
        explainer.add(None, standby::NOTICE.to_owned());
        return explainer.finish(summary);
    }
    let holdups = service.map(|service| progress::holdups(now_ms, state, service)).unwrap_or_default();
    // Include the holdups of other tasks in the slot, because a task that is being replaced waits for its successor.
    let is_related = |other: &Task| other.id == task.id || task.is_wanted() && other.slot_name() == task.slot_name();
    for (other, holdup) in holdups.into_iter().filter(|(other, _)| is_related(other)) {
        explainer.add_holdup(other, holdup);
    }
    let crash_loops = service.map(|service| progress::crash_loops(now_ms, state, service)).unwrap_or_default();
    explainer.add_crash_loops(crash_loops.into_iter().filter(|it| it.task.id == task.id).collect());
    explainer.add_warnings(task);
    let is_down = task.node_id.and_then(|id| state.node(id)).is_some_and(|node| node.status.state == NodeState::Down);
    let is_silent = !task.is_wanted() && task.node_id.and_then(|id| state.node(id)).is_some_and(|it| it.is_silent());
    let text = match status.state {
        _ if !explainer.reasons.is_empty() => String::new(),
        _ if !status.error.is_empty() => status.error.clone(),
        state if state.is_terminal() => status.message.clone(),
        _ if is_down => "its node is down; it is stopped when the node is back".to_owned(),
        _ if is_silent => "its node does not answer; it is stopped when the node is back".to_owned(),
        _ if task.desired_state == TaskState::Remove => "is stopping, because its service was removed".to_owned(),
        _ => String::new(),
    };
    if !text.is_empty() {
        explainer.add(Some(task), text);
    }
    explainer.finish(summary)
}

struct Explainer<'a> {
    state: &'a State,
    now_ms: u64,
    loads: OnceCell<Loads>,
    /// Caches explanations by spec version and assigned node, because tasks that share both have the same obstacles.
    placements: BTreeMap<(Option<Revision>, Option<NodeId>), String>,
    reasons: BTreeMap<String, (ReasonKind, Reason)>,
    /// The tasks for which a restore was named. Finding a node for it is slow.
    advised: usize,
}

impl<'a> Explainer<'a> {
    const fn new(state: &'a State, now_ms: u64) -> Self {
        Self {
            state,
            now_ms,
            loads: OnceCell::new(),
            placements: BTreeMap::new(),
            reasons: BTreeMap::new(),
            advised: 0,
        }
    }

    fn add_holdup(&mut self, task: &Task, holdup: Holdup) {
        if self.advised < NAMED_TASKS
            && !matches!(holdup, Holdup::Leaving(_))
            && let Some(advice) = lost::advice(self.state, self.now_ms, task)
        {
            self.advised += 1;
            self.add(None, advice);
        }
        let text = match holdup {
            Holdup::Unplaced if task.needs_stop_first() => format!("is {}", task.status.message),
            Holdup::Unplaced => self.placement(task),
            Holdup::Waiting(kind, text) => return self.add_as(kind, Some(task), text),
            Holdup::Failed(text) | Holdup::Leaving(text) => text,
        };
        self.add(Some(task), text);
    }

    /// Groups crash loops by how their last task ended, and adds one reason per group.
    fn add_crash_loops(&mut self, crash_loops: Vec<CrashLoop<'_>>) {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for crash_loop in &crash_loops {
            groups.entry(crash_loop.last.as_ref().map(|(ending, _)| ending)).or_default().push(crash_loop);
        }
        for (ending, group) in groups {
            let most = group.iter().map(|it| it.restarts).max().unwrap_or(0);
            let bound = if group.iter().all(|it| it.restarts == most) { "" } else { "up to " };
            let mut text = format!("was restarted {bound}{most} time{}", if most == 1 { "" } else { "s" });
            let ago_ms = group.iter().filter_map(|it| Some(it.last.as_ref()?.1)).min();
            if let Some((ending, ago_ms)) = ending.zip(ago_ms) {
                text += &format!("; {} ago its task {ending}", short_duration(ago_ms));
            }
            for restarted in &group {
                self.add(Some(restarted.task), text.clone());
            }
        }
    }

    fn add_warnings(&mut self, task: &Task) {
        let warnings = task.details().notes.warnings;
        if !warnings.is_empty() {
            self.add(Some(task), format!("runs, but {warnings}"));
        }
        if task.is_wanted() && isolation::is_isolated(task) {
            self.add(Some(task), "is cut off from its clients until its dump is loaded".to_owned());
        }
        // The restore itself waits for a new task, and must not be warned of its own work.
        let has_run = self.now_ms.saturating_sub(task.status.timestamp.0) > 10_000;
        if has_run && let Some(text) = lost::awaited_dump(self.state, task) {
            self.add(None, text);
        }
        if task.status.state == TaskState::Running
            && let Some(node) = task.node_id.and_then(|id| self.state.node(id))
            && let ExecutorState::Unavailable(reason) = node.description.executor(task.spec.executor())
        {
            self.add(Some(task), format!("may have ended unnoticed on {}: {reason}", node.description.hostname));
        }
    }

    fn add_port_errors(&mut self, service: &Service) {
        let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress).map(port_name) {
            for node in self.state.nodes().filter(|node| node.status.state == NodeState::Ready) {
                if let Some(error) = node.description.port_error(&port) {
                    self.add(None, format!("node {} cannot serve port {port}: {error}", node.description.hostname));
                }
            }
        }
    }

    fn add_address_problems(&mut self, service: &Service) {
        let state = self.state;
        let task_ports = TaskPorts::of(self.state);
        let has_containers = service.spec.task.executor() == DOCKER_EXECUTOR;
        let overlays = service.spec.task.networks.iter().filter_map(|it| state.network(it.target));
        if has_containers {
            for conflict in overlays.filter_map(|network| links::conflict(network, state.nodes())) {
                self.add(None, conflict);
            }
        }
        for task in state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted() && task.is_serving()) {
            let Some(node) = task.node_id.and_then(|id| state.node(id)) else { continue };
            let mut ports = task.status.ports.iter().filter(|port| port.publish_mode == PublishMode::Ingress);
            if let Some(port) = ports.find(|port| !task_ports.admits(node, task, port)) {
                let text = format!(
                    "gets no traffic on port {}: node {} does not connect from its address, so its --task-ports must \
                     lie within the default or those of a manager",
                    port.published_port, node.description.hostname
                );
                self.add(Some(task), text);
            }
        }
    }

    fn add_missing_virtual_ips(&mut self, service: &Service) {
        for network in networks::without_virtual_ip(service).filter_map(|id| self.state.network(id)) {
            let subnet = networks::subnet(network).unwrap_or_default();
            let address = fixed_address(&service.spec, network)
                .map_or_else(|| format!("a free address in {subnet}"), |address| format!("the address {address}"));
            self.add(None, format!("the service waits for {address} of network {}", network.name()));
        }
    }

    fn add(&mut self, task: Option<&Task>, text: String) {
        self.add_as(ReasonKind::Obstacle, task, text);
    }

    fn add_as(&mut self, kind: ReasonKind, task: Option<&Task>, text: String) {
        let (_, reason) = self.reasons.entry(text.clone()).or_insert_with(|| (kind, Reason::default().with_text(text)));
        reason.count += u64::from(task.is_some());
        if reason.tasks.len() < NAMED_TASKS {
            reason.tasks.extend(task.map(short_name));
        }
    }

    /// Explains why `task` is not scheduled, such as `0 of 5 nodes: 3 lack node.labels.disk==ssd, 2 are drained`.
    fn placement(&mut self, task: &Task) -> String {
        let state = self.state;
        let now_ms = self.now_ms;
        let loads = self.loads.get_or_init(|| Loads::of_state(state));
        let explain = || {
            let needs = Needs::of(state, task);
            let mut total = 0;
            let mut groups = BTreeMap::<String, (usize, Obstacle<'_>)>::new();
            for node in needs.nodes(state) {
                total += 1;
                let Some(obstacle) = needs.obstacle(node, loads.of(node.id)) else { continue };
                let (count, closest) = groups.entry(obstacle.group_key()).or_insert((0, obstacle.clone()));
                *count += 1;
                if obstacle.closeness() > closest.closeness() {
                    *closest = obstacle;
                }
            }
            let mut groups: Vec<_> = groups.into_values().collect();
            groups.order_by_key(|(count, _)| std::cmp::Reverse(*count));
            if groups.iter().map(|(count, _)| count).sum::<usize>() < total {
                let other = state.services().find(|it| Some(it.id) != task.service_id && scheduler::is_updating(it));
                return match other {
                    Some(other) if !task.status.error.is_empty() => {
                        let name = &other.spec.annotations.name;
                        format!("fits a node, but an update keeps the room that it frees; {name} is being updated")
                    }
                    _ => "is being scheduled".to_owned(),
                };
            }
            let parts: Vec<String> =
                groups.iter().take(REASONS).map(|(count, it)| it.describe(*count, now_ms)).collect();
            if let Some(volume) = &needs.ties.unpinned {
                let obstacle = parts.concat();
                let obstacle = obstacle.trim_start_matches("1 ");
                let cause = match needs.ties.claims.first() {
                    Some(claim) if claim.node != volume.node => {
                        format!("but {} is pinned to {}", claim.name, claim.hostname)
                    }
                    _ => format!("which {obstacle}"),
                };
                let ways_out = volume.ways_out(task);
                return format!("waits for volume {} on node {}, {cause}; {ways_out}", volume.name, volume.hostname);
            }
            match needs.ties.claims.first() {
                Some(Claim { name, hostname, .. }) if total == 0 => format!(
                    "volume {name} is pinned to node {hostname}, which was removed from the swarm; `skep volume restore \
                     {name} --node NODE` brings back its backup; `skep volume release {name} --node NODE` starts with what \
                     that node has, which is nothing unless you have copied the old files there"
                ),
                Some(Claim { name, hostname, .. }) => {
                    format!(
                        "volume {name} is pinned to node {hostname}, which {}",
                        parts.concat().trim_start_matches("1 ")
                    )
                }
                None => format!("0 of {total} {}: {}", if total == 1 { "node" } else { "nodes" }, parts.join(", ")),
            }
        };
        if !volumes::names(task).is_empty() {
            return explain();
        }
        self.placements.entry((task.spec_version, task.node_id)).or_insert_with(explain).clone()
    }

    /// Sorts the reasons: those about the whole service first, then those that affect the most tasks.
    fn finish(self, summary: String) -> Explained {
        let mut reasons: Vec<_> = self.reasons.into_values().collect();
        reasons.order_by_key(|(_, reason)| (reason.count > 0, std::cmp::Reverse(reason.count)));
        reasons.truncate(REASONS);
        Explained { summary, reasons }
    }
}

const NAMED_TASKS: usize = 5;
const REASONS: usize = 20;

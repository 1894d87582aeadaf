//! Causes one fault, and watches the targets until all is back.
//!
//! A fault lasts only until its result is known: all targets work, or the swarm has given up the node and can do no more.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::Duration;

use super::super::cluster::{Cluster, Done, OrFail as _};
use super::super::node::{ANSWER_TIME, Node};
use super::super::processes::in_parallel;
use super::super::{partitions, stopping};
use super::targets::{self, Kind, Spread, Target, Visit};
use super::timeline::{STEADY_MS, Timeline};
use super::{Interrupt, failed, now_ms, restore};
use skep_base::sys::mutex::lock;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::object::{NodeState, TaskState};
use skep_base::types::workload::TaskSummary;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Cut(String),
    Crash(String),
    CrashAll,
}

/// What a fault has done to one target.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub outage_ms: u64,
    /// Whether it was down until the node returned.
    pub has_lasted: bool,
    /// Whether it has not come back.
    pub is_lost: bool,
    /// What `skep service why` has said, with a line for each service.
    pub reasons: Vec<String>,
}

/// Returns an outcome for each target.
pub fn run(cluster: &Cluster, targets: &[Target], fault: &Fault, interrupt: &Interrupt) -> Done<Vec<Outcome>> {
    let observer = match (cluster.working_manager(fault.victim()), fault.victim()) {
        (Some(manager), _) => manager,
        (None, Some(only_manager)) => cluster.node(only_manager),
        (None, None) => cluster.require_manager()?,
    };
    let shared = Shared {
        timelines: targets.iter().map(|_| Mutex::default()).collect(),
        has_returned: AtomicBool::new(false),
        is_over: AtomicBool::new(false),
    };
    let mut trial = Trial {
        targets,
        fault,
        interrupt,
        shared: &shared,
        tasks: targets::wanted_tasks(&observer)?,
        observer,
        spreads: BTreeMap::new(),
        is_starting: false,
        outcomes: vec![Outcome::default(); targets.len()],
    };
    thread::scope(|scope| {
        let mut visited = targets.iter().zip(&shared.timelines).filter(|(target, _)| !target.is_service());
        let started = visited.try_for_each(|(target, timeline)| {
            let visit = || shared.keep_visiting(cluster, target, fault, timeline);
            thread::Builder::new().name("visitor".to_owned()).spawn_scoped(scope, visit).map(drop)
        });
        let result = started.or_fail("cannot start a thread").and_then(|()| trial.cause_and_end_fault());
        shared.is_over.store(true, Relaxed);
        result
    })?;
    Ok(trial.finish())
}

impl Fault {
    pub const fn action(&self) -> &'static str {
        if matches!(self, Self::Cut(_)) { "cut" } else { "crash" }
    }

    pub fn victim(&self) -> Option<&str> {
        match self {
            Self::Cut(name) | Self::Crash(name) => Some(name),
            Self::CrashAll => None,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.action(), self.victim().unwrap_or("all"))
    }
}

/// What the visitors share with the trial.
struct Shared {
    timelines: Vec<Mutex<Timeline>>,
    /// The fault has ended, and its node is starting again.
    has_returned: AtomicBool,
    is_over: AtomicBool,
}

impl Shared {
    /// Visits a target at the first spared node at which it has answered. A port that only some nodes have moves with its task, so
    /// any node will do for it.
    fn keep_visiting(&self, cluster: &Cluster, target: &Target, fault: &Fault, timeline: &Mutex<Timeline>) {
        let names = cluster.names();
        let address = |name: &str| cluster.node(name).address();
        let is_spared = |name: &&String| Some(name.as_str()) != fault.victim();
        let is_everywhere = matches!(target.kind, Kind::Site) || target.places == names;
        let fixed = if is_everywhere { target.places.iter().find(is_spared) } else { None };
        let spared: Vec<Ipv4Addr> = match fixed {
            Some(name) => vec![address(name)],
            None => names.iter().filter(is_spared).map(|name| address(name)).collect(),
        };
        let returning = if fixed.is_none() { fault.victim().map(address) } else { None };
        while !self.is_over.load(Relaxed) {
            let began_ms = now_ms();
            let returned = if self.has_returned.load(Relaxed) { returning } else { None };
            let mut addresses = spared.iter().chain(&returned);
            let works = addresses.any(|address| target.visit(cluster, *address) == Visit::Works);
            lock(timeline).add(began_ms, now_ms(), works);
            sleep(VISIT_PAUSE);
        }
    }
}

struct Trial<'a> {
    targets: &'a [Target],
    fault: &'a Fault,
    interrupt: &'a Interrupt,
    shared: &'a Shared,
    /// The manager that is asked about tasks. It is the victim only if there is no other.
    observer: Node<'a>,
    /// The last listing that a manager has given.
    tasks: Vec<TaskSummary>,
    /// The running tasks on the spared nodes, at the last look.
    spreads: BTreeMap<String, Spread>,
    /// Whether a task that did not run yet had a spared node then.
    is_starting: bool,
    outcomes: Vec<Outcome>,
}

impl Trial<'_> {
    fn cause_and_end_fault(&mut self) -> Done {
        let cluster = self.observer.cluster;
        match self.fault {
            Fault::Cut(name) => partitions::cut(cluster, &[cluster.node(name)])?,
            Fault::Crash(name) => stopping::crash(&cluster.node(name)).map(drop)?,
            Fault::CrashAll => {
                in_parallel(&cluster.nodes(), stopping::crash)?;
                self.tasks.clear();
                self.look_at_services();
            }
        }
        if let Some(victim) = self.fault.victim() {
            self.hold(victim)?;
            let lasting = self.indices(|index| self.timeline(index).is_failing());
            for index in &lasting {
                self.outcomes[*index].has_lasted = true;
            }
            self.explain(&lasting);
        }
        restore(cluster)?;
        self.shared.has_returned.store(true, Relaxed);
        self.await_return()
    }

    fn finish(mut self) -> Vec<Outcome> {
        for index in 0..self.targets.len() {
            self.outcomes[index].outage_ms = self.timeline(index).longest_outage_ms;
        }
        let lost = self.indices(|index| self.outcomes[index].is_lost);
        self.explain(&lost);
        if lost.is_empty() {
            self.spread_again();
        }
        self.outcomes
    }

    /// Waits until the result of the fault is known.
    fn hold(&mut self, victim: &str) -> Done {
        let began_ms = now_ms();
        let mut reminder = Reminder { began_ms, told_s: 0 };
        let mut busy_ms = began_ms;
        let mut were_missing = Vec::new();
        let mut moved_ms = None;
        loop {
            self.pause_and_look()?;
            let now_ms = now_ms();
            // Nothing moves while the only manager is away.
            let limit_ms = if self.has_lost_observer() { 3 * STEADY_MS } else { HOLD_MS };
            if self.unsteady(began_ms).is_empty() || now_ms - began_ms >= limit_ms {
                return Ok(());
            }
            self.remind(&mut reminder, &format!("{victim} is away"));

            // A service without a task stays so once the node counts as down and no task is starting. A task that has moved runs
            // before it serves, and its outage must not be blamed on a service that cannot move.
            let missing = self.indices(|index| self.targets[index].is_service() && self.timeline(index).is_failing());
            if were_missing.iter().any(|index| !missing.contains(index)) {
                moved_ms = Some(now_ms);
            }
            were_missing.clone_from(&missing);
            let has_failing_visit = self.indices(|index| self.timeline(index).is_failing()).len() > missing.len();
            let is_warming_up = has_failing_visit && moved_ms.is_some_and(|moved_ms| now_ms - moved_ms < WARM_UP_MS);
            if missing.is_empty() || self.is_starting || is_warming_up || !self.is_given_up(victim) {
                busy_ms = now_ms;
            } else if now_ms - busy_ms >= SETTLE_MS {
                return Ok(());
            }
        }
    }

    /// Waits until all nodes are ready, all tasks run and all targets work. It marks the other targets as lost.
    fn await_return(&mut self) -> Done {
        let began_ms = now_ms();
        let mut reminder = Reminder { began_ms, told_s: 0 };
        loop {
            self.pause_and_look()?;
            let mut waiting = self.unsteady(began_ms);
            waiting.extend(
                self.indices(|index| self.spreads_of(index).is_some_and(|(before, now)| now.tasks < before.tasks)),
            );
            if waiting.is_empty() && self.are_nodes_ready() {
                return Ok(());
            }
            if now_ms() - began_ms < RETURN_MS {
                self.remind(&mut reminder, "all nodes are back");
                continue;
            }
            if waiting.is_empty() {
                let hint = format!("see `{} status`", self.observer.cluster.name());
                return Err(failed(format!("a node is not ready again after {} s", RETURN_MS / 1000), hint));
            }
            for index in waiting {
                self.outcomes[index].is_lost = true;
            }
            return Ok(());
        }
    }

    fn pause_and_look(&mut self) -> Done {
        sleep(LOOK_PAUSE);
        self.interrupt.check()?;
        self.look_at_services();
        Ok(())
    }

    /// Counts the tasks on the spared nodes. If no manager answers, the last listing holds. So it does while the only manager is cut
    /// off, which gives up the tasks of workers that still run them.
    fn look_at_services(&mut self) {
        let has_returned = self.shared.has_returned.load(Relaxed);
        if (has_returned || !self.has_lost_observer())
            && let Ok(tasks) = targets::wanted_tasks(&self.observer)
        {
            self.tasks = tasks;
        }
        let is_spared = |listed: &&TaskSummary| has_returned || Some(listed.node_name.as_str()) != self.fault.victim();
        let spared = self.tasks.iter().filter(is_spared);
        // A task that waits for its restart delay has a node, although it is not meant to run yet.
        let is_starting =
            |listed: &TaskSummary| (TaskState::Assigned..TaskState::Running).contains(&listed.task.status.state);
        self.is_starting = spared.clone().any(is_starting);
        self.spreads = targets::spreads(spared);
        let now_ms = now_ms();
        for index in 0..self.targets.len() {
            if let Some((_, now)) = self.spreads_of(index) {
                lock(&self.shared.timelines[index]).add(now_ms, now_ms, now.tasks > 0);
            }
        }
    }

    /// Returns where the tasks of a target ran before the first fault, and where they run now. It is `None` unless that is a service.
    fn spreads_of(&self, index: usize) -> Option<(&Spread, Spread)> {
        let Target { kind: Kind::Service(before), label, .. } = &self.targets[index] else { return None };
        Some((before, self.spreads.get(label).cloned().unwrap_or_default()))
    }

    fn has_lost_observer(&self) -> bool {
        Some(self.observer.name.as_str()) == self.fault.victim()
    }

    fn timeline(&self, index: usize) -> Timeline {
        *lock(&self.shared.timelines[index])
    }

    fn indices(&self, is_wanted: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.targets.len()).filter(|index| is_wanted(*index)).collect()
    }

    fn unsteady(&self, since_ms: u64) -> Vec<usize> {
        self.indices(|index| !self.timeline(index).is_steady(since_ms))
    }

    fn has_state(&self, name: &str, state: NodeState) -> bool {
        let nodes = self.observer.known_nodes().unwrap_or_default();
        nodes.iter().any(|node| node.description.hostname == name && node.status.state == state)
    }

    fn is_given_up(&self, name: &str) -> bool {
        self.has_state(name, NodeState::Down)
    }

    fn are_nodes_ready(&self) -> bool {
        let members =
            self.observer.client().and_then(|mut client| client.query(QueryKind::Members, false, ANSWER_TIME));
        let are_managers_reachable =
            matches!(members, Ok(Answer::Members(members)) if members.iter().all(|member| member.reachable));
        are_managers_reachable
            && self.observer.cluster.names().iter().all(|name| self.has_state(name, NodeState::Ready))
    }

    /// Says every ten seconds what does not work.
    fn remind(&self, reminder: &mut Reminder, situation: &str) {
        if now_ms() - reminder.began_ms < (reminder.told_s + 10) * 1000 {
            return;
        }
        reminder.told_s += 10;
        let failing = self.indices(|index| self.timeline(index).is_failing());
        let labels: Vec<&str> = failing.iter().map(|index| self.targets[*index].label.as_str()).collect();
        let down = if labels.is_empty() { "nothing".to_owned() } else { labels.join(", ") };
        self.observer.cluster.ui.note(format!("      {situation} for {} s; down: {down}", reminder.told_s));
    }

    /// Gives these targets their reasons. A site, a port or a command gets those of the services that have failed with it, or else
    /// those of its own service.
    fn explain(&mut self, indices: &[usize]) {
        let services = indices.iter().map(|index| &self.targets[*index]).filter(|target| target.is_service());
        let of_services: Vec<String> = services.filter_map(|target| self.why(target)).collect();
        for index in indices {
            let target = &self.targets[*index];
            self.outcomes[*index].reasons = if self.has_lost_observer() && !self.shared.has_returned.load(Relaxed) {
                vec!["no task can move while the only manager is away".to_owned()]
            } else if target.is_service() {
                let prefix = format!("{}: ", target.label);
                of_services.iter().filter(|reason| reason.starts_with(&prefix)).cloned().collect()
            } else if of_services.is_empty() {
                self.why(target).into_iter().collect()
            } else {
                of_services.clone()
            };
        }
    }

    fn why(&self, target: &Target) -> Option<String> {
        let why = self.observer.client().ok()?.explain_service(target.service.as_ref()?, true, ANSWER_TIME).ok()?;
        let mut clauses = vec![why.summary];
        for reason in why.reasons {
            let tasks = if reason.tasks.is_empty() { String::new() } else { format!("{}: ", reason.tasks.join(", ")) };
            clauses.push(format!("{tasks}{}", reason.text));
        }
        Some(clauses.join("; "))
    }

    /// Tasks do not return to a node by themselves. The next fault would then meet replicas that this one has put together.
    fn spread_again(&self) {
        let crowded = self
            .indices(|index| self.spreads_of(index).is_some_and(|(before, now)| now.nodes.len() < before.nodes.len()));
        for index in crowded {
            let _ =
                self.observer.ask(&["service", "rebalance", "--quiet", "--timeout", "60s", &self.targets[index].label]);
        }
    }
}

struct Reminder {
    began_ms: u64,
    told_s: u64,
}

/// The longest time that a fault lasts, and that a target then gets to come back.
const HOLD_MS: u64 = 75_000;
pub const RETURN_MS: u64 = 90_000;
/// How long a task that has moved may take until it serves.
const WARM_UP_MS: u64 = 30_000;
/// How long nothing must happen until a service counts as unable to move. A successor with `depends_on` waits 2 s for fresh reports
/// before it gets a node.
const SETTLE_MS: u64 = 5000;
const LOOK_PAUSE: Duration = Duration::from_millis(250);
const VISIT_PAUSE: Duration = Duration::from_millis(100);

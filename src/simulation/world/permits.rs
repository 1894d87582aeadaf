//! The permits of exclusive tasks: each node's real `Renewer`, the way of its requests, and guards that pretend.

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use skep_base::sys::time::Instant;
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;
use skep_base::types::workload::exclusive::Permit;
use skep_worker::tasks::{Renewal, Renewer};

/// A node's part.
#[derive(Default)]
pub struct Permits {
    /// By how many thousandths the clock of its permits runs fast.
    pub drift: i64,
    renewer: Renewer,
    request: Option<Request>,
    /// They outlive the daemon.
    guards: BTreeMap<ObjectId, Guard>,
}

/// A renewal that is under way.
struct Request {
    renewal: Renewal,
    /// When it reaches the leader, or its answer the node. It is lost without a time.
    arrives_ms: Option<u64>,
    answer: Option<Vec<Permit>>,
    times_out_ms: u64,
}

enum Guard {
    /// It has had no valid permit yet. Holds the state in which the task begins.
    Waits(TaskState),
    KillsAt(Instant),
}

impl Permits {
    pub fn restart_daemon(&mut self) {
        self.renewer = Renewer::default();
        self.request = None;
    }

    /// Holds a task back until it has a permit.
    pub fn guard(&mut self, task: ObjectId, first_state: TaskState) {
        self.guards.insert(task, Guard::Waits(first_state));
    }

    pub fn holds_back(&self, task: ObjectId) -> bool {
        matches!(self.guards.get(&task), Some(Guard::Waits(_)))
    }

    fn uptime(&self, now_ms: u64) -> Instant {
        Instant::from_nanos(now_ms * 1000 * 1000_u64.strict_add_signed(self.drift))
    }

    /// Returns the true time of the next kill, renewal or arrival.
    pub(super) fn next_deadline(&self, is_frozen: bool) -> Option<u64> {
        let true_ms = |at: Instant| at.as_nanos().div_ceil(self.uptime(1).as_nanos());
        let kills = self.guards.values().filter_map(|guard| match guard {
            Guard::Waits(_) => None,
            Guard::KillsAt(end) => Some(true_ms(*end)),
        });
        let of_daemon = match &self.request {
            _ if is_frozen => None,
            Some(request) => Some(request.arrives_ms.unwrap_or(u64::MAX).min(request.times_out_ms)),
            None => self.renewer.next_renewal().map(true_ms),
        };
        kills.chain(of_daemon).min()
    }
}

impl World {
    /// A guard acts whatever becomes of its node's daemon.
    pub(super) fn step_guards(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.permits.guards.is_empty()) {
            let now = node.permits.uptime(self.now_ms);
            let live: BTreeSet<ObjectId> = node.live().map(|process| process.task.id).collect();
            node.permits.guards.retain(|task, _| live.contains(task));
            let has_expired = |_: &ObjectId, guard: &mut Guard| matches!(guard, Guard::KillsAt(end) if *end <= now);
            for (task, _) in node.permits.guards.extract_if(.., has_expired).collect::<Vec<_>>() {
                node.kill_without_permit(self.now_ms, task);
                self.checker.exclusive.kills += 1;
            }
        }
    }

    /// Does what the thread `permits` does.
    pub(super) fn step_permits(&mut self, index: usize, has_leader: bool) {
        let node = &mut self.nodes[index];
        let now = node.permits.uptime(self.now_ms);
        let mut tasks = node.machine.exclusive_tasks();
        tasks.extend(node.permits.guards.keys());
        node.permits.renewer.set_tasks(&tasks);
        if node.permits.request.is_none()
            && let Some(renewal) = node.permits.renewer.take_renewal(now)
        {
            let times_out_ms = self.now_ms + renewal.timeout.as_millis() as u64;
            let arrives_ms = Some(self.now_ms + self.random.below(3 + 50 * self.trouble));
            node.permits.request = Some(Request { renewal, arrives_ms, answer: None, times_out_ms });
        }
        self.carry_request(index, has_leader);

        let node = &mut self.nodes[index];
        for (task, fence) in node.permits.renewer.fences() {
            node.machine.permitted(task, fence);
        }
        for (task, guard) in &mut node.permits.guards {
            let Some(end) = node.permits.renewer.end(*task).filter(|end| now < *end) else { continue };
            if let Guard::Waits(first_state) = std::mem::replace(guard, Guard::KillsAt(end)) {
                node.processes.get_mut(task).unwrap().begin(self.now_ms, first_state);
                self.checker.exclusive.began(&node.processes[task].task);
            }
        }
    }

    fn carry_request(&mut self, index: usize, has_leader: bool) {
        let node = &mut self.nodes[index];
        let now = node.permits.uptime(self.now_ms);
        let Some(request) = &mut node.permits.request else { return };
        let has_arrived = request.arrives_ms.take_if(|at_ms| *at_ms <= self.now_ms).is_some();
        let is_member = self.leader.store().view(|state| state.node(node.id).is_some());
        let permits = match request.answer.take_if(|_| has_arrived) {
            Some(permits) if !node.is_deaf => permits,
            None if has_arrived && has_leader && is_member && node.cut_since_ms.is_none() => {
                let granted = self.renewals.grant(self.leader.store(), node.id, &request.renewal.tasks, self.now_ms);
                request.answer = Some(granted.unwrap_or_default());
                request.arrives_ms = Some(self.now_ms + self.random.below(3 + 50 * self.trouble));
                return;
            }
            _ if request.times_out_ms <= self.now_ms => Vec::new(),
            _ => return,
        };
        node.permits.renewer.answered(now, &request.renewal, &permits);
        node.permits.request = None;
    }
}

//! The metrics of a node's own tasks and published ports.

use std::time::Duration;

use skep_base::sys::metrics::{Counter, Gauge, Metrics};
use skep_base::sys::time::Instant;
use skep_base::types::object::TaskState;
use skep_base::types::workload::ProxyCounts;

/// The names of these metrics begin with one of these.
pub const METRIC_PREFIXES: [&str; 2] = ["skep_node_", "skep_proxy_"];

#[derive(Debug)]
pub struct Meters {
    pub starts: Counter,
    tasks: Vec<(TaskState, Gauge)>,
    count_at: Instant,
    /// Something may have changed since the last count.
    is_outdated: bool,
    connections: Gauge,
    flows: Gauge,
    accepted: Counter,
    failed: Counter,
    unreachable_peers: Gauge,
    last_proxy: ProxyCounts,
}

impl Meters {
    pub fn new(metrics: &Metrics) -> Self {
        let reported = TaskState::ALL.into_iter().filter(|it| (TaskState::Assigned..=TaskState::Rejected).contains(it));
        let gauge = |state: TaskState| metrics.gauge(&format!("skep_node_tasks{{state=\"{}\"}}", state.name()));
        Self {
            starts: metrics.counter("skep_node_task_starts_total"),
            tasks: reported.map(|state| (state, gauge(state))).collect(),
            count_at: Instant::default(),
            is_outdated: false,
            connections: metrics.gauge("skep_proxy_connections"),
            flows: metrics.gauge("skep_proxy_udp_flows"),
            accepted: metrics.counter("skep_proxy_accepted_connections_total"),
            failed: metrics.counter("skep_proxy_failed_connections_total"),
            unreachable_peers: metrics.gauge("skep_node_unreachable_peers"),
            last_proxy: ProxyCounts::default(),
        }
    }

    /// Counts the tasks, unless many were counted a moment ago; then [`Self::deadline`] says when to call again.
    pub fn count_tasks(&mut self, now: Instant, states: impl Iterator<Item = TaskState>) {
        self.is_outdated = now < self.count_at;
        if self.is_outdated {
            return;
        }
        let states: Vec<_> = states.collect();
        // For a few tasks, a wake-up to count them later would cost more than the count.
        if states.len() >= MANY_TASKS {
            self.count_at = now + COUNT_PAUSE;
        }
        for (state, gauge) in &self.tasks {
            gauge.set(states.iter().filter(|it| *it == state).count() as u64);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.is_outdated.then_some(self.count_at)
    }

    pub fn set_proxy(&mut self, counts: ProxyCounts) {
        let last = std::mem::replace(&mut self.last_proxy, counts);
        // A new shim counts from zero.
        let growth = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        self.connections.set(counts.connections);
        self.flows.set(counts.flows);
        self.unreachable_peers.set(counts.unreachable_peers);
        self.accepted.add(growth(counts.accepted, last.accepted));
        self.failed.add(growth(counts.failed, last.failed));
    }
}

const MANY_TASKS: usize = 100;
const COUNT_PAUSE: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_many_tasks_is_put_off_and_it_has_a_deadline() {
        let metrics = Metrics::default();
        let start = Instant::default();
        let mut meters = Meters::new(&metrics);
        let running = metrics.gauge("skep_node_tasks{state=\"running\"}");
        meters.count_tasks(start, [TaskState::Running].into_iter());
        meters.count_tasks(start, [TaskState::Running; 100].into_iter());
        assert_eq!((running.get(), meters.deadline()), (100, None));
        meters.count_tasks(start, [TaskState::Running; 2].into_iter());
        assert_eq!((running.get(), meters.deadline()), (100, Some(start + COUNT_PAUSE)));
        meters.count_tasks(start + COUNT_PAUSE, [TaskState::Running; 2].into_iter());
        assert_eq!((running.get(), meters.deadline()), (2, None));
    }

    #[test]
    fn the_proxy_counters_keep_growing_with_a_new_shim() {
        let mut meters = Meters::new(&Metrics::default());
        for accepted in [5, 7, 1] {
            meters.set_proxy(ProxyCounts { accepted, ..ProxyCounts::default() });
        }
        assert_eq!(meters.accepted.get(), 8);
    }
}

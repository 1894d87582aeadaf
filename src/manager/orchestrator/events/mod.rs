//! What the leader tells of the swarm: events for the history, and lines in its log about the setbacks of workloads.
//!
//! Both are written when their change has been committed, so a refused or repeated proposal writes none. What was so at the
//! beginning of the term is the former leader's to report.
//!
//! An event has names, codes and skep's own words. The error of a task and the message of an update may quote a value, so they
//! reach only the log. A task that changes without failing costs a few comparisons.
//!
//! | file | tells of |
//! |---|---|
//! | `report` | nothing: it takes what the others tell |
//! | `nodes` | joins, losses, roles, versions and drains |
//! | `updates` | changes of services, and their updates and rollbacks |
//! | `protections` | routes that lose a login, a password or a list of addresses |
//! | `tasks` | failed tasks, folded |
//! | `flaps` | failures that come and go, folded. It is a controller of its own, because `series` stores their counts. |
//! | `folds` | the sums of failures that repeat |
//! | `runs` | jobs that complete or fail |
//! | `records` | certificates, backups, alerts, and deploys whose command has vanished |

mod flaps;
mod folds;
mod nodes;
mod protections;
mod records;
mod report;
mod runs;
mod series;
mod tasks;
mod updates;

pub use self::flaps::FlapCounter;
use self::report::Report;
pub use self::report::Sink;
use crate::controller::{Batch, Changed, Clock, Controller};
use skep_base::history::Recorder;
use skep_consensus::store::State;

/// A controller that writes nothing to the store.
pub struct EventLog {
    report: Report,
    nodes: nodes::Nodes,
    updates: updates::Updates,
    protections: protections::Protections,
    tasks: tasks::Tasks,
    runs: runs::Runs,
    records: records::Records,
}

impl EventLog {
    pub fn new(sink: Sink, recorder: Recorder) -> Self {
        Self {
            report: Report::new(sink, recorder),
            nodes: nodes::Nodes::default(),
            updates: updates::Updates::default(),
            protections: protections::Protections::default(),
            tasks: tasks::Tasks::default(),
            runs: runs::Runs::default(),
            records: records::Records::default(),
        }
    }

    /// One whose lines go to the daemon's log.
    pub fn to_log(recorder: Recorder) -> Self {
        Self::new(Box::new(|level, line| log!(level, "{line}")), recorder)
    }
}

impl Controller for EventLog {
    fn rebuild(&mut self, state: &State) {
        self.nodes.rebuild(state, &mut self.report);
        self.updates.rebuild(state, &mut self.report);
        self.runs.rebuild(state);
        self.records.rebuild(state, &mut self.report);
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        let report = &mut self.report;
        match change {
            Changed::Node { new: Some(node), .. } => self.nodes.changed(state, node, report),
            Changed::Node { old: Some(node), new: None } => self.nodes.removed(node.id, report),
            Changed::Service { old, new: Some(service) } => {
                self.updates.changed(old, service, report);
                self.protections.changed(old, service, report);
            }
            Changed::Service { old: Some(service), new: None } => {
                self.updates.removed(service.id);
                self.protections.removed(service);
                self.runs.removed(service.id);
                self.tasks.service_removed(service.id, report);
            }
            Changed::Task { old, new: Some(new) } => {
                self.nodes.task_changed(new);
                self.runs.task_changed(old, new);
                self.tasks.changed(state, old, new, report);
            }
            Changed::Record { old, new } => self.records.changed(state, old, new, report),
            _ => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let now_ms = clock.now_ms();
        self.runs.reconcile(clock, state, &mut self.report);
        self.report.has_begun = true;
        self.nodes.reconcile(now_ms, state, batch, &mut self.report);
        self.tasks.reconcile(now_ms, batch, &mut self.report);
        self.records.reconcile(now_ms, &mut self.report);
        self.report.release(now_ms);
    }

    fn retry(&mut self) {}

    fn next_deadline(&self) -> Option<u64> {
        if !self.report.has_begun || self.runs.is_dirty() || self.records.is_dirty() {
            return Some(0);
        }
        [self.nodes.next_deadline(), self.tasks.next_deadline(), self.report.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Drop for EventLog {
    /// The next leader knows nothing of what was counted or held.
    fn drop(&mut self) {
        self.tasks.sum_up_all(&mut self.report);
        self.report.flush();
    }
}

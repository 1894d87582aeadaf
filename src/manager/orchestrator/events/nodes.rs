//! What happens to nodes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::report::Report;
use crate::controller::{Batch, Dirty};
use crate::scheduler::holds_resources;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::object::{Availability, Node, NodeState, Task};
use skep_base::types::{NodeId, Role, Selector};
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Nodes {
    /// The nodes that have joined. A comparison with this also finds the changes whose events were missed.
    seen: BTreeMap<NodeId, Seen>,
    /// The drained nodes, and whether their drain has finished.
    drains: BTreeMap<NodeId, bool>,
    dirty_drains: Dirty<NodeId>,
}

struct Seen {
    name: String,
    is_down: bool,
    is_silent: bool,
    is_shutting_down: bool,
    role: Role,
    version: String,
}

impl Nodes {
    pub fn rebuild(&mut self, state: &State, report: &mut Report) {
        let gone: Vec<_> = self.seen.keys().copied().filter(|id| state.node(*id).is_none()).collect();
        for id in gone {
            self.removed(id, report);
        }
        self.drains.retain(|id, _| state.node(*id).is_some());
        for node in state.nodes() {
            self.changed(state, node, report);
        }
    }

    pub fn changed(&mut self, state: &State, node: &Node, report: &mut Report) {
        self.compare(node, report);
        let name = &node.description.hostname;
        if node.spec.availability != Availability::Drain {
            if self.drains.remove(&node.id) == Some(false) {
                tell(report, node, format!("the drain of node {name} was cancelled"));
            }
            return;
        }
        if let Entry::Vacant(drain) = self.drains.entry(node.id) {
            let count = remaining(state, node).count();
            let tasks = if count == 1 { "task" } else { "tasks" };
            tell(report, node, format!("draining node {name}, which has {count} {tasks}"));
            drain.insert(count == 0 && !report.has_begun);
        }
        self.dirty_drains.mark(node.id);
    }

    pub fn removed(&mut self, id: NodeId, report: &mut Report) {
        self.drains.remove(&id);
        if let Some(Seen { name, .. }) = self.seen.remove(&id) {
            report.record(Level::Info, event(id, &name, format!("node {name} was removed")));
        }
    }

    pub fn task_changed(&mut self, task: &Task) {
        self.dirty_drains.extend(task.node_id.filter(|node| self.drains.get(node) == Some(&false)));
    }

    pub fn reconcile(&mut self, now_ms: u64, state: &State, batch: &mut Batch, report: &mut Report) {
        self.dirty_drains.drain(now_ms, batch, |id, _| {
            let (node, is_finished) = state.node(id).zip(self.drains.get_mut(&id))?;
            if !*is_finished && remaining(state, node).next().is_none() {
                *is_finished = true;
                tell(report, node, format!("node {} is drained", node.description.hostname));
            }
            None
        });
    }

    pub fn next_deadline(&self) -> Option<u64> {
        self.dirty_drains.next_deadline()
    }

    fn compare(&mut self, node: &Node, report: &mut Report) {
        let name = &node.description.hostname;
        let version = &node.description.engine_version;
        // A node has a certificate before it has a session and a name.
        if name.is_empty() || node.status.state == NodeState::Unknown {
            return;
        }
        let is_down = node.status.state == NodeState::Down;
        let is_shutting_down = node.description.is_shutting_down();
        let is_silent = node.is_silent();
        let now = Seen {
            name: name.clone(),
            is_down,
            is_silent,
            is_shutting_down,
            role: node.role,
            version: version.clone(),
        };
        let was_silent = self.seen.get(&node.id).is_some_and(|before| before.is_silent);
        if is_silent && !was_silent {
            report.log(log::Level::Warn, format!("node {name} does not answer"));
        } else if was_silent && !is_silent && !is_down {
            report.log(log::Level::Info, format!("node {name} answers again"));
        }
        let mut say = |level, what: String| report.record(level, event(node.id, name, format!("node {name} {what}")));
        let Some(before) = self.seen.insert(node.id, now) else {
            return say(Level::Info, format!("has joined as a {}, with skep {version}", node.role.name()));
        };
        if before.name != *name {
            say(Level::Info, format!("was named {} before", before.name));
        }
        match (is_down, before.is_down) {
            (true, false) if is_shutting_down => say(Level::Info, "is down, after a shutdown".to_owned()),
            (true, false) => say(Level::Error, "is down".to_owned()),
            (false, true) => say(Level::Info, "is back".to_owned()),
            _ if is_silent && !before.is_silent => say(Level::Warning, "does not answer".to_owned()),
            _ if before.is_silent && !is_silent => say(Level::Info, "answers again".to_owned()),
            _ if is_shutting_down && !before.is_shutting_down => say(Level::Info, "is shutting down".to_owned()),
            _ if before.is_shutting_down && !is_shutting_down => say(Level::Info, "is back".to_owned()),
            _ => {}
        }
        if before.role != node.role {
            say(Level::Info, format!("is now a {}", node.role.name()));
        }
        if before.version != *version && !before.version.is_empty() {
            say(Level::Info, format!("now runs skep {version}, after {}", before.version));
        }
    }
}

/// Tells both the log and the history.
fn tell(report: &mut Report, node: &Node, text: String) {
    report.log(log::Level::Info, text.clone());
    report.record(Level::Info, event(node.id, &node.description.hostname, text));
}

pub(super) fn event(id: NodeId, name: &str, text: String) -> Event {
    Event { node: name.to_owned(), node_id: Some(id), ..Event::new(Kind::Node, text) }
}

/// The tasks that a drain waits for. A node that is down cannot report that its tasks have stopped.
fn remaining<'a>(state: &'a State, node: &Node) -> impl Iterator<Item = &'a Task> + use<'a> {
    let is_down = node.status.state == NodeState::Down;
    let tasks = state.tasks(Selector::Node(node.id.into()));
    tasks.filter(move |task| task.service_id.is_some() && holds_resources(task) && (task.is_wanted() || !is_down))
}

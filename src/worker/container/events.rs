//! The recent events of the node's containers, by Docker's names.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::executor::status::{ContainerEvent, Status};
use crate::oci::bundle::Plan;
use skep_base::sys::time::wall_ms;
use skep_base::types::object::TaskState;
use skep_base::types::workload::details::TaskCause;

#[derive(Default)]
pub struct Events(VecDeque<ContainerEvent>);

impl Events {
    /// Adds the events that lead from one status to the next.
    pub fn add_change(&mut self, plan: &Plan, old: &Status, new: &Status) {
        for action in actions(old, new, plan.health_check.is_some()) {
            let detail = match &new.process {
                Some(process) if action == "die" => Some(("exitCode", process.exit_code.to_string())),
                _ => None,
            };
            self.add(plan, action, detail);
        }
    }

    pub fn add(&mut self, plan: &Plan, action: &str, detail: Option<(&'static str, String)>) {
        self.push(&plan.container_id, action, detail, || {
            let mut attributes = plan.description.labels.clone();
            attributes.insert("image".to_owned(), plan.description.image.clone());
            attributes.insert("name".to_owned(), plan.name.clone());
            attributes
        });
    }

    /// Adds an event. It shares the attributes of the container's earlier events, because an image's labels can be large.
    fn push(
        &mut self,
        container: &str,
        action: &str,
        detail: Option<(&'static str, String)>,
        new_attributes: impl FnOnce() -> BTreeMap<String, String>,
    ) {
        let attributes = match self.0.iter().rfind(|event| event.container == container) {
            Some(earlier) => Arc::clone(&earlier.attributes),
            None => Arc::new(new_attributes()),
        };
        let number = self.0.back().map_or(0, |last| last.number) + 1;
        if self.0.len() == KEPT_EVENTS {
            self.0.pop_front();
        }
        let container = container.to_owned();
        let action = action.to_owned();
        self.0.push_back(ContainerEvent { number, time_ms: wall_ms(), container, action, attributes, detail });
    }

    pub fn after(&self, number: u64) -> Vec<ContainerEvent> {
        self.0.iter().filter(|event| event.number > number).cloned().collect()
    }
}

pub fn is_unhealthy(status: &Status) -> bool {
    status.cause() == Some(TaskCause::Unhealthy)
}

/// Statuses may be skipped, so one change can stand for several events.
fn actions(old: &Status, new: &Status, has_health_check: bool) -> Vec<&'static str> {
    let is_started = old.process.is_none() && new.process.is_some();
    let has_ended = new.state.is_terminal();
    let is_healthy = |status: &Status| status.state == TaskState::Running && !is_unhealthy(status);
    let is_ready = !is_healthy(old) && is_healthy(new);
    let actions = [
        ("create", is_started),
        ("start", is_started),
        ("health_status: healthy", has_health_check && is_ready),
        ("health_status: unhealthy", is_unhealthy(new) && !is_unhealthy(old)),
        ("oom", has_ended && new.cause() == Some(TaskCause::OutOfMemory)),
        ("die", has_ended && new.process.is_some()),
    ];
    actions.into_iter().filter_map(|(action, is_due)| is_due.then_some(action)).collect()
}

/// Enough for a reader that looks four times a second while hundreds of containers start.
const KEPT_EVENTS: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_events_of_a_container_share_its_labels_and_keep_their_own_detail() {
        let labels = || BTreeMap::from([("team".to_owned(), "a".to_owned())]);
        let mut events = Events::default();
        events.push("one", "start", None, labels);
        events.push("two", "start", None, BTreeMap::new);
        events.push("one", "die", Some(("exitCode", "3".to_owned())), labels);

        let kept = events.after(0);

        assert!(Arc::ptr_eq(&kept[0].attributes, &kept[2].attributes));
        let shown: Vec<String> = kept.iter().map(|event| format!("{:?}", event.all_attributes())).collect();
        assert_eq!(shown, [r#"{"team": "a"}"#, "{}", r#"{"exitCode": "3", "team": "a"}"#]);
    }

    #[test]
    fn a_change_of_status_gives_each_event_once() {
        let status = |state, error: &str| Status {
            state,
            error: error.to_owned(),
            process: (state >= TaskState::Starting && state != TaskState::Rejected).then(Default::default),
            ..Status::default()
        };
        let check = |old, new| actions(&status(old, ""), &new, true).join(", ");
        assert_eq!(check(TaskState::Preparing, status(TaskState::Complete, "")), "create, start, die");
        assert_eq!(check(TaskState::Starting, status(TaskState::Running, "")), "health_status: healthy");
        assert_eq!(check(TaskState::Running, status(TaskState::Running, "")), "");
        let killed = Status::new(TaskState::Failed, "failed", TaskCause::OutOfMemory);
        assert_eq!(check(TaskState::Running, Status { process: Some(Default::default()), ..killed }), "oom, die");
        assert_eq!(check(TaskState::Preparing, status(TaskState::Rejected, "no image")), "");
    }
}

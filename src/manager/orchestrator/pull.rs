//! Whether a stop-first update may stop a task yet. The task's node first pulls the new image, so that the slot is not
//! empty during a download, and an image that does not exist stops nothing.

use super::view::{Entry, View};
use skep_base::types::workload::DOCKER_EXECUTOR;
use skep_base::types::workload::pull::{self, PullState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pull {
    /// There is nothing to wait for.
    Over,
    ToAsk,
    /// With the node's progress, if it has named any.
    UnderWay(Option<String>),
    Failed(String),
}

/// `old` runs, and is due for the update.
pub(crate) fn of(view: &View<'_>, old: &Entry<'_>) -> Pull {
    let task = old.task;
    let specs = [&old.task.spec, &view.service.spec.task];
    let [before, after] = specs.map(|spec| spec.container().map(|it| &it.image));
    let is_new_image = before != after && specs.iter().all(|spec| spec.executor() == DOCKER_EXECUTOR);
    // The new task prefers the old one's node.
    let may_stay = view.node_of(task).is_some_and(|node| view.is_eligible(node));
    let can_pull = is_new_image && may_stay;
    if !can_pull || !view.is_updating() || !task.is_serving() {
        return Pull::Over;
    }
    let Some(version) = view.service.spec_version else { return Pull::Over };
    match pull::state(task, version) {
        _ if old.record.pull_for != Some(version) => Pull::ToAsk,
        Some(PullState::Pulled) => Pull::Over,
        Some(PullState::Failed(why)) => Pull::Failed(why),
        // The new task then has its own deadline.
        _ if view.is_overdue(task, view.clock.updated_ms(task)) => Pull::Over,
        Some(PullState::Pulling(progress)) => Pull::UnderWay(Some(progress)),
        None => Pull::UnderWay(None),
    }
}

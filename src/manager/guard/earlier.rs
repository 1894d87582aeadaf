//! Finds a task that still has some data, although the guard has rightly let its successor be written.
//!
//! That is the task of a removed service, which may take a while to stop, or a one-off task that stands in for its stopped
//! service. The scheduler holds the successor back meanwhile, whether or not the data has a claim.

use std::collections::BTreeSet;

use super::writer::Writer;
use skep_base::types::Selector;
use skep_base::types::object::{NodeState, ServiceMode, ServiceSpec, Task, TaskState};
use skep_base::types::workload::one_off::STANDS_IN_INDEX;
use skep_consensus::store::State;

/// Returns the volume or path for which `task` must wait, because an earlier copy of its program still writes there.
pub fn busy_data(state: &State, task: &Task) -> Option<String> {
    if task.is_global() || task.is_one_off() || !can_write(task) {
        return None;
    }
    let spec = spec_of(task);
    let writer = Writer::of(&spec)?;
    let is_at_work = |other: &&Task| {
        let is_up = other.node_id.and_then(|id| state.node(id)).is_none_or(|it| it.status.state != NodeState::Down);
        !other.status.state.is_terminal() && is_up
    };

    let stand_ins = Selector::Custom { index: STANDS_IN_INDEX.to_owned(), value: writer.name().to_owned() };
    if state.tasks(stand_ins).any(|other| is_at_work(&other)) {
        return writer.uses.first().map(|own| own.claim.clone());
    }

    // The tasks of one removed service have the same mounts, so the first of them stands for all.
    let mut seen = BTreeSet::new();
    for other in state.tasks(Selector::DesiredState(TaskState::Remove)).filter(is_at_work) {
        let Some(id) = other.service_id.filter(|id| state.service(*id).is_none()) else { continue };
        if other.is_global() || !can_write(other) || !seen.insert(id) {
            continue;
        }
        let former_spec = spec_of(other);
        let Some(former) = Writer::of(&former_spec) else { continue };
        for own in &writer.uses {
            let is_second_copy =
                !own.is_concurrent && former.use_of(&own.data).is_some() && writer.runs_same_program(&former);
            if is_second_copy || former.server_on_files_of(own).is_some() {
                return Some(own.claim.clone());
            }
        }
    }
    None
}

fn can_write(task: &Task) -> bool {
    task.spec.container().is_some_and(|container| container.mounts.iter().any(|mount| !mount.read_only))
}

fn spec_of(task: &Task) -> ServiceSpec {
    ServiceSpec {
        annotations: task.service_annotations.clone(),
        mode: ServiceMode::Replicated { replicas: 1 },
        task: task.spec.clone(),
        ..ServiceSpec::default()
    }
}

//! Keeps clients from a database while its volume awaits a dump.
//!
//! A task that is created in that time is *isolated* for its whole life. It joins no network, and the dispatcher sends its
//! container without ports, so nodes of any version follow. The task is replaced when the volume no longer awaits the dump.
//! The stored spec and ports stay as they are: no update begins, and no other task takes a port in host mode meanwhile.
//!
//! A process listens on its host, and needs its ports to start. It is only left out of backends and names.

use crate::controller::Changed;
use crate::{records, volumes};
use skep_base::types::object::{Runtime, Service, Task, TaskState};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, labels};
use skep_base::types::workload::volumes::Claim;
use skep_consensus::store::State;

/// The label of an isolated task.
pub(super) const LABEL: &str = "skep.isolated";

pub fn is_isolated(task: &Task) -> bool {
    task.annotations.labels.contains_key(LABEL)
}

/// Whether the task was created before its volume was emptied, and would let clients in if it started.
///
/// A restore stops all tasks first. One that runs is therefore from before an upgrade, which must not cut it off.
pub fn must_not_start(state: &State, task: &Task) -> bool {
    task.status.state <= TaskState::Assigned && !is_isolated(task) && is_needed(state, task)
}

/// Returns the task as its node gets it. The names of an isolated container lead to itself, because its health check and its
/// load command may use them.
pub fn applied(mut task: Task) -> Task {
    if !is_isolated(&task) {
        return task;
    }
    let names = task.own_names();
    if let Runtime::Container(container) = &mut task.spec.runtime
        && !container.is_host()
    {
        container.hosts.extend(names.iter().map(|name| format!("127.0.0.1 {name}")));
        task.endpoint = None;
    }
    task
}

/// Whether the task's service loads dumps, and one of the task's volumes awaits one.
pub(super) fn is_needed(state: &State, task: &Task) -> bool {
    let awaits_dump = |claim: &Claim| {
        let known = records::get::<BackupState>(state, Part::of_claim(&claim.name).as_str());
        known.and_then(|it| it.awaits_known_dump_from()).is_some_and(|from| claim.generation >= from)
    };
    task.service_id.and_then(|id| state.service(id)).is_some_and(loads_dumps)
        && volumes::claims(state, task).iter().any(awaits_dump)
}

/// Whether the task must be replaced to begin or to end the isolation.
pub(super) fn is_outdated(state: &State, task: &Task) -> bool {
    let is_released = is_isolated(task) && !task.status.state.is_terminal() && !is_needed(state, task);
    is_released || must_not_start(state, task)
}

pub(super) fn loads_dumps(service: &Service) -> bool {
    !service.spec.mode.is_job() && labels::loads_dumps(&service.spec.annotations.labels)
}

/// Whether the change may alter which volumes await a dump.
pub(super) fn may_change(change: Changed<'_>) -> bool {
    let Changed::Record { old, new } = change else { return false };
    let [before, after] = [old, new].map(|record| match record {
        Some(record) if record.is::<BackupState>() => record.decode::<BackupState>()?.awaits_known_dump_from(),
        Some(record) if record.is::<Claim>() => Some(record.decode::<Claim>()?.generation),
        _ => None,
    });
    before != after
}

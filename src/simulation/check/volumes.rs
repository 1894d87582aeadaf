//! Guarantee 15: a pinned volume is never replaced by an empty one, and never has two writers of one slot unless the spec allows that.

use crate::node::SimNode;
use skep_base::types::object::{Task, UpdateOrder};
use skep_base::types::workload::volumes::{self, Claim};
use skep_consensus::store::State;
use skep_manager::records;

/// The simulator's specs have no other template than the slot.
fn names(task: &Task) -> Vec<String> {
    if task.is_global() {
        return Vec::new();
    }
    let mounts = task.spec.container().into_iter().flat_map(|it| &it.mounts);
    let mounts = mounts.filter(|mount| !volumes::is_disposable(&task.service_annotations.labels, mount));
    mounts.map(|mount| mount.source.replace("{{.Task.Slot}}", &task.slot.to_string())).collect()
}

fn claims(state: &State, task: &Task) -> Vec<Claim> {
    names(task).iter().filter_map(|name| records::get(state, name)).collect()
}

/// `task` has just got its node.
pub fn assigned(state: &State, task: &Task, nodes: &[SimNode]) {
    let claims = claims(state, task);
    let service = task.service_id.and_then(|id| state.service(id));
    let was_pinned = service.is_some_and(|it| volumes::is_pinned(&it.spec.annotations.labels))
        && volumes::is_pinned(&task.service_annotations.labels);
    // The swarm's default leaves a name alone that means a volume on each node. An author's pin never does.
    let is_by_author = service.is_some_and(|it| volumes::is_pinned_by_author(&it.spec.annotations.labels));
    for name in names(task) {
        let is_per_node = records::get::<Claim>(state, &format!("~{name}")).is_some_and(|place| place.is_per_node);
        let has_claim = claims.iter().any(|claim| claim.name == name);
        let needs_claim = was_pinned && (is_by_author || !is_per_node);
        assert!(has_claim || !needs_claim, "promise 15: {} has no claim", task.full_name());
    }
    let mut mounts = task.spec.container().into_iter().flat_map(|it| &it.mounts);
    let may_overlap = service.is_some_and(|service| {
        let mut configs = service.spec.update.iter().chain(&service.spec.rollback);
        configs.any(|it| it.order == UpdateOrder::StartFirst)
            && mounts.all(|mount| volumes::allows_overlap(&service.spec, mount))
    });
    for claim in claims {
        assert_eq!(
            Some(claim.node),
            task.node_id,
            "promise 15: {} is not with volume {}",
            task.full_name(),
            claim.name
        );
        let slot = |task: &Task| (task.service_annotations.name.clone(), task.slot);
        let others = nodes.iter().filter(|node| node.id == claim.node).flat_map(SimNode::live).map(|it| &it.task);
        let others = others.filter(|other| !other.is_one_off());
        let others = others.filter(|other| !may_overlap || other.service_id != task.service_id);
        let mut writers = others.filter(|other| slot(other) == slot(task) && names(other).contains(&claim.name));
        assert!(writers.next().is_none(), "promise 15: {} is a second writer of {}", task.full_name(), claim.name);
    }
}

/// `task` runs again in place, and its service has never started first.
pub fn restarted(state: &State, task: &Task, nodes: &[SimNode]) {
    let neighbours = nodes.iter().filter(|node| Some(node.id) == task.node_id).flat_map(SimNode::live);
    for other in neighbours.map(|process| &process.task) {
        let is_of_slot = other.id != task.id && other.service_id == task.service_id && other.slot == task.slot;
        let shares_claim = claims(state, task).iter().any(|claim| names(other).contains(&claim.name));
        assert!(!(is_of_slot && shares_claim), "promise 15: {} restarts beside another writer", task.full_name());
    }
}

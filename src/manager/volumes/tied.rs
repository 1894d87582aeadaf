//! Finds the volumes and paths that have to stay together on one node.

use std::collections::BTreeSet;

use super::{find, has_sources, live_tasks, names, sample, slots, writes_to};
use crate::records::{self, Rules as _};
use skep_base::types::NodeId;
use skep_base::types::object::{Service, Task};
use skep_base::types::workload::volumes::transfer::contains;
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_consensus::store::State;

/// A group of volumes and paths that must stay on one node, so that a transfer has to lock all of them.
/// [`Ties`](super::Ties) links services only through unclaimed volumes. This group links them through claims too.
#[derive(Debug, Default)]
pub struct TiedVolumes<'a> {
    /// The claim names of the volumes and paths.
    pub names: BTreeSet<String>,
    /// A sample task for each slot that mounts one of the `names`, with its service.
    pub tasks: Vec<(&'a Service, Task)>,
}

impl<'a> TiedVolumes<'a> {
    /// Returns the group that has the names in `pending`, and every name that these two rules add:
    ///
    /// 1. A path adds each claimed path above or below it that has the same stack or the same node.
    /// 2. If `follows_services` is set, a name adds all other volumes and claimed paths of the slots that mount it.
    ///
    /// Both rules apply again to each added name.
    pub fn of(state: &'a State, mut pending: Vec<String>, follows_services: bool) -> Self {
        let mut claimed_paths: Vec<Claim> = records::list(state).collect();
        claimed_paths.retain(|claim| !claim.is_place() && path_of(&claim.name).is_some());
        let mut untied_slots = all_slots(state);

        let mut tied = Self::default();
        while let Some(name) = pending.pop() {
            if !tied.names.insert(name.clone()) {
                continue;
            }
            let node = find(state, &name).map(|claim| claim.node);
            for other in &claimed_paths {
                let is_of_same_stack = other.name.split(':').next() == name.split(':').next();
                if (Some(other.node) == node || is_of_same_stack) && overlap(&other.name, &name) {
                    pending.push(other.name.clone());
                }
            }
            for slot in untied_slots.extract_if(.., |slot| slot.names.contains(&name)) {
                if follows_services {
                    let can_tie = |mounted: &String| path_of(mounted).is_none() || find(state, mounted).is_some();
                    pending.extend(slot.names.into_iter().filter(can_tie));
                }
                tied.tasks.push((slot.service, slot.task));
            }
        }
        tied
    }

    /// Returns a task on `node` that writes to the path `name`, but mounts none of this group's names. Such a task
    /// would keep running during a transfer.
    pub fn other_writer(&self, state: &'a State, name: &str, node: NodeId) -> Option<&'a Task> {
        let is_stopped = |task: &Task| names(task).iter().any(|it| self.names.contains(it));
        live_tasks(state, node).find(|task| task.is_wanted() && writes_to(task, name) && !is_stopped(task))
    }
}

/// Returns whether two claim names refer to the same path, or to a path and a path below it.
pub fn overlap(one: &str, other: &str) -> bool {
    contains(one, other) || contains(other, one)
}

/// One slot of a service, with a sample task and the claim names that it mounts.
struct SlotMounts<'a> {
    service: &'a Service,
    task: Task,
    names: Vec<String>,
}

/// Returns the slots of all services that have volumes or bind mounts.
fn all_slots(state: &State) -> Vec<SlotMounts<'_>> {
    let mut all = Vec::new();
    for service in state.services().filter(|service| has_sources(service)) {
        // A service without replicas counts with its first slot, which it gets back when it is scaled up.
        let (first, last) = slots(service).into_inner();
        for slot in (first..=last.max(first)).take(Claim::LIMIT.count) {
            let task = sample(service, slot);
            all.push(SlotMounts { service, names: names(&task), task });
        }
    }
    all
}

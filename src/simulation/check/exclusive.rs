//! Promise 33: an exclusive task never runs beside another task of its name and slot.

use std::collections::BTreeMap;

use crate::node::SimNode;
use skep_base::types::object::Task;

#[derive(Default)]
pub struct Exclusive {
    /// The fence of the latest task of each name and slot.
    fences: BTreeMap<(String, u64), u64>,
    /// How many exclusive tasks have begun to run.
    pub starts: u64,
    /// How many of them their guards have killed.
    pub kills: u64,
}

impl Exclusive {
    /// A guard has let its task begin.
    pub fn began(&mut self, task: &Task) {
        self.starts += 1;
        let env = &task.spec.container().unwrap().env;
        let fence = env.iter().find_map(|entry| entry.strip_prefix("SKEP_FENCE=")).unwrap().parse().unwrap();
        let former = self.fences.insert(slot(task), fence);
        assert!(former < Some(fence), "promise 33: {} has the fence {fence} after {former:?}", task.full_name());
    }

    /// After every step of the world.
    pub fn ran(&self, nodes: &[SimNode]) {
        if self.starts == 0 {
            return;
        }
        let mut running = BTreeMap::new();
        for node in nodes {
            for task in node.live().map(|process| &process.task).filter(|task| !node.permits.holds_back(task.id)) {
                if let Some(other) = running.insert(slot(task), task) {
                    let is_allowed = !task.is_exclusive() && !other.is_exclusive();
                    assert!(is_allowed, "promise 33: {} runs beside {}", task.full_name(), other.full_name());
                }
            }
        }
    }
}

fn slot(task: &Task) -> (String, u64) {
    (task.service_annotations.name.to_ascii_lowercase(), task.slot)
}

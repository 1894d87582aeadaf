//! The random lists that the tests of differences and of their receivers share.
//!
//! They come from a seed and are no strategies, because every debug build of skep would otherwise wait for proptest.

use crate::sys::entropy::SeededEntropy;
use crate::types::workload::network::{EndpointState, Overlay, OverlayEndpoint};
use crate::types::{NodeId, ObjectId};

/// Returns a list of endpoints in any order, on the nodes 1 to 3 and of the services 1 and 2. Lists draw from so few tasks,
/// addresses and names that two of them have much in common, and that endpoints share names and sometimes an address.
pub fn endpoints(seed: u64) -> Vec<OverlayEndpoint> {
    let mut random = SeededEntropy::new(seed);
    let count = random.below(12);
    let mut endpoints: Vec<_> = (0..count).map(|_| endpoint(&mut random)).collect();
    let is_ordered = random.below(100) < 80;
    if is_ordered {
        endpoints.sort_by_key(|endpoint| endpoint.task);
        endpoints.dedup_by_key(|endpoint| endpoint.task);
    }
    endpoints
}

pub fn overlay(endpoints: &[OverlayEndpoint]) -> [Overlay; 1] {
    [Overlay { endpoints: endpoints.to_vec(), ..Overlay::sample() }]
}

fn endpoint(random: &mut SeededEntropy) -> OverlayEndpoint {
    let task = random.below(12) as u8;
    let shares_address = random.below(100) < 3;
    let names = [format!("Task.{task}"), format!("slot.{}", task % 2), "db".to_owned()];
    let states = [EndpointState::Starting, EndpointState::Ready, EndpointState::Stopping];
    OverlayEndpoint {
        task: ObjectId(task.into()),
        service: (!task.is_multiple_of(4)).then_some(ObjectId(u128::from(1 + task % 2))),
        node: NodeId(u128::from(1 + task % 3)),
        address: [10, 0, 1, if shares_address { 20 } else { 20 + task }].into(),
        names: names[..random.below(4) as usize].to_vec(),
        state: states[random.below(3) as usize],
    }
}

//! The random lists that the tests of differences and of their receivers share.

use proptest::prelude::*;

use crate::types::workload::network::{EndpointState, Overlay, OverlayEndpoint};
use crate::types::{NodeId, ObjectId};

/// Lists of endpoints in any order, on the nodes 1 to 3 and of the services 1 and 2. They draw from so few tasks, addresses and
/// names that two lists have much in common, and that endpoints share names and sometimes an address.
pub fn endpoints() -> impl Strategy<Value = Vec<OverlayEndpoint>> {
    let endpoint = (0..12_u8, 0..3_usize, 0..4_usize, prop::bool::weighted(0.03));
    let endpoint = endpoint.prop_map(|(task, state, names, shares_address)| OverlayEndpoint {
        task: ObjectId(task.into()),
        service: (task % 4 != 0).then_some(ObjectId(u128::from(1 + task % 2))),
        node: NodeId(u128::from(1 + task % 3)),
        address: [10, 0, 1, if shares_address { 20 } else { 20 + task }].into(),
        names: [format!("Task.{task}"), format!("slot.{}", task % 2), "db".to_owned()][..names].to_vec(),
        state: [EndpointState::Starting, EndpointState::Ready, EndpointState::Stopping][state],
    });
    (prop::collection::vec(endpoint, 0..12), prop::bool::weighted(0.8)).prop_map(|(mut endpoints, is_ordered)| {
        if is_ordered {
            endpoints.sort_by_key(|endpoint| endpoint.task);
            endpoints.dedup_by_key(|endpoint| endpoint.task);
        }
        endpoints
    })
}

pub fn overlay(endpoints: &[OverlayEndpoint]) -> [Overlay; 1] {
    [Overlay { endpoints: endpoints.to_vec(), ..Overlay::sample() }]
}

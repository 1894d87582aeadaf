//! The check of where the swarm's services can run.

use super::{Facts, Found, fail, warn};
use crate::front::command::placement::{ADD_RUNTIME, rebalance_advice};

pub(super) fn services(facts: &Facts) -> Vec<Found> {
    let placement = &facts.placement;
    let mut found = Vec::new();
    if !placement.without_runtime.is_empty() {
        let names = placement.without_runtime.join(", ");
        found.extend(fail(format!("no node runs containers, so these services cannot start: {names}"), ADD_RUNTIME));
    }
    for service in &placement.on_one_node {
        let (text, hint) = rebalance_advice(service);
        found.extend(warn(text, hint));
    }
    found
}

//! Refuses the labels that need a higher feature level than the swarm has.

use std::collections::BTreeMap;

use skep_base::types::labels;
use skep_base::types::workload::https::route;
use skep_base::types::{Code, Status};

/// Refuses a label or an option of a route that a manager of the swarm's feature level cannot read. As leader, that
/// manager would ignore the label, or drop all routes of the service.
pub fn check_level(labels: &BTreeMap<String, String>, feature_level: u32) -> Result<(), Status> {
    let refuse =
        |message: String| Err(Status::new(Code::FailedPrecondition, message).with_hint("upgrade every manager"));
    for label in labels::ALL {
        if label.level > feature_level && labels.keys().any(|key| label.has_key(key)) {
            return refuse(format!("label {} needs feature level {}", label.key, label.level));
        }
    }
    for route in route::of(labels) {
        if route.level() > feature_level {
            let key = route::key(&route.name);
            return refuse(format!("label {key}: an option needs feature level {}", route.level()));
        }
    }
    Ok(())
}

//! Follows `depends_on` through the services of a stack.

use std::collections::BTreeSet;

use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::ServiceSpec;

/// Returns the names of the services that `service` depends on, directly or through other services of `stack`.
pub fn of(service: &str, stack: &[ServiceSpec]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut unvisited = vec![service.to_owned()];
    while let Some(name) = unvisited.pop() {
        let Some(spec) = stack.iter().find(|spec| spec.annotations.name == name) else { continue };
        for dependency in DEPENDS_ON.of(&spec.annotations.labels).into_keys() {
            if found.insert(dependency.clone()) {
                unvisited.push(dependency);
            }
        }
    }
    found
}

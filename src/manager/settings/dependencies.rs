//! Follows `depends_on` through the services of a stack.

use std::collections::BTreeSet;

use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;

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

/// Returns the services that the sites of `service` may need, including itself. Without `depends_on`, that is each
/// service of `stack` that has no site of its own.
pub fn behind_sites_of(service: &str, stack: &[ServiceSpec]) -> BTreeSet<String> {
    let mut needed = of(service, stack);
    if needed.is_empty() {
        let unrouted = stack.iter().filter(|spec| !route::is_routed(&spec.annotations.labels));
        needed.extend(unrouted.map(|spec| spec.annotations.name.clone()));
    }
    needed.insert(service.to_owned());
    needed
}

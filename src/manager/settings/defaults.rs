//! The defaults that the manager stores in the spec of a new service, whichever client has written it.
//!
//! A stored default survives every later write that does not mention it. A service that is older than a default does not
//! get it, so an unchanged deploy changes nothing. A client that compares specs calls [`complete`] first.

use super::recipes;
use crate::records;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_consensus::store::State;

/// Completes the spec of a service that is created, or that has the spec `old`.
pub fn apply(state: &State, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    complete(&of_swarm(state), old, new);
}

/// Does what [`apply`] does, for a caller that has read the swarm's settings itself.
pub fn complete(settings: &ServiceDefaults, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    settings.apply(old, new);
    recipes::add_default(old, new);
}

/// Returns the swarm's settings for new services.
pub fn of_swarm(state: &State) -> ServiceDefaults {
    records::get(state, ServiceDefaults::KEY).unwrap_or_default()
}

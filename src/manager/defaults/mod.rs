//! The defaults that the manager stores in the spec of a new service, whichever client has written it.
//!
//! A stored default survives every later write that does not mention it. A service that is older than a default does not
//! get it, so an unchanged deploy changes nothing. A client that compares specs calls [`complete`] first.

mod process_user;
mod safer;
#[cfg(test)]
mod tests;

pub use self::process_user::give_user;
pub use self::safer::{SaferDefault, keep, protect, socket_note};
use crate::settings::recipes;
use crate::volumes::{self, per_node};
use skep_base::types::labels::{PINNED_BY_SWARM, RUN_AT_CREATION, SCHEDULE};
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::defaults::ServiceDefaults;
use skep_base::types::workload::volumes::{LABEL, PIN, is_pinned};
use skep_consensus::store::State;

/// Completes the spec of a service that is created, or that has the spec `old`.
pub fn apply(state: &State, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    add_plain_defaults(&volumes::swarm_defaults(state), old, new);
}

/// Does what [`apply`] and [`protect`] do, for a caller that has read the swarm's settings itself.
///
/// It leaves out the first user of a service's processes, which comes only with a write that changes the spec anyway.
pub fn complete(settings: &ServiceDefaults, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    add_plain_defaults(settings, old, new);
    SaferDefault::SocketRo.add_if_due(old, new);
    SaferDefault::TaskPorts.add_if_due(old, new);
}

fn add_plain_defaults(settings: &ServiceDefaults, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    if let Some(old) = old {
        keep(old, new);
    }
    pin_volumes(settings, old, new);
    defer_first_run(old, new);
    recipes::add_default(old, new);
}

/// Pins the volumes of a service that is new, or that gets its first volume.
///
/// A pin that the swarm has added stays, also after the setting is turned off. A spec that has only the mark of such a pin
/// was read and edited, so its author has removed the pin on purpose.
fn pin_volumes(settings: &ServiceDefaults, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    if is_pinned(&new.annotations.labels) {
        return;
    }
    let is_marked = |spec: &ServiceSpec| PINNED_BY_SWARM.of(&spec.annotations.labels);
    let pins = if old.is_some_and(is_marked) {
        !is_marked(new)
    } else {
        settings.pin_volumes && !old.is_some_and(has_local_volume) && can_be_pinned(new)
    };
    let labels = &mut new.annotations.labels;
    labels.remove(PINNED_BY_SWARM.key);
    if pins {
        labels.insert(LABEL.to_owned(), PIN.to_owned());
        labels.insert(PINNED_BY_SWARM.key.to_owned(), true.to_string());
    }
}

fn has_local_volume(spec: &ServiceSpec) -> bool {
    spec.task.container().is_some_and(|container| container.has_local_volume())
}

/// Returns whether a pin would be accepted, and would give a claim to at least one volume.
fn can_be_pinned(spec: &ServiceSpec) -> bool {
    if spec.mode.is_global() || !has_local_volume(spec) {
        return false;
    }
    let service = Service { spec: spec.clone(), ..Service::default() };
    let names = volumes::volume_names(&volumes::sample(&service, 1));
    volumes::writes::check_names(&service).is_ok() && names.iter().any(|name| !per_node::follows_from(&service, name))
}

/// Keeps a new scheduled job from running at its creation, unless its label asks for that.
fn defer_first_run(old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
    let is_older = old.is_some_and(|old| !old.annotations.labels.contains_key(RUN_AT_CREATION.key));
    let labels = &mut new.annotations.labels;
    if labels.contains_key(SCHEDULE.key) && !is_older {
        labels.entry(RUN_AT_CREATION.key.to_owned()).or_insert_with(|| false.to_string());
    }
}

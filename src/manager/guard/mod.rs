//! Judges every write of a service, whichever interface it comes from.
//!
//! [`harms`] is a pure function of the state and a list of writes. `control` calls it for each single write, and for a
//! whole deploy before the first write of that deploy. Clients only show its answer and ask for a confirmation.
//!
//! What callers may rely on:
//!
//! - It judges what the writes add, and never what is already stored. An unchanged spec has no harm.
//! - The writes are judged in order, so a deploy that is harmful only halfway is found too.
//! - A stopped service keeps its place. Starting it is never a harm, and taking its place is.
//!
//! Not here: the words of a harm (`base::types::workload::harm`), and what only a client can know, such as which files it
//! has read.
//!
//! | file | job |
//! |---|---|
//! | `writer` | describes the data to which one service writes |
//! | `doubling` | finds second writers, and remembers which data is shared |
//! | `earlier` | finds the task of a removed service, or a one-off task, for which a new task must wait |
//! | `leaving` | finds the pinned data that a service would no longer find |
//! | `routes` | finds the routes that lose a protection or get a way around it, and remembers those that are removed |
//! | `ways_around` | finds the ports and open routes that lead around a protected route |
//! | `other_proxies` | reads the logins and address lists that services have for Traefik, Caddy and nginx-proxy |

mod doubling;
mod earlier;
pub mod leaving;
mod other_proxies;
mod routes;
#[cfg(test)]
mod tests;
pub mod ways_around;
mod writer;

pub use doubling::{doubled_databases, forget_sharing, remember_sharing, stands_in};
pub use earlier::busy_data;
pub use other_proxies::Definitions;
pub use routes::{RemovedRoutes, exposures, forget_routes, remember_routes};

use self::doubling::Writers;
use crate::volumes::stacks::written_mounts;
use skep_base::codec::envelope;
use skep_base::types::Kind;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::harm::{Harm, Remedy, ServiceWrite};
use skep_base::types::workload::https::route;
use skep_consensus::store::State;

/// Returns what these writes, taken together, would put at risk.
pub fn harms(state: &State, writes: &[ServiceWrite]) -> Vec<Harm> {
    let mut harms: Vec<Harm> = exposures(state, writes).into_iter().map(Harm::Exposure).collect();
    if !writes.iter().any(|write| has_mounts(state, write)) {
        return harms;
    }
    let mut writers = Writers::stored(state);
    for write in writes {
        harms.extend(writers.apply(write));
    }
    harms.extend(leaving::harms(state, writes));
    harms
}

/// Returns whether the guard reads anything of this spec. A client need not ask about a service that has no such spec.
pub fn concerns(spec: &ServiceSpec) -> bool {
    let has_mounts = !crate::volumes::written::mounts(spec).is_empty();
    has_mounts || route::is_routed(&spec.annotations.labels) || Definitions::concerns(spec)
}

/// Returns whether replacing `old` with `new` could have a harm, other than by the number of replicas.
pub fn may_harm(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let access = |spec: &ServiceSpec| (route::of(&spec.annotations.labels), spec.endpoint.clone());
    let is_routed = route::is_routed(&new.annotations.labels);
    written_mounts(old) != written_mounts(new) || (is_routed && access(old) != access(new))
}

/// Which harms the author of a write has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    None,
    /// The author has confirmed the change.
    Change,
    /// The author has confirmed a rollback, which has no file in which a label could be added.
    Rollback,
    /// skep undoes a failed deploy, and so returns to what ran just before. That must not open a route.
    Undo,
}

impl Consent {
    pub fn covers(self, harm: &Harm) -> bool {
        match self {
            Self::None => false,
            Self::Change => harm.remedy() == Remedy::Confirmation,
            Self::Rollback => harm.remedy() != Remedy::Never,
            Self::Undo => !harm.is_exposure(),
        }
    }
}

/// Identifies the write of a spec among those of a plan. A lease stores this for each write that its command has confirmed.
pub fn fingerprint(spec: &ServiceSpec) -> u64 {
    let mounts = crate::volumes::written::mounts(spec);
    let routes: Vec<_> = route::texts(&spec.annotations.labels).collect();
    xxhash_rust::xxh3::xxh3_64(&envelope::encode_v2(&(&spec.annotations.name, spec.mode, mounts, routes)))
}

/// Returns whether the service has a mount, before or after the write.
fn has_mounts(state: &State, write: &ServiceWrite) -> bool {
    let stored = stored_service(state, write.service()).map(|service| &service.spec);
    stored.into_iter().chain(write.spec()).any(|spec| !crate::volumes::written::mounts(spec).is_empty())
}

fn stored_service<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    state.service(state.by_name(Kind::Service, name)?.object.id())
}

//! Records each root certificate that the swarm has had, cross-signed by its predecessor.
//!
//! A user's client that trusts an old root follows this chain to the present root (`pki::user`).

use crate::records::{self, Limit, Rules};
use skep_base::pki::user::MAX_SUCCESSIONS;
use skep_base::types::Operation;
use skep_base::types::access::Permission;
use skep_base::types::object::RootRotation;
use skep_base::types::record::Record as _;
use skep_base::types::user::{Successions, User};
use skep_consensus::store::State;

/// Returns the cross-signed roots in PEM, the oldest first.
pub fn successions(state: &State) -> Vec<String> {
    records::get::<Successions>(state, Successions::KEY).unwrap_or_default().certificates
}

/// Returns the operations that add the new root of a finished rotation to the stored chain of roots.
/// Only users' clients need the chain, so a swarm without users gets no operations.
pub fn record_succession(state: &State, rotation: &RootRotation) -> Vec<Operation> {
    if records::of_kind(state, User::KIND).next().is_none() {
        return Vec::new();
    }
    let mut certificates = successions(state);
    certificates.push(rotation.cross_signed_certificate.clone());
    let excess = certificates.len().saturating_sub(MAX_SUCCESSIONS);
    certificates.drain(..excess);
    records::put_admitted(state, &Successions { certificates })
}

impl Rules for Successions {
    const NOUN: &'static str = "former root";
    const LIMIT: Limit = Limit { count: 1, bytes: 256 << 10, hint: "" };
    const READ: Permission = Permission::Administer;
    const WRITE: Permission = Permission::Administer;

    /// Returns the record unchanged, because it has no secret. A new field does not compile until it is listed here.
    fn redacted(self) -> Self {
        let Self { certificates: _ } = &self;
        self
    }
}

//! Authenticates users by their keys, and decides which fields of a spec a deployer may change.
//!
//! A user's certificate only carries the key. The [`User`] record in the store says which key is valid, and holds the
//! role and the expiry. A manager checks that record for each request. When the key stops working, the manager closes
//! the user's connections and streams.
//!
//! When a user's rights change, the manager closes the user's connections, and the client reconnects with the new
//! rights. A stream cannot be reopened, so it is closed only if the new rights do not allow it.
//!
//! A deployer has the stacks that its record names, and those that its patterns created (`manager::previews`).
//!
//! Not here: certificates (`pki::user`), the permissions of each role (`transport::access`), and which stack owns an
//! object (`control::scope`).

pub mod authentication;
pub mod fields;
pub mod roots;
mod rules;

use crate::records;
use skep_base::types::user::{User, UserRef};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

/// Returns the record of a user. It fails if the user was removed, even if a new user now has the same name.
pub fn get(state: &State, user: &UserRef) -> Result<User, Status> {
    match records::get::<User>(state, user.name()) {
        Some(record) if record.id == user.id => Ok(record),
        _ => Err(unknown_key(user.name())),
    }
}

/// Returns the error for a key that the swarm does not know.
///
/// A name that never existed gets the same error, so that a stranger cannot find out which users exist.
fn unknown_key(name: &str) -> Status {
    Status::new(Code::Unauthenticated, format!("the swarm does not know this key of user {name}"))
        .with_hint("the key was replaced, or the user removed; an admin makes a key with `skep user renew` or `add`")
}

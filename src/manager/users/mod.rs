//! Users: who holds a key, and what each role may do with the objects in the store.
//!
//! A user's certificate says nothing that counts. The record ([`User`]) pins the key, and has the role and the expiry.
//! Every entrance of a manager asks the store for each request, and ends what is open when the key stops working.
//!
//! Not here: certificates (`pki::user`), and the permissions of each role (`transport::access`).

pub mod entrance;
pub mod fields;
pub mod keys;
pub mod roots;
pub mod scope;

use crate::base::types::Status;
use crate::base::types::user::{User, UserRef};
use crate::consensus::store::State;
use crate::manager::records;

/// The record of a user. Fails if the user was removed, also if the name was added again.
pub fn get(state: &State, user: &UserRef) -> Result<User, Status> {
    records::get::<User>(state, user.name()).filter(|it| it.id == user.id).ok_or_else(|| keys::unknown(user.name()))
}

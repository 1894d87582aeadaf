//! Whether this manager serves a user now.

use std::sync::Arc;

use skep_base::pki::user::{Claim, Successions};
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::Status;
use skep_base::types::user::{Rights, UserRef};
use skep_consensus::store::Store;
use skep_manager::dispatcher::presence::SessionTable;
use skep_manager::users::{authentication, roots};

/// A manager that has long been without a leader serves no user, because it would not learn of a removal.
#[derive(Clone, Debug)]
pub struct Users {
    pub store: Arc<Store>,
    pub attendance: SessionTable,
}

impl Users {
    pub fn identify(&self, claim: &Claim) -> Result<UserRef, Status> {
        let user = self.store.view(|state| authentication::identify(state, claim))?;
        self.check(&user).map(|()| user)
    }

    pub fn check(&self, user: &UserRef) -> Result<(), Status> {
        self.store.view(|state| authentication::check(state, user, wall_ms()))?;
        self.attendance.refusal(monotonic()).map_or(Ok(()), Err)
    }

    /// As [`Self::check`], whatever the role was when the user connected.
    pub fn rights(&self, user: &UserRef) -> Result<Rights, Status> {
        let rights = self.store.view(|state| authentication::rights(state, user, wall_ms()))?;
        self.attendance.refusal(monotonic()).map_or(Ok(rights), Err)
    }

    pub fn successions(&self) -> Successions {
        let store = self.store.clone();
        Arc::new(move || store.view(roots::successions))
    }
}

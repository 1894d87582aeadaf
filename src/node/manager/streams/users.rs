//! The streams of users: their limits, and their end when the key stops working or the user may no longer open them.

use std::collections::BTreeMap;

use super::{MAX_SESSIONS, REQUEST_TIMEOUT, Server};
use crate::common::operations;
use skep_base::sys::thread;
use skep_base::types::access::Principal;
use skep_base::types::user::{Rights, UserRef};
use skep_base::types::workload::stream::Request;
use skep_base::types::{Code, ObjectId, Status};
use skep_consensus::store::State;
use skep_manager::control::scope;
use skep_manager::{previews, users};
use skep_transport::access::authorize;
use skep_transport::stream::Stream;

/// The users together leave half of the sessions to the local socket and to the leader's own jobs.
const MAX_THREADS: usize = MAX_SESSIONS / 2;
/// A client asks 64 nodes at once.
const MAX_THREADS_OF_ONE: usize = 96;
/// The streams beyond the limits that are being told so. Further ones are closed without a reason.
pub(super) const MAX_REFUSALS: usize = 32;

/// The threads of each user's streams.
#[derive(Default)]
pub(super) struct UserThreads(BTreeMap<ObjectId, usize>);

impl UserThreads {
    /// False if there is no room.
    pub fn add(&mut self, user: ObjectId) -> bool {
        let has_room = self.0.values().sum::<usize>() < MAX_THREADS
            && self.0.get(&user).is_none_or(|own| *own < MAX_THREADS_OF_ONE);
        if has_room {
            *self.0.entry(user).or_default() += 1;
        }
        has_room
    }

    pub fn remove(&mut self, user: ObjectId) {
        self.0.entry(user).and_modify(|own| *own -= 1);
        self.0.retain(|_, own| *own > 0);
    }
}

impl Server {
    /// Every manager that a user's stream passes through ends it by itself.
    pub(super) fn check_user(&self, stream: &Stream, by: Principal) -> Result<(), Status> {
        let Principal::User(user) = by else { return Ok(()) };
        let users = self.users.clone();
        stream.permit_while(move || users.rights(&user).map(drop));
        self.users.check(&user)
    }

    /// Ends a stream once its user's rights no longer allow it. Only the manager that the user has connected to does this.
    /// `asked` is the request as it came, `served` is what the user's scope made of it, and `state` is what decided that.
    pub(super) fn follow_rights(
        &self,
        stream: &Stream,
        state: &State,
        user: UserRef,
        asked: Request,
        served: Request,
    ) -> Result<(), Status> {
        let mut allowed_by = previews::rights(state, &users::get(state, &user)?);
        if allowed_by.role != user.role {
            return Err(user.rights_changed());
        }
        let store = self.store.clone();
        stream.permit_while(move || {
            let record = store.view(|state| users::get(state, &user))?;
            // The previews count, because an admin may give the name of a removed one to a stack of its own.
            let rights = store.view(|state| previews::rights(state, &record));
            if !rights.includes(&allowed_by) {
                check_again(&store.snapshot(), record.reference(), &asked, &served)
                    .map_err(|status| with_cause(status, &user, &record.rights()))?;
                allowed_by = rights;
            }
            Ok(())
        });
        Ok(())
    }

    /// Tells a user that there is no room for its stream.
    pub(super) fn refuse_user(&self, stream: Stream, user: &UserRef) -> std::io::Result<()> {
        let Some(place) = self.refusals.claim(1) else { return Ok(()) };
        let why = format!(
            "this manager has no room for another stream of user {}: it serves {MAX_THREADS_OF_ONE} of one user, and \
             {MAX_THREADS} of all",
            user.name()
        );
        let status = Status::new(Code::ResourceExhausted, why)
            .with_hint("end other sessions of `skep exec`, or connections through `skep port-forward`");
        let refuse = move || {
            stream.set_silence(Some(REQUEST_TIMEOUT));
            stream.finish(Err(status));
            drop(place);
        };
        thread::spawn("stream", refuse).map(drop)
    }
}

/// Checks that `user` would be served exactly as the open stream is.
fn check_again(state: &State, user: UserRef, asked: &Request, served: &Request) -> Result<(), Status> {
    let by = Principal::User(user);
    authorize(by, &operations::of_stream(asked))?;
    let mut narrowed = asked.clone();
    scope::narrow(state, by, |scope| scope.narrow_stream(state, &mut narrowed))?;
    // The role at the beginning has decided which details the events have.
    if narrowed == *served && !matches!(asked, Request::Events(_)) {
        return Ok(());
    }
    Err(Status::new(Code::Unavailable, "it may read less than before").with_hint("run the command again"))
}

fn with_cause(status: Status, user: &UserRef, rights: &Rights) -> Status {
    let message = format!("the rights of user {} have changed to {rights}: {}", user.name(), status.message);
    Status { message, ..status }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_leaves_room_for_others_and_all_users_for_the_manager() {
        let mut threads = UserThreads::default();
        let mut take = |user| (0..MAX_SESSIONS).filter(|_| threads.add(ObjectId(user))).count();
        assert_eq!([take(1), take(2), take(3)], [96, 32, 0]);
        threads.remove(ObjectId(1));
        assert_eq!([threads.add(ObjectId(3)), threads.add(ObjectId(3))], [true, false]);
    }
}

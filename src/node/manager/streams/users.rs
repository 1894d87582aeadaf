//! The streams of users: their limits, and their end when the key stops working.

use std::collections::BTreeMap;

use super::{MAX_SESSIONS, Server};
use crate::base::types::access::Principal;
use crate::base::types::{ObjectId, Status};
use crate::transport::stream::Stream;

/// The users together leave half of the sessions to the local socket and to the leader's own jobs.
const MAX_THREADS: usize = MAX_SESSIONS / 2;
/// A client asks 64 nodes at once.
const MAX_THREADS_OF_ONE: usize = 96;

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
        stream.permit_while(move || users.check(&user));
        self.users.check(&user)
    }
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

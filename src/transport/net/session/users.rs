//! Admits users, and closes their connections when their keys stop working or their rights change.

use super::*;
use crate::access::audit;
use skep_base::pki::user::Claim;
use skep_base::types::access::Principal;
use skep_base::types::user::UserRef;

/// The oldest connection of a user is closed when more come.
const CONNECTIONS_PER_USER: usize = 64;
const CONNECTIONS: usize = 512;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl<H: Handler> Net<H> {
    /// The user who has completed the handshake of this connection. `None` if it has no user's certificate.
    pub(super) fn user_of(&self, connection: &Connection) -> Option<Result<UserRef, Status>> {
        if connection.dial.is_some() {
            return None;
        }
        let certificate = connection.link.tls()?.peer_certificates()?.first()?;
        let user = self.handler.identify_user(&Claim::of(certificate)?);
        if let Err(status @ Status { code: Code::Unauthenticated, .. }) = &user {
            audit::denied(Principal::Anonymous, &connection.addr, status);
            self.inbox.witness.denied(Principal::Anonymous, None, &connection.addr, status);
        }
        Some(user)
    }

    /// The connection's [`Caller`] stays anonymous, so code that asks only for that grants a user nothing.
    pub(super) fn admit_user(&mut self, id: ConnectionId, user: UserRef) {
        if self.shed_worker(id) {
            return;
        }
        self.users.retain(|id, _| self.connections.get(*id).is_some_and(|it| it.stage == Stage::Open));
        let own: Vec<_> = self.users.iter().filter(|(_, (it, _))| it.id == user.id).map(|(id, _)| *id).collect();
        if own.len() >= CONNECTIONS_PER_USER {
            self.meters.evicted.add(1);
            self.close(own[0]);
        } else if self.users.len() >= CONNECTIONS {
            let status = Status::new(Code::Unavailable, "this manager has its limit of connections from users");
            return self.refuse(id, &status.with_hint("ask another manager"));
        }
        let Some(connection) = self.connections.get_mut(id) else { return };
        connection.caller = Some(Caller::Anonymous);
        connection.principal = Some(Principal::User(user));
        connection.stage = Stage::Open;
        self.authenticated(id, Class::User);
        self.send_hello(id);
        let rights = self.handler.rights_of(&user);
        self.users.insert(id, (user, rights));
        self.schedule_user_check();
    }

    /// Ends the connections, and so the watches, of keys that were removed or have expired, and of users whose rights
    /// have changed. A watch keeps the stacks that it began with.
    pub(in crate::net) fn check_users(&mut self) {
        self.is_user_check_due = false;
        self.users.retain(|id, _| self.connections.get(*id).is_some_and(|it| it.stage == Stage::Open));
        let mut ended = Vec::new();
        for (id, (user, rights)) in &self.users {
            if let Err(status) = self.handler.check_user(user) {
                ended.push((*id, status));
            } else if self.handler.rights_of(user) != *rights {
                ended.push((*id, user.rights_changed()));
            }
        }
        for (id, status) in ended {
            self.refuse(id, &status);
        }
        self.schedule_user_check();
    }

    fn schedule_user_check(&mut self) {
        if !self.users.is_empty() && !std::mem::replace(&mut self.is_user_check_due, true) {
            self.timers.insert((self.now + CHECK_INTERVAL, Timer::Users));
        }
    }
}

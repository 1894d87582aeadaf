//! Finds the principal of a call, and has the call authorized before the handler sees it.

use std::sync::Arc;

use super::*;
use crate::access::audit::{self, Action};
use crate::access::witness::Witness;
use crate::access::{authorize, delegate};
use skep_base::types::access::Principal;

/// An authorized call.
pub(super) struct Admitted<'a> {
    pub principal: Principal,
    pub action: Option<Action>,
    /// `None` if the manager that has passed the call on records it.
    pub witness: Option<Arc<Witness>>,
    /// The call's own envelope, without a principal.
    pub body: &'a [u8],
}

impl<H: Handler> Net<H> {
    /// `by` is the other end of `connection`, in the role that the store allows it. Logs a denial.
    pub(super) fn admit_call<'a>(
        &self,
        connection: &Connection,
        by: &Caller,
        request: &request::Request<'a>,
    ) -> Result<Admitted<'a>, Status> {
        let sender = connection.principal(by);
        let is_recorded = request.forwarded.is_some() && by.is_manager() && connection.class == Class::Manager;
        let witness = if is_recorded { None } else { self.inbox.witness.get() };
        let deny_action = |principal: Principal, action: Option<&Action>, status: &Status| {
            audit::denied(principal, &connection.addr, status);
            if let Some(witness) = &witness {
                witness.denied(principal, action, &connection.addr, status);
            }
        };
        let deny = |principal, status: &Status| deny_action(principal, None, status);
        // Most denials need only the call's number, so that nothing of a stranger's request is decoded.
        let caller = self.check_caller(sender, by, request).inspect_err(|status| {
            deny_action(sender, self.attempt_of(sender, request).as_ref(), status);
        })?;
        let (stated, body) = envelope::split_principal(request.body)
            .map_err(|error| Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}")))?;
        let principal = stated.map_or(Ok(caller), |it| delegate(sender, it)).inspect_err(|it| deny(sender, it))?;
        if let Principal::User(user) = &principal {
            self.handler.check_user(user).inspect_err(|status| deny(principal, status))?;
        }
        let limit = routes::route(request.call).body_limit;
        if body.len() > limit {
            let message = format!("the request has {} bytes, and at most {limit} are allowed", body.len());
            return Err(Status::new(Code::InvalidArgument, message));
        }
        let operation = (self.inbox.operations)(request.call, body)?;
        // Naming a principal never adds a permission.
        for principal in [caller, principal] {
            authorize(principal, &operation)
                .inspect_err(|status| deny_action(principal, operation.action.as_ref(), status))?;
        }
        let addr = request.forwarded.as_ref().map_or(&connection.addr, |forwarded| &forwarded.addr);
        let action = match operation.action {
            Some(action) if principal.is_stranger() => Some(action.with(format_args!("from {}", addr.escape_debug()))),
            action => action,
        };
        Ok(Admitted { principal, action, witness, body })
    }

    /// What a user has tried with a call that its role may never make.
    fn attempt_of(&self, sender: Principal, request: &request::Request<'_>) -> Option<Action> {
        if !matches!(sender, Principal::User(_)) || request.body.len() > routes::route(request.call).body_limit {
            return None;
        }
        (self.inbox.operations)(request.call, request.body).ok()?.action
    }

    /// Returns the sender, or the original caller of a forwarded call, if it may make any call with this number.
    fn check_caller(
        &self,
        sender: Principal,
        by: &Caller,
        request: &request::Request<'_>,
    ) -> Result<Principal, Status> {
        let Some(forwarded) = &request.forwarded else {
            return authorize(sender, &routes::operation(request.call)).map(|()| sender);
        };
        // `Forwarded` cannot name a user, so the manager that forwards the call names one before its body.
        if forwarded.caller == Caller::Anonymous
            && by.is_manager()
            && routes::route(request.call).forwardable
            && let Ok((Some(user @ Principal::User(_)), _)) = envelope::split_principal(request.body)
        {
            return authorize(user, &routes::operation(request.call)).map(|()| user);
        }
        // Recheck the original caller, because the forwarding manager's store may lag.
        if let Some(node) = forwarded.caller.node_id().filter(|it| self.handler.standing(*it) == Standing::Removed) {
            return Err(removed(node));
        }
        let origin = self.acting(forwarded.caller.clone());
        routes::check_forwarded(request.call, by, &origin)?;
        delegate(sender, Principal::from(&origin))
    }

    /// Handles a local client's hello that says for whom it makes its calls, or opens its stream.
    pub(super) fn act_for(&mut self, id: ConnectionId, stated: Principal) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let sender = connection.principal(&Caller::Local);
        match delegate(sender, stated) {
            Ok(principal) => connection.principal = Some(principal),
            Err(status) => {
                audit::denied(sender, "", &status);
                self.inbox.witness.denied(sender, None, "", &status);
                self.fail(id, &status);
            }
        }
    }
}

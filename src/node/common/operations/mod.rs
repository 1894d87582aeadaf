//! The rule for each call and stream: the permission that it needs, its name in a denial, and what the audit log and the
//! history say of it.
//!
//! Each type of request implements [`Ruled`] with one match. No such match has a wildcard, so a new request does not
//! compile until it has a rule. An [`Action`] gets names, and never a value: no data, label, variable, argument, token or
//! key. Its stack comes from a label or a lease, and never from a name.
//!
//! Not here: what all calls with one number have in common, such as their limits ([`routes::route`]), and whether an
//! object is the user's own (`manager::control::scope`).
//!
//! # Adding a call
//!
//! 1. Append a last variant to an enum of `base/types/workload/wire.rs`, or for a stream to `Request` in `stream.rs` beside it. Send it
//!    only to a node whose feature level knows it.
//! 2. Give it one arm in the `rule` of its type, in this folder. If the request belongs in the audit log, the arm also has an `Action`,
//!    and the `Subject` of its event. Run `INSTA_UPDATE=always cargo test -p skep-simulation rules::`, and review the new row in the
//!    table of all rules.
//! 3. Serve it where the compiler points: in `manager/control/workload/`, `node/manager/workloads.rs` or `node/manager/streams/`. If a
//!    worker may ask, check there that the object is its own.
//! 4. Add a method to `Client` in `transport/client/`.
//!
//! A route of the Docker API states its permission beside its handler, in `daemon/docker_api/routes/mod.rs`. The handler's calls are made
//! for the API's caller, and authorized again. Nobody has a new permission until `granted` in `transport/access/mod.rs` lists it.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod events;
mod nodes;
mod reads;
mod records;
mod streams;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

pub use self::events::describe;
use skep_base::codec::{DecodeError, envelope};
use skep_base::types::access::Permission;
use skep_base::types::api::{Admin, Call, LeaveRequest, Query, WatchRequest, WriteRequest};
use skep_base::types::event::Kind;
use skep_base::types::workload::stream::Request;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::wire::{NodeCall, NodeReport, WorkloadQuery, WorkloadWriteRequest};
use skep_base::types::{Code, Status};
use skep_manager::rollout::Act;
use skep_transport::access::Operation;
use skep_transport::access::audit::Action;
use skep_transport::access::witness::{Subject, Target};
use skep_transport::net::routes;

/// A request that has a rule.
pub(crate) trait Ruled {
    fn rule(&self) -> Rule;
}

/// What one request needs, and how it is recorded.
pub(crate) struct Rule {
    permission: Permission,
    /// The subject of a denial. Without one, the request has the name of its call.
    name: Option<&'static str>,
    /// `None` for a request that is logged only if it is denied.
    action: Option<Action>,
    /// The answer says which tasks run, so a manager without a leader adds what it knows of its own tasks.
    pub shows_tasks: bool,
}

impl Rule {
    const fn needs(permission: Permission) -> Self {
        Self { permission, name: None, action: None, shows_tasks: false }
    }

    fn called(self, name: &'static str) -> Self {
        Self { name: Some(name), ..self }
    }

    /// Has the request logged as `action`, and recorded in the history as an event about `subject`.
    fn logs(self, action: Action, subject: Subject) -> Self {
        Self { action: Some(action.about(subject)), ..self }
    }

    fn into_operation(self, usual_name: &'static str) -> Operation {
        Operation { name: self.name.unwrap_or(usual_name).into(), permission: self.permission, action: self.action }
    }
}

/// Decodes a call as far as its rule depends on the body. A body that cannot be read has no rule, and is refused.
pub fn of_call(call: Call, body: &[u8]) -> Result<Operation, Status> {
    let rule = rule_of_call(call, body).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep as the manager")
    })?;
    Ok(rule.into_operation(routes::route(call).name))
}

/// The action does not name the task and the node, whose names are in the store.
pub fn of_stream(request: &Request) -> Operation {
    request.rule().into_operation("this request")
}

/// Returns what the audit log says about a write that the leader makes for the author of a plan.
pub fn action_of(act: Act) -> Option<Action> {
    match act {
        Act::Workload(write) => write.rule().action,
        Act::Plain(write) => write.rule().action,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the route table demands a whole rule for every call")]
fn rule_of_call(call: Call, body: &[u8]) -> Result<Rule, DecodeError> {
    let is_v2 = envelope::is_v2(body);
    Ok(match call {
        Call::Query if is_v2 => envelope::decode_v2::<WorkloadQuery>(body)?.rule(),
        Call::Query => decode::<Query>(body)?.what.rule(),
        Call::Write if is_v2 => envelope::decode_v2::<WorkloadWriteRequest>(body)?.write.rule(),
        Call::Write => decode::<WriteRequest>(body)?.write.rule(),
        Call::Report if is_v2 => envelope::decode_v2::<NodeReport>(body)?.rule(),
        // The call's least permission is lower, because a task may attach a container.
        Call::Report => Rule::needs(Permission::Node),
        Call::Session if is_v2 => envelope::decode_v2::<NodeCall>(body)?.rule(),
        Call::Watch => decode::<WatchRequest>(body)?.rule(),
        Call::Admin => decode::<Admin>(body)?.rule(),
        Call::Leave => decode::<LeaveRequest>(body)?.rule(),
        _ => {
            let route = routes::route(call);
            Rule { action: route.action.map(|action| action()), ..Rule::needs(route.permission) }
        }
    })
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    envelope::decode(body, body.len())
}

/// Returns the rule of a request that is logged with fixed words, as an event of `kind`.
fn does(permission: Permission, verb: &'static str, noun: &'static str, kind: Kind) -> Rule {
    Rule::needs(permission).logs(Action::new(verb, noun), Subject::of(kind))
}

/// Returns the rule of a request that is logged with the caller's word for its object.
fn named(permission: Permission, verb: &'static str, noun: &'static str, name: &str, subject: Subject) -> Rule {
    Rule::needs(permission).logs(Action::new(verb, noun).named(name), subject)
}

fn volume(name: &str) -> Subject {
    Subject::at(Kind::Volume, Target::Volume(name.to_owned()))
}

fn stack_of(labels: &BTreeMap<String, String>) -> String {
    labels.get(STACK_LABEL).cloned().unwrap_or_default()
}

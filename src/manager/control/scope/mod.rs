//! Decides which objects a viewer or a deployer may read and change.
//!
//! `transport::access::authorize` has already checked that the user's role permits the kind of request. A [`Scope`]
//! then decides about the objects themselves, after their names and id prefixes have been resolved in the store. An
//! object belongs to the stack that its label names. The prefix of its name proves nothing, because the stacks `a` and
//! `a_b` can produce the same name.
//!
//! A viewer sees the objects of all stacks, but not their values. A deployer sees the objects of its own stacks in
//! full, and the objects that an admin has given to its services. Both see the nodes and the swarm's settings.
//!
//! | file | job |
//! |---|---|
//! | `read` | checks and narrows queries, reads of records, and logs |
//! | `write` | checks writes, against the same state from which the change is made |
//! | `stream` | checks and narrows exec, usage, traffic, plots, surveys, blobs and access logs |
//! | `previews` | creates a deployer's previews, and checks the removal of their volumes |
//! | `storage` | decides which stack owns a volume or an image |
//!
//! Invariants:
//!
//! - No match has a wildcard, so a new kind of request does not compile until it has a rule.
//! - A refusal quotes only what the caller has sent.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod previews;
mod read;
mod storage;
mod stream;
mod write;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use crate::control::redact::values;
use crate::users::fields::entering;
use crate::users::{self, fields};
use skep_base::types::access::Principal;
use skep_base::types::object::{Network, ServiceSpec};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::https::{mounted, route};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Code, Kind, Object, ObjectId, Selector, Status};
use skep_consensus::store::{ResolveError, State, Stored};
use skep_transport::access::audit;

/// The limits on what one viewer or deployer may read and change.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The user's record. Its `stacks` include the previews.
    user: User,
    /// The previews that were created through the user's patterns.
    previews: BTreeSet<String>,
}

/// Calls `narrow` with the scope of `by`, and logs a denial. It does nothing for a caller that has no scope.
pub fn narrow(state: &State, by: Principal, narrow: impl FnOnce(&Scope) -> Result<(), Status>) -> Result<(), Status> {
    let Some(scope) = Scope::of(state, by)? else { return Ok(()) };
    narrow(&scope).inspect_err(|status| scope.log_denial(status))
}

impl Scope {
    /// Returns whether `by` is a viewer or a deployer.
    /// It does not read the store, so it is cheap for all other callers.
    pub const fn limits(by: Principal) -> bool {
        matches!(by, Principal::User(user) if !matches!(user.role, UserRole::Admin))
    }

    /// Returns the scope of a viewer or a deployer. It is `None` for an admin, and for a caller that is not a user.
    pub fn of(state: &State, by: Principal) -> Result<Option<Self>, Status> {
        if let Principal::User(user) = by
            && Self::limits(by)
        {
            let mut user = users::get(state, &user)?;
            let previews = crate::previews::of(state, &user);
            user.stacks.extend(previews.iter().cloned());
            return Ok(Some(Self { user, previews }));
        }
        Ok(None)
    }

    /// Refuses the kinds of object that belong to no stack, and that a deploy does not need.
    pub fn check_kind(&self, kind: Kind) -> Result<(), Status> {
        match kind {
            Kind::Node | Kind::Cluster | Kind::Service | Kind::Task | Kind::Network | Kind::Secret | Kind::Config => {
                Ok(())
            }
            Kind::Extension | Kind::Resource | Kind::Volume | Kind::Token => {
                Err(self.for_admins(format_args!("reading {kind}s")))
            }
        }
    }

    /// Returns whether a watch shows the object.
    ///
    /// A watch cannot read the store, so it leaves out the objects that an admin has given to the user's stacks.
    /// It leaves out previews too, because it would not notice when an admin's stack takes the name of a removed one.
    pub fn watches(&self, object: &Object) -> bool {
        let labels = if let Object::Task(task) = object { &task.service_annotations.labels } else { object.labels() };
        let is_of_preview = labels.get(STACK_LABEL).is_some_and(|stack| self.previews.contains(stack));
        !is_of_preview && self.reads_by_label(object)
    }

    /// Returns whether the object's kind and its own labels let the user read it.
    fn reads_by_label(&self, object: &Object) -> bool {
        match object {
            Object::Node(_) | Object::Cluster(_) => true,
            Object::Task(task) => self.reads(&task.service_annotations.labels),
            Object::Service(_) | Object::Network(_) | Object::Secret(_) | Object::Config(_) => {
                self.reads(object.labels())
            }
            Object::Extension(_) | Object::Resource(_) | Object::Volume(_) | Object::Token(_) => false,
        }
    }

    /// Returns an already redacted object as the user may see it.
    /// A viewer gets no values, and nobody gets the cluster's.
    pub fn shown(&self, object: Object) -> Object {
        if self.is_viewer() || object.kind() == Kind::Cluster { values::object(object) } else { object }
    }

    /// Writes a denied read to the audit log. A write needs no such call, because it is always logged with its outcome.
    pub fn log_denial(&self, status: &Status) {
        if status.code == Code::PermissionDenied {
            audit::denied(Principal::User(self.user.reference()), "", status);
        }
    }

    fn is_viewer(&self) -> bool {
        self.user.role == UserRole::Viewer
    }

    /// Returns whether the user is a deployer of this stack.
    fn has_stack(&self, stack: &str) -> bool {
        !self.is_viewer() && self.user.stacks.contains(stack)
    }

    /// Returns whether the object with these labels belongs to a stack that the user deploys.
    fn owns(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| self.has_stack(stack))
    }

    /// Returns whether the user may read the object with these labels.
    fn reads(&self, labels: &BTreeMap<String, String>) -> bool {
        self.is_viewer() || self.owns(labels)
    }

    /// Returns a predicate for the objects that the user may read.
    fn objects<'a>(&'a self, state: &'a State) -> impl Fn(&Object) -> bool + 'a {
        let used = LazyCell::new(move || self.used_data(state));
        move |object| {
            if self.reads_by_label(object) {
                return true;
            }
            if let Object::Network(network) = object {
                return self.sees_network(state, network);
            }
            matches!(object, Object::Secret(_) | Object::Config(_)) && used.contains(&data_identity(object))
        }
    }

    /// Returns the secrets and configs that the user's services or their routes use.
    /// The user may read all their versions.
    fn used_data(&self, state: &State) -> BTreeSet<DataIdentity> {
        let mut used = Vec::new();
        for stored in state.iter(Kind::Service) {
            let service = &stored.object;
            if !self.owns(service.labels()) {
                continue;
            }
            used.extend(
                route::data(service.labels()).into_iter().filter_map(|(kind, name)| state.by_name(kind, &name)),
            );
            used.extend(service.referenced_secrets().filter_map(|id| state.get(Kind::Secret, id)));
            used.extend(service.referenced_configs().filter_map(|id| state.get(Kind::Config, id)));
        }
        used.into_iter().map(|stored| data_identity(&stored.object)).collect()
    }

    /// Returns whether the user may read a network. Everybody may read `host` and `ingress`, which every swarm has.
    fn sees_network(&self, state: &State, network: &Network) -> bool {
        if network.id == HOST_NETWORK_ID || network.spec.ingress || self.reads(&network.spec.annotations.labels) {
            return true;
        }
        let attached_services = state.find(Kind::Service, &[Selector::ReferencedNetwork(network.id)]);
        attached_services.iter().any(|stored| self.owns(stored.object.labels()))
    }

    fn sees_task(&self, state: &State, task: ObjectId) -> bool {
        state.task(task).is_some_and(|task| self.reads(&task.service_annotations.labels))
    }

    /// Looks up an object by name or id prefix, and refuses it unless it belongs to one of the user's stacks.
    fn resolve_own(&self, state: &State, kind: Kind, reference: &str) -> Result<Option<Arc<Stored>>, Status> {
        self.resolve(state, kind, reference, |object| self.owns(object.labels()))
    }

    /// Looks up an object by name or id prefix, and refuses it unless `is_allowed` accepts it.
    ///
    /// Returns `None` if there is no such object. The request itself then reports that.
    fn resolve(
        &self,
        state: &State,
        kind: Kind,
        reference: &str,
        is_allowed: impl FnOnce(&Object) -> bool,
    ) -> Result<Option<Arc<Stored>>, Status> {
        match state.resolve(kind, reference) {
            Ok(stored) if is_allowed(&stored.object) => Ok(Some(stored)),
            Ok(_) => Err(self.outside(kind, reference)),
            Err(ResolveError::NotFound) => Ok(None),
            // Refuse here, because the request's own error would list the matching objects of all stacks.
            Err(ResolveError::Ambiguous(_)) => {
                let message = format!("{reference:.200} could be any of several {kind}s");
                Err(Status::new(Code::InvalidArgument, message).with_hint("give the full id"))
            }
        }
    }

    /// Refuses to run a program in a task that has access to its node, because the program would have that access too.
    fn check_exec(&self, spec: &ServiceSpec, rights: entering::Rights) -> Result<(), Status> {
        let name = &spec.annotations.name;
        if mounted::is_mounted(&spec.annotations.labels) {
            return Err(
                self.for_admins(format_args!("service {name} has the key of a certificate, so entering its tasks"))
            );
        }
        let ways = entering::obstacles(spec, rights);
        if ways.is_empty() {
            return Ok(());
        }
        let mut ways = ways.join(", ");
        if entering::obstacles(spec, entering::Rights::OfTask).is_empty() {
            ways += ", and is kept from root's rights by cap_drop or no-new-privileges";
        }
        Err(self.for_admins(format_args!("service {name} reaches its node through {ways}, so entering its tasks")))
    }

    /// Returns the refusal of something that does not belong to the user's stacks.
    fn outside(&self, noun: impl Display, reference: &str) -> Status {
        let User { name, role, stacks, stack_patterns, .. } = &self.user;
        let stacks: Vec<&str> = stacks.difference(&self.previews).chain(stack_patterns).map(String::as_str).collect();
        let reference = reference.escape_debug().to_string();
        let message = format!("{noun} {reference:.200} is outside the stacks of the {role} {name}");
        Status::new(Code::PermissionDenied, message).with_hint(format!("{name} is limited to: {}", stacks.join(", ")))
    }

    /// Returns the refusal of an action that only admins may take.
    fn for_admins(&self, action: impl Display) -> Status {
        let name = &self.user.name;
        let role = self.user.role;
        Status::new(Code::PermissionDenied, format!("{action} is for admins, and {name} is a {role}"))
    }
}

/// Identifies a secret or config across all its versions, by its kind and its [`fields::identity`].
type DataIdentity = (Kind, (String, Option<String>));

fn data_identity(object: &Object) -> DataIdentity {
    (object.kind(), fields::identity(object.name().unwrap_or_default(), object.labels()))
}

//! Handles a write whose change id was already committed.
//!
//! A retry gets the original answer, and a different command that reuses the id is refused. Both rely on the events of
//! the original change, which the store keeps for a limited time.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_base::pki::JoinToken;
use skep_base::types::api::{Action, Write, WriteRequest};
use skep_base::types::error::{Code, Status};
use skep_base::types::object::MembershipState;
use skep_base::types::record::is_record;
use skep_base::types::{Kind, Object, ObjectId, Revision, Role};
use skep_consensus::store::watch::{Event, EventBatch};
use skep_consensus::store::{State, Store};

use super::write::object_id;

/// The events of the change at `revision`, if the event ring still holds them.
fn events(store: &Store, revision: Revision) -> Option<Arc<EventBatch>> {
    let before = Revision(revision.0.saturating_sub(1));
    let lineage = store.view(State::lineage);
    let mut cursor = store.watch_from(lineage, before).ok()?;
    store.poll(&mut cursor, 1).ok()?.into_iter().find(|batch| batch.revision == revision)
}

/// The object that a committed write concerns.
pub(super) fn written(store: &Store, request: &WriteRequest, revision: Revision) -> ObjectId {
    let (kind, reference) = match &request.write {
        Write::CreateConfig { .. } => return object_id(request.change, Kind::Config),
        Write::CreateSecret { .. } => return object_id(request.change, Kind::Secret),
        Write::CreateExtension { .. } => return object_id(request.change, Kind::Extension),
        Write::CreateResource { .. } => return object_id(request.change, Kind::Resource),
        Write::UpdateLabels { kind, object, .. } | Write::Remove { kind, object, .. } => (*kind, object.as_str()),
        Write::UpdateResource { object, .. } => (Kind::Resource, object.as_str()),
        Write::UpdateCluster { .. }
        | Write::RotateToken { .. }
        | Write::RotateRoot { .. }
        | Write::RotateUnlockKey { .. } => (Kind::Cluster, ""),
        Write::CreateToken { .. } => (Kind::Token, ""),
        Write::RemoveToken { token } => (Kind::Token, token.as_str()),
        Write::ApproveNode { node } => (Kind::Node, node.as_str()),
        Write::UpdateNode { node, .. } | Write::RemoveNode { node, .. } => (Kind::Node, node.as_str()),
    };
    // Prefer the event, because the name may now belong to another object.
    let event = events(store, revision).and_then(|batch| {
        batch.events.iter().map(|event| &event.object.object).find(|object| object.kind() == kind).map(Object::id)
    });
    let by_reference = || match kind {
        Kind::Cluster => store.view(|state| state.cluster().map(|cluster| cluster.id.into())),
        Kind::Token if reference.is_empty() => {
            // A token's id derives from its secret. A resent request has the same secret, so the lookup finds the
            // original token. A rerun command generates a new secret, so the lookup finds nothing.
            let Write::CreateToken { token, .. } = &request.write else { return None };
            let token: JoinToken = std::str::from_utf8(&token.0).ok()?.parse().ok()?;
            let id = token.object_id();
            store.view(|state| state.get(Kind::Token, id).map(|_| id))
        }
        _ => reference.parse().ok().or_else(|| {
            let stored = store.view(|state| state.resolve(kind, reference)).ok()?;
            (stored.object.meta().version == revision).then(|| stored.object.id())
        }),
    };
    event.or_else(by_reference).unwrap_or_default()
}

/// Returns an error if `request` differs from the write that was committed at `revision` under the same change id.
///
/// A command repeated with `--change-id` gets the original answer. Without this check, a different command with that id
/// would report success and do nothing. Randomly generated values, such as tokens, are not compared.
pub(super) fn mistaken(store: &Store, request: &WriteRequest, revision: Revision) -> Option<Status> {
    let batch = events(store, revision)?;
    let first = batch.events.first()?;
    if batch.events.iter().any(|event| is_of(event, request)) {
        return None;
    }
    let done = match first.action {
        Action::Create => "created",
        Action::Update => "changed",
        Action::Remove => "removed",
    };
    let object = &first.object.object;
    let which = object.name().map_or_else(|| object.id().to_string(), str::to_owned);
    let message = format!("the change {} was a different one: it {done} {} {which}", request.change, object.kind());
    let hint = "--change-id only repeats an earlier attempt of exactly the same command; leave it out";
    Some(Status::new(Code::InvalidArgument, message).with_hint(hint))
}

/// Whether `request` could have caused `event`.
fn is_of(event: &Event, request: &WriteRequest) -> bool {
    let object = &event.object.object;
    let did = |action, kind, reference: &str| {
        let is_meant = || object.has_name(reference) || object.id().to_string().starts_with(reference);
        event.action == action && object.kind() == kind && !is_record(object) && is_meant()
    };
    let made = |kind, name: &str| did(Action::Create, kind, name) && object.id() == object_id(request.change, kind);
    match (&request.write, object) {
        (Write::CreateConfig { name, data, .. }, Object::Config(config)) => {
            made(Kind::Config, name) && config.spec.data == *data
        }
        (Write::CreateSecret { name, data, .. }, Object::Secret(secret)) => {
            made(Kind::Secret, name) && secret.spec.data == *data
        }
        (Write::CreateExtension { name, .. }, _) => made(Kind::Extension, name),
        (Write::CreateResource { name, payload, .. }, Object::Resource(resource)) => {
            made(Kind::Resource, name) && resource.payload() == payload
        }
        (Write::UpdateLabels { kind, object: reference, set, .. }, _) => {
            did(Action::Update, *kind, reference)
                && set.iter().all(|(key, value)| object.labels().get(key) == Some(value))
        }
        (Write::UpdateResource { object: reference, payload, .. }, Object::Resource(resource)) => {
            did(Action::Update, Kind::Resource, reference)
                && payload.as_ref().is_none_or(|payload| resource.payload() == payload.0)
        }
        (Write::Remove { kind, object: reference, .. }, _) => did(Action::Remove, *kind, reference),
        (Write::RemoveToken { token }, _) => did(Action::Remove, Kind::Token, token),
        (Write::CreateToken { role, .. }, Object::Token(token)) => {
            event.action == Action::Create && token.role == *role
        }
        (Write::ApproveNode { node }, Object::Node(now)) => {
            did(Action::Update, Kind::Node, node) && now.spec.membership == MembershipState::Accepted
        }
        (Write::UpdateNode { node, role, availability, set, remove, .. }, Object::Node(now)) => {
            let labels = &now.spec.annotations.labels;
            let remove: BTreeSet<_> = remove.iter().collect();
            did(Action::Update, Kind::Node, node)
                && role.is_none_or(|role| now.spec.desired_role == role)
                && availability.is_none_or(|availability| now.spec.availability == availability)
                && set.iter().all(|(key, value)| remove.contains(key) || labels.get(key) == Some(value))
                && !remove.iter().any(|key| labels.contains_key(*key) && !set.contains_key(*key))
        }
        // A manager is demoted first, and removed by the leader.
        (Write::RemoveNode { node, .. }, Object::Node(now)) => {
            did(event.action, Kind::Node, node)
                && (event.action == Action::Remove || now.spec.membership == MembershipState::Leaving)
        }
        (write, Object::Cluster(cluster)) => {
            let before = event.old.as_ref().and_then(|old| match &old.object {
                Object::Cluster(cluster) => Some(cluster),
                _ => None,
            });
            let Some(before) = before else { return false };
            match write {
                Write::RotateToken { role: Role::Worker, .. } => {
                    before.root_ca.join_tokens.worker != cluster.root_ca.join_tokens.worker
                }
                Write::RotateToken { role: Role::Manager, .. } => {
                    before.root_ca.join_tokens.manager != cluster.root_ca.join_tokens.manager
                }
                Write::RotateUnlockKey { .. } => before.unlock_key() != cluster.unlock_key(),
                Write::UpdateCluster { .. } => before.root_ca == cluster.root_ca,
                Write::RotateRoot { .. } => {
                    before.spec == cluster.spec && before.root_ca.join_tokens == cluster.root_ca.join_tokens
                }
                _ => false,
            }
        }
        _ => false,
    }
}

//! Writes: from a request and the state to a change, and from its outcome to an answer.

use std::collections::BTreeMap;

use skep_base::codec::digest128;
use skep_base::types::api::{Answer, Write, WriteRequest};
use skep_base::types::error::{Code, Status};
use skep_base::types::object::{
    Annotations, Config, ConfigSpec, Extension, Kind, MembershipState, Meta, PackedResource, Secret, SecretSpec,
    Sensitive, Token,
};
use skep_base::types::{
    Change, ChangeId, Expect, NodeId, Object, ObjectId, Operation, Outcome, Refusal, Revision, Role, Selector,
    Timestamp,
};
use skep_consensus::store::{ResolveError, State, Store, Stored};
use skep_transport::net::requests::Step;

use super::Feed;
use super::cluster::{self, NewSettings};
use super::scope::Scope;
use super::{encode, nodes, refusal, repeat, room, rotate, tokens, validate};
use crate::encryption;
use skep_base::types::access::Principal;

/// What to do with a write.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "lives for one match; a box would cost every write an allocation")]
pub enum Decision {
    /// This attempt already has an outcome, which determines the answer.
    Remembered(Outcome),
    /// The attempt is new, and this is its next step.
    Step(Step<Feed>),
}

/// The labels or the indices of an object.
type Labels = BTreeMap<String, String>;

/// Why there is no change to propose.
pub(super) enum Reject {
    /// The request is invalid in any state.
    Invalid(Status),
    /// The request conflicts with the current state.
    Precondition(Status),
}

/// The change id for one attempt of a write. The first attempt uses the caller's id, and later attempts derive theirs.
pub fn attempt_id(change: ChangeId, attempt: u32) -> ChangeId {
    match attempt {
        0 => change,
        _ => ChangeId(digest128(&[b"attempt", &change.0.to_le_bytes(), &attempt.to_le_bytes()])),
    }
}

/// The change id for one attempt of a node's own request.
///
/// The id is always derived, never used as the node chose it. Only the first change with a given id is applied, so a
/// node could otherwise block one of the swarm's changes by guessing its id.
pub fn nodes_attempt_id(change: ChangeId, attempt: u32) -> ChangeId {
    ChangeId(digest128(&[b"of a node", &change.0.to_le_bytes(), &attempt.to_le_bytes()]))
}

/// The id of the object of `kind` that `change` creates.
pub fn object_id(change: ChangeId, kind: Kind) -> ObjectId {
    ObjectId(digest128(&[b"object", &change.0.to_le_bytes(), kind.name().as_bytes()]))
}

/// Decides one attempt of a write. `now_ms` is the wall clock. `reachable` lists this manager and the nodes that it has
/// a live connection to.
pub fn decide_write(
    state: &State,
    request: &WriteRequest,
    attempt: u32,
    now_ms: u64,
    reachable: &[NodeId],
) -> Decision {
    let id = attempt_id(request.change, attempt);
    if let Some(outcome) = state.remembered(id) {
        return Decision::Remembered(outcome);
    }
    if !state.covers(request.after) {
        // The store has evicted some outcomes since `request.after`, and this change's outcome may be among them.
        // Deciding the request again could apply it twice.
        return Decision::Remembered(Outcome::Forgotten);
    }
    Decision::Step(match admitted_operations(state, request, now_ms, reachable) {
        Ok(operations) => {
            Step::Propose(Change { id, after: request.after, time: Timestamp(now_ms), term: None, operations })
        }
        Err(Reject::Invalid(status)) => Step::Refuse(status),
        Err(Reject::Precondition(status)) => Step::RefuseIfConfirmed(status),
    })
}

/// Turns the outcome of an attempt into an answer, a refusal or another attempt.
pub(super) fn ended(store: &Store, request: &WriteRequest, outcome: &Outcome) -> Step<Feed> {
    match outcome {
        Outcome::Committed(revision) => {
            let id = repeat::written(store, request, *revision);
            Step::Answer(encode(&Answer::Written { id, revision: *revision }))
        }
        Outcome::Refused(Refusal::OutOfSequence { id, .. }) if !names_version_of(store, &request.write, *id) => {
            Step::Rebuild
        }
        Outcome::Refused(refused) => Step::Refuse(store.view(|state| in_words(state, &request.write, refused))),
        Outcome::Forgotten => Step::Refuse(refusal::forgotten()),
    }
}

/// Returns the operations of a write, if the swarm has room for what they create.
fn admitted_operations(
    state: &State,
    request: &WriteRequest,
    now_ms: u64,
    reachable: &[NodeId],
) -> Result<Vec<Operation>, Reject> {
    let operations = operations(state, request, now_ms, reachable)?;
    room::check(state, &operations).map_err(Reject::Precondition)?;
    Ok(operations)
}

/// Validates a write against `state`, and returns the operations that carry it out.
fn operations(
    state: &State,
    request: &WriteRequest,
    now_ms: u64,
    reachable: &[NodeId],
) -> Result<Vec<Operation>, Reject> {
    match &request.write {
        Write::CreateConfig { name, labels, data } => create(state, request, new_config(name, labels, data)?, None),
        Write::CreateSecret { name, labels, data } => create(state, request, new_secret(name, labels, data)?, None),
        Write::CreateExtension { name, description, labels } => {
            create(state, request, new_extension(name, description, labels)?, None)
        }
        Write::CreateResource { name, kind, labels, indices, payload } => {
            create_resource(state, request, name, kind, labels, indices, payload)
        }
        Write::UpdateLabels { kind, object, set, remove, .. } => {
            update_labels(state, request, *kind, object, set, remove)
        }
        Write::UpdateResource { object, payload, labels, indices, .. } => {
            let payload = payload.as_ref().map(|payload| &*payload.0);
            update_resource(state, request, object, payload, labels.as_ref(), indices.as_ref())
        }
        Write::UpdateNode { node, role, availability, set, remove, .. } => {
            let wanted = nodes::NodeUpdate { role: *role, availability: *availability, set, remove };
            let stored = resolve(state, Kind::Node, node)?;
            expect_version(&stored, node, if_version(&request.write))?;
            nodes::update(state, &stored, &wanted, reachable)
        }
        Write::RemoveNode { node, force } => {
            let stored = resolve(state, Kind::Node, node)?;
            nodes::remove(state, &stored, *force, reachable)
        }
        Write::Remove { kind, object, if_version } => remove(state, *kind, object, *if_version),
        Write::UpdateCluster {
            snapshot_bytes,
            keep_bytes,
            node_certificate_expiry_ms,
            expired_grace_ms,
            approve_joins,
            autolock,
            ..
        } => {
            let settings = NewSettings {
                snapshot_bytes: *snapshot_bytes,
                keep_bytes: *keep_bytes,
                node_certificate_expiry_ms: *node_certificate_expiry_ms,
                expired_grace_ms: *expired_grace_ms,
                approve_joins: *approve_joins,
                autolock: autolock.as_ref(),
            };
            cluster::update_settings(state, request, &settings)
        }
        Write::RotateUnlockKey { key } => cluster::rotate_unlock_key(state, request, key),
        Write::RotateToken { role, token } => cluster::rotate_token(state, request, *role, tokens::text(state, token)?),
        Write::CreateToken { role, labels, ttl_ms, uses, token } => {
            create_token(state, token, *role, labels, *ttl_ms, *uses, now_ms)
        }
        Write::RemoveToken { token } => {
            let stored = resolve(state, Kind::Token, token)?;
            Ok(vec![Operation::Remove { kind: Kind::Token, id: stored.object.id(), version: None }])
        }
        Write::ApproveNode { node } => update(state, request, Kind::Node, node, |object| {
            let Object::Node(node) = object else { return Ok(()) };
            if node.spec.membership == MembershipState::Pending {
                encryption::check_newcomer(state, node)?;
            }
            tokens::approve(node, now_ms);
            Ok(())
        }),
        Write::RotateRoot { root, skip, resume } => {
            let cluster = rotate::rotate(state, root, skip, *resume, request.change, now_ms)?;
            Ok(vec![Operation::Update(Object::Cluster(Box::new(cluster)))])
        }
    }
}

/// Validates a new config. [`create`] gives it its id.
fn new_config(name: &str, labels: &Labels, data: &[u8]) -> Result<Object, Reject> {
    validate::data_name(Kind::Config, name)?;
    validate::config_data(data)?;
    validate::attributes([labels])?;
    let spec = ConfigSpec { annotations: annotations(name, labels), data: data.to_vec(), templating: None };
    Ok(Config { id: ObjectId(0), meta: Meta::default(), spec }.into())
}

/// Validates a new secret. [`create`] gives it its id.
fn new_secret(name: &str, labels: &Labels, data: &Sensitive) -> Result<Object, Reject> {
    validate::data_name(Kind::Secret, name)?;
    validate::secret_data(&data.0)?;
    validate::attributes([labels])?;
    let spec =
        SecretSpec { annotations: annotations(name, labels), data: data.clone(), templating: None, driver: None };
    Ok(Secret { id: ObjectId(0), meta: Meta::default(), spec, internal: false }.into())
}

/// Validates a new extension. [`create`] gives it its id.
fn new_extension(name: &str, description: &str, labels: &Labels) -> Result<Object, Reject> {
    validate::free_name(Kind::Extension, name)?;
    validate::attributes([labels])?;
    let annotations = annotations(name, labels);
    Ok(Extension { id: ObjectId(0), meta: Meta::default(), annotations, description: description.to_owned() }.into())
}

fn annotations(name: &str, labels: &Labels) -> Annotations {
    Annotations { name: name.to_owned(), labels: labels.clone(), ..Annotations::default() }
}

/// Returns the operations that create a resource, provided that the extension `kind` still exists when they apply.
fn create_resource(
    state: &State,
    request: &WriteRequest,
    name: &str,
    kind: &str,
    labels: &Labels,
    indices: &Labels,
    payload: &[u8],
) -> Result<Vec<Operation>, Reject> {
    validate::free_name(Kind::Resource, name)?;
    if kind.is_empty() {
        let status = Status::new(Code::InvalidArgument, "Resource must belong to an Extension");
        return Err(Reject::Invalid(status.with_hint("name one: `--kind EXTENSION`")));
    }
    validate::payload(payload)?;
    validate::attributes([labels, indices])?;

    let extension =
        state.by_name(Kind::Extension, kind).ok_or_else(|| Reject::Precondition(refusal::not_registered(kind)))?;
    let registered = extension.object.name().unwrap_or(kind);
    let require = Operation::Require { kind: Kind::Extension, id: extension.object.id(), expect: Expect::Present };
    let text = (name, registered, payload);
    let resource = PackedResource::new(ObjectId(0), Meta::default(), text, labels.clone(), indices.clone());
    create(state, request, Object::Resource(resource), Some(require))
}

fn update_labels(
    state: &State,
    request: &WriteRequest,
    kind: Kind,
    reference: &str,
    set: &Labels,
    remove: &[String],
) -> Result<Vec<Operation>, Reject> {
    if !matches!(kind, Kind::Config | Kind::Secret) {
        let message = format!("the labels of a {kind} cannot be changed this way");
        return Err(Reject::Invalid(Status::new(Code::InvalidArgument, message)));
    }
    update(state, request, kind, reference, |object| {
        let labels = match object {
            Object::Config(config) => &mut config.spec.annotations.labels,
            Object::Secret(secret) => &mut secret.spec.annotations.labels,
            _ => return Ok(()),
        };
        for key in remove {
            labels.remove(key);
        }
        labels.extend(set.iter().map(|(key, value)| (key.clone(), value.clone())));
        validate::attributes([&*labels])
    })
}

/// Returns the operations that replace those parts of a resource that are `Some`.
fn update_resource(
    state: &State,
    request: &WriteRequest,
    reference: &str,
    payload: Option<&[u8]>,
    labels: Option<&Labels>,
    indices: Option<&Labels>,
) -> Result<Vec<Operation>, Reject> {
    if let Some(payload) = payload {
        validate::payload(payload)?;
    }
    let stored = resolve(state, Kind::Resource, reference)?;
    expect_version(&stored, reference, if_version(&request.write))?;
    let Object::Resource(resource) = &stored.object else { return Ok(Vec::new()) };
    // This is the most frequent write. It bypasses `update`, whose copy of the old payload costs cache misses.
    let resource = resource.changed(payload, labels, indices);
    validate::attributes([resource.labels(), resource.indices()]).map_err(Reject::Precondition)?;
    Ok(vec![Operation::Update(Object::Resource(resource))])
}

fn create_token(
    state: &State,
    token: &Sensitive,
    role: Role,
    labels: &Labels,
    ttl_ms: Option<u64>,
    uses: Option<u32>,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    validate::attributes([labels])?;
    tokens::conditions(ttl_ms, uses)?;
    let made = tokens::parse(state, token)?;
    let expires_at = ttl_ms.map(|ttl| Timestamp(now_ms.saturating_add(ttl)));
    let annotations = Annotations { labels: labels.clone(), ..Annotations::default() };
    let token = Token {
        id: made.object_id(),
        meta: Meta::default(),
        annotations,
        role,
        expires_at,
        uses_left: uses,
        root_digest: made.digest(),
        secret_digest: Sensitive(made.secret_digest().to_vec()),
    };
    tokens::create(state, &made, token)
}

/// Returns the operations that create `object`. The object's id derives from the caller's change id, so a repeated
/// request creates the same object.
fn create(
    state: &State,
    request: &WriteRequest,
    mut object: Object,
    require: Option<Operation>,
) -> Result<Vec<Operation>, Reject> {
    let kind = object.kind();
    let id = object_id(request.change, kind);
    match &mut object {
        Object::Config(config) => config.id = id,
        Object::Secret(secret) => secret.id = id,
        Object::Extension(extension) => extension.id = id,
        Object::Resource(resource) => resource.id = id,
        _ => {}
    }
    let name = object.name().unwrap_or_default();
    if let Some(holder) = state.by_name(kind, name) {
        return Err(Reject::Precondition(refusal::already_exists(kind, name, holder.object.id())));
    }
    Ok(require.into_iter().chain([Operation::Create(object)]).collect())
}

/// Returns the operations that apply `change` to the object that `reference` names.
pub(super) fn update(
    state: &State,
    request: &WriteRequest,
    kind: Kind,
    reference: &str,
    change: impl FnOnce(&mut Object) -> Result<(), Status>,
) -> Result<Vec<Operation>, Reject> {
    let stored = resolve(state, kind, reference)?;
    expect_version(&stored, reference, if_version(&request.write))?;
    let mut object = stored.object.clone();
    // The error is a `Precondition` because it depends on the stored object. For example, the object's existing labels
    // count towards the size limit.
    change(&mut object).map_err(Reject::Precondition)?;
    Ok(vec![Operation::Update(object)])
}

/// Returns the operations that remove a secret or config for `by`, after all checks that a request would get.
pub(crate) fn removal_for(state: &State, kind: Kind, id: ObjectId, by: Principal) -> Result<Vec<Operation>, Status> {
    if let Some(scope) = Scope::of(state, by)? {
        scope.check_write(state, &Write::Remove { kind, object: id.to_string(), if_version: None })?;
    }
    remove(state, kind, &id.to_string(), None)
        .map_err(|(Reject::Invalid(status) | Reject::Precondition(status))| status)
}

fn remove(state: &State, kind: Kind, reference: &str, if_version: Option<Revision>) -> Result<Vec<Operation>, Reject> {
    if !matches!(kind, Kind::Config | Kind::Secret | Kind::Extension | Kind::Resource) {
        let message = format!("a {kind} cannot be removed this way");
        return Err(Reject::Invalid(Status::new(Code::InvalidArgument, message)));
    }
    let stored = resolve(state, kind, reference)?;
    expect_version(&stored, reference, if_version)?;
    let id = stored.object.id();
    let mut operations = Vec::new();
    if let Some((by, any_of)) = users(&stored.object) {
        let names = user_names(state, by, &any_of);
        if !names.is_empty() {
            return Err(Reject::Precondition(refusal::in_use(
                kind,
                stored.object.name().unwrap_or(reference),
                by,
                &names,
            )));
        }
        operations.push(Operation::RequireNone { kind: by, any_of });
    }
    operations.push(Operation::Remove { kind, id, version: if_version });
    Ok(operations)
}

/// The kind of object that can refer to `object`, and the selectors that find such references.
fn users(object: &Object) -> Option<(Kind, Vec<Selector>)> {
    match object {
        Object::Secret(secret) => {
            let of_routes = crate::https::claims::users_of_secret(&secret.spec.annotations.name);
            Some((Kind::Service, vec![Selector::ReferencedSecret(secret.id), of_routes]))
        }
        Object::Config(config) => {
            let of_routes = crate::https::claims::users_of_config(&config.spec.annotations.name);
            Some((Kind::Service, vec![Selector::ReferencedConfig(config.id), of_routes]))
        }
        Object::Extension(extension) => {
            Some((Kind::Resource, vec![Selector::Kind(extension.annotations.name.clone())]))
        }
        _ => None,
    }
}

/// The names of the referring objects. Returns one more than a message lists, so that the message can add "and more".
fn user_names(state: &State, by: Kind, any_of: &[Selector]) -> Vec<String> {
    let users = state.find_some(by, any_of, 11);
    users.into_iter().map(|user| refusal::name(state, by, user.object.id())).collect()
}

/// Finds the target of a write by name, id or id prefix.
pub(super) fn resolve(state: &State, kind: Kind, reference: &str) -> Result<std::sync::Arc<Stored>, Reject> {
    let unresolved = |error| Reject::Precondition(refusal::unresolved(state, kind, reference, &error));
    let stored = state.resolve(kind, reference).map_err(unresolved)?;
    // Refuse a short id prefix. The user may mean the name of a removed object, and that name could happen to match the
    // start of another object's id.
    if reference.len() < SHORTEST_ID && !stored.object.has_name(reference) {
        let status = refusal::not_found(kind, reference);
        let hint = format!("to change {kind} {}, give at least {SHORTEST_ID} characters of its id", stored.object.id());
        return Err(Reject::Precondition(status.with_hint(hint)));
    }
    // A node chooses its own host name, and could pose as another node by choosing a prefix of that node's id.
    if kind == Kind::Node && reference.len() >= SHORTEST_ID && stored.object.has_name(reference) {
        let begins = state.find_some(kind, &[Selector::IdPrefix(reference.to_owned())], 2);
        if let Some(other) = begins.into_iter().find(|other| other.object.id() != stored.object.id()) {
            return Err(unresolved(ResolveError::Ambiguous(vec![stored.object.id(), other.object.id()])));
        }
    }
    Ok(stored)
}

/// The minimum length of an id prefix that selects the target of a write.
const SHORTEST_ID: usize = 6;

pub(super) fn expect_version(stored: &Stored, reference: &str, expected: Option<Revision>) -> Result<(), Reject> {
    let found = stored.object.meta().version;
    match expected {
        Some(expected) if expected != found => {
            let kind = stored.object.kind();
            Err(Reject::Precondition(refusal::out_of_sequence(kind, reference, Some(expected), Some(found))))
        }
        _ => Ok(()),
    }
}

pub(super) fn cluster_id(state: &State) -> Result<ObjectId, Reject> {
    state.cluster().map(|cluster| cluster.id.into()).ok_or_else(|| {
        Reject::Precondition(
            Status::new(Code::FailedPrecondition, "the swarm has no settings yet")
                .with_hint("`skep status` shows this manager's progress"),
        )
    })
}

/// Whether the caller required a specific version of object `id`. A change may also have version conditions on other
/// objects, which the caller does not know about.
fn names_version_of(store: &Store, write: &Write, id: ObjectId) -> bool {
    if_version(write).is_some()
        && match write {
            Write::UpdateNode { node, .. } => {
                store.view(|state| state.resolve(Kind::Node, node)).is_ok_and(|stored| stored.object.id() == id)
            }
            _ => true,
        }
}

/// Turns a refusal from the apply stage into an error that uses the names in the request.
fn in_words(state: &State, write: &Write, refused: &Refusal) -> Status {
    match (write, refused) {
        (
            Write::CreateConfig { name, .. }
            | Write::CreateSecret { name, .. }
            | Write::CreateExtension { name, .. }
            | Write::CreateResource { name, .. },
            Refusal::NameConflict { kind, holder } | Refusal::Exists { kind, id: holder },
        ) => refusal::already_exists(*kind, name, *holder),
        (Write::CreateResource { kind: registered, .. }, Refusal::NotFound { kind: Kind::Extension, .. }) => {
            refusal::not_registered(registered)
        }
        (_, Refusal::OutOfSequence { kind, id, found }) => {
            refusal::out_of_sequence(*kind, argument(write, *id).as_str(), if_version(write), *found)
        }
        (_, Refusal::NotFound { kind, id }) => refusal::not_found(*kind, argument(write, *id).as_str()),
        (Write::Remove { kind, object, .. }, Refusal::Referenced { kind: by, by: user }) => {
            let stored = state.resolve(*kind, object).ok();
            let selected = stored.as_ref().and_then(|stored| users(&stored.object));
            let mut names = selected.map(|(by, any_of)| user_names(state, by, &any_of)).unwrap_or_default();
            if names.is_empty() {
                names.push(refusal::name(state, *by, *user));
            }
            let name = stored.as_ref().and_then(|stored| stored.object.name()).unwrap_or(object);
            refusal::in_use(*kind, name, *by, &names)
        }
        _ => refusal::other(refused),
    }
}

/// The name or id by which the request refers to its object, or else `id`.
fn argument(write: &Write, id: ObjectId) -> String {
    match write {
        Write::UpdateLabels { object, .. } | Write::UpdateResource { object, .. } | Write::Remove { object, .. } => {
            object.clone()
        }
        Write::RemoveToken { token: object } | Write::ApproveNode { node: object } => object.clone(),
        Write::UpdateCluster { .. }
        | Write::RotateToken { .. }
        | Write::RotateRoot { .. }
        | Write::RotateUnlockKey { .. } => "default".to_owned(),
        Write::UpdateNode { node, .. } | Write::RemoveNode { node, .. } => node.clone(),
        _ => id.to_string(),
    }
}

const fn if_version(write: &Write) -> Option<Revision> {
    match write {
        Write::UpdateLabels { if_version, .. }
        | Write::UpdateResource { if_version, .. }
        | Write::Remove { if_version, .. }
        | Write::UpdateCluster { if_version, .. }
        | Write::UpdateNode { if_version, .. } => *if_version,
        _ => None,
    }
}

impl From<Status> for Reject {
    fn from(status: Status) -> Self {
        Self::Invalid(status)
    }
}

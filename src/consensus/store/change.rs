//! Executes a change atomically. Each operation sees the effects of the previous ones.

use std::sync::Arc;

use super::state::{State, Stored};
use super::table::{Conflict, New};
use super::watch::{Event, EventBatch, Events};
use skep_base::sys::faults::{Fault, planted};
use skep_base::sys::time;
use skep_base::types::api::Action;
use skep_base::types::change::InvalidChange;
use skep_base::types::limits::MAX_LABEL_BYTES;
use skep_base::types::object::Meta;
use skep_base::types::workload::change::{TaskEdit, TaskOperation};
use skep_base::types::{Expect, Kind, Object, ObjectId, Operation, Refusal, Revision, Timestamp};

/// An operation, with the work that can be done in advance: outside the store's lock, or on another thread.
#[derive(Debug)]
pub struct Prepared(pub(super) Step);

#[derive(Debug)]
pub(super) enum Step {
    AsGiven(Operation),
    /// A new object, built in advance with a predicted revision. It is stored as is if the prediction holds.
    Create(New),
    Task(TaskOperation),
}

impl Prepared {
    /// Prepares an operation of a change made at `time`, assuming revision `guess`. A wrong guess only costs time.
    pub fn new(operation: Operation, guess: Revision, time: Timestamp) -> Self {
        match operation {
            Operation::Create(object) => Self(Step::Create(New::of(with_meta(object, created(guess, time))))),
            other => other.into(),
        }
    }
}

impl Prepared {
    pub(crate) const fn task(operation: TaskOperation) -> Self {
        Self(Step::Task(operation))
    }
}

impl From<Operation> for Prepared {
    fn from(operation: Operation) -> Self {
        Self(Step::AsGiven(operation))
    }
}

/// Carries out the operations of a change made at `time` under the next revision, or leaves `state` as it was.
pub(super) fn execute(
    state: &mut State,
    operations: impl ExactSizeIterator<Item = Prepared>,
    time: Timestamp,
) -> Result<EventBatch, Refusal> {
    if operations.len() == 0 {
        return Err(Refusal::Invalid(InvalidChange::Empty));
    }
    let revision = state.revision.next();
    let made = if planted(Fault::ClockInApply) { Timestamp(time::monotonic().as_nanos()) } else { time };
    // Most changes have one event, which needs no allocation.
    let mut earlier = Vec::new();
    let mut last = None;
    // A refused change is undone from its events, and a revocation produces no event. So apply revocations only after
    // all other operations have succeeded.
    let mut revoked = Vec::new();
    for Prepared(prepared) in operations {
        let done = match prepared {
            Step::AsGiven(Operation::Revoke { node, until }) => {
                revoked.push((node, until));
                continue;
            }
            Step::Task(operation) => edit_task(state, operation, revision, made),
            Step::AsGiven(operation) => step(state, operation, revision, made),
            Step::Create(new) if *new.stored.object.meta() == created(revision, made) => create(state, new).map(Some),
            Step::Create(new) => {
                let stored = Arc::into_inner(new.stored).expect("nobody else has seen it");
                step(state, Operation::Create(stored.object), revision, made)
            }
        };
        match done {
            Ok(None) => {}
            Ok(Some(event)) => {
                if let Some(before) = last.replace(event) {
                    earlier.push(before);
                }
            }
            Err(refusal) => {
                if !planted(Fault::RefusedChangeHalfDone) {
                    undo(state, earlier.into_iter().chain(last));
                }
                return Err(refusal);
            }
        }
    }
    for (node, until) in revoked {
        state.revoke(node, until, made);
    }
    state.revision = revision;
    Ok(EventBatch::new(revision, Events::new(earlier, last)))
}

/// One operation. Checks everything before it changes anything.
fn step(
    state: &mut State,
    operation: Operation,
    revision: Revision,
    time: Timestamp,
) -> Result<Option<Event>, Refusal> {
    match operation {
        Operation::Create(object) => create(state, New::of(with_meta(object, created(revision, time)))).map(Some),
        Operation::Update(object) => update(state, object, revision, time).map(Some),
        Operation::Remove { kind, id, version } => {
            let found = state.get(kind, id).ok_or(Refusal::NotFound { kind, id })?;
            let found = found.object.meta().version;
            if version.is_some_and(|wanted| wanted != found) {
                return Err(Refusal::OutOfSequence { kind, id, found: Some(found) });
            }
            let old = state.replace(kind, id, None).expect("it was found above");
            Ok(Some(Event { action: Action::Remove, object: old, old: None }))
        }
        Operation::Require { kind, id, expect } => require(state, kind, id, expect).map(|()| None),
        Operation::RequireNone { kind, any_of } => match state.find_some(kind, &any_of, 1).first() {
            Some(stored) => Err(Refusal::Referenced { kind, by: stored.object.id() }),
            None => Ok(None),
        },
        Operation::UseToken(id) => use_token(state, id, revision, time),
        Operation::Revoke { .. } => Ok(None),
    }
}

/// Edits a task. Does nothing if the task is gone or the edit is obsolete.
fn edit_task(
    state: &mut State,
    TaskOperation { task: id, edit }: TaskOperation,
    revision: Revision,
    time: Timestamp,
) -> Result<Option<Event>, Refusal> {
    let Some(task) = state.task(id) else { return Ok(None) };
    if edit == TaskEdit::Remove {
        return step(state, Operation::Remove { kind: Kind::Task, id, version: None }, revision, time);
    }
    edit.applied_to(task, time).map(|task| update(state, task.into(), revision, time)).transpose()
}

/// Counts one use of a token, which must be valid at `time`. A token with unlimited uses is only checked.
fn use_token(state: &mut State, id: ObjectId, revision: Revision, time: Timestamp) -> Result<Option<Event>, Refusal> {
    let kind = Kind::Token;
    let stored = state.get(kind, id).ok_or(Refusal::NotFound { kind, id })?;
    let Object::Token(token) = &stored.object else { return Err(Refusal::NotFound { kind, id }) };
    if token.is_spent(time).is_some() {
        return Err(Refusal::TokenSpent { id });
    }
    let Some(left) = token.uses_left else { return Ok(None) };
    let mut token = token.clone();
    token.uses_left = Some(left - 1);
    update(state, Object::Token(token), revision, time).map(Some)
}

const fn created(revision: Revision, time: Timestamp) -> Meta {
    Meta { version: revision, created_at: time, updated_at: time }
}

fn create(state: &mut State, new: New) -> Result<Event, Refusal> {
    let kind = new.kind;
    let id = new.id;
    check_shape(&new.stored.object)?;
    match state.create(&new) {
        Err(Conflict::Id) => return Err(Refusal::Exists { kind, id }),
        Err(Conflict::Name(holder)) => return Err(Refusal::NameConflict { kind, holder }),
        Ok(()) => {}
    }
    Ok(Event { action: Action::Create, object: new.stored, old: None })
}

fn update(state: &mut State, object: Object, revision: Revision, time: Timestamp) -> Result<Event, Refusal> {
    let kind = object.kind();
    let id = object.id();
    check_shape(&object)?;
    let old = state.get(kind, id).ok_or(Refusal::NotFound { kind, id })?;
    let found = *old.object.meta();
    if found.version != object.meta().version && !planted(Fault::VersionUnchecked) {
        return Err(Refusal::OutOfSequence { kind, id, found: Some(found.version) });
    }
    // An unchanged name cannot conflict.
    if object.name_bytes() != old.object.name_bytes() {
        check_name(state, &object)?;
    }
    let meta = Meta { version: revision, created_at: found.created_at, updated_at: time };
    let stored = with_meta(object, meta);
    let old = state.replace(kind, id, Some(stored.clone()));
    Ok(Event { action: Action::Update, object: stored, old })
}

fn require(state: &State, kind: Kind, id: ObjectId, expect: Expect) -> Result<(), Refusal> {
    let found = state.get(kind, id).map(|stored| stored.object.meta().version);
    match (expect, found) {
        _ if planted(Fault::RequireUnchecked) => Ok(()),
        (Expect::Present, Some(_)) | (Expect::Absent, None) => Ok(()),
        (Expect::Version(wanted), Some(version)) if wanted == version => Ok(()),
        (Expect::Present, None) => Err(Refusal::NotFound { kind, id }),
        (Expect::Absent, Some(_)) => Err(Refusal::Exists { kind, id }),
        (Expect::Version(_), found) => Err(Refusal::OutOfSequence { kind, id, found }),
    }
}

fn check_shape(object: &Object) -> Result<(), Refusal> {
    if object.kind().has_unique_names() && object.name_bytes().is_none() {
        return Err(Refusal::Invalid(InvalidChange::NameMissing));
    }
    let labels = object.labels();
    let indices = object.indices();
    let bytes = || labels.iter().chain(indices).map(|(key, value)| key.len() + value.len()).sum::<usize>();
    if !(labels.is_empty() && indices.is_empty()) && bytes() > MAX_LABEL_BYTES {
        return Err(Refusal::Invalid(InvalidChange::LabelsTooLarge));
    }
    Ok(())
}

fn check_name(state: &State, object: &Object) -> Result<(), Refusal> {
    let kind = object.kind();
    let id = object.id();
    if !kind.has_unique_names() {
        return Ok(());
    }
    let Some(name) = object.name_bytes() else { return Ok(()) };
    match state.table(kind).named(name).next().map(|holder| holder.object.id()) {
        Some(holder) if holder != id && !planted(Fault::NameUnchecked) => Err(Refusal::NameConflict { kind, holder }),
        _ => Ok(()),
    }
}

fn with_meta(mut object: Object, meta: Meta) -> Arc<Stored> {
    *object.meta_mut() = meta;
    Arc::new(Stored::new(object))
}

/// Rolls back the events of a refused change, in reverse order.
fn undo(state: &mut State, events: impl DoubleEndedIterator<Item = Event>) {
    for event in events.rev() {
        let kind = event.object.object.kind();
        let id = event.object.object.id();
        let before = match event.action {
            Action::Create => None,
            Action::Update => event.old,
            Action::Remove => Some(event.object),
        };
        state.replace(kind, id, before);
    }
}

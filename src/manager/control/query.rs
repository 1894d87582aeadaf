//! Answers read requests.

use std::sync::Arc;

use bytes::Bytes;

use crate::control::scope::Scope;
use skep_base::codec::envelope;
use skep_base::types::api::{
    Answer, ChangeReport, Filter, ObjectAnswer, PAGE_BYTES, PAGE_OBJECTS, Query, QueryKind, ReportedState,
};
use skep_base::types::error::{Code, Status};
use skep_base::types::{ChangeId, Kind, ObjectId, Outcome, Refusal, Revision, Role};
use skep_consensus::store::{State, Stored};
use skep_transport::net::requests::Step;

use super::Feed;
use super::write::attempt_id;
use super::{Context, Control, encode, filter, redact, refusal, report, rotate};

/// The maximum number of objects scanned for one page of a list. A filter on a rare label scans every object, and runs
/// on the thread that serves all sockets. This limit keeps each scan to 1.3 to 3 ms.
const MAX_SCANNED: usize = 10_000;

/// The scan limit for `filter`, scaled to keep the scan time constant. Sixteen filter values double the cost per
/// object.
pub(super) fn looks(filter: &Filter) -> usize {
    MAX_SCANNED * 16 / (16 + filter::values(filter))
}

/// Decides how to answer a query. Reports on this manager are answered at once. Other queries wait for a read barrier,
/// unless the caller accepts stale data.
pub(super) fn decide(control: &Control, asked: &Query, scope: Option<&Scope>, confirmed: bool) -> Step<Feed> {
    let Control { store, context, is_behind, .. } = control;
    let local = matches!(asked.what, QueryKind::Status | QueryKind::Members | QueryKind::Raft);
    if !local && context.joining() {
        return Step::Refuse(not_joined());
    }
    if !local && !asked.stale && !confirmed {
        return Step::Barrier;
    }
    let answered = match scope {
        Some(scope) => {
            let answer = scope.query(&store.snapshot(), &asked.what, context);
            answer.map(|answer| encode(&with_lag(answer, *is_behind))).inspect_err(|status| scope.log_denial(status))
        }
        None => answer(control, &asked.what),
    };
    answered.map_or_else(Step::Refuse, Step::Answer)
}

/// Makes the status of a manager that is behind say so.
fn with_lag(mut answer: Answer, is_behind: bool) -> Answer {
    if let Answer::Status(status) = &mut answer
        && is_behind
        && status.is_in(ReportedState::Ready)
    {
        ReportedState::Behind.name().clone_into(&mut status.state);
    }
    answer
}

/// The error for a manager that has not received the swarm's state yet.
pub(super) fn not_joined() -> Status {
    Status::new(Code::Unavailable, "this node has not joined the swarm yet")
        .with_hint("`skep status` shows how far it is")
}

/// Answers a query from the store. A single object is looked up under the store's lock, because a snapshot costs more
/// and forces the writer to copy on write. A list uses a snapshot, so that its scan does not block the writer.
fn answer(control: &Control, what: &QueryKind) -> Result<Bytes, Status> {
    let Control { store, context, is_behind, .. } = control;
    match what {
        QueryKind::Inspect(kind, reference) => {
            let stored = store.view(|state| find(state, *kind, reference))?;
            Ok(envelope::encode_to_send(&ObjectAnswer(&redact::shown(&stored.object))))
        }
        QueryKind::Token(_) | QueryKind::Change(..) | QueryKind::UnlockKey => {
            store.view(|state| query(state, what, context)).map(|answer| encode(&answer))
        }
        QueryKind::Status | QueryKind::Members | QueryKind::Raft | QueryKind::List(..) | QueryKind::RootCa => {
            query(&store.snapshot(), what, context).map(|answer| encode(&with_lag(answer, *is_behind)))
        }
    }
}

/// Answers a query from `state` and `context`, without a read barrier.
pub fn query(state: &State, what: &QueryKind, context: &Context) -> Result<Answer, Status> {
    match what {
        QueryKind::Status => Ok(Answer::Status(Box::new(report::status(state, context)))),
        QueryKind::Members => Ok(Answer::Members(report::members(state, context))),
        QueryKind::Raft => Ok(Answer::Raft(Box::new(context.raft.clone()))),
        QueryKind::List(kind, filter, after) => list(state, *kind, filter, *after),
        QueryKind::Inspect(kind, reference) => find(state, *kind, reference).map(|stored| show(&stored)),
        QueryKind::Token(role) => token(state, *role),
        QueryKind::RootCa => Ok(Answer::RootCa(Box::new(rotate::report(state, context)?))),
        QueryKind::Change(id, after) => Ok(Answer::Change(change(state, *id, *after))),
        QueryKind::UnlockKey => unlock_key(state),
    }
}

fn list(state: &State, kind: Kind, wanted: &Filter, after: Option<ObjectId>) -> Result<Answer, Status> {
    page(state, kind, wanted, after, looks(wanted))
}

/// Returns one page of a list, scanning at most `looks` objects.
pub(super) fn page(
    state: &State,
    kind: Kind,
    wanted: &Filter,
    after: Option<ObjectId>,
    looks: usize,
) -> Result<Answer, Status> {
    filter::check(kind, wanted)?;
    let mut objects = Vec::new();
    let Some(from) = after.map_or(Some(0), |after| after.0.checked_add(1)).map(ObjectId) else {
        return Ok(Answer::Objects { objects, more: false });
    };
    let search = state.search(kind, &filter::selectors(wanted), from);
    let mut bytes = 0;
    let mut last = None;
    for (looked, stored) in state.candidates(kind, &search, from).enumerate() {
        if looked >= looks
            && let Some(after) = last
        {
            return Ok(Answer::Searched { objects, after });
        }
        last = Some(stored.object.id());
        if redact::is_internal(&stored.object) || !filter::matches(wanted, &stored.object) {
            continue;
        }
        let size = visible_bytes(stored);
        if !objects.is_empty() && (objects.len() >= PAGE_OBJECTS || bytes + size > PAGE_BYTES) {
            return Ok(Answer::Objects { objects, more: true });
        }
        bytes += size;
        objects.push(redact::redact(&stored.object));
    }
    Ok(Answer::Objects { objects, more: false })
}

pub(super) fn visible_bytes(stored: &Stored) -> usize {
    (stored.bytes as usize).saturating_sub(redact::hidden_bytes(&stored.object))
}

fn find(state: &State, kind: Kind, reference: &str) -> Result<Arc<Stored>, Status> {
    state.resolve(kind, reference).map_err(|error| refusal::unresolved(state, kind, reference, &error))
}

fn show(stored: &Stored) -> Answer {
    Answer::Object(Box::new(redact::redact(&stored.object)))
}

fn token(state: &State, role: Role) -> Result<Answer, Status> {
    let cluster = state.cluster().ok_or_else(|| {
        Status::new(Code::FailedPrecondition, "the swarm has no join tokens yet")
            .with_hint("`skep status` shows this manager's progress")
    })?;
    let tokens = &cluster.root_ca.join_tokens;
    let token = match role {
        Role::Worker => &tokens.worker,
        Role::Manager => &tokens.manager,
    };
    Ok(Answer::Token(skep_base::types::object::Sensitive(token.clone().into_bytes())))
}

/// Returns the key that seals the managers' keys, and the version of the cluster object that holds it.
pub(super) fn unlock_key(state: &State) -> Result<Answer, Status> {
    let cluster = state.cluster().ok_or_else(|| {
        Status::new(Code::Unavailable, "the swarm has no settings yet")
            .with_hint("`skep status` shows this manager's progress")
    })?;
    Ok(Answer::UnlockKey { key: cluster.unlock_key().cloned(), version: cluster.meta.version })
}

/// Reports the outcome of a write, which is the outcome of its last recorded attempt.
fn change(state: &State, id: ChangeId, after: Revision) -> ChangeReport {
    let attempts = (0..=skep_transport::net::requests::MAX_REBUILDS).map_while(|n| state.remembered(attempt_id(id, n)));
    match attempts.last() {
        Some(Outcome::Committed(revision)) => ChangeReport::Committed(revision),
        Some(Outcome::Refused(Refusal::OutOfSequence { .. })) => {
            ChangeReport::Refused("update out of sequence".to_owned())
        }
        Some(Outcome::Refused(refused)) => ChangeReport::Refused(refusal::other(&refused).message),
        None if state.covers(after) => ChangeReport::NotApplied,
        Some(Outcome::Forgotten) | None => ChangeReport::Forgotten,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::codec::envelope::encode;
    use skep_base::types::Object;
    use skep_base::types::object::Config;

    #[test]
    fn the_first_bytes_of_a_query_tell_reports_and_lists_from_the_rest() {
        for (what, is_report, is_list) in [
            (QueryKind::Status, true, false),
            (QueryKind::Members, true, false),
            (QueryKind::Raft, true, false),
            (QueryKind::List(Kind::Node, Filter::default(), None), false, true),
            (QueryKind::Inspect(Kind::Node, "one".into()), false, false),
            (QueryKind::UnlockKey, false, false),
        ] {
            for stale in [false, true] {
                let bytes = encode(&Query { stale, what: what.clone() });
                assert_eq!(Query::is_for_report(&bytes), is_report, "{what:?}");
                assert_eq!(Query::list_is_stale(&bytes), is_list.then_some(stale), "{what:?}");
            }
        }
    }

    #[test]
    fn a_borrowed_object_is_written_as_the_answer_that_owns_it() {
        let object = Object::from(Config::default());
        assert_eq!(encode(&ObjectAnswer(&object)), encode(&Answer::Object(Box::new(object))));
    }
}

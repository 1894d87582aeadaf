//! Routes calls from the `Requests` state machine to `control`, the certificate authority and the dispatcher.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::workloads::{AssignmentFeed, Workloads};
use skep_base::codec::envelope;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::access::Principal;
use skep_base::types::api::{Answer, Call, IssueRequest, Query, Write, WriteRequest};
use skep_base::types::{Caller, Change, Code, NodeId, ObjectId, Outcome, Refusal, Status, session};
use skep_consensus::store::{RecentChanges, State, Store};
use skep_manager::ca::{self, Decision, IssueKind, RateLimiter};
use skep_manager::control::{self, Control};
use skep_manager::dispatcher;
use skep_manager::dispatcher::presence::SessionTable;
use skep_manager::dispatcher::takeover::{Claim, Takeovers};
use skep_manager::roles::founding;
use skep_transport::net::handler::{Incoming, StreamId};
use skep_transport::net::requests::{Pull, Responder, Step};

#[derive(Debug)]
pub struct Router {
    /// Serves the command line's requests.
    pub control: Control,
    /// Rate-limits joins and nodes' own writes while this manager leads.
    gate: RateLimiter,
    /// The nodes with a session here, and on the leader also the nodes that other managers report as connected.
    pub attendance: SessionTable,
    /// Serves the calls about services and tasks (envelope version 2).
    pub workloads: Workloads,
    /// The requests of machines that claim a node which another machine holds.
    pub takeovers: Takeovers<Incoming>,
    /// The principals of the requests for services and tasks that were just left to the handler.
    elsewhere: BTreeMap<StreamId, Principal>,
}

/// A response stream of one of the services.
#[derive(Debug)]
pub enum Feed {
    /// A watch or a backup.
    Control(control::Feed),
    /// A node's session.
    Session(Box<dispatcher::Session>),
    /// A node's tasks.
    Assignments(AssignmentFeed),
}

/// Converts a [`Step`] to the router's stream type, by applying `wrap` to the stream that it may hold.
fn step<W>(step: Step<W>, wrap: impl FnOnce(W) -> Feed) -> Step<Feed> {
    match step {
        Step::Stream(stream) => Step::Stream(wrap(stream)),
        Step::Answer(body) => Step::Answer(body),
        Step::Refuse(status) => Step::Refuse(status),
        Step::RefuseIfConfirmed(status) => Step::RefuseIfConfirmed(status),
        Step::Barrier => Step::Barrier,
        Step::Propose(change) => Step::Propose(change),
        Step::Rebuild => Step::Rebuild,
        Step::Raft(order) => Step::Raft(order),
        Step::Elsewhere => Step::Elsewhere,
    }
}

impl Router {
    pub fn new(control: Control, attendance: SessionTable) -> Self {
        let (workloads, takeovers, elsewhere) = Default::default();
        Self { control, gate: RateLimiter::default(), attendance, workloads, takeovers, elsewhere }
    }

    pub fn with_workloads(self, workloads: Workloads) -> Self {
        Self { workloads, ..self }
    }

    /// The principal of a query or a session's call that was left to the handler. The handler must take each one.
    pub fn take_principal(&mut self, request: &Incoming) -> Principal {
        self.elsewhere.remove(&request.stream).unwrap_or_else(|| Principal::from(&request.caller))
    }

    fn store(&self) -> &Arc<Store> {
        self.control.store()
    }

    /// Whether the handler must first find out that the node's holder is gone.
    fn must_wait(&self, request: &Incoming) -> bool {
        self.store().view(|state| Claim::of(state, request)).is_some_and(|claim| !self.takeovers.allows(claim))
    }

    fn certificate(&mut self, request: &Incoming, attempt: u32, confirmed: bool) -> Step<Feed> {
        let state = self.store().snapshot();
        let result = match request.call {
            Call::GetRoot => ca::get_root(&state),
            Call::CertificateStatus => decode(request).and_then(|node_id| ca::status(&state, node_id)),
            _ => return self.issue(&state, request, attempt),
        };
        match result {
            Ok(answer) => Step::Answer(control::encode(&answer)),
            Err(status) if status.code == Code::NotFound && !confirmed => Step::RefuseIfConfirmed(status),
            Err(status) => Step::Refuse(status),
        }
    }

    fn issue(&mut self, state: &State, incoming: &Incoming, attempt: u32) -> Step<Feed> {
        let request: IssueRequest = match decode(incoming) {
            Ok(request) => request,
            Err(status) => return Step::Refuse(status),
        };
        let id = control::nodes_attempt_id(request.change, attempt);
        if let Some(outcome) = state.remembered(id) {
            return issued(state, &incoming.caller, &request, &outcome);
        }
        let gate = &mut self.gate;
        let now_ms = monotonic().as_nanos() / 1_000_000;
        let permit: ca::Permit<'_> = &mut |wish| match wish {
            IssueKind::Newcomer(role) => gate.admit(state, role, now_ms),
            // A retry after a conflict is the same renewal, so it does not count against the rate limit again.
            IssueKind::Renewal(_) if attempt > 0 => Ok(()),
            IssueKind::Renewal(node_id) => gate.write(node_id, now_ms),
        };
        let now_ms = wall_ms();
        let skew_ms = control::clock_skew_ms(&self.control.context);
        let clock = ca::Clock { now_ms, signing_ms: now_ms.saturating_add_signed(skew_ms) };
        match ca::issue(state, &incoming.caller, &request, clock, &mut OsEntropy, permit) {
            Ok(Decision::Propose(change)) => Step::Propose(Change { id, ..change }),
            Ok(Decision::Have(node_id)) => handed_out(state, node_id),
            // Refuse only after a ReadIndex round: a join token that was just rotated may not have reached this store.
            Err(status) if matches!(status.code, Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition) => {
                Step::RefuseIfConfirmed(status)
            }
            Err(status) => Step::Refuse(status),
        }
    }
}

/// A founder that has lost its power during its join must be replaced before the swarm can have a majority.
fn removes_node(request: &Incoming) -> bool {
    matches!(decode(request), Ok(WriteRequest { write: Write::RemoveNode { .. }, .. }))
}

/// Maps the outcome of a certificate request's change to the next step.
fn issued(state: &State, caller: &Caller, request: &IssueRequest, outcome: &Outcome) -> Step<Feed> {
    match outcome {
        Outcome::Committed(_) => handed_out(state, ca::subject(state, caller, request)),
        // A report or an operator changed the node meanwhile. Decide again from the current object.
        Outcome::Refused(Refusal::OutOfSequence { .. }) => Step::Rebuild,
        Outcome::Refused(refused) => Step::Refuse(ca::in_words(refused)),
        Outcome::Forgotten => Step::Refuse(Status {
            // Asking again, here or elsewhere, gives the same answer.
            hopeless: true,
            ..Status::new(Code::Unknown, session::FORGOTTEN).with_hint("try again with a new request")
        }),
    }
}

fn handed_out(state: &State, node_id: NodeId) -> Step<Feed> {
    match ca::status(state, node_id) {
        Ok(answer) => Step::Answer(control::encode(&answer)),
        Err(status) => Step::Refuse(status),
    }
}

impl Responder for Router {
    type Stream = Feed;
    type News = RecentChanges;

    fn is_word_of_every_leader(&self, status: &Status) -> bool {
        ca::is_waiting(status)
    }

    fn decide(&mut self, request: &Incoming, attempt: u32, confirmed: bool) -> Step<Feed> {
        self.decide_for(request, Principal::from(&request.caller), attempt, confirmed)
    }

    fn decide_for(&mut self, request: &Incoming, by: Principal, attempt: u32, confirmed: bool) -> Step<Feed> {
        if request.call == Call::Write
            && let Err(status) = self.store().view(founding::check)
            && !removes_node(request)
        {
            return Step::Refuse(status);
        }
        match request.call {
            _ if envelope::is_v2(&request.body) => {
                let decided = self.workloads.decide(&self.control, &self.attendance, request, by, attempt, confirmed);
                if matches!(decided, Ok(Step::Elsewhere)) {
                    self.elsewhere.insert(request.stream, by);
                }
                decided.unwrap_or_else(Step::Refuse)
            }
            Call::Report | Call::Issue if self.must_wait(request) => Step::Elsewhere,
            Call::GetRoot | Call::Issue | Call::CertificateStatus => self.certificate(request, attempt, confirmed),
            Call::Session => {
                let begun = dispatcher::session(monotonic(), self.store(), &self.attendance, request, confirmed);
                step(begun, |session| Feed::Session(Box::new(session)))
            }
            Call::Vouch => match decode(request) {
                Ok(nodes) => {
                    if let Some(manager) = request.caller.node_id() {
                        self.attendance.vouch(manager, nodes);
                    }
                    Step::Answer(control::encode(&Answer::Done))
                }
                Err(status) => Step::Refuse(status),
            },
            Call::Report => {
                let step = dispatcher::report(self.store(), request, confirmed, wall_ms());
                match (&step, request.caller.node_id()) {
                    (Step::Propose(_), Some(node_id)) => self
                        .gate
                        .write(node_id, monotonic().as_nanos() / 1_000_000)
                        .map_or_else(Step::Refuse, |()| step),
                    _ => step,
                }
            }
            _ => step(self.control.decide_for(request, by, attempt, confirmed, wall_ms()), Feed::Control),
        }
    }

    fn ended(&mut self, request: &Incoming, _: u32, object: Option<ObjectId>, outcome: &Outcome) -> Step<Feed> {
        match request.call {
            _ if envelope::is_v2(&request.body) => Workloads::ended(self.store(), request, object, outcome),
            Call::Issue => match decode(request) {
                Ok(issue) => issued(&self.store().snapshot(), &request.caller, &issue, outcome),
                Err(status) => Step::Refuse(status),
            },
            Call::Report => dispatcher::reported(outcome),
            _ => step(self.control.ended(request, object, outcome), Feed::Control),
        }
    }

    fn takes_long(&self, request: &Incoming, confirmed: bool) -> bool {
        request.call == Call::Query && Query::list_is_stale(&request.body).is_some_and(|stale| stale || confirmed)
    }

    fn holds(&self, stream: &Feed) -> bool {
        match stream {
            Feed::Control(feed) => feed.holds(),
            Feed::Session(_) | Feed::Assignments(_) => false,
        }
    }

    fn is_watch(&self, stream: &Feed) -> bool {
        matches!(stream, Feed::Control(_))
    }

    fn can_wait(&self, stream: &Feed) -> bool {
        matches!(stream, Feed::Control(feed) if feed.can_wait())
    }

    fn news(&mut self, may_wait: bool) -> Option<RecentChanges> {
        self.control.news(may_wait)
    }

    fn has_news(&self, news: &RecentChanges, stream: &mut Feed) -> bool {
        match stream {
            Feed::Control(feed) => feed.has_news(news),
            // A store change does not wake sessions, because there may be thousands. They poll the store twice a
            // second.
            Feed::Session(_) => false,
            // The handler wakes only the streams that an event affects.
            Feed::Assignments(_) => false,
        }
    }

    fn pull(&mut self, now: Instant, stream: &mut Feed, room: usize) -> Pull {
        match stream {
            Feed::Control(feed) => self.control.pull(now, feed, room),
            Feed::Session(session) => session.pull(now, room),
            Feed::Assignments(feed) => feed.pull(now, self.control.store(), &self.attendance, room),
        }
    }
}

fn decode<T: serde::de::DeserializeOwned>(request: &Incoming) -> Result<T, Status> {
    let body: &Bytes = &request.body;
    envelope::decode(body, body.len()).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep on both sides")
    })
}

#[cfg(test)]
mod tests;

//! Serves the sessions of nodes: tells each node what the swarm wants of it, and records what the node reports.
//!
//! [`Session`] is a stream that any manager serves from its own store. An item holds the node's role, the roots to
//! trust, whether to renew the certificate, and the managers' addresses. The first item is sent at once, and another
//! after each change. In the other direction, [`report`] has the leader record the node's description of its machine
//! and its certificate.
//!
//! # Guarantees
//!
//! - A session reflects this manager's store. It may be slightly stale, but never goes back in time.
//! - A node that is missing from the node table is told that it was removed only after a read that no other manager can
//!   contradict, because a lagging manager does not know the newest nodes. A node that disappears from the table during
//!   its session was certainly removed.
//! - The cost of a session does not grow with the rate of changes. It reads the store twice a second, and once more
//!   right after it has sent a role change. It reads nothing if no entry was applied since.
//! - Of two machines with one worker's certificate, only one has a session; see `takeover`.
//! - A report with no new information writes nothing.
//! - A node that no manager has heard from for six heartbeat periods is marked down; see [`presence`]. A manager
//!   without a leader keeps no sessions, so its workers move to another manager.
//! - A node whose machine has stopped answering is marked as silent long before that; see `silence`.
//!
//! A node that runs tasks has a second stream, for its `assignments` and the `ingress` ports, and reports
//! the tasks' `status`. While its daemon is down, its shim reads a part of that stream (`routing`).
//!
//! Not here: what a down node means for its tasks (`orchestrator`), who may call (`net::routes`), and closing a silent
//! session (`net`). The node pings its manager, so both sides detect silence.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::control::nodes_attempt_id;
use skep_base::codec::envelope;
use skep_base::sys::time::Instant;
use skep_base::types::api::{Answer, ReportRequest, SessionItem, SessionRequest};
use skep_base::types::object::{IssuanceState, MembershipState, Node, NodeState};
use skep_base::types::workload::addresses::AddressCheck;
use skep_base::types::{Change, Code, Kind, NodeId, Object, Operation, Outcome, Position, Status, Timestamp, floor};
use skep_consensus::store::{State, Store};
use skep_transport::net::handler::Incoming;
use skep_transport::net::requests::{Pull, Step};

mod address;
pub mod assignments;
pub mod attendance;
mod gathering;
mod grants;
mod ingress;
pub mod node_list;
mod overlays;
mod pacer;
mod peers;
pub mod presence;
mod protected_ports;
mod route_ports;
mod routing;
pub mod silence;
mod sites;
pub mod status;
pub(crate) mod stops;
mod stream;
pub mod takeover;
mod tunnels;

use presence::{Place, SessionTable};
use takeover::Tenure;

#[cfg(test)]
mod tests;

/// A session looks at the store so often: a change of role reaches its node within it.
const LOOK: Duration = Duration::from_millis(500);
/// In a swarm of more than 2,000 nodes the looks are further apart, so that all sessions together make 4,000 a second.
const LOOK_PER_NODE: Duration = Duration::from_micros(250);
/// While the role is about to change.
const LOOK_SOON: Duration = Duration::from_millis(50);
/// An address is a host name and a port at most; an issuer is a digest.
const MAX_WORD_BYTES: usize = 300;

/// A node's session, between two items.
#[derive(Debug)]
pub struct Session {
    store: Arc<Store>,
    node_id: NodeId,
    /// How far the log was applied when the store was last looked at: a change of members has no revision.
    seen: Position,
    /// What was sent last.
    told: Option<SessionItem>,
    /// What does not fit into the receiver's credit yet.
    waiting: Option<Bytes>,
    look_at: Instant,
    /// The node is here as long as its session is.
    place: Place,
    tenure: Option<Tenure>,
}

/// Begins a session with the node that asks.
pub fn session(
    now: Instant,
    store: &Arc<Store>,
    attendance: &SessionTable,
    request: &Incoming,
    confirmed: bool,
) -> Step<Session> {
    let asked: Result<SessionRequest, Status> = decode(request);
    let (node_id, description) = match (asked, request.caller.node_id()) {
        (Err(status), _) => return Step::Refuse(status),
        (Ok(_), None) => return Step::Refuse(Status::new(Code::PermissionDenied, "only a node can open a session")),
        (Ok(asked), Some(node_id)) => (node_id, asked.description),
    };
    if let Err(status) = floor::check_node(&description) {
        return Step::Refuse(status);
    }
    let tenure = Tenure::new(&request.caller, description.instance());
    if let Err(status) = store.view(|state| known(state, node_id).map(|_| ())) {
        return refuse(status, confirmed);
    }
    if let Some(status) = attendance.refusal(now) {
        return Step::Refuse(status);
    }
    // This store may not have the caller's report yet.
    if let Some(Err(status)) = tenure.map(|tenure| store.view(|state| tenure.check(state))) {
        return Step::RefuseIfConfirmed(status);
    }
    Step::Stream(Session {
        store: store.clone(),
        node_id,
        seen: Position::default(),
        told: None,
        waiting: None,
        look_at: Instant::default(),
        place: attendance.enter(node_id),
        tenure,
    })
}

impl Session {
    /// The next item, if there is one.
    pub fn pull(&mut self, now: Instant, room: usize) -> Pull {
        if self.waiting.is_none() {
            if now < self.look_at {
                return Pull::Idle(Some(self.look_at));
            }
            let (applied, nodes) = self.store.view(|state| (state.applied(), state.count(Kind::Node)));
            self.look_at = now + LOOK.max(LOOK_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX));
            if let Some(status) = self.place.refusal(now) {
                return Pull::End(status);
            }
            if self.told.is_some() && applied == self.seen {
                return Pull::Idle(Some(self.look_at));
            }
            self.seen = applied;
            let look = |state: &State| {
                if let Some(tenure) = &self.tenure {
                    tenure.check(state)?;
                }
                item(state, self.node_id)
            };
            let item = match self.store.view(look) {
                Ok(item) => item,
                Err(status) => return Pull::End(status),
            };
            if item.role != item.desired_role {
                // Its role changes at any moment, and somebody may wait for it.
                self.look_at = now + LOOK_SOON;
            }
            if self.told.as_ref() == Some(&item) {
                return Pull::Idle(Some(self.look_at));
            }
            self.waiting = Some(envelope::encode(&item).into());
            self.told = Some(item);
        }
        match self.waiting.take_if(|body| body.len() <= room) {
            Some(body) => Pull::Part(body),
            None => Pull::Full,
        }
    }
}

/// What the state says to a node.
///
/// # Errors
/// `PermissionDenied` for a node that is not in its table, `Unavailable` while there is no state yet.
pub fn item(state: &State, node_id: NodeId) -> Result<SessionItem, Status> {
    let node = known(state, node_id)?;
    let roots = state.cluster().map(|cluster| cluster.root_ca.certificate.clone()).unwrap_or_default();
    Ok(SessionItem {
        role: node.role,
        desired_role: node.spec.desired_role,
        member: state.member_of(node_id).is_some(),
        renew: node.certificate.state == IssuanceState::Rotate,
        roots,
        managers: state.members().values().map(|member| (member.node_id, member.addr.clone())).collect(),
    })
}

fn known(state: &State, node_id: NodeId) -> Result<&Node, Status> {
    if state.cluster().is_none() {
        let status = Status::new(Code::Unavailable, "this manager has not received the swarm's data yet");
        return Err(status.with_hint("ask another manager, or try again in a moment"));
    }
    match state.get(Kind::Node, node_id.into()).map(|stored| &stored.object) {
        // One that has left the swarm stands there until the leader has removed it. It must not take itself for a worker meanwhile, and
        // let go of what it had as a manager.
        Some(Object::Node(node)) if node.spec.membership != MembershipState::Leaving => Ok(node),
        _ => {
            Err(Status::removed(node_id)
                .with_hint("to join again, start it on an empty data directory with a join token"))
        }
    }
}

/// A manager that lags must not call a node removed that it does not know yet.
fn refuse<W>(status: Status, confirmed: bool) -> Step<W> {
    match status.code {
        Code::PermissionDenied if !confirmed => Step::RefuseIfConfirmed(status),
        _ => Step::Refuse(status),
    }
}

/// Writes down what a node says of itself, if it is news. Served by the leader; `now_ms` is the wall clock.
pub fn report<W>(store: &Store, request: &Incoming, confirmed: bool, now_ms: u64) -> Step<W> {
    let (report, node_id) = match (decode::<ReportRequest>(request), request.caller.node_id()) {
        (Err(status), _) => return Step::Refuse(status),
        (Ok(_), None) => return Step::Refuse(Status::new(Code::PermissionDenied, "a report is a node's own")),
        (Ok(report), Some(node_id)) => (report, node_id),
    };
    if let Err(status) = check(&report) {
        return Step::Refuse(status);
    }
    let id = nodes_attempt_id(report.change, 0);
    let decided = store.view(|state| {
        if let Some(outcome) = state.remembered(id) {
            return Ok(Err(outcome));
        }
        let node = known(state, node_id)?;
        let mut next = node.clone();
        next.description.clone_from(&report.description);
        next.certificate.reported_issuer.clone_from(&report.issuer);
        next.certificate.in_use = true;
        next.status.state = NodeState::Ready;
        next.status.message.clear();
        let check = address::check(node.role, &report.addr, &request.addr);
        let is_stated = !report.addr.is_empty() && !matches!(check, AddressCheck::Refused(_));
        next.description.update_facts(|facts| {
            facts.address_check = check;
            facts.was_rolled_back = node.description.was_rolled_back();
        });
        next.status.addr = if is_stated { report.addr.clone() } else { host(&request.addr) };
        crate::encryption::refuse_copied_key(state, node, &mut next);
        Ok(Ok((next != *node).then_some(next)))
    });
    match decided {
        Ok(Ok(Some(node))) => Step::Propose(Change {
            id,
            after: report.after,
            time: Timestamp(now_ms),
            term: None,
            operations: vec![Operation::Update(Object::Node(Box::new(node)))],
        }),
        Ok(Ok(None)) => Step::Answer(envelope::encode(&Answer::Done).into()),
        Ok(Err(outcome)) => reported(&outcome),
        Err(status) => refuse(status, confirmed),
    }
}

/// The change that a report became has ended so.
pub fn reported<W>(outcome: &Outcome) -> Step<W> {
    match outcome {
        Outcome::Committed(_) => Step::Answer(envelope::encode(&Answer::Done).into()),
        Outcome::Refused(_) | Outcome::Forgotten => {
            Step::Refuse(Status::new(Code::Aborted, "the node was updated concurrently").with_hint("report again"))
        }
    }
}

/// What a node says is stored and shown on terminals, and is not checked by anybody else.
fn check(report: &ReportRequest) -> Result<(), Status> {
    let refuse = |message: String, hint: &str| Err(Status::new(Code::InvalidArgument, message).with_hint(hint));
    if let Some(problem) = report.description.problem() {
        let hint = "set another host name with `skep run --name NODE`, and give the node fewer and simpler engine \
             labels";
        return refuse(problem, hint);
    }
    floor::check_node(&report.description)?;
    let is_word = |text: &str| text.len() <= MAX_WORD_BYTES && !text.chars().any(|c| c.is_control() || c == ' ');
    if !is_word(&report.addr) || !is_word(&report.issuer) {
        let message = format!("an address or issuer must have at most {MAX_WORD_BYTES} bytes and no spaces");
        return refuse(message, "use the same version of skep on both sides");
    }
    Ok(())
}

/// The host of `host:port`: the port that a node calls from means nothing.
fn host(addr: &str) -> String {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host).to_owned()
}

fn decode<T: serde::de::DeserializeOwned>(request: &Incoming) -> Result<T, Status> {
    envelope::decode(&request.body, request.body.len()).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep on both sides")
    })
}

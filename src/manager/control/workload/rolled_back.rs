//! Decides whether a manager that has lost acknowledged writes may go on as a worker.
//!
//! The machine may have been restored from a snapshot, or it may be an old copy beside the original. The two look alike, so the
//! leader waits until the node is down or has announced its shutdown. One change then demotes the node and puts its data in doubt.
//!
//! A founder takes the same path if its log is damaged. Its data is then in no doubt.
//!
//! Not here: finding the loss (`node::manager::greeting`), the steps of the demotion (`roles`), and a founder's return (`mending`).

use crate::records;
use skep_base::codec::envelope;
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::founding::{LogDefect, Mending};
use skep_base::types::workload::instance::Instance;
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::loss::UnconfirmedLoss;
use skep_base::types::{Change, ChangeId, Code, NodeId, Operation, Role, Status, Timestamp};
use skep_consensus::store::State;
use skep_transport::net::requests::Step;

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub node: NodeId,
    /// The instance that asks.
    pub instance: Option<Instance>,
    /// A manager has a link or a session with the node. The instance that asks has neither.
    pub is_node_heard: bool,
    pub defect: LogDefect,
    /// Whether the leader is to promote the node again, as it does with a founder.
    pub mends: bool,
}

/// Decides one request. `state` must have been read after a read barrier. After `Aborted`, the node asks again.
pub fn decide<W>(state: &State, request: Request, id: ChangeId, now_ms: u64) -> Step<W> {
    let time = Timestamp(now_ms);
    match operations(state, request, time) {
        Ok(operations) if operations.is_empty() => Step::Answer(envelope::encode_v2(&()).into()),
        Ok(operations) => Step::Propose(Change { id, after: state.revision(), time, term: None, operations }),
        Err(status) => Step::Refuse(status),
    }
}

/// Returns the answer for a node whose demotion has been proposed, and is not complete.
pub fn under_way() -> Status {
    Status::new(Code::Aborted, "the leader is taking this node out of the Raft group")
}

/// Returns the writes that begin the demotion, or none if it is complete.
pub fn operations(state: &State, request: Request, now: Timestamp) -> Result<Vec<Operation>, Status> {
    if planted(Fault::LogSetAsideEarly) {
        return Ok(Vec::new());
    }
    let node = state.node(request.node).ok_or_else(|| Status::removed(request.node))?;
    let name = &node.description.hostname;
    let has_other_shim = node.is_unattended() && node.description.instance() != request.instance;
    if request.is_node_heard || has_other_shim {
        return Err(Status::new(Code::AlreadyExists, format!("another machine runs as node {name}")));
    }
    if node.takes_traffic() {
        return Err(Status::new(Code::Aborted, format!("node {name} is not down yet, and may run on another machine")));
    }

    let mut operations = Vec::new();
    if !node.description.was_rolled_back() {
        let mut demoted = node.clone();
        demoted.spec.desired_role = Role::Worker;
        demoted.description.update_facts(|facts| facts.was_rolled_back = true);
        operations.push(Operation::Update(demoted.into()));
        // A person may have demoted the node while it was off.
        if request.mends && node.spec.desired_role == Role::Manager {
            let former = records::get::<Mending>(state, &node.id.to_string()).unwrap_or_default();
            let mending = Mending { node: node.id, defect: request.defect, count: former.count + 1, ..former };
            operations.extend(records::put_admitted(state, &mending));
        }
    }
    let has_gone_back = request.defect == LogDefect::GoneBack;
    let loss = Some(UnconfirmedLoss::of_rolled_back_node(now));
    for claim in records::list::<Claim>(state).filter(|claim| claim.node == node.id) {
        if has_gone_back && claim.exists && !claim.is_place() && claim.blocking_loss().is_none() {
            operations.extend(records::put_admitted(state, &Claim { loss, ..claim }));
        }
    }
    // The role changes only once the removal from Raft is committed. Until then the node's log may be needed.
    if operations.is_empty() && node.role != Role::Worker {
        return Err(under_way());
    }
    Ok(operations)
}

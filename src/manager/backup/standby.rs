//! The standby of a swarm that was restored from a repository. It lasts until `skep backup resume`.
//!
//! The restore may be only a drill, while the original swarm is still running. Both swarms then have the same id and
//! root certificate. Two rules keep them apart:
//!
//! - The restored state has no address of a former node, so the restored swarm cannot connect to those nodes.
//! - The restored managers refuse every node that has not joined since the restore. A refused worker treats the error
//!   as an outage, and does not conclude that it was removed.
//!
//! A manager that refuses a former worker notes in the record that this worker is alive. Its claims then stay on it until
//! the user has decided.
//!
//! The tasks have the real secrets, so they are [cut off](cuts_off) from the outside. The dispatcher sends that fact as a label
//! of each task, so no node can start a task before it knows. The scheduler holds back a task that no node can cut off.

use crate::constraint::host;
use crate::records;
use skep_base::types::object::{NodeState, Service, Task};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::outside::{CUT_OFF_LABEL, OPEN_DRILL};
use skep_base::types::{Code, NodeId, Operation, Role, Status};
use skep_consensus::store::State;

pub const NOTICE: &str = "the swarm is on standby after a restore, and starts no task; `skep backup resume` restores the \
     volumes and ends that";
const DRILL_NOTICE: &str = "the swarm is a drill: it orders no certificate, takes no floating address, sends no \
     alert and makes no backup; end it with `skep uninstall --purge`, or make it the real swarm with `skep backup resume`";

/// Returns the standby record, or `None` if the swarm is not on standby.
pub fn get(state: &State) -> Option<Standby> {
    if records::may_exist(state) { records::get(state, Standby::KEY) } else { None }
}

/// Returns the notice that `skep status` shows while the swarm is on standby.
pub fn notice(state: &State) -> Option<&'static str> {
    get(state).as_ref().map(notice_of)
}

/// Returns what this standby holds back, and the command that ends it.
pub const fn notice_of(standby: &Standby) -> &'static str {
    if standby.is_drill { DRILL_NOTICE } else { NOTICE }
}

/// Whether the standby keeps the tasks of a service from being started or stopped.
pub fn holds(state: &State, service: &Service) -> bool {
    get(state).is_some_and(|standby| !standby.admits(Some(service.id)))
}

/// Whether a task that starts now must not call out.
pub fn cuts_off(state: &State) -> bool {
    get(state).is_some_and(|standby| !standby.allows_outside)
}

/// Returns the task with the label that tells its node whether to cut it off.
pub fn labelled(state: &State, mut task: Task) -> Task {
    if cuts_off(state) {
        task.annotations.labels.insert(CUT_OFF_LABEL.to_owned(), "1".to_owned());
    } else if task.job_iteration.is_some() {
        // The orchestrator replaces any other task that was created during the drill.
        task.annotations.labels.remove(CUT_OFF_LABEL);
    }
    task
}

/// Refuses to cut off a swarm whose tasks have been started with a way out. Its processes would go on running.
pub(super) fn check_change(old: &Standby, new: &Standby) -> Result<(), Status> {
    let has_started_tasks = old.is_drill || !old.admitted.is_empty();
    if old.allows_outside && has_started_tasks && !new.allows_outside {
        let why = "the swarm's tasks have already been started with a way out";
        return Err(Status::new(Code::FailedPrecondition, why).with_hint(format!(
            "`{OPEN_DRILL}` goes on; for a drill that is cut off, run `skep uninstall --purge --force` and restore again"
        )));
    }
    Ok(())
}

/// Returns the error with which a swarm on standby refuses a connecting node, or `None` if the node may connect.
///
/// Nodes of the original swarm are refused. Such a node is either unknown in the restored state, or it is a former node
/// that `--keep` has not named.
pub fn refusal(state: &State, node: NodeId) -> Option<Status> {
    let standby = get(state)?;
    if state.node(node).is_some() && !standby.is_lost(node) {
        return None;
    }
    let message = "this manager was restored from a backup, and serves only nodes that have joined since";
    Some(
        Status::new(Code::Unavailable, message)
            .with_hint("`skep backup resume --keep NODE` takes a former worker back"),
    )
}

/// Returns the record that a manager reports after it has refused `node`, or `None` if the record needs no change.
pub fn with_living(state: &State, node: NodeId) -> Option<Standby> {
    let mut standby = get(state)?;
    let is_former_worker = standby.is_lost(node) && state.node(node)?.role == Role::Worker;
    if is_former_worker && standby.living_nodes.insert(node) { Some(standby) } else { None }
}

/// Checks a node's report of the record. Only a manager may report, and it may only add living nodes.
pub(super) fn check_report(state: &State, node: NodeId, old: Option<&Standby>, new: &Standby) -> Result<(), Status> {
    if state.member_of(node).is_none() {
        return Err(Status::new(Code::PermissionDenied, "only a manager reports former workers"));
    }
    let only_adds = |old: &Standby| {
        old.living_nodes.is_subset(&new.living_nodes)
            && *new == Standby { living_nodes: new.living_nodes.clone(), ..old.clone() }
    };
    if old.is_some_and(only_adds) { Ok(()) } else { Err(Status::new(Code::Aborted, "the standby has changed")) }
}

/// Fails if `node` is a former worker that is alive, and whose volumes must therefore not go to another node.
pub fn check_not_living(standby: &Standby, node: NodeId) -> Result<(), Status> {
    if !standby.awaits_decision(node) {
        return Ok(());
    }
    let name = &standby.former_nodes[&node];
    let why = format!("the former worker {name} is alive, and its volumes are newer than their backups");
    Err(Status::new(Code::FailedPrecondition, why).with_hint(format!(
        "`skep backup resume --keep {name}` takes it back with its data; if that data is damaged or gone, --map \
         {name}=NODE restores the backups on NODE"
    )))
}

/// Returns the operations that put a restored state on standby. All its nodes become former nodes.
///
/// `marked` is applied to each task that was running, and returns the task to store. It must mark the task so that the
/// orchestrator replaces it regardless of the restart policy.
pub fn enter(state: &State, mut standby: Standby, marked: impl Fn(&Task) -> Task) -> Result<Vec<Operation>, Status> {
    let mut operations = Vec::new();
    for node in state.nodes() {
        standby.former_nodes.insert(node.id, node.description.hostname.clone());
        standby.former_hosts.insert(host(node).to_owned());
        let mut node = node.clone();
        node.status.state = NodeState::Down;
        node.status.addr = String::new();
        "it is a node from before the restore".clone_into(&mut node.status.message);
        node.description.update_facts(|facts| facts.tunnel = Default::default());
        operations.push(Operation::Update(node.into()));
    }

    for task in state.all_tasks() {
        if task.is_wanted() && task.node_id.is_some() && !task.status.state.is_terminal() {
            operations.push(Operation::Update(marked(task).into()));
        }
    }
    operations.extend(records::put(state, &standby)?);
    Ok(operations)
}

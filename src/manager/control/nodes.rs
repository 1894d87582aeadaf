//! Requests to remove a node, or to change its role, availability or labels.
//!
//! A request only records the desired state, and the leader's services act on it. This module refuses a request that
//! would leave the swarm without a manager or without a reachable majority.

use std::collections::BTreeMap;

use skep_base::types::error::{Code, Status};
use skep_base::types::object::{Availability, MembershipState, Node, NodeState};
use skep_base::types::{Expect, Kind, Member, MemberRole, NodeId, Object, Operation, Role};
use skep_consensus::store::{State, Stored};

use super::write::Reject;
use super::{refusal, validate};

/// The requested changes to a node. `None` leaves a field unchanged.
pub(super) struct NodeUpdate<'a> {
    pub role: Option<Role>,
    pub availability: Option<Availability>,
    pub set: &'a BTreeMap<String, String>,
    pub remove: &'a [String],
}

pub(super) fn update(
    state: &State,
    stored: &Stored,
    wanted: &NodeUpdate<'_>,
    reachable: &[NodeId],
) -> Result<Vec<Operation>, Reject> {
    let NodeUpdate { role, availability, set, remove } = *wanted;
    if role.is_none() && availability.is_none() && set.is_empty() && remove.is_empty() {
        let status = Status::new(Code::InvalidArgument, "no change was given");
        return Err(Reject::Invalid(status.with_hint("`skep node update --help` lists what can be changed")));
    }
    let mut node = as_node(stored)?.clone();
    let name = refusal::name(state, Kind::Node, node.id.into());
    if node.spec.membership == MembershipState::Leaving {
        let status = Status::new(Code::FailedPrecondition, format!("node {name} is being removed"));
        return Err(Reject::Precondition(status.with_hint(format!("`skep node inspect {name}` shows the progress"))));
    }
    let mut operations = Vec::new();
    if role == Some(Role::Worker) && node.spec.desired_role == Role::Manager {
        operations.extend(check_quorum_without(state, &node, "demote", reachable)?);
    }
    let is_outdated = node.description.feature_level().is_some_and(|level| level < state.feature_level());
    if role == Some(Role::Manager) && node.spec.desired_role == Role::Worker && is_outdated {
        let message = format!("node {name} runs an older skep, which cannot read this swarm's log");
        return Err(Reject::Precondition(
            Status::new(Code::FailedPrecondition, message).with_hint("upgrade it, then promote it"),
        ));
    }
    if role.is_some() {
        node.description.update_facts(|facts| facts.was_rolled_back = false);
    }
    node.spec.desired_role = role.unwrap_or(node.spec.desired_role);
    node.spec.availability = availability.unwrap_or(node.spec.availability);
    let labels = &mut node.spec.annotations.labels;
    for key in remove {
        labels.remove(key);
    }
    labels.extend(set.iter().map(|(key, value)| (key.clone(), value.clone())));
    validate::attributes([&*labels]).map_err(Reject::Precondition)?;
    operations.push(Operation::Update(Object::Node(Box::new(node))));
    Ok(operations)
}

pub(super) fn remove(
    state: &State,
    stored: &Stored,
    force: bool,
    reachable: &[NodeId],
) -> Result<Vec<Operation>, Reject> {
    let node = as_node(stored)?;
    let name = refusal::name(state, Kind::Node, node.id.into());
    let is_member = state.member_of(node.id).is_some();
    if !force && is_member {
        let message = format!(
            "node {name} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before \
             removal"
        );
        let hint = format!(
            "run `skep node demote {name}` first, or `skep node rm --force {name}`, which demotes and \
                 removes it even if it is down"
        );
        return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
    }
    if !force && node.status.state == NodeState::Ready {
        let message = format!("node {name} is not down and can't be removed");
        let hint = format!("stop it first, or remove it anyway: `skep node rm --force {name}`");
        return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
    }
    if !is_member {
        // Remove only this version of the node. A concurrent renewal could otherwise issue a certificate that outlasts
        // the revocation.
        let version = Some(node.meta.version);
        // A node removed by force may be compromised, so revoke its certificate. An ordinary worker that is down needs
        // no revocation. Omitting it saves an entry that would stay in the store for months.
        let forced = Some(node.certificate.expires_at).filter(|until| force && until.0 > 0);
        let revoke = node.revoked_until().max(forced).map(|until| Operation::Revoke { node: node.id, until });
        let remove = Operation::Remove { kind: Kind::Node, id: node.id.into(), version };
        return Ok(revoke.into_iter().chain([remove]).collect());
    }
    let mut operations = Vec::new();
    if node.spec.desired_role == Role::Manager {
        operations.extend(check_quorum_without(state, node, "remove", reachable)?);
    }
    let mut node = node.clone();
    node.spec.desired_role = Role::Worker;
    node.spec.membership = MembershipState::Leaving;
    operations.push(Operation::Update(Object::Node(Box::new(node))));
    Ok(operations)
}

/// Checks that the swarm keeps a manager and a reachable majority without `node`.
///
/// Returns a version condition on one remaining manager. The change then fails if that manager is demoted concurrently.
fn check_quorum_without(
    state: &State,
    node: &Node,
    attempted: &str,
    reachable: &[NodeId],
) -> Result<Option<Operation>, Reject> {
    let Some(Member { role: MemberRole::Voter, .. }) = state.member_of(node.id) else { return Ok(None) };
    let others = || state.members().values().filter(|m| m.role == MemberRole::Voter && m.node_id != node.id);
    let stays = |member: &Member| {
        let stored = state.get(Kind::Node, member.node_id.into())?;
        match &stored.object {
            Object::Node(node) if node.spec.desired_role == Role::Manager => Some(&node.meta),
            _ => None,
        }
    };
    let Some((witness, meta)) = others().find_map(|member| Some((member.node_id, stays(member)?))) else {
        let message = format!("attempting to {attempted} the last manager of the swarm");
        let hint =
            "promote another node first: `skep node promote NODE`, and wait until `skep members` shows it as a voter";
        return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
    };
    let left = others().count();
    let up = others().filter(|member| reachable.contains(&member.node_id)).count();
    let needed = left / 2 + 1;
    if up < needed {
        let message = format!(
            "can't remove member from the raft: this would result in a loss of quorum ({up} of the {left} other managers \
             can be reached, and {needed} are needed)"
        );
        let hint = "start the managers that are down first, or remove one of those instead: `skep members` shows which";
        return Err(Reject::Precondition(Status::new(Code::FailedPrecondition, message).with_hint(hint)));
    }
    let expect = Expect::Version(meta.version);
    Ok(Some(Operation::Require { kind: Kind::Node, id: witness.into(), expect }))
}

fn as_node(stored: &Stored) -> Result<&Node, Reject> {
    match &stored.object {
        Object::Node(node) => Ok(node),
        _ => Err(Reject::Invalid(Status::new(Code::Internal, "the object found is not a node"))),
    }
}

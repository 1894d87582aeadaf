//! `/nodes`.

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::{dropped_labels, swarm, updated};
use crate::docker_model::error::{ApiError, Result};
use crate::docker_model::node::{Node, NodeSpec};
use crate::docker_model::swarm::TrustRoots;
use skep_base::types::api::{Answer, Filter, MemberReport, QueryKind, Write};
use skep_base::types::object::{self as stored, MembershipState};
use skep_base::types::{Kind, Object, Role};
use skep_deploy::command::args::Freshness;

pub fn list(call: &mut Call<'_>) -> Result<Reply> {
    let filters = call.filters(&["id", "name", "role", "membership", "label", "node.label"])?;
    let roles = filters.words::<Role>("role")?;
    let memberships = filters.words::<MembershipState>("membership")?;
    // `label` means the engine's labels here.
    let filter = Filter { labels: Default::default(), ..filters.to_stored() };
    let mut nodes = matching(call, &filter, Freshness::Current)?;
    nodes.retain(|node| {
        (roles.is_empty() || roles.contains(&node.spec.desired_role))
            && (memberships.is_empty() || memberships.contains(&node.spec.membership))
            && filters.allows_labels("label", &node.description.engine_labels)
            && filters.allows_labels("node.label", &node.spec.annotations.labels)
    });
    Ok(Reply::json(200, &render(call, nodes)?))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let node = find(call)?;
    Ok(Reply::json(200, &render(call, vec![node])?.first()))
}

pub fn update(call: &mut Call<'_>) -> Result<Reply> {
    let spec: NodeSpec = call.json()?;
    let node = find(call)?;
    let if_version = Some(call.expect_version(node.meta.version)?);
    let is_renamed = !["", &node.spec.annotations.name, &node.description.hostname].contains(&spec.name.as_str());
    let warning = is_renamed.then(|| "Name has no effect: `skep run --name` names a node".to_owned());
    let (Some(role), Some(availability)) = (spec.role.0, spec.availability.0) else {
        return Err(ApiError::invalid("a node's spec needs both Role and Availability"));
    };
    let set = spec.labels.unwrap_or_default();
    let remove = dropped_labels(&node.spec.annotations.labels, &set);
    let node = node.id.to_string();
    let role = Some(role);
    let availability = Some(availability);
    call.manager()?.write(Write::UpdateNode { node, role, availability, set, remove, if_version }, TIMEOUT)?;
    Ok(updated("a node", warning.as_slice()))
}

pub fn remove(call: &mut Call<'_>) -> Result<Reply> {
    let node = find(call)?;
    // skep's `--force` would demote a manager too. Docker's never does, and scripts rely on that.
    let force = call.flag("force") && node.spec.desired_role == Role::Worker;
    call.manager()?.write(Write::RemoveNode { node: node.id.to_string(), force }, TIMEOUT)?;
    Ok(Reply::empty(200))
}

pub fn matching(call: &mut Call<'_>, filter: &Filter, freshness: Freshness) -> Result<Vec<stored::Node>> {
    Ok(call.list(Kind::Node, filter, freshness)?.into_iter().filter_map(as_node).collect())
}

pub fn members(call: &mut Call<'_>) -> Result<Vec<MemberReport>> {
    match call.manager()?.query(QueryKind::Members, true, TIMEOUT)? {
        Answer::Members(members) => Ok(members),
        _ => Err(ApiError::unexpected()),
    }
}

fn find(call: &mut Call<'_>) -> Result<stored::Node> {
    as_node(call.inspect(Kind::Node, call.id, Freshness::Current)?).ok_or_else(ApiError::unexpected)
}

fn as_node(object: Object) -> Option<stored::Node> {
    match object {
        Object::Node(node) => Some(*node),
        _ => None,
    }
}

fn render(call: &mut Call<'_>, nodes: Vec<stored::Node>) -> Result<Vec<Node>> {
    let members = members(call)?;
    let cluster = swarm::cluster(call, Freshness::Stale)?;
    let roots = TrustRoots::new(&cluster.root_ca);
    let nodes = nodes.into_iter().map(|node| Node::new(node, &members, &roots));
    Ok(nodes.map(|node| if call.options.is_read_only { node.read_only() } else { node }).collect())
}

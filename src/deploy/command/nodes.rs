//! Questions about nodes that several commands ask.

use std::collections::BTreeMap;
use std::time::Duration;

use super::context::{CommandContext, unexpected};
use super::exit::Failure;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, MemberReport, QueryKind, Write};
use skep_base::types::object::Kind;
use skep_base::types::{Code, Role};
use skep_transport::client::ClientError;

/// Replaces `self` by the id of the node that answers, unless a node has that name.
pub fn resolve_self(context: &mut CommandContext, node: &str) -> Result<String, Failure> {
    if node == "self"
        && let Err(ClientError::Refused(status)) =
            context.client.query(QueryKind::Inspect(Kind::Node, node.to_owned()), true, context.timeout)
        && status.code == Code::NotFound
    {
        if context.client.has_several_managers() {
            return Err(Failure::usage("the context has several managers, so no node is `self`")
                .with_hint("name the node; `skep node ls` lists them"));
        }
        let Answer::Status(status) = context.query(QueryKind::Status)? else { return Err(unexpected()) };
        return Ok(status.node_id.to_string());
    }
    Ok(node.to_owned())
}

/// [`resolve_self`] for each of `nodes`.
pub fn resolve_all(context: &mut CommandContext, nodes: &[String]) -> Result<Vec<String>, Failure> {
    nodes.iter().map(|node| resolve_self(context, node)).collect()
}

pub fn role_of(node: String, role: Role) -> Write {
    Write::UpdateNode {
        node,
        role: Some(role),
        availability: None,
        set: BTreeMap::new(),
        remove: Vec::new(),
        if_version: None,
    }
}

pub fn member_reports(context: &mut CommandContext) -> Result<Vec<MemberReport>, Failure> {
    match context.query(QueryKind::Members)? {
        Answer::Members(members) => Ok(members),
        _ => Err(unexpected()),
    }
}

/// Stops the tasks of the node that `context` leads to, and waits until they have ended.
/// Without `--timeout`, only their grace periods limit the wait.
pub fn stop_tasks(context: &mut CommandContext) -> Result<(), Failure> {
    let deadline = monotonic() + context.timeout;
    while !context.client.shut_down(context.timeout)? {
        if context.is_limited && monotonic() >= deadline {
            return Err(Failure::refused(Code::DeadlineExceeded, "some are still in their grace period")
                .with_hint("they go on stopping; repeat the command to wait for them"));
        }
        std::thread::sleep(POLL);
    }
    Ok(())
}

/// As [`stop_tasks`], for a node that does not come back. Even one that boots alone then tells the managers.
pub fn stop_tasks_for_good(context: &mut CommandContext) -> Result<(), Failure> {
    context.client.stop_booting_alone(context.timeout)?;
    stop_tasks(context)
}

const POLL: Duration = Duration::from_millis(100);

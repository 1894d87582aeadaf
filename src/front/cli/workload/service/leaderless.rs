//! Says how far a stale read can be trusted when the manager has no leader. Such a manager knows only its own tasks.

use crate::base::types::NodeId;
use crate::base::types::api::{Answer, QueryKind};
use crate::front::command::context::CommandContext;
use crate::front::command::output::warn;

/// Returns the node that answers, if the read is stale and that manager has no leader.
pub fn lone_manager(context: &mut CommandContext) -> Option<NodeId> {
    if !context.stale {
        return None;
    }
    match context.client.query(QueryKind::Status, true, context.timeout) {
        Ok(Answer::Status(status)) if status.leader.is_none() => Some(status.node_id),
        _ => None,
    }
}

/// Warns below an output that does not mark single tasks as unconfirmed.
pub fn warn_of_counts(context: &mut CommandContext) {
    if lone_manager(context).is_some() {
        let text = "this manager has no leader, so the tasks of other nodes are shown in their last known state";
        warn(context.out.json, text);
    }
}

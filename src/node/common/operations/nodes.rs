//! The rules of the orders to a manager, and of what a node sends for itself.

use super::{Rule, Ruled, does};
use skep_base::types::access::Permission::{Administer, Attach, Node, Operate};
use skep_base::types::api::{Admin, LeaveRequest};
use skep_base::types::event::Kind;
use skep_base::types::workload::wire::{AttachmentAction, NodeCall, NodeReport};
use skep_transport::access::audit::{Action, Logged, quoted};
use skep_transport::access::witness::Subject;

impl Ruled for Admin {
    fn rule(&self) -> Rule {
        match self {
            Self::Transfer { .. } => does(Operate, "transfers", "the leadership", Kind::Leader),
            Self::Snapshot => does(Operate, "writes", "a snapshot", Kind::Swarm),
            Self::Leave { .. } => does(Operate, "removes", "this node", Kind::Node),
            Self::RotateDataKey => does(Operate, "rotates", "the data key", Kind::Swarm),
        }
    }
}

impl Ruled for LeaveRequest {
    fn rule(&self) -> Rule {
        Rule::needs(Administer).logs(Action::new("removes", "manager").with(self.node_id), Subject::of(Kind::Node))
    }
}

impl Ruled for NodeReport {
    fn rule(&self) -> Rule {
        match self {
            Self::Statuses(_) | Self::Duplicate | Self::Record { .. } | Self::Unattended { .. } => {
                as_node("reports", Subject::routine(Kind::Node))
            }
            Self::Permits(_) => as_node("renews permits", Subject::routine(Kind::Node)),
            // Like an embedding program, a task may write thousands of times a second.
            Self::WriteMap { .. } => as_node("writes to a map", Subject::routine(Kind::Node)),
            Self::RolledBack { .. } | Self::Mend { .. } => polled("gives up", "its role as a manager"),
            Self::Leave { .. } => does(Node, "leaves", "the swarm", Kind::Node),
            Self::Attachment(request) => {
                let (verb, preposition) = match request.action {
                    AttachmentAction::Attach { .. } => ("connects", "to"),
                    AttachmentAction::Detach { .. } => ("disconnects", "from"),
                };
                let place = format!("{preposition} network {}", quoted(&request.network));
                let action = Action::new(verb, "container").named(&request.container).with(place);
                Rule::needs(Attach).logs(action.logged(Logged::OnChange), Subject::of(Kind::Network))
            }
        }
    }
}

impl Ruled for NodeCall {
    fn rule(&self) -> Rule {
        match self {
            Self::Assignments | Self::AssignmentsOf(_) | Self::Routing(_) => {
                as_node("reads assignments", Subject::of(Kind::Node))
            }
            Self::ReadMap { .. } => as_node("reads a map", Subject::routine(Kind::Node)),
            Self::Shutdown { begins: true } => polled("stops", "this node's tasks"),
            Self::StopBootingAlone => polled("drops", "this node's boot memo"),
            Self::Shutdown { begins: false }
            | Self::LiveVolumes
            | Self::Heartbeat
            | Self::Revision
            | Self::Logs { .. }
            | Self::Confirm { .. }
            | Self::Usage { .. } => Rule::needs(Node),
        }
    }
}

/// Returns the rule of a request that a node repeats while it waits.
fn polled(verb: &'static str, noun: &'static str) -> Rule {
    Rule::needs(Node).logs(Action::new(verb, noun).logged(Logged::OnChange), Subject::of(Kind::Node))
}

/// Returns the rule of a request that is logged only if a person makes it in place of the node.
fn as_node(verb: &'static str, subject: Subject) -> Rule {
    Rule::needs(Node).logs(Action::new(verb, "as the node").logged(Logged::ForAccounts), subject)
}

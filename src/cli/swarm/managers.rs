//! Tells whoever changes the number of managers that an even number gains nothing, and that two are worse than one.
//!
//! These hints are for people. No command fails or waits long because the managers cannot be counted.

use std::time::Duration;

use skep_base::types::api::Filter;
use skep_base::types::object::{Kind, MembershipState};
use skep_base::types::{Object, Role};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::ui::Ui;
use skep_manager::control::even_managers;

/// Counts the nodes that are managers or about to become one, before a change. Needs no leader.
pub fn before_change(context: &mut CommandContext) -> Option<usize> {
    count(context, Freshness::Stale)
}

/// Counts them after a change, which need not have taken effect yet.
pub fn after_change(context: &mut CommandContext) -> Option<usize> {
    count(context, Freshness::Current)
}

/// Prints a hint if a change has made the number of managers even.
pub fn tell_if_even(ui: &Ui, before: Option<usize>, after: Option<usize>) {
    if before != after
        && let Some(why) = after.and_then(even_managers)
    {
        ui.hint(&why);
    }
}

/// Prints a hint if a manager's token would make the second manager.
pub fn tell_before_join(context: &mut CommandContext) {
    if before_change(context) == Some(1) {
        context
            .ui
            .hint("two managers are less available than one, because losing either stops the swarm; join two more");
    }
}

fn count(context: &mut CommandContext, freshness: Freshness) -> Option<usize> {
    // Only a hint needs the count.
    if !context.ui.shows_progress(false) {
        return None;
    }
    let is_manager = |object| match object {
        Object::Node(node) => {
            node.spec.desired_role == Role::Manager && node.spec.membership == MembershipState::Accepted
        }
        _ => false,
    };
    let timeout = context.timeout.min(PATIENCE);
    let nodes =
        context.client.list_as(Kind::Node, &Filter::default(), freshness.is_stale(), timeout, is_manager).ok()?;
    Some(nodes.into_iter().filter(|is_manager| *is_manager).count())
}

const PATIENCE: Duration = Duration::from_secs(2);

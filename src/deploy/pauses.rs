//! Keeps the pauses of a removed stack from lingering unseen, because no list shows a host without a route.
//!
//! A pause ends when the stack's volumes go too, as its variables do. Otherwise the stack may be about to come back
//! for more maintenance, so the pause stays, and the user is told.

use std::collections::BTreeSet;

use crate::command::context::CommandContext;
use crate::command::escape::clean;
use crate::command::output::warn;
use crate::stack::stack_labels;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::status::RouteStatus;

/// The paused hosts of a stack that is being removed.
pub struct PausedHosts(BTreeSet<String>);

impl PausedHosts {
    /// Call this before the removal. A failed read, as in a swarm that knows no routes, does not prevent that.
    pub fn read(context: &mut CommandContext, stack: &str) -> Self {
        let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
        let routes = context.client.http_routes(&filter, false, context.timeout).unwrap_or_default();
        Self(routes.iter().filter(|route| route.is_paused()).map(|route| route.host().to_owned()).collect())
    }

    /// Ends the pauses of the hosts that have no route left, if the user is an admin. Warns of the others.
    pub fn resume_unrouted(mut self, context: &mut CommandContext) {
        let timeout = context.timeout;
        let client = &mut context.client;
        if !self.0.is_empty()
            && matches!(client.restricted_user(timeout), Ok(None))
            && let Ok(routes) = client.http_routes(&Filter::default(), false, timeout)
        {
            let routed: BTreeSet<&str> = routes.iter().map(RouteStatus::host).collect();
            self.0.retain(|host| {
                routed.contains(host.as_str()) || client.remove_record::<Pause>(host, None, timeout).is_err()
            });
        }
        self.warn(context.out.json);
    }

    pub fn warn(&self, json: bool) {
        for host in &self.0 {
            warn(
                json,
                &clean(&format!("{host} stays paused, also for a later deploy; `skep route resume {host}` ends that")),
            );
        }
    }
}

//! Ends the pauses of a removed stack in a swarm of version 0.6.0. A newer leader ends them as it removes the services.
//!
//! A pause would otherwise linger unseen, because no list shows a host without a route.

use std::collections::BTreeSet;

use crate::command::context::CommandContext;
use crate::command::escape::clean;
use crate::command::output::warn;
use crate::stack::stack_labels;
use skep_base::types::Code;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::maintenance::Pause;

/// The paused hosts of a stack that is being removed.
pub struct PausedHosts(BTreeSet<String>);

impl PausedHosts {
    /// Call this before the removal. A failed read, as in a swarm that knows no routes, does not prevent that.
    pub fn read(context: &mut CommandContext, stack: &str) -> Self {
        if context.swarm_has_level(ENDED_BY_LEADER_LEVEL).unwrap_or(false) {
            return Self(BTreeSet::new());
        }
        let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
        let routes = context.client.http_routes(&filter, false, context.timeout).unwrap_or_default();
        Self(routes.iter().filter(|route| route.is_paused()).map(|route| route.host().to_owned()).collect())
    }

    /// Ends the pauses of the hosts that have no route left, and warns if that fails.
    pub fn resume_unrouted(self, context: &mut CommandContext) {
        for host in &self.0 {
            let client = &mut context.client;
            let resumed = client.http_routes(&Filter::default(), false, context.timeout).and_then(|routes| {
                if routes.iter().all(|route| route.host() != host) {
                    client.remove_record::<Pause>(host, None, context.timeout)?;
                }
                Ok(())
            });
            if resumed.is_err_and(|error| error.status().code != Code::NotFound) {
                let text =
                    format!("{host} stays paused, also for a later deploy; `skep route resume {host}` ends that");
                warn(context.out.json, &clean(&text));
            }
        }
    }
}

const ENDED_BY_LEADER_LEVEL: u32 = 8;

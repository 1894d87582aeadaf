//! Decides on which routes requests wait for a task instead of failing. They wait during a *planned gap*: a time in
//! which the swarm replaces a route's tasks, and none is ready. This module reads no clock and does no I/O.
//!
//! The managers say whether a gap is planned. Only the entry node can tell when the gap has ended, because a task
//! without a health check becomes a server before it listens.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::protocol::Server;
use super::sites::{RouteConfig, RouteConfigs};
use skep_base::types::workload::https::LONGEST_GAP_MS;
use skep_base::types::workload::https::route::Outlook;

/// Remembers which routes have a working task, and on which routes requests wait for a task.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Gaps {
    /// The phase of each route, by its address. A route that is down has none.
    phases: BTreeMap<String, Phase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// A server of the route answers.
    Served,
    /// The route's requests wait for a task, at most until this time.
    Held { until_ms: u64 },
}

impl Gaps {
    /// Sets [`RouteConfig::is_held`] of each route. Returns whether that has changed for any of them.
    pub fn judge(&mut self, routes: &mut RouteConfigs, answering: &BTreeSet<Server>, now_ms: u64) -> bool {
        let mut has_changed = false;
        self.phases.retain(|address, _| routes.contains_key(address));
        for (address, route) in routes {
            let Some(servers) = &route.servers else { continue };
            let is_answered = !servers.is_disjoint(answering);
            let old_phase = self.phases.get(address).copied();
            let new_phase = next_phase(old_phase, route, is_answered, now_ms);
            if new_phase != old_phase {
                match new_phase {
                    Some(phase) => self.phases.insert(address.clone(), phase),
                    None => self.phases.remove(address),
                };
            }
            let is_held = matches!(new_phase, Some(Phase::Held { .. }));
            has_changed |= route.is_held != is_held;
            route.is_held = is_held;
        }
        has_changed
    }
}

/// Returns a route's next phase. `None` stands for a route that is down. `is_answered` says whether any server of the
/// route answers.
fn next_phase(phase: Option<Phase>, route: &RouteConfig, is_answered: bool, now_ms: u64) -> Option<Phase> {
    if is_answered {
        return Some(Phase::Served);
    }
    match phase {
        // Requests begin to wait only if the route has lost its servers because its tasks are being replaced.
        Some(Phase::Served) => {
            let is_planned = route.outlook == Outlook::Replacing;
            if is_planned { Some(Phase::Held { until_ms: now_ms + LONGEST_GAP_MS }) } else { None }
        }
        // Requests go on waiting until the deadline, as long as a server may still begin to answer.
        Some(Phase::Held { until_ms }) => {
            let has_server = route.servers.as_ref().is_some_and(|servers| !servers.is_empty());
            let expects_answer = has_server || route.outlook != Outlook::Unchanged;
            if expects_answer && now_ms < until_ms { phase } else { None }
        }
        // A route that is already down keeps answering 503 at once, even during an update.
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Outlook::{Replacing, Starting, Unchanged};
    use super::*;
    use crate::https::protocol::Site;
    use crate::https::sites;
    use skep_base::types::ObjectId;

    /// The second, the outlook, the servers, those of them that answer, and whether requests are held.
    type Moment<'a> = (u64, Outlook, &'a [u16], &'a [u16], bool);

    const SERVED: Moment<'_> = (0, Unchanged, &[1], &[1], false);
    const HELD: Moment<'_> = (1, Replacing, &[], &[], true);

    fn servers(ports: &[u16]) -> BTreeSet<Server> {
        ports
            .iter()
            .map(|&port| Server { task: ObjectId(port.into()), address: ([10, 0, 0, 1], port).into() })
            .collect()
    }

    #[track_caller]
    fn check(moments: &[Moment<'_>]) {
        let mut gaps = Gaps::default();
        for &(second, outlook, all, answering, expected) in moments {
            let mut site = Site { outlook, servers: servers(all).into_iter().collect(), ..Site::default() };
            site.route.host = "a.test".to_owned();
            let mut routes = sites::routes(&[site]);
            gaps.judge(&mut routes, &servers(answering), second * 1000);
            assert_eq!(routes["a.test"].is_held, expected, "second {second}");
        }
    }

    #[test]
    fn requests_are_held_until_a_new_task_answers() {
        check(&[
            SERVED,
            HELD,
            (2, Starting, &[], &[], true),
            (3, Unchanged, &[2, 3], &[], true),
            (9, Unchanged, &[2, 3], &[3], false),
        ]);
    }

    #[test]
    fn each_gap_is_held_once_and_for_thirty_seconds() {
        check(&[
            SERVED,
            HELD,
            (2, Replacing, &[2], &[2], false),
            (20, Replacing, &[], &[], true),
            (49, Replacing, &[3], &[], true),
            (50, Replacing, &[3], &[], false),
            (51, Replacing, &[], &[], false),
        ]);
    }

    #[test]
    fn a_crash_begins_no_hold_and_ends_one() {
        check(&[SERVED, (1, Starting, &[], &[], false), (2, Replacing, &[], &[], false)]);
        check(&[SERVED, HELD, (2, Unchanged, &[], &[], false)]);
    }
}

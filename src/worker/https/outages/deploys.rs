//! Says what the visits mean for a deploy: which new servers get no visitors yet, and what a round has found.

use std::collections::{BTreeMap, BTreeSet};

use super::{FAILED_VISITS, Outages, Server, VisitedServer, WatchedRoute};
use skep_base::types::ObjectId;
use skep_base::types::workload::https::visit::{LASTING_MS, RoundVisit, VisitOutcome, Withheld};

impl Outages {
    /// Returns the servers that must get no visitors, by the address of their route. Each route keeps a server.
    pub fn withheld_servers(&self) -> BTreeMap<String, BTreeSet<Server>> {
        let mut by_route = BTreeMap::<String, BTreeSet<Server>>::new();
        for (address, route) in &self.routes {
            for (server, _) in route.withheld() {
                by_route.entry(address.clone()).or_default().insert(*server);
            }
        }
        by_route
    }

    /// Returns the tasks that get no visitors on one of their routes, as many as fit into a report.
    pub fn withheld_tasks(&self) -> BTreeMap<ObjectId, Withheld> {
        let mut tasks = BTreeMap::<ObjectId, Withheld>::new();
        let unready = self.routes.values().flat_map(|route| &route.unready_servers);
        let visited_unready = unready.filter(|(_, visited)| visited.outcome.is_some());
        for (server, visited) in self.routes.values().flat_map(WatchedRoute::withheld).chain(visited_unready) {
            let task = tasks.entry(server.task).or_default();
            task.outcome = task.outcome.or(visited.outcome);
            task.has_lasted |= visited.is_past_start();
        }
        tasks.into_iter().take(MAX_WITHHELD_TASKS).collect()
    }

    /// Returns the results of the routes that are in a round, and whether some do not fit into a report.
    pub fn rounds(&self) -> (BTreeMap<String, RoundVisit>, bool) {
        let mut visits = BTreeMap::new();
        let mut bytes = 0;
        for (address, route) in &self.routes {
            let Some(round) = route.round else { continue };
            bytes += address.len() + VISIT_BYTES;
            if bytes > MAX_VISITS_BYTES {
                return (visits, true);
            }
            visits.insert(address.clone(), RoundVisit { round, outcome: route.outcome_of_round() });
        }
        (visits, false)
    }
}

impl WatchedRoute {
    /// Whether new servers must wait for a good visit. One failed visit of a working server does not end that.
    pub(super) fn withholds(&self) -> bool {
        let works = |server: &VisitedServer| server.has_worked && (server.is_good() || server.count < FAILED_VISITS);
        !self.visit.is_off() && self.servers.values().any(works)
    }

    fn withheld(&self) -> Vec<(&Server, &VisitedServer)> {
        if !self.withholds() {
            return Vec::new();
        }
        self.servers.iter().filter(|(_, visited)| !visited.has_worked).collect()
    }

    /// Returns a good outcome as soon as one server has had it in this round, and a failure once all servers have.
    fn outcome_of_round(&self) -> Option<VisitOutcome> {
        let mut failure = Some(VisitOutcome::Closed);
        for server in self.servers.values() {
            // A server that hangs counts as before until it answers. A deploy that repairs it must not wait a minute.
            let hangs = matches!(server.outcome, Some(VisitOutcome::Silent | VisitOutcome::Stalled));
            if server.round != self.round && !hangs {
                failure = None;
            } else if server.is_good() {
                return server.outcome;
            } else if failure.is_some() {
                failure = server.outcome;
            }
        }
        failure
    }
}

impl VisitedServer {
    /// Whether the server's visits span the time that a new server gets for its first good one.
    pub(super) const fn is_past_start(&self) -> bool {
        self.at_ms >= self.added_ms + LASTING_MS
    }
}

const MAX_WITHHELD_TASKS: usize = 200;
const MAX_VISITS_BYTES: usize = 32 << 10;
/// The JSON of a route's visit has at most this size, without its address.
const VISIT_BYTES: usize = 66;

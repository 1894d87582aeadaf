//! Finds routes that hang or answer with errors. It schedules *visits*, which are test requests for a page of a route.
//! It reads no clock and does no I/O.
//!
//! The servers of a route are visited in turn. When one server's outcome changes, all are visited. The route fails only
//! if all of its servers fail. So a faulty version stops counting as soon as one task of a new version works.
//!
//! A deploy asks for a *round*: all servers are visited at once, and then in turn at a short interval.
//!
//! Not here: servers that take no connections (`health`). A server that has had a good visit keeps its visitors.

mod deploys;
mod faults;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use serde::{Deserialize, Serialize};

use super::log::Sample;
use super::protocol::{Server, Site};
use super::visit::Visit;
use super::visitors::Visitors;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::entry::RouteFault;
use skep_base::types::workload::https::route::Outlook;
use skep_base::types::workload::https::visit::{VisitOutcome, is_server_error};

/// The state of the test requests (visits) of all routes. The state of each route survives an upgrade of the shim. The
/// state of each server is lost in an upgrade, so all servers are then visited again.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outages {
    routes: BTreeMap<String, WatchedRoute>,
}

/// Identifies a running visit.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VisitKey {
    pub server: Server,
    /// The address of the route.
    address: String,
    /// The round in which the visit has begun. A visit that hangs thus does not delay the next round.
    round: Option<u64>,
}

/// The state of one route.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct WatchedRoute {
    service: ObjectId,
    visit: Visit,
    visitors: Visitors,
    /// Whether a test request has ever succeeded on this route, with any version of the service.
    has_worked: bool,
    /// Whether a visit has ever ended at a page. Otherwise a loop may only mean that a visit is not a browser.
    has_reached_page: bool,
    page: PageHistory,
    #[serde(skip)]
    round: Option<u64>,
    /// Whether a deploy or an update is under way, which may remove the page on purpose.
    #[serde(skip)]
    is_changing: bool,
    /// A score of how well the route works for real clients. A served page adds 1, and a server error subtracts 1.
    credit: u32,
    /// When a visitor last got a page.
    served_ms: Option<u64>,
    /// The time between two regular visits.
    interval_ms: u64,
    /// When the next regular visit is due.
    due_ms: u64,
    #[serde(skip)]
    servers: BTreeMap<Server, VisitedServer>,
    /// The servers that are not healthy. Their visits only tell a deploy whether they are still starting.
    #[serde(skip)]
    unready_servers: BTreeMap<Server, VisitedServer>,
    /// The fault that the route had before its servers last changed their state. It lasts for a few seconds.
    #[serde(skip)]
    former_fault: Option<ServerFault>,
}

/// Decides whether 404 is a fault of a route.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum PageHistory {
    /// No visit has got 2xx since the last deploy.
    #[default]
    Unknown,
    Found,
    /// A visit has got 404 after 2xx. A later deploy does not excuse that.
    Gone,
}

/// The fault of a route, with a server that has it.
#[derive(Clone, Copy)]
struct ServerFault {
    server: Server,
    fault: RouteFault,
    /// When the visits last showed the fault.
    seen_ms: u64,
}

/// Holds what the visits have found of one server.
#[derive(Default)]
struct VisitedServer {
    outcome: Option<VisitOutcome>,
    /// The round in which the visit with this `outcome` has begun.
    round: Option<u64>,
    added_ms: u64,
    /// The number of consecutive visits that have had the same kind of `outcome`.
    count: u32,
    has_worked: bool,
    /// When the server was last visited. Before the first visit, it is the time at which the server was added.
    at_ms: u64,
    /// When the server gets an extra visit, besides the regular ones. `None` if no extra visit is planned.
    due_ms: Option<u64>,
}

/// A visit that is due. The order of the fields puts those first that a deploy waits for, and then the most overdue.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DueVisit<'a> {
    is_routine: bool,
    due_ms: u64,
    server: Server,
    /// The address of the route.
    address: &'a str,
}

impl Outages {
    /// Updates the routes from a new plan. Only the servers in `answering` are visited. A new server is due at once.
    pub fn follow(&mut self, sites: &[Site], answering: &BTreeSet<Server>, now_ms: u64) {
        let mut route_counts = BTreeMap::<ObjectId, u64>::new();
        let mut paths_by_host = BTreeMap::<&str, Vec<&str>>::new();
        for site in sites {
            paths_by_host.entry(&site.route.host).or_default().push(&site.route.path);
            *route_counts.entry(site.service).or_default() += 1;
        }
        // The more routes the node or a service has, the less often each route is visited.
        let node_interval_ms = INTERVAL_MS.max(sites.len() as u64 * NODE_PAUSE_MS);
        let routes_in_rounds = sites.iter().filter(|site| site.visit_round.is_some()).count();
        let round_interval_ms = RETRY_MS.max(routes_in_rounds as u64 * NODE_PAUSE_MS);

        let mut previous_routes = std::mem::take(&mut self.routes);
        for site in sites {
            let Some(visit) = Visit::of(site, &paths_by_host[site.route.host.as_str()]) else { continue };
            let address = site.route.address();

            // A route keeps its state only if its service and its test request are unchanged.
            let mut route = match previous_routes.remove(&address) {
                Some(previous) if previous.service == site.service && previous.visit.is_of_same_page(&visit) => {
                    previous
                }
                _ => WatchedRoute { service: site.service, ..WatchedRoute::default() },
            };
            route.visit = visit;
            route.follow_deploy(site, now_ms);
            let service_interval_ms = route_counts[&site.service] * SERVICE_PAUSE_MS;
            route.interval_ms =
                if route.round.is_some() { round_interval_ms } else { node_interval_ms.max(service_interval_ms) };

            let answering_servers = site.servers.iter().copied().filter(|server| answering.contains(server)).collect();
            route.set_servers(answering_servers, now_ms);
            route.set_unready_servers(&site.unready_servers, now_ms);
            // The fault of a task that has left the route says nothing about its successor.
            route.former_fault.take_if(|former| !site.servers.contains(&former.server));
            self.routes.insert(address, route);
        }
    }

    /// Returns the visits to start, within the limits for the node and for each server.
    pub fn due(&self, running: &BTreeSet<VisitKey>, now_ms: u64) -> Vec<(VisitKey, Visit)> {
        let mut running_or_chosen = running.clone();
        let mut chosen_visits = Vec::new();
        for DueVisit { is_routine, server, address, .. } in self.due_by_urgency(now_ms) {
            // A quarter of the threads is reserved for the first visits of new servers and of rounds.
            let thread_limit = if is_routine { MAX_VISITS * 3 / 4 } else { MAX_VISITS };
            if running_or_chosen.len() >= thread_limit {
                break;
            }
            let key = VisitKey { server, address: address.to_owned(), round: self.routes[address].round };
            let visits_of_server = running_or_chosen.iter().filter(|busy| busy.server == server).count();
            if visits_of_server < MAX_VISITS_OF_SERVER && !running_or_chosen.contains(&key) {
                running_or_chosen.insert(key.clone());
                chosen_visits.push((key, self.routes[address].visit.clone()));
            }
        }
        chosen_visits
    }

    /// Returns all visits that are due, the most urgent first.
    fn due_by_urgency(&self, now_ms: u64) -> BTreeSet<DueVisit<'_>> {
        let mut due_visits = BTreeSet::new();
        for (address, route) in &self.routes {
            // The route's regular visit goes to the server whose last visit is the oldest.
            let next_in_turn = route.servers.iter().min_by_key(|(_, visited)| visited.at_ms).map(|(server, _)| *server);
            for (&server, visited) in &route.servers {
                let due_ms = match visited.due_ms {
                    _ if visited.lacks_visit_in(route.round) => visited.at_ms,
                    Some(extra_visit_ms) => extra_visit_ms,
                    None if next_in_turn == Some(server) => route.due_ms,
                    None => continue,
                };
                if due_ms <= now_ms {
                    let is_routine = visited.outcome.is_some() && !visited.lacks_visit_in(route.round);
                    due_visits.insert(DueVisit { is_routine, due_ms, server, address });
                }
            }
            for (&server, visited) in &route.unready_servers {
                if let Some(due_ms) = visited.due_ms.filter(|due_ms| *due_ms <= now_ms) {
                    due_visits.insert(DueVisit { is_routine: true, due_ms, server, address });
                }
            }
        }
        due_visits
    }

    /// Records the outcome of a visit, unless the route has changed meanwhile, and schedules the next visits.
    pub fn on_visited(&mut self, key: &VisitKey, visit: &Visit, outcome: VisitOutcome, now_ms: u64) {
        let Some(route) = self.routes.get_mut(&key.address) else { return };
        if let Some(unready) = route.unready_servers.get_mut(&key.server) {
            // Its time begins again with each kind of outcome, because it may have been closed for long.
            if unready.record(outcome, key.round, now_ms) {
                unready.added_ms = now_ms;
            }
            unready.due_ms = Some(now_ms + route.interval_ms);
        }
        let Some(visited) = route.servers.get(&key.server) else { return };
        let is_overtaken = key.round != route.round && visited.round == route.round && visited.outcome.is_some();
        if route.visit != *visit || is_overtaken {
            return;
        }
        route.remember_fault(now_ms);
        let outcome = route.compare_with_history(outcome);
        let withholds = route.withholds();
        let Some(visited) = route.servers.get_mut(&key.server) else { return };

        // The extra visits of a withheld server must not put off the regular ones of the servers that have the visitors.
        let is_withheld = withholds && !visited.has_worked && !outcome.is_good();
        if !is_withheld || visited.due_ms.is_none() {
            route.due_ms = now_ms + route.interval_ms;
        }
        let has_changed = visited.record(outcome, key.round, now_ms);

        // A new error gets extra visits, which confirm it or soon find its end. So does a server that may be starting.
        let is_error = match outcome {
            VisitOutcome::ServerError(_) | VisitOutcome::Loop(_) | VisitOutcome::Closed => true,
            VisitOutcome::NotFound => route.page == PageHistory::Gone,
            _ => false,
        };
        let quick_visits = if visited.has_worked { QUICK_VISITS } else { FAILED_VISITS };
        let is_repeated = (is_error && visited.count < quick_visits) || (is_withheld && !visited.is_past_start());
        visited.due_ms = is_repeated.then_some(now_ms + RETRY_MS);

        if !has_changed {
            return;
        }
        // If the server has recovered, forget the errors that real clients got. They most likely had the same cause.
        if outcome.is_good() {
            route.visitors.forget_errors();
        }
        // The other servers may have changed in the same way, so they get an extra visit.
        for other_server in route.servers.values_mut() {
            if other_server.outcome != Some(outcome) && other_server.due_ms.is_none() {
                other_server.due_ms = Some(now_ms + RETRY_MS);
            }
        }
    }

    /// Counts the responses that real clients have received from the route at `address`.
    pub fn on_samples(&mut self, address: &str, samples: &[Sample], now_ms: u64) {
        let Some(watch) = self.routes.get_mut(address) else { return };
        for sample in samples {
            watch.on_sample(sample, now_ms);
        }
    }

    /// Returns the routes that fail, as many as fit into a report. One route of each service is listed first, so that
    /// every failing service shows.
    pub fn failing(&self, now_ms: u64) -> Vec<(ObjectId, String, RouteFault)> {
        let mut seen_services = BTreeSet::new();
        let mut first_routes = Vec::new();
        let mut further_routes = Vec::new();
        for (address, route) in &self.routes {
            let Some(fault) = route.fault(now_ms) else { continue };
            let is_first_of_service = seen_services.insert(route.service);
            if is_first_of_service {
                first_routes.push((route.service, address.clone(), fault));
            } else {
                further_routes.push((route.service, address.clone(), fault));
            }
        }

        // Cut the list off where the report would become too large.
        let mut failing = Vec::new();
        let mut bytes = 0;
        for (service, address, fault) in first_routes.into_iter().chain(further_routes) {
            bytes += address.len() + FAULT_BYTES;
            if bytes > MAX_FAILING_BYTES {
                break;
            }
            failing.push((service, address, fault));
        }
        failing
    }

    /// Returns the routes that work for real clients, although their test request has never succeeded. Another entry
    /// node that has no clients reports such a route as failing. This list tells the managers to ignore that report.
    pub fn excused(&self) -> Vec<String> {
        self.addresses(WatchedRoute::is_excused)
    }

    /// Returns the routes that have no working server yet, and are waiting for the first visit of a new server.
    pub fn unchecked(&self, now_ms: u64) -> Vec<String> {
        self.addresses(|route| {
            let has_working_server = route.servers.values().any(VisitedServer::is_good);
            let awaits_first_visit =
                route.servers.values().any(|server| server.outcome.is_none() && now_ms < server.at_ms + FIRST_VISIT_MS);
            awaits_first_visit && !has_working_server
        })
    }

    /// Returns the addresses of the routes that meet the condition, as many as fit into a report.
    fn addresses(&self, is_listed: impl Fn(&WatchedRoute) -> bool) -> Vec<String> {
        let mut addresses = Vec::new();
        let mut bytes = 0;
        for (address, _) in self.routes.iter().filter(|(_, watch)| is_listed(watch)) {
            bytes += address.len();
            if bytes > MAX_LIST_BYTES {
                break;
            }
            addresses.push(address.clone());
        }
        addresses
    }
}

impl WatchedRoute {
    /// Notes whether the site is being deployed. Only a visit after the deploy shows whether it still has its page.
    fn follow_deploy(&mut self, site: &Site, now_ms: u64) {
        self.round = site.visit_round;
        let is_changing = site.visit_round.is_some() || site.outlook == Outlook::Replacing;
        if is_changing && self.page == PageHistory::Found {
            self.page = PageHistory::Unknown;
        }
        if self.is_changing && !is_changing {
            self.due_ms = now_ms;
        }
        self.is_changing = is_changing;
    }

    /// Adds an outcome to what the route has ever shown, and returns what the outcome counts as.
    fn compare_with_history(&mut self, mut outcome: VisitOutcome) -> VisitOutcome {
        match outcome {
            VisitOutcome::Page(200..300) if self.is_changing => self.page = PageHistory::Unknown,
            VisitOutcome::Page(200..300) => self.page = PageHistory::Found,
            VisitOutcome::NotFound if self.page == PageHistory::Found => self.page = PageHistory::Gone,
            VisitOutcome::Loop(status) if !self.has_reached_page => outcome = VisitOutcome::Redirect(status),
            _ => {}
        }
        self.has_reached_page |= matches!(outcome, VisitOutcome::Page(_));
        self.has_worked |= outcome.is_good();
        outcome
    }

    /// Replaces the set of servers that are visited. A known server keeps its state, and a new server is due at once.
    fn set_servers(&mut self, servers: BTreeSet<Server>, now_ms: u64) {
        self.remember_fault(now_ms);

        // The errors that real clients got say nothing about a different set of servers.
        let is_same_set = self.servers.keys().eq(&servers);
        if !is_same_set {
            self.visitors.forget_errors();
        }

        self.servers.retain(|server, _| servers.contains(server));
        for server in servers {
            self.servers.entry(server).or_insert(VisitedServer::new(now_ms));
        }
    }

    fn set_unready_servers(&mut self, servers: &[Server], now_ms: u64) {
        self.unready_servers.retain(|server, _| servers.contains(server));
        for server in servers {
            self.unready_servers.entry(*server).or_insert(VisitedServer::new(now_ms));
        }
    }

    /// Counts one response to a real client, if the response is from one of the route's present servers.
    fn on_sample(&mut self, sample: &Sample, now_ms: u64) {
        let is_from_present_server = self.servers.keys().any(|server| server.task == sample.task);
        if !is_from_present_server {
            return;
        }
        self.visitors.on_sample(sample, now_ms);
        // Static files, redirects and 404 earn no credit, because a web server sends them even if the application
        // behind it is down.
        if matches!(sample.status, 100..300 | 304) && !sample.is_static {
            self.served_ms = Some(now_ms);
            self.credit = MAX_CREDIT.min(self.credit + 1);
        } else if is_server_error(sample.status) {
            self.credit = self.credit.saturating_sub(1);
        }
    }
}

impl VisitedServer {
    /// Returns a server whose first visit is due.
    fn new(now_ms: u64) -> Self {
        Self { added_ms: now_ms, at_ms: now_ms, due_ms: Some(now_ms), ..Self::default() }
    }

    /// Records a visit that has begun in `round`. Returns whether its kind of outcome differs from the last one.
    fn record(&mut self, outcome: VisitOutcome, round: Option<u64>, now_ms: u64) -> bool {
        let has_changed = self.outcome.is_some_and(|last| discriminant(&last) != discriminant(&outcome));
        self.outcome = Some(outcome);
        self.round = round;
        self.count = if has_changed { 1 } else { self.count.saturating_add(1) };
        self.at_ms = now_ms;
        self.has_worked |= outcome.is_good();
        has_changed
    }

    fn is_good(&self) -> bool {
        self.outcome.is_some_and(VisitOutcome::is_good)
    }

    fn lacks_visit_in(&self, round: Option<u64>) -> bool {
        round.is_some() && self.round != round
    }
}

/// The shortest time between two regular visits of a route. `health` needs another 3 s to confirm a refused connection,
/// so a server that stops listening is noticed within about 10 s.
const INTERVAL_MS: u64 = 7000;
/// On average, the regular visits of a node are at least this far apart.
const NODE_PAUSE_MS: u64 = 50;
/// On average, the regular visits to one service are at least this far apart.
const SERVICE_PAUSE_MS: u64 = 1000;
/// The pause before an extra visit. A server gets one after an error, or when another server's outcome has changed.
const RETRY_MS: u64 = 1000;
/// A server that has worked must fail this many visits in a row before that is a fault.
const FAILED_VISITS: u32 = 3;
/// A server that has worked gets extra visits until it has failed this many in a row. The regular visits alone could miss
/// that it works between two short failures, and would then report one long outage.
const QUICK_VISITS: u32 = 10;
/// How long a route counts as unchecked while the first visit of a new server has no outcome.
const FIRST_VISIT_MS: u64 = 3000;
const MAX_CREDIT: u32 = 100;
/// The most visits that run at once. Each has a thread.
pub const MAX_VISITS: usize = 64;
const MAX_VISITS_OF_SERVER: usize = 4;
/// The most bytes of failing routes in a report. The whole report, with the probes' results, is limited to 256 KiB.
const MAX_FAILING_BYTES: usize = 64 << 10;
const MAX_LIST_BYTES: usize = 8 << 10;
/// The JSON of a failing route has at most this size, without its address.
const FAULT_BYTES: usize = 57;

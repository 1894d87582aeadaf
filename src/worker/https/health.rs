//! Tracks the health of the servers, which are the tasks as HAProxy sees them. Decides which servers to probe, which
//! get no requests, and which faults to report. It reads no clock and does no I/O.
//!
//! A server is probed when it is new, while it fails, and after a request to it has failed or hung.

use std::collections::{BTreeMap, BTreeSet};

use super::admin::Requests;
use super::log::Observations;
use super::probe::{Probe, ProbeFailure};
use super::protocol::{Server, Site};
use skep_base::sys::order::Order as _;
use skep_base::types::ObjectId;
use skep_base::types::workload::https::entry::{BackendFault, ProbeResult, Probes};
use skep_base::types::workload::https::route::{Scheme, Target};

/// The health of all servers in the plan.
#[derive(Debug, Default)]
pub struct Health {
    servers: BTreeMap<ProbeKey, ServerHealth>,
    /// The servers of each service, port and scheme. Faults are judged for each such group.
    groups: BTreeMap<(ObjectId, u16, Scheme), BTreeSet<ProbeKey>>,
    /// The servers of each route, by the route's address.
    routes: BTreeMap<String, Vec<ProbeKey>>,
    /// The time of the latest request, for each route that has several servers. An entry expires after [`ACTIVE_MS`].
    active: BTreeMap<String, u64>,
    /// The services and ports at which no server works, each with the reason.
    pub faults: Vec<(ObjectId, u16, BackendFault)>,
}

/// Identifies what is probed: a server, in one scheme.
pub type ProbeKey = (Server, Scheme);

/// What probes and requests have shown of one server.
#[derive(Debug, Default)]
struct ServerHealth {
    /// The host that probes name in their requests.
    host: String,
    /// The path prefix of the requests that the server gets. It is empty if the route strips its path.
    path: String,
    /// Whether the server has answered in the route's scheme (http, https or h2c), and has sent no bad response since.
    is_proven: bool,
    /// Whether `is_proven` has ever been true. A bad response does not reset this field.
    has_answered: bool,
    /// Whether the server has answered a probe's own request. Some servers answer only the requests of visitors.
    answers_probes: bool,
    /// Whether the server has closed the connection of a test request (a `Visit`). The next probe must then send a
    /// request. A mere connect would prove nothing, because the relay on a task's node accepts it even for a dead task.
    is_suspected: bool,
    /// The latest failure, and the time at which the present series of failures began.
    failure: Option<(ProbeFailure, u64)>,
    /// When the next probe is due. `None` while there is no reason for one.
    due_ms: Option<u64>,
    probed_ms: u64,
    /// When the server last answered a visitor.
    answered_ms: u64,
    /// HAProxy's count of the server's requests, as last seen.
    total_requests: u64,
}

impl Health {
    /// Updates the set of servers from a new plan. A new server is due for a probe at once.
    pub fn follow(&mut self, sites: &[Site], now_ms: u64) {
        let mut previous_servers = std::mem::take(&mut self.servers);
        self.groups.clear();
        self.routes.clear();
        for site in sites.iter().filter(|site| super::sites::is_host(&site.route.host)) {
            let Target::Port { port, scheme, strips_path } = site.route.target else { continue };
            let path = if strips_path { "" } else { &site.route.path };
            let keys: Vec<_> = site.servers.iter().map(|server| (*server, scheme)).collect();
            for key in &keys {
                // Several routes can share a server.
                if self.servers.contains_key(key) {
                    continue;
                }
                let health = match previous_servers.remove(key) {
                    Some(known_health) => known_health,
                    None => ServerHealth {
                        // A request cannot name a wildcard, so `*.example.com` is probed as `www.example.com`.
                        host: site.route.host.replace('*', "www"),
                        path: path.to_owned(),
                        due_ms: Some(now_ms),
                        ..ServerHealth::default()
                    },
                };
                self.servers.insert(*key, health);
            }
            self.groups.entry((site.service, port, scheme)).or_default().extend(&keys);
            self.routes.insert(site.route.address(), keys);
        }
        self.judge(now_ms);
    }

    /// Returns the probes that have been due longest. Half of [`MAX_PROBES`] is reserved for new servers, because a
    /// deploy waits until its new servers have been probed.
    pub fn due(&self, now_ms: u64) -> Vec<(ProbeKey, Probe)> {
        let mut due: Vec<_> =
            self.servers.iter().filter(|(_, health)| health.due_ms.is_some_and(|due| due <= now_ms)).collect();
        due.order_by_key(|(_, health)| health.due_ms);

        let (mut new_servers, mut other_servers): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, health)| health.is_new(now_ms));
        new_servers.truncate(MAX_PROBES / 2);
        other_servers.truncate(MAX_PROBES / 2);

        let chosen_servers = new_servers.into_iter().chain(other_servers);
        chosen_servers.map(|(key, health)| (*key, health.probe(*key))).collect()
    }

    /// Records the result of a probe, and schedules the next one if the server is not proven to work.
    pub fn on_probed(&mut self, key: ProbeKey, probe: &Probe, result: Result<(), ProbeFailure>, now_ms: u64) {
        let Some(health) = self.servers.get_mut(&key) else { return };
        // This time is read first, because a successful probe clears it.
        let failing_since_ms = health.failing_since_ms(now_ms);
        health.record_probe(probe, result, now_ms);

        if health.is_proven && health.failure.is_none() {
            health.due_ms = None;
        } else {
            health.due_ms = Some(now_ms + health.pause_before_next_probe_ms(failing_since_ms, now_ms));
        }
    }

    /// Schedules a probe of a server that has refused or closed the connection of a test request (a `Visit`).
    pub fn suspect(&mut self, key: ProbeKey, now_ms: u64) {
        if let Some(health) = self.servers.get_mut(&key) {
            // The probe of a suspected server sends a request. That is useless if the server ignores such requests.
            health.is_suspected = health.answers_probes;
            health.schedule_probe(now_ms);
        }
    }

    /// Updates the servers from what the access log has shown of them.
    pub fn on_observations(&mut self, observations: &Observations, now_ms: u64) {
        if observations.routes.is_empty() && self.active.is_empty() {
            return;
        }
        for (route, has_failed_connect) in &observations.routes {
            let Some(keys) = self.routes.get(route) else { continue };
            // Hanging requests are watched for only if the route has another server that could take over.
            if keys.len() > 1 {
                self.active.insert(route.clone(), now_ms);
            }
            for key in keys {
                let Some(health) = self.servers.get_mut(key) else { continue };
                let (server, _scheme) = key;
                health.record_logged_responses(server, observations, now_ms);

                // After a failed connect, all servers of the route are probed. The log does not say which server has
                // failed: it names only the server of the last retry.
                if *has_failed_connect {
                    health.schedule_probe(now_ms);
                }
            }
        }

        // Forget the routes that have had no request for a while.
        self.active.retain(|_, last_request_ms| now_ms < *last_request_ms + ACTIVE_MS);
    }

    /// Returns the routes that have had recent requests. The caller must watch HAProxy's counters of these routes for
    /// requests that hang. A request hangs without a log line if HAProxy reuses a connection to a node that has died.
    pub fn active_routes(&self) -> impl Iterator<Item = &String> {
        self.active.keys()
    }

    /// Schedules a probe of each server that has new open requests, and has answered none for a while.
    pub fn on_requests(&mut self, requests: &BTreeMap<Server, Requests>, now_ms: u64) {
        for ((server, _), health) in &mut self.servers {
            let Some(Requests { open, total }) = requests.get(server).copied() else { continue };
            // Skip a server that has just answered. Its new requests are not recorded, so a later call still sees them
            // as new.
            if now_ms < health.answered_ms + SILENCE_MS {
                continue;
            }
            let has_new_requests = health.total_requests != total;
            health.total_requests = total;
            if has_new_requests && open > 0 {
                health.schedule_probe(now_ms);
            }
        }
    }

    /// The servers that take no connections.
    pub fn down(&self) -> BTreeSet<Server> {
        self.servers.iter().filter(|(_, health)| health.is_down()).map(|(key, _)| key.0).collect()
    }

    /// The servers that have answered, and still take connections.
    pub fn answering(&self) -> BTreeSet<Server> {
        let answering = self.servers.iter().filter(|(_, health)| health.has_answered && !health.is_down());
        answering.map(|(key, _)| key.0).collect()
    }

    /// Returns the worst result for each task and port, or `None` if there are too many for a report.
    pub fn results(&self) -> Option<Probes> {
        if self.servers.len() > MAX_RESULTS {
            return None;
        }
        let mut probes = Probes::new();
        for (&(_, port, _), keys) in &self.groups {
            for key in keys {
                let (server, _scheme) = key;
                let result = self.servers.get(key).map_or(ProbeResult::Pending, ServerHealth::result);
                let results_by_port = probes.entry(server.task).or_default();
                let worst_result = results_by_port.entry(port).or_insert(result);
                // A worse result compares as greater.
                *worst_result = result.max(*worst_result);
            }
        }
        Some(probes)
    }

    /// Returns the servers whose node has been unreachable for so long that their requests will not be answered.
    pub fn lost(&self) -> BTreeSet<Server> {
        self.servers.iter().filter(|(_, health)| health.is_lost()).map(|(key, _)| key.0).collect()
    }

    /// Returns the services and ports at which no server has proved to work, and for which no fault is reported yet.
    pub fn unproven(&self) -> Vec<(ObjectId, u16)> {
        let is_proven = |key: &ProbeKey| self.servers.get(key).is_some_and(|health| health.is_proven);
        let mut unproven = Vec::new();
        for (&(service, port, _), keys) in &self.groups {
            if keys.is_empty() || keys.iter().any(is_proven) {
                continue;
            }
            if fault_of(&self.faults, service, port).is_none() {
                unproven.push((service, port));
            }
        }
        unproven.truncate(MAX_UNPROVEN);
        unproven
    }

    /// Returns the groups in which a server answers, if their port is also used with another scheme.
    pub fn working_schemes(&self) -> Vec<(ObjectId, u16, Scheme)> {
        let answers = |key: &ProbeKey| self.servers.get(key).is_some_and(|it| it.result() == ProbeResult::Answered);
        let mut working = Vec::new();
        for (&(service, port, scheme), keys) in &self.groups {
            let has_group = |other: Scheme| other != scheme && self.groups.contains_key(&(service, port, other));
            let shares_port = [Scheme::Http, Scheme::Https, Scheme::H2c].into_iter().any(has_group);
            if shares_port && keys.iter().any(answers) {
                working.push((service, port, scheme));
            }
        }
        working.truncate(MAX_UNPROVEN);
        working
    }

    /// Updates [`Self::faults`]. A fault begins when all servers of a group have failed for a while. It lasts until one
    /// server works, so that new tasks do not make it flap.
    pub fn judge(&mut self, now_ms: u64) {
        let previous_faults = std::mem::take(&mut self.faults);
        for (&(service, port, _scheme), keys) in &self.groups {
            let servers: Vec<&ServerHealth> = keys.iter().filter_map(|key| self.servers.get(key)).collect();
            let has_working_server = servers.iter().any(|health| health.is_proven && health.failure.is_none());
            if keys.is_empty() || has_working_server {
                continue;
            }
            let fault = match worst_lasting_failure(&servers, now_ms) {
                Some(ProbeFailure::Unreachable) => Some(BackendFault::Unreachable),
                Some(ProbeFailure::Refused | ProbeFailure::Closed) => Some(BackendFault::Refused),
                Some(ProbeFailure::WrongScheme) => Some(BackendFault::BadResponse),
                // The probes prove no fault, but no server works either. A fault that was reported before stays.
                Some(ProbeFailure::Silent) | None => fault_of(&previous_faults, service, port),
            };
            if let Some(fault) = fault {
                self.faults.push((service, port, fault));
            }
        }
        // A port that is used with several schemes has several groups, which are adjacent. Its first fault is kept.
        self.faults.dedup_by_key(|(service, port, _)| (*service, *port));
    }
}

impl ServerHealth {
    /// Updates the server's state from the result of a probe.
    fn record_probe(&mut self, probe: &Probe, result: Result<(), ProbeFailure>, now_ms: u64) {
        self.probed_ms = now_ms;

        // A probe without a host only connects.
        let has_sent_request = probe.host.is_some();
        if result.is_ok() && has_sent_request {
            self.answers_probes = true;
        }

        // A silent server that has answered before is only slow, so its probe counts as a success.
        let is_only_slow = self.has_answered && result == Err(ProbeFailure::Silent);
        if let Err(failure) = result
            && !is_only_slow
        {
            self.failure = Some((failure, self.failing_since_ms(now_ms)));
        } else {
            self.failure = None;
            self.is_suspected = false;
            if has_sent_request {
                self.is_proven = true;
            }
        }

        if self.is_proven {
            self.has_answered = true;
        }
    }

    /// Returns the time at which the present series of failures began, or `now_ms` if the server is not failing.
    fn failing_since_ms(&self, now_ms: u64) -> u64 {
        self.failure.map_or(now_ms, |(_, since_ms)| since_ms)
    }

    /// Returns the pause between the probe that has just ended and the next probe. The pause is as long as the server
    /// has been failing, up to a limit that depends on the kind of failure.
    fn pause_before_next_probe_ms(&self, failing_since_ms: u64, now_ms: u64) -> u64 {
        let is_not_listening = matches!(self.failure, Some((ProbeFailure::Refused | ProbeFailure::Closed, _)));
        let is_starting = is_not_listening && !self.has_answered && now_ms < failing_since_ms + START_MS;

        let longest_pause_ms = if is_starting {
            // Requests may be waiting for this server.
            SHORTEST_PAUSE_MS
        } else if self.is_down() {
            // Frequent probes do no harm, because the task does not notice a connect that fails.
            1000
        } else if self.is_suspected {
            REPROBE_PAUSE_MS
        } else {
            // Each probe sends a request, and frequent probes could fill the task's log with errors.
            10_000
        };
        (now_ms - failing_since_ms).clamp(SHORTEST_PAUSE_MS, longest_pause_ms)
    }

    /// Updates the state of `server` from the responses that the access log shows for its address.
    fn record_logged_responses(&mut self, server: &Server, observations: &Observations, now_ms: u64) {
        let has_logged_answer = observations.answered.contains(&server.address);
        // Only a probe can bring back a server that is down.
        if has_logged_answer && !self.is_down() && self.is_log_reliable(now_ms) {
            self.is_proven = true;
            self.failure = None;
            self.answered_ms = now_ms;
            self.has_answered = true;
        } else if observations.misbehaved.contains(&server.address) {
            self.is_proven = false;
            self.schedule_probe(now_ms);
        }
    }

    /// Whether the server has never answered, and may still be starting.
    fn is_new(&self, now_ms: u64) -> bool {
        !self.has_answered && self.failure.is_none_or(|(_, since_ms)| now_ms < since_ms + START_MS)
    }

    /// Returns the next probe of the server. If the server is proven and not suspected, the probe merely connects, and
    /// sends no request.
    fn probe(&self, (server, scheme): ProbeKey) -> Probe {
        let needs_request = !self.is_proven || self.is_suspected;
        Probe {
            address: server.address,
            scheme,
            host: needs_request.then(|| self.host.clone()),
            path: self.path.clone(),
            has_long_timeout: matches!(self.failure, Some((ProbeFailure::Silent, _))),
        }
    }

    /// Returns the latest failure if the probes have been failing for [`GRACE_MS`].
    fn lasting_failure(&self, now_ms: u64) -> Option<ProbeFailure> {
        let (failure, since_ms) = self.failure?;
        // The failure is known to have lasted only until the latest probe.
        let confirmed_until_ms = now_ms.min(self.probed_ms);
        if confirmed_until_ms >= since_ms + GRACE_MS { Some(failure) } else { None }
    }

    /// Whether probes have found the server's node unreachable for [`LOST_MS`].
    fn is_lost(&self) -> bool {
        match self.failure {
            Some((ProbeFailure::Unreachable, since_ms)) => self.probed_ms >= since_ms + LOST_MS,
            _ => false,
        }
    }

    /// Returns the server's result for the node's report. If the server has answered before, a failure is reported only
    /// after [`GRACE_MS`], so that one lost packet cannot fail an update.
    fn result(&self) -> ProbeResult {
        let has_lasted = self.failure.is_some_and(|(_, since_ms)| self.probed_ms >= since_ms + GRACE_MS);
        let failure = if self.has_answered && !has_lasted { None } else { self.failure };
        match failure {
            None if self.has_answered => ProbeResult::Answered,
            None => ProbeResult::Pending,
            Some((ProbeFailure::Silent, _)) => ProbeResult::Silent,
            Some((ProbeFailure::Unreachable, _)) => ProbeResult::Unreachable,
            Some((ProbeFailure::Refused | ProbeFailure::Closed, _)) => ProbeResult::Refused,
            Some((ProbeFailure::WrongScheme, _)) => ProbeResult::BadResponse,
        }
    }

    /// Whether an answer in the access log proves that this server works.
    fn is_log_reliable(&self, now_ms: u64) -> bool {
        if self.has_answered {
            return true;
        }
        match self.failure {
            // This server takes connections, but has ignored probes for a while. Only the log can show that it works.
            Some((ProbeFailure::Silent | ProbeFailure::Closed, since_ms)) => now_ms >= since_ms + GRACE_MS,
            // The log names only an address, so its line could be about an earlier task that had the same address, or
            // about an earlier scheme.
            _ => false,
        }
    }

    /// Whether the server takes no connections. A server that accepts a connection and closes it is not down, because
    /// it may reject only the probe's request.
    fn is_down(&self) -> bool {
        matches!(self.failure, Some((ProbeFailure::Unreachable | ProbeFailure::Refused, _)))
    }

    /// Schedules a probe, unless one is scheduled already.
    fn schedule_probe(&mut self, now_ms: u64) {
        self.due_ms.get_or_insert(now_ms.max(self.probed_ms + REPROBE_PAUSE_MS));
    }
}

/// Returns the worst failure of these servers. Returns `None` unless every server has been failing for [`GRACE_MS`].
fn worst_lasting_failure(servers: &[&ServerHealth], now_ms: u64) -> Option<ProbeFailure> {
    let mut failures = Vec::new();
    for health in servers {
        failures.push(health.lasting_failure(now_ms)?);
    }
    failures.into_iter().max()
}

/// Returns the fault that the list has for a service and port.
fn fault_of(faults: &[(ObjectId, u16, BackendFault)], service: ObjectId, port: u16) -> Option<BackendFault> {
    for &(faulty_service, faulty_port, fault) in faults {
        if faulty_service == service && faulty_port == port {
            return Some(fault);
        }
    }
    None
}

/// The most probes that run at once. Each has a thread.
pub const MAX_PROBES: usize = 64;
/// The most entries in a report's `unproven_backends`, and in its `working_schemes`. The size of a report is limited.
const MAX_UNPROVEN: usize = 100;
/// The most servers whose results are reported. With more servers, the report has no results at all. The managers' own
/// limit on a service's servers is higher than this number, so a report never covers only a part of a service.
const MAX_RESULTS: usize = 1500;
/// A new server that does not listen yet is probed often for this long, because requests may be waiting for it.
const START_MS: u64 = 30_000;
const SHORTEST_PAUSE_MS: u64 = 250;
/// The least time between two probes of a server, if a failed or hanging request has caused the second probe.
const REPROBE_PAUSE_MS: u64 = 2000;
/// A server with open requests that has answered none for this long is probed.
const SILENCE_MS: u64 = 1000;
/// How long a route counts as active after a request. That is longer than a client keeps an idle connection.
const ACTIVE_MS: u64 = 30_000;
/// How long a server must fail before a fault is reported. A task without a health check needs time to start listening.
const GRACE_MS: u64 = 3000;
/// How long a server must be unreachable before its open requests are cut.
const LOST_MS: u64 = 4000;

//! An entry node's proxy as a whole: it takes the daemon's plan, makes HAProxy follow it, and reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::config::map_path;
use super::fleet::{Desired, Fleet, Namespace};
use super::floating::Floating;
use super::gaps::Gaps;
use super::generation::{DialFrom, Generation};
use super::health::{Health, MAX_PROBES, ProbeKey};
use super::keys::Keys;
use super::log::{Log, LogReader};
use super::logins::{Logins, MAX_TESTS};
use super::options::Compression;
use super::outages::{MAX_VISITS, Outages, VisitKey};
use super::pool::Pool;
use super::probe::{Probe, ProbeFailure};
use super::program::{Program, ProgramFile, replaced_library};
use super::protocol::{Plan, Request, Response, Server, Status};
use super::sites::{self, Map, RouteConfigs};
use super::visit::Visit;
use crate::linux::heap;
use crate::linux::procfs::uptime_ms;
use crate::network::routing::Routing;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::wall_ms;
use skep_base::sys::wake::Wake;
use skep_base::types::api::FEATURE_LEVEL;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, EntryReport};
use skep_base::types::workload::https::visit::VisitOutcome;
use skep_base::types::{ObjectId, Revision, Timestamp};

/// The shim's side of an entry node. The daemon's side is `tasks::entry::EntryThread`.
pub struct EntryProxy {
    pub received: Received,
    pub fleet: Fleet,
    pub health: Health,
    pub log: Arc<Mutex<Log>>,
    floating: Floating,
    reader: Option<LogReader>,
    /// The HAProxy binary that was last examined (`None` if it was not installed), and the result of the examination.
    program: Option<(Option<ProgramFile>, Result<Program, EntryFault>)>,
    namespace: Option<Namespace>,
    /// The routes of the plan, each with all of its servers, healthy or not.
    routes: RouteConfigs,
    /// The tasks that are servers in the plan.
    tasks: BTreeSet<ObjectId>,
    /// The servers that take no connections. A route leaves them out if it has other servers.
    down: BTreeSet<Server>,
    /// The servers that have answered a probe. If a route has such servers, it sends requests only to them. So a new
    /// task gets no request before it has answered a probe.
    answering: BTreeSet<Server>,
    /// The answering servers that still wait for a good visit, by the address of their route.
    withheld: BTreeMap<String, BTreeSet<Server>>,
    probes: Pool<ProbeKey, (Probe, Result<(), ProbeFailure>)>,
    visits: Pool<VisitKey, (Visit, VisitOutcome)>,
    logins: Logins,
    /// The test requests to login services, by the address of their route. Each yields the status of its answer.
    login_tests: Pool<String, (Server, Visit, Option<u16>)>,
    /// Whether HAProxy may differ from the plan, so that [`Self::follow`] has work.
    is_behind: bool,
    /// When the certificates were last chosen.
    chosen_at: Timestamp,
    /// When [`Self::check`] last ran.
    checked_ms: u64,
    /// When [`Self::examine_libraries`] last looked.
    libraries_checked_ms: u64,
    /// The time at which the listeners close. It is set once the shim shuts down.
    close_ms: Option<u64>,
}

/// What the daemon has sent, and how far the proxy has followed it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Received {
    /// The plan, with the id that the daemon gave it.
    plan: Option<(u64, Plan)>,
    /// The feature level of the shim that has received the plan. An older shim has dropped what it did not know.
    plan_level: Option<u32>,
    certificates_id: Option<u64>,
    keys: Keys,
    /// The revision of the last plan that HAProxy has followed.
    applied: Revision,
    gaps: Gaps,
    outages: Outages,
}

impl EntryProxy {
    /// Creates a proxy without a plan, which keeps its files in `dir`. `wake` is woken when [`Self::step`] has work.
    pub fn new(dir: PathBuf, wake: Wake) -> Self {
        Self {
            received: Received::default(),
            floating: Floating::recover(&dir.join("floating")),
            fleet: Fleet::new(dir),
            health: Health::default(),
            log: Arc::default(),
            reader: None,
            program: None,
            namespace: None,
            routes: RouteConfigs::new(),
            tasks: BTreeSet::new(),
            down: BTreeSet::new(),
            answering: BTreeSet::new(),
            withheld: BTreeMap::new(),
            probes: Pool::new(MAX_PROBES, Some(wake.clone())),
            visits: Pool::new(MAX_VISITS, Some(wake)),
            logins: Logins::default(),
            login_tests: Pool::new(MAX_TESTS, None),
            is_behind: false,
            chosen_at: Timestamp::default(),
            checked_ms: 0,
            libraries_checked_ms: 0,
            close_ms: None,
        }
    }

    /// Carries out one request of the daemon.
    pub fn answer(&mut self, request: Request) -> Response {
        match request {
            Request::Traffic => return Response::Traffic(lock(&self.log).traffic.clone()),
            Request::AccessLog { from, limit, routes } => {
                return Response::AccessLog(lock(&self.log).page(from, limit, &routes));
            }
            // A proxy that is shutting down takes no new plan.
            Request::Apply { .. } if self.close_ms.is_some() => {}
            Request::Apply { plan, certificates } => {
                if let Some((id, certificates)) = certificates {
                    self.received.certificates_id = Some(id);
                    self.received.keys.replace(certificates);
                }
                if let Some((id, plan)) = plan {
                    self.received.plan = Some((id, *plan));
                    self.received.plan_level = Some(FEATURE_LEVEL);
                }
                self.fleet.retry_now();
                self.on_received();
            }
            Request::Stop => self.stop(STOP_MS),
            Request::Status => {}
        }

        // All requests that have not returned above are answered with the status.
        self.step();
        Response::Status(Box::new(self.status()))
    }

    /// Leads the routes to the tasks that the managers list. The plan gets another id, so that a daemon sends its own again.
    pub fn follow_routing(&mut self, routing: &Routing) {
        let Some((id, plan)) = &mut self.received.plan else { return };
        if self.close_ms.is_some() {
            return;
        }
        let mut has_changed = super::servers::update(plan, routing);
        // Only a daemon learns of new orders, and one node that misses a challenge fails the renewal for all nodes.
        if let Some(ordered_hosts) = &mut plan.config.ordered_hosts {
            for host in self.received.keys.renewable_hosts() {
                has_changed |= ordered_hosts.insert(host.clone());
            }
        }
        if has_changed {
            *id = id.wrapping_add(1);
            self.on_received();
        }
    }

    /// Passes a new plan on to the parts that depend on it.
    pub fn on_received(&mut self) {
        let Some((_, plan)) = &self.received.plan else { return };
        self.floating.follow(Some(plan));
        self.routes = sites::routes(&plan.sites);
        let servers = || plan.sites.iter().flat_map(|site| &site.servers);
        self.tasks = servers().map(|server| server.task).collect();
        self.health.follow(&plan.sites, uptime_ms());
        self.logins.follow(&plan.sites, uptime_ms());
        self.received.outages.follow(&plan.sites, &self.health.answering(), uptime_ms());

        let mut log = lock(&self.log);
        log.set_sites(&plan.sites);
        log.note_servers(servers().map(|server| (server.address, server.task)), uptime_ms());
        drop(log);

        // Make the next step run its periodic checks, and update HAProxy.
        self.is_behind = true;
        self.checked_ms = 0;
    }

    /// Closes the ports, and forgets the plan and the keys. Open requests get `limit_ms` to finish.
    pub fn stop(&mut self, limit_ms: u64) {
        self.floating.follow(None);
        self.fleet.stop(limit_ms);
        self.received = Received::default();
        self.health = Health::default();
        self.routes.clear();
        self.tasks.clear();
        self.down.clear();
        self.program = None;
        self.namespace = None;
        self.answering.clear();
        self.withheld.clear();
        self.probes.clear();
        self.visits.clear();
        self.logins = Logins::default();
        self.login_tests.clear();
    }

    /// Makes the health path fail, and stops the proxy a moment later, so that a load balancer can notice in time.
    pub fn shut_down(&mut self) {
        if self.close_ms.is_some() {
            return;
        }

        // Mark the node as leaving, which makes the health path fail.
        let mut was_already_leaving = false;
        if let Some((_, plan)) = &mut self.received.plan {
            was_already_leaving = plan.config.is_leaving;
            plan.config.is_leaving = true;
        }
        self.floating.follow(None);

        // A load balancer needs time to notice only if the health path has worked until now.
        let was_healthy = !was_already_leaving && self.fleet.serving.is_some();
        let delay_ms = if was_healthy { LEAVE_MS } else { 0 };
        self.close_ms = Some(uptime_ms() + delay_ms);
        self.is_behind = true;

        // A process that was adopted from a killed shim has no table, and so gets no regular updates. Its flag
        // `leaving` must be set directly.
        if let Some(serving) = &mut self.fleet.serving
            && serving.state.table.is_none()
        {
            serving.with_admin(|admin, _| admin.run(&[format!("add map {} leaving 1", map_path(Map::Flags))]));
        }
    }

    /// Whether there is no plan, and neither HAProxy nor keepalived runs.
    pub fn is_idle(&self) -> bool {
        self.received.plan.is_none() && self.fleet.all().next().is_none() && self.floating.is_idle()
    }

    /// Does the work that is due. Call it several times a second.
    pub fn step(&mut self) {
        let now_ms = uptime_ms();
        if self.close_ms.is_some_and(|time| now_ms >= time) {
            self.stop(SHUTDOWN_MS);
        }

        let needs_new_process = self.fleet.observe(&self.routes);
        self.is_behind |= needs_new_process;

        let has_plan_and_certificates = self.received.plan.is_some() && self.received.certificates_id.is_some();
        if has_plan_and_certificates {
            if now_ms >= self.checked_ms + CHECK_MS {
                self.checked_ms = now_ms;
                self.check(now_ms);
            }
            self.take_results(now_ms);
            self.start_probes(now_ms);
            let have_holds_changed = self.received.gaps.judge(&mut self.routes, &self.health.answering(), now_ms);
            self.is_behind |= have_holds_changed;
            self.follow();
        } else if self.fleet.serving.is_none() {
            // HAProxy has ended, and there is no plan to start another. Close any listeners that were copied from it.
            self.fleet.listeners.clear();
        }

        // The node may hold the floating address only while HAProxy runs and can reach the tasks.
        let lacks_tunnel = self.namespace.as_ref().is_some_and(|namespace| namespace.dial_from == DialFrom::Nowhere);
        let is_serving = self.fleet.serving.is_some() && !lacks_tunnel;
        self.floating.step(is_serving);

        // Free the access log once the proxy has stopped.
        if self.is_idle() && self.fleet.log.is_some() {
            self.fleet.log = None;
            self.reader = None;
            *lock(&self.log) = Log::default();
            heap::trim();
        }
    }

    /// Looks for changes that the daemon does not announce: an upgrade of HAProxy, a new namespace, a certificate that
    /// becomes valid or expires, an HAProxy that hangs, and lost nodes.
    fn check(&mut self, now_ms: u64) {
        self.examine_libraries(now_ms);
        self.examine_program(now_ms);
        let Some((_, plan)) = &self.received.plan else { return };

        // HAProxy must be updated if the network namespace or the validity of a certificate has changed.
        let namespace = Namespace::open(plan);
        let previous_dial_from = self.namespace.as_ref().map(|previous| previous.dial_from);
        self.is_behind |= previous_dial_from != Some(namespace.dial_from);
        self.namespace = Some(namespace);
        self.is_behind |= self.received.keys.has_validity_changed(self.chosen_at, Timestamp(wall_ms()));

        // Tell the access log which task has each address.
        let servers = self.fleet.all().flat_map(Generation::servers);
        lock(&self.log).note_servers(servers.map(|(_, server)| (server.address, server.task)), now_ms);

        if let Some(serving) = &mut self.fleet.serving {
            // This command only tests HAProxy. If HAProxy hangs, the command fails, and the process is replaced.
            let is_responsive = serving.with_admin(|admin, _| admin.connections()).is_some();
            if is_responsive {
                // Look for requests that hang, and cut the requests to lost nodes.
                let requests = serving.requests(self.health.active_routes());
                self.health.on_requests(&requests, now_ms);
                serving.abandon(&self.health.lost());
            }
        }
        self.health.judge(now_ms);
    }

    /// Has HAProxy replaced once one of its libraries was, such as OpenSSL in a security update.
    fn examine_libraries(&mut self, now_ms: u64) {
        if now_ms < self.libraries_checked_ms + LIBRARY_CHECK_MS {
            return;
        }
        self.libraries_checked_ms = now_ms;
        if let Some(serving) = &mut self.fleet.serving
            && !serving.state.has_old_library
            && let Some(library) = replaced_library(serving.child.pid())
        {
            info!("replacing haproxy, because {library} has changed");
            serving.state.has_old_library = true;
            // The binary is examined again. If it does not run with the new library, the old process goes on serving.
            self.program = None;
            self.received.keys.forget_refusals();
        }
    }

    /// Examines the HAProxy binary if it has changed. An unfit binary is examined again about every ten seconds,
    /// because it may have lacked a library, or have been half installed.
    fn examine_program(&mut self, now_ms: u64) {
        let installed_file = ProgramFile::find();
        if let Some((examined_file, last_result)) = &self.program {
            if *examined_file == installed_file {
                let is_tenth_check = (now_ms / CHECK_MS).is_multiple_of(10);
                let is_retry_due = last_result.is_err() && is_tenth_check;
                if !is_retry_due {
                    return;
                }
            } else {
                // The new binary may accept certificates that the old binary has refused.
                self.received.keys.forget_refusals();
            }
        }
        let result = Program::probe(installed_file.clone());
        self.program = Some((installed_file, result));
        self.is_behind = true;
    }

    /// Updates the health of servers and routes from the logged requests and the finished visits and probes.
    fn take_results(&mut self, now_ms: u64) {
        let Some((_, plan)) = &self.received.plan else { return };
        let observations = lock(&self.log).take_observations();
        self.health.on_observations(&observations, now_ms);
        // Real requests are counted before test requests, so that an earlier success cannot hide a later failure.
        for (address, samples) in &observations.samples {
            self.received.outages.on_samples(address, samples, now_ms);
        }
        for (key, (visit, outcome)) in self.visits.take() {
            self.received.outages.on_visited(&key, &visit, outcome, now_ms);
            if outcome == VisitOutcome::Closed {
                self.health.suspect((key.server, visit.scheme), now_ms);
            }
        }

        self.logins.on_observations(&observations, now_ms);
        for (address, (server, visit, status)) in self.login_tests.take() {
            self.logins.on_tested(&address, server, &visit, status, now_ms);
            if status.is_none() {
                self.health.suspect((server, visit.scheme), now_ms);
            }
        }

        let results = self.probes.take();
        for (key, (probe, result)) in &results {
            self.health.on_probed(*key, probe, *result, now_ms);
        }
        if !results.is_empty() {
            self.health.judge(now_ms);
        }

        // HAProxy must be updated if the set of usable servers has changed.
        let down = self.health.down();
        self.is_behind |= down != self.down;
        self.down = down;
        let answering = self.health.answering();
        if answering != self.answering {
            self.received.outages.follow(&plan.sites, &answering, now_ms);
            self.answering = answering;
            self.is_behind = true;
        }
        let withheld = self.received.outages.withheld_servers();
        self.is_behind |= withheld != self.withheld;
        self.withheld = withheld;
    }

    /// Starts the probes and visits that are due.
    fn start_probes(&mut self, now_ms: u64) {
        let Some((_, plan)) = &self.received.plan else { return };
        let can_dial = self.namespace.as_ref().is_some_and(|namespace| namespace.dial_from != DialFrom::Nowhere);
        if self.fleet.serving.is_none() || !can_dial {
            return;
        }
        let namespace = plan.namespace.as_deref();
        for (key, probe) in self.health.due(now_ms) {
            self.probes.start(key, namespace, move || {
                let result = probe.run();
                (probe, result)
            });
        }
        for (key, visit) in self.received.outages.due(self.visits.running(), now_ms) {
            let address = key.server.address;
            self.visits.start(key, namespace, move || {
                let outcome = visit.run(address);
                (visit, outcome)
            });
        }
        for (address, server, visit) in self.logins.due(&self.answering, now_ms) {
            self.login_tests.start(address, namespace, move || {
                let status = visit.status(server.address);
                (server, visit, status)
            });
        }
    }

    /// Applies the plan to HAProxy, using only the servers that are fit for requests. Once HAProxy uses the plan's
    /// servers, records the plan's revision as applied.
    fn follow(&mut self) {
        let Some((_, plan)) = &self.received.plan else { return };
        let Some((_, program)) = &self.program else { return };
        let Some(namespace) = &self.namespace else { return };
        if self.is_behind {
            let routes = self.routes_with_usable_servers(namespace.dial_from);
            self.chosen_at = Timestamp(wall_ms());
            let wanted = Desired { plan, routes: &routes, program: program.as_ref(), namespace };
            let is_fully_applied = self.fleet.follow(&wanted, &mut self.received.keys);
            // A server that was just taken out is usually idle, so `observe` can free its slot at once.
            let needs_new_process = self.fleet.observe(&self.routes);
            self.is_behind = !is_fully_applied || needs_new_process;
        }

        // The plan also counts as applied if no new HAProxy can start, but the old process has taken the new servers.
        let cannot_start_process = program.is_err() || self.fleet.fault().is_some();
        let has_missed_commands = self.fleet.serving.as_ref().is_some_and(|serving| serving.state.fixed.is_none());
        let follows_servers = !self.is_behind || (cannot_start_process && !has_missed_commands);
        if follows_servers && self.fleet.is_accounted_for() {
            self.received.applied = plan.revision;
        }

        // Start reading the access log, once its socket exists.
        if self.reader.is_none()
            && let Some([_, socket]) = &self.fleet.log
        {
            self.reader = socket.try_clone().and_then(|socket| LogReader::start(socket, self.log.clone())).ok();
        }
    }

    /// Returns the plan's routes, each with only the servers that should get requests. Servers that have answered are
    /// preferred, and then servers that are not down. If all servers of a route are down, the route keeps them all.
    fn routes_with_usable_servers(&self, dial_from: DialFrom) -> RouteConfigs {
        let mut routes = self.routes.clone();
        for (address, route) in &mut routes {
            let Some(servers) = &mut route.servers else { continue };
            if let Some(withheld) = self.withheld.get(address) {
                servers.retain(|server| !withheld.contains(server));
            }
            if dial_from == DialFrom::Nowhere || route.is_held {
                // No task can be reached, or the route's requests must wait for a new task.
                servers.clear();
            } else if servers.iter().any(|server| self.answering.contains(server)) {
                servers.retain(|server| self.answering.contains(server));
            } else if servers.iter().any(|server| !self.down.contains(server)) {
                servers.retain(|server| !self.down.contains(server));
            }
        }
        routes
    }

    /// Returns why the node does not serve as the plan says, if there is a reason.
    fn fault(&self) -> Option<EntryFault> {
        if let Some((_, Err(fault))) = &self.program {
            return Some(fault.clone());
        }
        if let Some(fault) = self.fleet.fault() {
            return Some(fault);
        }
        let why = self.namespace.as_ref()?.error.as_ref()?;
        Some(EntryFault { cause: EntryCause::Failed, detail: format!("no task is dialled without the tunnel: {why}") })
    }

    /// Returns the ids of what the shim has received, and the node's report for the managers.
    fn status(&self) -> Status {
        let plan = self.received.plan.as_ref();
        let program = self.program.as_ref().and_then(|(_, result)| result.as_ref().ok());
        // A task is busy if it has left the plan, but an HAProxy process may still have a request to it.
        let haproxy_tasks = self.fleet.all().flat_map(Generation::servers).map(|(_, server)| server.task);
        let busy = haproxy_tasks.filter(|task| !self.tasks.contains(task)).collect();
        let now_ms = uptime_ms();
        let (visits, omits_visits) = self.received.outages.rounds();
        let report = EntryReport {
            node: plan.map(|(_, plan)| plan.node).unwrap_or_default(),
            applied: self.received.applied,
            busy,
            fault: self.fault(),
            version: program.map(|program| program.version.clone()),
            has_lossy_reloads: program.is_some_and(|program| !program.capacity.has_idle_close),
            prefers_http1: program.is_some_and(|program| !program.capacity.resets_cut_streams),
            backend_faults: self.health.faults.clone(),
            unproven_backends: self.health.unproven(),
            working_schemes: self.health.working_schemes(),
            refused_certificates: self.received.keys.refusals(),
            floating: self.floating.state(),
            probes: self.health.results(),
            failing_routes: self.received.outages.failing(now_ms),
            excused_routes: self.received.outages.excused(),
            unchecked_routes: [self.received.outages.unchecked(now_ms), self.logins.unchecked(now_ms)].concat(),
            visits,
            omits_visits,
            withheld_tasks: self.received.outages.withheld_tasks(),
            stuck_proxies: lock(&self.log).loops.stuck(wall_ms()),
            level: self.received.plan_level,
            lacks_lua: program.is_some_and(|program| !program.abilities.has_lua),
            login_faults: self.logins.faults(now_ms),
            lacks_compression: program.is_some_and(|program| program.abilities.compression == Compression::Nothing),
        };
        // The daemon must send a plan again that this shim has inherited from an older one.
        let is_plan_complete = self.received.plan_level == Some(FEATURE_LEVEL);
        let plan_id = if is_plan_complete { plan.map(|(id, _)| *id) } else { None };
        Status {
            plan_id,
            certificates_id: self.received.certificates_id,
            report,
            draining_connections: self.fleet.draining_count(),
        }
    }
}

const CHECK_MS: u64 = 1000;
const LIBRARY_CHECK_MS: u64 = 10_000;
/// How long open requests may go on when the node stops being an entry node.
pub const STOP_MS: u64 = 30_000;
/// How long the health path fails before a shutdown closes the ports.
const LEAVE_MS: u64 = 2000;
/// How long open requests may go on when the shim shuts down. It is short, because the node's tasks are stopping too.
pub const SHUTDOWN_MS: u64 = 3000;

//! Says whether each entry node and each route works, and what to do if not.
//!
//! `https status`, `route ls`, `service why`, `doctor`, a deploy and the status page all show this one judgement. It is
//! a pure function of [`Facts`], and probes nothing: the entry nodes and the leader have stored what they saw.

mod all_routes;
mod certificates;
mod dns;
mod entry;
mod exposure;
mod front;
mod login;
mod mounted;
mod options;
#[cfg(test)]
pub(super) mod tests;
mod visits;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub use self::all_routes::{AllRoutes, HostCertificate};
pub use self::dns::status as dns_status;
pub use self::entry::of_report;
pub use self::mounted::{MountProblem, mounts};
use super::{backends, users};
use crate::guard::Definitions;
use crate::records;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Node, NodeState, Service};
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::Backend;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{Certificate, Order};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::entry::{BackendFault, EntryReport, FloatingState, ProbeResult, RouteFault};
use skep_base::types::workload::https::index::CertificateIndex;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::renewal::{FormerCertificates, RenewalAdvice};
use skep_base::types::workload::https::route::protection::ProtectedRoute;
use skep_base::types::workload::https::route::{self, HttpRoute, Scheme, Target};
use skep_base::types::workload::https::status::{
    Cause, HttpsStatus, Problem, RouteStatus, Scope, ServedCertificate, Severity,
};
use skep_base::types::{NodeId, Revision, Timestamp};
use skep_consensus::store::State;

/// What the store says about HTTPS in the whole swarm.
#[derive(Default)]
pub struct Facts<'a> {
    pub now: Timestamp,
    pub settings: Option<HttpsSettings>,
    /// The revision at which the settings were last written.
    pub settings_version: Revision,
    pub settings_written_at: Timestamp,
    pub entry_nodes: Vec<&'a Node>,
    /// The last report of each entry node. [`Judge::new`] sorts their lists.
    pub reports: BTreeMap<NodeId, EntryReport>,
    /// The certificate orders, by host.
    pub orders: BTreeMap<String, Order>,
    pub certificates: CertificateIndex,
    /// The hosts with `tls=front`. They are collected only if a certificate is meant for such hosts.
    pub front_hosts: BTreeSet<String>,
    /// Whether the swarm has a provider for DNS-01.
    pub has_dns_provider: bool,
    /// The advice of the authority, by host.
    pub advice: BTreeMap<String, RenewalAdvice>,
    /// The certificates from earlier authorities.
    pub former_certificates: CertificateIndex,
    /// The pauses, by host.
    pub pauses: BTreeMap<String, Pause>,
}

/// What the store says about the tasks and the secret of one route.
#[derive(Clone, Copy, Default)]
pub struct RouteFacts {
    pub ready_tasks: u64,
    /// Whether the entry nodes are still waiting for the first answer to a health probe from any ready task.
    /// A report without a fault does not prove an answer, because the report may be about earlier tasks.
    pub is_unanswered: bool,
    /// The revision at which the service or one of its ready tasks was last written.
    pub revision: Revision,
    /// Whether the secret that `auth=` names does not exist.
    pub lacks_secret: bool,
    pub has_costly_hash: bool,
}

/// Judges routes. It judges the entry nodes only once, for all routes.
pub struct Judge<'a> {
    facts: Facts<'a>,
    pub status: HttpsStatus,
    /// The problems of entry nodes that affect all routes. They are added to the problems of each route.
    shared: Vec<Problem>,
    /// What the services define for other proxies.
    definitions: Definitions,
}

impl<'a> Facts<'a> {
    /// Reads the facts that concern entry nodes. Orders and certificates are left out, because only routes need them.
    fn of_entry_nodes(state: &'a State, now_ms: u64) -> Self {
        let stored = records::of_kind(state, HttpsSettings::KIND).next();
        let meta = stored.map(StoredRecord::meta).unwrap_or_default();
        Self {
            now: Timestamp(now_ms),
            settings: stored.and_then(StoredRecord::decode),
            settings_version: meta.version,
            settings_written_at: meta.updated_at,
            entry_nodes: super::entry_nodes(state),
            reports: records::list::<EntryReport>(state).map(|report| (report.node, report)).collect(),
            ..Self::default()
        }
    }

    fn of_routes(state: &'a State, now_ms: u64) -> Self {
        let certificates: CertificateIndex = records::list::<Certificate>(state).collect();
        let needs_front_hosts = certificates.all().iter().any(|certificate| certificate.is_for_front);
        Self {
            orders: records::list::<Order>(state).map(|order| (order.host.clone(), order)).collect(),
            certificates,
            front_hosts: if needs_front_hosts { route::front_hosts(state.services()) } else { BTreeSet::new() },
            has_dns_provider: records::of_kind(state, DnsSettings::KIND).next().is_some(),
            former_certificates: records::list::<FormerCertificates>(state).flat_map(|it| it.certificates).collect(),
            advice: records::list::<RenewalAdvice>(state).map(|advice| (advice.host.clone(), advice)).collect(),
            pauses: records::list::<Pause>(state).map(|pause| (pause.host.clone(), pause)).collect(),
            ..Self::of_entry_nodes(state, now_ms)
        }
    }

    /// Returns the certificate that the entry nodes serve for a host.
    fn served(&self, host: &str) -> Option<&Certificate> {
        Certificate::served_for(self.certificates.covering(host), host, &self.front_hosts, self.now)
    }
}

/// Judges the entry nodes, the floating address and DNS-01.
pub fn status(state: &State, now_ms: u64) -> HttpsStatus {
    let mut facts = Facts::of_entry_nodes(state, now_ms);
    if facts.settings.as_ref().and_then(HttpsSettings::default_host).is_some() {
        facts.certificates = records::list::<Certificate>(state).collect();
    }
    HttpsStatus { dns: dns::status(state, now_ms), ..entry::status(&facts) }
}

/// Returns a function that judges the routes of a service. The certificates are decoded only once, for the first
/// service that has routes.
pub fn routes(state: &State, now_ms: u64) -> impl FnMut(&Service) -> Vec<RouteStatus> {
    let mut judge = None;
    move |service: &Service| {
        let routes = route::of(&service.spec.annotations.labels);
        if routes.is_empty() {
            return Vec::new();
        }
        judge.get_or_insert_with(|| Judge::of_routes(state, now_ms)).routes(state, service, &routes)
    }
}

impl<'a> Judge<'a> {
    pub fn new(mut facts: Facts<'a>) -> Self {
        for report in facts.reports.values_mut() {
            sort_lists(report);
        }
        let status = entry::status(&facts);
        Self { shared: entry::shared_problems(&status), status, facts, definitions: Definitions::default() }
    }

    /// Returns a judge for the routes of this swarm.
    fn of_routes(state: &'a State, now_ms: u64) -> Self {
        let mut judge = Self::new(Facts::of_routes(state, now_ms));
        for service in state.services() {
            judge.definitions.add(&service.spec);
        }
        judge
    }

    /// Judges `routes`, which are those of the service.
    fn routes(&self, state: &State, service: &Service, routes: &[HttpRoute]) -> Vec<RouteStatus> {
        let backends = backends::of(state, service, routes);
        let round = super::visit_round(state, service);
        let protected = ProtectedRoute::among(&service.spec, routes);
        let mut statuses = Vec::new();
        for route in routes {
            // A redirect has no port, and so no backends.
            let ready_backends: &[Backend] = match route.port().and_then(|port| backends.get(&port)) {
                Some(port_backends) => port_backends,
                None => &[],
            };
            let route_facts = self.route_facts(state, service, route, ready_backends);
            let mut status = self.route(service, route, route_facts);
            if let Some(pause) = self.facts.pauses.get(&route.host) {
                status.problems.insert(0, pause_problem(pause));
            }
            status.problems.extend(login::problem(self, state, route));
            status.problems.extend(exposure::problems(service, route, routes, &protected, &self.definitions));
            status.problems.order_by_key(|problem| Reverse(problem.severity));
            status.visit = visits::of(self, service, &status, round);
            statuses.push(status);
        }
        statuses
    }

    /// Reads the facts of one route from the store. `ready` has the route's backends.
    fn route_facts(&self, state: &State, service: &Service, route: &HttpRoute, ready: &[Backend]) -> RouteFacts {
        let versions = ready.iter().filter_map(|backend| state.task(backend.task)).map(|task| task.meta.version);
        let secret = route.auth_secret.as_deref();
        RouteFacts {
            ready_tasks: ready.len() as u64,
            is_unanswered: route.port().is_some_and(|port| self.is_unanswered(ready, port)),
            revision: versions.fold(service.meta.version, Revision::max),
            lacks_secret: secret.is_some_and(|name| users::secret(state, name).is_none()),
            has_costly_hash: secret.is_some_and(|name| users::has_costly_hash(state, name)),
        }
    }

    /// Judges one route, and lists its problems with the gravest first.
    pub fn route(&self, service: &Service, route: &HttpRoute, route_facts: RouteFacts) -> RouteStatus {
        let ready_tasks = route_facts.ready_tasks;
        let served = self.facts.served(&route.host);
        let mut status = RouteStatus {
            address: route.address(),
            url: route.url(),
            is_protected: route.is_protected(),
            is_behind_front: route.is_behind_front,
            service: service.spec.annotations.name.clone(),
            service_id: service.id,
            certificate: served.map(|served| ServedCertificate {
                name: served.name.clone(),
                source: served.source,
                not_after: served.not_after,
                is_untrusted: served.is_untrusted,
            }),
            is_applied: self.serving().all(|(_, report)| report.applied >= route_facts.revision),
            problems: self.shared.clone(),
            ..RouteStatus::default()
        };
        if route.is_behind_front {
            status.problems.extend(certificates::problem_behind_front(self, &route.host, served));
        } else if !route.is_for_challenges() {
            status.problems.extend(certificates::problem(self, &route.host, served));
        }
        status.problems.extend(front::problems(self, route));
        match &route.target {
            Target::Redirect { url, .. } => status.redirect = Some(url.clone()),
            &Target::Port { port, scheme, .. } => {
                status.port = Some(port);
                status.scheme = Some(scheme);
                status.ready_tasks = Some(ready_tasks);
                let backend_problem = self.backend_problem(service, port, scheme, route_facts);
                // The tasks' answers are judged only if at least one entry node can reach the tasks.
                let are_tasks_reached = match &backend_problem {
                    Some(problem) => problem.severity == Severity::Warning,
                    None => true,
                };
                if are_tasks_reached {
                    status.problems.extend(self.answer_problem(service, &status.address, port));
                }
                status.problems.extend(backend_problem);
            }
        }
        status.is_unchecked = self.serving().any(|(_, report)| is_listed(&report.unchecked_routes, &status.address));
        status.problems.extend(auth_problem(route, route_facts));
        status.problems.extend(options::problem(self, route));
        status.problems.order_by_key(|problem| Reverse(problem.severity));
        status
    }

    /// Returns a problem if the route has no ready task, or the entry nodes' probes do not reach its tasks.
    fn backend_problem(
        &self,
        service: &Service,
        port: u16,
        scheme: Scheme,
        route_facts: RouteFacts,
    ) -> Option<Problem> {
        let name = &service.spec.annotations.name;
        let problem = |cause, severity, text, hint| Problem { cause, scope: Scope::Backend, severity, text, hint };
        if route_facts.ready_tasks == 0 {
            let text = format!("{name} has no ready task, so requests get 503");
            return Some(problem(Cause::NoReadyTask, Severity::Error, text, format!("see `skep service ps {name}`")));
        }

        // Collect the faults that the entry nodes report for this port, except those of another route's scheme.
        let scheme_works =
            |report: &EntryReport| report.working_schemes.binary_search(&(service.id, port, scheme)).is_ok();
        let mut faults = Vec::new();
        let mut floating_ip_has_fault = false;
        for (node, report) in self.serving() {
            if let Some(fault) = backend_fault(report, service, port)
                && !scheme_works(report)
            {
                faults.push((node, fault));
                floating_ip_has_fault |= holds_floating_ip(report);
            }
        }
        let serving_count = self.serving().count();

        // Without a fault, the route works, unless the entry nodes still wait for the first answer of a task.
        let Some(&(node, fault)) = faults.first() else {
            let is_unproven = self.serving().all(|(_, report)| awaits_first_probe(report, service, port));
            let is_pending = serving_count > 0 && (is_unproven || route_facts.is_unanswered);
            if !is_pending || self.serving().any(|(_, report)| scheme_works(report)) {
                return None;
            }
            let text = format!("no task of {name} has answered on port {port} yet");
            return Some(problem(Cause::BackendPending, Severity::Pending, text, String::new()));
        };

        // Unreachable tasks are only a warning if visitors can use another entry node. The other kinds of fault lie in
        // the tasks themselves, so they are always errors.
        let other_node_takes_over = faults.len() < serving_count && !floating_ip_has_fault;
        let is_partial = fault == BackendFault::Unreachable && other_node_takes_over;
        let (cause, text, hint) = match fault {
            BackendFault::Refused => (
                Cause::WrongPort,
                format!("the tasks of {name} refuse connections to port {port}"),
                "unless they are still starting, give the route the port on which they listen, at 0.0.0.0".to_owned(),
            ),
            BackendFault::BadResponse => (
                Cause::WrongScheme,
                format!("the tasks of {name} do not answer in {} on port {port}", scheme_name(scheme)),
                "set the route's scheme to what they speak: http, https or h2c".to_owned(),
            ),
            BackendFault::Unreachable => (
                Cause::BackendUnreachable,
                format!("entry node {node} gets no answer from the tasks of {name}"),
                format!(
                    "unless their machines are down, let it through the firewalls to the tunnel's port (4243/udp), or without \
                     encryption to their task ports; see `skep doctor` on {node}"
                ),
            ),
        };
        Some(problem(cause, if is_partial { Severity::Warning } else { Severity::Error }, text, hint))
    }

    /// Returns a problem if the route's tasks take connections, but hang or answer with errors. The text may be shown
    /// in public, so it does not name the probed path.
    fn answer_problem(&self, service: &Service, address: &str, port: u16) -> Option<Problem> {
        let name = &service.spec.annotations.name;

        // Find the first entry node that reports a fault. `NeverWorked` is ignored if the route works for the visitors
        // of any entry node, because then only the test request fails.
        let works_for_visitors = self.serving().any(|(_, report)| is_listed(&report.excused_routes, address));
        let mut first_fault = None;
        for (node, report) in self.serving() {
            let Some(fault) = route_fault(report, service, address) else { continue };
            let is_excused = fault == RouteFault::NeverWorked && works_for_visitors;
            if !is_excused {
                first_fault = Some((node, fault));
                break;
            }
        }
        let (node, fault) = first_fault?;

        // The failure is partial if visitors can use another entry node, which gets answers from the tasks.
        let floating_ip_has_fault = self
            .serving()
            .any(|(_, report)| holds_floating_ip(report) && route_fault(report, service, address).is_some());
        let some_node_gets_answers = self.serving().any(|(_, report)| gets_answers(report, service, address, port));
        let is_partial = some_node_gets_answers && !floating_ip_has_fault;

        let probe_hint =
            format!("see `skep service logs {name}`; if the site works, name a path to probe in the label skep.probe");
        let (cause, severity, text, hint) = match fault {
            // This is an error even if only one entry node reports it, because all entry nodes use the same tasks.
            RouteFault::VisitorErrors => (
                Cause::ServerErrors,
                Severity::Error,
                format!("the tasks of {name} answer their visitors with server errors (5xx)"),
                format!("see `skep service logs {name}`; `skep route logs` shows the requests that fail"),
            ),
            RouteFault::ServerErrors | RouteFault::NeverWorked => (
                Cause::ServerErrors,
                Severity::Error,
                format!("the tasks of {name} answer with server errors (5xx)"),
                probe_hint,
            ),
            RouteFault::NotFound => (
                Cause::PageGone,
                Severity::Error,
                format!("the tasks of {name} answer 404 where they had a page"),
                probe_hint,
            ),
            RouteFault::Loop => (
                Cause::EndlessRedirects,
                Severity::Error,
                format!("the tasks of {name} redirect in a loop"),
                probe_hint,
            ),
            RouteFault::Silent if is_partial => (
                Cause::BackendSilent,
                Severity::Warning,
                format!("the tasks of {name} accept connections from entry node {node}, but do not answer it"),
                format!("see `skep service logs {name}`, and `skep doctor` on {node}"),
            ),
            RouteFault::Silent => (
                Cause::BackendSilent,
                Severity::Error,
                format!("the tasks of {name} accept connections, but do not answer"),
                format!("see `skep service logs {name}`; `skep service update --force {name}` replaces them"),
            ),
        };
        Some(Problem { cause, scope: Scope::Backend, severity, text, hint })
    }

    /// Whether none of the `ready` tasks has answered a health probe from any serving entry node. Returns false if one
    /// of those nodes does not report its probes.
    fn is_unanswered(&self, ready: &[Backend], port: u16) -> bool {
        for (_, report) in self.serving() {
            let Some(probes) = &report.probes else { return false };
            for backend in ready {
                let result = probes.get(&backend.task).and_then(|result_by_port| result_by_port.get(&port));
                if result == Some(&ProbeResult::Answered) {
                    return false;
                }
            }
        }
        true
    }

    /// Returns the name and the report of each entry node that serves.
    ///
    /// The last report of a silent node may say that a site works, and would hide that the others cannot reach it. So it counts
    /// only if there is no other report. That of a node which serves without its daemon never counts.
    fn serving(&self) -> impl Iterator<Item = (&str, &EntryReport)> {
        let nodes = self.status.entry_nodes.iter().filter(|node| node.is_serving);
        let nodes = nodes.filter(|node| node.problems.iter().all(|problem| problem.cause != Cause::NodeDown));
        let silent: Vec<NodeId> = self.facts.entry_nodes.iter().filter(|it| it.is_silent()).map(|it| it.id).collect();
        let are_all_silent = nodes.clone().all(|node| silent.contains(&node.id));
        let nodes = nodes.filter(move |node| are_all_silent || !silent.contains(&node.id));
        nodes.filter_map(|node| Some((node.name.as_str(), self.facts.reports.get(&node.id)?)))
    }
}

/// Sorts the lists of a report that can name every route. The judge searches them for each route, by bisection.
fn sort_lists(report: &mut EntryReport) {
    report.backend_faults.order_by_key(|(service, port, _)| (*service, *port));
    report.failing_routes.order_by_key(|(service, address, _)| (*service, address.clone()));
    report.unproven_backends.order_by(Ord::cmp);
    report.working_schemes.order_by(Ord::cmp);
    report.excused_routes.order_by(Ord::cmp);
    report.unchecked_routes.order_by(Ord::cmp);
}

fn is_listed(sorted_addresses: &[String], address: &str) -> bool {
    sorted_addresses.binary_search_by(|listed| listed.as_str().cmp(address)).is_ok()
}

fn awaits_first_probe(report: &EntryReport, service: &Service, port: u16) -> bool {
    report.unproven_backends.binary_search(&(service.id, port)).is_ok()
}

/// Returns the fault that an entry node reports for the service's tasks at this port.
fn backend_fault(report: &EntryReport, service: &Service, port: u16) -> Option<BackendFault> {
    let wanted = (service.id, port);
    let first = report.backend_faults.partition_point(|(id, faulty_port, _)| (*id, *faulty_port) < wanted);
    let (id, faulty_port, fault) = report.backend_faults.get(first)?;
    ((*id, *faulty_port) == wanted).then_some(*fault)
}

/// Returns the fault that an entry node reports for the service's route with this address.
fn route_fault(report: &EntryReport, service: &Service, address: &str) -> Option<RouteFault> {
    let wanted = (service.id, address);
    let first = report.failing_routes.partition_point(|(id, failing, _)| (*id, failing.as_str()) < wanted);
    let (id, failing, fault) = report.failing_routes.get(first)?;
    ((*id, failing.as_str()) == wanted).then_some(*fault)
}

/// Whether the report shows that its entry node gets answers from the tasks of the route with this address and port.
fn gets_answers(report: &EntryReport, service: &Service, address: &str, port: u16) -> bool {
    // A report without probes is no evidence. An old shim sends none, and cannot detect silent tasks.
    if report.probes.is_none() {
        return false;
    }
    let has_failing_route = report.failing_routes.binary_search_by_key(&service.id, |(id, ..)| *id).is_ok();
    let has_backend_fault = report.backend_faults.binary_search_by_key(&service.id, |(id, ..)| *id).is_ok();
    let awaits_first_request = is_listed(&report.unchecked_routes, address);
    !has_failing_route && !has_backend_fault && !awaits_first_probe(report, service, port) && !awaits_first_request
}

/// Whether the node holds the floating address. Visitors of that address cannot use any other entry node.
const fn holds_floating_ip(report: &EntryReport) -> bool {
    matches!(report.floating, Some(FloatingState::Holding { .. }))
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

/// Returns a problem if the route's secret is missing, or has a hash that is slow to check.
fn auth_problem(route: &HttpRoute, route_facts: RouteFacts) -> Option<Problem> {
    let secret = route.auth_secret.as_ref()?;
    let (cause, severity, text) = if route_facts.lacks_secret {
        (Cause::NobodyAdmitted, Severity::Error, format!("the secret {secret} does not exist, so nobody is admitted"))
    } else if route_facts.has_costly_hash {
        let text = format!("the secret {secret} has a hash of bcrypt, which the entry nodes compute for each request");
        (Cause::CostlyHash, Severity::Warning, text)
    } else {
        return None;
    };
    let hint = "give the route a secret with hashes of `openssl passwd -6`".to_owned();
    Some(Problem { cause, scope: Scope::Backend, severity, text, hint })
}

/// A pause is only a warning. Visits go to the tasks directly, so a deploy is judged as at any other time.
fn pause_problem(Pause { host, allowed, .. }: &Pause) -> Problem {
    let mut text = format!("{host} is paused, so visitors get 503");
    if !allowed.is_empty() {
        let networks: Vec<String> = allowed.iter().map(ToString::to_string).collect();
        text += &format!(", except those from {}", networks.join(", "));
    }
    let quote = if host.starts_with('*') { "'" } else { "" };
    let hint = format!("`skep route resume {quote}{host}{quote}` ends that");
    Problem { cause: Cause::Paused, scope: Scope::Backend, severity: Severity::Warning, text, hint }
}

const fn scheme_name(scheme: Scheme) -> &'static str {
    match scheme {
        Scheme::Http => "http",
        Scheme::Https => "https",
        Scheme::H2c => "h2c",
    }
}

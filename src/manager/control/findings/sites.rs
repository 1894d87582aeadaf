//! Turns what `https::judge` says of routes and entry nodes into the states of the sites, and into findings.
//!
//! The sites of one service share a finding. No finding of the service or its node stands in for it, so a site that is down is
//! reported whatever else is wrong. A fault of the entry nodes that takes down all sites is one finding.

use super::round::{Round, Timer, Verdict, list, tick_ms};
use super::services::{deploy_began, is_switched_off, stack_of, subject_of, update_state, why_and_logs};
use crate::base::types::alert::Subject;
use crate::base::types::finding::{
    Cause, Finding, Impact, NAMED_SITES, Site, SiteState, node_key, service_key, site_key,
};
use crate::base::types::labels::DEPENDS_ON;
use crate::base::types::object::{Service, TaskState, UpdateState};
use crate::base::types::record::Record as _;
use crate::base::types::workload::https::entry::EntryReport;
use crate::base::types::workload::https::status::{self, HttpsStatus, Problem, RouteStatus, Severity};
use crate::base::types::{Kind, Selector};
use crate::consensus::store::State;
use crate::manager::https::judge as https;
use crate::manager::records;

/// Gives the verdicts, and returns all sites. The services and the nodes must have their verdicts.
pub(super) fn judge(round: &mut Round<'_>) -> Vec<Site> {
    let state = round.state;
    let status = https::status(state, round.clock.wall_ms());
    let mut routes_of = https::routes(state, round.clock.wall_ms());
    let mut sites = Vec::new();
    let mut served = Vec::new();
    for service in state.services() {
        let routes = routes_of(service);
        if status.settings.is_none() || is_switched_off(service) {
            sites.extend(routes.iter().map(|route| site(service, route, SiteState::Off, None)));
        } else if !routes.is_empty() {
            served.push((service, routes));
        }
    }
    if status.settings.is_none() {
        return sites;
    }
    let all_routes: Vec<&RouteStatus> = served.iter().flat_map(|(_, routes)| routes).collect();
    let outage = all_routes.first().and_then(|route| route.problems.iter().find(|problem| stops_all_sites(problem)));
    judge_outage(round, &status, &all_routes, outage);
    judge_entry_nodes(round, &status, outage.is_some());
    for (service, routes) in &served {
        let is_excused = judge_service(round, service, routes, outage.is_some());
        for route in routes {
            let worst = route.problems.iter().map(|problem| effect(problem, is_excused)).min();
            let (state, cause) = worst.unwrap_or((SiteState::Up, None));
            sites.push(site(service, route, state, cause));
        }
    }
    sites
}

/// Says which finding reports a problem of `https::judge`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// It is a finding of the entry nodes. The words stand for the problem's text, which may quote a program.
    Entry(&'static str),
    Site(Cause),
    /// The module `certificates` reports it.
    Certificate,
    /// It is no failure, and only `route ls`, `https status` and `doctor` show it.
    Exempt,
}

/// The match has no wildcard, so a new cause does not compile until it has a rule.
const fn rule(cause: status::Cause) -> Rule {
    use status::Cause::*;
    match cause {
        NoEntryNode => Rule::Entry("no node matches the constraints"),
        NodeDown => Rule::Entry("the node is down"),
        NodeTooOld => Rule::Entry("its skep is too old"),
        NoExecutors => Rule::Entry("it runs no executors"),
        NoReport => Rule::Entry("it does not follow the settings"),
        ProgramMissing => Rule::Entry("a program is not installed"),
        ProgramUnfit => Rule::Entry("a program is too old"),
        PortInUse => Rule::Entry("another program has port 80 or 443"),
        NotPermitted => Rule::Entry("skep lacks a permission"),
        NoShim => Rule::Entry("its shim does not answer"),
        ProgramFailed | Unknown => Rule::Entry("a program keeps failing"),
        FloatingIpUnheld => Rule::Entry("no node holds the floating address"),
        FloatingIpSplit => Rule::Entry("several nodes hold the floating address"),
        HookFailed => Rule::Entry("the hook of the floating address has failed"),

        NoReadyTask => Rule::Site(Cause::NoTask),
        BackendPending | WrongPort | WrongScheme | BackendUnreachable | BackendSilent => Rule::Site(Cause::NoAnswer),
        ServerErrors => Rule::Site(Cause::ServerErrors),
        NobodyAdmitted => Rule::Site(Cause::NobodyAdmitted),

        CertificatePending | NoEmail | WildcardUncovered | NoAddress | PointsElsewhere | PortClosed | RateLimited
        | NameRefused | AuthorityUnreachable | AccountRefused | OrderFailed | NotRenewed | ExpiresSoon
        | CertificateInvalid | CertificateRefused => Rule::Certificate,

        // Somebody has asked for these.
        HttpsOff | NodeLeaving => Rule::Exempt,
        // These follow from the set-up, and are no news at night.
        LossyReloads | CostlyHash | Bypassed | TraefikGuardIgnored => Rule::Exempt,
    }
}

/// Returns the state into which a problem puts its site. A lack of tasks `is_excused` during a first start or a planned gap.
fn effect(problem: &Problem, is_excused: bool) -> (SiteState, Option<Cause>) {
    match (rule(problem.cause), problem.severity) {
        (Rule::Exempt, _) | (Rule::Certificate, Severity::Warning) => (SiteState::Up, None),
        (Rule::Entry(_) | Rule::Certificate, Severity::Pending) => (SiteState::Starting, None),
        (Rule::Certificate, Severity::Error) => (SiteState::Down, Some(Cause::Certificate)),
        (Rule::Entry(_), _) if stops_all_sites(problem) => (SiteState::Down, Some(Cause::NoEntryNode)),
        (Rule::Entry(_), _) => (SiteState::Degraded, Some(Cause::EntryFault)),
        (Rule::Site(_), _) if is_excused => (SiteState::Starting, None),
        (Rule::Site(cause), Severity::Warning) => (SiteState::Degraded, Some(cause)),
        (Rule::Site(cause), _) => (SiteState::Down, Some(cause)),
    }
}

/// Among the problems of a route, the fault of an entry node is an error only if no other node makes up for it.
fn stops_all_sites(problem: &Problem) -> bool {
    is_entry_error(problem) && problem.cause != status::Cause::FloatingIpSplit
}

fn is_entry_error(problem: &Problem) -> bool {
    problem.severity == Severity::Error && matches!(rule(problem.cause), Rule::Entry(_))
}

fn judge_outage(round: &mut Round<'_>, status: &HttpsStatus, routes: &[&RouteStatus], outage: Option<&Problem>) {
    let is_pending = status.all_problems().any(|problem| problem.severity == Severity::Pending);
    if is_pending {
        // A node that stays silent becomes a fault without an event.
        round.wake_at(round.clock.now_ms() + PENDING_PAUSE_MS);
    }
    let verdict = match outage {
        _ if routes.is_empty() => return,
        None if is_pending => Verdict::Unclear,
        None => Verdict::Well(last_report_ms(round)),
        Some(problem) => {
            let what = match routes {
                [only] => format!("{} is down", only.address),
                _ => "all sites are down".to_owned(),
            };
            let node = status.entry_nodes.iter().find(|node| node.problems.contains(problem));
            let fault = entry_fault(problem, node.map(|node| node.name.as_str()));
            let summary = format!("{what}; {}", fault.summary);
            let finding =
                Finding { cause: Cause::NoEntryNode, impact: Impact::Down, summary, sites: addresses(routes), ..fault };
            round.failing(OUTAGE_KEY, last_report_ms(round), finding)
        }
    };
    round.verdicts.insert(OUTAGE_KEY.to_owned(), verdict);
}

fn judge_entry_nodes(round: &mut Round<'_>, status: &HttpsStatus, has_outage: bool) {
    let changed_ms = last_report_ms(round);
    for node in status.entry_nodes.iter().map(Some).chain([None]) {
        let key = node.map_or_else(|| "entry-nodes".to_owned(), |node| format!("entry-node/{}", node.id));
        let problems = node.map_or(&status.problems, |node| &node.problems);
        let of_node = node.and_then(|node| round.verdicts.get(&node_key(node.id)));
        let is_lost = matches!(of_node, Some(Verdict::Failing(_) | Verdict::Unclear));
        let verdict = match problems.iter().find(|problem| is_entry_error(problem)) {
            None => Verdict::Well(changed_ms),
            Some(_) if has_outage || is_lost => Verdict::Unclear,
            Some(problem) => round.failing(&key, changed_ms, entry_fault(problem, node.map(|node| node.name.as_str()))),
        };
        round.verdicts.insert(key, verdict);
    }
}

fn entry_fault(problem: &Problem, node: Option<&str>) -> Finding {
    let words = if let Rule::Entry(words) = rule(problem.cause) { words } else { "the cause is not known" };
    let summary = match node {
        Some(name) => format!("entry node {name} fails: {words}"),
        None => format!("the entry nodes fail: {words}"),
    };
    let subject = Subject { node: node.map(str::to_owned), ..Subject::default() };
    let hint = format!("{}; `skep https status` says more", problem.hint);
    Finding { detail: problem.text.clone(), ..Finding::new(Cause::EntryFault, subject, summary, hint) }
}

/// Gives the verdict on the sites of a service. Returns whether a first start or a planned gap excuses their failure.
fn judge_service(round: &mut Round<'_>, service: &Service, routes: &[RouteStatus], has_outage: bool) -> bool {
    let key = site_key(service.id);
    let timer = Timer::Failing(key.clone());
    let tasks = round.state.tasks(Selector::Service(service.id));
    let changed_ms = tasks.map(|task| round.clock.updated_ms(task)).fold(service.meta.updated_at.0, u64::max);
    let mut fault = site_fault(round.state, service, routes);
    // A partial failure has a key of its own, so that receivers hear when a site is no longer down for everybody.
    let partial_key = format!("partial-site/{}", service.id);
    let partial = fault.take_if(|finding| finding.impact != Impact::Down);
    let partial_ms = changed_ms.max(last_report_ms(round));
    if fault.is_some() || has_outage || partial.is_some() && may_be_lost_node(round, &partial_key, partial_ms) {
        round.verdicts.insert(partial_key, Verdict::Unclear);
    } else {
        round.conclude(partial_key, partial_ms, partial);
    }
    let Some(finding) = fault else {
        // The wait goes on through a fault of the entry nodes, and through the moments in which a crashing task runs.
        if has_outage || round.was_running(&timer) && is_lull(round, &key) {
            round.since(timer, last_report_ms(round));
        }
        let verdict = if has_outage { Verdict::Unclear } else { Verdict::Well(changed_ms.max(last_report_ms(round))) };
        round.verdicts.insert(key, verdict);
        return false;
    };
    let stored_ms = if finding.cause == Cause::NoTask { changed_ms } else { changed_ms.max(last_report_ms(round)) };
    let since_ms = round.since(timer, stored_ms);
    let is_planned = matches!(update_state(service), Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let is_held = is_planned && finding.cause != Cause::ServerErrors && !round.has_come(since_ms + HELD_MS);
    let is_excused = !round.open.contains_key(&key) && (is_held || is_first_start(round, service));
    let verdict = if is_excused { Verdict::Unclear } else { round.failing(&key, stored_ms, finding) };
    round.verdicts.insert(key, verdict);
    is_excused
}

/// Until a lost entry node is marked down, its last report makes an outage look partial. No alert says so for that long.
fn may_be_lost_node(round: &mut Round<'_>, key: &str, stored_ms: u64) -> bool {
    let since_ms = round.since(Timer::Failing(key.to_owned()), stored_ms);
    round.wait_ms() > 0 && !round.has_come(since_ms + LOST_NODE_MS)
}

/// Returns whether a site that was failing has not yet worked for two rounds.
fn is_lull(round: &mut Round<'_>, key: &str) -> bool {
    let since_ms = round.since_first_seen(Timer::Lull(key.to_owned()));
    !round.has_come(since_ms + tick_ms(round.after_ms))
}

/// Returns whether the service is new, and still has time to start. Its sites have never been up.
fn is_first_start(round: &mut Round<'_>, service: &Service) -> bool {
    let created_at = service.meta.created_at;
    let is_awaited = deploy_began(round.state, service).is_some_and(|began| began <= created_at);
    let has_run = round.state.tasks(Selector::Service(service.id)).any(|task| task.status.state >= TaskState::Running);
    let has_failed = matches!(round.verdicts.get(&service_key(service.id)), Some(Verdict::Failing(_)));
    let left_ms = (created_at.0 + LONGEST_START_MS).saturating_sub(round.clock.wall_ms());
    (is_awaited || !has_run && !has_failed) && !round.has_come(round.clock.now_ms() + left_ms)
}

/// Describes the routes of a service that fail because of its tasks.
fn site_fault(state: &State, service: &Service, routes: &[RouteStatus]) -> Option<Finding> {
    let mut faults = Vec::new();
    for route in routes {
        for problem in &route.problems {
            if let Rule::Site(cause) = rule(problem.cause) {
                faults.push((route, problem, cause));
            }
        }
    }
    let is_down = faults.iter().any(|(_, problem, _)| problem.severity != Severity::Warning);
    if is_down {
        faults.retain(|(_, problem, _)| problem.severity != Severity::Warning);
    }
    let &(route, problem, cause) = faults.first()?;
    let failing: Vec<&RouteStatus> = faults.iter().map(|(route, ..)| *route).collect();
    let sites = addresses(&failing);
    let names: Vec<&str> = sites.iter().map(String::as_str).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    let extent = if is_down { "down" } else { "down for some visitors" };
    // The status page names no secret.
    let why =
        if cause == Cause::NobodyAdmitted { "the secret with its passwords does not exist" } else { &problem.text };
    let mut summary = format!("{} {verb} {extent}; {why}", list(&names));
    let name = &service.spec.annotations.name;
    let mut hint = match problem.cause {
        status::Cause::NoReadyTask | status::Cause::BackendPending => why_and_logs(name),
        status::Cause::WrongPort => {
            format!("`skep service logs {name}` shows whether the server has ended; {}", problem.hint)
        }
        _ => problem.hint.clone(),
    };
    if let Some(dependency) = stopped_dependency(state, service) {
        summary += &format!("; it depends on {dependency}, which is stopped");
        hint = format!("a deploy of the stack starts {dependency}; {hint}");
    }
    let subject = Subject { host: route.address.split('/').next().map(str::to_owned), ..subject_of(service) };
    let impact = if is_down { Impact::Down } else { Impact::Degraded };
    Some(Finding { impact, sites, ..Finding::new(cause, subject, summary, hint) })
}

/// A service that is switched off has no finding, so nothing else would name it.
fn stopped_dependency(state: &State, service: &Service) -> Option<String> {
    DEPENDS_ON.of(&service.spec.annotations.labels).into_keys().find(|name| {
        let other = state.by_name(Kind::Service, name).and_then(|stored| state.service(stored.object.id()));
        other.is_some_and(|other| stack_of(other) == stack_of(service) && is_switched_off(other))
    })
}

fn addresses(routes: &[&RouteStatus]) -> Vec<String> {
    let mut addresses: Vec<String> = routes.iter().map(|route| route.address.clone()).collect();
    addresses.dedup();
    addresses.truncate(NAMED_SITES);
    addresses
}

fn site(service: &Service, route: &RouteStatus, state: SiteState, cause: Option<Cause>) -> Site {
    let stack = stack_of(service).map(str::to_owned);
    Site { address: route.address.clone(), url: route.url.clone(), service: route.service.clone(), stack, state, cause }
}

/// Returns when an entry node last reported a change. What the reports say has been so since then at least.
fn last_report_ms(round: &Round<'_>) -> u64 {
    let times = records::of_kind(round.state, EntryReport::KIND).map(|report| report.meta().updated_at.0);
    times.max().unwrap_or(round.clock.now_ms())
}

const OUTAGE_KEY: &str = "sites";
/// The entry nodes hold requests for this long during a planned gap.
const HELD_MS: u64 = 30_000;
const LONGEST_START_MS: u64 = 3_600_000;
const PENDING_PAUSE_MS: u64 = 5000;
const LOST_NODE_MS: u64 = 60_000;

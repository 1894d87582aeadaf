//! Judges the sites and the entry nodes, from the problems that `https::judge` reports.
//!
//! All sites of one service share one finding. It is reported even if the service or its node has a finding too, so a
//! site that is down is never hidden. In this file, an *outage* is a fault of the entry nodes that takes down all
//! sites. An outage is one finding.

use super::dependencies::Suspects;
use super::round::{Round, Timer, Verdict, Wait, list, tick_ms};
use super::services::{
    ServiceTroubles, deploy_began, is_switched_off, stack_of, subject_of, update_state, why_and_logs,
};
use super::{certificates, notices};
use crate::https::judge::{self as https, AllRoutes};
use crate::records;
use skep_base::types::Selector;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact, NAMED_SITES, Site, SiteState};
use skep_base::types::object::{Service, TaskState, UpdateState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::status::{self, HttpsStatus, Problem, RouteStatus, Severity};

/// Adds the verdicts on sites and entry nodes, and returns the state of each site.
///
/// The round must already have the verdicts on the services and the nodes.
pub(super) fn judge(round: &mut Round<'_>, troubles: &ServiceTroubles<'_>, routing: &AllRoutes<'_>) -> Vec<Site> {
    let state = round.state;
    let status = https::status(state, round.clock.wall_ms());
    let is_https_off = status.settings.is_none();

    // Sites that are switched off need no verdict. Collect the other services with their routes.
    let mut sites = Vec::new();
    let mut served = Vec::new();
    for (service, routes) in routing.statuses() {
        if is_https_off || is_switched_off(service) {
            sites.extend(routes.iter().map(|route| site(service, route, SiteState::Off, None)));
        } else {
            served.push((service, routes));
        }
    }
    if is_https_off {
        return sites;
    }

    let all_routes: Vec<&RouteStatus> = served.iter().flat_map(|(_, routes)| routes).collect();
    // A fault that takes down all sites is listed as a problem of every route, so look only at the first route.
    let outage = all_routes.first().and_then(|route| route.problems.iter().find(|problem| stops_all_sites(problem)));
    judge_outage(round, &status, &all_routes, outage);
    judge_entry_nodes(round, &status, outage.is_some());
    certificates::judge_default(round, &status);

    // Judge each service, and give each of its sites the state of that site's worst problem.
    let suspects = Suspects::find(round.clock, state, troubles);
    for (service, routes) in &served {
        let unpaused = routes.iter().filter(|route| !route.is_paused());
        let fault = site_fault(&suspects, service, &route_faults(unpaused));
        let is_excused = if fault.is_none() && !route_faults(routes).is_empty() {
            // Only paused routes fail. That opens no alert, and ends none.
            round.verdicts.insert(FindingKey::Site(service.id), Verdict::Unclear);
            round.verdicts.insert(FindingKey::PartialSite(service.id), Verdict::Unclear);
            false
        } else {
            judge_service(round, service, fault, outage.is_some())
        };
        notices::judge(round, service, routes);
        for route in routes {
            if route.is_paused() {
                sites.push(site(service, route, SiteState::Off, Some(Cause::SitePaused)));
                continue;
            }
            let worst = route.problems.iter().map(|problem| site_state(problem, is_excused)).min();
            let (state, cause) = worst.unwrap_or((SiteState::Up, None));
            sites.push(site(service, route, state, cause));
        }
    }
    sites
}

/// Says which kind of finding reports a problem that `https::judge` has found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// A finding about the entry nodes reports the problem.
    /// Its summary uses this string, and not the problem's own text, which may quote a program's output.
    Entry(&'static str),
    /// A finding about the sites of one service reports the problem, with this cause.
    Site(Cause),
    /// The module `certificates` reports the problem.
    Certificate,
    /// The module `notices` reports the problem. The site still counts as up.
    Notice,
    /// The problem is not a failure, and gets no finding. Only `route ls`, `https status` and `doctor` show it.
    Exempt,
}

/// Returns the rule for a cause. The match has no wildcard, so a new cause does not compile until it has a rule.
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
        PageGone | EndlessRedirects => Rule::Site(Cause::NoPage),
        NobodyAdmitted => Rule::Site(Cause::NobodyAdmitted),
        NoTrustedProxy => Rule::Site(Cause::NoTrustedProxy),
        RouteClosed => Rule::Site(Cause::RouteClosed),
        LoginDown => Rule::Site(Cause::LoginDown),

        BindingNeeded | BadRedirect | DnsBroken | RegionsBlocked | NamePaused | AuthorityDown | NoRenewalInfo
        | StagingCertificate => Rule::Certificate,
        CertificatePending | NoEmail | WildcardUncovered | NoAddress | PointsElsewhere | PortClosed | RateLimited
        | NameRefused | AuthorityUnreachable | AccountRefused | OrderFailed | NotRenewed | ExpiresSoon
        | CertificateInvalid | CertificateRefused | NoDefaultCertificate => Rule::Certificate,

        RedirectLoop | UntrustedProxy | TraefikGuardIgnored | LoginAdmitsAll | OpenRoute | Paused => Rule::Notice,

        LegoUnfit | DnsProviderFailed | DnsRecordUnseen => Rule::Certificate,

        // An operator has asked for these states.
        HttpsOff | NodeLeaving => Rule::Exempt,
        // These warnings follow from the configuration, and are no reason to wake anybody. `notices` makes an exception
        // for a port that bypasses a login.
        LossyReloads | CostlyHash | OptionIgnored | Bypassed => Rule::Exempt,
    }
}

/// Returns the state of a site that has this problem, and the cause to show with the state.
///
/// `is_excused` is true if the site's service is starting for the first time or being updated, so missing tasks are
/// expected.
fn site_state(problem: &Problem, is_excused: bool) -> (SiteState, Option<Cause>) {
    match (rule(problem.cause), problem.severity) {
        (Rule::Exempt | Rule::Notice, _) | (Rule::Certificate, Severity::Warning) => (SiteState::Up, None),
        (Rule::Entry(_) | Rule::Certificate, Severity::Pending) => (SiteState::Starting, None),
        (Rule::Certificate, Severity::Error) => (SiteState::Down, Some(Cause::Certificate)),
        (Rule::Entry(_), _) if stops_all_sites(problem) => (SiteState::Down, Some(Cause::NoEntryNode)),
        (Rule::Entry(_), _) => (SiteState::Degraded, Some(Cause::EntryFault)),
        (Rule::Site(_), _) if is_excused => (SiteState::Starting, None),
        (Rule::Site(cause), Severity::Warning) => (SiteState::Degraded, Some(cause)),
        (Rule::Site(cause), _) => (SiteState::Down, Some(cause)),
    }
}

/// Returns whether a route's problem is a fault of the entry nodes that takes down all sites.
///
/// A route lists an entry node's fault with the severity `Error` only if no other entry node serves in its place.
fn stops_all_sites(problem: &Problem) -> bool {
    is_entry_error(problem) && problem.cause != status::Cause::FloatingIpSplit
}

fn is_entry_error(problem: &Problem) -> bool {
    problem.severity == Severity::Error && matches!(rule(problem.cause), Rule::Entry(_))
}

/// Adds the verdict on all sites together. `outage` is the entry nodes' fault that takes all sites down, if any.
fn judge_outage(round: &mut Round<'_>, status: &HttpsStatus, routes: &[&RouteStatus], outage: Option<&Problem>) {
    let is_pending = status.all_problems().any(|problem| problem.severity == Severity::Pending);
    if is_pending {
        // Schedule another round soon.
        // If an entry node stays silent, the pending problem becomes an error, and no store event announces that.
        round.wake_at(round.clock.now_ms() + PENDING_PAUSE_MS);
    }
    if routes.is_empty() {
        return;
    }

    let reported_ms = last_report_ms(round);
    let verdict = match outage {
        Some(problem) => {
            round.track_failure(&FindingKey::AllSites, Some(reported_ms), describe_outage(status, routes, problem))
        }
        None if is_pending => Verdict::Unclear,
        None => Verdict::Well(reported_ms),
    };
    round.verdicts.insert(FindingKey::AllSites, verdict);
}

fn describe_outage(status: &HttpsStatus, routes: &[&RouteStatus], problem: &Problem) -> Finding {
    let extent = match routes {
        [only] => format!("{} is down", only.address),
        _ => "all sites are down".to_owned(),
    };
    let node = status.entry_nodes.iter().find(|node| node.problems.contains(problem));
    let fault = entry_fault(problem, node.map(|node| node.name.as_str()));
    let summary = format!("{extent}; {}", fault.summary);
    Finding { cause: Cause::NoEntryNode, impact: Impact::Down, summary, sites: addresses(routes), ..fault }
}

/// Adds a verdict on each entry node, and one more verdict for the problems of the entry nodes as a group.
fn judge_entry_nodes(round: &mut Round<'_>, status: &HttpsStatus, has_outage: bool) {
    let reported_ms = last_report_ms(round);
    for node in &status.entry_nodes {
        let node_verdict = round.verdicts.get(&FindingKey::Node(node.id));
        let is_lost = matches!(node_verdict, Some(Verdict::Failing(_) | Verdict::Unclear));
        let key = FindingKey::EntryNode(node.id);
        let fault = first_entry_fault(&node.problems, Some(&node.name));
        conclude_entry(round, key, reported_ms, fault, has_outage || is_lost);
    }
    conclude_entry(round, FindingKey::EntryNodes, reported_ms, first_entry_fault(&status.problems, None), has_outage);
}

/// Records a verdict on one or all entry nodes. `is_explained` is true if another finding already reports the fault.
fn conclude_entry(
    round: &mut Round<'_>,
    key: FindingKey,
    reported_ms: u64,
    fault: Option<Finding>,
    is_explained: bool,
) {
    if fault.is_some() && is_explained {
        round.verdicts.insert(key, Verdict::Unclear);
    } else {
        round.conclude(key, reported_ms, fault);
    }
}

fn first_entry_fault(problems: &[Problem], node: Option<&str>) -> Option<Finding> {
    let problem = problems.iter().find(|problem| is_entry_error(problem))?;
    Some(entry_fault(problem, node))
}

/// Describes a problem of the entry node with the name `node`, or of all entry nodes if `node` is `None`.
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

/// Adds the verdicts on the sites of one service. `fault` is `None` if the service makes none of them fail.
///
/// Returns true if the sites are down only because the service is starting for the first time or being updated.
///
/// "Down for all visitors" and "down for some visitors" are separate alerts. So receivers are told when the first
/// ends, even if some visitors are still affected.
fn judge_service(round: &mut Round<'_>, service: &Service, fault: Option<Finding>, has_outage: bool) -> bool {
    let tasks = round.state.tasks(Selector::Service(service.id));
    let tasks_changed_ms = tasks.map(|task| round.clock.updated_ms(task)).fold(service.meta.updated_at.0, u64::max);
    let changed_ms = tasks_changed_ms.max(last_report_ms(round));

    match fault {
        Some(total) if total.impact == Impact::Down => {
            round.verdicts.insert(FindingKey::PartialSite(service.id), Verdict::Unclear);
            let stored_ms = if total.cause == Cause::NoTask { tasks_changed_ms } else { changed_ms };
            judge_total_failure(round, service, stored_ms, total)
        }
        partial => {
            judge_partial_failure(round, service, changed_ms, partial, has_outage);
            judge_no_total_failure(round, service, changed_ms, has_outage);
            false
        }
    }
}

/// Adds the verdict for a service whose sites are down for all visitors.
///
/// Returns true if that is expected, because the service is starting for the first time or being updated.
fn judge_total_failure(round: &mut Round<'_>, service: &Service, stored_ms: u64, finding: Finding) -> bool {
    let key = FindingKey::Site(service.id);
    let since_ms = round.run_timer(Timer::Failing(key.clone()), Some(stored_ms));

    // During an update, the entry nodes keep requests waiting for up to `REQUEST_HOLD_MS`, so visitors see no failure
    // yet.
    let is_updating = matches!(update_state(service), Some(UpdateState::Updating | UpdateState::RollbackStarted));
    let may_hold_requests = is_updating && !matches!(finding.cause, Cause::ServerErrors | Cause::NoPage);
    let holds_requests = may_hold_requests && round.wait_until(since_ms + REQUEST_HOLD_MS).is_pending();

    let is_excused = if round.open.contains_key(&key) {
        // Nothing excuses a failure that already has an alert.
        false
    } else if holds_requests {
        true
    } else {
        wait_for_first_start(round, service).is_pending()
    };

    let verdict = if is_excused { Verdict::Unclear } else { round.track_failure(&key, Some(stored_ms), finding) };
    round.verdicts.insert(key, verdict);
    is_excused
}

/// Adds the verdict that a service's sites are not down for all visitors.
///
/// If the entry nodes take down all sites (`has_outage`), the verdict is `Unclear` instead.
fn judge_no_total_failure(round: &mut Round<'_>, service: &Service, changed_ms: u64, has_outage: bool) {
    let key = FindingKey::Site(service.id);
    let timer = Timer::Failing(key.clone());
    // Keep the timer of the site's failure running in two cases: while the entry nodes are down, and while the site has
    // worked only briefly. A crashing task may serve for a moment between two crashes.
    let keeps_timer = if has_outage {
        true
    } else if round.was_running(&timer) {
        wait_for_stable_site(round, &key).is_pending()
    } else {
        false
    };
    if keeps_timer {
        round.run_timer(timer, Some(last_report_ms(round)));
    }
    let verdict = if has_outage { Verdict::Unclear } else { Verdict::Well(changed_ms) };
    round.verdicts.insert(key, verdict);
}

/// Adds the verdict on whether the sites of a service are down for some visitors. `finding` is `None` if they work.
fn judge_partial_failure(
    round: &mut Round<'_>,
    service: &Service,
    changed_ms: u64,
    finding: Option<Finding>,
    has_outage: bool,
) {
    let key = FindingKey::PartialSite(service.id);
    if has_outage {
        round.verdicts.insert(key, Verdict::Unclear);
        return;
    }
    if finding.is_some() {
        let delay = wait_for_lost_entry_node(round, &key, changed_ms);
        if delay.is_pending() {
            round.verdicts.insert(key, Verdict::Unclear);
            return;
        }
    }
    round.conclude(key, changed_ms, finding);
}

/// Delays the alert that a site is down for some visitors by `LOST_NODE_MS`.
/// Commands such as `skep status` do not wait.
///
/// An entry node may have died, but not be marked as down yet. Its last report then still says that it serves the
/// site, although the site may be down for all visitors.
fn wait_for_lost_entry_node(round: &mut Round<'_>, key: &FindingKey, stored_ms: u64) -> Wait {
    let since_ms = round.run_timer(Timer::Failing(key.clone()), Some(stored_ms));
    if round.wait_ms() == 0 {
        return Wait::Over;
    }
    round.wait_until(since_ms + LOST_NODE_MS)
}

/// Returns `Pending` until a site that was failing has worked for one tick, which takes two rounds.
fn wait_for_stable_site(round: &mut Round<'_>, key: &FindingKey) -> Wait {
    let since_ms = round.run_timer(Timer::Recovering(key.clone()), None);
    round.wait_until(since_ms + tick_ms(round.after_ms))
}

/// Returns `Pending` while a new service is starting for the first time, for at most `LONGEST_START_MS`.
fn wait_for_first_start(round: &mut Round<'_>, service: &Service) -> Wait {
    let created_at = service.meta.created_at;
    let is_created_by_running_deploy = deploy_began(round.state, service).is_some_and(|began| began <= created_at);
    let has_run = round.state.tasks(Selector::Service(service.id)).any(|task| task.status.state >= TaskState::Running);
    let has_failed = matches!(round.verdicts.get(&FindingKey::Service(service.id)), Some(Verdict::Failing(_)));
    let awaits_first_task = !has_run && !has_failed;
    let is_starting = is_created_by_running_deploy || awaits_first_task;
    if !is_starting {
        return Wait::Over;
    }
    let left_ms = (created_at.0 + LONGEST_START_MS).saturating_sub(round.clock.wall_ms());
    round.wait_until(round.clock.now_ms() + left_ms)
}

/// A problem of a route that is caused by the route's service, and not by an entry node or a certificate.
#[derive(Clone, Copy)]
struct RouteFault<'a> {
    route: &'a RouteStatus,
    problem: &'a Problem,
    cause: Cause,
}

/// Returns the problems of the routes that their service causes. Warnings are left out if there is a graver problem.
fn route_faults<'a>(routes: impl IntoIterator<Item = &'a RouteStatus>) -> Vec<RouteFault<'a>> {
    let mut faults = Vec::new();
    for route in routes {
        for problem in &route.problems {
            if let Rule::Site(cause) = rule(problem.cause) {
                faults.push(RouteFault { route, problem, cause });
            }
        }
    }
    if faults.iter().any(|fault| fault.problem.severity != Severity::Warning) {
        faults.retain(|fault| fault.problem.severity != Severity::Warning);
    }
    faults
}

/// Describes the routes of a service that fail because of its tasks. Returns `None` if no route fails for that reason.
fn site_fault(suspects: &Suspects<'_>, service: &Service, faults: &[RouteFault<'_>]) -> Option<Finding> {
    let first = *faults.first()?;
    let is_down = first.problem.severity != Severity::Warning;
    let failing_routes: Vec<&RouteStatus> = faults.iter().map(|fault| fault.route).collect();
    let sites = addresses(&failing_routes);

    let summary = site_summary(&sites, first, is_down);
    let hint = site_hint(service, first.problem);
    let host = first.route.address.split('/').next().map(str::to_owned);
    let subject = Subject { host, ..subject_of(service) };
    let impact = if is_down { Impact::Down } else { Impact::Degraded };
    let mut finding = Finding { impact, sites, ..Finding::new(first.cause, subject, summary, hint) };
    suspects.explain(service, &mut finding);
    Some(finding)
}

fn site_summary(sites: &[String], fault: RouteFault<'_>, is_down: bool) -> String {
    let names: Vec<&str> = sites.iter().map(String::as_str).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    let extent = if is_down { "down" } else { "down for some visitors" };
    let why = match fault.cause {
        // The problem's own text names the secret, which the status page must not show.
        Cause::NobodyAdmitted => "the secret with its passwords does not exist",
        _ => fault.problem.text.as_str(),
    };
    format!("{} {verb} {extent}; {why}", list(&names))
}

fn site_hint(service: &Service, problem: &Problem) -> String {
    let name = &service.spec.annotations.name;
    match problem.cause {
        status::Cause::NoReadyTask | status::Cause::BackendPending => why_and_logs(name),
        status::Cause::WrongPort => {
            format!("`skep service logs {name}` shows whether the server has ended; {}", problem.hint)
        }
        _ => problem.hint.clone(),
    }
}

/// Returns the addresses of the routes, but at most `NAMED_SITES` of them.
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

/// Returns the time of the latest change in any entry node's report. What the reports say has been true since then.
fn last_report_ms(round: &Round<'_>) -> u64 {
    let times = records::of_kind(round.state, EntryReport::KIND).map(|report| report.meta().updated_at.0);
    times.max().unwrap_or(round.clock.now_ms())
}

/// If an update leaves a site without a task, the entry nodes keep its requests waiting for up to this time.
const REQUEST_HOLD_MS: u64 = 30_000;
/// A new service gets at most this long for its first start. After that, its sites count as failing if they are down.
const LONGEST_START_MS: u64 = 3_600_000;
/// The pause between rounds while a problem of the entry nodes is pending.
const PENDING_PAUSE_MS: u64 = 5000;
/// The longest time that it takes until a dead node is marked as down.
const LOST_NODE_MS: u64 = 60_000;

//! Judges the sites of a stack once its services have converged, whichever service was changed.
//!
//! No route may be left with a login that admits nobody either, which a visit to the route's own tasks cannot show.

use std::collections::BTreeSet;

use super::comparison::Before;
use super::{Comparison, Fault, Verdict};
use crate::settings::{self, dependencies};
use skep_base::types::duration::short_duration;
use skep_base::types::labels::PROBE;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::handover::{Baseline, FormerLogin};
use skep_base::types::workload::https::route::{self, Login, ProbePath};
use skep_base::types::workload::https::status::{Problem, RouteStatus, Scope, Severity, SiteVisit};
use skep_base::types::workload::https::visit::{LASTING_MS, suggests_start};
use skep_base::types::workload::readiness::Outage;

/// What is known of the sites at one moment.
#[derive(Default)]
pub struct SiteFacts {
    pub sites: Vec<Site>,
    /// The services of the stack whose sites are compared. Without any, only the logins are judged.
    pub stack: Vec<ServiceSpec>,
    /// The failures around the stack that no deploy of it can have caused.
    pub outages: Vec<Outage>,
}

pub struct Site {
    pub route: RouteStatus,
    /// The route's login. It is needed only if it is closed, or if the command changes the route's service.
    pub login: Option<Login>,
}

impl Site {
    /// Takes the login of `route` from the `spec` of its service.
    pub fn new(route: RouteStatus, spec: &ServiceSpec) -> Self {
        let declared = route::of(&spec.annotations.labels).into_iter().find(|own| own.address() == route.address);
        Self { route, login: declared.and_then(|declared| declared.login) }
    }

    /// Returns why the login admits nobody, if that is so.
    fn closed_login(&self) -> Option<&Problem> {
        self.route.problems.iter().find(|problem| problem.closes_login())
    }
}

impl SiteFacts {
    /// Returns the sites of the stack that the entry nodes visit.
    pub fn visited(&self) -> impl Iterator<Item = (&RouteStatus, &SiteVisit)> {
        let is_own = |site: &&Site| self.stack.iter().any(|spec| spec.annotations.name == site.route.service);
        self.sites.iter().filter(is_own).filter_map(|site| Some((&site.route, site.route.visit.as_ref()?)))
    }

    /// Returns the label `skep.probe` of a route's service.
    pub(super) fn probe_of(&self, route: &RouteStatus) -> Option<&String> {
        let spec = self.stack.iter().find(|spec| spec.annotations.name == route.service)?;
        spec.annotations.labels.get(PROBE.key)
    }
}

/// Notes the sites before a command's first write. The logins of the services that have `never_worked` count as new,
/// because a failed deploy would otherwise succeed when it is repeated.
pub fn baseline(facts: &SiteFacts, never_worked: &BTreeSet<String>) -> Baseline {
    let mut baseline = Baseline { lists_failing_sites: true, ..Baseline::default() };
    baseline.outages.extend(facts.outages.iter().map(|outage| outage.service));
    for (route, visit) in facts.visited() {
        if visit.failure.is_none() {
            baseline.working.insert(route.address.clone(), visit.status);
        } else {
            baseline.failing_sites.insert(route.address.clone());
        }
        if let Some(probe) = facts.probe_of(route) {
            baseline.probes.insert(route.address.clone(), probe.clone());
        }
    }
    for site in &facts.sites {
        let Some(login) = site.login.clone() else { continue };
        if !has_name(never_worked, &site.route.service) && !has_name(never_worked, &login.service) {
            let former = FormerLogin { login, is_closed: site.closed_login().is_some() };
            baseline.logins.insert(site.route.address.clone(), former);
        }
    }
    baseline
}

/// Stands in for the visits that no entry node reports, with the failures that the regular tests have shown. A shim may
/// be too old for visits, and a report may have no room for a route. `is_fresh` says that those tests have run since the
/// change.
pub fn infer_visits(facts: &mut SiteFacts, is_fresh: bool) {
    for Site { route, .. } in &mut facts.sites {
        let spec = facts.stack.iter().find(|spec| spec.annotations.name == route.service);
        let is_probed = spec.is_some_and(|spec| PROBE.of(&spec.annotations.labels) != ProbePath::Off);
        let errors = || route.problems.iter().filter(|problem| problem.severity == Severity::Error);
        let is_served = route.ready_tasks > Some(0) && !errors().any(|problem| problem.scope == Scope::Entry);
        if route.visit.is_none() && is_probed && is_served {
            let problem = errors().find(|problem| problem.scope == Scope::Backend && !problem.closes_login());
            let failure = problem.map(|problem| problem.text.clone());
            route.visit = Some(SiteVisit { is_fresh, status: None, failure });
        }
    }
}

/// What the verdict remembers of the sites from one read to the next.
pub struct Sites {
    began_ms: u64,
    /// The addresses of the sites that have their verdict.
    judged: BTreeSet<String>,
    /// What the user should know although it fails nothing.
    pub warnings: Vec<String>,
}

impl Sites {
    /// Begins to judge. The changed services have converged, and a new round of visits has been asked for.
    pub const fn new(now_ms: u64) -> Self {
        Self { began_ms: now_ms, judged: BTreeSet::new(), warnings: Vec::new() }
    }

    pub fn judge(&mut self, now_ms: u64, facts: &SiteFacts, comparison: &mut Comparison) -> Verdict {
        let waited_ms = now_ms.saturating_sub(self.began_ms);
        let mut verdicts: Vec<_> = facts.sites.iter().map(|site| judge_login(waited_ms, site, comparison)).collect();
        for (route, visit) in facts.visited() {
            if self.judged.contains(&route.address) {
                continue;
            }
            let verdict = self.judge_visit(waited_ms, route, visit, facts, comparison);
            if verdict == Verdict::Good {
                self.judged.insert(route.address.clone());
            }
            verdicts.push(verdict);
        }
        let gravest = verdicts.into_iter().min_by_key(|verdict| match verdict {
            Verdict::Failed(_) => 0,
            Verdict::Waiting { .. } => 1,
            Verdict::Watching => 2,
            Verdict::Good => 3,
        });
        gravest.unwrap_or(Verdict::Good)
    }

    fn judge_visit(
        &mut self,
        waited_ms: u64,
        route: &RouteStatus,
        visit: &SiteVisit,
        facts: &SiteFacts,
        comparison: &mut Comparison,
    ) -> Verdict {
        let url = &route.url;
        let service = route.service.clone();
        let probe = facts.probe_of(route);
        let before = comparison.site_before(&route.address, probe);
        let changed = changed_services_behind(route, facts, comparison);
        let is_in_maintenance = route.is_paused() && visit.status == Some(503);
        let may_have_failed = before == Before::Unknown && !comparison.before.lists_failing_sites;
        let is_touched = !changed.is_empty() || comparison.before.sites_to_restore.contains(&route.address);
        if is_in_maintenance || may_have_failed || (before == Before::Failing && !is_touched) {
            return Verdict::Good;
        }
        if !visit.is_fresh && waited_ms < LASTING_MS {
            return Verdict::Waiting { service, obstacle: format!("waiting for a visit to {url}") };
        }
        let Some(failure) = comparison.site_failure(&route.address, probe, visit) else {
            if !visit.is_fresh {
                self.warnings
                    .push(format!("no entry node has visited {url} since the change; see `skep https status`"));
            } else if before == Before::Failing {
                comparison.mended_site = Some(route.address.clone());
            }
            return Verdict::Good;
        };
        comparison.mended_site.take_if(|address| *address == route.address);

        let reason = match before {
            Before::Working => format!("{url} worked before, and now fails: {failure}"),
            Before::Failing if comparison.before.sites_to_restore.contains(&route.address) => {
                format!("{url} still fails: {failure}")
            }
            Before::Failing => format!("{url} failed before, and still fails: {failure}"),
            Before::Unknown => format!("{url} does not work: {failure}"),
        };
        if waited_ms < LASTING_MS && !comparison.has_lost_site_of(&service, &facts.stack) {
            return Verdict::Waiting { service, obstacle: format!("{reason}; waiting whether that passes") };
        }
        if let Some(outage) = comparison.new_outage(&facts.outages) {
            self.warnings.push(format!("{reason}; the deploy is not blamed, because {}", outage.text));
            return Verdict::Good;
        }
        let mut needed = dependencies::of(&service, &facts.stack).into_iter().chain([service.clone()]);
        if suggests_start(visit.status)
            && !needed.any(|name| comparison.is_lost(&name))
            && let Some((starter, limit_ms)) = slowest_starter(&changed, comparison)
            && waited_ms < limit_ms
        {
            let obstacle = format!("{reason}; {starter} has {} to start", short_duration(limit_ms));
            return Verdict::Waiting { service, obstacle };
        }
        let hint = Some(hint_for_site(&service, visit, comparison));
        comparison.weigh_site(Fault { service, reason, task: None, hint }, before)
    }
}

fn hint_for_site(service: &str, visit: &SiteVisit, comparison: &Comparison) -> String {
    let all_changed = comparison.changed.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let mut hint = format!("see `skep service logs` of what has changed ({all_changed}); ");
    if visit.status.is_some() && suggests_start(visit.status) {
        hint += "if it needs longer to start, raise the `start_period` of its health check; ";
    }
    let is_refusal = visit.failure.is_none();
    if is_refusal {
        hint + "if that answer is intended, `skep up --no-rollback` fails once more, and accepts it for good"
    } else {
        hint + &format!("if that answer is intended, set the label skep.probe of {service} to another path, or to off")
    }
}

fn has_stopped_starting(service: &str, comparison: &Comparison) -> bool {
    comparison.is_lost(service) || comparison.exited.contains(service)
}

/// Returns the changed services that a site may need. A site whose own service fails, and is unchanged, has none.
fn changed_services_behind<'a>(
    route: &RouteStatus,
    facts: &'a SiteFacts,
    comparison: &Comparison,
) -> Vec<&'a ServiceSpec> {
    if comparison.before.failing_services.contains(&route.service) && !comparison.changed.contains(&route.service) {
        return Vec::new();
    }
    let needed = dependencies::behind_sites_of(&route.service, &facts.stack);
    let is_changed = |name: &String| needed.contains(name) && comparison.changed.contains(name);
    facts.stack.iter().filter(|spec| is_changed(&spec.annotations.name)).collect()
}

/// Returns the one of the `changed` services that has the most time to start, with that time.
fn slowest_starter<'a>(changed: &[&'a ServiceSpec], comparison: &Comparison) -> Option<(&'a str, u64)> {
    let starters =
        changed.iter().filter(|spec| !spec.mode.is_job() && !has_stopped_starting(&spec.annotations.name, comparison));
    let limits = starters.map(|spec| (spec.annotations.name.as_str(), settings::start_limit_ms(spec)));
    limits.max_by_key(|(_, limit_ms)| *limit_ms)
}

fn judge_login(waited_ms: u64, site: &Site, comparison: &mut Comparison) -> Verdict {
    let route = &site.route;
    let changes_route = has_name(&comparison.changed, &route.service);
    if let Some(login) = &site.login
        && let Some(problem) = site.closed_login()
    {
        let before = comparison.before.logins.get(&route.address).filter(|former| former.login == *login);
        let (is_to_blame, patience_ms) = if has_name(&comparison.changed, &login.service) {
            (before.is_none_or(|former| !former.is_closed), LASTING_MS)
        } else {
            // If the route's login is as it was, the login service has failed by itself.
            (changes_route && before.is_none(), NEW_LOGIN_MS)
        };
        let service = route.service.clone();
        let reason = format!("nobody can get into {}: {}", route.address, problem.text);
        if is_to_blame && waited_ms < patience_ms {
            return Verdict::Waiting { service, obstacle: reason };
        } else if is_to_blame {
            let fault = Fault { service, reason, task: None, hint: Some(problem.hint.clone()) };
            return comparison.weigh_site(fault, Before::Unknown);
        }
    }
    let awaits_test = route.is_unchecked && waited_ms < FIRST_TEST_MS;
    let awaits_route = changes_route && !route.is_applied && waited_ms < APPLY_MS;
    if route.is_protected && (awaits_test || awaits_route) { Verdict::Watching } else { Verdict::Good }
}

fn has_name(services: &BTreeSet<String>, name: &str) -> bool {
    services.iter().any(|service| service.eq_ignore_ascii_case(name))
}

/// For this long, a fault may come from an entry node's report about the route's former login.
const NEW_LOGIN_MS: u64 = 10_000;
/// The longest wait for the first test requests of a route. A failure of its login takes three of them to confirm.
const FIRST_TEST_MS: u64 = 6000;
/// The wait for the entry nodes to apply a route.
const APPLY_MS: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::procedure::Phase;
    use skep_base::types::ObjectId;
    use skep_base::types::object::{ContainerSpec, HealthConfig, Runtime};
    use skep_base::types::workload::https::status::Cause;

    /// Returns a stack of `proxy` and `app` without health checks, whose site answers `status`.
    fn answering(status: u16) -> SiteFacts {
        let failure = (status >= 500).then(|| format!("it answers {status}"));
        let visit = Some(SiteVisit { is_fresh: true, status: Some(status), failure });
        let route = RouteStatus { service: "proxy".to_owned(), visit, ..RouteStatus::default() };
        let mut facts = SiteFacts { sites: vec![Site { route, login: None }], ..SiteFacts::default() };
        for name in ["proxy", "app"] {
            let mut spec = ServiceSpec::default();
            spec.annotations.name = name.to_owned();
            facts.stack.push(spec);
        }
        facts
    }

    fn with_login(path: &str, is_closed: bool) -> SiteFacts {
        let mut facts = answering(200);
        let site = &mut facts.sites[0];
        site.login = Some(Login { service: "sso".to_owned(), path: path.to_owned(), ..Login::default() });
        if is_closed {
            site.route.problems.push(Problem {
                cause: Cause::LoginDown,
                scope: Scope::Backend,
                severity: Severity::Error,
                text: String::new(),
                hint: String::new(),
            });
        }
        facts
    }

    /// Describes the final verdict on a change of the service `changed`.
    fn check(changed: &str, before: &SiteFacts, after: &SiteFacts) -> String {
        let mut comparison =
            Comparison::new(Phase::Deploy, baseline(before, &BTreeSet::new()), [changed.to_owned()].into());
        let mut sites = Sites::new(0);
        for seconds in 0..1000 {
            match sites.judge(1000 * seconds, after, &mut comparison) {
                Verdict::Good if comparison.unmended().is_some() => return format!("unmended at {seconds}"),
                Verdict::Good if sites.warnings.is_empty() => return format!("good at {seconds}"),
                Verdict::Good => return format!("warned at {seconds}"),
                Verdict::Failed(_) => return format!("failed at {seconds}"),
                Verdict::Watching | Verdict::Waiting { .. } => {}
            }
        }
        panic!("the verdict stays open");
    }

    #[test]
    fn a_site_has_got_worse_if_it_stops_working_or_turns_from_a_page_to_a_refusal() {
        let statuses = [200, 302, 400, 401, 403, 404, 429, 500];
        for before in statuses {
            for after in statuses {
                let expected = match (before, after) {
                    (500, 500) => "unmended at 30",
                    (_, 500) | (200 | 302, 400 | 403 | 404) => "failed at 30",
                    _ => "good at 0",
                };
                assert_eq!(check("app", &answering(before), &answering(after)), expected, "{before} {after}");
            }
        }
    }

    #[test]
    fn a_new_site_and_one_with_another_probe_must_only_work() {
        let with_probe = |status| {
            let mut facts = answering(status);
            facts.stack[0].annotations.labels.insert(PROBE.key.to_owned(), "/api".to_owned());
            facts
        };
        for (after, expected) in [(404, "good at 0"), (500, "failed at 30")] {
            assert_eq!(check("app", &SiteFacts::default(), &answering(after)), expected);
            assert_eq!(check("proxy", &answering(200), &with_probe(after)), expected);
        }
        assert_eq!(check("app", &with_probe(200), &with_probe(404)), "failed at 30");
    }

    #[test]
    fn a_refusal_that_a_failed_deploy_has_left_is_no_success_of_the_next() {
        for (after, is_unmended) in [(400, true), (401, false), (200, false)] {
            let mut comparison =
                Comparison::new(Phase::Deploy, baseline(&answering(400), &BTreeSet::new()), ["app".to_owned()].into());
            comparison.note_broken_sites(&[String::new()].into());
            assert_eq!(Sites::new(0).judge(LASTING_MS, &answering(after), &mut comparison), Verdict::Good);
            assert_eq!(comparison.unmended().is_some(), is_unmended, "{after}");
        }
    }

    #[test]
    fn a_site_that_failed_is_not_judged_if_nothing_behind_it_changes() {
        assert_eq!(check("blog", &answering(500), &answering(500)), "good at 0");
    }

    #[test]
    fn a_site_that_may_be_starting_has_the_start_period_and_retries_or_else_the_deadline() {
        assert_eq!(check("app", &answering(200), &answering(502)), "failed at 600");
        assert_eq!(check("removed", &answering(200), &answering(502)), "failed at 30");

        let test = vec!["CMD".to_owned(), "true".to_owned()];
        let check_config = HealthConfig { test, start_period_ms: 45_000, interval_ms: 2000, ..HealthConfig::default() };
        let container = ContainerSpec { healthcheck: Some(check_config), ..ContainerSpec::default() };
        let mut warming_up = answering(503);
        warming_up.stack[1].task.runtime = Runtime::Container(container.into());
        assert_eq!(check("app", &answering(200), &warming_up), "failed at 51");
    }

    #[test]
    fn a_visit_from_before_the_change_proves_nothing() {
        let mut stale = answering(200);
        stale.sites[0].route.visit.as_mut().unwrap().is_fresh = false;
        assert_eq!(check("app", &answering(200), &stale), "warned at 30");
    }

    #[test]
    fn only_a_new_outage_around_the_stack_explains_a_failure() {
        let outage = Outage { service: ObjectId(1), text: String::new() };
        let with_outage = |status| SiteFacts { outages: vec![outage.clone()], ..answering(status) };
        assert_eq!(check("app", &answering(200), &with_outage(500)), "warned at 30");
        assert_eq!(check("app", &with_outage(200), &with_outage(500)), "failed at 30");
    }

    #[test]
    fn a_command_is_blamed_only_for_a_login_that_it_has_closed_or_changed() {
        for (changed, before, expected) in [
            ("Proxy", answering(200), "failed at 10"),
            ("sso", answering(200), "failed at 30"),
            ("blog", answering(200), "good at 0"),
            ("proxy", with_login("/wrong", true), "good at 0"),
            ("sso", with_login("/wrong", true), "good at 0"),
            ("proxy", with_login("/also-wrong", true), "failed at 10"),
            ("proxy", with_login("/wrong", false), "good at 0"),
            ("sso", with_login("/wrong", false), "failed at 30"),
        ] {
            assert_eq!(check(changed, &before, &with_login("/wrong", true)), expected, "{changed}");
        }
    }

    #[test]
    fn a_repeated_deploy_is_blamed_again() {
        let closed = with_login("/wrong", true);
        let names = BTreeSet::from(["proxy".to_owned()]);
        let mut comparison = Comparison::new(Phase::Deploy, baseline(&closed, &names), names);
        assert!(matches!(Sites::new(0).judge(NEW_LOGIN_MS, &closed, &mut comparison), Verdict::Failed(_)));
    }
}

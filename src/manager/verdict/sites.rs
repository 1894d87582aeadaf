//! Compares the sites before and after a change, once its services have converged.
//!
//! A site of the stack that worked must work again, whichever service was changed. And no route may be left with a login
//! that admits nobody, which a visit to the route's own tasks cannot show.

use std::collections::BTreeSet;

use super::{Fault, Verdict};
use crate::settings::{Settings, dependencies};
use skep_base::types::duration::short_duration;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::handover::{Baseline, FormerLogin};
use skep_base::types::workload::https::route::{self, Login};
use skep_base::types::workload::https::status::{Problem, RouteStatus, SiteVisit};
use skep_base::types::workload::https::visit::suggests_start;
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
}

/// Notes the sites before a command's first write. The logins of the services that have `never_worked` count as new,
/// because a failed deploy would otherwise succeed when it is repeated.
pub fn baseline(facts: &SiteFacts, never_worked: &BTreeSet<String>) -> Baseline {
    let mut baseline = Baseline::default();
    baseline.outages.extend(facts.outages.iter().map(|outage| outage.service));
    for (route, visit) in facts.visited().filter(|(_, visit)| visit.failure.is_none()) {
        baseline.working.insert(route.address.clone(), visit.status);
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

/// What the verdict remembers of the sites from one read to the next.
pub struct Sites {
    /// A site leaves `before.working` once it has been judged.
    before: Baseline,
    changed: BTreeSet<String>,
    began_ms: u64,
    /// What the user should know although it fails nothing.
    pub warnings: Vec<String>,
}

impl Sites {
    /// Begins the comparison. The services `changed` have converged, and a new round of visits has been asked for.
    pub const fn new(now_ms: u64, before: Baseline, changed: BTreeSet<String>) -> Self {
        Self { before, changed, began_ms: now_ms, warnings: Vec::new() }
    }

    pub fn judge(&mut self, now_ms: u64, facts: &SiteFacts) -> Verdict {
        let waited_ms = now_ms.saturating_sub(self.began_ms);
        let mut verdicts: Vec<_> = facts.sites.iter().map(|site| self.judge_login(waited_ms, site)).collect();
        for (route, visit) in facts.visited() {
            let verdict = self.judge_visit(waited_ms, route, visit, facts);
            if verdict == Verdict::Good {
                self.before.working.remove(&route.address);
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

    fn judge_visit(&mut self, waited_ms: u64, route: &RouteStatus, visit: &SiteVisit, facts: &SiteFacts) -> Verdict {
        let Some(&former_status) = self.before.working.get(&route.address) else { return Verdict::Good };
        let url = &route.url;
        let service = route.service.clone();
        if !visit.is_fresh && waited_ms < PATIENCE_MS {
            return Verdict::Waiting { service, obstacle: format!("waiting for a visit to {url}") };
        }
        let Some(failure) = &visit.failure else {
            if !visit.is_fresh {
                self.warnings
                    .push(format!("no entry node has visited {url} since the change; see `skep https status`"));
            } else if matches!((former_status, visit.status), (Some(200..300), Some(404))) {
                self.warnings.push(format!("{url} showed a page before this deploy, and now answers 404"));
            }
            return Verdict::Good;
        };

        let reason = format!("{url} worked before, and now fails: {failure}");
        if waited_ms < PATIENCE_MS {
            return Verdict::Waiting { service, obstacle: reason };
        }
        if let Some(outage) = facts.outages.iter().find(|outage| !self.before.outages.contains(&outage.service)) {
            self.warnings.push(format!("{reason}; the deploy is not blamed, because {}", outage.text));
            return Verdict::Good;
        }
        if let Some((starter, deadline_ms)) = self.slow_starter(route, visit, facts)
            && waited_ms < deadline_ms
        {
            let deadline = short_duration(deadline_ms);
            let obstacle = format!("{reason}; {starter} has no health check, and so has {deadline} to start");
            return Verdict::Waiting { service, obstacle };
        }
        let changed = self.changed.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
        let hint = format!(
            "see `skep service logs` of what has changed ({changed}); if that answer is intended, \
             set the label skep.probe of {service} to another path, or to off"
        );
        Verdict::Failed(Fault { service, reason, task: None, hint: Some(hint) })
    }

    /// Returns a changed service behind the site that may still be starting, with its deadline. Only a health check
    /// tells when a start is over.
    fn slow_starter<'a>(&self, route: &RouteStatus, visit: &SiteVisit, facts: &'a SiteFacts) -> Option<(&'a str, u64)> {
        if !suggests_start(visit.status) {
            return None;
        }
        let needed = dependencies::of(&route.service, &facts.stack);
        let may_be_starting = |spec: &&ServiceSpec| {
            let name = &spec.annotations.name;
            // Without `depends_on`, any service of the stack may be behind the site.
            let is_behind_site = needed.is_empty() || needed.contains(name) || *name == route.service;
            let has_check = spec.task.container().is_some_and(|container| container.has_health_check());
            is_behind_site && self.changed.contains(name) && !has_check && !spec.mode.is_job()
        };
        let starters = facts.stack.iter().filter(may_be_starting);
        let deadlines = starters.map(|spec| (spec.annotations.name.as_str(), Settings::of(spec).update_deadline_ms));
        deadlines.max_by_key(|(_, deadline_ms)| *deadline_ms)
    }

    fn judge_login(&self, waited_ms: u64, site: &Site) -> Verdict {
        let route = &site.route;
        let changes_route = has_name(&self.changed, &route.service);
        if let Some(login) = &site.login
            && let Some(problem) = site.closed_login()
        {
            let before = self.before.logins.get(&route.address).filter(|former| former.login == *login);
            let (is_to_blame, patience_ms) = if has_name(&self.changed, &login.service) {
                (before.is_none_or(|former| !former.is_closed), PATIENCE_MS)
            } else {
                // If the route's login is as it was, the login service has failed by itself.
                (changes_route && before.is_none(), NEW_LOGIN_MS)
            };
            let service = route.service.clone();
            let reason = format!("nobody can get into {}: {}", route.address, problem.text);
            if is_to_blame && waited_ms < patience_ms {
                return Verdict::Waiting { service, obstacle: reason };
            } else if is_to_blame {
                return Verdict::Failed(Fault { service, reason, task: None, hint: Some(problem.hint.clone()) });
            }
        }
        let awaits_test = route.is_unchecked && waited_ms < FIRST_TEST_MS;
        let awaits_route = changes_route && !route.is_applied && waited_ms < APPLY_MS;
        if route.is_protected && (awaits_test || awaits_route) { Verdict::Watching } else { Verdict::Good }
    }
}

fn has_name(services: &BTreeSet<String>, name: &str) -> bool {
    services.iter().any(|service| service.eq_ignore_ascii_case(name))
}

/// How long a site or a new login service may fail, for example while a proxy still has the address of an old task.
const PATIENCE_MS: u64 = 30_000;
/// For this long, a fault may come from an entry node's report about the route's former login.
const NEW_LOGIN_MS: u64 = 10_000;
/// The longest wait for the first test requests of a route. A failure of its login takes three of them to confirm.
const FIRST_TEST_MS: u64 = 6000;
/// The wait for the entry nodes to apply a route.
const APPLY_MS: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::workload::https::status::{Cause, Scope, Severity};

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
        let mut sites = Sites::new(0, baseline(before, &BTreeSet::new()), [changed.to_owned()].into());
        for seconds in 0..1000 {
            match sites.judge(1000 * seconds, after) {
                Verdict::Good if sites.warnings.is_empty() => return format!("good at {seconds}"),
                Verdict::Good => return format!("warned at {seconds}"),
                Verdict::Failed(_) => return format!("failed at {seconds}"),
                Verdict::Watching | Verdict::Waiting { .. } => {}
            }
        }
        panic!("the verdict stays open");
    }

    #[test]
    fn only_a_site_that_worked_can_fail_a_deploy() {
        for (before, after, expected) in [
            (200, 200, "good at 0"),
            (404, 404, "good at 0"),
            (500, 500, "good at 0"),
            (200, 404, "warned at 0"),
            (200, 500, "failed at 30"),
            (404, 500, "failed at 30"),
        ] {
            assert_eq!(check("app", &answering(before), &answering(after)), expected, "{before} {after}");
        }
    }

    #[test]
    fn a_changed_service_without_a_health_check_has_its_deadline_to_start() {
        assert_eq!(check("app", &answering(200), &answering(502)), "failed at 600");
        assert_eq!(check("removed", &answering(200), &answering(502)), "failed at 30");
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
        let mut sites = Sites::new(0, baseline(&closed, &names), names);
        assert!(matches!(sites.judge(NEW_LOGIN_MS, &closed), Verdict::Failed(_)));
    }
}

//! Finds the routes whose login does not work. It reads no clock and does no I/O.
//!
//! For each route with `forward-auth=`, the node asks the login service about a visitor without credentials. The right
//! answer is a refusal. The requests of real visitors count too, because only they pass through the Lua script.
//!
//! A refusal can hide a wrong path. oauth2-proxy treats an unknown path as a page of its upstream (`Proxy` in its
//! oauthproxy.go): a stranger gets 403 or a redirect, and a user gets 404 if there is no upstream. Neither alone is
//! proof. Authelia answers 403 where a rule denies, and a stranger may get 404 by naming an unknown host.
//!
//! Not here: a login service that takes no connections (`health`).

use std::collections::{BTreeMap, BTreeSet};

use super::log::Observations;
use super::login;
use super::protocol::{Server, Site};
use super::visit::Visit;
use skep_base::types::workload::https::entry::LoginFault;
use skep_base::types::workload::https::route::Login;

/// The state of the login of each route that has one, by the route's address.
#[derive(Default)]
pub struct Logins(BTreeMap<String, WatchedLogin>);

#[derive(Default)]
struct WatchedLogin {
    visit: Visit,
    /// The tasks of the login service.
    servers: Vec<Server>,
    /// The number of test requests so far. They go to the servers in turn.
    turn: usize,
    /// When the route got this login, or the login service got these tasks.
    since_ms: u64,
    due_ms: u64,
    /// What the last test request has shown, and how many in a row have shown the same.
    tested: Option<(LoginFault, u32)>,
    /// How many requests of visitors have failed in a row, and when the last did.
    failures: u32,
    failed_ms: u64,
    /// The result of [`has_odd_path`] for the route's login.
    has_odd_path: bool,
    /// Whether the route has a sign-in page. Browsers are sent there only if the login service answers 401.
    expects_401: bool,
    /// The status of the last test request.
    status: Option<u16>,
    /// The last answer to a visitor that says something about the path.
    evidence: Option<Evidence>,
}

#[derive(Clone, Copy)]
enum Evidence {
    Admitted,
    NotFound,
}

impl Logins {
    /// Updates the routes from a new plan. A route starts afresh if its login or the login service's tasks change.
    pub fn follow(&mut self, sites: &[Site], now_ms: u64) {
        let mut previous_logins = std::mem::take(&mut self.0);
        for site in sites {
            let Some(login) = site.route.login.as_ref().filter(|login| login::is_valid(login)) else { continue };
            let Some(visit) = Visit::of_login(&site.route, login) else { continue };
            let login_site = sites.iter().find(|other| {
                other.service_name.eq_ignore_ascii_case(&login.service) && login.is_reached_by(&other.route)
            });
            let servers = login_site.map(|login_site| login_site.servers.clone()).unwrap_or_default();
            let address = site.route.address();
            let mut watched = match previous_logins.remove(&address) {
                Some(previous) if previous.visit == visit && previous.servers == servers => previous,
                _ => WatchedLogin { visit, servers, since_ms: now_ms, ..WatchedLogin::default() },
            };
            watched.has_odd_path = has_odd_path(login);
            watched.expects_401 = login.sign_in.is_some();
            self.0.insert(address, watched);
        }
    }

    /// Returns the test requests that are due, each after its route's address and the server to send it to.
    pub fn due(&self, answering: &BTreeSet<Server>, now_ms: u64) -> Vec<(String, Server, Visit)> {
        let mut due = Vec::new();
        for (address, watched) in self.0.iter().filter(|(_, watched)| watched.due_ms <= now_ms) {
            let servers: Vec<_> = watched.servers.iter().filter(|server| answering.contains(*server)).collect();
            if !servers.is_empty() {
                due.push((address.clone(), *servers[watched.turn % servers.len()], watched.visit.clone()));
            }
        }
        due
    }

    /// Records the status with which `server` has answered a test request. It is `None` if there was no answer.
    pub fn on_tested(&mut self, address: &str, server: Server, visit: &Visit, status: Option<u16>, now_ms: u64) {
        let interval_ms = INTERVAL_MS.max(self.0.len() as u64 * NODE_PAUSE_MS);
        let Some(watched) = self.0.get_mut(address) else { return };
        if watched.visit != *visit || !watched.servers.contains(&server) {
            return;
        }
        let fault = match status {
            Some(200..300) => Some(LoginFault::AdmitsAll),
            Some(400 | 404 | 405) => Some(LoginFault::NotConfigured),
            // Envoy refuses HTTP/1.0 with 426, unless it has the option `accept_http_10`.
            Some(426 | 500..) | None => Some(LoginFault::Failing),
            Some(_) => None,
        };

        // The failures of visitors most likely had the cause that has just ended.
        let previous = watched.tested;
        if fault.is_none() && previous.is_some() {
            watched.failures = 0;
        }
        watched.tested = match (fault, previous) {
            (Some(fault), Some((same, count))) if fault == same => Some((fault, count.saturating_add(1))),
            (Some(fault), _) => Some((fault, 1)),
            (None, _) => None,
        };
        watched.status = status;
        watched.turn += 1;
        watched.due_ms = match watched.tested {
            None | Some((LoginFault::AdmitsAll, _)) => now_ms + interval_ms,
            Some((_, count)) if count < FAILURES => now_ms + CONFIRM_MS,
            Some(_) => now_ms + interval_ms / 6,
        };
    }

    /// Counts the requests of visitors for which the login has failed or worked.
    pub fn on_observations(&mut self, observations: &Observations, now_ms: u64) {
        for (address, watched) in &mut self.0 {
            // In the first seconds, the previous login may have admitted the visitor.
            if observations.samples.contains_key(address) && now_ms >= watched.since_ms + FIRST_VERDICT_MS {
                watched.evidence = Some(Evidence::Admitted);
            } else if observations.logins_not_found.contains(address) {
                watched.evidence = Some(Evidence::NotFound);
            }

            if observations.login_refusals.contains(address) || observations.samples.contains_key(address) {
                watched.failures = 0;
            } else if let Some(count) = observations.login_failures.get(address) {
                if now_ms >= watched.failed_ms + INTERVAL_MS {
                    watched.failures = 0;
                }
                watched.failures = watched.failures.saturating_add(*count);
                watched.failed_ms = now_ms;
                watched.due_ms = watched.due_ms.min(now_ms + CONFIRM_MS);
            }
        }
    }

    /// Returns the faults, as many as fit into a report.
    pub fn faults(&self, now_ms: u64) -> BTreeMap<String, LoginFault> {
        let faults = self.0.iter().filter_map(|(address, watched)| Some((address.clone(), watched.fault(now_ms)?)));
        faults.take(MAX_FAULTS).collect()
    }

    /// Returns the routes whose new login has no verdict yet, as many as fit into a report. A deploy waits for them.
    pub fn unchecked(&self, now_ms: u64) -> Vec<String> {
        let unchecked = self.0.iter().filter(|(_, watched)| watched.is_unchecked(now_ms));
        unchecked.map(|(address, _)| address.clone()).take(MAX_FAULTS).collect()
    }
}

impl WatchedLogin {
    fn is_unchecked(&self, now_ms: u64) -> bool {
        let is_unconfirmed = self.tested.is_some() && self.fault(now_ms).is_none();
        !self.servers.is_empty() && now_ms < self.since_ms + FIRST_VERDICT_MS && (self.turn == 0 || is_unconfirmed)
    }

    fn fault(&self, now_ms: u64) -> Option<LoginFault> {
        let do_visitors_fail = self.failures >= FAILURES && now_ms < self.failed_ms + INTERVAL_MS;
        match self.tested {
            Some((fault, count)) if count >= FAILURES && fault != LoginFault::AdmitsAll => Some(fault),
            _ if do_visitors_fail => Some(LoginFault::Failing),
            Some((LoginFault::AdmitsAll, _)) => Some(LoginFault::AdmitsAll),
            Some(_) => None,
            None => self.path_fault(),
        }
    }

    /// Returns the fault of a login service that refuses the test request, but only because the path is wrong.
    fn path_fault(&self) -> Option<LoginFault> {
        let is_forbidden = self.status == Some(403);
        let is_suspect = match self.status {
            Some(302) => self.has_odd_path,
            Some(403) => self.expects_401,
            // A web framework corrects a path in this way. A check of a login has no permanent answer.
            Some(301 | 308) => true,
            _ => false,
        };
        match self.evidence {
            Some(Evidence::NotFound) if is_forbidden || is_suspect => Some(LoginFault::NotConfigured),
            None if is_suspect => Some(LoginFault::SuspectPath),
            _ => None,
        }
    }
}

/// Whether the route's paths show that the login service is oauth2-proxy, but it is not asked where it checks a login.
fn has_odd_path(login: &Login) -> bool {
    let path = login.path.split('?').next().unwrap_or_default();
    let Some(sign_in) = &login.sign_in else { return false };
    let is_oauth2_proxy = path.starts_with("/oauth2/") || sign_in.contains("/oauth2/");
    is_oauth2_proxy && path != "/oauth2/auth"
}

/// The most test requests at one time.
pub const MAX_TESTS: usize = 8;
/// The time between two test requests of a route. It is long, because a login service may log each, or store a session.
const INTERVAL_MS: u64 = 60_000;
/// With many routes, the node sends at most one regular test request in this time.
const NODE_PAUSE_MS: u64 = 250;
/// The pause before the test request that confirms a failure.
const CONFIRM_MS: u64 = 1000;
/// The longest time for which a new login counts as unchecked.
const FIRST_VERDICT_MS: u64 = 5000;
/// The number of failures in a row that make a fault.
const FAILURES: u32 = 3;
const MAX_FAULTS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::ObjectId;
    use skep_base::types::workload::https::route::HttpRoute;

    const SITE: &str = "a.test";

    fn server() -> Server {
        Server { task: ObjectId(1), address: ([127, 0, 0, 1], 1).into() }
    }

    fn logins() -> Logins {
        logins_with("/", None)
    }

    fn logins_at(path: &str) -> Logins {
        logins_with(path, Some("/oauth2/sign_in"))
    }

    fn logins_with(path: &str, sign_in: Option<&str>) -> Logins {
        let sign_in = sign_in.map(str::to_owned);
        let login = Login { service: "sso".to_owned(), port: 80, path: path.to_owned(), sign_in, ..Login::default() };
        let route = HttpRoute { host: SITE.to_owned(), login: Some(login), ..HttpRoute::default() };
        let login_site = Site { service_name: "SSO".to_owned(), servers: vec![server()], ..Site::default() };
        let mut logins = Logins::default();
        logins.follow(&[Site { route, ..Site::default() }, login_site], 0);
        logins
    }

    /// Answers the test requests of these seconds with `status`, and returns the fault at their end.
    fn answer(logins: &mut Logins, seconds: std::ops::Range<u64>, status: Option<u16>) -> Option<LoginFault> {
        for second in seconds.clone() {
            for (address, server, visit) in logins.due(&[server()].into(), second * 1000) {
                logins.on_tested(&address, server, &visit, status, second * 1000);
            }
        }
        logins.faults(seconds.end * 1000).get(SITE).copied()
    }

    #[test]
    fn only_a_refusal_is_the_right_answer_to_a_visitor_without_credentials() {
        for (status, fault) in [
            (Some(302), None),
            (Some(401), None),
            (Some(200), Some(LoginFault::AdmitsAll)),
            (Some(404), Some(LoginFault::NotConfigured)),
            (Some(426), Some(LoginFault::Failing)),
            (Some(500), Some(LoginFault::Failing)),
            (Some(505), Some(LoginFault::Failing)),
            (None, Some(LoginFault::Failing)),
        ] {
            assert_eq!(answer(&mut logins(), 0..3, status), fault, "{status:?}");
        }
    }

    #[test]
    fn a_refusal_as_for_an_unknown_path_is_suspect_and_a_visitors_404_confirms_it() {
        let suspect = Some(LoginFault::SuspectPath);
        let confirmed = Some(LoginFault::NotConfigured);
        let not_found = Observations { logins_not_found: [SITE.to_owned()].into(), ..Observations::default() };
        for (path, status, before, after) in [
            ("/oauth2/auht", 403, suspect, confirmed),
            ("/oauth2/auth/", 302, suspect, confirmed),
            ("/oauth/auth", 403, suspect, confirmed),
            ("/auth", 302, suspect, confirmed),
            ("//oauth2/auth", 301, suspect, confirmed),
            ("/oauth2/auth?allowed_groups=staff", 401, None, None),
            ("/oauth2/userinfo", 401, None, None),
        ] {
            let mut logins = logins_at(path);
            assert_eq!(answer(&mut logins, 0..1, Some(status)), before, "{path}");
            logins.on_observations(&not_found, 1000);
            assert_eq!(answer(&mut logins, 1..200, Some(status)), after, "{path}");
        }
    }

    #[test]
    fn a_login_service_that_sends_browsers_to_its_own_page_may_redirect_or_forbid() {
        for status in [302, 403] {
            assert_eq!(answer(&mut logins_with("/api/authz/forward-auth", None), 0..3, Some(status)), None);
        }
    }

    #[test]
    fn a_path_at_which_a_visitor_is_admitted_is_not_suspect() {
        let admitted = Observations { samples: [(SITE.to_owned(), Vec::new())].into(), ..Observations::default() };
        let mut logins = logins_at("/oauth2/auht");
        logins.on_observations(&admitted, 0);
        assert_eq!(answer(&mut logins, 0..10, Some(403)), Some(LoginFault::SuspectPath));
        logins.on_observations(&admitted, 10_000);
        assert_eq!(answer(&mut logins, 10..200, Some(403)), None);
    }

    #[test]
    fn a_new_login_is_unchecked_until_its_verdict_but_only_for_seconds() {
        for (status, seconds) in [(401, 1), (200, 1), (404, 3)] {
            let mut logins = logins();
            answer(&mut logins, 0..seconds - 1, Some(status));
            assert_eq!(logins.unchecked((seconds - 1) * 1000), [SITE], "{status}");
            answer(&mut logins, seconds - 1..seconds, Some(status));
            assert!(logins.unchecked(seconds * 1000).is_empty(), "{status}");
        }
        assert!(logins().unchecked(FIRST_VERDICT_MS).is_empty());
    }

    #[test]
    fn a_fault_needs_several_failures_and_ends_with_the_first_refusal() {
        let mut logins = logins();
        assert_eq!(answer(&mut logins, 0..2, None), None);
        assert_eq!(answer(&mut logins, 2..3, None), Some(LoginFault::Failing));
        assert_eq!(answer(&mut logins, 3..13, Some(401)), None);
    }

    #[test]
    fn a_login_that_fails_only_for_visitors_is_a_fault_until_one_gets_an_answer() {
        let mut logins = logins();
        let failures = Observations { login_failures: [(SITE.to_owned(), 3)].into(), ..Observations::default() };
        logins.on_observations(&failures, 0);
        assert_eq!(answer(&mut logins, 0..30, Some(401)), Some(LoginFault::Failing));
        let refusal = Observations { login_refusals: [SITE.to_owned()].into(), ..Observations::default() };
        logins.on_observations(&refusal, 30_000);
        assert_eq!(answer(&mut logins, 30..31, Some(401)), None);
    }
}

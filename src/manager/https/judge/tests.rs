use super::*;
use skep_base::types::Role;
use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::object::{Availability, ServiceMode};
use skep_base::types::workload::https::FloatingIp;
use skep_base::types::workload::https::certificate::{OrderCause, OrderFailure, Source};
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, FloatingState, Probes, StuckProxy};
use skep_base::types::workload::https::status::state;
use skep_base::types::workload::https::visit::{RoundVisit, VisitOutcome};

const DAY_MS: u64 = 86_400_000;
const NOW_MS: u64 = 1000 * DAY_MS;
const ROUND: u64 = 5;
const HOST: &str = "shop.example.com";

/// The manager `nN` at 10.0.0.N, which can serve.
pub(in crate::https) fn node(number: u8) -> Node {
    let mut node = Node::new(NodeId(number.into()), Role::Manager);
    node.status.state = NodeState::Ready;
    node.status.addr = format!("10.0.0.{number}:4242");
    node.description.hostname = format!("n{number}");
    node.description.state_feature_level();
    node.description.update_facts(|facts| facts.executors = [("process".to_owned(), Ok(()))].into());
    node
}

/// Two entry nodes and one route. Everything works until a test changes it.
struct Swarm {
    settings: Option<HttpsSettings>,
    settings_age_ms: u64,
    nodes: Vec<Node>,
    reports: Vec<EntryReport>,
    order: Option<Order>,
    certificate: Option<Certificate>,
    advice: Option<RenewalAdvice>,
    former: Option<Certificate>,
    host: &'static str,
    is_behind_front: bool,
    route_facts: RouteFacts,
}

impl Swarm {
    fn judge(change: impl FnOnce(&mut Self)) -> (HttpsStatus, RouteStatus) {
        let report = |number| EntryReport { node: NodeId(number), applied: Revision(7), ..EntryReport::default() };
        let mut swarm = Self {
            settings: Some(HttpsSettings { email: Some("op@example.com".to_owned()), ..HttpsSettings::default() }),
            settings_age_ms: 0,
            nodes: vec![node(1), node(2)],
            reports: vec![report(1), report(2)],
            order: None,
            certificate: None,
            advice: None,
            former: None,
            host: HOST,
            is_behind_front: false,
            route_facts: RouteFacts { ready_tasks: 2, ..RouteFacts::default() },
        };
        swarm.certify(Source::Acme, 80);
        change(&mut swarm);
        let judge = Judge::new(Facts {
            now: Timestamp(NOW_MS),
            settings: swarm.settings,
            settings_version: Revision(7),
            settings_written_at: Timestamp(NOW_MS - swarm.settings_age_ms),
            entry_nodes: swarm.nodes.iter().collect(),
            reports: swarm.reports.into_iter().map(|it| (it.node, it)).collect(),
            orders: swarm.order.into_iter().map(|it| (it.host.clone(), it)).collect(),
            certificates: swarm.certificate.into_iter().collect(),
            has_dns_provider: false,
            pauses: Default::default(),
            front_hosts: Default::default(),
            former_certificates: swarm.former.into_iter().collect(),
            advice: swarm.advice.into_iter().map(|it| (it.host.clone(), it)).collect(),
        });
        let mut service = Service::default();
        "web".clone_into(&mut service.spec.annotations.name);
        let route = HttpRoute {
            host: swarm.host.to_owned(),
            auth_secret: Some("users".to_owned()),
            is_behind_front: swarm.is_behind_front,
            ..HttpRoute::default()
        };
        service.spec.mode = ServiceMode::Replicated { replicas: 2 };
        let mut status = judge.route(&service, &route, swarm.route_facts);
        status.visit = visits::of(&judge, &service, &status, Some(ROUND));
        (judge.status.clone(), status)
    }

    /// With a lifetime of 90 days.
    fn certify(&mut self, source: Source, days_left: u64) {
        let not_after = Timestamp(NOW_MS + days_left * DAY_MS);
        let name = HOST.to_owned();
        let hosts = vec![HOST.to_owned()];
        let not_before = Timestamp(not_after.0 - 90 * DAY_MS);
        self.certificate = Some(Certificate { name, hosts, source, not_before, not_after, ..Certificate::default() });
    }

    fn trust(&mut self, network: &str) {
        self.settings.get_or_insert_default().trusted_proxies.push(network.parse().expect("a network"));
    }

    fn fail_order(&mut self, cause: OrderCause) {
        let failure = Some(OrderFailure { cause, detail: "so it said".to_owned(), at: Timestamp(NOW_MS) });
        self.order = Some(Order {
            host: HOST.to_owned(),
            failure,
            retry_at: Some(Timestamp(NOW_MS + 600_000)),
            ..Order::default()
        });
    }

    fn fail_backend(&mut self, nodes: usize, port: u16, fault: BackendFault) {
        for report in &mut self.reports[..nodes] {
            report.backend_faults = vec![(Service::default().id, port, fault)];
        }
    }

    fn float(&mut self, states: [FloatingState; 2]) {
        let floating_ip = Some(FloatingIp { address: [10, 0, 0, 9].into(), hook: None });
        self.settings = Some(HttpsSettings { floating_ip, ..self.settings.clone().unwrap_or_default() });
        for (report, state) in self.reports.iter_mut().zip(states) {
            report.floating = Some(state);
        }
    }
}

fn fault(cause: EntryCause) -> EntryFault {
    EntryFault { cause, detail: "nginx holds port 80".to_owned() }
}

/// `expected` is the severity and the state of the route, and `words` are a part of what it says.
#[track_caller]
fn check(expected: &str, words: &str, change: impl FnOnce(&mut Swarm)) {
    let problems = Swarm::judge(change).1.problems;
    let found = problems.first().map(|it| format!("{:?} ", it.severity)).unwrap_or_default() + &state(&problems);
    let sentence = problems.first().map(Problem::sentence).unwrap_or_default();
    assert!(found == expected && sentence.contains(words) && problems.len() <= 2, "{found}: {problems:#?}");
}

#[test]
fn each_reason_for_a_missing_certificate_is_told_apart() {
    for (cause, expected, words) in [
        (OrderCause::NoAddress, "no_address", "points to the public address that forwards"),
        (OrderCause::PointsElsewhere, "points_elsewhere", "another server (so it said)"),
        (OrderCause::PortClosed, "port_80_closed", "open TCP ports 80"),
        (OrderCause::BadRedirect, "bad_redirect", "/.well-known/acme-challenge/"),
        (OrderCause::RateLimited, "rate_limited", "the next attempt is at 1972-09-27T00:10:00Z, in 10m"),
        (OrderCause::NameRefused, "name_refused", "CAA"),
        (OrderCause::AuthorityUnreachable, "authority_unreachable", "--acme-ca"),
        (OrderCause::AccountRefused, "account_refused", "--email"),
        (OrderCause::BindingNeeded, "binding_needed", "--eab-kid"),
        (OrderCause::DnsBroken, "dns_broken", "DNSSEC"),
        (OrderCause::RegionsBlocked, "regions_blocked", "all countries"),
        (OrderCause::NamePaused, "name_paused", "open the authority's link"),
        (OrderCause::AuthorityDown, "authority_down", "wait"),
        (OrderCause::Other, "order_failed", "so it said"),
    ] {
        check(&format!("Error {expected}"), words, |it| {
            it.certificate = None;
            it.fail_order(cause);
        });
    }
    check("Pending certificate_pending", "is being ordered", |it| it.certificate = None);
    check("Error wildcard_uncovered", "skep cert add", |it| it.host = "*.example.com");
    check("Warning no_email", "is not renewed", |it| it.settings = Some(HttpsSettings::default()));
    check("Error no_email", "--email", |it| {
        it.certificate = None;
        it.settings = Some(HttpsSettings::default());
    });
    check("Pending certificate_pending", "is being made", |it| {
        it.host = "*.a.lan";
        it.settings = Some(HttpsSettings::default());
    });
}

#[test]
fn a_certificate_is_a_problem_near_its_end_or_after_a_failed_renewal() {
    for (source, days_left, is_failing, expected, words) in [
        (Source::Acme, 80, true, "Warning port_80_closed", "is not renewed"),
        (Source::Acme, 29, false, "ready", ""),
        (Source::Acme, 29, true, "Warning port_80_closed", "expires in 29d, and is not renewed"),
        (Source::Acme, 14, false, "Warning not_renewed", "overdue"),
        (Source::Acme, 0, true, "Error port_80_closed", "expired at"),
        (Source::Own, 22, true, "ready", ""),
        (Source::Own, 20, false, "Warning expires_soon", "skep does not renew it"),
        (Source::Own, 0, false, "Error certificate_invalid", "expired at"),
        (Source::Own, 91, false, "Error certificate_invalid", "not valid before"),
    ] {
        check(expected, words, |it| {
            it.certify(source, days_left);
            if is_failing {
                it.fail_order(OrderCause::PortClosed);
            }
        });
    }
    check("Error certificate_refused", "on n2", |it| {
        it.reports[1].refused_certificates = [(HOST.into(), String::new())].into()
    });
}

#[test]
fn a_recalled_certificate_and_a_silent_authority_are_reported() {
    let advise = |swarm: &mut Swarm, advice: RenewalAdvice| {
        let certificate = swarm.certificate.as_mut().expect("a certificate");
        certificate.acme_url = Some(String::new());
        swarm.advice = Some(RenewalAdvice { host: HOST.to_owned(), not_after: certificate.not_after, ..advice });
    };
    check("Warning port_80_closed", "may be revoked", |it| {
        advise(it, RenewalAdvice { renew_at: Some(Timestamp(NOW_MS)), ..RenewalAdvice::default() });
        it.fail_order(OrderCause::PortClosed);
    });
    check("Warning no_renewal_info", "would not notice a revocation (status 404)", |it| {
        let failure = OrderFailure { cause: OrderCause::Other, detail: "status 404".to_owned(), at: Timestamp(0) };
        advise(it, RenewalAdvice { failure: Some(failure), ..RenewalAdvice::default() });
    });
}

#[test]
fn a_failed_early_renewal_of_a_wildcard_is_a_problem_of_the_hosts_under_it() {
    check("Warning rate_limited", "is not renewed", |it| {
        it.fail_order(OrderCause::RateLimited);
        it.order.as_mut().expect("an order").host = "*.example.com".to_owned();
        it.certificate.as_mut().expect("a certificate").hosts = vec!["*.example.com".to_owned()];
    });
}

#[test]
fn a_staging_certificate_is_an_error_if_it_has_replaced_one_that_would_work() {
    for (has_former, expected) in [(false, "Warning staging_certificate"), (true, "Error staging_certificate")] {
        check(expected, "browsers refuse it", |it| {
            if has_former {
                it.former = it.certificate.clone();
            }
            let url = "https://acme-staging-v02.api.letsencrypt.org/directory";
            it.certificate.as_mut().expect("a certificate").acme_url = Some(url.to_owned());
        });
    }
}

#[test]
fn each_fault_of_a_backend_is_told_apart() {
    check("Error no_ready_task", "503", |it| it.route_facts.ready_tasks = 0);
    let await_backend = |it: &mut EntryReport| it.unproven_backends = vec![(Service::default().id, 80)];
    check("Pending backend_pending", "on port 80 yet", |it| {
        for report in &mut it.reports {
            await_backend(report);
        }
    });
    check("ready", "", |it| await_backend(&mut it.reports[0]));
    check("Error wrong_port", "refuse connections to port 80", |it| it.fail_backend(1, 80, BackendFault::Refused));
    check("Error wrong_scheme", "do not answer in http", |it| it.fail_backend(1, 80, BackendFault::BadResponse));
    check("Warning backend_unreachable", "entry node n1", |it| it.fail_backend(1, 80, BackendFault::Unreachable));
    check("Error backend_unreachable", "firewalls", |it| it.fail_backend(2, 80, BackendFault::Unreachable));
    check("Error nobody_admitted", "secret users", |it| it.route_facts.lacks_secret = true);
    check("Warning costly_hash", "bcrypt", |it| it.route_facts.has_costly_hash = true);
    check("ready", "", |it| it.fail_backend(2, 81, BackendFault::Refused));
}

#[test]
fn a_wrong_scheme_of_another_route_leaves_a_working_route_ready() {
    let fail = |swarm: &mut Swarm, working: Scheme| {
        swarm.fail_backend(2, 80, BackendFault::BadResponse);
        swarm.route_facts.is_unanswered = true;
        for report in &mut swarm.reports {
            report.working_schemes = vec![(Service::default().id, 80, working)];
        }
    };
    check("ready", "", |it| fail(it, Scheme::Http));
    check("Error wrong_scheme", "do not answer in http", |it| fail(it, Scheme::Https));
}

#[test]
fn a_route_that_hangs_or_gives_errors_is_down_unless_another_node_knows_better() {
    let fail = |swarm: &mut Swarm, fault: RouteFault, probes: Option<Probes>| {
        swarm.reports[0].failing_routes = vec![(Service::default().id, HOST.to_owned(), fault)];
        swarm.reports[1].probes = probes;
    };
    check("Error backend_silent", "do not answer", |it| fail(it, RouteFault::Silent, None));
    check("Warning backend_silent", "node n1", |it| fail(it, RouteFault::Silent, Some(Probes::new())));
    check("Error backend_silent", "do not answer", |it| {
        fail(it, RouteFault::Silent, Some(Probes::new()));
        it.reports[0].floating = Some(FloatingState::Holding { hook_error: None });
    });
    check("Error server_errors", "5xx", |it| fail(it, RouteFault::ServerErrors, Some(Probes::new())));
    for (fault, expected) in [
        (RouteFault::NeverWorked, "ready"),
        (RouteFault::NotFound, "Error page_gone"),
        (RouteFault::Loop, "Error endless_redirects"),
        (RouteFault::ServerErrors, "Error server_errors"),
        (RouteFault::VisitorErrors, "Error server_errors"),
    ] {
        check(expected, "", |it| {
            fail(it, fault, None);
            it.reports[1].excused_routes = vec![HOST.to_owned()];
        });
    }
    check("Pending backend_pending", "yet", |it| {
        fail(it, RouteFault::ServerErrors, None);
        it.route_facts.is_unanswered = true;
    });
}

#[test]
fn an_entry_node_that_is_old_or_cut_off_fails_no_visit() {
    fn report(swarm: &mut Swarm, index: usize, outcome: Option<VisitOutcome>) {
        swarm.reports[index].level = Some(OLDEST_LEVEL);
        swarm.reports[index].visits.insert(HOST.to_owned(), RoundVisit { round: ROUND, outcome });
    }
    fn cut_off(swarm: &mut Swarm, index: usize) {
        report(swarm, index, Some(VisitOutcome::Closed));
        swarm.reports[index].backend_faults = vec![(Service::default().id, 80, BackendFault::Unreachable)];
    }
    // The first node is cut off, and the second is old until it reports. The result is "is fresh" and "is good".
    let judge = |change: fn(&mut Swarm)| {
        let (_, route) = Swarm::judge(|swarm| {
            cut_off(swarm, 0);
            change(swarm);
        });
        route.visit.map(|visit| (visit.is_fresh, visit.failure.is_none()))
    };
    assert_eq!(judge(|_| {}), None);
    assert_eq!(judge(|it| report(it, 1, None)), Some((false, true)));
    assert_eq!(judge(|it| report(it, 1, Some(VisitOutcome::NotFound))), Some((true, true)));
    assert_eq!(judge(|it| cut_off(it, 1)), Some((true, false)));
    assert_eq!(judge(|it| it.route_facts.ready_tasks = 0), Some((true, false)));
}

#[test]
fn a_route_fails_only_with_its_last_entry_node() {
    check("Error https_off", "skep https enable", |it| {
        it.settings = None;
        it.certificate = None;
    });
    check("Error no_entry_node", "no node matches", |it| it.nodes.clear());
    type Change = fn(&mut Swarm);
    let changes: [(&str, &str, Change); 4] = [
        ("node_down", "n1 is down", |it| it.nodes[0].status.state = NodeState::Down),
        ("no_executors", "runs no executors", |it| it.nodes[0].description.update_facts(|it| it.executors.clear())),
        ("port_in_use", "nginx holds port 80", |it| it.reports[0].fault = Some(fault(EntryCause::PortInUse))),
        ("program_missing", "apt-get install haproxy", |it| {
            it.reports[0].fault = Some(fault(EntryCause::ProgramMissing))
        }),
    ];
    for (state, words, change) in changes {
        check(&format!("Warning {state}"), words, change);
        check(&format!("Error {state}"), words, |it| {
            it.nodes.truncate(1);
            change(it);
        });
    }
}

#[test]
fn a_report_from_before_the_settings_does_not_count() {
    let outdate = |swarm: &mut Swarm, age_ms, fault: Option<EntryFault>| {
        swarm.nodes.truncate(1);
        swarm.settings_age_ms = age_ms;
        swarm.reports[0].applied = Revision(6);
        swarm.reports[0].fault = fault;
    };
    check("Pending no_report", "n1", |it| outdate(it, 0, None));
    check("Pending no_report", "n1", |it| outdate(it, 0, Some(fault(EntryCause::PortInUse))));
    check("Error no_report", "skep doctor", |it| outdate(it, 60_000, None));
    check("Error no_shim", "skep doctor", |it| outdate(it, 60_000, Some(fault(EntryCause::NoShim))));
}

#[test]
fn exactly_one_node_must_hold_the_floating_address() {
    use FloatingState::{Failed, Holding, Standby};
    let holding = || Holding { hook_error: None };
    check("ready", "", |it| it.float([holding(), Standby]));
    check("Error floating_ip_unheld", "10.0.0.9", |it| it.float([Standby, Standby]));
    check("Error floating_ip_split", "n1, n2", |it| it.float([holding(), holding()]));
    check("Error hook_failed", "exit code 3", |it| {
        it.float([Holding { hook_error: Some("exit code 3".into()) }, Standby])
    });
    check("Warning program_missing", "install keepalived", |it| {
        it.float([holding(), Failed(fault(EntryCause::ProgramMissing))])
    });
    check("Warning node_down", "n1", |it| {
        it.float([holding(), holding()]);
        it.nodes[0].status.state = NodeState::Down;
    });
}

#[test]
fn a_node_shows_its_public_addresses_first_and_its_warnings_spare_the_routes() {
    let (status, route) = Swarm::judge(|it| {
        let links = ["10.0.0.1/24", "172.17.0.1/16", "203.0.113.5/24"].map(|it| it.parse().expect("an address"));
        it.nodes[0].description.update_facts(|facts| facts.link_addresses = links.to_vec());
        it.reports[0].has_lossy_reloads = true;
        it.nodes[1].spec.availability = Availability::Drain;
    });
    assert_eq!(status.entry_nodes[0].addresses, ["203.0.113.5", "10.0.0.1"]);
    assert_eq!(status.entry_nodes[0].shown_addresses(), "203.0.113.5");
    assert_eq!(status.entry_nodes[1].shown_addresses(), "10.0.0.2 (private)");
    assert_eq!(status.dns_target(), "the entry nodes (203.0.113.5)");
    assert_eq!(
        status.entry_nodes.iter().map(|it| state(&it.problems)).collect::<Vec<_>>(),
        ["lossy_reloads", "node_leaving"]
    );
    assert_eq!(route.problems, []);
    assert_eq!(serde_json::from_value::<RouteStatus>(serde_json::json!(route)).ok(), Some(route));
}

#[test]
fn a_route_behind_a_front_needs_a_trusted_proxy_and_no_certificate() {
    let behind_front = |swarm: &mut Swarm| {
        swarm.is_behind_front = true;
        for report in &mut swarm.reports {
            report.level = Some(6);
        }
        swarm.certificate = None;
    };
    check("Error no_trusted_proxy", "--trusted-proxy CIDR", behind_front);
    check("ready", "", |swarm| {
        behind_front(swarm);
        swarm.trust("10.0.0.9");
    });
    for (source, hint) in [(Source::Acme, "skep cert rm"), (Source::Own, "replace it")] {
        check("Warning expires_soon", hint, |swarm| {
            behind_front(swarm);
            swarm.trust("10.0.0.9");
            swarm.certify(source, 20);
        });
    }
}

#[test]
fn a_loop_is_a_warning_with_a_caution_until_its_proxy_is_trusted() {
    let report_loop = |swarm: &mut Swarm| {
        let address = Some([203, 0, 113, 7].into());
        let proxy = StuckProxy { host: HOST.to_owned(), address, is_behind_front: false, claims_https: true };
        swarm.reports[1].stuck_proxies = vec![proxy];
    };
    let advice = "203.0.113.7 is your own proxy; then run `skep https enable --trusted-proxy-add 203.0.113.7`";
    check("Warning redirect_loop", advice, report_loop);
    check("ready", "", |swarm| {
        report_loop(swarm);
        swarm.trust("203.0.113.0/24");
    });
}

#[test]
fn a_default_certificate_that_does_not_exist_is_warned_of() {
    for (host, expected) in [(HOST, "ready"), ("self-signed", "ready"), ("b.test", "Warning no_default_certificate")] {
        check(expected, "", |swarm| swarm.settings.get_or_insert_default().default_certificate = Some(host.to_owned()));
    }
}

#[test]
fn a_route_is_found_in_the_lists_of_a_report_whatever_their_order() {
    let (_, route) = Swarm::judge(|swarm| {
        for report in &mut swarm.reports {
            report.unchecked_routes = [HOST, "b.test", "a.test"].map(str::to_owned).into();
        }
    });
    assert!(route.is_unchecked);

    let service = Service { id: skep_base::types::ObjectId(3), ..Service::default() };
    let other = skep_base::types::ObjectId(1);
    let mut report = EntryReport {
        backend_faults: vec![
            (service.id, 81, BackendFault::Refused),
            (service.id, 80, BackendFault::Unreachable),
            (other, 82, BackendFault::BadResponse),
        ],
        failing_routes: vec![
            (service.id, "b.test".to_owned(), RouteFault::NeverWorked),
            (other, "a.test".to_owned(), RouteFault::NeverWorked),
        ],
        ..EntryReport::default()
    };
    sort_lists(&mut report);
    let faults = [80, 81, 82].map(|port| backend_fault(&report, &service, port));
    assert_eq!(faults, [Some(BackendFault::Unreachable), Some(BackendFault::Refused), None]);
    let failures = ["a.test", "b.test"].map(|address| route_fault(&report, &service, address));
    assert_eq!(failures, [None, Some(RouteFault::NeverWorked)]);
}

use super::VisitOutcome::{Closed, Loop, NotFound, Silent, Stalled};
use super::*;
use skep_base::types::workload::https::route::ProbePath;

const PAGE: VisitOutcome = VisitOutcome::Page(200);
const ERROR: VisitOutcome = VisitOutcome::ServerError(500);
const ERRORS: Option<RouteFault> = Some(RouteFault::ServerErrors);
const VISITOR_ERRORS: Option<RouteFault> = Some(RouteFault::VisitorErrors);
const SILENT: Option<RouteFault> = Some(RouteFault::Silent);

#[derive(Default)]
struct Node {
    outages: Outages,
    sites: Vec<Site>,
    now_ms: u64,
    visits: usize,
}

impl Node {
    fn with(sites: Vec<Site>) -> Self {
        let mut node = Self::default();
        node.deploy(sites);
        node
    }

    fn deploy(&mut self, sites: Vec<Site>) {
        let answering: BTreeSet<Server> = sites.iter().flat_map(|site| site.servers.clone()).collect();
        self.outages.follow(&sites, &answering, self.now_ms);
        self.sites = sites;
    }

    /// Lets time pass, and returns the fault. In each second the first server gets all `requests`: a method, a path and a status.
    fn run(
        &mut self,
        seconds: u64,
        outcome: impl Fn(u16) -> VisitOutcome,
        requests: &[(&str, &str, u16)],
    ) -> Option<RouteFault> {
        let site = &self.sites[0];
        for _ in 0..seconds {
            self.now_ms += 1000;
            for (key, visit) in self.outages.due(&BTreeSet::new(), self.now_ms) {
                self.outages.on_visited(&key, &visit, outcome(key.server.address.port()), self.now_ms);
                self.visits += 1;
            }
            for &(method, path, status) in requests {
                let sample = Sample::new(site.servers[0].task, method, path, status);
                self.outages.on_samples(&site.route.host, &[sample], self.now_ms);
            }
        }
        self.outages.failing(self.now_ms).first().map(|(_, _, fault)| *fault)
    }
}

fn site(number: u16, ports: &[u16]) -> Site {
    let server = |&port: &u16| Server { task: ObjectId(port.into()), address: ([10, 0, 0, 1], port).into() };
    let mut site =
        Site { service: ObjectId(number.into()), servers: ports.iter().map(server).collect(), ..Site::default() };
    site.route.host = format!("site-{number}.test");
    site
}

#[test]
fn an_idle_route_fails_with_its_last_server_and_recovers_without_visitors() {
    for (outcome, fault) in [(ERROR, ERRORS), (Silent, SILENT), (Stalled, SILENT), (Closed, ERRORS)] {
        let mut node = Node::with(vec![site(0, &[1, 2, 3])]);
        assert_eq!(node.run(60, |_| PAGE, &[]), None);
        assert_eq!(node.run(12, |_| outcome, &[]), fault);
        assert_eq!(node.run(7, |_| PAGE, &[]), None);
        assert_eq!(node.run(60, |port| if port == 2 { PAGE } else { outcome }, &[]), None);
    }
}

#[test]
fn a_short_fault_ends_at_once_and_a_lasting_one_gets_only_the_regular_visits() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(7, |_| PAGE, &[]);
    assert_eq!(node.run(3, |_| ERROR, &[]), ERRORS);
    assert_eq!(node.run(1, |_| PAGE, &[]), None);

    node.run(20, |_| ERROR, &[]);
    node.visits = 0;
    assert_eq!(node.run(70, |_| ERROR, &[]), ERRORS);
    assert_eq!(node.visits, 10);
}

#[test]
fn a_server_that_hangs_and_then_takes_no_connections_fails_until_the_probes_can_report_it() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(60, |_| PAGE, &[]);
    assert_eq!(node.run(7, |_| Silent, &[]), SILENT);
    let visits = node.visits;
    while node.visits == visits {
        assert_eq!(node.run(1, |_| Closed, &[]), SILENT);
    }

    // The probes find that the server takes no connections, so it gets no more visits.
    node.outages.follow(&node.sites, &BTreeSet::new(), node.now_ms);
    assert_eq!(node.run(9, |_| Closed, &[]), SILENT);
    assert_eq!(node.run(1, |_| Closed, &[]), None);
}

#[test]
fn the_fault_of_a_task_ends_when_it_leaves_the_route() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(60, |_| PAGE, &[]);
    assert_eq!(node.run(7, |_| Silent, &[]), SILENT);
    // Its successor has not answered a probe yet.
    node.outages.follow(&[site(0, &[2])], &BTreeSet::new(), node.now_ms);
    assert_eq!(node.run(1, |_| PAGE, &[]), None);
}

#[test]
fn a_crawler_and_one_broken_page_are_no_outage() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(1, |_| PAGE, &[("GET", "/", 200), ("GET", "/cart", 200)]);
    assert_eq!(node.run(60, |_| PAGE, &[("GET", "/broken", 500), ("TRACK", "/", 500)]), None);
    assert_eq!(node.run(60, |_| PAGE, &[("GET", "/", 200), ("GET", "/cart", 500)]), None);
}

#[test]
fn files_and_unknown_paths_do_not_hide_an_application_that_fails() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(10, |_| PAGE, &[("GET", "/post", 200)]);
    let requests = [("GET", "/style.css", 200), ("GET", "/nothing", 404), ("GET", "/wp-admin", 301)];
    assert_eq!(node.run(10, |_| ERROR, &requests), ERRORS);
}

#[test]
fn a_root_that_redirects_to_a_page_that_fails_is_an_outage() {
    let mut node = Node::with(vec![site(0, &[1])]);
    let requests = |status| [("GET", "/", 302), ("GET", "/login", status), ("GET", "/style.css", 200)];
    node.run(1, |_| PAGE, &requests(200));
    assert_eq!(node.run(10, |_| PAGE, &requests(500)), VISITOR_ERRORS);
}

#[test]
fn a_broken_feed_that_is_polled_on_a_quiet_site_is_no_outage() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(1, |_| PAGE, &[("GET", "/", 200), ("GET", "/feed", 200)]);
    for _ in 0..20 {
        node.run(300, |_| PAGE, &[]);
        assert_eq!(node.run(1, |_| PAGE, &[("GET", "/feed", 500)]), None);
    }
}

#[test]
fn a_page_that_needs_no_database_hides_no_outage_even_after_a_reboot() {
    let crawled = ("GET", "/wp-content/", 200);
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(10, |_| PAGE, &[]);
    assert_eq!(node.run(60, |_| ERROR, &[crawled]), ERRORS);
    let mut rebooted = Node::with(vec![site(0, &[1])]);
    assert_eq!(rebooted.run(60, |_| ERROR, &[crawled, ("GET", "/", 500)]), Some(RouteFault::NeverWorked));
}

#[test]
fn the_errors_of_visitors_end_with_those_of_the_probed_path() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(1, |_| PAGE, &[("GET", "/", 200)]);
    assert_eq!(node.run(20, |_| ERROR, &[("GET", "/", 500)]), VISITOR_ERRORS);
    assert_eq!(node.run(7, |_| PAGE, &[]), None);
}

#[test]
fn an_api_is_judged_by_the_requests_that_used_to_work_whatever_its_root_does() {
    for root in [PAGE, ERROR, Closed, Stalled] {
        let mut node = Node::with(vec![site(0, &[1])]);
        assert_eq!(node.run(20, |_| root, &[("POST", "/orders", 201)]), None);
        assert_eq!(node.run(3600, |_| root, &[]), None);
        assert_eq!(node.run(10, |_| root, &[("POST", "/orders", 500)]), VISITOR_ERRORS);
        assert_eq!(node.run(15, |_| root, &[]), None);
    }
}

#[test]
fn visitors_do_not_excuse_the_path_that_the_user_has_named() {
    let mut node = Node::with(vec![Site { probe: ProbePath::Named("/up".to_owned()), ..site(0, &[1]) }]);
    assert_eq!(node.run(5, |_| ERROR, &[("GET", "/", 200)]), ERRORS);
}

#[test]
fn a_new_version_is_judged_by_its_own_first_visit() {
    let mut node = Node::with(vec![site(0, &[1, 2])]);
    assert_eq!(node.run(1, |port| if port == 1 { PAGE } else { ERROR }, &[("GET", "/", 200)]), None);
    node.deploy(vec![site(0, &[2])]);
    assert_eq!(node.outages.failing(node.now_ms).len(), 1);
    node.run(20, |_| ERROR, &[("GET", "/", 500)]);
    node.deploy(vec![site(0, &[2, 3])]);
    assert!(node.outages.failing(node.now_ms).is_empty());
    assert_eq!(node.outages.unchecked(node.now_ms), ["site-0.test"]);
}

#[test]
fn a_thousand_routes_bound_the_visits_and_the_report() {
    let mut node = Node::with((0..1000).map(|number| site(number, &[number])).collect());
    node.run(100, |_| PAGE, &[]);
    assert_eq!(node.visits, 2000);
    assert_eq!(node.run(150, |_| ERROR, &[]), ERRORS);
    assert!(serde_json::json!(node.outages.failing(node.now_ms)).to_string().len() <= MAX_FAILING_BYTES);
}

#[test]
fn servers_that_hang_leave_room_for_the_visit_of_a_new_one() {
    let sites = |count: u16| (0..count).map(|number| site(number, &[number])).collect::<Vec<_>>();
    let mut node = Node::with(sites(100));
    node.run(2, |_| PAGE, &[]);
    let hanging: BTreeSet<VisitKey> =
        node.outages.due(&BTreeSet::new(), 60_000).into_iter().map(|(key, _)| key).collect();
    node.deploy(sites(101));
    let due: Vec<String> = node.outages.due(&hanging, 60_000).into_iter().map(|(key, _)| key.address).collect();
    assert_eq!(due, ["site-100.test"]);
}

#[test]
fn a_loop_or_404_is_a_fault_only_where_there_was_a_page() {
    for (outcome, fault) in [(NotFound, RouteFault::NotFound), (Loop(302), RouteFault::Loop)] {
        let mut node = Node::with(vec![site(0, &[1, 2])]);
        assert_eq!(node.run(60, |_| outcome, &[]), None);
        node.run(10, |_| PAGE, &[]);
        assert_eq!(node.run(12, |_| outcome, &[]), Some(fault));
        node.deploy(in_round(1, &[3]));
        assert_eq!(node.run(5, |_| outcome, &[]), Some(fault), "a deploy that repairs nothing");
        assert_eq!(node.run(1, |_| PAGE, &[]), None);
    }
}

fn in_round(round: u64, ports: &[u16]) -> Vec<Site> {
    vec![Site { visit_round: Some(round), ..site(0, ports) }]
}

#[test]
fn a_deploy_may_remove_the_page() {
    let outcome = |port| if port == 1 { PAGE } else { NotFound };
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(10, outcome, &[]);
    node.deploy(in_round(1, &[1, 2]));
    node.run(10, outcome, &[]);
    node.deploy(vec![site(0, &[2])]);
    assert_eq!(node.run(60, outcome, &[]), None);
}

#[test]
fn a_path_that_fails_with_each_new_id_is_an_outage_if_it_has_worked_with_another() {
    let mut node = Node::with(vec![site(0, &[1])]);
    node.run(1, |_| PAGE, &[("GET", "/order/1", 200)]);
    for (folder, fault) in [("archive", None), ("order", VISITOR_ERRORS)] {
        for id in 2..12 {
            node.run(1, |_| PAGE, &[("GET", format!("/{folder}/{id}").as_str(), 500)]);
        }
        assert_eq!(node.run(1, |_| PAGE, &[]), fault);
    }
}

#[test]
fn a_round_reports_only_visits_that_have_begun_in_it_and_each_change_at_once() {
    let reported = |node: &Node| node.outages.rounds().0["site-0.test"].outcome;
    let mut node = Node::with(in_round(1, &[1]));
    let (key, visit) = node.outages.due(&BTreeSet::new(), 0).remove(0);
    node.deploy(in_round(2, &[1]));
    assert_eq!(node.outages.due(&[key.clone()].into(), 0).len(), 1);
    node.outages.on_visited(&key, &visit, PAGE, 0);
    assert_eq!(reported(&node), None);
    for outcome in [PAGE, ERROR, NotFound] {
        node.run(1, |_| outcome, &[]);
        node.outages.on_visited(&key, &visit, Silent, node.now_ms);
        assert_eq!(reported(&node), Some(outcome));
    }
    node.deploy(vec![site(0, &[1])]);
    assert!(node.outages.rounds().0.is_empty());
}

#[test]
fn a_new_server_gets_no_visitors_until_it_works_or_the_old_one_fails_too() {
    let has_lasted = |node: &Node| node.outages.withheld_tasks().get(&ObjectId(2)).map(|task| task.has_lasted);
    for later in [PAGE, ERROR] {
        let mut node = Node::with(vec![site(0, &[1])]);
        node.run(60, |_| PAGE, &[]);
        node.deploy(vec![site(0, &[1, 2])]);
        for (seconds, expected) in [(0, false), (29, false), (1, true)] {
            assert_eq!(node.run(seconds, |port| if port == 1 { PAGE } else { ERROR }, &[]), None);
            assert_eq!(has_lasted(&node), Some(expected));
        }
        node.run(20, |_| later, &[]);
        assert!(node.outages.withheld_servers().is_empty());
    }
}

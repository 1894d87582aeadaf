use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};

use super::access::Audience::{self, Anonymous, User};
use super::cache::{Cache, Document};
use super::documents::FILES;
use super::ring::with_names;
use super::routes::{Rates, rates};
use super::{glance, judgement, public, stack};
use skep_base::types::alert::Subject;
use skep_base::types::api::MemberReport;
use skep_base::types::event::{Event, Kind};
use skep_base::types::finding::{Cause, Finding, Judgement, Site, SiteState};
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, Problem, ProblemKind};
use skep_base::types::workload::https::entry::{RouteTraffic, Traffic};
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::revision::{DeployOutcome, StackHistory, StackRevision};
use skep_base::types::{MemberRole, NodeId, RaftId, Timestamp};

fn document(number: u8) -> Document {
    Document { status: 200, body: vec![number].into() }
}

#[test]
fn any_number_of_browsers_share_one_document() {
    let mut made = 0;
    let cache = Cache::new(
        |_| Duration::from_secs(3600),
        move || {
            made += 1;
            document(made)
        },
    );
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(cache.get(), document(1)));
        }
    });
}

#[test]
fn a_slow_document_holds_up_only_the_browser_that_asked_first() {
    let (began, has_begun) = mpsc::channel();
    let (finish, next) = mpsc::channel();
    let cache = Cache::new(
        |_| Duration::ZERO,
        move || {
            began.send(()).unwrap();
            document(next.recv().unwrap())
        },
    );
    finish.send(1).unwrap();
    assert_eq!((cache.get(), has_begun.recv()), (document(1), Ok(())));
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(cache.get(), document(2)));
        has_begun.recv().unwrap();
        assert_eq!(cache.get(), document(1));
        finish.send(2).unwrap();
    });
}

#[test]
fn events_name_managers_instead_of_their_ids() {
    let members = [1_u8, 12].map(|number| MemberReport {
        node_id: NodeId(number.into()),
        raft_id: RaftId(number.into()),
        name: format!("m{number}"),
        addr: String::new(),
        role: MemberRole::Voter,
        leader: false,
        reachable: true,
        matched: None,
        rtt_us: None,
    });
    assert_eq!(with_names("follows member 12 in term 1", &members), "follows m12 in term 1");
    assert_eq!(with_names(&format!("no connection with node {}", NodeId(1)), &members), "no connection with m1");
    assert_eq!(with_names("follows member 3 in term 1", &members), "follows member 3 in term 1");
}

#[test]
fn rates_sum_the_entry_nodes_and_survive_a_new_shim_and_a_new_node() {
    let node = |number, fast: u64, failed: u64| {
        let mut traffic = RouteTraffic { responses: [0, fast, 0, 0, failed], ..RouteTraffic::default() };
        traffic.latency[0] = fast;
        traffic.latency[5] = failed;
        traffic.latency_sum_ms = fast + 91 * failed;
        (NodeId(number), Traffic::from([("a.lan".to_owned(), traffic)]))
    };
    let before = [node(1, 100, 0), node(2, 500, 9)].into();
    let now = [node(1, 110, 2), node(2, 8, 0), node(3, 9000, 0)].into();
    let check = |address| rates(address, &before, &now, Duration::from_secs(2));
    assert_eq!(check("a.lan"), Rates { requests: 10.0, errors: 1.0, mean_ms: Some(10.0), p95_ms: Some(100) });
    assert_eq!(check("b.lan"), Rates { requests: 0.0, errors: 0.0, mean_ms: None, p95_ms: None });
}

#[test]
fn a_visitor_gets_no_detail_of_a_finding_and_no_path_or_error_of_a_backup() {
    let crash = Finding { detail: "hidden".to_owned(), ..finding(Cause::CrashLoop, "web fails", "") };
    let problem = Problem { kind: ProblemKind::Failed, cause: None, text: "hidden".to_owned(), hint: None };
    let name = "/srv/hidden".to_owned();
    let services = ["db".to_owned()].into();
    let failed = PartStatus { name, services, problems: vec![problem], ..PartStatus::default() };
    let parts = vec![PartStatus { name: "swarm".to_owned(), ..PartStatus::default() }, failed];
    let status = BackupStatus { settings: Some(Default::default()), parts, ..Default::default() };
    let own = &glance::backups(&status, User)["rows"][0];
    assert_eq!([&own["name"], &own["text"]], ["/srv/hidden", "hidden"]);
    let backups = glance::backups(&status, Anonymous);
    assert_eq!(
        backups["rows"][0],
        json!({ "name": "a directory of db", "age_ms": null, "trial": null, "trial_age_ms": null, "problem": "failed" })
    );
    let shown = format!("{backups} {}", judged(Anonymous, &[], vec![crash]));
    assert!(shown.contains("web fails") && !shown.contains("hidden"), "{shown}");
}

/// Returns the document for these findings, and for sites of the service `web` in the stack `shop`.
fn judged(audience: Audience, states: &[SiteState], findings: Vec<Finding>) -> Value {
    let site = Site { service: "web".to_owned(), stack: Some("shop".to_owned()), ..Site::default() };
    let sites = states.iter().map(|state| Site { state: *state, ..site.clone() }).collect();
    judgement::document(&Judgement { findings, sites, ..Judgement::default() }, audience, 0, Duration::ZERO)
}

fn finding(cause: Cause, summary: &str, hint: &str) -> Finding {
    Finding::new(cause, Subject::default(), summary.to_owned(), hint.to_owned())
}

#[test]
fn the_headline_is_green_only_without_a_finding_and_a_site_in_doubt() {
    use SiteState::{Degraded, Down, Off, Starting, Unknown, Up};
    let check = |states: &[SiteState], causes: &[Cause]| {
        let shown = judged(Anonymous, states, causes.iter().map(|cause| finding(*cause, "", "")).collect());
        format!("{}: {}", shown["tone"].as_str().unwrap(), shown["headline"].as_str().unwrap())
    };
    assert_eq!(check(&[], &[]), "up: No findings");
    assert_eq!(check(&[Off, Up], &[]), "up: Sites: 1 off, 1 up");
    assert_eq!(check(&[Down, Down, Down, Up, Up], &[Cause::RolledBack]), "down: Sites: 3 down, 2 up");
    assert_eq!(check(&[Down], &[]), "down: Sites: 1 down");
    assert_eq!(check(&[Degraded, Up], &[Cause::EntryFault]), "degraded: Sites: 1 degraded, 1 up");
    assert_eq!(check(&[Degraded], &[Cause::NoRoom, Cause::EntryFault]), "down: 2 findings");
    assert_eq!(check(&[Up], &[Cause::RolledBack]), "notice: 1 finding");
    assert_eq!(check(&[Starting, Up], &[]), "starting: Sites: 1 starting, 1 up");
    assert_eq!(check(&[Up, Unknown], &[]), "unknown: Sites: 1 up, 1 unknown");
}

#[test]
fn a_service_and_its_stack_take_the_colour_of_their_worst_site() {
    let shown = judged(Anonymous, &[SiteState::Down, SiteState::Degraded, SiteState::Up], Vec::new());
    assert_eq!(shown["impacts"], json!({ "stacks": { "shop": "down" }, "services": { "web": "down" }, "nodes": {} }));
}

#[test]
fn only_a_user_sees_a_path_a_secret_or_a_receiver_in_a_finding() {
    let mut backup = finding(Cause::Backup, "the backup of volume shop:/srv/a hidden has failed", "hidden");
    backup.key = "backup/path-shop-srv-a-hidden".to_owned();
    backup.subject.volume = Some("shop:/srv/a hidden".to_owned());
    backup.subject.stack = Some("shop".to_owned());
    backup.detail = "hidden".to_owned();
    assert_eq!(public::summary(&backup), "the backup of a directory of shop has failed");
    let quoted_path = "'shop:/srv/a hidden'";
    for private in [
        backup,
        finding(Cause::NodeDown, "node w1 is down", &format!("`skep volume restore {quoted_path}`")),
        finding(Cause::DiskFull, "the disk at /mnt/a; hidden is full", "empty ./hidden"),
        finding(Cause::NobodyAdmitted, "a.lan is down", "`skep secret create hidden -`"),
        finding(Cause::LoginOpen, "hidden.lan admits visitors without a login", "check the rules of hidden"),
        finding(Cause::ReceiverFails, "receiver hidden gets no alerts", "`skep alert test hidden`"),
    ] {
        for audience in [Anonymous, User] {
            let shown = judged(audience, &[], vec![private.clone()]).to_string();
            assert_eq!(shown.contains("hidden"), audience == User, "{shown}");
            assert!(audience == User || !shown.contains("login-open"), "{shown}");
        }
    }
    let site = finding(Cause::NoAnswer, "a.lan/api is down", "try https://a.lan/api on 443/tcp");
    assert_eq!(public::summary(&site), site.summary);
    assert_eq!(public::hint(&site), site.hint);
}

#[test]
fn the_events_of_a_visitor_have_no_author_access_receiver_or_path() {
    let opened = |text: &str| Event { outcome: "opened".to_owned(), ..Event::new(Kind::Alert, text) };
    let stored = [
        Event::new(Kind::Node, "node w1 is down"),
        Event { user: "ci".to_owned(), ..Event::new(Kind::Node, "drains node w1") },
        Event::new(Kind::Stack, "the command of ci has vanished"),
        Event::new(Kind::Access, "denied"),
        Event::new(Kind::Secret, "creates secret key"),
        Event::new(Kind::Backup, "the backup of path-shop-srv-data has failed"),
        Event { node: "m1".to_owned(), ..Event::new(Kind::Alert, "cannot reach receiver ops") },
        opened("receiver ops gets no alerts"),
        Event { stack: "shop".to_owned(), ..opened("a.lan admits visitors without a login") },
        Event { stack: "shop".to_owned(), cause: Some(Cause::LoginOpen), ..opened("a.lan is open, in other words") },
        Event { stack: "shop".to_owned(), ..opened("the backup of volume shop:/srv/data has failed") },
    ];
    let all = glance::events(&stored, User, 0);
    assert_eq!((all.as_array().unwrap().len(), &all[9]["user"]), (stored.len(), &json!("ci")));
    let shown = glance::events(&stored, Anonymous, 0);
    let texts: Vec<&str> = shown.as_array().unwrap().iter().map(|row| row["text"].as_str().unwrap()).collect();
    assert_eq!(texts, ["the backup of volume shop:…", "node w1 is down"]);
}

#[test]
fn a_stack_shows_its_last_deploy_with_the_author_only_to_a_user_and_no_backup_that_it_lacks() {
    let revision = |number, outcome| StackRevision {
        inputs: None,
        number,
        began: Timestamp(10),
        author: "ci".to_owned(),
        outcome,
        restores: None,
        spared: Default::default(),
        has_recovered: false,
        is_still_failing: false,
        changes: Vec::new(),
        commit: None,
    };
    let revisions = vec![revision(1, DeployOutcome::Failed), revision(2, DeployOutcome::Found)];
    let history = StackHistory { revisions, ..StackHistory::default() };
    assert_eq!(glance::last_deploy(&history, User, 30).unwrap()["author"], "ci");
    let shown = glance::last_deploy(&history, Anonymous, 30);
    assert_eq!(shown, Some(json!({ "revision": 1, "age_ms": 20, "outcome": "failed", "restores": null })));
    let never_saved = PartStatus { age_ms: Some(5), ..PartStatus::default() };
    assert_eq!(glance::last_backup(&[&never_saved]), Some(json!({ "age_ms": null })));
    assert_eq!(glance::last_backup(&[]), None);
}

#[test]
fn a_variable_shows_where_the_deploy_took_it_from_and_who_keeps_it_now() {
    let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let inputs = DeployInputs {
        from_files: [(".env".to_owned(), names(&["FILE"]))].into(),
        from_environment: names(&["SHELL"]),
        from_swarm: names(&["KEPT", "REMOVED"]),
        ..DeployInputs::default()
    };
    let stored = [("KEPT", "shop"), ("NEW", "shop-*")].map(|(name, owner)| (name.to_owned(), owner.to_owned()));
    let row = |name: &str, source: Option<&str>, owner: Option<&str>| json!({ "name": name, "deployed_from": source, "stored_for": owner });
    let expected = [
        row("FILE", Some(".env"), None),
        row("KEPT", Some("skep env"), Some("shop")),
        row("NEW", None, Some("shop-*")),
        row("REMOVED", Some("skep env"), None),
        row("SHELL", Some("the shell"), None),
    ];
    assert_eq!(stack::variable_rows(Some(&inputs), &stored.into()), json!(expected));
}

#[test]
fn a_wildcard_is_no_link() {
    let check = |host: &str| {
        let site = Site { address: host.to_owned(), url: format!("https://{host}"), ..Site::default() };
        let judgement = Judgement { sites: vec![site], ..Judgement::default() };
        judgement::document(&judgement, User, 0, Duration::ZERO)["sites"][0]["url"].as_str().map(str::to_owned)
    };
    assert_eq!((check("a.lan"), check("*.a.lan")), (Some("https://a.lan".to_owned()), None));
}

#[test]
fn the_page_never_parses_text_as_markup_and_loads_nothing_from_elsewhere() {
    for (path, _, text) in FILES {
        let text = text.replace("http://www.w3.org/2000/svg", "");
        for forbidden in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "://"] {
            assert!(!text.contains(forbidden), "{path} has {forbidden}");
        }
    }
}

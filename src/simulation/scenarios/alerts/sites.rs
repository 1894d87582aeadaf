//! A site that is down is a finding at once, and an alert after the wait. The tests write what the entry nodes would.

use super::*;
use AlertKind::{Network, SiteDown};
use skep_base::types::finding::{Cause, Impact, Judgement, SiteState};
use skep_base::types::receiver::{Delivery, DeliveryFailure};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::Source;
use skep_base::types::workload::https::entry::{BackendFault, EntryCause, EntryFault, EntryReport, RouteFault};
use skep_base::types::{NodeId, ObjectId, Revision, Role};
use skep_manager::control::findings;
use skep_manager::control::workload::{gauges, judgement_gauges};

/// Returns a swarm whose nodes are all entry nodes that serve.
pub(super) fn with_entry_nodes(count: u128) -> World {
    let mut world = swarm(count, &[]);
    put(&mut world, &HttpsSettings { email: Some("op@example.com".to_owned()), ..HttpsSettings::default() });
    for number in 1..=count {
        world.change_node(number as usize, |node| node.role = Role::Manager);
        report(&mut world, number, |_| {});
    }
    world
}

fn report(world: &mut World, node: u128, change: impl FnOnce(&mut EntryReport)) {
    let mut report = EntryReport { node: NodeId(node), applied: Revision(u64::MAX), ..EntryReport::default() };
    change(&mut report);
    put(world, &report);
}

fn lose_port(report: &mut EntryReport) {
    report.fault = Some(EntryFault { cause: EntryCause::PortInUse, detail: "QUOTE".to_owned() });
}

fn site(name: &str) -> Spec {
    Spec::replicated(name, 1).label("skep.route", &format!("{name}.example.com:80"))
}

fn serving(nodes: u128, specs: &[Spec]) -> World {
    let mut world = with_entry_nodes(nodes);
    stored::issue(&mut world, "*.example.com", Source::Own, 89 * 24 * HOUR);
    for spec in specs {
        world.create(spec);
    }
    world.run(MINUTE);
    world
}

fn judgement(world: &World) -> Judgement {
    findings::read(&world.state(), world.wall_ms())
}

fn states(world: &World) -> Vec<SiteState> {
    judgement(world).sites.iter().map(|site| site.state).collect()
}

/// Lets time pass, and compares the open alerts. The findings must be the same.
#[track_caller]
fn check_open(world: &mut World, span_ms: u64, expected: &[(AlertKind, Impact)]) -> Vec<Alert> {
    world.run(span_ms);
    let open = alerts::open(&world.state());
    assert_eq!(open.iter().map(|alert| (alert.kind, alert.impact)).collect::<Vec<_>>(), expected, "{open:#?}");
    let found: Vec<Option<ObjectId>> = judgement(world).findings.iter().map(|finding| finding.alert).collect();
    assert_eq!(found, open.iter().map(|alert| Some(alert.id)).collect::<Vec<_>>());
    open
}

fn kill_one(world: &mut World, service: &str) {
    let task = world.serving(service).pop_first().unwrap();
    world.node(1).kill(task);
}

#[test]
fn one_failing_entry_node_degrades_the_sites_and_the_last_one_takes_them_down() {
    let mut world = serving(2, &[site("a"), site("b")]);
    assert_eq!(states(&world), [SiteState::Up; 2]);
    report(&mut world, 1, lose_port);
    assert_eq!(states(&world), [SiteState::Degraded; 2]);
    check_open(&mut world, 6 * MINUTE, &[(Network, Impact::Degraded)]);

    report(&mut world, 2, lose_port);
    assert_eq!(states(&world), [SiteState::Down; 2]);
    assert_eq!(judgement(&world).of_service("a")[0].cause, Cause::NoEntryNode);
    let alert = check_open(&mut world, 6 * MINUTE, &[(SiteDown, Impact::Down), (Network, Impact::Degraded)]).remove(0);
    assert_eq!(alert.summary, "all sites are down; entry node n1 fails: another program has port 80 or 443");
    assert!(alert.sites.len() == 2 && alert.detail.contains("QUOTE"), "{alert:?}");
    let metrics = gauges(&world.state(), world.wall_ms()) + &judgement_gauges(&judgement(&world));
    for line in [
        r#"skep_site_up{route="a.example.com",service="a"} 0"#,
        r#"skep_findings{impact="down"} 1"#,
        r#"skep_alerts_open{kind="site-down",impact="down",node="n1"} 1"#,
    ] {
        assert!(metrics.contains(line), "{metrics}");
    }

    let mended_ms = world.wall_ms();
    report(&mut world, 1, |_| {});
    report(&mut world, 2, |_| {});
    assert_eq!(judgement(&world).findings, []);
    let ended = check(&mut world, 6 * MINUTE, &[(Network, ENDED), (SiteDown, ENDED)]).remove(1);
    assert!(ended.recovered_at.unwrap().0.abs_diff(mended_ms) < MINUTE, "{ended:?}");
}

#[test]
fn a_server_that_exits_with_0_is_down_and_a_one_shot_service_is_not() {
    let ending =
        |spec: Spec| spec.runs(Program::Exit { after_ms: 1000, code: 0 }).restart(RestartCondition::None, 0, 0);
    let mut world = serving(1, &[ending(site("a")), ending(Spec::replicated("once", 1))]);
    let open = check_open(&mut world, 6 * MINUTE, &[(SiteDown, Impact::Down), (ReplicasMissing, Impact::Down)]);
    assert_eq!(open[0].sites, ["a.example.com"]);
    assert_eq!(open[1].summary, "service a is down; 1 task: exited with code 0, and is not restarted");
}

#[test]
fn an_outage_whose_cause_changes_is_one_alert_after_one_wait() {
    let mut world = serving(1, &[site("a")]);
    let id = world.summary("a").service.id;
    report(&mut world, 1, lose_port);
    world.run(2 * MINUTE);
    report(&mut world, 1, |report| report.backend_faults.push((id, 80, BackendFault::Refused)));
    check(&mut world, 2 * MINUTE, &[]);
    report(&mut world, 1, |report| {
        report.failing_routes.push((id, "a.example.com".to_owned(), RouteFault::ServerErrors))
    });
    assert_eq!(check_open(&mut world, 2 * MINUTE, &[(SiteDown, Impact::Down)])[0].cause, Cause::ServerErrors);
}

#[test]
fn a_site_that_one_entry_node_reaches_again_is_no_longer_down() {
    let mut world = serving(2, &[site("a")]);
    let id = world.summary("a").service.id;
    for node in [1, 2] {
        report(&mut world, node, |report| report.backend_faults.push((id, 80, BackendFault::Unreachable)));
    }
    check_open(&mut world, 6 * MINUTE, &[(SiteDown, Impact::Down)]);
    report(&mut world, 1, |_| {});
    check_open(&mut world, 6 * MINUTE, &[(SiteDown, Impact::Degraded)]);
    check(&mut world, 0, &[(SiteDown, ENDED), (SiteDown, OPEN)]);
}

#[test]
fn a_lost_node_does_not_hide_the_site_that_it_takes_down() {
    let mut world = serving(2, &[site("a").constraint("node.hostname==n2")]);
    world.cut(2);
    check_open(&mut world, 7 * MINUTE, &[(SiteDown, Impact::Down), (NodeDown, Impact::Down)]);
}

#[test]
fn an_old_rollback_hides_no_outage_and_the_loss_of_the_last_replica_is_news() {
    let spec = Spec::replicated("a", 2).restart(RestartCondition::None, 0, 0).updates(
        UpdateOrder::StartFirst,
        1,
        FailureAction::Rollback,
    );
    let mut world = swarm(1, std::slice::from_ref(&spec));
    world.update(&spec.runs(Program::Missing));
    let rollback = (UpdateFailed, Impact::Notice);
    check_open(&mut world, 7 * MINUTE, &[rollback]);
    kill_one(&mut world, "a");
    let first = check_open(&mut world, 6 * MINUTE, &[(ReplicasMissing, Impact::Degraded), rollback]).remove(0);
    kill_one(&mut world, "a");
    let second = check_open(&mut world, HOUR, &[(ReplicasMissing, Impact::Down), rollback]).remove(0);
    assert_eq!((second.id, first.escalations, second.escalations), (first.id, 0, 1));
}

#[test]
fn a_slow_first_start_a_planned_gap_and_a_stop_open_no_alert() {
    let spec = site("a").updates(UpdateOrder::StopFirst, 1, FailureAction::Rollback);
    let mut world = serving(1, &[spec.clone().runs(Program::Healthy { after_ms: 8 * MINUTE })]);
    put(&mut world, &AlertSettings { after_ms: 5000, ..AlertSettings::default() });
    assert_eq!(states(&world), [SiteState::Starting]);
    check(&mut world, 9 * MINUTE, &[]);
    let spec = spec.runs(Program::Healthy { after_ms: 15_000 });
    world.update(&spec);
    check(&mut world, 2 * MINUTE, &[]);
    assert_eq!(states(&world), [SiteState::Up]);
    world.update(&spec.label("skep.stopped", "true"));
    check(&mut world, 2 * MINUTE, &[]);
    assert_eq!(states(&world), [SiteState::Off]);
}

#[test]
fn a_deploy_that_keeps_a_site_down_for_longer_than_the_wait_is_reported() {
    let spec = site("a").updates(UpdateOrder::StopFirst, 1, FailureAction::Rollback);
    let mut world = serving(1, std::slice::from_ref(&spec));
    world.update(&spec.runs(Program::Healthy { after_ms: 8 * MINUTE }));
    check_open(&mut world, 7 * MINUTE, &[(SiteDown, Impact::Down)]);
    check(&mut world, 8 * MINUTE, &[(SiteDown, ENDED)]);
}

#[test]
fn the_alert_of_a_failed_update_from_0_4_goes_on_without_a_message() {
    let spec = Spec::replicated("a", 1).updates(UpdateOrder::StartFirst, 1, FailureAction::Rollback);
    let mut world = swarm(1, std::slice::from_ref(&spec));
    world.update(&spec.runs(Program::Missing));
    let alert = check(&mut world, 7 * MINUTE, &[(UpdateFailed, OPEN)]).remove(0);
    let key = format!("service/{}", world.summary("a").service.id);
    put(&mut world, &Alert { key, cause: Cause::Other, impact: Impact::default(), ..alert.clone() });
    world.change_leader(0);
    let adopted = check(&mut world, 7 * MINUTE, &[(UpdateFailed, OPEN)]).remove(0);
    assert_eq!((adopted.id, adopted.key, adopted.escalations), (alert.id, alert.key, 0));
}

#[test]
fn a_dead_receiver_is_an_alert_until_it_works() {
    let mut world = swarm(1, &[]);
    let delivery = Delivery { receiver: "ops".to_owned(), ..Delivery::default() };
    put(&mut world, &Delivery { failure: Some(DeliveryFailure::default()), ..delivery.clone() });
    check_open(&mut world, 6 * MINUTE, &[(AlertKind::Receiver, Impact::Degraded)]);
    put(&mut world, &delivery);
    check_open(&mut world, MINUTE, &[]);
}

#[test]
fn a_restarted_task_ends_the_alert_about_its_absence() {
    let mut world = swarm(1, &[Spec::replicated("a", 1).restart(RestartCondition::Any, 10_000, 0)]);
    put(&mut world, &AlertSettings { after_ms: 3000, ..AlertSettings::default() });
    world.run(MINUTE);
    kill_one(&mut world, "a");
    check_open(&mut world, 8000, &[(ReplicasMissing, Impact::Down)]);
    check_open(&mut world, 8000, &[]);
}

#[test]
fn a_site_that_fails_names_its_stopped_database() {
    let mut world = serving(1, &[Spec::replicated("db", 0), site("a").label("skep.depends-on", "db:ready")]);
    let fault = (world.summary("a").service.id, "a.example.com".to_owned(), RouteFault::ServerErrors);
    report(&mut world, 1, |report| report.failing_routes.push(fault));
    assert!(judgement(&world).findings[0].summary.ends_with("it depends on db, which is stopped"));
}

#[test]
fn the_loss_of_the_entry_node_with_the_task_is_not_called_partial() {
    let mut world = serving(2, &[site("a").constraint("node.hostname==n2")]);
    put(&mut world, &AlertSettings { after_ms: 3000, ..AlertSettings::default() });
    let id = world.summary("a").service.id;
    world.cut(2);
    report(&mut world, 1, |report| report.backend_faults.push((id, 80, BackendFault::Unreachable)));
    check_open(&mut world, 2 * MINUTE, &[(SiteDown, Impact::Down), (NodeDown, Impact::Down)]);
}

#[test]
fn the_last_report_of_a_silent_entry_node_does_not_delay_the_alert_of_its_site() {
    let mut world = serving(2, &[site("a").constraint("node.hostname==n2")]);
    world.has_early_successors = true;
    put(&mut world, &AlertSettings { after_ms: 3000, ..AlertSettings::default() });
    let id = world.summary("a").service.id;
    world.cut(2);
    report(&mut world, 1, |report| report.backend_faults.push((id, 80, BackendFault::Unreachable)));
    check_open(&mut world, 15_000, &[(SiteDown, Impact::Down)]);
}

/// Returns a swarm whose site `a` runs on n1 in the stack `shop`, and whose database has its data on n2.
fn with_database(stack_of_database: &str) -> World {
    let labels = [(STACK_LABEL.to_owned(), stack_of_database.to_owned())].into();
    let kind = MountKind::Volume(VolumeOptions { labels, ..VolumeOptions::default() });
    let db = pinned("db").label(STACK_LABEL, stack_of_database).container(|it| it.mounts[0].kind = kind);
    let web = site("a").label(STACK_LABEL, "shop").constraint("node.hostname==n1");
    serving(2, &[db.constraint("node.hostname==n2"), web])
}

fn answer_with_errors(world: &mut World) {
    let fault = (world.summary("a").service.id, "a.example.com".to_owned(), RouteFault::ServerErrors);
    report(world, 1, |report| report.failing_routes.push(fault));
}

/// Runs until the site has an alert, and returns it.
fn first_alert_of_site(world: &mut World) -> Alert {
    for _ in 0..600 {
        world.run(1000);
        let mut open = alerts::open(&world.state()).into_iter();
        if let Some(alert) = open.find(|alert| alert.kind == SiteDown && alert.impact == Impact::Down) {
            return alert;
        }
    }
    panic!("the site has no alert");
}

const LOST_DATABASE: &str = "; probable cause: node n2 is down, and db waits for it";

#[test]
fn the_first_alert_of_a_site_names_the_lost_node_of_its_database() {
    let mut world = with_database("shop");
    world.cut(2);
    answer_with_errors(&mut world);
    let alert = first_alert_of_site(&mut world);
    assert!(alert.summary.contains("(5xx)") && alert.summary.ends_with(LOST_DATABASE), "{alert:?}");
    assert!(alert.hint.starts_with("start node n2, or see `skep service why db`"), "{alert:?}");
    assert_eq!(alert.subject.node, None, "a silence of the node must not hide the site");
}

#[test]
fn the_lost_database_of_an_unrelated_stack_is_no_cause() {
    let mut world = with_database("blog");
    world.cut(2);
    answer_with_errors(&mut world);
    let alert = first_alert_of_site(&mut world);
    assert!(!alert.summary.contains("probable cause"), "{alert:?}");
}

#[test]
fn an_open_alert_learns_of_a_lost_node_without_another_message() {
    let mut world = with_database("shop");
    answer_with_errors(&mut world);
    report(&mut world, 2, lose_port);
    let first = first_alert_of_site(&mut world);
    world.cut(2);
    world.run(3 * MINUTE);
    let later = first_alert_of_site(&mut world);
    assert!(!first.summary.ends_with(LOST_DATABASE) && later.summary.ends_with(LOST_DATABASE), "{later:?}");
    assert_eq!((later.id, later.escalations), (first.id, first.escalations));
}

#[test]
fn a_site_that_fails_names_a_dependency_that_is_down() {
    let mut world = serving(1, &[unplaceable("db"), site("a").label("skep.depends-on", "db:ready")]);
    answer_with_errors(&mut world);
    assert!(first_alert_of_site(&mut world).summary.ends_with("it depends on db, which is down"));
}

//! Failures that come and go are events, and one alert when they repeat.

use super::*;
use AlertKind::Flapping;
use skep_base::history::Recorder;
use skep_base::types::event::{Kind, Level};
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::flaps::Flaps;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, Running};
use skep_base::types::workload::details::{TaskCause, TaskDetails};
use skep_base::types::workload::https::entry::{BackendFault, EntryReport};
use skep_base::types::{NodeId, Role, Timestamp};
use skep_manager::control::findings;

fn kept(replicas: u64) -> Spec {
    Spec::replicated("a", replicas).label("skep.unhealthy", "keep")
}

fn rested(nodes: u128, specs: &[Spec], after_ms: u64) -> World {
    let mut world = swarm(nodes, specs);
    put(&mut world, &AlertSettings { after_ms, ..AlertSettings::default() });
    world.run(6 * MINUTE);
    world
}

fn report(world: &mut World, node: usize, cause: Option<TaskCause>, memory_kills: u64) {
    let now_ms = world.now_ms;
    world.node(node).report_details(now_ms, &TaskDetails { cause, memory_kills, ..TaskDetails::default() });
}

fn flap_health(world: &mut World) {
    report(world, 1, Some(TaskCause::Unhealthy), 0);
    world.run(7000);
    report(world, 1, None, 0);
    world.run(2000);
}

fn flap_link(world: &mut World) {
    world.cut(2);
    world.run(15_000);
    world.reconnect(2);
    world.run(6000);
}

fn counts(world: &World) -> Vec<u32> {
    records::list::<Flaps>(&world.state()).map(|flaps| flaps.count).collect()
}

#[test]
fn a_flapping_link_is_a_few_events_and_one_alert_that_ends_without_a_trace() {
    for (role, noun, after_ms) in [(Role::Worker, "node", 30_000), (Role::Manager, "manager", 10_000)] {
        let mut world = rested(2, &[], after_ms);
        world.change_node(2, |node| node.role = role);
        let (recorder, events) = Recorder::for_test();
        world.recorder = recorder;
        world.change_leader(0);
        world.run(10_000);
        for _ in 0..4 {
            flap_link(&mut world);
        }
        let alert = check(&mut world, 0, &[(Flapping, OPEN)]).remove(0);
        assert_eq!(alert.summary, format!("{noun} n2 keeps losing its connection"));
        let alert = check(&mut world, 10 * MINUTE, &[(Flapping, ENDED)]).remove(0);
        assert!(!alert.is_moot && alert.recovered_at.unwrap().0 - alert.since.0 < 84_000, "{alert:?}");
        let losses: Vec<u64> = events().iter().filter(|it| it.kind == Kind::Node).map(|it| it.count.max(1)).collect();
        assert!(losses.len() < 4 && losses.iter().sum::<u64>() == 4, "{losses:?}");
        assert!(counts(&world).is_empty());
    }
}

#[test]
fn a_flapping_health_check_is_a_finding_of_its_service() {
    let mut world = rested(1, &[kept(1)], 10_000);
    for _ in 0..5 {
        flap_health(&mut world);
    }
    check(&mut world, 0, &[(Flapping, OPEN)]);
    let judgement = findings::read(&world.state(), world.wall_ms());
    assert_eq!(judgement.of_service("a")[0].cause, Cause::HealthFlaps);
    remove_service(&mut world, "a");
    assert!(check(&mut world, 5000, &[(Flapping, ENDED)])[0].is_moot);
}

#[test]
fn a_kill_every_ten_minutes_opens_one_alert_in_spite_of_elections() {
    let mut world = rested(1, &[kept(1)], AlertSettings::default().after_ms);
    world.trouble = 10;
    for kills in 1..=5 {
        report(&mut world, 1, None, kills);
        world.run(5 * MINUTE);
        world.change_leader(2000);
        check(&mut world, 5 * MINUTE, if kills < 3 { &[] } else { &[(Flapping, OPEN)] });
    }
    assert_eq!(check(&mut world, 25 * MINUTE, &[(Flapping, ENDED)])[0].cause, Cause::MemoryKills);
}

#[test]
fn frequent_kills_cost_few_writes() {
    let mut world = rested(1, &[kept(1)], 5 * MINUTE);
    let before = world.writes;
    for kills in 1..=150 {
        report(&mut world, 1, None, kills);
        world.run(4000);
    }
    let beside_statuses = world.writes - before - 150;
    assert!((4..8).contains(&beside_statuses), "{beside_statuses}");
}

#[test]
fn a_site_that_keeps_failing_counts_once_for_all_entry_nodes() {
    let mut world = rested(3, &[kept(1).label("skep.route", "shop.test:80")], 30_000);
    let fault = (world.summary("a").service.id, 80, BackendFault::Refused);
    for count in 1..=3 {
        for faults in [vec![fault], Vec::new()] {
            for node in [1, 2, 3].map(NodeId) {
                put(&mut world, &EntryReport { node, backend_faults: faults.clone(), ..EntryReport::default() });
                world.run(3000);
            }
        }
        assert_eq!(counts(&world), [count]);
    }
    assert_eq!(check(&mut world, 0, &[(Flapping, OPEN)])[0].summary, "shop.test keeps failing for a short time");
}

#[test]
fn one_outage_of_many_replicas_counts_once_and_a_lasting_one_has_only_its_own_alert() {
    let mut world = rested(4, &[kept(4)], 5 * MINUTE);
    for node in 1..=4 {
        report(&mut world, node, Some(TaskCause::Unhealthy), 0);
        world.run(20_000);
    }
    assert_eq!(counts(&world), [1]);
    world.run(6 * MINUTE);
    for _ in 0..50 {
        flap_health(&mut world);
    }
    check(&mut world, 0, &[(ReplicasMissing, OPEN)]);
    assert!(counts(&world).is_empty());
}

#[test]
fn reboots_upgrades_and_elections_do_not_count() {
    let mut world = rested(2, &[], 5 * MINUTE);
    world.shut_down(2);
    flap_link(&mut world);
    world.boot(2);
    world.run(10_000);

    world.cut(2);
    world.run(10_000);
    world.change_node(2, |node| node.description.engine_version = "9.0.0".to_owned());
    world.reconnect(2);
    world.run(10_000);

    world.change_leader(2000);
    flap_link(&mut world);
    assert!(counts(&world).is_empty());
    flap_link(&mut world);
    assert_eq!(counts(&world), [1]);
}

#[test]
fn a_deploy_or_a_backup_in_the_stack_does_not_count() {
    let db = pinned("db").label(STACK_LABEL, "shop").constraint("node.hostname==n2");
    let mut world = rested(2, &[kept(1).label(STACK_LABEL, "shop"), db.clone()], 30_000);
    world.update(&db.env("A=1"));
    flap_health(&mut world);
    world.run(2 * MINUTE);
    let idle = BackupState { part: Part::of_claim("data"), ..BackupState::default() };
    put(&mut world, &BackupState { running: Some(Running::default()), ..idle.clone() });
    flap_health(&mut world);
    assert!(counts(&world).is_empty());
    put(&mut world, &idle);
    flap_health(&mut world);
    assert_eq!(counts(&world), [1]);
}

#[test]
fn the_events_of_an_alert_follow_its_impact_and_tell_its_true_length() {
    let mut world = World::new(1, 1);
    let (recorder, events) = Recorder::for_test();
    world.recorder = recorder;
    world.change_leader(0);
    world.run(1000);
    let opened =
        Alert { cause: Cause::LoginOpen, impact: Impact::Degraded, summary: "it fails".to_owned(), ..Alert::default() };
    let worse = Alert { impact: Impact::Down, escalations: 1, ..opened.clone() };
    let ended = Alert { recovered_at: Some(Timestamp(20_000)), ended: Some(Timestamp(50_000)), ..worse.clone() };
    for alert in [opened, worse, ended] {
        put(&mut world, &alert);
        world.run(1000);
    }
    let events = events();
    assert!(events.iter().all(|event| event.cause == Some(Cause::LoginOpen)));
    let told: Vec<_> = events.iter().map(|event| (event.level, event.text.as_str())).collect();
    assert_eq!(
        told,
        [(Level::Warning, "it fails"), (Level::Error, "worse: it fails"), (Level::Info, "over after 20s: it fails")]
    );
}

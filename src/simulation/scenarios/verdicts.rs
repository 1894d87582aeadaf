//! Promise 23: an update is judged by the probes of the entry nodes, and bears with the first start of a Compose project.

use std::collections::BTreeSet;

use super::visits::swarm_with_entry_nodes;
use super::*;
use skep_base::types::record::{Record as _, ReportedRecord};
use skep_base::types::workload::https::entry::ProbeResult::{self, Answered, Refused, Unreachable};
use skep_base::types::workload::https::entry::{EntryReport, Probes};
use skep_base::types::workload::readiness::Readiness;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{NodeId, ObjectId};
use skep_manager::diagnosis::readiness;
use skep_manager::records::requests;

fn site(order: UpdateOrder) -> Spec {
    let spec = Spec::replicated("a", 2).label("skep.route", "a.test:80").constraint("node.hostname==n3");
    with_check(spec).updates(order, 1, FailureAction::Pause)
}

fn with_check(spec: Spec) -> Spec {
    let check = HealthConfig { test: vec!["CMD".into(), "true".into()], ..HealthConfig::default() };
    spec.container(|container| container.healthcheck = Some(check))
}

fn of_project(name: &str) -> Spec {
    Spec::replicated(name, 1).label(STACK_LABEL, "shop").label("skep.unhealthy", "keep")
}

/// Runs while each entry node that is connected reports the `result` for its own number and each backend.
pub(super) fn probe(world: &mut World, span_ms: u64, result: impl Fn(usize, ObjectId) -> ProbeResult) {
    world.run_watching(span_ms, |world| {
        for number in [1, 2] {
            let node = world.node(number);
            let (Some(view), None) = (&node.entry, node.cut_since_ms) else { continue };
            let mut probes = Probes::new();
            for (port, backends) in view.services.iter().flat_map(|it| &it.backends) {
                for backend in backends {
                    probes.entry(backend.task).or_default().insert(*port, result(number, backend.task));
                }
            }
            let node = NodeId(number as u128);
            let report = EntryReport { node, applied: view.revision, probes: Some(probes), ..EntryReport::default() };
            let record = ReportedRecord { kind: EntryReport::KIND.to_owned(), json: report.to_json() };
            let operations = requests::report(&world.state(), node, &record).unwrap();
            if !operations.is_empty() {
                world.commit(operations);
            }
        }
    });
}

/// A swarm in which both entry nodes reach the service, and its tasks.
fn served(spec: &Spec) -> (World, BTreeSet<ObjectId>) {
    let mut world = swarm_with_entry_nodes();
    world.create(spec);
    probe(&mut world, 5000, |_, _| Answered);
    let tasks = world.serving("a");
    (world, tasks)
}

fn readiness(world: &World) -> Readiness {
    readiness::of(world.wall_ms(), &world.state(), &world.summary("a").service)
}

#[test]
fn a_healthy_task_that_refuses_its_route_fails_the_update_and_stops_no_further_task() {
    for (order, route, survivors) in [
        (UpdateOrder::StartFirst, "a.test:80", 2),
        (UpdateOrder::StartFirst, "a.test:81", 2),
        (UpdateOrder::StopFirst, "a.test:80", 1),
    ] {
        let (mut world, old) = served(&site(order));
        let result = |_, task| if old.contains(&task) { Answered } else { Refused };
        world.update(&if route == "a.test:80" {
            site(order).env("V=2")
        } else {
            site(order).label("skep.route", route)
        });
        probe(&mut world, 25_000, result);
        assert_eq!(update_status(&world).state, UpdateState::Updating);
        assert!(world.why("a").concat().contains("runs, but refuses"), "{:?}", world.why("a"));
        probe(&mut world, 15_000, result);
        assert!(failure(world.summary("a").update).contains("refuses connections to port 8"));
        assert_eq!(world.serving("a").intersection(&old).count(), survivors, "promise 23");
    }
}

#[test]
fn a_task_without_a_health_check_has_until_the_deadline_also_under_a_new_leader() {
    let spec = site(UpdateOrder::StartFirst).container(|it| it.healthcheck = None).label("skep.update.deadline", "2m");
    for (later, end) in [(Answered, UpdateState::Completed), (Refused, UpdateState::Paused)] {
        let (mut world, old) = served(&spec);
        world.update(&spec.clone().env("V=2"));
        probe(&mut world, 100_000, |_, task| if old.contains(&task) { Answered } else { Refused });
        assert!(world.serving("a").is_superset(&old));
        world.change_leader(100);
        probe(&mut world, 130_000, |_, task| if old.contains(&task) { Answered } else { later });
        assert_eq!(update_status(&world).state, end);
    }
}

#[test]
fn an_entry_node_counts_only_if_it_is_up_and_has_reached_the_old_task() {
    let spec = site(UpdateOrder::StartFirst);
    for (before, is_cut, end) in [
        (Answered, false, UpdateState::Paused),
        (Answered, true, UpdateState::Completed),
        (Unreachable, false, UpdateState::Completed),
    ] {
        let (mut world, old) = served(&spec);
        let result = |node, task| match node {
            1 => Answered,
            _ if old.contains(&task) => before,
            _ => Unreachable,
        };
        probe(&mut world, 2000, result);
        if is_cut {
            world.cut(2);
        }
        world.update(&spec.clone().env("V=2"));
        probe(&mut world, 120_000, result);
        assert_eq!(update_status(&world).state, end, "{before:?}, {is_cut}");
    }
}

#[test]
fn a_drain_stops_the_next_task_only_when_the_one_before_it_answers() {
    let spec = Spec::replicated("a", 2).label("skep.route", "a.test:80");
    let mut world = swarm_with_entry_nodes();
    for node in [1, 2] {
        set_availability(&mut world, node, Availability::Pause);
    }
    world.create(&spec.updates(UpdateOrder::StopFirst, 1, FailureAction::Pause));
    probe(&mut world, 5000, |_, _| Answered);
    let old = world.serving("a");
    set_availability(&mut world, 1, Availability::Active);
    set_availability(&mut world, 3, Availability::Drain);
    for (result, survivors) in [(Refused, 1), (Answered, 0)] {
        probe(&mut world, 15_000, |_, task| if old.contains(&task) { Answered } else { result });
        assert_eq!(world.serving("a").intersection(&old).count(), survivors);
    }
}

#[test]
fn a_new_service_is_not_ready_until_its_route_answers() {
    let mut world = swarm_with_entry_nodes();
    world.create(&site(UpdateOrder::StartFirst));
    for (result, is_overdue) in [(Refused, Some(false)), (Refused, Some(true)), (Answered, None)] {
        probe(&mut world, 20_000, |_, _| result);
        assert_eq!(readiness(&world).unanswered.map(|it| it.is_overdue), is_overdue);
    }
}

#[test]
fn a_new_route_to_old_tasks_gets_the_whole_time_to_answer() {
    let spec = site(UpdateOrder::StartFirst);
    let (mut world, _) = served(&spec);
    probe(&mut world, 60_000, |_, _| Answered);
    world.update(&spec.label("skep.route", "b.test:80"));
    for is_overdue in [false, true] {
        probe(&mut world, 20_000, |_, _| ProbeResult::Silent);
        assert_eq!(readiness(&world).unanswered.unwrap().is_overdue, is_overdue);
    }
}

#[test]
fn a_task_is_unplaceable_only_if_no_wait_can_help() {
    let spec = Spec::replicated("a", 1);
    for (spec, is_unplaceable) in [
        (spec.clone().constraint("node.hostname==n9"), true),
        (spec.clone().memory(10_000 * GIB).constraint("node.hostname!=n3"), true),
        (spec.constraint("node.hostname==n3"), false),
    ] {
        let mut world = swarm_with_entry_nodes();
        world.cut(3);
        world.run(DOWN_AFTER_MS + 1000);
        world.create(&spec);
        world.run(1000);
        assert_eq!(readiness(&world).unplaceable.is_some(), is_unplaceable, "{:?}", world.why("a"));
    }
}

#[test]
fn an_exit_fails_no_update_while_another_service_of_the_deploy_is_starting() {
    for (database, state) in [
        (Some(Program::Healthy { after_ms: 40_000 }), UpdateState::Updating),
        (Some(CRASH), UpdateState::Paused),
        (None, UpdateState::Paused),
    ] {
        let mut world = swarm_with_entry_nodes();
        world.create(&of_project("a"));
        world.create(&of_project("db"));
        world.run(60_000);
        if let Some(program) = database {
            world.update(&with_check(of_project("db")).runs(program));
        }
        world.update(&of_project("a").runs(CRASH));
        world.run(30_000);
        assert_eq!(update_status(&world).state, state);
        world.run(30_000);
        assert_eq!(update_status(&world).state, UpdateState::Paused);
    }
}

#[test]
fn the_deadline_rolls_back_no_task_that_may_be_migrating_its_data() {
    let plain = with_check(of_project("a")).label("skep.update.deadline", "20s");
    let plain = plain.updates(UpdateOrder::StopFirst, 1, FailureAction::Rollback);
    let with_data = plain.clone().label("skep.volumes", "pin").volume("data");
    for (spec, state, migrating) in [(with_data, UpdateState::Paused, 1), (plain, UpdateState::RollbackCompleted, 0)] {
        let (mut world, _) = served(&spec);
        world.update(&spec.runs(Program::Healthy { after_ms: 90_000 }));
        world.run(60_000);
        assert_eq!((update_status(&world).state, readiness(&world).migrating.len()), (state, migrating));
    }
}

#[test]
fn a_rollback_may_wait_for_a_task_that_is_restarted_after_a_failed_update() {
    let spec = with_check(of_project("a")).label("skep.volumes", "pin").volume("data");
    let spec = spec.updates(UpdateOrder::StopFirst, 1, FailureAction::Pause);
    let (mut world, _) = served(&spec);
    world.update(&spec.runs(Program::Unhealthy { after_ms: 3000 }));
    world.run(20_000);
    assert_eq!(update_status(&world).state, UpdateState::Paused);

    let mut delays = Vec::new();
    for _ in 0..60 {
        world.run(1000);
        delays.extend(readiness(&world).migrating);
    }
    assert!(!delays.is_empty() && delays.iter().all(|delay| !delay.is_overdue), "{delays:?}");
}

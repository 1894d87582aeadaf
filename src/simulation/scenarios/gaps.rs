//! Planned gaps: what entry nodes are told of them, and which services with pinned volumes have none.

use Outlook::{Replacing, Starting, Unchanged};
use UpdateOrder::{StartFirst, StopFirst};

use super::*;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::route::Outlook;
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose};
use skep_base::types::workload::volumes::transfer::Hold;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_manager::records;

const CRASH: Program = Program::Exit { after_ms: 10, code: 1 };

fn pinned(replicas: u64, volume: &str) -> Spec {
    let spec = Spec::replicated("a", replicas).runs(Program::Healthy { after_ms: 2000 });
    spec.in_container().volume_of_shop(volume).label(STACK_LABEL, "shop")
}

fn site() -> Spec {
    pinned(1, "data").label("skep.route", "a.test:80")
}

fn served() -> World {
    let mut world = World::new(1, 1);
    let settings = HttpsSettings { entry_constraints: vec!["node.hostname==n1".into()], ..HttpsSettings::default() };
    world.commit(records::put(&world.state(), &settings).unwrap());
    world.settle();
    world.create(&site());
    world.settle();
    assert_eq!(world.serving("a").len(), 1, "{:?}", world.why("a"));
    world
}

/// The outlooks that the entry node has during this time, while the route has no backend.
fn outlooks(world: &mut World, span_ms: u64) -> Vec<Outlook> {
    let mut seen = Vec::new();
    world.run_watching(span_ms, |world| {
        let told = &world.node(1).entry.as_ref().unwrap().services[0];
        if told.backends[&80].is_empty() {
            seen.push(told.outlook);
        }
    });
    seen.dedup();
    seen
}

fn lease(world: &mut World, action: LeaseAction) {
    let step = serde_json::json!(DeployStep::new(1, action)).to_string();
    world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
}

#[test]
fn an_update_and_its_rollback_are_one_planned_gap() {
    let mut world = served();
    world.update(&site().runs(CRASH).in_container().updates(StopFirst, 1, FailureAction::Rollback));
    assert_eq!(outlooks(&mut world, 20_000), [Replacing]);
    assert_eq!(world.serving("a").len(), 1);
}

#[test]
fn the_gap_of_a_paused_update_is_planned_until_its_deploy_ends() {
    let mut world = served();
    lease(&mut world, LeaseAction::Begin(Purpose::Deploy));
    world.update(&site().runs(CRASH).in_container());
    assert_eq!(outlooks(&mut world, 3000), [Replacing, Starting]);
    lease(&mut world, LeaseAction::Finish(DeployOutcome::Failed));
    assert_eq!(outlooks(&mut world, 1000).last(), Some(&Unchanged));
}

#[test]
fn a_crash_a_stop_and_no_replicas_are_no_planned_gaps() {
    let crash = |world: &mut World| {
        let task = *world.serving("a").first().unwrap();
        world.node(1).kill(task);
    };
    let stop = |world: &mut World| {
        lease(world, LeaseAction::Begin(Purpose::Switch));
        world.update(&site().label("skep.stopped", "true"));
    };
    let ends: [fn(&mut World); 3] = [crash, stop, |world| world.scale("a", 0)];
    for end in ends {
        let mut world = served();
        end(&mut world);
        assert_eq!(outlooks(&mut world, 20_000), [Unchanged]);
    }
}

#[test]
fn a_restart_is_planned_until_its_command_is_gone() {
    let mut world = served();
    lease(&mut world, LeaseAction::Begin(Purpose::Switch));
    lease(&mut world, LeaseAction::Restart);
    world.update(&site().label("skep.stopped", "true"));
    assert_eq!(outlooks(&mut world, 20_000), [Replacing, Unchanged]);
}

#[test]
fn the_stop_for_a_backup_is_planned_until_the_next_task_serves() {
    let mut world = served();
    let claim: Claim = records::get(&world.state(), "data").unwrap();
    world.commit(records::put(&world.state(), &Claim { hold: Some(Hold::default()), ..claim }).unwrap());
    assert_eq!(outlooks(&mut world, 100_000), [Replacing, Starting]);
    assert_eq!(world.serving("a").len(), 1);
}

#[test]
fn a_pinned_service_starts_first_only_if_its_order_and_all_its_volumes_allow_that() {
    let concurrent = |spec: Spec| spec.label("skep.volumes.concurrent", "data");
    for (number, (spec, order, fewest)) in [
        (pinned(1, "data"), StartFirst, 0),
        (pinned(1, "data").container(|it| it.mounts[0].read_only = true), StartFirst, 1),
        (pinned(2, "data"), StartFirst, 2),
        (pinned(2, "data-{{.Task.Slot}}"), StartFirst, 1),
        (concurrent(pinned(1, "data")), StartFirst, 1),
        (concurrent(pinned(1, "shop_data")), StartFirst, 1),
        (concurrent(pinned(1, "data")), StopFirst, 0),
        (concurrent(pinned(1, "data")).volume_of_shop("other"), StartFirst, 0),
        (concurrent(pinned(1, "data")).publish(PublishMode::Host, 81), StartFirst, 0),
    ]
    .into_iter()
    .enumerate()
    {
        let spec = spec.updates(order, 1, FailureAction::Pause);
        let mut world = settled(2, &spec);
        let old = world.serving("a");
        world.update(&spec.env("A=b"));
        let mut seen = usize::MAX;
        world.settle_watching(|world| seen = seen.min(world.serving("a").len()));
        assert_eq!(seen, fewest, "case {number}");
        assert_eq!(world.serving("a").difference(&old).count(), old.len(), "case {number}");
    }
}

#[test]
fn a_pinned_service_that_starts_first_keeps_its_task_if_the_next_one_fits_nowhere() {
    let spec = pinned(1, "data").label("skep.volumes.concurrent", "data").updates(StartFirst, 1, FailureAction::Pause);
    let mut world = settled(2, &spec);
    let old = world.serving("a");
    world.update(&spec.memory(10_000 * GIB));
    world.run(60_000);
    assert_eq!(world.serving("a"), old);
}

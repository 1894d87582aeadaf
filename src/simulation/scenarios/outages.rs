//! A node keeps its tasks alive without the managers, and keeps them when it returns.

use super::*;
use skep_base::types::NodeId;
use skep_base::types::ObjectId;
use skep_base::types::workload::volumes::transfer::{Intent, Plan, Step};
use skep_base::types::workload::volumes::{LABEL, PIN};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_manager::orchestrator::record::{Record, Succession};

const OUTAGE_MS: u64 = 45_000;

/// Returns a swarm of two nodes, and the service's task on n1.
fn swarm(spec: &Spec) -> (World, ObjectId) {
    let mut world = World::new(1, 2);
    world.create_secret("key");
    world.create(spec);
    world.run(15_000);
    let task = world.node(1).live().next().unwrap().task.id;
    (world, task)
}

fn database() -> Spec {
    Spec::replicated("a", 1).in_container().volume("data").label(LABEL, PIN)
}

/// Kills the task, and returns whether it runs after a while.
fn survives_crash(world: &mut World, task: ObjectId) -> bool {
    world.node(1).kill(task);
    world.run(12_000);
    world.serving("a").contains(&task)
}

#[test]
fn a_task_that_crashes_as_the_leader_is_lost_runs_again_after_ten_seconds_and_stays() {
    let (mut world, task) = swarm(&database().secret("key"));
    world.change_leader(OUTAGE_MS);
    world.node(1).kill(task);
    world.run(9000);
    assert_eq!(world.serving("a"), [].into());
    world.run(2000);
    assert_eq!(world.serving("a"), [task].into());
    world.run(OUTAGE_MS);
    world.settle();
    assert_eq!(world.serving("a"), [task].into());
    assert_eq!(world.state().task(task).unwrap().details().restarts, 1);
    assert!(world.log.lock().unwrap().iter().any(|line| line.contains("was restarted in place once")));
}

#[test]
fn a_node_that_has_long_been_cut_off_waits_only_for_the_restart_delay() {
    let (mut world, task) = swarm(&database().restart(RestartCondition::Any, 3000, 0));
    world.cut(1);
    world.run(15_000);
    world.node(1).kill(task);
    world.run(2500);
    assert_eq!(world.serving("a"), [].into());
    world.run(1500);
    assert_eq!(world.serving("a"), [task].into());
}

#[test]
fn a_leader_that_answers_in_time_replaces_the_task() {
    for outage_ms in [0, 5000] {
        let (mut world, task) = swarm(&database());
        world.change_leader(outage_ms);
        world.node(1).kill(task);
        world.settle();
        assert_eq!(world.state().task(task).unwrap().status.state, TaskState::Failed);
        assert_eq!((world.serving("a").len(), world.checker.outages.restarts), (1, 0));
    }
}

#[test]
fn restarts_in_place_use_the_attempts_of_the_slot() {
    let (mut world, task) = swarm(&database().restart(RestartCondition::Any, 0, 2));
    world.change_leader(OUTAGE_MS);
    assert_eq!([(); 3].map(|()| survives_crash(&mut world, task)), [true, true, false]);
    world.run(OUTAGE_MS);
    assert!(failure(world.summary("a").tasks).contains("its 2 restarts are used up"));
}

#[test]
fn a_job_and_a_task_without_restarts_stay_dead() {
    let job = Spec::job("a", 1, 1).runs(Program::Exit { after_ms: 60_000, code: 0 });
    for spec in [job, database().restart(RestartCondition::None, 0, 0)] {
        let (mut world, task) = swarm(&spec);
        world.change_leader(OUTAGE_MS);
        assert!(!survives_crash(&mut world, task));
    }
}

#[test]
fn a_new_daemon_goes_on_restarting_and_counting_but_a_boot_ends_that() {
    let (mut world, task) = swarm(&database().secret("key").restart(RestartCondition::Any, 0, 3));
    world.cut(1);
    for _ in 0..3 {
        world.run(1000);
        world.restart_daemon(1);
        assert!(survives_crash(&mut world, task));
    }
    world.restart_daemon(1);
    assert!(!survives_crash(&mut world, task));

    let (mut world, _) = swarm(&database());
    world.cut(1);
    world.run(1000);
    world.reboot(1);
    world.run(60_000);
    assert_eq!(world.serving("a"), [].into());
}

#[test]
fn a_stop_that_waits_behind_a_restart_still_precedes_the_successor() {
    let (mut world, task) = swarm(&database());
    world.cut_incoming(1);
    world.update(&database().env("V=2"));
    assert!(survives_crash(&mut world, task));
    world.reconnect(1);
    world.settle_watching(|world| assert!(world.node(1).live().count() <= 1));
    assert_eq!(update_status(&world).state, UpdateState::Completed);
    assert!(!world.serving("a").contains(&task));
}

#[test]
fn a_task_that_restarts_gets_no_traffic_until_it_is_healthy() {
    let (mut world, task) = swarm(&database().runs(Program::Healthy { after_ms: 10_000 }));
    world.change_leader(13_000);
    world.node(1).kill(task);
    world.run(16_000);
    assert_eq!(world.why("a"), ["is restarting in place: it is broken"]);
    world.settle();
    assert!(world.state().task(task).unwrap().is_serving());
}

/// Begins a move or a restore of the volume `data`.
pub(super) fn hold(world: &mut World, intent: Intent) {
    let Ok(WorkloadAnswer::TransferPlan(json)) = world.read(&WorkloadRead::PlanTransfer(intent.clone())) else {
        panic!("it has no plan")
    };
    let plan: Plan = serde_json::from_str(&json).unwrap();
    let claims = plan.claims.iter().map(|claim| (claim.name.clone(), (claim.node, claim.generation))).collect();
    world.try_write(WorkloadWrite::Transfer { hold: 1, step: Step::Hold { intent, claims } }).unwrap();
}

#[test]
fn a_task_whose_volume_is_held_stays_dead_even_before_its_stop() {
    let (mut world, task) = swarm(&database());
    world.change_leader(OUTAGE_MS);
    hold(&mut world, Intent { is_move: true, ..Intent::import("data", NodeId(1), NodeId(2)) });
    world.run(1000);
    assert!(world.state().task(task).unwrap().is_wanted());
    assert!(!survives_crash(&mut world, task));
}

/// Declares n1 down, and returns whether its task runs on after its return.
fn is_taken_back(spec: &Spec, meanwhile: impl FnOnce(&mut World)) -> bool {
    let (mut world, task) = swarm(spec);
    world.cut(1);
    world.run(DOWN_AFTER_MS + 20_000);
    assert!(!world.state().task(task).unwrap().is_wanted());
    meanwhile(&mut world);
    world.run(1000);
    world.reconnect(1);
    world.settle();
    assert!(
        world
            .tasks("a")
            .iter()
            .all(|task| task.status.state.is_terminal() || Record::of(task).succession != Succession::Awaited)
    );
    world.serving("a").contains(&task)
}

#[test]
fn a_node_that_returns_keeps_the_tasks_that_could_run_nowhere_else() {
    let constrained = Spec::replicated("a", 1).constraint("node.hostname==n1");
    let without_restarts = database().restart(RestartCondition::None, 0, 0);
    for spec in [database(), constrained, Spec::new("a", ServiceMode::Global), without_restarts] {
        assert!(is_taken_back(&spec, |_| {}), "{:?}", spec.0);
        assert!(is_taken_back(&spec, |world| world.change_leader(0)), "{:?}", spec.0);
    }
}

#[test]
fn a_task_that_was_taken_back_is_the_only_one_of_its_slot_and_is_updated_like_any_other() {
    let (mut world, task) = swarm(&database());
    world.cut(1);
    world.run(DOWN_AFTER_MS + 1000);
    assert!(survives_crash(&mut world, task));
    world.reconnect(1);
    world.settle();
    assert_eq!(world.tasks("a").iter().map(|task| task.id).collect::<Vec<_>>(), [task]);
    world.update(&database().env("V=2"));
    world.settle();
    assert_eq!(update_status(&world).state, UpdateState::Completed);
    assert!(!world.serving("a").contains(&task));
}

#[test]
fn a_task_is_not_taken_back_if_it_was_replaced_or_is_no_longer_wanted() {
    assert!(!is_taken_back(&Spec::replicated("a", 1), |_| {}));
    assert!(!is_taken_back(&database(), |world| world.update(&database().env("V=2"))));
    assert!(!is_taken_back(&database(), |world| world.scale("a", 0)));
    assert!(!is_taken_back(&database(), |world| world.update(&database().label("skep.stopped", "true"))));
    assert!(!is_taken_back(&database(), |world| set_availability(world, 1, Availability::Drain)));
    assert!(!is_taken_back(&database(), |world| hold(world, Intent::restore("data", NodeId(2), true))));
}

//! The orchestrator's work grows with the number of slots, and not with its square.

use super::*;
use crate::world::SLICE_TASKS;
use skep_manager::orchestrator::audit::take_reads;

/// `begin` makes a swarm with so many slots, and begins something that passes through all of them.
#[track_caller]
fn check_linear(begin: impl Fn(u64) -> World) {
    let [few, many] = [15, 60].map(|slots| {
        let mut world = begin(slots);
        take_reads();
        world.settle();
        assert_eq!(world.summary("a").tasks, Convergence::Converged);
        take_reads()
    });
    assert!((3 * few..5 * few).contains(&many), "four times the slots took {many} reads instead of {few}");
}

fn paced(spec: Spec) -> Spec {
    spec.updates(UpdateOrder::StopFirst, 2, FailureAction::Pause)
}

fn updating(nodes: u64, spec: Spec) -> World {
    let spec = paced(spec);
    let mut world = settled(nodes.into(), &spec);
    world.update(&spec.env("V=2"));
    world
}

#[test]
fn an_update_of_a_replicated_service_is_linear() {
    check_linear(|slots| updating(3, Spec::replicated("a", slots)));
}

#[test]
fn an_update_of_a_global_service_is_linear() {
    check_linear(|slots| updating(slots, Spec::new("a", ServiceMode::Global)));
}

#[test]
fn a_drain_is_linear() {
    check_linear(|slots| {
        let mut world = settled(3, &paced(Spec::replicated("a", slots)));
        set_availability(&mut world, 1, Availability::Drain);
        world
    });
}

#[test]
fn a_job_is_linear() {
    check_linear(|slots| {
        let mut world = World::new(1, 3);
        world.create(&Spec::job("a", slots, 2));
        world
    });
}

#[test]
fn an_update_of_replicas_that_fit_nowhere_is_linear() {
    let [few, many] = [15, 60].map(|slots| {
        let mut world = updating(3, Spec::replicated("a", slots).memory(3 * GIB));
        take_reads();
        world.settle();
        assert_eq!((update_status(&world).state, world.summary("a").up_to_date), (UpdateState::Completed, 3));
        take_reads()
    });
    assert!(many < 6 * few, "four times the slots took {many} reads instead of {few}");
}

#[test]
fn a_new_leader_starts_a_task_before_it_has_checked_the_others_and_then_checks_them_all() {
    let mut world = World::new(1, 3);
    let names: Vec<_> = (0..12).map(|number| format!("s{number}")).collect();
    for name in &names {
        world.create(&Spec::replicated(name, SLICE_TASKS / 2));
    }
    world.settle();
    // No event tells the new leader of this.
    let last = names.iter().max_by_key(|name| world.summary(name).service.id).unwrap();
    world.scale(last, SLICE_TASKS / 2 + 1);
    world.change_leader(0);
    take_reads();
    world.run(1);
    assert!((1..=SLICE_TASKS).contains(&take_reads()));
    world.create(&Spec::replicated("new", 1));
    while world.tasks("new").is_empty() {
        world.run(1);
    }
    assert_eq!(world.tasks(last).len() as u64, SLICE_TASKS / 2);
    world.run(5000);
    assert_eq!((world.summary("new").running, world.summary(last).running), (1, SLICE_TASKS / 2 + 1));
}

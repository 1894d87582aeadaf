//! No decision depends on the words of a task's status.

use super::*;
use crate::node::ReportFormat;
use skep_base::types::workload::ReasonKind;
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};

/// `story` says whether the swarm has understood its nodes. The swarm fails only if it has neither details nor the old words.
#[track_caller]
fn check(story: fn(&mut World) -> bool) {
    let is_understood = |dialect| {
        let mut world = World::new(1, 1);
        world.node(1).dialect = dialect;
        story(&mut world)
    };
    assert!(is_understood(ReportFormat::Reworded), "other words");
    assert!(is_understood(ReportFormat::WordsOnly), "no details");
    // A checker may object before the story ends.
    let control = std::panic::catch_unwind(|| is_understood(ReportFormat::RewordedOnly));
    assert!(!control.unwrap_or(false), "the story depends on no detail");
}

fn start(world: &mut World, spec: &Spec) {
    world.create(spec);
    world.settle();
}

#[test]
fn a_reboot_waits_for_no_restart_delay() {
    check(|world| {
        start(world, &Spec::replicated("a", 1).restart(RestartCondition::OnFailure, 60_000, 1));
        world.reboot(1);
        world.run(200);
        world.serving("a").len() == 1
    });
}

#[test]
fn a_task_with_a_volume_waits_for_its_node_after_a_shutdown() {
    check(|world| {
        start(world, &Spec::replicated("a", 1).in_container().volume("data"));
        world.shut_down(1);
        world.run(2000);
        world.why("a").iter().any(|reason| reason.starts_with("waits for node n1, which was shut down"))
    });
}

#[test]
fn a_failed_pull_pauses_the_update() {
    check(|world| {
        let spec = |image: &str| Spec::replicated("a", 1).container(|it| it.image = image.to_owned());
        start(world, &spec("one"));
        world.update(&spec("missing").updates(UpdateOrder::StopFirst, 1, FailureAction::Pause));
        world.run(5000);
        update_status(world).state == UpdateState::Paused
    });
}

#[test]
fn a_task_that_runs_out_of_memory_is_logged() {
    check(|world| {
        start(world, &Spec::replicated("a", 1));
        world.log.lock().unwrap().clear();
        let now_ms = world.now_ms;
        world.node(1).run_out_of_memory(now_ms);
        world.run(200);
        let failed = world.tasks("a").into_iter().find(|task| task.status.state == TaskState::Failed).unwrap();
        world.log.lock().unwrap().iter().any(|line| line.ends_with(&format!(" was {}", failed.status.error)))
    });
}

#[test]
fn a_slow_start_is_no_obstacle() {
    check(|world| {
        world.create(&Spec::replicated("a", 1).runs(Program::Healthy { after_ms: 4000 }));
        world.run(2000);
        let answer = world.read(&WorkloadRead::Reasons("a".to_owned()));
        matches!(answer, Ok(WorkloadAnswer::Reasons(reasons)) if matches!(reasons[..], [(ReasonKind::Step, _)]))
    });
}

use super::*;
use skep_base::types::workload::overview::{Health, Overview, PhaseCounts};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_manager::control::workload::gauges;

fn overview(world: &World) -> Overview {
    let Ok(WorkloadAnswer::Overview(overview)) = world.read(&WorkloadRead::Overview) else { panic!("no overview") };
    *overview
}

#[test]
fn the_overview_and_the_gauges_count_slots_and_not_history() {
    let mut world = settled(2, &Spec::replicated("a", 4).env("KEY=hunter2").label("owner", "hunter2"));
    world.create(&Spec::replicated("b", 1).runs(CRASH).restart(RestartCondition::Any, 100, 3));
    world.create(&Spec::replicated("c", 2).constraint("node.role==manager").constraint("node.role==worker"));
    world.settle();
    let shown = overview(&world);
    assert_eq!(shown.tasks, PhaseCounts { running: 4, failing: 1, pending: 2, ..PhaseCounts::default() });
    let rows: Vec<_> = shown.services.iter().map(|it| (it.health, it.restarts, it.reasons.len())).collect();
    assert_eq!(rows, [(Health::Converged, 0, 0), (Health::Failed, 3, 1), (Health::Converging, 0, 1)]);
    assert_eq!(shown.nodes.iter().map(|node| node.tasks.tiles.len()).sum::<usize>(), 5);
    assert_eq!(shown.unassigned.tiles.len(), 2);
    assert!(!format!("{shown:?}").contains("hunter2"));
    let text = gauges(&world.state(), 0);
    for line in [
        "skep_nodes{state=\"ready\"} 2",
        "skep_tasks{state=\"pending\"} 2",
        "skep_service_running_tasks{service=\"a\"} 4",
        "skep_service_desired_tasks{service=\"c\"} 2",
        "skep_service_restarts{service=\"b\"} 3",
        "skep_service_failed{service=\"b\"} 1",
    ] {
        assert!(text.lines().any(|it| it == line), "{line}: {text}");
    }
}

#[test]
fn a_task_in_its_restart_delay_is_failing_and_one_on_a_down_node_is_lost() {
    let mut world = settled(2, &Spec::replicated("a", 2).label("skep.disconnect.wait", "never"));
    world.create(&Spec::replicated("b", 1).constraint("node.hostname==n2").runs(CRASH).restart(
        RestartCondition::Any,
        10 * DOWN_AFTER_MS,
        0,
    ));
    world.run(2000);
    world.cut(1);
    world.run(2 * DOWN_AFTER_MS);
    assert_eq!(overview(&world).tasks, PhaseCounts { running: 1, lost: 1, failing: 1, ..PhaseCounts::default() });
}

#[test]
fn the_overview_of_a_large_swarm_aggregates_and_lists_the_nodes_in_trouble() {
    let mut world = World::new(1, 210);
    world.create(&Spec::replicated("a", 130).constraint("node.labels.disk==ssd"));
    set_availability(&mut world, 99, Availability::Drain);
    world.settle();
    let shown = overview(&world);
    assert_eq!((shown.node_count, shown.nodes.len()), (210, 200));
    assert!(shown.nodes.iter().any(|node| node.availability == Availability::Drain));
    assert_eq!((shown.unassigned.counts.pending, shown.unassigned.tiles.len()), (130, 0));
}

#[test]
fn no_text_of_a_task_reaches_the_overview_or_the_gauges_in_any_state() {
    use skep_base::types::Operation;
    use skep_base::types::object::TaskState::{Assigned, Failed, Orphaned, Preparing, Rejected, Running, Starting};
    for state in [Assigned, Preparing, Starting, Running, Failed, Rejected, Orphaned] {
        let mut world = World::new(1, 1);
        world.create(&Spec::replicated("a", 1));
        world.settle();
        let mut task = world.tasks("a").remove(0);
        task.id = skep_base::types::ObjectId(1);
        task.status.state = state;
        task.status.message = "hunter2".to_owned();
        task.status.error = "hunter2".to_owned();
        task.slot = 2;
        world.scale("a", 2);
        world.commit(vec![Operation::Create(task.into())]);
        assert!(world.why("a").concat().contains("hunter2"), "{state:?}");
        let shown = overview(&world);
        assert_eq!(shown.services[0].reasons.len(), 1, "{state:?}");
        assert!(!format!("{shown:?}{}", gauges(&world.state(), 0)).contains("hunter2"), "{shown:?}");
    }
}

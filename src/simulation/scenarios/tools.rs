//! What tools that were written for Swarm rely on.

use super::*;
use skep_manager::orchestrator::update::was_left_unchanged;

fn version(number: u32) -> Spec {
    Spec::replicated("a", 2).env(&format!("V={number}"))
}

fn service(world: &World) -> Service {
    world.summary("a").service
}

#[test]
fn an_update_without_change_is_marked_and_keeps_the_target_of_a_rollback() {
    let mut world = settled(1, &version(1));
    assert!(!was_left_unchanged(&service(&world)));
    let spelled_out = version(2).with(|spec| {
        spec.update = Some(skep_manager::settings::update_config(spec.update));
        spec.task.placement = Some(Placement::default());
        spec.endpoint = Some(EndpointSpec::default());
    });
    for (spec, is_unchanged) in [(version(1), true), (version(2), false), (version(2), true), (spelled_out, true)] {
        world.update(&spec);
        let written = service(&world);
        world.settle();
        assert_eq!(was_left_unchanged(&service(&world)), is_unchanged);
        assert_eq!(service(&world).meta.version == written.meta.version, is_unchanged);
    }
    world.try_write(WorkloadWrite::RollbackService { service: "a".to_owned() }).unwrap();
    assert_eq!(service(&world).spec.task, version(1).0.task);
    assert!(!was_left_unchanged(&service(&world)));
}

#[test]
fn a_forced_update_to_or_from_no_replicas_is_the_last_write_of_the_service() {
    let mut world = settled(1, &version(1));
    for (force_update, replicas) in (1..).zip([0, 2, 0]) {
        let mode = ServiceMode::Replicated { replicas };
        world.update(&version(1).with(|spec| {
            spec.mode = mode;
            spec.task.force_update = force_update;
        }));
        let written = service(&world).meta.version;
        world.settle();
        assert_eq!(world.serving("a").len() as u64, replicas);
        assert_eq!(service(&world).meta.version, written);
    }
}

#[test]
fn what_swarm_ignores_is_accepted_with_a_warning_and_has_no_effect() {
    let mut world = World::new(1, 2);
    world.create_secret("key");
    let network = world.create_network("net", "10.1.0.0/24");
    let spec = Spec::replicated("a", 2).in_container().network(network).secret("key");
    let named = GenericResource::Named { kind: "gpu".to_owned(), value: "x".to_owned() };
    let spec = spec
        .placement(|it| it.preferences = vec!["node.id".to_owned(), "zone".to_owned()])
        .reserve(|it| it.generic.push(named))
        .container(|it| it.secrets[0].target.as_mut().unwrap().mode = 600)
        .with(|it| it.task.networks[0].driver_options = [("a".to_owned(), "b".to_owned())].into());
    let warnings = skep_manager::settings::warnings::of_service(&spec.0);
    for field in ["placement-pref node.id", "placement-pref zone", "generic-resource gpu=x", "driver-opt a", "01130"] {
        assert!(warnings.iter().any(|warning| warning.contains(field)), "{field}: {warnings:?}");
    }
    world.create(&spec);
    world.settle();
    assert_eq!(world.spread("a"), [1, 1]);
    assert!(!world.tasks("a")[0].networks[0].driver_options.contains_key("a"));
}

#[test]
fn the_counts_of_a_generic_resource_that_is_named_twice_add_up() {
    let mut world = World::new(1, 1);
    world.equip(1);
    world.create(&Spec::replicated("a", 2).generic("gpu", 1).reserve(|it| it.generic.push(it.generic[0].clone())));
    world.settle();
    let placed = world.tasks("a").into_iter().filter(|task| task.node_id.is_some());
    assert_eq!(placed.map(|task| task.assigned_generic_resources.len()).collect::<Vec<_>>(), [2]);
}

//! A slot with pinned data keeps its host name in a Compose project.

use super::*;

fn broker(name: &str) -> Spec {
    let spec = Spec::replicated(name, 1).in_container().volume("data").label("skep.volumes.concurrent", "data");
    spec.label("skep.volumes", "pin").label("skep.up", "true")
}

/// Returns the host name that the service's container has on the first node.
fn hostname(world: &World, service: &str) -> String {
    let process = world.nodes[0].live().find(|process| process.task.service_annotations.name == service).unwrap();
    match process.task.spec.container().unwrap().hostname.as_str() {
        "" => process.status.container.as_ref().unwrap().container_id[..12].to_owned(),
        name => name.to_owned(),
    }
}

/// Checks the name after a crash, an update, and the end of the slot with all its history.
#[track_caller]
fn check_name_lasts(world: &mut World, service: &str, expected: &str) {
    let task = *world.serving(service).first().unwrap();
    world.node(1).kill(task);
    world.settle();
    assert_eq!(hostname(world, service), expected);
    world.update(&broker(service).env("V=2"));
    world.settle();
    assert_eq!(hostname(world, service), expected);
    world.scale(service, 0);
    world.settle();
    assert!(world.tasks(service).is_empty());
    world.scale(service, 1);
    world.settle();
    assert_eq!(hostname(world, service), expected);
}

#[test]
fn a_new_slot_is_named_after_its_stack_its_service_and_its_number() {
    let mut world = settled(1, &broker("shop_mq"));
    assert_eq!(hostname(&world, "shop_mq"), "shop-mq-1");
    check_name_lasts(&mut world, "shop_mq", "shop-mq-1");

    let long = "a".repeat(63);
    assert_eq!(hostname(&settled(1, &broker(&long)), &long).len(), 63);
}

#[test]
fn a_slot_from_before_the_upgrade_keeps_the_name_of_its_running_task() {
    let mut world = World::new(1, 1);
    // These tasks get no host name, like those that 0.4.0 has stored.
    for service in ["a", "b"] {
        world.create(&broker(service).with(|spec| drop(spec.annotations.labels.remove("skep.up"))));
    }
    world.settle();
    let before = ["a", "b"].map(|service| (service, hostname(&world, service), world.serving(service)));
    for service in ["a", "b"] {
        world.update(&broker(service));
    }
    world.change_leader(100);
    world.settle();
    for (service, name, tasks) in before {
        assert_eq!(name.len(), 12);
        assert_eq!(world.serving(service), tasks);
        check_name_lasts(&mut world, service, &name);
    }
}

#[test]
fn a_name_in_the_spec_comes_first_and_other_services_get_none() {
    let named = broker("a").container(|container| container.hostname = "rabbit".to_owned());
    assert_eq!(hostname(&settled(1, &named), "a"), "rabbit");
    let of_swarm = broker("a").with(|spec| drop(spec.annotations.labels.remove("skep.up")));
    let without_data = broker("a").container(|container| container.mounts.clear());
    for spec in [of_swarm, without_data] {
        assert_eq!(hostname(&settled(1, &spec), "a").len(), 12);
    }
}

use super::*;
use skep_base::types::Code;
use skep_base::types::workload::docker_socket::{LABEL, READ_ONLY};

fn mounting(kind: MountKind, source: &str) -> Spec {
    let source = source.to_owned();
    let target = "/m".to_owned();
    let mount = Mount { kind, source, target, read_only: true, consistency: MountConsistency::Default };
    Spec::replicated("a", 1).in_container().container(|it| it.mounts = vec![mount])
}

fn bind(source: &str) -> Spec {
    mounting(MountKind::Bind(BindOptions::default()), source)
}

fn read_only() -> Spec {
    bind("/var/run/docker.sock").label(LABEL, READ_ONLY)
}

fn labels_of_wanted_tasks(world: &World) -> Vec<bool> {
    let tasks = world.tasks("a").into_iter().filter(Task::is_wanted);
    tasks.map(|task| task.service_annotations.labels.contains_key(LABEL)).collect()
}

#[test]
fn a_spec_that_would_get_the_full_socket_in_spite_of_the_label_is_refused() {
    let mut world = World::new(1, 1);
    let driver = Driver { name: "local".to_owned(), options: [("device".to_owned(), "/run".to_owned())].into() };
    let volume = MountKind::Volume(VolumeOptions { driver: Some(driver), ..VolumeOptions::default() });
    let full = || bind("/var/run/docker.sock");
    for (spec, expected) in [
        (full().label(LABEL, "readonly"), "it must be read-only"),
        (full().label(LABEL, ""), "it must be read-only"),
        (full().label("Skep.Docker-Socket", READ_ONLY), "misplaced or misspelt"),
        (full().container(|it| drop(it.labels.insert(LABEL.into(), READ_ONLY.into()))), "misplaced or misspelt"),
        (Spec::replicated("a", 1).label(LABEL, READ_ONLY), "needs a container"),
        (bind("/").label(LABEL, READ_ONLY), "the full Docker socket"),
        (bind("/etc/../var//run/").label(LABEL, READ_ONLY), "the full Docker socket"),
        (mounting(volume, "v").label(LABEL, READ_ONLY), "the full Docker socket"),
    ] {
        let status = world.try_write(WorkloadWrite::CreateService(spec.0.into())).unwrap_err();
        assert!(status.code == Code::InvalidArgument && status.message.contains(expected), "{status:?}");
    }
}

#[test]
fn adding_or_removing_the_label_replaces_the_tasks() {
    let mut world = World::new(1, 1);
    world.create(&bind("/var/run/docker.sock"));
    world.settle();
    for (spec, has_label) in [(read_only(), true), (bind("/var/run/docker.sock"), false)] {
        world.update(&spec);
        world.settle();
        assert_eq!(labels_of_wanted_tasks(&world), [has_label]);
    }
}

#[test]
fn a_task_that_restarts_with_its_old_spec_keeps_its_read_only_socket() {
    let mut world = World::new(1, 1);
    world.create(&read_only().with(|it| it.mode = ServiceMode::Replicated { replicas: 2 }));
    world.settle();
    let old = world.serving("a");
    world.update(&Spec::replicated("a", 2).runs(CRASH).in_container());
    world.run(10_000);
    assert_eq!(update_status(&world).state, UpdateState::Paused);
    let survivor = *world.serving("a").intersection(&old).next().unwrap();
    world.node(1).kill(survivor);
    world.run(10_000);
    let has_mount = |task: &Task| !task.spec.container().unwrap().mounts.is_empty();
    let restarted = world.tasks("a").into_iter().find(|task| task.is_wanted() && has_mount(task)).unwrap();
    assert!(restarted.id != survivor && restarted.service_annotations.labels.contains_key(LABEL));
}

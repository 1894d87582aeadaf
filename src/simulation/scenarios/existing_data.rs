//! Guarantee 17: pinned data that exists is found.

use super::*;
use skep_base::types::object::{BindOptions, Mount, MountKind, Runtime};
use skep_base::types::workload::survey::{Found, WritingContainer};
use skep_base::types::workload::volumes::loss::UnconfirmedLoss;
use skep_base::types::workload::volumes::{LABEL, PIN, STACK_LABEL};
use skep_base::types::{Code, NodeId, Status};

fn slow(name: &str) -> Spec {
    Spec::replicated(name, 1).runs(Program::Serve { stop_ms: 3000 }).in_container()
}

fn pinned(name: &str, volume: &str) -> Spec {
    slow(name).volume(volume).label(LABEL, PIN)
}

fn with_bind(spec: Spec, path: &str) -> Spec {
    let mut spec = spec.label(STACK_LABEL, "app");
    let Runtime::Container(container) = &mut spec.0.task.runtime else { panic!() };
    let kind = MountKind::Bind(BindOptions::default());
    let source = path.to_owned();
    let target = "/data".to_owned();
    container.mounts.push(Mount { kind, source, target, read_only: false, consistency: Default::default() });
    spec
}

fn put(world: &mut World, node: usize, volume: &str, found: Found) {
    world.node(node).volumes.insert(volume.to_owned(), found);
}

fn written_by(project: &str) -> Found {
    let writer = WritingContainer { container: "app-db-1".to_owned(), project: Some(project.to_owned()) };
    Found { writers: vec![writer], ..Found::default() }
}

fn claim(world: &mut World, name: &str, node: u128) -> Result<(), Status> {
    world.try_write(WorkloadWrite::ClaimVolume { name: name.to_owned(), node: NodeId(node).to_string(), found: None })
}

fn remove(world: &mut World, service: &str) {
    world.try_write(WorkloadWrite::RemoveService { service: service.to_owned(), if_version: None }).unwrap();
}

#[track_caller]
fn check_waits(world: &mut World, service: &str, why: &str) {
    world.settle();
    assert!(world.serving(service).is_empty() && world.why(service)[0].contains(why), "{:?}", world.why(service));
}

#[track_caller]
fn check_runs(world: &mut World, service: &str, spread: [usize; 3]) {
    world.settle();
    assert_eq!(world.spread(service), spread, "{:?}", world.why(service));
}

#[test]
fn the_first_claim_goes_to_the_node_that_has_data_even_if_the_task_must_wait_for_it() {
    let mut world = World::new(1, 3);
    put(&mut world, 3, "data", Found::default());
    put(&mut world, 2, "data", Found { is_empty: true, ..Found::default() });
    set_availability(&mut world, 3, Availability::Drain);
    world.create(&pinned("a", "data"));
    check_waits(&mut world, "a", "volume data is pinned to node n3, which is drained");
    set_availability(&mut world, 3, Availability::Active);
    check_runs(&mut world, "a", [0, 0, 1]);
}

#[test]
fn a_task_follows_the_data_of_a_service_that_it_must_meet() {
    let mut world = World::new(1, 3);
    put(&mut world, 3, "old", Found::default());
    world.create(&Spec::replicated("b", 0).in_container().volume("new").volume("old").label(LABEL, PIN));
    world.create(&pinned("a", "new"));
    check_runs(&mut world, "a", [0, 0, 1]);
}

#[test]
fn among_several_copies_the_operator_or_a_constraint_chooses() {
    let mut world = World::new(1, 3);
    for (node, volume) in [(2, "one"), (3, "one"), (2, "two"), (3, "two")] {
        put(&mut world, node, volume, Found::default());
    }
    world.create(&pinned("a", "one"));
    world.create(&pinned("b", "two").constraint("node.hostname==n2"));
    check_waits(&mut world, "a", "several nodes have a volume one (n2, n3); `skep volume claim one NODE`");
    claim(&mut world, "one", 3).unwrap();
    check_runs(&mut world, "a", [0, 0, 1]);
    check_runs(&mut world, "b", [0, 1, 0]);
    assert_eq!(claim(&mut world, "one", 2).unwrap_err().code, Code::AlreadyExists);
    assert_eq!(claim(&mut world, "../one", 2).unwrap_err().code, Code::InvalidArgument);
}

#[test]
fn a_silent_node_holds_up_a_first_claim_and_no_restart() {
    let mut world = World::new(1, 3);
    world.create(&pinned("old", "kept"));
    check_runs(&mut world, "old", [1, 0, 0]);
    put(&mut world, 3, "data", Found::default());
    world.cut(3);
    world.create(&pinned("a", "data"));
    world.update(&pinned("old", "kept").env("A=b"));
    for span_ms in [10_000, DOWN_AFTER_MS] {
        world.run(span_ms);
        assert!(
            world.why("a")[0].contains("node n3 cannot be asked whether it has volume data"),
            "{:?}",
            world.why("a")
        );
        assert_eq!((world.spread("a"), world.spread("old")), (vec![0; 3], vec![1, 0, 0]));
    }
    world.reconnect(3);
    check_runs(&mut world, "a", [0, 0, 1]);
}

#[test]
fn a_released_volume_does_not_wait_for_its_lost_node() {
    let mut world = World::new(1, 3);
    world.create(&pinned("a", "data"));
    check_runs(&mut world, "a", [1, 0, 0]);
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    world.try_write(WorkloadWrite::ReleaseVolume { name: "data".to_owned(), node: None }).unwrap();
    world.run(5000);
    assert_eq!(world.spread("a")[1..], [1, 0]);
}

#[test]
fn no_task_starts_beside_a_container_of_compose() {
    let mut world = World::new(1, 3);
    let spec = pinned("a", "data").label(STACK_LABEL, "app");
    put(&mut world, 2, "data", written_by("other"));
    world.create(&spec);
    check_waits(
        &mut world,
        "a",
        "the container app-db-1 on n2 writes to data; run `docker compose -p other stop` there",
    );
    put(&mut world, 2, "data", Found::default());
    check_runs(&mut world, "a", [0, 1, 0]);

    // With its claim made, the volume may be shared, but not with the project that the stack has replaced.
    put(&mut world, 2, "data", written_by("other"));
    world.update(&spec.clone().env("A=1"));
    check_runs(&mut world, "a", [0, 1, 0]);
    put(&mut world, 2, "data", written_by("app"));
    world.update(&spec.env("A=2"));
    check_waits(&mut world, "a", "`docker compose -p app stop`");
}

#[test]
fn a_missing_external_volume_is_not_created() {
    let mut world = World::new(1, 3);
    world.create(&pinned("a", "data").label(STACK_LABEL, "app"));
    check_waits(&mut world, "a", "no node has the external volume data");
    put(&mut world, 3, "data", Found { is_empty: true, ..Found::default() });
    check_runs(&mut world, "a", [0, 0, 1]);
}

#[test]
fn the_claim_of_a_path_ties_only_its_own_stack_unless_the_path_is_shared() {
    let mut world = World::new(1, 3);
    put(&mut world, 3, "app:/srv/data", Found::default());
    claim(&mut world, "app:/srv/data", 3).unwrap();
    world.create(&with_bind(slow("a"), "/srv/data/").label("skep.volumes.concurrent", "/data"));
    check_runs(&mut world, "a", [0, 0, 1]);
    set_availability(&mut world, 3, Availability::Drain);
    check_waits(&mut world, "a", "app:/srv/data is pinned to node n3, which is drained");
    world.create(
        &with_bind(slow("b"), "/srv/data").label(STACK_LABEL, "other").label("skep.volumes.concurrent", "/data"),
    );
    check_runs(&mut world, "b", [1, 0, 0]);
    world.create(&with_bind(slow("c"), "/srv/data").label("skep.volumes.shared", "/srv"));
    check_runs(&mut world, "c", [0, 1, 0]);
}

#[test]
fn a_disposable_volume_gets_no_claim() {
    let mut world = World::new(1, 3);
    world.create(&pinned("a", "cache").label("skep.volumes.disposable", "cache"));
    check_runs(&mut world, "a", [1, 0, 0]);
    set_availability(&mut world, 1, Availability::Drain);
    check_runs(&mut world, "a", [0, 1, 0]);
}

#[test]
fn a_renamed_service_waits_until_the_removed_one_has_stopped() {
    for spec in [|name| pinned(name, "data"), |name| with_bind(slow(name), "/srv/data")] {
        let mut world = World::new(1, 3);
        put(&mut world, 1, "app:/srv/data", Found::default());
        claim(&mut world, "app:/srv/data", 1).unwrap();
        world.create(&spec("db"));
        check_runs(&mut world, "db", [1, 0, 0]);
        remove(&mut world, "db");
        world.create(&spec("postgres"));
        world.settle_watching(|world| assert!(world.node(1).live().count() <= 1, "two writers"));
        assert_eq!(world.spread("postgres"), [1, 0, 0]);
    }
}

#[test]
fn a_task_waits_for_a_vanished_path_until_it_is_back_or_released() {
    const NAME: &str = "app:/mnt/db";
    let on = |point: &str| Found { mount_point: Some(point.to_owned()), ..Found::default() };
    let mut world = World::new(1, 3);
    let start_anew = |world: &mut World| {
        remove(world, "a");
        world.settle();
        world.create(&with_bind(slow("a"), "/mnt/db"));
    };
    put(&mut world, 2, NAME, on("/mnt"));
    claim(&mut world, NAME, 2).unwrap();
    world.create(&with_bind(slow("a"), "/mnt/db"));
    check_runs(&mut world, "a", [0, 1, 0]);

    put(&mut world, 2, NAME, on("/"));
    start_anew(&mut world);
    check_waits(&mut world, "a", "the disk of the pinned path /mnt/db is not mounted at /mnt on n2");
    put(&mut world, 2, NAME, on("/mnt"));
    check_runs(&mut world, "a", [0, 1, 0]);

    world.node(2).volumes.remove(NAME);
    start_anew(&mut world);
    check_waits(&mut world, "a", "`skep volume release app:/mnt/db --node n2`");
    world.try_write(WorkloadWrite::ReleaseVolume { name: NAME.to_owned(), node: Some("n2".to_owned()) }).unwrap();
    check_runs(&mut world, "a", [0, 1, 0]);
}

#[test]
fn the_tasks_of_a_node_with_an_older_disk_stop_and_wait_until_the_loss_is_accepted() {
    let mut world = World::new(1, 3);
    claim(&mut world, "data", 2).unwrap();
    world.create(&pinned("a", "data"));
    check_runs(&mut world, "a", [0, 1, 0]);
    let set_loss = |world: &mut World, loss| {
        let state = world.state();
        let mut claim = skep_manager::volumes::find(&state, "data").unwrap();
        claim.loss = loss;
        world.commit(skep_manager::records::put_admitted(&state, &claim));
    };

    set_loss(&mut world, Some(UnconfirmedLoss::of_rolled_back_node(Default::default())));
    check_waits(&mut world, "a", "`skep volume accept data`");
    set_loss(&mut world, None);
    check_runs(&mut world, "a", [0, 1, 0]);
}

#[test]
fn a_volume_that_its_node_has_found_empty_is_one_notice_unless_it_may_shrink() {
    for may_shrink in [false, true] {
        let mut world =
            settled(1, &Spec::replicated("a", 1).in_container().volume("data").label("skep.volumes", "pin"));
        let claim = |world: &World| skep_manager::volumes::find(&world.state(), "data").unwrap();
        let mut changed = claim(&world);
        changed.may_shrink = may_shrink;
        world.commit(skep_manager::records::put(&world.state(), &changed).unwrap());
        // The node's clock is ahead.
        let emptied = [("data".to_owned(), skep_base::types::Timestamp(world.wall_ms() + 600_000))];
        world.change_node(1, |node| node.description.update_facts(|facts| facts.emptied_volumes = emptied.into()));
        replaces_nothing(&mut world, 1, |_| {});
        let expected = (!may_shrink).then(|| "volume data has become empty".to_owned());
        assert_eq!(claim(&world).loss.map(|loss| loss.describe("data")), expected);
    }
}

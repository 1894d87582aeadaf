//! After a boot, services start in the order of `depends_on`.

use super::*;

#[test]
fn after_a_power_cut_a_chain_starts_in_order() {
    for mode in [ServiceMode::Replicated { replicas: 2 }, ServiceMode::Global] {
        let app = Spec::new("app", mode).runs(SLOW).label("skep.depends-on", "db:ready");
        let mut world = project(1, &[db(), app, web("app:ready")]);
        world.change_leader(20_000);
        world.reboot(1);
        world.run(25_000);
        let why = world.why("web").concat();
        assert!(why.contains("waits until app is healthy (depends_on)"), "{why}");
        check_order(&mut world, &["db", "app", "web"]);
    }
}

#[test]
fn the_order_holds_however_long_a_clean_reboot_takes() {
    for off_ms in [10_000, 3_600_000] {
        let mut world = project(1, &[db().in_container().volume("data"), web("db:ready")]);
        world.shut_down(1);
        world.run(5000);
        world.cut(1);
        world.run(off_ms);
        let why = world.why("web").concat();
        assert!(!why.contains("depends_on") && !why.contains("about to start"), "{why}");
        world.boot(1);
        world.reconnect(1);
        check_order(&mut world, &["db", "web"]);
    }
}

#[test]
fn the_order_holds_if_the_machine_of_the_dependency_boots_later() {
    let mut world = World::new(1, 2);
    label(&mut world, 1, "has", "web");
    label(&mut world, 2, "has", "db");
    world.create(&db().constraint("node.labels.has==db"));
    world.create(&web("db:ready").constraint("node.labels.has==web"));
    world.settle();
    world.cut(2);
    world.reboot(2);
    world.change_leader(20_000);
    world.reboot(1);
    world.run_watching(90_000, |world| assert!(world.serving("web").is_empty()));
    world.reconnect(2);
    check_order(&mut world, &["db", "web"]);
}

#[test]
fn a_service_that_always_restarts_moves_without_a_dependency_that_is_lost() {
    let mut world = World::new(1, 1);
    label(&mut world, 1, "has", "db");
    world.create(&db().constraint("node.labels.has==db"));
    world.create(&web("db:ready").restart(RestartCondition::Any, 5000, 0));
    world.settle();
    world.add_node();
    world.cut(1);
    world.run(DOWN_AFTER_MS + 5000);
    assert_eq!(world.spread("web")[1], 1);
}

#[test]
fn a_job_that_is_done_stands_for_its_own_dependencies() {
    let migrate = Spec::job("migrate", 1, 1).runs(Program::Exit { after_ms: 100, code: 0 });
    let mut world = project(1, &[db(), migrate.label("skep.depends-on", "db:ready"), web("migrate:ready")]);
    world.reboot(1);
    check_order(&mut world, &["db", "web"]);
    assert_eq!(world.tasks("migrate").len(), 1);
}

#[test]
fn a_job_that_the_boot_has_interrupted_is_awaited() {
    let migrate = Spec::job("migrate", 1, 1).runs(Program::Exit { after_ms: 60_000, code: 0 });
    let mut world = World::new(1, 1);
    world.create(&migrate.restart(RestartCondition::OnFailure, 0, 0));
    world.create(&web("migrate:ready"));
    world.run(5000);
    world.reboot(1);
    world.run_watching(59_000, |world| assert!(world.serving("web").is_empty()));
    world.run(3000);
    assert_eq!(world.serving("web").len(), 1);
}

#[test]
fn a_dependency_that_never_gets_ready_delays_for_five_minutes_and_its_start_period() {
    let crash_loop = Program::Unhealthy { after_ms: 10_000 };
    for (program, period_ms) in [(Program::Hang, 0), (crash_loop, 0), (Program::Hang, 600_000)] {
        let mut world = World::new(1, 1);
        world.create(&db().runs(program).container(|it| it.healthcheck.as_mut().unwrap().start_period_ms = period_ms));
        world.create(&web("db:ready"));
        world.run(5000);
        world.reboot(1);
        world.run_watching(295_000 + period_ms, |world| assert!(world.serving("web").is_empty()));
        world.run(20_000);
        assert_eq!(world.serving("web").len(), 1, "{program:?}");
    }
}

#[test]
fn nothing_waits_for_a_service_that_will_not_come_or_that_waits_for_it() {
    let cases = [
        ("removed", db().with(|spec| spec.annotations.name = "other".to_owned())),
        ("stopped", db().label("skep.stopped", "true")),
        ("without replicas", Spec::replicated("db", 0)),
        ("given up", Spec::replicated("db", 1).runs(CRASH).restart(RestartCondition::None, 0, 0)),
        (
            "done",
            Spec::replicated("db", 1).runs(Program::Exit { after_ms: 100, code: 0 }).restart(
                RestartCondition::None,
                0,
                0,
            ),
        ),
        ("in a circle", db().label("skep.depends-on", "web:ready")),
        ("in another stack", db().label("com.docker.stack.namespace", "other")),
    ];
    for (case, other) in cases {
        let mut world = project(1, &[other, web("db:ready,web")]);
        world.reboot(1);
        world.run(500);
        assert_eq!(world.serving("web").len(), 1, "{case}");
    }
}

#[test]
fn a_plain_dependency_need_only_have_started() {
    let mut world = project(1, &[db(), web("db")]);
    world.reboot(1);
    world.run(3000);
    assert_eq!((world.serving("db").len(), world.serving("web").len()), (0, 1));
}

#[test]
fn a_crash_and_a_restart_of_the_daemon_wait_for_nothing() {
    let mut world = World::new(1, 1);
    world.create(&db().runs(Program::Hang));
    world.create(&web("db:ready").restart(RestartCondition::Any, 0, 0));
    world.run(5000);
    let before = world.serving("web");
    world.restart_daemon(1);
    world.run(5000);
    assert_eq!(world.serving("web"), before);
    world.node(1).kill(*before.first().unwrap());
    world.run(500);
    assert_eq!(world.serving("web").difference(&before).count(), 1);
}

#[test]
fn a_job_that_catches_up_waits_for_its_database_and_an_ordinary_run_for_nothing() {
    let report = Spec::job("report", 1, 1).runs(Program::Exit { after_ms: 3000, code: 0 });
    let report = report.restart(RestartCondition::None, 0, 0).label("skep.depends-on", "db:ready");
    let mut world = project(1, &[db(), report.label("skep.schedule", "0 * * * *")]);
    world.run(HOUR_MS - world.now_ms % HOUR_MS + 500);
    assert_eq!(world.serving("report").len(), 1);
    world.run(10_000);

    world.change_leader(HOUR_MS + 60_000);
    world.reboot(1);
    world.run(HOUR_MS + 65_000);
    let why = world.why("report").concat();
    assert!(why.contains("waits until db is healthy (depends_on)"), "{why}");
    let mut has_run = false;
    world.run_watching(START_MS, |world| {
        has_run |= !world.serving("report").is_empty();
        assert!(!has_run || !world.serving("db").is_empty());
    });
    assert!(has_run);
}

#[test]
fn a_node_that_boots_alone_resumes_in_order_also_through_a_job() {
    let migrate = Spec::job("migrate", 1, 1).runs(Program::Exit { after_ms: 100, code: 0 });
    let app = Spec::replicated("app", 1).runs(SLOW).label("skep.depends-on", "migrate:ready");
    let mut world = boot_alone(&[lasting_web("app:ready"), app, migrate.label("skep.depends-on", "db:ready"), db()]);
    check_order_alone(&mut world, &["db", "app", "web"]);
}

#[test]
fn a_node_that_boots_alone_follows_a_dependency_that_was_added_later() {
    let mut world = lone_project(&[db(), Spec::replicated("web", 1)]);
    world.update(&Spec::replicated("web", 1).label("skep.depends-on", "db:ready"));
    world.run(1000);
    cut_power(&mut world);
    check_order_alone(&mut world, &["db", "web"]);
}

#[test]
fn a_node_that_loses_its_leader_after_a_boot_goes_on_in_order() {
    let mut world = lone_project(&[db(), lasting_web("db:ready")]);
    world.reboot(1);
    world.run(1000);
    world.change_leader(HOUR_MS);
    check_order_alone(&mut world, &["db", "web"]);
}

#[test]
fn a_node_that_boots_alone_waits_only_for_what_it_resumes() {
    for (case, other, dependency) in [
        ("on another node", db().constraint("node.hostname==n2"), "db:ready"),
        ("it does not resume", db().restart(RestartCondition::None, 0, 0), "db:ready"),
        ("in a circle", db().label("skep.depends-on", "web:ready"), "db:ready"),
        ("in another stack", db().label("com.docker.stack.namespace", "other"), "db:ready"),
        ("it need only start", db(), "db"),
    ] {
        let mut world = boot_alone(&[other, lasting_web(dependency)]);
        world.run(2000);
        assert_eq!(world.serving("web").len(), 1, "{case}");
    }
}

#[test]
fn a_node_that_boots_alone_waits_for_a_bounded_time() {
    for program in [Program::Hang, Program::Unhealthy { after_ms: 200_000 }] {
        let mut world = boot_alone(&[db().runs(program), lasting_web("db:ready")]);
        world.run_watching(295_000, |world| assert!(world.serving("web").is_empty()));
        world.run(10_000);
        assert_eq!(world.serving("web").len(), 1, "{program:?}");
    }
}

/// Returns a swarm whose node n1 boots alone, and gets all tasks that may run there.
fn lone_project(specs: &[Spec]) -> World {
    let mut world = World::new(1, 2);
    world.let_boot_alone(1);
    set_availability(&mut world, 2, Availability::Pause);
    for spec in specs {
        world.create(spec);
        world.run(1000);
    }
    set_availability(&mut world, 2, Availability::Active);
    world.run(2 * START_MS);
    world
}

/// Boots n1 without a leader, and runs until it begins to resume.
fn cut_power(world: &mut World) {
    world.change_leader(HOUR_MS);
    world.reboot(1);
    world.run(crate::node::BOOT_WAIT_MS);
}

fn boot_alone(specs: &[Spec]) -> World {
    let mut world = lone_project(specs);
    cut_power(&mut world);
    world
}

fn lasting_web(dependencies: &str) -> Spec {
    web(dependencies).restart(RestartCondition::Any, 5000, 0)
}

fn db() -> Spec {
    Spec::replicated("db", 1).runs(SLOW)
}

/// A service of `skep up` without `restart`.
fn web(dependencies: &str) -> Spec {
    let spec = Spec::replicated("web", 1).restart(RestartCondition::None, 0, 0);
    spec.label("skep.up", "true").label("skep.depends-on", dependencies)
}

fn project(nodes: u128, specs: &[Spec]) -> World {
    let mut world = World::new(1, nodes);
    for spec in specs {
        world.create(spec);
    }
    world.run(2 * START_MS);
    world.settle();
    world
}

/// Checks that no service has a process before the one in front of it is healthy, and that all start without needless delay.
#[track_caller]
fn check_order(world: &mut World, services: &[&str]) {
    check_order_alone(world, services);
    world.settle();
}

/// The same check for a swarm that need not have a leader.
#[track_caller]
fn check_order_alone(world: &mut World, services: &[&str]) {
    world.run_watching(START_MS * (services.len() as u64 - 1) + 5000, |world| {
        for pair in services.windows(2) {
            let mut processes = world.nodes.iter().flat_map(|node| node.live());
            let has_started = processes.any(|process| process.task.service_annotations.name == pair[1]);
            assert!(!has_started || !world.serving(pair[0]).is_empty(), "{} runs before {}", pair[1], pair[0]);
        }
    });
    for service in services {
        assert!(!world.serving(service).is_empty(), "{service}: {:?}", world.why(service));
    }
}

const HOUR_MS: u64 = 3_600_000;
const START_MS: u64 = 40_000;
const SLOW: Program = Program::Healthy { after_ms: START_MS };

//! A lost node is one alert, and a reboot is none.

use super::*;
use skep_base::types::founding::LogDefect;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupSettings, BackupState, Cause, Fault};
use skep_base::types::workload::disk::{Disk, DiskReport};
use skep_base::types::workload::instance::Instance;
use skep_base::types::{Code, NodeId, Role, Timestamp};
use skep_manager::control::workload::rolled_back;

/// n1 has the database, a task that fits nowhere else, and a task of each other service.
fn site() -> World {
    let bound = Spec::replicated("bound", 1).constraint("node.hostname==n1");
    let large = Spec::replicated("large", 2).memory(3 * GIB);
    let patient = Spec::replicated("patient", 2).label("skep.disconnect.wait", "24h");
    let web = Spec::replicated("web", 2);
    let agent = Spec::new("agent", ServiceMode::Global);
    let labels = [(STACK_LABEL.to_owned(), "shop".to_owned())].into();
    let kind = MountKind::Volume(VolumeOptions { labels, ..VolumeOptions::default() });
    let db = pinned("db").label(STACK_LABEL, "shop").container(|it| it.mounts[0].kind = kind);
    let world = swarm(2, &[db, bound, large, patient, web, agent]);
    assert_eq!(world.spread("db"), [1, 0]);
    world
}

#[test]
fn a_lost_node_is_one_alert_that_names_what_it_holds_up_also_while_it_comes_back() {
    let mut world = site();
    let last_good = Some(GoodCopy { time: Timestamp(world.wall_ms()), ..GoodCopy::default() });
    let known = BackupState { part: Part::of_claim("data"), last_good, ..BackupState::default() };
    put(&mut world, &BackupSettings::default());
    put(&mut world, &BackupState { blocked: Some(Fault::new(Cause::NoRestic, "")), ..known.clone() });
    put(&mut world, &DiskReport { node: NodeId(1), full: vec![Disk::default()] });
    world.cut(1);
    // It cannot do without the database.
    world.create(&Spec::replicated("app", 1).runs(CRASH).label(STACK_LABEL, "shop").constraint("node.hostname==n2"));
    check(&mut world, 5 * MINUTE, &[]);
    let alert = check(&mut world, 30 * MINUTE, &[(NodeDown, OPEN)]).remove(0);
    assert_eq!(alert.summary, "node n1 is down; it holds up bound, db, large and patient");
    let found = skep_manager::control::findings::read(&world.state(), world.wall_ms());
    assert_eq!(found.of_service("db")[0].alert, Some(alert.id));
    assert!(alert.hint.contains("`skep volume restore data --node n2` brings back its backup of 2027-"), "{alert:?}");

    // The engine is late.
    let engine = |state: Result<(), String>| {
        move |node: &mut Node| {
            node.description.update_facts(|it| {
                for executor in it.executors.values_mut() {
                    executor.clone_from(&state);
                }
            })
        }
    };
    world.change_node(1, engine(Err("starting".to_owned())));
    world.reboot(1);
    world.reconnect(1);
    world.run(2 * MINUTE);
    world.change_node(1, engine(Ok(())));
    put(&mut world, &known);
    remove::<DiskReport>(&mut world, &NodeId(1).to_string());
    remove_service(&mut world, "app");
    assert!(!check(&mut world, 30 * MINUTE, &[(NodeDown, ENDED)])[0].is_moot);
}

#[test]
fn the_alert_tells_a_dead_daemon_from_a_dead_machine() {
    let mut world = swarm(2, &[pinned("db")]);
    world.kill_daemon(1);
    let alert = check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]).remove(0);
    assert!(alert.summary.starts_with("the daemon of n1 is down, and its machine runs; nothing restarts"), "{alert:?}");
    assert!(alert.hint.starts_with("start the daemon on n1") && alert.impact.name() == "degraded", "{alert:?}");

    world.node(1).is_shim_heard = false;
    let alert = check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]).remove(0);
    assert_eq!((alert.summary.as_str(), alert.impact.name()), ("node n1 is down; it holds up db", "down"));
}

#[test]
fn the_alert_of_a_shutdown_names_the_backup_before_the_node_is_down() {
    let mut world = swarm(2, &[pinned("db")]);
    let last_good = Some(GoodCopy { time: Timestamp(world.wall_ms()), ..GoodCopy::default() });
    put(&mut world, &BackupState { part: Part::of_claim("data"), last_good, ..BackupState::default() });
    world.shut_down(1);
    let hint = check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]).remove(0).hint;
    assert!(hint.contains("`skep volume restore data` brings back its backup of"), "{hint}");
}

#[test]
fn a_rolled_back_node_returns_only_without_an_original_and_its_database_then_waits() {
    let mut world = swarm(2, &[pinned("db")]);
    let ask = |world: &World, is_node_heard| {
        let request = rolled_back::Request {
            node: NodeId(1),
            instance: Some(Instance::new(7)),
            is_node_heard,
            defect: LogDefect::GoneBack,
            mends: false,
        };
        rolled_back::operations(&world.state(), request, Timestamp(world.wall_ms())).map_err(|status| status.code)
    };
    assert_eq!(ask(&world, true).err(), Some(Code::AlreadyExists));
    world.kill_daemon(1);
    assert_eq!(ask(&world, false).err(), Some(Code::Aborted));
    world.run(MINUTE);
    assert_eq!(ask(&world, false).err(), Some(Code::AlreadyExists));

    world.node(1).is_shim_heard = false;
    world.run(1000);
    world.commit(ask(&world, false).unwrap());
    world.reboot(1);
    world.reconnect(1);
    world.run_watching(7 * MINUTE, |world| assert_eq!(world.serving("db"), [].into()));
    let hints: String = all(&world).into_iter().map(|alert| alert.hint).collect();
    assert!(hints.contains("`skep node promote n1`") && hints.contains("skep volume accept data"), "{hints}");
}

#[test]
fn the_database_of_a_founder_waits_only_if_its_disk_has_gone_back() {
    for (defect, serves) in [(LogDefect::Damaged, 1), (LogDefect::GoneBack, 0)] {
        let mut world = swarm(2, &[pinned("db")]);
        world.change_node(1, |node| node.spec.desired_role = skep_base::types::Role::Manager);
        world.cut(1);
        world.run(MINUTE);
        let request =
            rolled_back::Request { node: NodeId(1), instance: None, is_node_heard: false, defect, mends: true };
        world.commit(rolled_back::operations(&world.state(), request, Timestamp(world.wall_ms())).unwrap());
        world.reboot(1);
        world.reconnect(1);
        world.run(7 * MINUTE);
        assert_eq!(world.serving("db").len(), serves);
        let summaries: String = all(&world).into_iter().map(|alert| alert.summary).collect();
        assert!(
            summaries.contains(&format!("founder n1 has given up its log, because {}", defect.clause())),
            "{summaries}"
        );
    }
}

#[test]
fn a_reboot_opens_none_and_a_shutdown_that_lasts_opens_one() {
    for (away_ms, expected) in [(4 * MINUTE, &[][..]), (10 * MINUTE, &[(NodeDown, ENDED)])] {
        let mut world = site();
        world.shut_down(1);
        world.run(5000);
        world.cut(1);
        world.run(away_ms);
        let all = all(&world);
        assert!(all.iter().all(|it| it.summary.starts_with("node n1 was shut down, and has not come back")), "{all:?}");
        world.boot(1);
        world.reconnect(1);
        check(&mut world, 20 * MINUTE, expected);
    }
}

#[test]
fn a_swarm_that_was_off_for_a_night_opens_none() {
    let slow = Spec::replicated("a", 1).runs(Program::Healthy { after_ms: 2 * MINUTE });
    let mut world = swarm(1, &[slow, pinned("db")]);
    world.run(3 * MINUTE);
    world.shut_down(1);
    world.run(5000);
    world.step_clock(8 * HOUR.cast_signed());
    world.change_leader(0);
    world.run(5000);
    world.boot(1);
    check(&mut world, 20 * MINUTE, &[]);
}

#[test]
fn a_node_that_comes_and_goes_is_one_alert() {
    let mut world = site();
    for _ in 0..4 {
        world.cut(1);
        world.run(7 * MINUTE);
        world.reconnect(1);
        check(&mut world, 3 * MINUTE, &[(NodeDown, OPEN)]);
    }
    check(&mut world, 3 * MINUTE, &[(NodeDown, ENDED)]);
}

#[test]
fn the_removal_of_a_node_ends_its_alert_and_its_database_gets_one() {
    let mut world = swarm(2, &[pinned("db")]);
    world.cut(1);
    let hint = check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]).remove(0).hint;
    assert!(hint.contains("volume data is on that node, and has no backup; `skep node rm n1`"), "{hint}");
    world.remove_node(1);
    world.run(2 * MINUTE);
    let mut all = all(&world);
    all.sort_by_key(|alert| alert.kind);
    assert_eq!(
        all.iter().map(|it| (it.kind, it.is_open(), it.is_moot)).collect::<Vec<_>>(),
        [(NodeDown, ENDED, true), (ReplicasMissing, OPEN, false)]
    );
}

#[test]
fn a_drained_node_may_be_down_unless_it_is_a_manager() {
    for (role, expected) in [(Role::Worker, &[][..]), (Role::Manager, &[(NodeDown, OPEN)])] {
        let mut world = swarm(2, &[Spec::replicated("a", 4), Spec::new("agent", ServiceMode::Global)]);
        world.change_node(2, |node| {
            node.role = role;
            node.spec.availability = Availability::Drain;
        });
        check(&mut world, 10 * MINUTE, &[]);
        world.cut(2);
        check(&mut world, 10 * MINUTE, expected);
    }
}

#[test]
fn the_alert_of_a_lost_node_does_not_vouch_for_a_damaged_backup() {
    let mut world = swarm(2, &[pinned("db")]);
    let last_good = Some(GoodCopy { time: Timestamp(world.wall_ms()), ..GoodCopy::default() });
    let found_damage = Some(Default::default());
    put(&mut world, &BackupState { part: Part::of_claim("data"), last_good, found_damage, ..BackupState::default() });
    world.cut(1);
    let hint = check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]).remove(0).hint;
    assert!(hint.contains("UTC, but its repository is damaged"), "{hint}");
}

#[test]
fn a_full_disk_names_the_services_of_its_node_alone() {
    let mut world = swarm(2, &[pinned("db")]);
    for node in [1, 2] {
        put(&mut world, &DiskReport { node: NodeId(node), full: vec![Disk::default()] });
    }
    world.run(6 * MINUTE);
    let findings = skep_manager::control::findings::read(&world.state(), world.wall_ms()).findings;
    let of_db = findings.iter().filter(|finding| finding.subjects().any(|it| it.service.as_deref() == Some("db")));
    let nodes: Vec<_> = of_db.map(|finding| finding.subject.node.as_deref()).collect();
    assert_eq!((findings.len(), nodes), (2, vec![Some("n1")]));
}

#[test]
fn a_full_disk_is_one_alert_which_the_loss_of_its_node_does_not_end() {
    let mut world = swarm(2, &[]);
    put(&mut world, &DiskReport { node: NodeId(2), full: vec![Disk::default()] });
    check(&mut world, 4 * MINUTE, &[]);
    check(&mut world, 2 * MINUTE, &[(AlertKind::DiskFull, OPEN)]);
    world.cut(2);
    check(&mut world, 20 * MINUTE, &[(AlertKind::DiskFull, OPEN), (NodeDown, OPEN)]);
    world.reconnect(2);
    remove::<DiskReport>(&mut world, &NodeId(2).to_string());
    check(&mut world, 6 * MINUTE, &[(AlertKind::DiskFull, ENDED), (NodeDown, ENDED)]);
}

#[test]
fn the_hint_names_a_lost_node_by_its_id_once_another_has_its_name() {
    let mut world = swarm(2, &[]);
    world.cut(1);
    check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]);
    world.change_node(2, |node| node.description.hostname = "n1".to_owned());
    let hint = check(&mut world, MINUTE, &[(NodeDown, OPEN)]).remove(0).hint;
    assert!(hint.contains(&format!("`skep node rm {}`", NodeId(1))), "{hint}");
}

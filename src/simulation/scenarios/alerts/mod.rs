//! Promises 22 and 26: a lasting failure is reported once, and so is its end. A site that is down is always reported.

use super::*;
use crate::world::SLICE_TASKS;
use AlertKind::{CrashLoop, JobFailed, NodeDown, ReplicasMissing, UpdateFailed};
use skep_base::types::alert::{Alert, AlertKind, AlertSettings, MAX_ENDED, MAX_OPEN};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::volumes::{LABEL, PIN, STACK_LABEL};
use skep_manager::{alerts, records};

mod due;
mod flapping;
mod images;
mod maps;
mod nodes;
mod services;
mod sites;
mod stored;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const OPEN: bool = true;
const ENDED: bool = false;

/// The services run, and the first is on n1.
fn swarm(nodes: u128, specs: &[Spec]) -> World {
    let mut world = World::new(1, nodes);
    world.has_alerts = true;
    world.change_leader(0);
    for spec in specs {
        world.create(spec);
        world.run(5000);
    }
    world
}

fn all(world: &World) -> Vec<Alert> {
    let mut all: Vec<_> = records::list::<Alert>(&world.state()).collect();
    all.sort_by_key(|alert| (alert.since, alert.kind));
    all
}

/// Lets time pass, and compares all alerts that there have ever been.
#[track_caller]
fn check(world: &mut World, span_ms: u64, expected: &[(AlertKind, bool)]) -> Vec<Alert> {
    world.run(span_ms);
    let all = all(world);
    assert_eq!(all.iter().map(|it| (it.kind, it.is_open())).collect::<Vec<_>>(), expected, "{all:#?}");
    all
}

fn put<R: records::Rules>(world: &mut World, record: &R) {
    world.commit(records::put_admitted(&world.state(), record));
}

fn remove<R: records::Rules>(world: &mut World, key: &str) {
    let removal = records::remove::<R>(&world.state(), key);
    world.commit(removal.into_iter().collect());
}

fn remove_service(world: &mut World, name: &str) {
    let id = world.summary(name).service.id;
    world.commit(vec![skep_base::types::Operation::Remove {
        kind: skep_base::types::Kind::Service,
        id,
        version: None,
    }]);
}

fn pinned(name: &str) -> Spec {
    Spec::replicated(name, 1).in_container().volume("data").label(LABEL, PIN)
}

fn unplaceable(name: &str) -> Spec {
    Spec::replicated(name, 1).constraint("node.labels.disk==ssd")
}

fn crashing(after_ms: u64) -> Program {
    Program::Exit { after_ms, code: 1 }
}

#[test]
fn the_setting_shortens_every_wait_and_a_swarm_at_rest_writes_nothing() {
    let mut world = swarm(1, &[unplaceable("a")]);
    put(&mut world, &AlertSettings { after_ms: 2000, ..AlertSettings::default() });
    check(&mut world, 3000, &[(ReplicasMissing, OPEN)]);
    let writes = world.writes;
    world.run(HOUR);
    assert_eq!(world.writes, writes);
    label(&mut world, 1, "disk", "ssd");
    check(&mut world, 3000, &[(ReplicasMissing, ENDED)]);
}

#[test]
fn a_new_leader_neither_repeats_nor_ends_an_alert_and_elections_hide_none() {
    let failing_job = Spec::job("j", 1, 1).runs(crashing(100)).restart(RestartCondition::None, 0, 0);
    let often = failing_job.clone().label("skep.schedule", "* * * * *");
    let cases = [
        (unplaceable("a"), ReplicasMissing),
        (Spec::replicated("a", 1).runs(crashing(20_000)), CrashLoop),
        (failing_job, JobFailed),
        (often, JobFailed),
    ];
    for (spec, kind) in cases {
        let mut world = swarm(1, &[spec]);
        world.trouble = 10;
        for round in 0..40 {
            world.change_leader(2000);
            world.run(45_000);
            if round < 3 {
                check(&mut world, 0, &[]);
            }
        }
        check(&mut world, 0, &[(kind, OPEN)]);
    }
}

#[test]
fn elections_do_not_keep_an_alert_from_ending() {
    let mut world = swarm(2, &[]);
    world.cut(2);
    check(&mut world, 7 * MINUTE, &[(NodeDown, OPEN)]);
    world.reconnect(2);
    for _ in 0..20 {
        world.run(20_000);
        world.change_leader(1000);
    }
    check(&mut world, 0, &[(NodeDown, ENDED)]);
}

#[test]
fn a_step_of_the_clock_neither_hastens_nor_delays_an_alert() {
    for step_ms in [48 * HOUR.cast_signed(), -48 * HOUR.cast_signed()] {
        let mut world = swarm(2, &[unplaceable("a")]);
        world.cut(2);
        world.run(MINUTE);
        world.step_clock(step_ms);
        check(&mut world, 3 * MINUTE, &[]);
        let open = check(&mut world, 3 * MINUTE, &[(ReplicasMissing, OPEN), (NodeDown, OPEN)]);
        assert!((6 * MINUTE..8 * MINUTE).contains(&(world.wall_ms() - open[0].since.0)), "{open:?}");
        world.step_clock(-step_ms);
        check(&mut world, 10 * MINUTE, &[(ReplicasMissing, OPEN), (NodeDown, OPEN)]);
    }
}

#[test]
fn a_thousand_failing_services_stay_within_the_limit_and_leave_room_for_a_node() {
    let mut world = swarm(2, &[]);
    put(&mut world, &AlertSettings { after_ms: 2000, ..AlertSettings::default() });
    for number in 0..1000 {
        world.create(&unplaceable(&format!("s{number}")));
    }
    world.run(4000);
    world.cut(2);
    world.run(DOWN_AFTER_MS + 4000);
    let count = |world: &World, kind| alerts::open(&world.state()).iter().filter(|it| it.kind == kind).count();
    assert_eq!([ReplicasMissing, NodeDown, AlertKind::TooMany].map(|kind| count(&world, kind)), [MAX_OPEN - 20, 1, 1]);
    world.change_leader(0);
    world.run(3000);
    assert_eq!((all(&world).len(), alerts::open(&world.state()).len()), (MAX_OPEN - 18, MAX_OPEN - 18));
    let state = world.state();
    let kind = skep_base::types::Kind::Service;
    world.commit(
        state.services().map(|it| skep_base::types::Operation::Remove { kind, id: it.id, version: None }).collect(),
    );
    world.run(4000);
    assert_eq!((all(&world).len(), alerts::open(&world.state()).len()), (MAX_OPEN - 18, 1));
}

#[test]
fn only_the_newest_ended_alerts_are_kept() {
    let mut world = swarm(2, &[]);
    let ended = |id| Alert { id: skep_base::types::ObjectId(id), ended: Some(Default::default()), ..Alert::default() };
    for id in 0..MAX_ENDED as u128 {
        put(&mut world, &ended(id));
    }
    world.cut(2);
    world.run(7 * MINUTE);
    world.remove_node(2);
    world.run(MINUTE);
    let all = all(&world);
    assert_eq!((all.len(), all.contains(&ended(0)), all.contains(&ended(1))), (MAX_ENDED, false, true));
}

#[test]
fn nothing_is_written_on_standby() {
    let mut world = swarm(1, &[unplaceable("a")]);
    put(&mut world, &Standby { is_drill: true, ..Standby::default() });
    check(&mut world, 20 * MINUTE, &[]);
    remove::<Standby>(&mut world, Standby::KEY);
    check(&mut world, 6 * MINUTE, &[(ReplicasMissing, OPEN)]);
}

#[test]
fn the_work_follows_what_has_changed() {
    let mut world = swarm(2, &[Spec::replicated("a", 300), unplaceable("b")]);
    world.run(7 * MINUTE);
    alerts::take_reads();
    world.run(10 * MINUTE);
    assert_eq!(alerts::take_reads(), 0);
    let task = world.node(1).live().next().unwrap().task.id;
    world.node(1).kill(task);
    check(&mut world, 15 * MINUTE, &[(ReplicasMissing, OPEN)]);
    assert!((1..6).contains(&alerts::take_reads()));
}

#[test]
fn a_new_leader_reads_the_slots_in_slices_and_keeps_an_open_alert() {
    let mut specs: Vec<_> = ["a", "b", "c"].map(|name| Spec::replicated(name, SLICE_TASKS)).into();
    specs.push(unplaceable("d"));
    let mut world = swarm(2, &specs);
    let before = check(&mut world, 7 * MINUTE, &[(ReplicasMissing, OPEN)]);
    world.change_leader(0);
    alerts::take_reads();
    let mut reads = Vec::new();
    world.run_watching(MINUTE, |_| reads.push(alerts::take_reads()));
    assert!(reads.iter().sum::<u64>() > 3 * SLICE_TASKS && reads.iter().all(|it| *it < 2 * SLICE_TASKS), "{reads:?}");
    assert_eq!(check(&mut world, 7 * MINUTE, &[(ReplicasMissing, OPEN)])[0].id, before[0].id);
}

#[test]
fn a_round_reads_a_service_in_full_only_once_although_it_changes_meanwhile() {
    let names = ["a", "b", "c"];
    let mut world = swarm(2, &names.map(|name| Spec::replicated(name, SLICE_TASKS)));
    world.change_leader(0);
    alerts::take_reads();
    let mut reads = 0;
    world.run_watching(10_000, |world| {
        let has_begun = reads > 0;
        reads += alerts::take_reads();
        if reads > 0 && !has_begun {
            for name in names {
                world.scale(name, SLICE_TASKS + 1);
            }
            // The round of a large swarm takes seconds.
            world.now_ms += 1000;
        }
    });
    assert!((3 * SLICE_TASKS..=3 * (SLICE_TASKS + 1)).contains(&reads), "{reads}");
}

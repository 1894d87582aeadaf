//! Promise 28: whatever will need a person is announced in time.

use super::*;
use AlertKind::Maintenance;
use skep_base::types::finding::{Cause, Impact};
use skep_base::types::user::{User, UserRole};
use skep_base::types::workload::checkup::{Checkup, FailedCheck};
use skep_base::types::workload::instance::Instance;
use skep_base::types::{NodeId, Timestamp};

const DAY: u64 = 24 * HOUR;

/// Returns a job that is due every five minutes, and succeeds after `after_ms`.
fn job(after_ms: u64) -> Spec {
    Spec::job("j", 1, 1)
        .runs(Program::Exit { after_ms, code: 0 })
        .label("skep.schedule", "*/5 * * * *")
        .label("skep.schedule.run-at-creation", "true")
}

fn iteration(world: &World) -> u64 {
    world.summary("j").service.job_status.unwrap().iteration
}

#[test]
fn a_run_that_misses_two_times_is_an_alert_unless_the_job_is_known_to_be_that_slow() {
    let mut world = swarm(1, &[job(20 * MINUTE)]);
    check(&mut world, 9 * MINUTE, &[]);
    assert_eq!(check(&mut world, 8 * MINUTE, &[(JobFailed, OPEN)])[0].cause, Cause::RunsMissed);
    check(&mut world, 30 * MINUTE, &[(JobFailed, ENDED)]);
    world.update(&job(DAY));
    check(&mut world, 40 * MINUTE, &[(JobFailed, ENDED)]);
    check(&mut world, 7 * MINUTE, &[(JobFailed, ENDED), (JobFailed, OPEN)]);
}

#[test]
fn a_run_that_cannot_start_is_one_alert() {
    let mut world = swarm(1, &[job(1000).constraint("node.labels.disk==ssd")]);
    check(&mut world, 30 * MINUTE, &[(ReplicasMissing, OPEN)]);
}

#[test]
fn a_run_that_reaches_its_timeout_fails_without_a_retry_and_the_schedule_goes_on() {
    let mut world = swarm(1, &[job(DAY).label("skep.job.timeout", "1m")]);
    let first = iteration(&world);
    assert_eq!(check(&mut world, 16 * MINUTE, &[(JobFailed, OPEN)])[0].cause, Cause::JobFailed);
    let runs = iteration(&world) - first + 1;
    assert!(runs >= 4, "{runs}");
    assert_eq!(world.tasks("j").len() as u64, runs);
    world.update(&job(50_000).label("skep.job.timeout", "1m"));
    check(&mut world, 10 * MINUTE, &[(JobFailed, ENDED)]);
}

#[test]
fn a_step_of_the_clock_does_not_use_up_the_timeout_of_a_job() {
    let mut world = swarm(1, &[Spec::job("j", 1, 1).runs(SERVE).label("skep.job.timeout", "2m")]);
    world.step_clock(DAY.cast_signed());
    world.run(MINUTE);
    assert_eq!(world.summary("j").running, 1);
    let alert = check(&mut world, 8 * MINUTE, &[(JobFailed, OPEN)]).remove(0);
    assert!(alert.summary.contains("ran out of time") && alert.detail.contains("skep.job.timeout"), "{alert:?}");
}

#[test]
fn a_key_is_announced_a_month_before_it_expires_and_again_when_it_has() {
    let mut world = swarm(1, &[]);
    let issue = |world: &mut World, name: &str, ttl_ms: u64| {
        let expires = Timestamp(world.wall_ms() + ttl_ms);
        put(world, &User { expires, ttl_ms: Some(ttl_ms), ..User::for_test(name, UserRole::Viewer, &[]) });
    };
    issue(&mut world, "guest", HOUR);
    issue(&mut world, "ann", 365 * DAY);
    world.step_clock((335 * DAY - 20 * MINUTE).cast_signed());
    check(&mut world, 10 * MINUTE, &[]);
    let alert = check(&mut world, 70 * MINUTE, &[(Maintenance, OPEN)]).remove(0);
    assert!(alert.detail.starts_with("the key of user ann expires on") && !alert.summary.contains("ann"), "{alert:?}");
    world.step_clock((30 * DAY).cast_signed());
    assert_eq!(check(&mut world, 7 * MINUTE, &[(Maintenance, OPEN)])[0].escalations, 1);
    issue(&mut world, "ann", 7 * DAY);
    check(&mut world, 7 * MINUTE, &[(Maintenance, ENDED)]);
}

#[test]
fn the_failed_checks_of_a_node_are_one_alert_and_a_reboot_ends_only_the_need_for_it() {
    let mut world = swarm(1, &[]);
    let instance = world.state().node(NodeId(1)).unwrap().description.instance();
    let mut checkup = Checkup { node: NodeId(1), instance, failed: Vec::new() };
    for (name, impact, escalations) in [("clock", Impact::Degraded, 0), ("reboot", Impact::Notice, 1)] {
        let predicate = format!("fails {name}");
        checkup.failed.push(FailedCheck { name: name.to_owned(), impact, predicate, ..FailedCheck::default() });
        put(&mut world, &checkup);
        let alert = check(&mut world, 7 * MINUTE, &[(Maintenance, OPEN)]).remove(0);
        assert_eq!((alert.impact, alert.escalations), (Impact::Degraded, escalations));
        assert!(alert.summary.ends_with(&format!("node n1 fails {name}")), "{alert:?}");
    }
    put(&mut world, &Checkup { instance: Some(Instance::new(u128::MAX)), ..checkup });
    assert_eq!(check(&mut world, 7 * MINUTE, &[(Maintenance, OPEN)])[0].summary, "node n1 fails clock");
    remove::<Checkup>(&mut world, &NodeId(1).to_string());
    check(&mut world, MINUTE, &[(Maintenance, ENDED)]);
}

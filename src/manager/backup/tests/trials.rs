//! When trials run, and what their twins get.

use super::swarm::*;
use super::{DUMP, NOTHING, SAVE, deployed};
use skep_base::types::workload::backup::order::Job;
use skep_base::types::workload::backup::trial::{TrialOrder, TrialResult};
use skep_base::types::workload::backup::{BackupSettings, Cause, Work};

const TRY: &str = "try data on n3";

fn enable(swarm: &mut Swarm) {
    swarm.put(&BackupSettings {
        trial_limit_bytes: Some(1000),
        check_schedule: Some("0 20 * * *".into()),
        ..settings()
    });
}

/// Returns the trials of volumes that begin within this time.
fn trials(swarm: &mut Swarm, span_ms: u64) -> Vec<String> {
    swarm.run(span_ms).into_iter().filter(|job| job.starts_with("try") && !job.contains("swarm")).collect()
}

fn result(swarm: &Swarm, name: &str) -> (TrialResult, Option<Cause>) {
    let trial = swarm.of(name).trials.last.unwrap();
    (trial.result, trial.cause())
}

/// Returns the order of the first trial of a service with the pinned volume `data`, and these further mounts.
fn first_order(mounts: &[&str], labels: &[&str]) -> (Swarm, TrialOrder) {
    let mut swarm = Swarm::new();
    swarm.create("db", &[&["data"][..], mounts].concat(), labels);
    swarm.pin("data", 3);
    if mounts.contains(&"more") {
        swarm.pin("more", 3);
    }
    swarm.start_task("db", 3);
    enable(&mut swarm);
    assert_eq!(trials(&mut swarm, HOUR).len(), 1);
    let order = swarm.nodes().orders.iter().find_map(|order| match &order.job {
        Job::Trial(order) if order.copies[0].0 == part("data") => Some(order.clone()),
        _ => None,
    });
    (swarm, order.unwrap())
}

#[test]
fn a_backup_is_tried_at_first_with_each_check_and_after_a_change_of_method() {
    let (swarm, _) = &mut deployed(&[]);
    enable(swarm);
    assert_eq!(trials(swarm, 2 * MINUTE), [TRY]);
    assert_eq!([result(swarm, "data"), result(swarm, "swarm")], [(TrialResult::Restored, None); 2]);
    swarm.change_leader();
    assert_eq!(trials(swarm, 11 * HOUR), NOTHING);
    assert_eq!(trials(swarm, 2 * HOUR), [TRY]);

    swarm.remove_service("db");
    swarm.create("db", &["data"], &DUMP);
    assert_eq!(trials(swarm, HOUR), NOTHING);
    swarm.ask("data", Work::Save, false);
    assert_eq!(trials(swarm, MINUTE), [TRY]);
}

#[test]
fn an_earlier_set_up_and_a_large_part_are_tried_only_on_request() {
    let (swarm, _) = &mut deployed(&[]);
    swarm.put(&settings());
    assert_eq!(trials(swarm, HOUR), NOTHING);
    assert!(swarm.of("data").trials.is_empty());

    let mut state = swarm.of("data");
    state.last_good.as_mut().unwrap().size_bytes = 1001;
    swarm.put(&state);
    enable(swarm);
    assert_eq!(trials(swarm, HOUR), NOTHING);
    assert_eq!(result(swarm, "data"), (TrialResult::NotTried, Some(Cause::Untestable)));
    swarm.ask("data", Work::Trial, false);
    swarm.await_answers(MINUTE);
    assert_eq!(result(swarm, "data"), (TrialResult::Restored, None));
}

#[test]
fn a_trial_gives_way_to_backups_and_is_repeated_ever_more_rarely() {
    let (swarm, _) = &mut deployed(&["skep.backup.schedule=0 * * * *"]);
    swarm.nodes().trial_ms = 2 * HOUR;
    enable(swarm);
    assert_eq!(trials(swarm, 2 * MINUTE), [TRY]);
    swarm.ask("data", Work::Save, false);
    assert_eq!(swarm.saves(10 * SECOND), [SAVE]);
    assert_eq!(swarm.saves(8 * HOUR + 10 * MINUTE).len(), 8);
    assert_eq!(result(swarm, "data"), (TrialResult::NotTried, Some(Cause::Interrupted)));
    assert!(trials(swarm, 3 * HOUR).len() <= 1);

    swarm.ask("data", Work::Trial, false);
    swarm.await_answers(3 * HOUR);
    assert_eq!(result(swarm, "data"), (TrialResult::Restored, None));
}

#[test]
fn a_short_trial_that_is_interrupted_twice_is_repeated_within_a_minute() {
    let (swarm, _) = &mut deployed(&[]);
    swarm.nodes().faults.insert(TRY, Cause::Interrupted);
    enable(swarm);
    assert!(swarm.run_until(2 * MINUTE, |swarm| swarm.nodes().started.contains(&TRY.to_owned())));
    assert!(swarm.run_until(MINUTE, |swarm| swarm.of("data").trials.setbacks == 2));
    swarm.nodes().faults.clear();
    swarm.nodes().started.clear();
    assert_eq!(trials(swarm, MINUTE), [TRY]);
    assert_eq!(result(swarm, "data"), (TrialResult::Restored, None));
}

#[test]
fn damage_that_a_trial_finds_stays_until_a_full_check_which_another_trial_follows() {
    let (swarm, _) = &mut deployed(&[]);
    swarm.nodes().faults.insert(TRY, Cause::Damaged);
    enable(swarm);
    assert_eq!(trials(swarm, 2 * MINUTE), [TRY]);
    assert!(swarm.of("data").damage().is_some());
    swarm.nodes().faults.clear();
    swarm.ask("data", Work::Check, false);
    assert_eq!(trials(swarm, MINUTE), [TRY]);
    assert_eq!(result(swarm, "data"), (TrialResult::Restored, None));
}

#[test]
fn one_twin_tries_all_saved_volumes_of_its_service_and_gets_the_others_empty() {
    let (swarm, order) = first_order(&["more", "sockets"], &["skep.backup.test=query"]);
    let parts: Vec<_> = order.twin.unwrap().mounts.into_iter().map(|mount| mount.part).collect();
    assert_eq!(parts, [Some(part("data")), Some(part("more")), None]);
    assert_eq!([result(&swarm, "data"), result(&swarm, "more")], [(TrialResult::Started, None); 2]);
}

#[test]
fn a_service_that_could_reach_production_gets_no_twin() {
    for (mounts, label, cause) in [
        (&["/run/postgresql:ro"][..], "a=b", Some(Cause::Untestable)),
        (&["/var/run/docker.sock"][..], "a=b", Some(Cause::Untestable)),
        (&[][..], "skep.privileged=true", Some(Cause::Untestable)),
        (&[][..], "skep.backup.test=off", None),
    ] {
        let (swarm, order) = first_order(mounts, &["skep.backup.test=query", label]);
        assert_eq!((order.twin, result(&swarm, "data")), (None, (TrialResult::Restored, cause)), "{mounts:?} {label}");
    }
}

//! Promise 19: evidence of damage or loss stays until something disproves it, or a person accepts it.

use super::*;
use crate::backup::judge;
use skep_base::types::workload::backup::loss::Loss;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::backup::status::ProblemKind;
use skep_base::types::workload::volumes::loss::{LossKind, UnconfirmedLoss};

/// Makes a backup that reports `copy`. Returns whether old copies were removed after it.
fn save(swarm: &mut Swarm, copy: GoodCopy) -> bool {
    swarm.nodes().next_copy = Some(copy);
    swarm.ask("data", Work::Save, false);
    swarm.run(MINUTE).iter().any(|job| job == "forget data on n3")
}

fn copy_after_loss(kind: LossKind) -> GoodCopy {
    let time = Timestamp(5);
    GoodCopy { time, loss: Some(Loss { kind, noticed_at: time, ..Loss::default() }), ..GoodCopy::default() }
}

fn is_shown_as_damaged(swarm: &Swarm) -> bool {
    judge::status(&swarm.state(), 0).parts.iter().any(|part| part.has(ProblemKind::Damaged))
}

fn recorded_loss(swarm: &Swarm) -> Option<LossKind> {
    swarm.claim("data").loss.map(|loss| loss.kind)
}

fn accept(swarm: &mut Swarm) {
    swarm.put(&Claim { loss: None, ..swarm.claim("data") });
}

#[test]
fn damage_outlasts_backups_and_scheduled_checks_until_all_data_was_read() {
    for job in ["check data", "forget data"] {
        let (swarm, _) = &mut saved(&[]);
        swarm.nodes().faults.insert(job, Cause::Damaged);
        let hourly = Some("0 * * * *".to_owned());
        swarm.put(&BackupSettings { schedule: hourly.clone(), check_schedule: hourly, ..settings() });
        swarm.run(2 * HOUR);
        swarm.nodes().faults.clear();
        swarm.change_leader();
        assert!(!swarm.run(2 * HOUR).iter().any(|job| job.starts_with("forget data")));
        assert!(is_shown_as_damaged(swarm), "{job}");
        swarm.ask("data", Work::Check, false);
        swarm.await_answers(MINUTE);
        assert_eq!(swarm.of("data").damage(), None);
    }
}

#[test]
fn hourly_backups_test_their_packs_once_a_day() {
    let (swarm, _) = &mut saved(&["skep.backup.schedule=0 * * * *"]);
    assert_eq!(swarm.run(26 * HOUR).iter().filter(|job| *job == "packs data on n3").count(), 1);
    swarm.nodes().faults.insert("packs data", Cause::Damaged);
    swarm.put(&BackupState { packs_checked_at: None, ..swarm.of("data") });
    swarm.run(MINUTE);
    assert!(is_shown_as_damaged(swarm));
}

#[test]
fn a_backup_whose_predecessor_is_gone_marks_the_repository() {
    let (swarm, _) = &mut saved(&[]);
    for (time, follows, is_gone) in [(10, 0, false), (20, 10, false), (30, 25, false), (40, 20, true)] {
        save(swarm, GoodCopy { time: Timestamp(time), follows: Some(Timestamp(follows)), ..GoodCopy::default() });
        assert_eq!(is_shown_as_damaged(swarm), is_gone, "{time}");
    }
}

#[test]
fn data_that_has_gone_back_is_recorded_and_keeps_all_backups_until_it_is_accepted() {
    let (swarm, _) = &mut saved(&[]);
    let copy = copy_after_loss(LossKind::WentBack);
    assert!(!save(swarm, copy.clone()));
    assert_eq!(recorded_loss(swarm), Some(LossKind::WentBack));
    accept(swarm);
    assert!(save(swarm, GoodCopy { time: Timestamp(6), ..copy }));
    assert_eq!(recorded_loss(swarm), None);
}

#[test]
fn a_shrunken_volume_is_recorded_and_does_not_stop_the_removal() {
    let (swarm, _) = &mut saved(&[]);
    assert!(save(swarm, copy_after_loss(LossKind::Shrunk)));
    assert_eq!(recorded_loss(swarm), Some(LossKind::Shrunk));
}

#[test]
fn the_volume_of_a_rolled_back_node_is_saved_only_once_accepted_and_then_raises_no_second_alert() {
    let (swarm, _) = &mut saved(&[]);
    swarm.put(&Claim { loss: Some(UnconfirmedLoss::of_rolled_back_node(Timestamp(1))), ..swarm.claim("data") });
    assert_eq!(swarm.saves(20 * HOUR), NOTHING);
    swarm.nodes().next_copy = Some(copy_after_loss(LossKind::WentBack));
    accept(swarm);
    assert_eq!(swarm.saves(MINUTE), [SAVE]);
    assert_eq!(swarm.claim("data").loss, None);
}

#[test]
fn append_only_storage_ends_the_removal_and_its_failure() {
    let (swarm, _) = &mut saved(&[]);
    swarm.nodes().faults.insert("forget", Cause::Other);
    assert!(save(swarm, GoodCopy::default()));
    swarm.put(&BackupSettings { is_append_only: true, ..settings() });
    assert!(!save(swarm, GoodCopy::default()));
    assert_eq!(swarm.of("data").last_save.unwrap().retention_fault, None);
}

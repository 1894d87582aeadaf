//! The backup that a deploy asks for.

use super::swarm::{MINUTE, Swarm, part};
use super::{deployed, saved};
use crate::backup::deploys::{begin, follow, spared};
use crate::records;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::deploy::{DeployBackupProgress, KEPT_MS};
use skep_base::types::workload::backup::order::Job;
use skep_base::types::workload::backup::{BackupSettings, Cause, Work};
use skep_base::types::workload::revision::StackHistory;

/// Backs up the stack `s`. `meanwhile` runs after the requests are written.
fn back_up(swarm: &mut Swarm, meanwhile: impl FnOnce(&mut Swarm)) -> DeployBackupProgress {
    let now = Timestamp(swarm.of("data").last_save.unwrap().ended.0 + 1);
    let (mut progress, requests) = begin(&swarm.state(), "s", now).unwrap();
    swarm.commit(requests);
    assert!(follow(&swarm.state(), "s", &mut progress).is_empty());
    assert_eq!(progress.pending, ["data".to_owned()].into());
    meanwhile(swarm);
    swarm.await_answers(MINUTE);
    let operations = follow(&swarm.state(), "s", &mut progress);
    if !operations.is_empty() {
        swarm.commit(operations);
    }
    progress
}

#[test]
fn a_deploy_saves_what_its_stack_writes_to_and_that_is_spared_for_seven_days() {
    let (swarm, _) = &mut saved(&[]);
    swarm.create("other", &["foreign"], &["com.docker.stack.namespace=t"]);
    swarm.create("reader", &["foreign:ro"], &[]);
    swarm.pin("foreign", 2);
    let backup = back_up(swarm, Swarm::change_leader).saved;
    let snapshot = swarm.of("data").last_good.unwrap().snapshot;
    assert_eq!(backup.snapshots, [("data".to_owned(), snapshot.clone())].into());

    swarm.run(MINUTE);
    swarm.ask("data", Work::Save, false);
    swarm.run(MINUTE);
    let spares_it = |job: &Job| matches!(job, Job::Forget { spared, .. } if spared.contains(&snapshot));
    assert!(swarm.nodes().orders.iter().any(|order| spares_it(&order.job)));
    let count_after = |span_ms: u64| spared(&swarm.state(), &part("data"), Timestamp(backup.began.0 + span_ms)).len();
    assert_eq!([count_after(KEPT_MS - 1), count_after(KEPT_MS)], [1, 0]);
}

#[test]
fn an_earlier_backup_never_stands_in_for_one_that_has_failed_or_was_withdrawn() {
    let mishaps: [fn(&mut Swarm); 2] = [
        |swarm| _ = swarm.nodes().faults.insert("save", Cause::Unreachable),
        |swarm| swarm.remove::<BackupSettings>(BackupSettings::KEY),
    ];
    for mishap in mishaps {
        let (swarm, _) = &mut saved(&[]);
        assert_eq!(back_up(swarm, mishap).failed, ["data".to_owned()].into());
        assert_eq!(records::get::<StackHistory>(&swarm.state(), "s"), None);
    }
    assert!(begin(&deployed(&[]).0.state(), "s", Timestamp(0)).is_none());
}

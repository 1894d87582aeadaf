//! Promises 24 and 25: data that has begun anew is noticed, and nothing leaves the backups in silence.

use super::*;
use crate::backup::judge;
use skep_base::types::workload::backup::loss::Continuity;
use skep_base::types::workload::backup::status::ProblemKind;

#[test]
fn the_first_copy_after_a_removal_or_a_release_is_marked_unless_a_restore_came_first() {
    let remove: fn(&mut Swarm) = |swarm| swarm.remove::<Claim>("data");
    let release: fn(&mut Swarm) = |swarm| swarm.put(&Claim { exists: false, ..swarm.claim("data") });
    for (lose, generation, expected) in
        [(remove, 0, Continuity::BegunAnew), (release, 0, Continuity::BegunAnew), (remove, 9, Continuity::Unknown)]
    {
        let (swarm, _) = &mut saved(&[]);
        let claim = swarm.claim("data");
        lose(swarm);
        assert_eq!(swarm.saves(DAY), NOTHING);
        swarm.change_leader();
        swarm.put(&Claim { generation, ..claim });
        for expected in [(MINUTE, expected), (DAY, Continuity::Continues)] {
            assert_eq!(swarm.saves(expected.0), [SAVE]);
            assert_eq!(last_save(swarm).volumes[0].continuity, expected.1);
        }
    }
}

#[test]
fn a_volume_that_cannot_be_saved_does_not_stop_the_others_of_its_service() {
    let (swarm, _) = &mut saved(&[]);
    swarm.create("scanner", &["data", "inbox"], &[]);
    swarm.pin("inbox", 3);
    assert_eq!(swarm.saves(MINUTE), ["save data+inbox on n3"]);
    swarm.nodes().emptied = Some("inbox");
    let saves = swarm.saves(2 * DAY);
    assert_eq!(saves.iter().filter(|job| *job == SAVE).count(), 2);
    assert_eq!((swarm.cause("data"), swarm.cause("inbox")), (None, Some(Cause::Vanished)));
    swarm.nodes().emptied = None;
    assert_eq!(swarm.saves(4 * HOUR), ["save data+inbox on n3"]);
}

#[test]
fn a_scheduled_backup_that_meets_a_starting_task_is_repeated_without_a_failure() {
    let (swarm, _) = &mut deployed(&[]);
    swarm.put(&settings());
    await_pause(swarm);
    swarm.start_task("db", 3);
    assert!(!swarm.run_until(MINUTE, |it| it.of("data").failures > 0));
    assert!(swarm.of("data").last_good.is_some());
}

/// Returns the names whose data is missing from the backups, which opens an alert.
fn unsaved(swarm: &Swarm) -> Vec<String> {
    let parts = judge::status(&swarm.state(), 0).parts.into_iter();
    parts.filter(|part| part.has(ProblemKind::Unsaved)).map(|part| part.name).collect()
}

#[test]
fn a_saved_path_stays_saved_from_another_directory_and_a_volume_that_loses_its_claim_is_reported() {
    let (swarm, _) = &mut saved(&[]);
    swarm.create("web", &["/p/up"], &[]);
    swarm.pin("s:/p/up", 2);
    swarm.run(MINUTE);
    swarm.remove_service("web");
    swarm.create("web", &["/p/up"], &["com.docker.compose.project.working_dir=/other"]);
    assert_eq!(swarm.saves(DAY).len(), 2);
    assert_eq!(unsaved(swarm), NOTHING);
    swarm.remove::<Claim>("data");
    swarm.run(MINUTE);
    assert_eq!(unsaved(swarm), ["data"], "promise 24");
}

#[test]
fn data_in_an_anonymous_volume_is_reported_unless_a_label_gives_it_up() {
    let (swarm, _) = &mut saved(&["skep.volumes.disposable=/cache"]);
    let mut state = swarm.of("data");
    let found = ["/at/data/pg", "/cache", "/tmp"].map(|target| ("db".to_owned(), target.to_owned()));
    state.last_good.as_mut().unwrap().anonymous = found.into();
    swarm.put(&state);
    assert_eq!(unsaved(swarm), ["db at /at/data/pg"]);
}

#[test]
fn restored_data_is_saved_soon_and_the_copy_before_it_stays() {
    let (swarm, _) = &mut saved(&[]);
    swarm.put(&Claim { generation: 9, ..swarm.claim("data") });
    assert_eq!(swarm.saves(4 * MINUTE), NOTHING);
    assert_eq!(swarm.saves(HOUR), [SAVE]);
    assert_eq!(last_save(swarm).volumes[0].continuity, Continuity::Unknown);
}

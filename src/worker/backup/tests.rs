//! Retention without restic, and the jobs with the machine's restic on a local repository.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use super::retention::{self, Removal};
use crate::restic::{self, Contents, Marker, Restic, Snapshot, SnapshotOptions};
use skep_base::image::digest::Digest;
use skep_base::types::Timestamp;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::order::{Access, Event, Job, Order, Outcome, Run};
use skep_base::types::workload::backup::repository::{GoodCopy, Location, Part, RecoveryKey};
use skep_base::types::workload::backup::{Cause, Fault, Retention};
use skep_base::types::workload::stream::Message;

const HOUR_MS: u64 = 3_600_000;
const NOTHING: Retention = Retention { last: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0, yearly: 0 };

/// A snapshot of this hour since 1970, whose id is that number.
fn snapshot(hour: u64, lineage: &str) -> Snapshot {
    Snapshot {
        id: format!("{hour:08}"),
        time_ms: (hour * HOUR_MS) as i64,
        lineage: Some(lineage.to_owned()),
        ..Snapshot::default()
    }
}

fn add_copy(contents: &mut Contents, hour: u64, lineage: &str, is_empty: bool) {
    let data = snapshot(hour, lineage);
    let time = Timestamp(hour * HOUR_MS);
    let copy =
        GoodCopy { snapshot: data.id.clone(), time, lineage: lineage.to_owned(), is_empty, ..GoodCopy::default() };
    contents.markers.push(Marker {
        snapshot: Snapshot { id: format!("a{hour}"), ..data.clone() },
        copy,
        is_readable: true,
    });
    contents.data.push(data);
}

/// The hours of the snapshots that stay.
fn kept(contents: &Contents, keep: Retention) -> Vec<u64> {
    let Removal { markers, data, .. } =
        retention::choose(contents, "own", &keep, &[].into(), Timestamp(10_000 * HOUR_MS));
    assert!(contents.markers.iter().all(|it| markers.contains(&it.snapshot.id) == data.contains(&it.copy.snapshot)));
    contents.data.iter().filter(|it| !data.contains(&it.id)).map(|it| it.id.parse().unwrap()).collect()
}

#[test]
fn the_newest_copy_of_each_period_stays() {
    let mut contents = Contents::default();
    for hour in (0..40 * 24).step_by(12) {
        add_copy(&mut contents, hour, "own", false);
    }
    assert_eq!(kept(&contents, NOTHING), [948]);
    assert_eq!(kept(&contents, Retention { last: 2, daily: 3, ..NOTHING }), [900, 924, 936, 948]);
    // January 31, and the Sundays February 1 and 8.
    assert_eq!(kept(&contents, Retention { weekly: 3, monthly: 9, yearly: 2, ..NOTHING }), [732, 756, 924, 948]);
}

#[test]
fn the_backup_of_a_deploy_outlasts_the_retention() {
    let mut contents = Contents::default();
    for hour in 1..=3 {
        add_copy(&mut contents, hour, "own", false);
    }
    let spared = ["00000001".to_owned()].into();
    assert_eq!(retention::choose(&contents, "own", &NOTHING, &spared, Timestamp(4 * HOUR_MS)).data, ["00000002"]);
}

#[test]
fn retention_spares_other_lineages_the_last_data_and_runs_under_way() {
    let mut contents = Contents::default();
    contents.data.extend([snapshot(1, "own"), snapshot(2, "other"), Snapshot { lineage: None, ..snapshot(3, "") }]);
    assert_eq!(kept(&contents, NOTHING), [1, 2, 3], "without a good copy, nothing goes");
    for (hour, lineage, is_empty) in [
        (4, "other", false),
        (5, "own", false),
        (6, "own", false),
        (7, "own", true),
        (8, "own", true),
        (99_999, "own", false),
    ] {
        add_copy(&mut contents, hour, lineage, is_empty);
    }
    contents.data.push(snapshot(9, "own"));
    assert_eq!(kept(&contents, NOTHING), [2, 3, 4, 6, 8, 99_999, 9]);
}

#[test]
fn retention_spares_what_a_person_has_tagged_and_takes_no_changed_snapshot_for_a_leftover() {
    let mut contents = Contents::default();
    for hour in 2..=5 {
        add_copy(&mut contents, hour, "own", false);
    }
    contents.data[0].is_tagged = true;
    contents.markers[1].snapshot.is_tagged = true;
    contents.data.push(Snapshot { original: Some("abcdef01".to_owned()), ..snapshot(1, "own") });
    assert_eq!(kept(&contents, NOTHING), [2, 3, 5, 1]);
}

#[test]
fn the_last_copy_from_before_a_loss_outlives_retention_for_thirty_days() {
    let mut contents = Contents::default();
    for hour in [9000, 9001, 9500, 9501, 9502, 9600, 9601, 9602, 9603] {
        add_copy(&mut contents, hour, "own", false);
    }
    contents.markers[1].copy.may_follow_loss = true;
    contents.markers[3].copy.may_follow_loss = true;
    contents.markers[5].copy.size_bytes = 100;
    assert_eq!(kept(&contents, NOTHING), [9500, 9501, 9600, 9601, 9603], "promise 25");
}

#[test]
fn only_the_first_backup_of_a_day_is_followed_by_a_prune() {
    let mut contents = Contents::default();
    for hour in 20..50 {
        add_copy(&mut contents, hour, "own", false);
        assert_eq!(
            retention::choose(&contents, "own", &NOTHING, &[].into(), Timestamp(hour * HOUR_MS)).prunes,
            hour % 24 == 0
        );
    }
}

struct Node {
    dir: tempfile::TempDir,
    access: Access,
}

impl Node {
    /// `None` without restic. With `SKEP_TEST_REQUIRE_TOOLS=1` the test then fails.
    fn new() -> Option<Self> {
        if restic::installed().is_err() {
            skep_base::sys::testing::skipped("restic");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let key = RecoveryKey::of_file(b"key");
        let shown = dir.path().join("repositories").to_str().unwrap().to_owned();
        let location = Location { address: Sensitive(shown.clone().into_bytes()), shown, ..Location::default() };
        let passwords = [Part::swarm(), Part::probe()].map(|part| (part.clone(), key.password(&part))).into();
        Some(Self { dir, access: Access { location, passwords, ..Access::default() } })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Also returns the data that the job has sent.
    fn run(&self, job: Job, input: &[Message]) -> Result<(Outcome, Vec<u8>), Fault> {
        let order = Order { job, access: Some(self.access.clone()) };
        let stream = super::serve_in_daemon(order, self.path("")).unwrap();
        let mut data = Vec::new();
        assert_eq!(stream.receive().unwrap(), Message::Accepted);
        for message in input {
            stream.send(message).unwrap();
        }
        loop {
            match stream.receive().unwrap() {
                Message::Data(bytes) => data.extend(bytes),
                Message::Json(json) => {
                    if let Event::Ended(result) = serde_json::from_str(&json).unwrap() {
                        return result.map(|outcome| (outcome, data));
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn restic(&self) -> Restic {
        Restic::new(&self.access, Some(&self.path(super::WORK_DIR)), || false).unwrap()
    }

    fn count(&self, dir: &str) -> usize {
        fs::read_dir(self.path("repositories").join(dir)).unwrap().count()
    }
}

#[test]
#[ignore = "slow: restic derives a key in each run"]
fn the_swarm_is_saved_listed_thinned_out_checked_and_read_back() {
    let Some(mut node) = Node::new() else { return };
    let [named, other] = [b"named", b"other"].map(|bytes| Digest::of(bytes));
    fs::create_dir(node.path("blobs")).unwrap();
    for name in [named.hex(), other.hex(), "1.partial"] {
        fs::write(node.path("blobs").join(name), name).unwrap();
    }
    let save = |digest: &Digest, state: &str| {
        let run = Run { lineage: "own".to_owned(), ..Run::default() };
        let job = Job::SaveSwarm { run, digests: BTreeSet::from([digest.to_string()]) };
        node.run(job, &[Message::Data(state.into()), Message::End]).map(|(outcome, _)| outcome)
    };
    assert_eq!(node.run(Job::Find, &[]).unwrap().0, Outcome::Found(false));
    assert!(save(&named, "early").unwrap_err().message.contains("finds no repositories"));
    node.run(Job::Probe { creates: true }, &[]).unwrap();
    assert_eq!(node.count("probe/locks") + node.count("probe/snapshots"), 0);
    save(&named, "first").unwrap();
    assert_eq!(save(&Digest::of(b"missing"), "failed").unwrap_err().cause, Cause::Incomplete);
    let Outcome::Saved(saved) = save(&named, "second").unwrap() else { panic!() };
    assert_eq!(node.count("swarm/snapshots"), 7);

    node.run(Job::Forget { part: Part::swarm(), lineage: "own".to_owned(), keep: NOTHING, spared: [].into() }, &[])
        .unwrap();
    assert_eq!(node.count("swarm/snapshots"), 3);
    let (_, json) = node.run(Job::List { part: Part::swarm() }, &[]).unwrap();
    assert_eq!(serde_json::from_slice::<Vec<GoodCopy>>(&json).unwrap(), saved);
    let check = || node.run(Job::Check { part: Part::swarm(), percent: 100 }, &[]);
    check().unwrap();

    let restic = node.restic();
    let mut state = Vec::new();
    let images = saved[0].images.clone().unwrap();
    let repository = restic.repository(&Part::swarm()).unwrap();
    repository.dump(&saved[0], &mut state, &mut |_, _| {}).unwrap();
    assert_eq!(state, b"second");
    repository.restore_snapshot(&images, &node.path("out"), 0, &mut |_, _| {}).unwrap();
    let restored: Vec<_> = fs::read_dir(node.path("out/blobs")).unwrap().map(|it| it.unwrap().file_name()).collect();
    assert_eq!(restored, [named.hex()]);

    repository.forget(&[images]).unwrap();
    assert!(check().unwrap_err().message.ends_with("is gone"));
    let dirs = fs::read_dir(node.path("repositories/swarm/data")).unwrap();
    for pack in dirs.flat_map(|dir| fs::read_dir(dir.unwrap().path()).unwrap()) {
        fs::remove_file(pack.unwrap().path()).unwrap();
    }
    assert_eq!(check().unwrap_err().cause, Cause::Damaged);
    node.access.passwords.insert(Part::swarm(), Sensitive(b"wrong".to_vec()));
    assert_eq!(node.run(Job::Find, &[]).unwrap_err().cause, Cause::WrongKey);
}

#[test]
fn input_that_fails_is_not_saved_and_a_directory_comes_back_as_it_was() {
    let Some(node) = Node::new() else { return };
    let restic = node.restic();
    let repository = restic.repository(&Part::swarm()).unwrap();
    repository.create().unwrap();
    // More than a pipe holds, so restic is reading when the error comes. A directory cannot be read.
    let input = io::repeat(1).take(1 << 20).chain(fs::File::open("/").unwrap());
    let failed = repository.backup_from("dump", input, &SnapshotOptions::default(), &mut |_, _| {});
    assert_eq!(failed.unwrap_err().cause, Cause::DumpFailed);
    assert_eq!(node.count("swarm/snapshots") + node.count("swarm/locks"), 0);

    fs::create_dir(node.path("-data")).unwrap();
    fs::write(node.path("-data/file"), "contents").unwrap();
    fs::set_permissions(node.path("-data"), fs::Permissions::from_mode(0o751)).unwrap();
    let summary = repository.backup(&node.path("-data"), &[], &SnapshotOptions::default(), &mut |_, _| {}).unwrap();
    let copy = GoodCopy { snapshot: summary.snapshot, root: summary.root, ..GoodCopy::default() };
    let restored = repository.restore(&copy, &node.path("out"), &mut |_, _| {}).unwrap();
    assert_eq!(fs::read(restored.join("file")).unwrap(), b"contents");
    assert_eq!((summary.size_bytes, restored.metadata().unwrap().permissions().mode() & 0o777), (8, 0o751));
}

#[test]
#[ignore = "slow: restic derives a key in each run"]
fn the_lock_of_a_restic_that_was_killed_here_is_cleared() {
    let Some(node) = Node::new() else { return };
    let restic = node.restic();
    let repository = restic.repository(&Part::swarm()).unwrap();
    repository.create().unwrap();
    let first = repository.backup_from("dump", &b"first"[..], &SnapshotOptions::default(), &mut |_, _| {}).unwrap();
    let urgent = SnapshotOptions { is_urgent: true, ..SnapshotOptions::default() };
    let input = io::repeat(1).take(1 << 20).chain(fs::File::open("/").unwrap());
    repository.backup_from("dump", input, &urgent, &mut |_, _| {}).unwrap_err();
    assert_eq!(node.count("swarm/locks"), 1);

    let stranger = Restic::new(&node.access, None, || false).unwrap();
    let ids = [first.snapshot];
    assert_eq!(stranger.repository(&Part::swarm()).unwrap().forget(&ids).unwrap_err().cause, Cause::Locked);
    repository.forget(&ids).unwrap();
    repository.prune().unwrap();
    assert_eq!(node.count("swarm/snapshots") + node.count("swarm/locks"), 0);

    let hurried = SnapshotOptions { deadline: Some(Duration::from_millis(100)), ..urgent };
    assert_eq!(
        repository.backup_from("dump", io::repeat(1), &hurried, &mut |_, _| {}).unwrap_err().cause,
        Cause::TimedOut
    );
}

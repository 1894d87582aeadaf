//! Backups: the names and passwords of their repositories, and real repositories that a release has written with restic.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use super::{RELEASES_FROM_LEVEL_5, Sample, recorded, scratch_copy};
use skep_base::image::digest::Digest;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::order::{Access, Event, Job, Order, Run};
use skep_base::types::workload::backup::repository::{GoodCopy, Location, Part, RecoveryKey};
use skep_base::types::workload::stream::Message;
use skep_worker::backup::serve_in_daemon;
use skep_worker::restic::{Restic, SnapshotOptions};

#[test]
fn a_claim_has_the_repository_and_the_password_that_a_release_gave_it() {
    for release in RELEASES_FROM_LEVEL_5 {
        for sample in recorded(release, "parts") {
            sample.check_meaning(&part_of(str::from_utf8(&sample.bytes).unwrap()));
        }
    }
}

#[test]
#[ignore = "slow: restic derives a key in each run"]
fn the_backups_of_a_release_are_listed_and_restored() {
    for release in RELEASES_FROM_LEVEL_5 {
        let scratch = scratch_copy(release, REPOSITORIES);
        let restic = Restic::new(&access(scratch.path()), Some(&scratch.path().join("work")), || false).unwrap();
        let swarm = restic.repository(&Part::swarm()).unwrap();
        let volume = restic.repository(&Part::of_claim(VOLUME)).unwrap();
        swarm.check_storage().unwrap();
        let copies = copies(&restic);
        recorded(release, "copies")[0].check_meaning(&json!(copies));

        let mut state = Vec::new();
        swarm.dump(&copies[0], &mut state, &mut |_, _| {}).unwrap();
        assert_eq!(state, STATE);
        let target = scratch.path().join("restored");
        swarm.restore_snapshot(copies[0].images.as_ref().unwrap(), &target, 0, &mut |_, _| {}).unwrap();
        assert_eq!(fs::read(target.join("blobs").join(Digest::of(BLOB).hex())).unwrap(), BLOB);
        let restored = volume.restore(&copies[1], &target, &mut |_, _| {}).unwrap();
        assert_eq!(fs::read(restored.join("rows")).unwrap(), ROWS);
    }
}

/// The bytes of each sample are the name of a claim.
pub fn parts() -> Vec<Sample> {
    let long = "long".repeat(60);
    let claims = [VOLUME, "slot-1.a", "/srv/shop/uploads", "shop:/srv/shop/uploads", "/srv/a shop/b\u{fc}cher", &long];
    claims.map(|claim| Sample::new("part", claim.as_bytes().to_vec(), part_of(claim))).into()
}

/// Saves a swarm with a pushed image, and a volume. The one sample lists their copies.
pub fn record(dir: &Path) -> Vec<Sample> {
    let node = tempfile::tempdir().unwrap();
    let data_dir = node.path();
    let digest = Digest::of(BLOB);
    fs::create_dir(data_dir.join("blobs")).unwrap();
    fs::write(data_dir.join("blobs").join(digest.hex()), BLOB).unwrap();
    fs::create_dir(data_dir.join("data")).unwrap();
    fs::write(data_dir.join("data/rows"), ROWS).unwrap();

    let order = |job| Order { job, access: Some(access(dir)) };
    run_order(order(Job::Probe { creates: true }), data_dir, &[]);
    let run = Run { id: "first".to_owned(), lineage: LINEAGE.to_owned(), ..Run::default() };
    let save = Job::SaveSwarm { run, digests: [digest.to_string()].into() };
    run_order(order(save), data_dir, &[Message::Data(STATE.to_vec()), Message::End]);

    let restic = Restic::new(&access(dir), Some(&data_dir.join("work")), || false).unwrap();
    let volume = restic.repository(&Part::of_claim(VOLUME)).unwrap();
    volume.create().unwrap();
    let pass = SnapshotOptions { lineage: LINEAGE.to_owned(), ..SnapshotOptions::default() };
    let saved = volume.backup(&data_dir.join("data"), &[], &pass, &mut |_, _| {}).unwrap();
    let copy = GoodCopy {
        snapshot: saved.snapshot,
        root: saved.root,
        lineage: pass.lineage,
        name: VOLUME.to_owned(),
        ..GoodCopy::default()
    };
    volume.mark(&copy).unwrap();
    vec![Sample::new("copies", Vec::new(), json!(copies(&restic)))]
}

fn run_order(order: Order, data_dir: &Path, input: &[Message]) {
    let stream = serve_in_daemon(order, data_dir.to_owned()).unwrap();
    assert_eq!(stream.receive().unwrap(), Message::Accepted);
    for message in input {
        stream.send(message).unwrap();
    }
    loop {
        if let Message::Json(json) = stream.receive().unwrap()
            && let Event::Ended(result) = serde_json::from_str(&json).unwrap()
        {
            result.unwrap();
            return;
        }
    }
}

/// Lists the copies of the swarm, and then those of the volume.
fn copies(restic: &Restic) -> Vec<GoodCopy> {
    let parts = [Part::swarm(), Part::of_claim(VOLUME)];
    parts.iter().flat_map(|part| restic.repository(part).unwrap().contents().unwrap().copies()).collect()
}

fn part_of(claim: &str) -> Value {
    let part = Part::of_claim(claim);
    json!({"part": part, "password": RecoveryKey::of_file(KEY_FILE).password(&part)})
}

fn access(dir: &Path) -> Access {
    let shown = dir.join(REPOSITORIES).display().to_string();
    let location = Location { address: Sensitive(shown.clone().into_bytes()), shown, ..Location::default() };
    let key = RecoveryKey::of_file(KEY_FILE);
    let parts = [Part::swarm(), Part::probe(), Part::of_claim(VOLUME)];
    Access { location, passwords: parts.map(|part| (part.clone(), key.password(&part))).into(), ..Access::default() }
}

const REPOSITORIES: &str = "repositories";
const KEY_FILE: &[u8] = b"a key for tests\r\n";
const LINEAGE: &str = "released";
const VOLUME: &str = "shop_data";
const STATE: &[u8] = b"state\n";
const BLOB: &[u8] = b"layer\n";
const ROWS: &[u8] = b"1\n2\n";

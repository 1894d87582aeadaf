//! This build reads and writes the same bytes as the releases.
//!
//! `tests/golden/VERSION` holds what [`record_this_version`] wrote when it was compiled with the source of that release. Those
//! files never change. Each line is a [`Sample`].

mod extensible;
mod history;
pub mod invent;
mod maps;
mod reports;
mod repositories;
mod stored;
mod wire;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

const RELEASES: [&str; 6] = ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];
/// These releases have records, contexts, a history of events and backup repositories.
const RELEASES_FROM_LEVEL_5: &[&str] = RELEASES.split_at(1).1;
/// These releases have maps.
const RELEASES_FROM_LEVEL_8: &[&str] = RELEASES.split_at(4).1;

/// A line has the three fields in this order, with the bytes in hexadecimal.
struct Sample {
    name: String,
    bytes: Vec<u8>,
    /// What the release read from the bytes.
    meaning: Value,
}

#[test]
#[ignore = "run it once for each release, and add the version to RELEASES"]
fn record_this_version() {
    let dir = directory(env!("CARGO_PKG_VERSION"));
    fs::create_dir(&dir).expect("a version is recorded only once");
    let files = [
        ("wire", wire::samples()),
        ("resources", stored::resources()),
        ("listings", stored::listings()),
        ("descriptions", reports::descriptions()),
        ("statuses", reports::statuses()),
        ("extensible", extensible::samples()),
        ("maps", maps::entries()),
        ("events", history::record(&dir)),
        ("parts", repositories::parts()),
        ("copies", repositories::record(&dir)),
    ];
    for (file, samples) in files {
        let lines = samples.iter().map(|it| format!("{} {} {}\n", it.name, hex(&it.bytes), it.meaning));
        fs::write(dir.join(file), lines.collect::<String>()).unwrap();
    }
    stored::write_blobs(&dir);
}

impl Sample {
    fn new(name: &str, bytes: Vec<u8>, meaning: Value) -> Self {
        Self { name: name.to_owned(), bytes, meaning }
    }

    #[track_caller]
    fn check_meaning(&self, now: &Value) {
        assert!(includes(now, &self.meaning), "{} meant\n{}\nand now means\n{now}", self.name, self.meaning);
    }

    #[track_caller]
    fn check_bytes(&self, now: &[u8]) {
        assert_eq!(hex(now), hex(&self.bytes), "the bytes have changed of {} {}", self.name, self.meaning);
    }
}

fn directory(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(release)
}

/// Copies a directory of a release into a temporary one, for code that writes where it reads.
fn scratch_copy(release: &str, name: &str) -> TempDir {
    let scratch = tempfile::tempdir().unwrap();
    let status = Command::new("cp").arg("-r").arg(directory(release).join(name)).arg(scratch.path()).status();
    assert!(status.unwrap().success(), "cannot copy {release}/{name}");
    scratch
}

fn recorded(release: &str, file: &str) -> Vec<Sample> {
    let parse = |line: &str| {
        let [name, hex, meaning] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("no sample: {line}") };
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        Sample::new(name, bytes.collect(), serde_json::from_str(meaning).unwrap())
    };
    let samples: Vec<_> = fs::read_to_string(directory(release).join(file)).unwrap().lines().map(parse).collect();
    assert!(!samples.is_empty(), "{release}/{file} is empty");
    samples
}

fn of_all_releases(file: &str) -> impl Iterator<Item = Sample> {
    RELEASES.into_iter().flat_map(move |release| recorded(release, file))
}

/// Checks that `now` has each sample of a file, with the same bytes.
#[track_caller]
fn check_written(file: &str, now: &[Sample]) {
    for old in of_all_releases(file) {
        let new = now.iter().find(|new| new.name == old.name);
        let new = new.unwrap_or_else(|| panic!("{} is no longer written: {}", old.name, old.meaning));
        old.check_meaning(&new.meaning);
        old.check_bytes(&new.bytes);
    }
}

/// Whether the values are equal, apart from fields that only `new` has.
fn includes(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(key, old)| new.get(key).is_some_and(|new| includes(new, old)))
        }
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| includes(new, old))
        }
        _ => new == old,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

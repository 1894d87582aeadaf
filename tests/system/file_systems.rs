//! A manager on real ext4, XFS and Btrfs starts after power cuts and on a full disk, and has each acknowledged write.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use crate::frame::{Host, Lan};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_manager_on_ext4_outlasts_power_cuts_and_a_full_disk() {
    check("ext4");
}

#[test]
#[ignore = "slow"]
fn a_manager_on_xfs_outlasts_power_cuts_and_a_full_disk() {
    check("xfs");
}

#[test]
#[ignore = "slow"]
fn a_manager_on_btrfs_outlasts_power_cuts_and_a_full_disk() {
    check("btrfs");
}

fn check(file_system: &str) {
    let mkfs = format!("mkfs.{file_system}");
    let Some(lan) = Lan::start_with(&[&mkfs, "mkfs.ext4", "fsfreeze"]) else { return };
    if !needs::unpackaged(Path::new("/dev/loop-control").exists(), "a loop device") {
        return;
    }
    let mut host = lan.host("m");
    host.patience = Duration::from_secs(120);
    // The disk is a file on a second file system. Freezing that one stops all writes at one moment, as a power cut does.
    host.sh("truncate -s 2G outer.img; mkfs.ext4 -q outer.img; mkdir outer; mount -o loop,noatime outer.img outer")
        .ok();
    host.sh(&format!(
        "truncate -s 400M outer/disk; {mkfs} -q outer/disk; mkdir -p data; mount -o loop outer/disk data"
    ))
    .ok();
    host.sh("rm -rf data/lost+found; chmod 700 data; touch acknowledged").ok();
    host.write("write.sh", WRITER);
    host.start_node(FLAGS);
    host.sh("sync -f data").ok();

    for (round, commands) in BEFORE_CUTS.iter().enumerate() {
        // Each start begins a segment, so the next snapshot removes several young ones.
        for restart in 0..2 {
            host.kill("node", "TERM");
            host.start_node(FLAGS);
            put(&host, &format!("round-{round}-{restart}"));
        }
        host.spawn("writer", &format!("sh write.sh {round}"));
        host.sh(commands).ok();
        host.until(&format!("grep -qx key-{round}-3 acknowledged"));
        cut_power(&host);
        host.start_node(FLAGS);
        check_writes(&host);
    }

    host.until("[ -s data/raft/reserve ]");
    host.spawn("filler", "sh -c 'while :; do cat /dev/urandom >>data/junk 2>>filler.err; sleep 0.02; done'");
    host.until("[ -s filler.err ]");
    for signal in ["TERM", "KILL", "TERM"] {
        host.kill("node", signal);
        let failures = host.sh("wc -l <filler.err").ok();
        host.until(&format!("[ $(wc -l <filler.err) -gt $(({} + 5)) ]", failures.trim()));
        host.start_node(FLAGS);
        check_writes(&host);
    }
    host.kill("filler", "KILL");
    host.sh("truncate -s 0 data/junk").ok();
    host.until("skep map put m after-filling value");

    // A start on a full disk may write a snapshot. Ten of this size would not fit into the reserve.
    host.until("for key in $(seq 30); do head -c 200000 /dev/urandom | skep map put large $key - || exit; done");
    host.until("[ $(stat -c %s data/raft/reserve) -gt 24000000 ]");
    for signal in ["TERM", "KILL"].repeat(5) {
        host.kill("node", signal);
        host.sh("for attempt in 1 2; do cat /dev/zero >>data/junk || sync -f data; done").ok();
        host.start_node(FLAGS);
        check_writes(&host);
        host.until("! ls data/raft/snap-*.part");
    }
}

fn put(host: &Host, key: &str) {
    host.sh(&format!("skep map put m {key} value; echo {key} >>acknowledged")).ok();
}

/// Ends the node, and mounts a copy of what its file system had sent to the disk.
fn cut_power(host: &Host) {
    host.sh(
        "fsfreeze -f outer; cp acknowledged before-cut; cp --sparse=always outer/disk after-cut; fsfreeze -u outer",
    )
    .ok();
    host.kill("writer", "KILL");
    host.kill("node", "KILL");
    host.until("umount data");
    host.sh("mv before-cut acknowledged; rm outer/disk; mv after-cut outer/disk").ok();
    // XFS refuses the copy for as long as the kernel has not let go of the original.
    host.until("mount -o loop outer/disk data");
}

#[track_caller]
fn check_writes(host: &Host) {
    let stored = host.skep("map ls m --format '{{.Key}}'").ok();
    let stored: BTreeSet<&str> = stored.lines().collect();
    let acknowledged = host.sh("cat acknowledged").ok();
    let lost: Vec<&str> = acknowledged.lines().filter(|key| !stored.contains(key)).collect();
    assert!(lost.is_empty() && !stored.is_empty(), "lost: {lost:?}");
}

const FLAGS: &str = "--executor none";
/// What happens in each round while the writer runs, before the power is cut.
const BEFORE_CUTS: [&str; 5] = [
    "skep raft snapshot; sleep 2",
    "skep raft snapshot",
    "skep raft rotate-key; sleep 2",
    "true",
    "skep raft snapshot; sleep 1; skep raft snapshot; sleep 1",
];
/// Writes keys until it is killed, and notes each one that the manager has acknowledged.
const WRITER: &str = r#"
for number in $(seq 100000); do
    skep map put m "key-$1-$number" value >/dev/null && echo "key-$1-$number" >>acknowledged
done
"#;

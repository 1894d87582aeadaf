//! Full and failed disks: skep names what is wrong, and takes the command that it suggests.

use std::time::Duration;

use crate::frame::{IMAGE, Lan};
use crate::needs;

#[test]
#[ignore = "slow"]
fn a_full_disk_under_a_bind_mount_is_reported_by_a_daemon_that_cannot_see_it() {
    let Some(lan) = Lan::start() else { return };
    let mut host = lan.host("m");
    host.patience = Duration::from_secs(90);
    host.sh("mkdir -p home/extra; mount -t tmpfs -o size=30m tmpfs home/extra; mkdir home/extra/db").ok();
    host.sh("chmod 0 home").ok();
    host.spawn("shim", "skep shim --stay");
    host.spawn("node", "setpriv --bounding-set -all --no-new-privs skep run --external-shim --containers builtin");
    host.until("skep alert update --after 1s");
    let mount = "--mount type=bind,source=$PWD/home/extra/db,target=/db";
    host.skep(&format!("service create -q --name db {mount} {IMAGE} sleep 1000")).ok();

    host.sh("fallocate -l 25m home/extra/db/rows").ok();
    host.until_says("alert ls", "is nearly full; the largest part is a bind mount");
    host.sh("fallocate -l 30m home/extra/db/rows").ok();
    host.until_says("alert ls", "the disk of a service's data is full");
    let doctor = host.skep("doctor --json").stdout;
    assert!(doctor.contains("free for a service's data") && doctor.contains("home/extra/db: 30"), "{doctor}");
    host.sh("rm home/extra/db/rows; chmod 700 home").ok();
    host.until_eq(false, || host.skep("alert ls").ok().contains("a service's data"));
}

#[test]
#[ignore = "slow"]
fn the_only_manager_names_the_container_that_fills_its_disk_and_its_hint_makes_room() {
    let Some(lan) = Lan::start() else { return };
    let mut host = lan.host("m");
    host.patience = Duration::from_secs(90);
    host.sh("mkdir -p data; mount -t tmpfs -o size=600m,mode=700 tmpfs data").ok();
    host.start_node("--containers builtin");
    host.skep(&format!("service create -q --name web {IMAGE} sh -c 'until [ -d /stop ]; do sleep 0.1; done; exit 1'"))
        .ok();
    host.skep(&format!("service create -q --name hog {IMAGE} sleep 1000")).ok();
    host.skep("exec hog.1 sh -c 'cat /dev/zero >/junk; true'").ok();
    host.until_says("status", "the disk of this manager is almost full");
    // The replacement of this task shares a change with the stop of the other. The exec may end with its container.
    host.skep("exec web.1 mkdir /stop");
    host.until_says("service ls", "0/1");

    host.until_says("alert ls", "no other alert; the largest part is the files inside the containers of hog");
    let refused = host.skep("service scale web=2 --timeout 1s").stderr;
    assert!(refused.contains("these still work") && !refused.contains("raft transfer"), "{refused}");
    host.until_says("alert ls", "`skep service scale hog=0`");
    host.skep("service scale hog=0").ok();
    host.until("skep service scale web=2");
    host.until_eq(false, || host.skep("alert ls").ok().contains("is full"));
}

#[test]
#[ignore = "slow"]
fn a_worker_whose_disk_has_failed_is_reported_and_gets_no_task() {
    let Some(lan) = Lan::start_with(&["mkfs.ext4"]) else { return };
    if !needs::unpackaged(std::path::Path::new("/dev/loop-control").exists(), "a loop device") {
        return;
    }
    let m = lan.host("m");
    let w = lan.host("w");
    w.sh("truncate -s 2G disk; mkfs.ext4 -q disk; mkdir -p data; mount -o loop,errors=remount-ro disk data").ok();
    w.sh("rmdir data/lost+found; chmod 700 data").ok();
    m.start_node("--executor process");
    w.join(&m, "worker", "--executor process");
    m.skep("service create -q --name old --constraint node.role==worker host sleep 1000").ok();

    w.sh("echo test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE data))/trigger_fs_error").ok();
    m.until_says("status", "node w cannot write to the disk of the data directory");
    m.until_says("node inspect w", "its disk is read-only");
    w.until_says("doctor", "the disk is mounted read-only");
    m.skep("service create -d --name new --constraint node.role==worker host sleep 1000").ok();
    m.until_says("service why new", "its disk is read-only");
    assert_eq!(w.processes("sleep 1000"), 1);
}

//! Guarantee 19 on one node: a pause gives a whole copy, harms no task, and ends whatever dies.

use crate::frame::{Host, IMAGE, Lan, Runtime, quote};
use crate::needs;

#[test]
#[ignore = "slow"]
fn writes_through_a_mapping_are_in_the_copy_and_directories_alone_are_no_data() {
    let Some(lan) = start() else { return };
    let m = node(&lan, "m", Runtime::Crun);
    let script = "import mmap, os, time
os.chdir(os.environ['SKEP_VOLUMES_DIR'] + '/data')
mapped, written = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ['mapped', 'written'])
os.ftruncate(mapped, 9)
page, number = mmap.mmap(mapped, 9), 0
while not os.path.exists('/run/rest'):
    number += 1
    page[:] = b'%9d' % number
    os.pwrite(written, b'%9d' % number, 0)
    time.sleep(0.001)
open('rests', 'w')
time.sleep(1000)";
    m.skep(&format!("service create -q --name db {VOLUME} host python3 -c {}", quote(script))).ok();
    m.until(&format!("test -s {DATA}/written"));
    let check = || {
        m.skep("backup now data").ok();
        let [mapped, written] = ["mapped", "written"].map(|name| saved(&m, name).trim().parse::<u64>().unwrap());
        assert!(mapped == written || mapped == written + 1, "mapped {mapped}, written {written}");
    };
    enable(&m);
    check();
    m.until(&format!("touch /run/rest; test -e {DATA}/rests"));
    check();

    m.sh(&format!("rm {DATA}/*; mkdir {DATA}/lost+found")).ok();
    let said = m.sh("skep backup now data 2>&1").ok();
    assert!(said.contains("data has become empty"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_process_thaws_whatever_dies() {
    check_pause("process", Runtime::Crun, "host");
}

#[test]
#[ignore = "slow"]
fn a_container_of_crun_thaws_whatever_dies() {
    check_pause("crun", Runtime::Crun, IMAGE);
}

#[test]
#[ignore = "slow"]
fn a_container_of_runc_thaws_whatever_dies() {
    check_pause("runc", Runtime::Runc, IMAGE);
}

#[test]
#[ignore = "slow"]
fn a_cgroup_of_version_2_thaws_whatever_dies() {
    check_pause("unified", Runtime::Runc, IMAGE);
}

#[test]
#[ignore = "slow"]
fn a_container_of_docker_thaws_whatever_dies() {
    check_pause("docker", Runtime::Runc, IMAGE);
}

/// Also, no pause fails a health check, and a frozen task gets its stop signal.
fn check_pause(name: &str, runtime: Runtime, image: &str) {
    let Some(lan) = start() else { return };
    let m = node(&lan, name, runtime);
    let health = "--health-cmd 'sleep 0.2' --health-interval 100ms --health-timeout 2s --health-retries 1";
    create_writer(&m, &format!("{health} -l skep.backup.max-pause=5s {image}"));
    enable(&m);
    let tasks = || m.rows("service ps db").iter().map(|row| row["id"].to_string()).collect::<Vec<_>>();
    let before = tasks();
    m.spawn("session", "skep exec db.1 sh -c 'while :; do echo >>$SKEP_VOLUMES_DIR/data/log; sleep 0.02; done'");
    let helper = "$(cat /run/held)";

    hold(&m);
    m.sh(&format!("kill -STOP {helper}")).ok();
    until_it_writes(&m);
    m.sh(&format!("kill -CONT {helper}; rm /run/hold")).ok();
    m.until("skep --json backup ls | grep -q pause_too_long");

    hold(&m);
    // The helper's guard goes first. It would notice the helper's end, thaw the task and be gone.
    m.sh(&format!("kill -KILL $(pgrep -P {helper} -f ' thaw ') {helper}; rm /run/hold")).ok();
    until_it_writes(&m);

    hold(&m);
    m.sh(&format!("kill -KILL {helper} $(cat data/shim/lock) $(cat node.pid); rm /run/hold")).ok();
    m.until("[ ! -e /proc/$(cat node.pid) ]");
    until_it_writes(&m);
    m.start_node(m.container_flags());
    m.skep("backup now data").ok();
    assert_eq!(tasks(), before);

    m.skep("service update -q --label-add skep.backup.max-pause=10m db").ok();
    hold(&m);
    // An engine answers nothing about a container that was frozen at the start of a health check.
    m.sh("[ ! -e engine.pid ] || kill -STOP $(cat engine.pid)").ok();
    m.skep("service scale -d db=0").ok();
    m.until("tail -n 1 data/shim/paused | grep -q thawed");
    m.sh("[ ! -e engine.pid ] || kill -CONT $(cat engine.pid)").ok();
    m.until(&format!("test -e {DATA}/stopped; rm /run/hold"));
}

#[test]
#[ignore = "slow"]
fn with_reflinks_restic_runs_outside_the_pause() {
    let Some(lan) = start().filter(|_| ["mkfs.xfs", "mkfs.btrfs"].into_iter().all(needs::tool)) else { return };
    for kind in ["xfs", "btrfs"] {
        let m = node(&lan, kind, Runtime::Crun);
        let can_mount = format!("grep -qw {kind} /proc/filesystems && test -e /dev/loop-control");
        if !needs::unpackaged(m.command(&can_mount).status().unwrap().success(), &format!("{kind} on a loop device")) {
            continue;
        }
        let mount = "mkdir -p data/volumes; mount -o loop disk data/volumes";
        m.sh(&format!("truncate -s 320M disk; mkfs.{kind} -q disk; {mount}")).ok();
        create_writer(&m, IMAGE);
        enable(&m);
        m.sh(&format!("echo rows >{DATA}/file; touch /run/hold")).ok();
        m.skep("backup now data").ok();
        assert_eq!(saved(&m, "file"), "rows");
        assert_eq!(m.sh("test ! -e /run/held; find data/volumes/.copies -mindepth 1 -type d").ok(), "");
    }
}

#[test]
#[ignore = "slow"]
fn a_dump_that_fails_or_is_empty_is_no_copy() {
    let Some(lan) = start() else { return };
    let m = node(&lan, "m", Runtime::Crun);
    create_writer(&m, &format!("-l skep.backup.dump='echo rows' -l skep.backup.load=cat {IMAGE}"));
    enable(&m);
    m.skep("backup now data").ok();
    let copies = || m.skep("--json backup ls data").json()["copies"].as_array().unwrap().len();
    let before = copies();
    let failing = "(echo half; echo no such table >&2; exit 3) | gzip";
    for (command, why) in [(failing, "has exited with 3: no such table"), ("true", "has written nothing")] {
        m.skep(&format!("service update -q --label-add skep.backup.dump={} db", quote(command))).ok();
        let said = m.sh("! skep backup now data 2>&1").ok();
        assert!(said.contains(why), "{said}");
    }
    assert_eq!(copies(), before);
}

fn start() -> Option<Lan> {
    ["restic", "python3", "pgrep", "dockerd"].into_iter().all(needs::tool).then(Lan::start).flatten()
}

/// While `/run/hold` exists, a restic that starts in a pause waits, and writes the pid of its job to `/run/held`.
fn node(lan: &Lan, name: &str, runtime: Runtime) -> Host {
    let host = lan.host_with(name, runtime);
    let script = format!(
        "#!/bin/sh
        if tail -n 1 {}/data/shim/paused 2>/dev/null | grep -q freezes && [ -e /run/hold ]; then
            echo $PPID >/run/held; while [ -e /run/hold ]; do sleep 0.05; done
        fi
        exec /run/restic \"$@\"",
        host.path().display()
    );
    host.write("wrapper", script);
    let real = "$(command -v restic)";
    host.sh(&format!(
        "chmod +x wrapper; touch /run/restic; mount --bind {real} /run/restic; mount --bind wrapper {real}"
    ))
    .ok();
    match name {
        "docker" => host.start_engine(),
        // A hybrid machine would freeze with version 1.
        "unified" => drop(host.sh("cd /sys/fs; test -e cgroup/cgroup.procs || mount -t cgroup2 none cgroup").ok()),
        _ => {}
    }
    host.sh(&format!("ln -s {}/volumes/data/_data {DATA}", if host.has_engine() { "engine" } else { "data" })).ok();
    host.start_node(host.container_flags());
    host
}

/// `flags` end with the image. A child of the task's shell appends to the file `log`.
fn create_writer(m: &Host, flags: &str) {
    let script =
        "cd $SKEP_VOLUMES_DIR/data; trap 'touch stopped; exit' TERM; while :; do echo >>log; sleep 0.02; done & wait";
    m.skep(&format!("service create -q --name db {VOLUME} {flags} sh -c {}", quote(script))).ok();
    until_it_writes(m);
}

/// Returns after the first backup.
fn enable(m: &Host) {
    m.skep("backup enable --schedule @weekly $PWD/repository --key-file key").ok();
    m.skep("backup now").ok();
}

/// Begins a backup, and returns in its pause.
#[track_caller]
fn hold(m: &Host) {
    m.sh("rm -f /run/held; touch /run/hold; skep backup now --detach data").ok();
    m.until("test -s /run/held");
    let grown = m.sh(&format!("timeout 0.5 tail -n 0 -f {DATA}/log | wc -c")).ok();
    assert_eq!(grown, "0");
}

#[track_caller]
fn until_it_writes(m: &Host) {
    let size = m.until(&format!("wc -c <{DATA}/log"));
    m.until(&format!("test $(wc -c <{DATA}/log) -gt {size}"));
}

/// A file of the newest good copy.
fn saved(m: &Host, name: &str) -> String {
    let listed = m.skep("--json backup ls data").json();
    let id = listed["copies"].as_array().unwrap().last().unwrap()["snapshot"].as_str().unwrap();
    let password = "$( (echo volume-data; tr -cd '!-~' <key) | sha256sum | cut -c-64)";
    m.sh(&format!("RESTIC_PASSWORD={password} /run/restic --no-lock -r repository/volume-data dump {id} /_data/{name}"))
        .ok()
}

const VOLUME: &str = "-l skep.volumes=pin --mount src=data,dst=/data";
const DATA: &str = "volume";

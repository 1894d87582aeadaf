//! A swarm of two processors: a host with this machine's x86-64, and the emulated ARM board of `scripts/vm`.
//!
//! `SKEP_ARM_BIN` names the binary for the board, which `TARGET=aarch64-unknown-linux-gnu scripts/dist --quick` makes. The host is
//! no second guest, because emulation is slow: it has real ssh, and a script in place of systemd.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::frame::{Guest, Host, IMAGE, Lan, REGISTRY, binary, quote, run_alone};
use crate::install::{machine, serve_ssh, sh};
use crate::needs;

#[test]
#[ignore = "slow"]
fn an_arm_board_serves_a_site_beside_a_pc_through_a_restore_an_upgrade_and_a_power_cut() {
    run_alone();
    let Some(arm_binary) = arm_binary() else { return };
    let programs = ["haproxy", "python3", "qemu-system-aarch64", "restic", "ssh", "sshd"];
    let Some(mut lan) = Lan::start_with(&programs) else { return };
    lan.outside.patience = PATIENCE;
    let mut pc = machine(&lan, "pc");
    pc.patience = PATIENCE;
    let board = Guest::board(&lan);
    let swarm = MixedSwarm { outside: &lan.outside, pc: &pc, board: &board, arm_binary: &arm_binary };
    assert_eq!(board.root("uname -m; getconf PAGESIZE").ok(), "aarch64\n16384");
    board.root("! grep -w memory /sys/fs/cgroup/cgroup.controllers").ok();
    let image = push_for_both_processors(&lan, &board);

    swarm.prepare();
    swarm.join();
    swarm.check_that_health_checks_write_nothing(&image);
    swarm.start_services(&image);
    swarm.check_the_overlay();
    swarm.serve_the_site();
    swarm.save_and_restore();
    swarm.upgrade();
    swarm.cut_the_power();
}

/// The steps of the test, in their order. Commands run on the PC, which is the first manager.
struct MixedSwarm<'a> {
    /// The visitor of the site.
    outside: &'a Host,
    pc: &'a Host,
    board: &'a Guest,
    arm_binary: &'a Path,
}

impl MixedSwarm<'_> {
    /// Lets root log in from each machine to both, and sets the board's clock as NTP would.
    fn prepare(&self) {
        self.pc.write("/etc/docker/daemon.json", json!({"insecure-registries": [REGISTRY]}).to_string());
        self.pc.sh(PREPARE_PC).ok();
        serve_ssh(self.pc, self.pc);
        self.pc.write("/run/root/.ssh/config", SSH_CONFIG);
        self.board.write(".ssh/config", SSH_CONFIG);
        self.board.write(".ssh/id_ed25519", &format!("{}\n", self.pc.sh("cat /run/key").ok()));
        let key = quote(&self.pc.sh("cat /run/key.pub").ok());
        self.board.root(&format!("chmod 600 .ssh/id_ed25519; echo {key} >>.ssh/authorized_keys")).ok();
        self.board.root(&format!("date -s @{}", self.pc.sh("date +%s").ok())).ok();
    }

    /// Both nodes begin with this version and one more byte, so that the upgrade has work to do. A release would be a better
    /// start, but building one for ARM takes longer than this whole test.
    fn join(&self) {
        self.pc.sh(&format!("install --strip {} old-x86; echo >>old-x86", quote_path(&binary()))).ok();
        self.pc.sh(&format!("install {} old-arm; echo >>old-arm", quote_path(self.arm_binary))).ok();
        self.run("./old-x86 install");
        self.run(&format!("./old-x86 node add --binary old-arm --binary old-x86 root@{}", self.board.address));
        self.board.root("systemctl is-active skep.service && systemctl is-active skep-shim.service").ok();
    }

    /// The container counts its checks in its own memory. One script waits and judges, because a login could write to the journal.
    fn check_that_health_checks_write_nothing(&self, image: &str) {
        let check = "--health-cmd 'echo >>/dev/shm/checks' --health-interval 500ms --health-retries 10";
        self.create(&format!("idle {ON_BOARD} {check} {image} sleep 100001"));
        let written = self.board.root(LIST_WRITES_OF_HEALTH_CHECKS).ok();
        assert_eq!(written, "", "36 health checks have written these files");
        self.run("skep service rm idle");
    }

    /// `web` runs on both nodes, `db` on the board, and `numbers` wherever its image for x86-64 can run.
    fn start_services(&self, image: &str) {
        self.run("skep network create net");
        let route = format!("--label skep.route={SITE}:80");
        let web = "sh -c 'uname -m >/www/index.html; exec httpd -f -h /www'";
        self.create(&format!("web --mode global --network net {route} {image} {web}"));
        // An emulated restic takes seconds to start.
        let volume = "--label skep.volumes=pin --label skep.backup.max-pause=2m --mount src=rows,dst=/data";
        self.create(&format!("db {ON_BOARD} --network net {volume} {image} httpd -f -h /data"));
        let numbers = format!("sh -c 'seq {ROWS} >/www/rows; exec httpd -f -h /www'");
        self.create(&format!("numbers --mode global --network net {IMAGE} {numbers}"));
        let tasks = sh(self.pc, "skep --json service ps numbers").json();
        let nodes: Vec<_> = tasks.as_array().unwrap().iter().map(|task| &task["node"]).collect();
        assert_eq!(nodes, ["pc"], "{tasks}");
    }

    /// The rows fill many packets of the largest size.
    fn check_the_overlay(&self) {
        self.await_rows("db.1", "numbers", ROWS);
        self.write_rows(ROWS);
        self.await_rows("numbers.pc", "db", ROWS);
    }

    fn serve_the_site(&self) {
        self.run("skep https enable --constraint node.hostname==board --timeout 3m");
        self.outside.write("root.pem", self.until("skep cert root") + "\n");
        self.await_site();
    }

    /// The board's restic reaches the repository on the PC with SFTP.
    fn save_and_restore(&self) {
        let repository = format!("sftp:root@{}:/srv/backups", self.pc.address);
        self.run(&format!("skep backup enable {repository} --schedule @yearly --key-file recovery.key"));
        self.run("skep backup now rows");
        self.write_rows(3);
        self.await_rows("numbers.pc", "db", 3);
        self.run("skep volume restore --yes rows");
        self.await_rows("numbers.pc", "db", ROWS);
        // The backup that follows a restore would freeze `db` in a later step.
        self.run("skep backup disable --yes");
    }

    fn upgrade(&self) {
        // The oldest process is the server, which forks for each request.
        let containers = || self.board.root("for dir in /www /data; do pgrep -oxf \"httpd -f -h $dir\"; done").ok();
        let before = containers();
        let arm_binary = quote_path(self.arm_binary);
        let binaries = format!("--binary {arm_binary} --binary {}", quote_path(&binary()));
        self.run(&format!("skep cluster upgrade {binaries} root@{}", self.board.address));
        let digest = self.pc.sh(&format!("sha256sum <{arm_binary}")).ok();
        for unit in ["skep", "skep-shim"] {
            assert_eq!(
                self.board.root(&format!("sha256sum </proc/$(systemctl show -P MainPID {unit})/exe")).ok(),
                digest
            );
        }
        self.pc.sh("cmp /proc/$(cat /run/daemon.pid)/exe bin/skep").ok();
        self.await_site();
        self.await_rows("numbers.pc", "db", ROWS);
        assert_eq!(containers(), before);
    }

    /// Two managers commit nothing without each other, so each write after the cut shows that the board votes again. Nobody sets
    /// its clock this time.
    fn cut_the_power(&self) {
        self.run("skep node promote --wait --timeout 3m board");
        self.write_rows(2 * ROWS);
        self.run("skep config create before /etc/hosts");
        self.board.cut_power();
        self.board.boot();

        self.await_site();
        self.await_rows("numbers.pc", "db", 2 * ROWS);
        self.until("skep config inspect after || skep config create after /etc/hosts");
        self.board.until("skep --stale config inspect before && skep --stale config inspect after");
        let today = self.pc.sh("date +%s").ok();
        self.board.root(&format!("[ $(date +%s) -lt $(({today} - 7 * 86400)) ]")).ok();
    }

    /// Replaces the rows in the volume. It syncs that file alone, because `sync` would also write what skep has left unsynced.
    #[track_caller]
    fn write_rows(&self, count: u32) {
        self.run(&format!("skep exec db.1 sh -c 'seq {count} | dd of=/data/rows conv=fsync'"));
    }

    /// Waits until a task gets exactly the rows 1 to `count` from a service, by its name on the overlay.
    #[track_caller]
    fn await_rows(&self, task: &str, service: &str, count: u32) {
        let fetch = format!("skep exec {task} timeout 60 wget -qO- {service}/rows >fetched");
        self.until(&format!("{fetch}; seq {count} | cmp - fetched"));
    }

    /// Waits until the board answers over HTTPS with the pages of both processors, and fails no request.
    #[track_caller]
    fn await_site(&self) {
        let curl = "curl -fsSm 20 --fail-early --cacert root.pem -H 'Connection: close'";
        let ask = format!("{curl} --resolve {SITE}:443:{} 'https://{SITE}/?[1-6]' >pages", self.board.address);
        self.outside.until(&format!("sleep 1; {ask}; printf 'aarch64\\nx86_64\\n' >both; sort -u pages | diff both -"));
    }

    #[track_caller]
    fn create(&self, line: &str) {
        self.run(&format!("skep service create -q --timeout 4m --stop-signal KILL --name {line}"));
    }

    /// Runs a command that must succeed, and prints it with its output and its duration.
    #[track_caller]
    fn run(&self, line: &str) {
        let ended = sh(self.pc, line);
        eprint!("{:>4} s pc {line}\n{}{}", ended.took.as_secs(), ended.stderr, ended.stdout);
        ended.ok();
    }

    /// Repeats a script until it succeeds, and returns its output. The pause leaves the processor to the emulator.
    #[track_caller]
    fn until(&self, script: &str) -> String {
        let began = Instant::now();
        let output = self.pc.until(&format!("unset SKEP_DATA_DIR SKEP_ENGINE_SOCKET; sleep 1; {script}"));
        eprintln!("{:>4} s pc {script}", began.elapsed().as_secs());
        output
    }
}

/// `None` if the test cannot have a binary for each of the two processors.
fn arm_binary() -> Option<PathBuf> {
    let path = std::env::var_os("SKEP_ARM_BIN");
    let can_run =
        needs::condition(cfg!(target_arch = "x86_64"), "x86-64") && needs::condition(path.is_some(), "SKEP_ARM_BIN");
    if !can_run {
        return None;
    }
    Some(std::fs::canonicalize(path?).expect("SKEP_ARM_BIN names a file"))
}

/// Pushes an index of two images, with this machine's busybox and with the board's. Returns its name.
fn push_for_both_processors(lan: &Lan, board: &Guest) -> String {
    let outside = &lan.outside;
    let url = format!("{REGISTRY}/v2/both/manifests/latest");
    outside.write("busybox-arm64", board.read("/usr/bin/busybox"));
    let mut manifests = Vec::new();
    for (architecture, script) in [("amd64", ""), ("arm64", "cat ../busybox-arm64 >bin/busybox")] {
        lan.push("both", &format!("export IMAGE_ARCHITECTURE={architecture}; {script}"));
        outside.sh(&format!("curl -fsS -H 'Accept: {MANIFEST_TYPE}' -o manifest {url}")).ok();
        manifests.push(json!({
            "mediaType": MANIFEST_TYPE,
            "digest": format!("sha256:{:.64}", outside.sh("sha256sum manifest").ok()),
            "size": outside.sh("wc -c <manifest").json(),
            "platform": {"os": "linux", "architecture": architecture},
        }));
    }
    outside.write("index", json!({"schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests}).to_string());
    outside.sh(&format!("curl -fsS -X PUT -H 'Content-Type: {INDEX_TYPE}' --data-binary @index {url}")).ok();
    format!("{REGISTRY}/both")
}

fn quote_path(path: &Path) -> String {
    quote(path.to_str().unwrap())
}

const PATIENCE: Duration = Duration::from_secs(420);
const SITE: &str = "shop.internal";
const ROWS: u32 = 20_000;
const ON_BOARD: &str = "--constraint node.hostname==board";
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const INDEX_TYPE: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// The default key exchange takes seconds under emulation.
const SSH_CONFIG: &str = "StrictHostKeyChecking accept-new\nKexAlgorithms curve25519-sha256\n";
/// The data directory is a mount, because containers cannot lie on the overlay of `/var/lib`. The log is one too, so that a
/// failed test prints it.
const PREPARE_PC: &str = "mkdir -p data /var/lib/skep; mount --bind data /var/lib/skep
    touch daemon.log /run/daemon.log; mount --bind daemon.log /run/daemon.log
    ssh-keygen -q -t ed25519 -N '' -f /run/key; install -D -m 600 /run/key /run/root/.ssh/id_ed25519";
/// The first checks let the start of the task settle. A file that was created and deleted shows in the time of its directory, and
/// after `sync` a write through `mmap` changes the time of its file. `-xdev` leaves out what is mounted from memory. The journal
/// is judged by its entries, because journald touches its file long after the last one.
const LIST_WRITES_OF_HEALTH_CHECKS: &str = "checks=/proc/$(pgrep -xf 'sleep 100001')/root/dev/shm/checks
    await() {
        count=$(wc -l <$checks); goal=$((count + $1))
        while [ $count -lt $goal ]; do sleep 2; count=$(wc -l <$checks); done
    }
    await 6; journalctl -q -n 1 --cursor-file /run/cursor >/dev/null; sync; touch /run/mark; await 36
    journalctl -q --cursor-file /run/cursor
    find /var/lib/skep /tmp /var/tmp /var/log -xdev -cnewer /run/mark ! -name '*.journal' -printf '%D %p\\n' |
        sed -n \"s/^$(stat -c %d /) //p\"";

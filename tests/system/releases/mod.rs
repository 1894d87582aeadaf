//! The data of every release opens, whole.
//!
//! `tests/golden/directories` has an archive for each release, which [`record`] has made with that release's own binary. It holds the
//! data directories of three managers and a worker, a backup, and what the release itself listed of them. An archive never changes.
//!
//! Each test unpacks one archive on machines that have rebooted, and starts this build there.

mod listings;
mod record;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_base::types::api::{FEATURE_LEVEL, OLDEST_LEVEL};

use self::listings::Scope;
use crate::frame::{Host, Lan, Runtime, quote};

/// The deploys of 0.4.0 and 0.5.0 have read an override file, and have not recorded that.
const RELEASES_WITH_UNRECORDED_OVERRIDE: [&str; 2] = ["490d203e", "8d9152fc"];

#[test]
fn the_data_of_1acec49_opens() {
    check("1acec49", None);
}

#[test]
fn the_data_of_008aa98_opens() {
    check("008aa98", None);
}

#[test]
fn the_data_of_0_3_0_opens() {
    // This release left an image's VOLUME anonymous in a Compose project.
    check("117a0db", Some("shop_cache.1"));
}

#[test]
fn the_data_of_0_4_0_opens() {
    check("490d203e", None);
}

#[test]
fn the_data_of_0_5_0_opens() {
    check("8d9152fc", None);
}

#[test]
fn the_data_of_0_6_0_opens() {
    check("98c38cb4", None);
}

#[test]
fn the_data_of_0_7_0_opens() {
    check("c304d68d", None);
}

#[test]
fn the_data_of_0_8_0_opens() {
    check("e4b32f23", None);
}

/// `slot_without_name` has a volume that gets its name only once the feature level has risen.
fn check(release: &str, slot_without_name: Option<&str>) {
    let Some(lan) = Lan::start_with(&PROGRAMS) else { return };
    let machines = Machines::start(&lan);
    let recorded = machines.unpack(release);
    let [m1, m2, m3, w] = &machines.nodes;

    // Without a majority nothing is written, so each manager must list exactly what it has stored. With an executor, it
    // would list what has become of its own tasks.
    let mut recorded_tasks = BTreeSet::new();
    for manager in [m1, m2, m3] {
        start_with(manager, "--existing --executor none");
        await_own_store(manager);
        listings::compare(manager, &recorded.join(format!("{}.json", manager.name)), Scope::Stored);
        recorded_tasks = stack_tasks(manager, "--stale --filter state=running");
        manager.kill("node", "TERM");
    }

    // The manager m3 has not returned, and holds the level at the floor.
    for host in [w, m1, m2] {
        start(host);
    }
    m1.until("skep status --timeout 1s");
    assert_eq!(level(m1), OLDEST_LEVEL);
    // The reboot has ended these tasks.
    m1.until_eq(BTreeSet::new(), || &stack_tasks(m1, "--filter state=running") & &recorded_tasks);
    listings::compare(m1, &recorded.join("m1.json"), Scope::Lasting);
    check_write(m2);
    // The leader runs deploys, and needs the new level for that. The stacks serve meanwhile.
    m1.until("sh -e /srv/stacks/serves.sh");
    if release != RELEASE_WITHOUT_STACKS {
        m1.sh("sh -e /srv/stacks/deploy.sh").refused(3, &["skep node rm --force"]);
    }

    start(m3);
    m1.until_eq(FEATURE_LEVEL, || level(m1));
    check_write(m3);
    if let Some(slot) = slot_without_name {
        m1.until_says("volume ls", slot);
    }
    if RELEASES_WITH_UNRECORDED_OVERRIDE.contains(&release) {
        m1.sh("sh -e /srv/stacks/deploy.sh").refused_with_hint(3, &["-c compose.yaml -c compose.override.yaml"]);
        m1.sh("echo COMPOSE_FILE=compose.yaml:compose.override.yaml >>/srv/stacks/shop/.env").ok();
    }
    assert_eq!(deploy_unchanged(m1), NO_TASK);

    check_backup(&lan, &recorded);
}

/// Waits until the stacks serve with their files, and deploys them again. Returns the names of the tasks that this has made.
fn deploy_unchanged(manager: &Host) -> Vec<String> {
    manager.until("sh -e /srv/stacks/serves.sh");
    let before = stack_tasks(manager, "");
    manager.sh("sh -e /srv/stacks/deploy.sh").ok();
    let new_tasks = &stack_tasks(manager, "") - &before;
    new_tasks.into_iter().map(|(name, _)| name).collect()
}

fn check_backup(lan: &Lan, recorded: &Path) {
    let host = lan.host("spare");
    let restore = "skep backup restore backup.skep --passphrase-file passphrase --yes";
    host.sh(&format!("cd {}; {restore}", recorded.display())).ok();
    host.start_node("--executor none");
    host.until_eq(FEATURE_LEVEL, || level(&host));
    listings::compare(&host, &recorded.join("m1.json"), Scope::Lasting);
    check_write(&host);
}

fn check_write(manager: &Host) {
    manager.sh("echo new | skep config create written -").ok();
    manager.skep("config rm written").ok();
}

/// Returns the names and ids of the tasks of all stacks. `flags` are those of `skep stack ps`.
fn stack_tasks(manager: &Host, flags: &str) -> BTreeSet<(String, String)> {
    let mut tasks = BTreeSet::new();
    for stack in manager.rows("--stale stack ls") {
        for task in manager.rows(&format!("stack ps {} {flags}", stack["name"])) {
            let text = |field: &str| task[field].as_str().unwrap().to_owned();
            tasks.insert((text("name"), text("id")));
        }
    }
    tasks
}

fn level(manager: &Host) -> u32 {
    let cluster = manager.skep("--json cluster inspect").json();
    serde_json::from_value(cluster["feature_level"].clone()).unwrap()
}

/// The machines of a recorded swarm. Each has its data directory and all other files in `/srv`.
struct Machines<'a> {
    /// The managers m1, m2 and m3, and the worker w.
    nodes: [Host; 4],
    /// It has the registry, and the repository of backups that every node sees as `/mnt`.
    outside: &'a Host,
}

impl<'a> Machines<'a> {
    fn start(lan: &'a Lan) -> Self {
        // On a busy machine 0.3.0 kills some containers as crun starts them.
        let mut nodes = ["m1", "m2", "m3", "w"].map(|name| lan.host_with(name, Runtime::Runc));
        let repository = lan.outside.path().join("repository");
        std::fs::create_dir(&repository).unwrap();
        for node in &mut nodes {
            node.patience = PATIENCE;
            // The boot gets an id of its own, so no recorded pid is taken for a process of this machine.
            lan.reboot(node);
            node.sh(&format!("mount --bind {} /mnt; ln -s /srv/data data", repository.display())).ok();
        }
        Self { nodes, outside: &lan.outside }
    }

    /// Gives each machine its files, and returns the directory with the rest of the archive.
    fn unpack(&self, release: &str) -> PathBuf {
        let archive = archive(release);
        let script = format!(
            "mkdir recorded; tar --numeric-owner -xpf {} -C recorded
             cp -a recorded/registry/. registry; cp -a recorded/repository/. repository",
            quote(archive.to_str().unwrap())
        );
        self.outside.sh(&script).ok();
        let recorded = self.outside.path().join("recorded");
        for node in &self.nodes {
            node.sh(&format!("cp -a {}/{}/. /srv", recorded.display(), node.name)).ok();
        }
        recorded
    }
}

/// Starts the daemon with the flags that it was recorded with.
fn start(node: &Host) {
    start_with(node, "--existing $(cat /srv/flags)");
}

fn start_with(node: &Host, flags: &str) {
    node.spawn("node", &format!("skep run --data-dir /srv/data {flags}"));
}

/// Waits until a manager without a leader answers from its own store, up to the last steps of the recording.
fn await_own_store(manager: &Host) {
    manager.until("skep --stale node inspect m3 | grep -q round");
}

fn archive(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/directories/{release}.tar.xz"))
}

const NO_TASK: &[&str] = &[];
const PROGRAMS: [&str; 6] = ["haproxy", "openssl", "restic", "wg", "wireguard-go", "xz"];
const PATIENCE: Duration = Duration::from_secs(120);

const RELEASE_WITHOUT_STACKS: &str = "1acec49";

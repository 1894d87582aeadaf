//! `skep local` without machines: which nodes it finds, starts and stops. `tests/system/local.rs` has the machines.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde_json::Value;

use super::command::Ended;
use super::swarm::{Swarm, skep};
use super::workloads::is_alive;

struct Cluster {
    dir: PathBuf,
    _files: Swarm,
}

impl Cluster {
    fn up(line: &str) -> Self {
        let files = Swarm::empty();
        let cluster = Self { dir: files.path().join("cluster"), _files: files };
        cluster.local(&format!("up --no-example {line}")).ok();
        cluster
    }

    fn local(&self, line: &str) -> Ended {
        local_in(&self.dir, line)
    }

    /// Returns a field of each running node.
    fn running(&self, field: &str) -> Vec<Value> {
        let rows = self.local("status --json").json();
        let running = rows.as_array().unwrap().iter().filter(|row| row["state"] == "running");
        running.map(|row| row[field].clone()).collect()
    }

    fn on_m1(&self, line: &str) -> Ended {
        skep(|command| {
            command.arg("--data-dir").arg(self.dir.join("m1/data")).args(line.split(' '));
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.local("down --wipe");
    }
}

fn local_in(dir: &Path, line: &str) -> Ended {
    skep(|command| {
        command.arg("local").args(line.split_whitespace()).env("SKEP_CLUSTER_DIR", dir).env_remove("SUDO_UID");
        // With an engine, even root gets no machines. This one does not exist.
        command.env("SKEP_ENGINE_SOCKET", dir.join("no-engine")).env("SKEP_CONTAINERS", "none");
    })
}

#[test]
fn down_ends_the_daemons_through_a_link_and_after_their_directory_is_deleted() {
    let cluster = Cluster::up("1");
    let pid = cluster.running("pid")[0].as_u64().unwrap();
    let link = cluster.dir.with_file_name("link");
    std::os::unix::fs::symlink(&cluster.dir, &link).unwrap();
    local_in(&link.join(""), "down").ok();
    assert!(!is_alive(pid));

    cluster.local("up --no-example").ok();
    let pid = cluster.running("pid")[0].as_u64().unwrap();
    fs::remove_dir_all(&cluster.dir).unwrap();
    cluster.local("down").ok();
    assert!(!is_alive(pid));
}

#[test]
fn a_wipe_spares_the_users_files_and_a_node_whose_process_it_cannot_see() {
    let cluster = Cluster::up("1");
    cluster.local("down").ok();
    for name in ["flags", "resolv.conf"] {
        fs::write(cluster.dir.join(name), "mine").unwrap();
    }
    // Through another name, the lock's holder is as hidden as through a bind mount.
    let alias = cluster.dir.with_file_name("alias");
    fs::hard_link(cluster.dir.join("m1/data/LOCK"), &alias).unwrap();
    let lock = fs::File::open(&alias).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    cluster.local("down --wipe").refused_with_hint(1, &["m1 still runs"]);
    assert!(cluster.dir.join("m1/data/node.json").exists());

    drop(lock);
    cluster.local("down --wipe").ok();
    assert_eq!(fs::read_dir(&cluster.dir).unwrap().count(), 2);

    fs::write(cluster.dir.join("token"), "mine").unwrap();
    cluster.local("up").refused_with_hint(3, &["holds other files"]);
    cluster.local("down --wipe").ok();
    assert!(cluster.dir.join("token").exists());
}

#[test]
fn a_directory_behind_a_link_takes_a_new_cluster_after_a_wipe() {
    let cluster = Cluster::up("1");
    let link = cluster.dir.with_file_name("link");
    std::os::unix::fs::symlink(&cluster.dir, &link).unwrap();
    local_in(&link, "down --wipe").ok();
    local_in(&link, "up 1 --no-example").ok();
    assert_eq!(cluster.running("name"), ["m1"]);
}

#[test]
fn up_starts_the_nodes_that_exist() {
    let cluster = Cluster::up("1 --workers 3");
    cluster.local("rm w1").ok();
    assert_eq!(cluster.on_m1("node ls --quiet").ok().lines().count(), 3);
    cluster.local("down").ok();
    cluster.local("up --no-example --workers 0").ok();
    cluster.on_m1("node rm --force w2").ok();

    let up = cluster.local("up --no-example");
    assert!(up.stderr.contains("w2 was removed from the swarm") && up.code == Some(0), "{up:?}");
    assert_eq!(cluster.running("name"), ["m1", "w3"]);
    assert!(cluster.local("up --no-example --workers 1").stderr.contains("keeps its 2 workers"));
    cluster.local("rm m1").refused(3, &["the only manager"]);
}

#[test]
fn the_line_of_env_follows_each_change_of_the_managers() {
    let cluster = Cluster::up("1");
    for change in ["up 2 --no-example", "up 3 --no-example", "rm m1"] {
        let before = cluster.local("env").ok();
        cluster.local(change).ok();
        assert_ne!(cluster.local("env").ok(), before, "{change}");
    }
    let line = cluster.local("env").ok();
    let members = skep(|command| {
        command.arg("members").env("SKEP_CONTEXT", line.split_once("SKEP_CONTEXT=").unwrap().1);
    });
    assert!(members.ok().contains("2 voters"));
}

#[test]
fn flags_reach_the_nodes_or_are_refused() {
    let cluster = Cluster::up("1 -- --log debug");
    cluster.local("start m1 --log warn").refused_with_hint(3, &["cannot take these flags"]);
    cluster.local("up -- --log warn").refused_with_hint(3, &["other flags"]);
    cluster.local("kill m1").ok();
    cluster.local("start m1").ok();
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", cluster.running("pid")[0])).unwrap();
    assert!(arguments.ends_with("--log\0debug\0"), "{arguments}");
}

#[test]
fn what_needs_machines_names_the_command_that_starts_them() {
    let cluster = Cluster::up("1");
    for line in ["cut m1", "faults"] {
        cluster.local(line).refused_with_hint(3, &["sudo skep local up"]);
    }
    cluster.on_m1("service create --detach --no-resolve-image --name web nginx").ok();
    super::swarm::eventually("the reason names the command", || {
        cluster.on_m1("service why web").stdout.contains("sudo skep local up").then_some(())
    });
}

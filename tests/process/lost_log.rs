//! Files of the log are removed or replaced while the manager runs.

use std::fs;
use std::path::{Path, PathBuf};

use super::swarm::{Manager, Swarm, eventually, skep};
use super::tools::{free_addr, get};

/// The files in the manager's `raft/` whose names begin with `prefix`, oldest first.
fn files(manager: &Manager, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(manager.dir.join("raft")).unwrap().map(Result::unwrap);
    let matching = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<PathBuf> = matching.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Waits until `skep status` reports the loss, and returns its output.
fn wait_until_noticed(manager: &Manager) -> String {
    eventually("the manager notices", || {
        let status = manager.skep(&["status"]);
        (status.code == Some(4) && status.stdout.contains("log lost")).then_some(status.stdout)
    })
}

#[test]
fn a_sole_manager_without_its_log_refuses_writes_and_its_state_can_be_saved() {
    let mut swarm = Swarm::empty();
    let http = free_addr();
    swarm.join(|manager| manager.arguments.extend(["--http".to_owned(), http.clone()]));
    let backup = swarm.path().join("rescued.backup");
    let manager = &mut swarm.managers[0];
    manager.create_config("before", b"x");
    fs::remove_dir_all(manager.dir.join("raft")).unwrap();

    let status = wait_until_noticed(manager);
    assert!(status.contains("skep backup save") && !status.contains("full"), "{status}");
    let (code, why) = get(&http, "/readyz");
    assert!(code == 503 && why.contains("removed or replaced"), "{code} {why}");
    manager
        .skep_with_input(b"x", &["config", "create", "after", "-", "--timeout", "1s"])
        .refused_with_hint(4, &["removed or replaced", "skep backup save"]);

    manager.skep(&["backup", "save", "--unencrypted", text(&backup), "--stale"]).ok();
    manager.stop();
    fs::rename(&manager.dir, manager.dir.with_extension("aside")).unwrap();
    skep(|command| {
        command.args(["backup", "restore", text(&backup), "--yes", "--data-dir", text(&manager.dir)]);
    })
    .ok();
    manager.start();
    swarm.votes(0);
    let configs = swarm.managers[0].json(&["config", "ls"]).to_string();
    assert!(configs.contains("before") && !configs.contains("after"), "{configs}");
}

#[test]
fn a_manager_without_its_whole_directory_names_a_way_to_its_socket() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    let backup = swarm.path().join("rescued.backup");
    manager.create_config("before", b"x");
    eventually("the directory is removed", || fs::remove_dir_all(&manager.dir).ok());
    let socket = eventually("the manager names a path", || {
        Some(manager.log_since(0).split_once("--stale --unencrypted --socket ")?.1.split_once('`')?.0.to_owned())
    });
    skep(|command| {
        command.args(["backup", "save", "--unencrypted", text(&backup), "--stale", "--socket", &socket]);
    })
    .ok();
    let inspected = skep(|command| {
        command.args(["backup", "inspect", text(&backup)]);
    });
    assert!(inspected.ok().contains("config"));
}

#[test]
fn a_leader_whose_open_segment_is_replaced_hands_over() {
    let swarm = Swarm::of(3);
    let old = swarm.leader();
    let segment = files(&swarm.managers[old], "wal-").pop().unwrap();
    let copy = swarm.path().join("copy");
    fs::copy(&segment, &copy).unwrap();
    fs::rename(&copy, &segment).unwrap();

    wait_until_noticed(&swarm.managers[old]);
    let others: Vec<usize> = (0..3).filter(|place| *place != old).collect();
    let new = &swarm.managers[swarm.leader_among(&others)];
    new.create_config("after", b"x");
    assert!(swarm.managers[old].raft_number("last") < new.raft_number("last"), "it must not accept the entry");
    new.skep(&["node", "rm", "--force", &swarm.managers[old].name]).ok();
}

#[test]
fn an_older_copy_written_over_the_open_segment_is_noticed() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    let segment = files(manager, "wal-").pop().unwrap();
    let older = fs::read(&segment).unwrap();
    // The log's next write repeats its last page, which would mend a smaller hole.
    manager.create_config("newer", &[b'x'; 16 << 10]);
    fs::write(&segment, older).unwrap();
    wait_until_noticed(manager);
}

#[test]
fn a_log_that_is_moved_back_takes_writes_again() {
    let swarm = Swarm::of(1);
    let manager = &swarm.managers[0];
    let raft = manager.dir.join("raft");
    let aside = swarm.path().join("aside");
    fs::rename(&raft, &aside).unwrap();
    wait_until_noticed(manager);
    fs::rename(&aside, &raft).unwrap();
    manager.create_config("after", b"x");
}

#[test]
fn a_removed_snapshot_or_older_segment_is_replaced_by_a_new_snapshot() {
    let mut swarm = Swarm::of(1);
    for prefix in ["wal-", "snap-"] {
        let manager = &mut swarm.managers[0];
        manager.create_config(&format!("{prefix}config"), b"x");
        // Every start begins a new segment.
        manager.stop();
        manager.start();
        let mut removed = files(manager, prefix);
        if prefix == "wal-" {
            removed.pop();
        }
        let before = manager.log_length();
        for path in &removed {
            fs::remove_file(path).unwrap();
        }
        eventually("the files are replaced", || {
            manager.log_since(before).contains("the log is complete again").then_some(())
        });
        manager.kill();
        manager.start();
        swarm.votes(0);
        swarm.managers[0].skep(&["config", "inspect", &format!("{prefix}config")]).ok();
    }
}

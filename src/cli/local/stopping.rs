//! Stops, crashes and deletes the nodes of a local cluster.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::cluster::{Cluster, Done, NO_ENGINE, OrFail as _, is_node_name, read_line, require_programs};
use super::node::Node;
use super::processes::{
    descendants, held_files, holder, in_parallel, is_dead, kill_and_wait, poll, send, signal, stop_all,
};
use super::{machine, partitions};
use skep_base::sys::tree;
use skep_deploy::command::exit::Failure;

/// Asks the daemons to stop, and kills those that have not after 7 s.
pub fn stop_daemons(nodes: &[Node<'_>]) -> Done {
    nodes.iter().try_for_each(partitions::wake)?;
    in_parallel(nodes, stop_daemon).map(drop)
}

fn stop_daemon(node: &Node<'_>) -> Done {
    // An interrupted `up` can leave a daemon that has not taken its lock yet.
    poll(STOP_TIME, || !node.is_starting());
    if let Some(pid) = node.pid() {
        signal(node.cluster, pid, Signal::TERM)?;
        if !poll(STOP_TIME, || is_dead(pid)) {
            node.cluster.ui.note(format!("skep: {} did not stop in time: kill -9", node.name));
            kill_and_wait(node.cluster, pid)?;
        }
    }
    let _ = fs::remove_file(node.file("pid"));
    Ok(())
}

/// Stops the nodes with their tasks, which outlive a daemon. Each may wait for a grace period, so they stop at once.
pub fn stop_nodes(nodes: &[Node<'_>]) -> Done {
    stop_daemons(nodes)?;
    nodes.iter().try_for_each(|node| require_unlocked(node, "data/LOCK"))?;
    let stop = |node: &Node<'_>| {
        stop_tasks(node)?;
        if node.cluster.has_machines() {
            machine::power_off(node)?;
        }
        require_unlocked(node, "machine").and_then(|()| require_unlocked(node, "data/shim/lock"))
    };
    in_parallel(nodes, stop).map(drop)
}

fn stop_tasks(node: &Node<'_>) -> Done {
    let cluster = node.cluster;
    let mut command = match node.machine_pid() {
        _ if !node.file("data/shim").is_dir() => return Ok(()),
        Some(pid) => machine::command(node, pid, &cluster.binary),
        None if cluster.has_machines() => return Ok(()),
        None => cluster.command(&cluster.binary),
    };
    if command.args(["shim", "--stop", "--data-dir"]).arg(node.data()).status().or_fail("cannot run skep")?.success() {
        return Ok(());
    }
    let hint = format!("kill them with `{} crash {}`", cluster.name(), node.name);
    Err(Failure::internal(format!("the tasks of {} did not stop", node.name)).with_hint(hint))
}

/// `holder` misses a process of another container, or one that has come through a bind mount. So a node counts as stopped only
/// once its locks can be taken. That can fail a daemon that is starting, which is right here.
fn require_unlocked(node: &Node<'_>, name: &str) -> Done {
    let Ok(file) = File::open(node.file(name)) else { return Ok(()) };
    // A child that another thread forks shares the lock for a moment, so it is given back by name.
    if poll(UNLOCK_TIME, || file.try_lock().is_ok()) {
        return file.unlock().or_fail("cannot give a lock back");
    }
    Err(Failure::internal(format!("{} still runs, and this command cannot find its processes", node.name))
        .with_hint("stop it from where it was started, with the same SKEP_CLUSTER_DIR"))
}

/// Kills all that a node runs, and returns whether anything ran.
pub fn crash(node: &Node<'_>) -> Done<bool> {
    let cluster = node.cluster;
    let was_frozen = node.is_frozen();
    let mut has_run = node.machine_pid().is_some();
    if has_run {
        machine::power_off(node)?;
    }
    // The daemon goes first, or it would start another shim.
    if let Some(pid) = node.pid() {
        kill_and_wait(cluster, pid)?;
        has_run = true;
    }
    if let Some(shim) = holder(&node.file("data/shim/lock")) {
        let family = stop_all(|| descendants(shim).chain([shim]).collect());
        for pid in [&shim].into_iter().chain(&family) {
            send(*pid, Signal::KILL);
        }
        family.into_iter().try_for_each(|pid| kill_and_wait(cluster, pid))?;
        has_run = true;
    }
    kill_containers(node)?;
    let _ = fs::remove_file(node.file("pid"));
    if was_frozen {
        partitions::load_all(cluster)?;
    }
    Ok(has_run)
}

/// The containers of an engine are no descendants of the shim.
fn kill_containers(node: &Node<'_>) -> Done {
    let Some(engine) = read_line(&node.file("engine")).filter(|engine| engine != NO_ENGINE) else { return Ok(()) };
    let Some(id) = node.id() else { return Ok(()) };
    require_programs(&[("curl", "curl")])?;
    let ask = |words: &[&str]| {
        let mut curl = node.cluster.command("curl");
        curl.args(["-fs", "--max-time", "10", "--unix-socket", engine.trim_start_matches("unix://")]);
        curl.args(words).output().map(|output| output.stdout).unwrap_or_default()
    };
    let filters = format!("filters={}", json!({ "label": [format!("com.docker.swarm.node.id={id}")] }));
    let listing = ask(&["-G", "--data-urlencode", &filters, "http://localhost/containers/json"]);
    let containers: Vec<Value> = serde_json::from_slice(&listing).unwrap_or_default();
    for container in containers.iter().filter_map(|container| container["Id"].as_str()) {
        ask(&["-X", "POST", &format!("http://localhost/containers/{container}/kill")]);
    }
    Ok(())
}

/// Kills the nodes whose directory somebody has deleted, as `cargo clean` does.
pub fn end_orphans(cluster: &Cluster) -> Done {
    let existing = cluster.names();
    let mut orphans = BTreeSet::new();
    for (_, path) in held_files() {
        let Some(below) = path.strip_prefix(&cluster.dir).ok().and_then(|below| below.to_str()) else { continue };
        if let Some((name, "machine" | "data/LOCK" | "data/shim/lock")) = below.split_once('/')
            && is_node_name(name)
            && !existing.iter().any(|known| known == name)
        {
            orphans.insert(name.to_owned());
        }
    }
    for name in orphans {
        if crash(&cluster.node(&name))? {
            cluster.ui.note(format!("{name} still ran without its directory, and was killed"));
        }
    }
    Ok(())
}

/// Deletes the files of a node that has stopped.
pub fn delete(node: &Node<'_>) -> Done {
    let dir = node.cluster.dir.join(&node.name);
    // The removal would stop at a mount, and leave half a node. The kernel's list has `\040` for a space.
    let listed = dir.to_string_lossy().replace(' ', "\\040");
    let mounts = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()).into_owned();
    let mut mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    if mount_points.any(|point| std::path::Path::new(point).starts_with(&listed)) {
        let failure = Failure::internal(format!("a file system is mounted in {}", dir.display()));
        return Err(failure.with_hint("unmount it, and repeat the command"));
    }
    // The data goes first, so that an interrupt leaves a node that the next attempt finds.
    for path in [node.data(), node.file("srv"), dir] {
        tree::remove(&path).or_fail(&format!("cannot delete {}", path.display()))?;
    }
    Ok(())
}

const STOP_TIME: Duration = Duration::from_secs(7);
const UNLOCK_TIME: Duration = Duration::from_secs(3);

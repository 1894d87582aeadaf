//! Starts the daemons of a local cluster, and waits for them.

use std::env;
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::cluster::{Cluster, Done, write_line, write_secret_line};
use super::node::Node;
use super::processes::{detach, poll};
use super::{machine, partitions};
use skep_base::types::api::{RaftState, ReportedState};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;

/// Returns the flags of `skep run` that `up` was given for all nodes.
pub fn remembered_flags(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.setting("flags")).unwrap_or_default();
    text.split_terminator('\0').map(str::to_owned).collect()
}

/// Starts a node's machine if it has one, or wakes it. Returns whether the machine was off.
pub fn power_on(node: &Node<'_>) -> Done<bool> {
    if !node.cluster.has_machines() {
        return Ok(false);
    }
    partitions::wake(node)?;
    machine::power_on(node, || partitions::admit(node.cluster))
}

/// Starts a daemon, unless it runs, and waits until it has its lock or has ended. Its machine must be on.
pub fn launch(node: &Node<'_>, flags: &[String]) -> Done {
    if node.is_running() {
        return Ok(());
    }
    let cluster = node.cluster;
    let mut command = match node.machine_pid() {
        Some(pid) => machine::command(node, pid, "setsid"),
        None if cluster.has_machines() => return Err(Failure::internal(format!("the machine {} is off", node.name))),
        None => cluster.command("setsid"),
    };
    command.arg("--fork");
    // A flag may name a file by a relative path. A machine has its own /run.
    if let Some(dir) = env::current_dir().ok().filter(|dir| cluster.has_machines() && !dir.starts_with("/run")) {
        command.args(["env", "-C"]).arg(if dir.starts_with("/srv/skep") { Path::new("/") } else { &dir });
    }
    command.arg(&cluster.binary).args(["run", "--data-dir"]).arg(node.data()).arg("--socket").arg(node.socket());
    command.args(["--listen", &node.endpoint().to_string(), "--name", &node.name]);
    if let Some(founders) = node.founders() {
        command.args(["--founders", &founders, "--founder-secret-file"]).arg(cluster.dir.join("founder-secret"));
    }
    command.args(flags);
    write_line(&node.file("engine"), &cluster.engine)?;
    detach(command, &node.file("log"))?;

    // A process shows no arguments for a moment while it executes the next program, so one look is not enough.
    let mut misses = 0;
    poll(LOCK_TIME, || {
        misses = if node.is_starting() { 0 } else { misses + 1 };
        node.is_running() || misses >= 5
    });
    node.pid().map_or(Ok(()), |pid| write_line(&node.file("pid"), &pid.to_string()))
}

/// Starts a node that is no member yet, with a token from `manager`.
pub fn join(node: &Node<'_>, manager: &Node<'_>, flags: &[String]) -> Done {
    let role = if node.is_made_as_manager() { "manager" } else { "worker" };
    let token_file = node.file("token");
    write_secret_line(&token_file, manager.ask(&["token", "show", "--role", role])?.trim_end())?;
    let mut all_flags = vec!["--join".to_owned(), manager.endpoint().to_string()];
    all_flags.extend(["--token-file".to_owned(), token_file.display().to_string()]);
    all_flags.extend_from_slice(flags);
    launch(node, &all_flags)
}

/// Waits until a manager is a voter and knows a leader, or until a worker is connected. Returns false if the daemon has ended.
pub fn await_ready(node: &Node<'_>) -> Done<bool> {
    if node.is_cut() {
        return Ok(true);
    }
    // An empty founder replaces its former member after two minutes.
    let patience_s = if node.founders().is_some() && !node.is_member() { 180 } else { 30 };
    let mut is_ready = false;
    let has_outcome = poll(Duration::from_secs(patience_s), || {
        let Some(status) = node.status() else { return !node.is_running() };
        let has_role = matches!(status.role, RaftState::Leader | RaftState::Follower | RaftState::Worker);
        is_ready = has_role && status.state == ReportedState::Ready.name();
        is_ready
    });
    if has_outcome {
        return Ok(is_ready);
    }
    let cluster = node.cluster;
    if let Ok(output) = node.skep(&["status"]).output() {
        cluster.ui.note(Text::block(String::from_utf8_lossy(&output.stdout).trim_end()));
    }
    let hint = format!(
        "it needs most managers, which `{} up` starts; `{} logs {}` shows its log",
        cluster.as_root(),
        cluster.name(),
        node.name
    );
    Err(Failure::internal(format!("{} is not ready after {patience_s} s", node.name)).with_hint(hint))
}

/// Like [`await_ready`], and fails if the daemon has ended.
pub fn require_ready(node: &Node<'_>) -> Done {
    if await_ready(node)? { Ok(()) } else { Err(report_end(node)) }
}

/// Shows the end of the log of a daemon that has ended.
pub fn report_end(node: &Node<'_>) -> Failure {
    let log = String::from_utf8_lossy(&fs::read(node.file("log")).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = log.lines().collect();
    node.cluster.ui.note(Text::of(&lines[lines.len().saturating_sub(5)..]));
    let hint = format!("see all of its log: {} logs {}", node.cluster.name(), node.name);
    Failure::internal(format!("{} has ended", node.name)).with_hint(hint)
}

const LOCK_TIME: Duration = Duration::from_secs(60);

//! The checks of the daemon: whether it runs, its state, its certificate and its limits.

use super::{DAY_MS, Found, Severity, damage, disk, fail, manager, ok, status, warn};
use crate::doctor::facts::{Facts, JOINING, NoReport};
use skep_base::types::api::{ReportedState, StatusReport};
use skep_base::types::duration::short_duration;
use skep_base::types::workload::wording::reports::{ShimFailure, WarningKind, is_about_tunnel};
use skep_deploy::command::exit::Exit;
use skep_manager::control::even_managers;

pub(super) fn daemon(facts: &Facts) -> Vec<Found> {
    if facts.worker.is_some() {
        return ok(format!("the worker answers on {}", facts.socket.display()));
    }
    let why = match &facts.manager {
        Ok(manager) => {
            let pid = manager.diagnosis.pid;
            let uptime = short_duration(manager.diagnosis.uptime_ms);
            return ok(format!("the manager answers on {}: process {pid}, up {uptime}", facts.socket.display()));
        }
        Err(why) => why,
    };
    match why {
        NoReport::Locked => {
            return fail(
                "the manager is locked and waits for the unlock key",
                "run `skep unlock`; `skep unlock-key show` prints the key on any running manager (add `--stale` if \
                 there is no leader)",
            );
        }
        NoReport::Joining(_) => return fail(why.to_string(), JOIN_HINT),
        NoReport::Denied(why, hint) => return fail(format!("cannot query the node: {why}"), hint),
        NoReport::Other(_) => {}
    }
    if let Some(pid) = facts.dir.locked_by {
        let hint = format!(
            "if it is replaying its log, wait; if it hangs, save `/proc/{pid}/task/*/wchan`, check the disk and \
             restart it; if its socket is elsewhere, give --socket"
        );
        return fail(format!("process {pid} holds the data directory but does not answer: {why}"), hint);
    }
    if facts.dir.stopped.is_some() {
        let hint = "before you start it again, read why it stopped by itself";
        return fail(format!("no node runs: {why}"), hint);
    }
    let is_bad = |(severity, ..): &Found| matches!(severity, Severity::Fail | Severity::Damage);
    if facts.dir.barred.is_some() || disk::log(facts).iter().any(is_bad) {
        return fail(format!("no node runs: {why}"), "before you start it, read the checks below");
    }
    let then = if facts.dir.is_sealed { "; its keys are locked, so run `skep unlock` afterwards" } else { "" };
    fail(format!("no node runs: {why}"), start(facts) + then + "; `journalctl -u skep -n 50` says why it stopped")
}

/// Reports why the node last stopped by itself. A member that was rolled back, or whose state differs from the
/// majority's, starts normally and stops once its peers have checked it. Only the file that it leaves shows why.
pub(super) fn stopped(facts: &Facts) -> Vec<Found> {
    let runs = manager(facts).is_some() || facts.worker.is_some();
    if runs {
        return Vec::new();
    }
    let Some(stopped) = facts.dir.stopped.as_ref() else { return Vec::new() };
    let said = format!("it stopped by itself the last time: {}", stopped.reason);
    if stopped.exit == Exit::Damaged as u8 { damage(said, &stopped.hint) } else { fail(said, &stopped.hint) }
}

/// Reports an unavailable executor. The error recorded on disk is current only while the node runs.
pub(super) fn executor(facts: &Facts) -> Vec<Found> {
    let runs = manager(facts).is_some() || facts.worker.is_some();
    if !runs {
        return Vec::new();
    }
    let Some(reason) = facts.dir.executor_error.as_ref() else { return Vec::new() };
    let hint = match ShimFailure::of_reason(reason) {
        ShimFailure::Hung => {
            "until it answers, its tasks cannot be stopped and their states may be out of date; the node then recovers by itself"
        }
        ShimFailure::Other => {
            "under systemd, `skep install` starts skep-shim.service; for a node without tasks, use `skep run --executor none`"
        }
    };
    warn(format!("this node cannot start processes, and gets no new tasks: {reason}"), hint)
}

/// The warning of a running node whose machine has lost the node's address.
fn lost_address(facts: &Facts) -> Option<&String> {
    let runs = manager(facts).is_some() || facts.worker.is_some();
    if runs { facts.addresses.notes.lost_address.as_ref() } else { None }
}

pub(super) fn own_address(facts: &Facts) -> Vec<Found> {
    lost_address(facts).into_iter().flat_map(|warning| fail(warning, "")).collect()
}

pub(super) fn traffic(facts: &Facts) -> Vec<Found> {
    let hint = "the check `paths` looks for the cause; meanwhile services use their tasks on other nodes";
    let hint = if lost_address(facts).is_some() { "see the check `own-address`" } else { hint };
    let hint = |silence: &str| if is_about_tunnel(silence) { "see the check `tunnel`" } else { hint };
    facts.dir.unreachable_peers.iter().flat_map(|silence| warn(silence, hint(silence))).collect()
}

pub(super) fn version(facts: &Facts) -> Vec<Found> {
    let of_worker = facts.worker.as_ref().map(|status| &status.version);
    let Some(theirs) = manager(facts).map(|manager| &manager.diagnosis.version).or(of_worker) else {
        return Vec::new();
    };
    let ours = &facts.version;
    match theirs == ours {
        true => ok(format!("{ours}, on both sides")),
        false => warn(format!("the node runs {theirs}, this is {ours}"), "restart it after an upgrade"),
    }
}

/// A worker is healthy if it is connected to a manager. Its own warnings are the only other information available.
fn worker_state(facts: &Facts, status: &StatusReport) -> Vec<Found> {
    let others = status.warnings.iter().filter(|warning| lost_address(facts) != Some(warning));
    let said = others.map(String::as_str).collect::<Vec<_>>().join("; ");
    match &status.manager {
        None if status.is_in(ReportedState::Duplicate) => fail(said, ""),
        None => {
            let hint = "the worker retries by itself: start a manager that it knows, check the network, or give it \
                 another manager with `skep run --peer HOST:PORT`";
            fail(format!("a worker with no connection to a manager: {said}"), hint)
        }
        Some((id, addr)) if said.is_empty() => ok(format!("ready: a worker connected to manager {id} at {addr}")),
        Some((id, addr)) => warn(format!("a worker connected to manager {id} at {addr}: {said}"), ""),
    }
}

pub(super) fn state(facts: &Facts) -> Vec<Found> {
    if let Some(status) = &facts.worker {
        return worker_state(facts, status);
    }
    let Some(manager) = manager(facts) else { return Vec::new() };
    let raft = &manager.diagnosis.raft;
    if !manager.diagnosis.joined {
        return fail(JOINING, JOIN_HINT);
    }
    let Some(status) = &manager.status else {
        return fail("the node does not report its state", "see its log with `journalctl -u skep -n 50`");
    };
    let leader = if status.leader_name.is_empty() { "itself" } else { &status.leader_name };
    match status.known_state() {
        Some(ReportedState::Ready) => ok(format!("ready: {} in term {}, led by {leader}", role(status), status.term)),
        Some(ReportedState::NoLeader) => fail(
            format!("no leader for {}, in term {}", short_duration(status.leaderless_ms), status.term),
            match status.reachable > status.voters / 2 {
                true => "an election should end within seconds; if it does not, see disk-sync and clock below",
                false => "see the check `quorum`; until then reads work with --stale",
            },
        ),
        Some(ReportedState::Behind) => {
            fail(format!("behind: it hears {leader}, and does not keep up"), "`skep status` here names the cause")
        }
        Some(ReportedState::LogLost) => {
            fail("its log was removed or replaced", "do not stop it yet: see warnings below")
        }
        _ => fail(
            format!("{}, at log index {} of {}", status.state, raft.applied, raft.commit),
            "the manager is waiting for the leader's log; check that the leader can reach its address",
        ),
    }
}

/// Reports the manager's own warnings, except those that another check covers.
pub(super) fn warnings(facts: &Facts) -> Vec<Found> {
    let (Some(manager), Some(status)) = (manager(facts), status(facts)) else { return Vec::new() };
    let even = even_managers(status.voters as usize);
    let is_judged = |warning: &String| {
        manager.diagnosis.raft.alarms.contains(warning)
            || even.as_ref() == Some(warning)
            || lost_address(facts) == Some(warning)
            || WarningKind::of(warning, status).is_some()
    };
    status.warnings.iter().filter(|warning| !is_judged(warning)).flat_map(|warning| warn(warning, "")).collect()
}

fn role(status: &StatusReport) -> String {
    format!("{:?}", status.role).to_lowercase()
}

pub(super) fn certificate(facts: &Facts) -> Vec<Found> {
    let identity = match &facts.dir.certificate {
        None => return Vec::new(),
        Some(Err(why)) => {
            return damage(format!("pki/node.crt cannot be used: {why}"), "restore the file from a backup");
        }
        Some(Ok(identity)) => identity,
    };
    if identity.is_expired(facts.now_ms) {
        let since = short_duration(facts.now_ms - identity.not_after_ms);
        return fail(
            format!("the node's certificate expired {since} ago"),
            "check `date -u`; if the clock is right, start the node, which renews its certificate by itself; if it \
             was off for longer than the grace period, also run `skep node approve NODE` on a manager",
        );
    }
    if facts.now_ms < identity.not_before_ms {
        let said = "this machine's clock is earlier than the start of the node's certificate";
        return warn(said, "set the clock: `timedatectl status`");
    }
    let left = identity.not_after_ms - facts.now_ms;
    let said = format!("the node's certificate is valid for another {}", short_duration(left));
    // A short-lived certificate is in trouble only once its renewal is overdue.
    let lifetime_ms = identity.not_after_ms - identity.not_before_ms;
    if left < CERTIFICATE_WARNING_MS.min(lifetime_ms / 6) {
        warn(said, "a running node renews its certificate by itself when it reaches a manager")
    } else {
        ok(said)
    }
}

pub(super) fn queues(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let queues = &manager.diagnosis.queues;
    let near = queues.iter().filter(|queue| queue.capacity > 4 && queue.depth * 5 >= queue.capacity * 4);
    let found: Vec<Found> = near
        .flat_map(|queue| {
            let text = format!("{} of {} slots are in use in the queue {}", queue.depth, queue.capacity, queue.name);
            warn(
                text,
                "requests are refused when the queue is full: the disk or the processor is too slow for the \
                 load",
            )
        })
        .collect();
    if found.is_empty() { ok(format!("none of {} is nearly full", queues.len())) } else { found }
}

pub(super) fn open_files(facts: &Facts) -> Vec<Found> {
    let Some((open, limit)) = facts.process.and_then(|process| process.files) else { return Vec::new() };
    let said = format!("{open} of {limit} allowed");
    match limit < 1024 || open * 5 > limit * 4 {
        true => warn(said, "raise LimitNOFILE in the unit, or `ulimit -n`, and restart"),
        false => ok(said),
    }
}

pub(super) fn token(facts: &Facts) -> Vec<Found> {
    let Some((path, mode)) = &facts.token else { return Vec::new() };
    let path = path.display();
    match mode & 0o077 {
        0 => ok(format!("only the owner can read {path}")),
        _ => warn(format!("others may read the join token in {path}"), format!("`chmod 600 {path}`")),
    }
}

const JOIN_HINT: &str = "see its log; the manager that it joins must be reachable, have a leader, and be able to \
     connect back; if joins need approval, run `skep node approve NODE` on that manager";
/// Warn this long before the certificate expires.
const CERTIFICATE_WARNING_MS: u64 = 14 * DAY_MS;
fn start(facts: &Facts) -> String {
    if facts.dir.node.is_none() {
        // Do not suggest starting the node: in an empty directory that would create a new swarm.
        let path = facts.dir.path.display();
        return format!(
            "{path} holds no data: check that its disk is mounted, or give the node's directory with --data-dir"
        );
    }
    if facts.dir.is_installed {
        return "start it: `systemctl start skep`".to_owned();
    }
    format!(
        "start it: `systemctl start skep`, or `skep run --data-dir {}` with its usual options",
        facts.dir.path.display()
    )
}

//! The checks. They read no clock and no files: all input comes from [`Facts`].

use super::facts::{DirFacts, Facts, JOINING, ManagerFacts, NoReport};
use crate::base::types::MemberRole;
use crate::base::types::api::{DiskLevel, DiskSpace, MemberReport, StatusReport};
use crate::base::types::duration::short_duration;
use crate::front::command::exit::Exit;
use crate::manager::control::{OUTLIVED, even_managers};
use crate::node::DUPLICATE_STATE;

mod containers;
mod paths;
mod ports;
mod tunnel;

/// The severity of a finding, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The check passed.
    Ok,
    /// The node works, but is at risk.
    Warn,
    /// Something does not work.
    Fail,
    /// Data is damaged.
    Damage,
}

impl Severity {
    /// The name used in JSON output.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
            Self::Damage => "damage",
        }
    }
}

/// What one check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The check's name: stable, for scripts.
    pub check: &'static str,
    pub severity: Severity,
    /// What the check observed.
    pub text: String,
    /// The suggested fix, or empty.
    pub hint: String,
}

/// A finding without its check's name: severity, text and hint.
type Found = (Severity, String, String);

/// A check returns its findings, or none if it does not apply.
type Check = fn(&Facts) -> Vec<Found>;

/// Every check, in output order.
const CHECKS: [(&str, Check); 35] = [
    ("daemon", daemon),
    ("stopped", stopped),
    ("version", version),
    ("state", state),
    ("warnings", warnings),
    ("own-address", own_address),
    ("executor", executor),
    ("engine", containers::engine),
    ("memory", containers::memory),
    ("traffic", traffic),
    ("paths", paths::nodes),
    ("forwarding", paths::forwarding),
    ("tunnel", tunnel::tunnel),
    ("ports", ports::published),
    ("task-ports", ports::task_ports),
    ("subnets", ports::subnets),
    ("addresses", ports::node_addresses),
    ("voters", voters),
    ("quorum", quorum),
    ("members", members),
    ("lag", lag),
    ("clock", clock),
    ("elections", elections),
    ("alarm", alarm),
    ("certificate", certificate),
    ("disk-space", disk_space),
    ("disk-sync", disk_sync),
    ("disk-stall", disk_stall),
    ("log-size", log_size),
    ("log", log),
    ("queues", queues),
    ("directory", directory),
    ("permissions", permissions),
    ("open-files", open_files),
    ("token", token),
];

/// Runs every check.
pub fn examine(facts: &Facts) -> Vec<Finding> {
    let run = |(check, run): (&'static str, Check)| {
        let finding = move |(severity, text, hint)| Finding { check, severity, text, hint: for_machine(facts, hint) };
        run(facts).into_iter().map(finding)
    };
    CHECKS.into_iter().flat_map(run).collect()
}

/// Hints set flags with `skep run`. On an installed node that would start a second daemon, and `skep install` takes the same flags.
fn for_machine(facts: &Facts, hint: String) -> String {
    if !facts.dir.is_installed {
        return hint;
    }
    hint.replace("skep run --", "skep install --").replace("skep install --data-dir", "skep run --data-dir")
}

const MIB: u64 = 1 << 20;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Warn above this clock offset, which makes the times in logs and certificates confusing.
const CLOCK_WARNING_MS: u64 = 2000;
/// Warn if a member is more than this many log entries behind.
const LAG_ENTRIES: u64 = 10_000;
/// Warn below this much free space: soon a new segment or snapshot will not fit.
const SPACE_WARNING: u64 = 512 * MIB;
/// Fail below this much free space, which fits only one segment and its preallocated successor.
const SPACE_FAILURE: u64 = 64 * MIB;
/// Warn above this 99th-percentile sync latency, which noticeably delays writes. etcd recommends 10 ms.
const SYNC_WARNING_US: u64 = 100_000;
/// Fail if a sync has been pending for this long. Such a stall may make a leader transfer its leadership.
const STALL_MS: u64 = 2000;
/// Warn above this log size, which is several times the default snapshot threshold.
const LOG_WARNING: u64 = 512 * MIB;
/// Warn above this many elections in an hour, which is more than restarts explain.
const ELECTIONS: usize = 5;
/// Warn this long before the certificate expires.
const CERTIFICATE_WARNING_MS: u64 = 14 * DAY_MS;

fn ok(text: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Ok, text.into(), String::new())]
}

fn warn(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Warn, text.into(), hint.into())]
}

fn fail(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Fail, text.into(), hint.into())]
}

fn damage(text: impl Into<String>, hint: impl Into<String>) -> Vec<Found> {
    vec![(Severity::Damage, text.into(), hint.into())]
}

fn manager(facts: &Facts) -> Option<&ManagerFacts> {
    facts.manager.as_ref().ok().map(|manager| &**manager)
}

fn status(facts: &Facts) -> Option<&StatusReport> {
    manager(facts)?.status.as_ref()
}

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

fn daemon(facts: &Facts) -> Vec<Found> {
    if facts.worker.is_some() {
        return ok(format!("the worker answers on {}", facts.socket.display()));
    }
    let why = match &facts.manager {
        Ok(manager) => {
            let (pid, uptime) = (manager.diagnosis.pid, short_duration(manager.diagnosis.uptime_ms));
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
    if facts.dir.barred.is_some() || log(facts).iter().any(is_bad) {
        return fail(format!("no node runs: {why}"), "before you start it, read the checks below");
    }
    let then = if facts.dir.is_sealed { "; its keys are locked, so run `skep unlock` afterwards" } else { "" };
    fail(format!("no node runs: {why}"), start(facts) + then + "; `journalctl -u skep -n 50` says why it stopped")
}

/// Reports why the node last stopped by itself. A member that was rolled back, or whose state differs from the
/// majority's, starts normally and stops once its peers have checked it. Only the file that it leaves shows why.
fn stopped(facts: &Facts) -> Vec<Found> {
    let runs = manager(facts).is_some() || facts.worker.is_some();
    let Some(stopped) = facts.dir.stopped.as_ref().filter(|_| !runs) else { return Vec::new() };
    let said = format!("it stopped by itself the last time: {}", stopped.reason);
    if stopped.exit == Exit::Damaged as u8 { damage(said, &stopped.hint) } else { fail(said, &stopped.hint) }
}

/// Reports an unavailable executor. The error recorded on disk is current only while the node runs.
fn executor(facts: &Facts) -> Vec<Found> {
    let runs = manager(facts).is_some() || facts.worker.is_some();
    let Some(reason) = facts.dir.executor_error.as_ref().filter(|_| runs) else { return Vec::new() };
    let hint = match reason.starts_with(crate::worker::shim::HUNG) {
        true => {
            "until it answers, its tasks cannot be stopped and their states may be out of date; the node then recovers by itself"
        }
        false => {
            "under systemd, `skep install` starts skep-shim.service; for a node without tasks, use `skep run --executor none`"
        }
    };
    warn(format!("this node cannot start processes, and gets no new tasks: {reason}"), hint)
}

/// The warning of a running node whose machine has lost the node's address.
fn lost_address(facts: &Facts) -> Option<&String> {
    facts.addresses.notes.lost_address.as_ref().filter(|_| manager(facts).is_some() || facts.worker.is_some())
}

fn own_address(facts: &Facts) -> Vec<Found> {
    lost_address(facts).into_iter().flat_map(|warning| fail(warning, "")).collect()
}

fn traffic(facts: &Facts) -> Vec<Found> {
    let hint = "the check `paths` looks for the cause; meanwhile services use their tasks on other nodes";
    let hint = if lost_address(facts).is_some() { "see the check `own-address`" } else { hint };
    let hint = |silence: &str| if silence.ends_with("in the tunnel") { "see the check `tunnel`" } else { hint };
    facts.dir.unreachable_peers.iter().flat_map(|silence| warn(silence, hint(silence))).collect()
}

fn version(facts: &Facts) -> Vec<Found> {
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

const JOIN_HINT: &str = "see its log; the manager that it joins must be reachable, have a leader, and be able to \
     connect back; if joins need approval, run `skep node approve NODE` on that manager";

/// A worker is healthy if it is connected to a manager. Its own warnings are the only other information available.
fn worker_state(facts: &Facts, status: &StatusReport) -> Vec<Found> {
    let others = status.warnings.iter().filter(|warning| lost_address(facts) != Some(warning));
    let said = Vec::from_iter(others.map(String::as_str)).join("; ");
    match &status.manager {
        None if status.state == DUPLICATE_STATE => fail(said, ""),
        None => {
            let hint = "the worker retries by itself: start a manager that it knows, check the network, or give it \
                 another manager with `skep run --peer HOST:PORT`";
            fail(format!("a worker with no connection to a manager: {said}"), hint)
        }
        Some((id, addr)) if said.is_empty() => ok(format!("ready: a worker connected to manager {id} at {addr}")),
        Some((id, addr)) => warn(format!("a worker connected to manager {id} at {addr}: {said}"), ""),
    }
}

fn state(facts: &Facts) -> Vec<Found> {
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
    match (status.state.as_str(), status.leader) {
        ("ready", _) => ok(format!("ready: {} in term {}, led by {leader}", role(status), status.term)),
        ("no leader", _) => fail(
            format!("no leader for {}, in term {}", short_duration(status.leaderless_ms), status.term),
            match status.reachable > status.voters / 2 {
                true => "an election should end within seconds; if it does not, see disk-sync and clock below",
                false => "see quorum below; until then reads work with --stale",
            },
        ),
        ("log lost", _) => fail("its log was removed or replaced", "do not stop it yet: see warnings below"),
        (other, _) => fail(
            format!("{other}, at log index {} of {}", raft.applied, raft.commit),
            "the manager is waiting for the leader's log; check that the leader can reach its address",
        ),
    }
}

/// Reports the manager's own warnings, except those that another check covers.
fn warnings(facts: &Facts) -> Vec<Found> {
    let (Some(manager), Some(status)) = (manager(facts), status(facts)) else { return Vec::new() };
    let even = even_managers(status.voters as usize);
    let reachable = format!("{} of {} managers can be reached", status.reachable, status.voters);
    let begins = ["the clock of ", "the disk of this manager ", "a member without a log yet", &reachable];
    let is_judged = |warning: &String| {
        let text = warning.strip_prefix("only ").unwrap_or(warning);
        manager.diagnosis.raft.alarms.contains(warning)
            || even.as_ref() == Some(warning)
            || lost_address(facts) == Some(warning)
            || begins.iter().any(|begin| text.starts_with(begin))
    };
    status.warnings.iter().filter(|warning| !is_judged(warning)).flat_map(|warning| warn(warning, "")).collect()
}

fn role(status: &StatusReport) -> String {
    format!("{:?}", status.role).to_lowercase()
}

fn voters(facts: &Facts) -> Vec<Found> {
    let Some(status) = status(facts) else { return Vec::new() };
    let (voters, tolerates) = (status.voters, status.tolerates);
    let add = match facts.dir.is_installed {
        true => "add one: `skep node add --role manager USER@HOST`",
        false => {
            "add one: `skep token show --role manager` here, then `skep run --join HOST:PORT --token-file FILE` there"
        }
    };
    match voters {
        0 => Vec::new(),
        1 => warn("one manager: losing its disk loses the swarm", add),
        2 => warn("2 managers tolerate no failure: losing either stops the swarm", add),
        _ if voters.is_multiple_of(2) => {
            warn(format!("{voters} managers tolerate no more failures than {}", voters - 1), "add one or remove one")
        }
        _ => ok(format!("{voters} managers vote, and the swarm tolerates the loss of {tolerates}")),
    }
}

fn gone(facts: &Facts) -> Vec<&MemberReport> {
    let members = manager(facts).map_or(&[][..], |manager| &manager.members);
    members.iter().filter(|member| !member.reachable && member.role == MemberRole::Voter).collect()
}

fn quorum(facts: &Facts) -> Vec<Found> {
    let Some(status) = status(facts).filter(|status| status.voters > 0) else { return Vec::new() };
    let (voters, reachable) = (status.voters, status.reachable);
    let majority = voters / 2 + 1;
    let gone: Vec<String> = gone(facts).iter().map(|member| format!("{} ({})", member.name, member.addr)).collect();
    let gone = gone.join(" and ");
    let said = format!("{reachable} of {voters} voters can be reached from here, and {majority} are needed");
    if reachable < majority {
        let hint = if status.warnings.iter().any(|warning| warning.starts_with(OUTLIVED)) {
            // Do not suggest `skep recover`: it would create yet another swarm.
            format!(
                "another swarm rejects this manager (see warnings above): to use that swarm, stop this manager and \
                 its tasks (`skep shim --stop --data-dir {0}`), move {0} away \
                 and join with `skep run --join HOST:PORT --token-file FILE`; otherwise stop that swarm's \
                 managers and restart those of this one",
                facts.dir.path.display()
            )
        } else {
            format!(
                "start {gone} again, each on its own machine (`systemctl start skep`, or `skep run --data-dir DIR`), \
                 and check the network between them; only if {} of them are gone for good: stop this manager and \
                 make it a new one-manager swarm with `skep recover --data-dir {}`",
                voters - majority + 1,
                facts.dir.path.display()
            )
        };
        return fail(format!("{said}: without {gone} nothing can be written"), hint);
    }
    if reachable == majority && reachable < voters {
        return warn(format!("{said}: one more loss stops the swarm"), format!("bring {gone} back"));
    }
    ok(said)
}

fn members(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts).filter(|manager| !manager.members.is_empty()) else { return Vec::new() };
    let mut found = Vec::new();
    for member in manager.members.iter().filter(|member| !member.reachable) {
        let kind = if member.role == MemberRole::Voter { "voter" } else { "learner" };
        let hint = format!(
            "start it, or check the network; if it is gone for good, remove it with `skep node rm --force {}` while \
             a majority is left",
            member.name
        );
        found.extend(warn(format!("no connection with {kind} {} at {}", member.name, member.addr), hint));
    }
    for member in manager.members.iter().filter(|member| member.reachable && member.role == MemberRole::Learner) {
        found.extend(warn(format!("{} is a learner: it does not vote until it has caught up", member.name), ""));
    }
    if found.is_empty() { ok(format!("all {} can be reached", manager.members.len())) } else { found }
}

fn lag(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let raft = &manager.diagnosis.raft;
    let mut found = Vec::new();
    for member in &manager.members {
        let behind = member.matched.map_or(0, |matched| raft.last.0.saturating_sub(matched.0));
        if behind > LAG_ENTRIES {
            let hint = "it catches up by itself if its disk and network are fast enough; `skep raft status` shows \
                 its progress";
            found.extend(warn(format!("{} is {behind} log entries behind", member.name), hint));
        }
    }
    let unapplied = raft.commit.0.saturating_sub(raft.applied.0);
    if unapplied > LAG_ENTRIES {
        let hint = "wait if it has just started; otherwise this machine is too slow for the swarm";
        found.extend(warn(format!("{unapplied} committed entries are not applied here yet"), hint));
    }
    if found.is_empty() { ok(format!("applied {} of {} committed", raft.applied, raft.commit)) } else { found }
}

fn clock(facts: &Facts) -> Vec<Found> {
    let Some(status) = status(facts) else { return Vec::new() };
    let alive = status.links.iter().filter(|link| link.alive);
    let off = alive.clone().filter(|link| link.clock_offset_ms.unsigned_abs() > CLOCK_WARNING_MS);
    let name = |node_id| {
        let members = manager(facts).map_or(&[][..], |manager| &manager.members);
        let member = members.iter().find(|member| member.node_id == node_id);
        member.map_or_else(|| node_id.to_string(), |member| member.name.clone())
    };
    let found: Vec<Found> = off
        .flat_map(|link| {
            let text =
                format!("the clock of {} differs from this one by {:+} ms", name(link.node_id), link.clock_offset_ms);
            warn(text, "synchronize both with NTP: `timedatectl status`")
        })
        .collect();
    match (found.is_empty(), alive.count()) {
        (true, 0) => Vec::new(),
        (true, peers) => ok(format!("within {} s of {peers} peers", CLOCK_WARNING_MS / 1000)),
        (false, _) => found,
    }
}

/// Events of a kind in the last hour.
fn recent_events<'a>(
    manager: &'a ManagerFacts,
    kind: &'a str,
) -> impl Iterator<Item = &'a crate::base::types::api::RaftEvent> {
    manager.diagnosis.events.iter().filter(move |event| event.kind == kind && event.age_ms < HOUR_MS)
}

fn elections(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let count = recent_events(manager, "election").count();
    let said = format!("this manager started {count} elections in the last hour");
    match count > ELECTIONS {
        true => warn(
            said,
            "check the network, and disk-sync and clock here and on the leader; `skep debug bundle FILE` collects \
             them all",
        ),
        false => ok(said),
    }
}

fn alarm(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let alarms = &manager.diagnosis.raft.alarms;
    if alarms.is_empty() {
        return ok("the replicas agreed when they were last compared");
    }
    let hint = "save `skep debug bundle FILE` on every manager; then move away the data directory of the manager \
         that differs, and join it again with a token";
    alarms.iter().flat_map(|alarm| damage(alarm, hint)).collect()
}

fn certificate(facts: &Facts) -> Vec<Found> {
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
        return fail("the node's certificate is not valid yet", "set this machine's clock: `timedatectl status`");
    }
    let left = identity.not_after_ms - facts.now_ms;
    let said = format!("the node's certificate is valid for another {}", short_duration(left));
    if left < CERTIFICATE_WARNING_MS {
        warn(said, "a running node renews its certificate by itself when it reaches a manager")
    } else {
        ok(said)
    }
}

fn disk_space(facts: &Facts) -> Vec<Found> {
    if facts.dir.read_only {
        let hint = "the kernel may have made it read-only after an error (see `dmesg`); check the file system, or \
             copy the directory to another disk and start from the copy";
        return fail("the disk is mounted read-only", hint);
    }
    let Some((free, total, inodes)) = facts.dir.disk else { return Vec::new() };
    let said = format!("{} of {} are free", size(free), size(total));
    let hint = "free space there, or move the directory to a larger disk while skep is stopped";
    let low = manager(facts)
        .map(|manager| &manager.diagnosis.raft.disk)
        .filter(|disk| disk.level != DiskLevel::Ok && !disk.is_log_lost());
    if let Some(DiskSpace { free_bytes, needed_bytes, dir, .. }) = low {
        let (free, needed) = (size(*free_bytes), size(*needed_bytes));
        return fail(format!("{free} are free at {dir}: writes are refused until {needed} more are free"), hint);
    }
    // A running manager reports its own shortage (above), and has already reserved most of the space that it needs.
    let least = if manager(facts).is_some() { SPACE_FAILURE / 32 } else { SPACE_FAILURE };
    if free < least || inodes == 0 {
        return fail(said, hint);
    }
    if free < SPACE_WARNING || free < total / 20 { warn(said, hint) } else { ok(said) }
}

fn disk_sync(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts).filter(|manager| manager.diagnosis.sync_count > 0) else { return Vec::new() };
    let diagnosis = &manager.diagnosis;
    let millis = |us: u64| format!("{} ms", us as f64 / 1000.0);
    let said = format!(
        "sync latency is at most {} at the median and {} at the 99th percentile ({} so far)",
        millis(diagnosis.sync_p50_us),
        millis(diagnosis.sync_p99_us),
        diagnosis.sync_count
    );
    let slow = recent_events(manager, "slow-sync").count();
    if diagnosis.sync_p99_us > SYNC_WARNING_US || slow > 10 {
        let hint = "every write waits for a sync: use a dedicated disk, or --profile sdcard for a new swarm on slow \
             flash";
        return warn(format!("{said}; {slow} took longer than 100 ms in the last hour"), hint);
    }
    ok(said)
}

fn disk_stall(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let stalled = manager.diagnosis.raft.unsynced_ms;
    if stalled < STALL_MS {
        return Vec::new();
    }
    let hint = "the disk hangs: see `dmesg | tail`; if this manager still leads, run `skep raft transfer`";
    fail(format!("a write to the log has been waiting for the disk for {}", short_duration(stalled)), hint)
}

fn log_size(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let raft = &manager.diagnosis.raft;
    let said = format!("{} of log since the snapshot at index {}", size(raft.log_bytes), raft.snapshot);
    let failed = recent_events(manager, "snapshot-failed").count();
    if failed > 0 {
        let hint = "see its log for the reason, and disk-space above; `skep raft snapshot` tries again now";
        return warn(format!("{said}; {failed} snapshots failed in the last hour"), hint);
    }
    let by_kind = manager.diagnosis.metrics.lines().filter(|line| line.starts_with("skep_store_object_bytes{"));
    let objects = by_kind.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).fold(0, u64::saturating_add);
    // A snapshot is due when the log is twice the size of the objects. Allow more, because voters stagger their
    // snapshots.
    if raft.log_bytes > LOG_WARNING.max(objects.saturating_mul(4)) {
        let hint = "`skep raft snapshot` writes one now; `skep cluster inspect` shows when they are due";
        return warn(said, hint);
    }
    ok(said)
}

const REJOIN_HINT: &str = "with a majority of the others alive, remove this member there (`skep node rm --force \
     NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the data directory aside and join \
     again with `skep run --join HOST:PORT --token-file FILE`";

/// Checks the log on disk. Its contents are verified only while no manager is running.
fn log(facts: &Facts) -> Vec<Found> {
    let dir = &facts.dir;
    let member = matches!(&dir.node, Some(Ok(phase)) if phase == "member");
    // A retired log alone is no failure: a demoted manager keeps one, and gets a new log if it is promoted again.
    if let Some(retired) = dir.retired.as_ref().filter(|_| member && !dir.has_log) {
        let hint = "to join again, stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole \
             directory aside and start with --join and a token";
        return fail(format!("this node left the swarm or was removed; its log was moved to {retired}"), hint);
    }
    if let Some(what) = &dir.damage {
        let path = dir.path.display();
        let hint = format!(
            "`skep wal repair {path} --dry-run` shows whether a repair would lose data, and `skep wal inspect \
             {path}` shows all damage; {REJOIN_HINT}"
        );
        return damage(what, hint);
    }
    if member && !dir.has_log && dir.unreadable.is_none() {
        return damage(
            "its log is gone: raft/ is missing or empty",
            format!("check that its disk is mounted, or restore raft/; {REJOIN_HINT}"),
        );
    }
    if !dir.has_log {
        return Vec::new();
    }
    let said = format!("{} of log and snapshots on disk", size(dir.raft_bytes));
    if dir.lost_and_found > 0 {
        let hint = "these are unfinished writes that were cut off after a crash; they can be deleted";
        return warn(format!("{said}; {} files in raft/lost+found", dir.lost_and_found), hint);
    }
    ok(said)
}

fn queues(facts: &Facts) -> Vec<Found> {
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

fn directory(facts: &Facts) -> Vec<Found> {
    let DirFacts { path, unreadable, node, missing, barred, .. } = &facts.dir;
    let path = path.display();
    if let Some(why) = unreadable {
        let said = format!("{path} cannot be read: {why}");
        let hint = "give the node's directory with --data-dir, and run this command as its owner or as root";
        return if manager(facts).is_some() { warn(said, hint) } else { fail(said, hint) };
    }
    match node {
        None if manager(facts).is_some() => {
            warn(format!("{path} is not the directory of this manager"), "give the manager's directory with --data-dir")
        }
        None => fail(format!("{path} holds no node"), "give a node's data directory with --data-dir"),
        Some(Err(why)) => damage(
            format!("{path}/node.json: {why}"),
            "restore the file from a backup, or stop the node's tasks (`skep shim --stop --data-dir DIR`), move the \
             whole directory aside and join again; if this was the last manager, use `skep recover`",
        ),
        Some(Ok(phase)) => {
            let joined = phase == "member" || phase == "worker";
            if let Some(name) = missing.filter(|_| joined) {
                let hint = match name {
                    "pki/root.crt" => "copy the file from any other manager; it is the same on all",
                    _ => {
                        "restore the file from a backup, or stop the node's tasks (`skep shim --stop --data-dir \
                         DIR`), move the directory aside and join again"
                    }
                };
                return damage(format!("{path}/{name} is missing"), hint);
            }
            if let Some(why) = barred {
                let hint = format!("{REJOIN_HINT}; without a majority elsewhere: `skep recover --data-dir {path}`");
                return fail(format!("{path} must not vote any more: {why}"), hint);
            }
            ok(format!("{path}, phase {phase}"))
        }
    }
}

fn permissions(facts: &Facts) -> Vec<Found> {
    let dir = &facts.dir;
    if dir.unreadable.is_some() || dir.node.is_none() {
        return Vec::new();
    }
    let mut open = Vec::new();
    if dir.mode & 0o077 != 0 {
        open.push(".".to_owned());
    }
    open.extend(dir.open_files.iter().filter(|name| dir.mode & 0o077 != 0 || *name == "pki/node.key").cloned());
    match open.is_empty() {
        true => ok(format!("only the owner can read {}", dir.path.display())),
        false => warn(
            format!("others may read {} in {}", open.join(", "), dir.path.display()),
            format!("`chmod -R go= {}`", dir.path.display()),
        ),
    }
}

fn open_files(facts: &Facts) -> Vec<Found> {
    let Some((open, limit)) = facts.process.and_then(|process| process.files) else { return Vec::new() };
    let said = format!("{open} of {limit} allowed");
    match limit < 1024 || open * 5 > limit * 4 {
        true => warn(said, "raise LimitNOFILE in the unit, or `ulimit -n`, and restart"),
        false => ok(said),
    }
}

fn token(facts: &Facts) -> Vec<Found> {
    let Some((path, mode)) = &facts.token else { return Vec::new() };
    let path = path.display();
    match mode & 0o077 {
        0 => ok(format!("only the owner can read {path}")),
        _ => warn(format!("others may read the join token in {path}"), format!("`chmod 600 {path}`")),
    }
}

/// Formats a size, such as `12 KiB` or `3.4 GiB`.
fn size(bytes: u64) -> String {
    match bytes {
        0..MIB => format!("{} KiB", bytes / 1024),
        MIB..1_073_741_824 => format!("{} MiB", bytes / MIB),
        _ => format!("{:.1} GiB", bytes as f64 / (1024.0 * MIB as f64)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

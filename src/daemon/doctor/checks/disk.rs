//! The checks of the disk, the log and the data directory.

use super::{Found, MIB, damage, fail, manager, ok, recent_events, warn};
use crate::doctor::facts::{DirFacts, Facts};
use skep_base::types::api::{DiskLevel, DiskSpace};
use skep_base::types::duration::short_duration;
use skep_base::types::workload::disk::{Content, Disk, Space};

pub(super) fn disk_space(facts: &Facts) -> Vec<Found> {
    if let Some(disk) = facts.dir.disks.iter().find(|disk| disk.is_read_only) {
        let hint = "the kernel may have made it read-only after an error (see `dmesg`); check the file system, or \
             copy the directory to another disk and start from the copy";
        return fail(format!("the disk is mounted read-only for {} at {}", disk.contents(), disk.path), hint);
    }
    let low = manager(facts)
        .map(|manager| &manager.diagnosis.raft.disk)
        .filter(|disk| disk.level != DiskLevel::Ok && !disk.is_log_lost());
    // A running manager reports its own shortage (above), and has already reserved most of the space that it needs.
    let least = if manager(facts).is_some() { SPACE_FAILURE / 32 } else { SPACE_FAILURE };
    let judge = |disk: &Disk| {
        let Disk { holds, path, space, .. } = disk;
        let Space { free_bytes, total_bytes, free_inodes, total_inodes, .. } = *space;
        let inodes =
            if space.lacks_inodes() { format!(" and {free_inodes} of {total_inodes} inodes") } else { String::new() };
        let free = size(free_bytes);
        let total = size(total_bytes);
        let said = format!("{free} of {total}{inodes} are free for {} at {path}{}", disk.contents(), disk.usage());
        let hint = remedy(disk);
        let is_vital = holds.contains(&Content::Data) || holds.contains(&Content::Log);
        if is_vital && (free_bytes < least || free_inodes == 0 && total_inodes > 0) {
            return fail(said, hint);
        }
        if space.is_nearly_full() { warn(said, hint) } else { ok(said) }
    };
    let disks = &facts.dir.disks;
    let Some(DiskSpace { free_bytes, needed_bytes, dir, .. }) = low else {
        return disks.iter().flat_map(judge).collect();
    };
    let of_log = disks.iter().find(|disk| disk.holds.contains(&Content::Log)).or(disks.first());
    let usage = of_log.map(Disk::usage).unwrap_or_default();
    let free = size(*free_bytes);
    let needed = size(*needed_bytes);
    let said = format!("{free} are free at {dir}: writes are refused until {needed} more are free{usage}");
    let mut found = fail(said, of_log.map_or_else(|| MOVE_HINT.to_owned(), remedy));
    found.extend(disks.iter().filter(|disk| Some(*disk) != of_log).flat_map(judge));
    found
}

fn remedy(disk: &Disk) -> String {
    let is_of_service = disk.holds.first() == Some(&Content::Mounts);
    let general = if is_of_service { "free space there, or enlarge the disk" } else { MOVE_HINT };
    disk.remedy().unwrap_or_else(|| general.to_owned())
}

pub(super) fn disk_sync(facts: &Facts) -> Vec<Found> {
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

pub(super) fn disk_stall(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let stalled = manager.diagnosis.raft.unsynced_ms;
    if stalled < STALL_MS {
        return Vec::new();
    }
    let hint = "the disk hangs: see `dmesg | tail`; if this manager still leads, run `skep raft transfer`";
    fail(format!("a write to the log has been waiting for the disk for {}", short_duration(stalled)), hint)
}

pub(super) fn log_size(facts: &Facts) -> Vec<Found> {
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

/// Checks the log on disk. Its contents are verified only while no manager is running.
pub(super) fn log(facts: &Facts) -> Vec<Found> {
    let dir = &facts.dir;
    let member = matches!(&dir.node, Some(Ok(phase)) if phase == "member");
    // A retired log alone is no failure: a demoted manager keeps one, and gets a new log if it is promoted again.
    if member
        && !dir.has_log
        && let Some(retired) = dir.retired.as_ref()
    {
        let hint = "to join again, stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole \
             directory aside (keep it: it holds the node's volumes) and start with --join and a token";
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

pub(super) fn directory(facts: &Facts) -> Vec<Found> {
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
             whole directory aside (keep it: it holds the node's volumes) and join again; if this was the last \
             manager, use `skep recover`",
        ),
        Some(Ok(phase)) => {
            let joined = phase == "member" || phase == "worker";
            if joined && let Some(name) = *missing {
                let hint = match name {
                    "pki/root.crt" => "copy the file from any other manager; it is the same on all",
                    _ => {
                        "restore the file from a backup, or stop the node's tasks (`skep shim --stop --data-dir \
                         DIR`), move the directory aside (keep it: it holds the node's volumes) and join again"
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

pub(super) fn permissions(facts: &Facts) -> Vec<Found> {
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

/// Formats a size, such as `12 KiB` or `3.4 GiB`.
fn size(bytes: u64) -> String {
    match bytes {
        0..MIB => format!("{} KiB", bytes / 1024),
        MIB..1_073_741_824 => format!("{} MiB", bytes / MIB),
        _ => format!("{:.1} GiB", bytes as f64 / (1024.0 * MIB as f64)),
    }
}

const REJOIN_HINT: &str = "with a majority of the others alive, remove this member there (`skep node rm --force \
     NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the data directory aside (keep it: it \
     holds the node's volumes) and join again with `skep run --join HOST:PORT --token-file FILE`";
/// Fail below this much free space, which fits only one segment and its preallocated successor.
const SPACE_FAILURE: u64 = 64 * MIB;
/// Warn above this 99th-percentile sync latency, which noticeably delays writes. etcd recommends 10 ms.
const SYNC_WARNING_US: u64 = 100_000;
/// Fail if a sync has been pending for this long. Such a stall may make a leader transfer its leadership.
const STALL_MS: u64 = 2000;
/// Warn above this log size, which is several times the default snapshot threshold.
const LOG_WARNING: u64 = 512 * MIB;
const MOVE_HINT: &str = "free space there, or move the directory to a larger disk while skep is stopped";

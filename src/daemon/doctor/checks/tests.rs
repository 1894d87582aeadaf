//! Each test injects a fault into the facts of a healthy manager, and checks the findings.

use std::path::PathBuf;

use super::*;
use crate::doctor::facts::{DirFacts, NoReport, ProcessFacts};
use crate::doctor::kernel::Table;
use crate::doctor::lines;
use crate::findings::{exit, rows};
use skep_base::pki::Identity;
use skep_base::types::api::{
    Diagnosis, DiskLevel, DiskSpace, LinkReport, MemberReport, QueueReport, RaftEvent, RaftReport, RaftState,
};
use skep_base::types::finding;
use skep_base::types::workload::disk::{Content, Disk, Space};
use skep_base::types::{ClusterId, Index, MemberRole, NodeId, RaftId, Revision, Role, Term, Timestamp};
use skep_deploy::command::exit::Exit;
use skep_manager::control::OUTLIVED;

const NOW: u64 = 1_800_000_000_000;

fn disk(content: Content, free_bytes: u64, free_inodes: u64) -> Disk {
    let space = Space { free_bytes, total_bytes: 20 << 30, free_inodes, total_inodes: 2_000_000, is_pooled: false };
    Disk { holds: [content].into(), path: "/d".to_owned(), space, ..Disk::default() }
}

fn member(id: u64) -> MemberReport {
    MemberReport {
        node_id: NodeId(id.into()),
        raft_id: RaftId(id),
        name: format!("m{id}"),
        addr: format!("10.0.0.{id}:4242"),
        role: MemberRole::Voter,
        leader: id == 1,
        reachable: true,
        matched: Some(Index(100)),
        rtt_us: Some(300),
    }
}

fn link(id: u64) -> LinkReport {
    let node_id = NodeId(id.into());
    LinkReport {
        node_id,
        addr: format!("10.0.0.{id}:4242"),
        alive: true,
        rtt_us: 300,
        clock_offset_ms: 3,
        sync_us: 256,
        disk_low: false,
    }
}

fn raft() -> RaftReport {
    RaftReport {
        raft_id: RaftId(1),
        state: RaftState::Leader,
        leader: Some(RaftId(1)),
        last_leader: None,
        leaderless_ms: 0,
        serving: true,
        term: Term(3),
        commit: Index(100),
        applied: Index(100),
        first: Index(1),
        last: Index(100),
        snapshot: Index(50),
        log_bytes: 4096,
        elections: 1,
        members: Vec::new(),
        progress: Vec::new(),
        reachable: Vec::new(),
        alarms: Vec::new(),
        unsynced_ms: 0,
        disk: DiskSpace::default(),
    }
}

/// The facts of a healthy leader of three managers.
fn healthy() -> Facts {
    let diagnosis = Diagnosis {
        pid: 77,
        version: "1.0".to_owned(),
        node_id: NodeId(1),
        boot: 4,
        uptime_ms: 5_000_000,
        joined: true,
        raft: raft(),
        sync_count: 900,
        sync_p50_us: 128,
        sync_p99_us: 2048,
        queues: vec![QueueReport { name: "wal".to_owned(), depth: 3, capacity: 1024 }],
        events: Vec::new(),
        metrics: String::new(),
    };
    let status = StatusReport {
        node_id: NodeId(1),
        name: "m1".to_owned(),
        cluster_id: ClusterId(5),
        state: "ready".to_owned(),
        role: RaftState::Leader,
        leader: Some(NodeId(1)),
        leader_name: "m1".to_owned(),
        term: Term(3),
        commit: Index(100),
        applied: Index(100),
        revision: Revision(60),
        voters: 3,
        reachable: 3,
        tolerates: 1,
        leaderless_ms: 0,
        version: "1.0".to_owned(),
        warnings: Vec::new(),
        links: vec![link(2), link(3)],
        manager: None,
        certificate: None,
    };
    let identity = Identity {
        node_id: NodeId(1),
        role: Role::Manager,
        cluster_id: ClusterId(5),
        not_before_ms: NOW - DAY_MS,
        not_after_ms: NOW + 89 * DAY_MS,
    };
    Facts {
        now_ms: NOW,
        placement: Default::default(),
        version: "1.0".to_owned(),
        socket: PathBuf::from("/d/skep.sock"),
        manager: Ok(Box::new(ManagerFacts { diagnosis, status: Some(status), members: (1..=3).map(member).collect() })),
        dir: DirFacts {
            path: PathBuf::from("/d"),
            mode: 0o700,
            node: Some(Ok("member".to_owned())),
            locked_by: Some(77),
            certificate: Some(Ok(identity)),
            has_log: true,
            raft_bytes: 40 << 20,
            disks: vec![disk(Content::Data, 9 << 30, 1_000_000)],
            ..DirFacts::default()
        },
        process: Some(ProcessFacts { pid: 77, files: Some((40, 65536)) }),
        token: None,
        addresses: Default::default(),
        https: Default::default(),
        backups: Default::default(),
        kernel: Default::default(),
        alerts: Some(Default::default()),
        worker: None,
    }
}

/// The facts of a connected worker that used to be a manager.
fn worker() -> Facts {
    let mut facts = healthy();
    let mut status = status_mut(&mut facts).clone();
    status.role = RaftState::Worker;
    status.manager = Some((NodeId(2), "10.0.0.2:4242".to_owned()));
    facts.manager = Err(NoReport::Other("this node is a worker".to_owned()));
    facts.worker = Some(Box::new(status));
    facts.dir.node = Some(Ok("worker".to_owned()));
    facts.dir.has_log = false;
    facts.dir.retired = Some("raft.removed-5".to_owned());
    facts
}

/// Applies `inject_fault` to healthy facts. Asserts that `check` reports `severity` with every string of `said` in its
/// text or hint, and that no finding is more severe.
#[track_caller]
fn check(inject_fault: impl FnOnce(&mut Facts), check: &str, severity: Severity, said: &[&str]) -> Vec<Finding> {
    let mut facts = healthy();
    inject_fault(&mut facts);
    let findings = examine(&facts);
    let found = findings.iter().filter(|finding| finding.check == check && finding.severity == severity);
    let line = found.map(|finding| format!("{} — {}", finding.text, finding.hint)).collect::<Vec<_>>().join("\n");
    for part in said {
        assert!(line.contains(part), "no {part:?} in {line:?}: {findings:#?}");
    }
    let worst = findings.iter().map(|finding| finding.severity).max();
    assert_eq!(worst, Some(severity), "{findings:#?}");
    findings
}

fn manager_mut(facts: &mut Facts) -> &mut ManagerFacts {
    facts.manager.as_mut().unwrap()
}

fn status_mut(facts: &mut Facts) -> &mut StatusReport {
    manager_mut(facts).status.as_mut().unwrap()
}

fn events(kind: &str, count: usize, age_ms: u64) -> Vec<RaftEvent> {
    vec![RaftEvent { age_ms, kind: kind.to_owned(), text: String::new() }; count]
}

#[test]
fn nothing_is_wrong_with_a_sound_manager() {
    let findings = examine(&healthy());
    assert!(
        findings.iter().all(|finding| finding.severity == Severity::Ok && finding.hint.is_empty()),
        "{findings:#?}"
    );
    assert!(findings.len() > 15);
    assert_eq!(exit(&findings) as u8, 0);
    let lines = lines(&findings);
    assert!(lines.starts_with("ok    daemon       the manager answers on /d/skep.sock"), "{lines}");
    assert_eq!(rows(&findings)[0]["level"], "ok");
}

#[test]
fn a_node_that_does_not_answer_probes_is_a_warning() {
    let inject_fault =
        |facts: &mut Facts| facts.dir.unreachable_peers = vec!["node 192.0.2.3 does not answer".to_owned()];
    check(inject_fault, "traffic", Severity::Warn, &["192.0.2.3", "`paths`"]);
}

#[test]
fn a_kernel_table_is_named_before_it_is_full() {
    let with = |nodes: u32, entries, limit| {
        move |facts: &mut Facts| {
            facts.addresses.nodes = (0..nodes).map(|node| (node.to_string(), None)).collect();
            facts.kernel.neighbours = Some(Table { entries, limit });
        }
    };
    check(with(30, 40, 1024), "neighbours", Severity::Ok, &["40 of at most 1024"]);
    check(with(99, 40, 1024), "neighbours", Severity::Warn, &["about 594", "gc_thresh2=4096", "gc_thresh3=8192"]);
    check(with(99, 40, 8192), "neighbours", Severity::Ok, &[]);
    check(with(2, 5000, 8192), "neighbours", Severity::Warn, &["has 5000 of at most 8192", "gc_thresh3=32768"]);
    let overflowed = |limit| {
        move |facts: &mut Facts| {
            with(2, 10, limit)(facts);
            facts.kernel.has_refused_neighbours = true;
        }
    };
    check(overflowed(1024), "neighbours", Severity::Warn, &["overflowed"]);
    check(overflowed(8192), "neighbours", Severity::Ok, &[]);
    let tracked = |facts: &mut Facts| facts.kernel.connections = Some(Table { entries: 60_000, limit: 65_536 });
    check(tracked, "conntrack", Severity::Warn, &["nf_conntrack_max=262144"]);
}

#[test]
fn an_unavailable_executor_is_a_warning_with_the_reason() {
    let inject_fault = |facts: &mut Facts| facts.dir.executor_error = Some("no shim answers".to_owned());
    check(
        inject_fault,
        "executor",
        Severity::Warn,
        &["cannot start processes", "no shim answers", "skep-shim.service"],
    );
    let hang = |facts: &mut Facts| facts.dir.executor_error = Some("the shim does not answer".to_owned());
    check(hang, "executor", Severity::Warn, &["the shim does not answer", "recovers by itself"]);
}

#[test]
fn an_open_alert_and_a_failing_receiver_are_warnings_that_survive_the_json() {
    let inject_fault = |facts: &mut Facts| {
        for (cause, summary, hint) in [
            (finding::Cause::NodeDown, "n2 is down", "start it"),
            (finding::Cause::ReceiverFails, "status 500", "`skep alert test ops`"),
        ] {
            let mut finding = finding::Finding::new(cause, Default::default(), summary.into(), hint.into());
            finding.since = Some(Timestamp(NOW - HOUR_MS));
            facts.alerts.as_mut().unwrap().findings.push(finding);
        }
    };
    check(inject_fault, "alerts", Severity::Warn, &["for 60m", "n2 is down — start it"]);
    let findings = check(inject_fault, "receivers", Severity::Warn, &["status 500", "`skep alert test ops`"]);
    assert_eq!(serde_json::from_value::<Vec<Finding>>(rows(&findings)).unwrap(), findings);
}

#[test]
fn one_manager_is_no_warning_once_the_swarm_has_a_backup() {
    use skep_base::types::workload::backup::BackupState;
    use skep_base::types::workload::backup::repository::{GoodCopy, Part};
    use skep_base::types::workload::backup::status::{BackupStatus, PartStatus};
    let saved = |facts: &mut Facts| {
        status_mut(facts).voters = 1;
        let state = Some(BackupState { last_good: Some(GoodCopy::default()), ..BackupState::default() });
        let parts = vec![PartStatus { part: Part::swarm(), state, ..PartStatus::default() }];
        facts.backups.status =
            Some(BackupStatus { settings: Some(Default::default()), parts, ..BackupStatus::default() });
    };
    check(saved, "voters", Severity::Ok, &["the backups bring the swarm back"]);
}

#[test]
fn every_check_has_a_name_of_its_own_within_its_scope() {
    let mut names: Vec<_> = CHECKS.iter().map(|(name, scope, _)| (*name, *scope)).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), CHECKS.len());
}

#[test]
fn a_manager_that_does_not_run_is_told_from_one_that_hangs() {
    use Severity::Fail;
    let gone = |facts: &mut Facts| {
        facts.manager = Err(NoReport::Other("nobody listens".to_owned()));
        facts.dir.locked_by = None;
        facts.process = None;
    };
    let findings = check(gone, "daemon", Fail, &["no node runs: nobody listens", "`skep run --data-dir /d`"]);
    assert_eq!(exit(&findings) as u8, 4);
    let waits = |facts: &mut Facts| facts.manager = Err(NoReport::Locked);
    check(waits, "daemon", Fail, &["the manager is locked", "`skep unlock`"]);
    check(
        |facts| facts.manager = Err(NoReport::Other("timed out".to_owned())),
        "daemon",
        Fail,
        &["process 77 holds the data directory"],
    );
}

#[test]
fn a_lost_quorum_names_who_is_gone_and_the_next_commands() {
    let lose = |facts: &mut Facts| {
        for member in &mut manager_mut(facts).members[1..] {
            member.reachable = false;
        }
        let status = status_mut(facts);
        status.reachable = 1;
        status.leader = None;
        status.state = "no leader".to_owned();
        status.leaderless_ms = 90_000;
    };
    let findings = check(
        lose,
        "quorum",
        Severity::Fail,
        &[
            "1 of 3 voters can be reached from here, and 2 are needed",
            "without m2 (10.0.0.2:4242) and m3 (10.0.0.3:4242)",
            "`systemctl start skep`",
            "`skep recover --data-dir /d`",
        ],
    );
    assert!(findings.iter().any(|finding| finding.check == "state" && finding.text.contains("no leader for 90s")));
    assert_eq!(exit(&findings) as u8, 4);
}

#[test]
fn a_lost_quorum_names_the_sites_that_are_down() {
    use skep_base::types::finding::{Judgement, Site, SiteState};
    let lose = |facts: &mut Facts| {
        status_mut(facts).reachable = 1;
        let site = |address: &str, state| Site { address: address.to_owned(), state, ..Site::default() };
        let sites = vec![site("shop.test", SiteState::Down), site("blog.test", SiteState::Up)];
        facts.alerts = Some(Judgement { sites, ..Judgement::default() });
    };
    let findings = check(lose, "quorum", Severity::Fail, &["shop.test", "`skep recover --data-dir /d`"]);
    assert!(findings.iter().all(|finding| !finding.text.contains("blog.test")), "{findings:#?}");
}

#[test]
fn a_manager_rejected_by_a_newer_lineage_is_not_advised_to_recover() {
    let outlived = |facts: &mut Facts| {
        for member in &mut manager_mut(facts).members[1..] {
            member.reachable = false;
        }
        let status = status_mut(facts);
        status.reachable = 1;
        status.leader = None;
        status.state = "no leader".to_owned();
        let reachable = "only 1 of 3 managers can be reached from here; 2 are needed".to_owned();
        status.warnings = vec![format!("{OUTLIVED}: why"), reachable];
    };
    let findings = check(outlived, "quorum", Severity::Fail, &["rejects this manager", "move /d away"]);
    assert!(findings.iter().all(|finding| !finding.hint.contains("skep recover")), "{findings:#?}");
    // The `warnings` check does not repeat the finding of the `quorum` check.
    let warned: Vec<_> = findings.iter().filter(|finding| finding.check == "warnings").collect();
    assert!(matches!(&warned[..], [warning] if warning.text.ends_with("away: why")), "{findings:#?}");
}

#[test]
fn what_is_wrong_with_the_group_is_a_warning() {
    use Severity::Warn;
    check(|facts| status_mut(facts).voters = 1, "voters", Warn, &["one manager"]);
    check(|facts| (status_mut(facts).voters, status_mut(facts).reachable) = (2, 2), "voters", Warn, &["no failure"]);
    check(
        |facts| (status_mut(facts).voters, status_mut(facts).reachable) = (4, 4),
        "voters",
        Warn,
        &["no more failures than 3"],
    );
    let one_gone = |facts: &mut Facts| {
        manager_mut(facts).members[1].reachable = false;
        status_mut(facts).reachable = 2;
    };
    check(one_gone, "quorum", Warn, &["one more loss stops the swarm", "bring m2 (10.0.0.2:4242) back"]);
    check(one_gone, "members", Warn, &["no connection with voter m2"]);
    check(|facts| manager_mut(facts).members[2].role = MemberRole::Learner, "members", Warn, &["m3 is a learner"]);
    let behind = |facts: &mut Facts| manager_mut(facts).diagnosis.raft.last = Index(20_000);
    check(behind, "lag", Warn, &["19900 log entries behind"]);
    check(
        |facts| status_mut(facts).links[0].clock_offset_ms = -9000,
        "clock",
        Warn,
        &["clock of m2 differs from this one by -9000 ms", "NTP"],
    );
    check(|facts| manager_mut(facts).diagnosis.events = events("election", 6, 5), "elections", Warn, &["6 elections"]);
    let findings = check(|facts| facts.version = "1.1".to_owned(), "version", Warn, &["runs 1.0, this is 1.1"]);
    assert_eq!(exit(&findings) as u8, 0);
    // Elections more than an hour ago are ignored.
    let mut old = healthy();
    manager_mut(&mut old).diagnosis.events = events("election", 60, HOUR_MS + 1);
    assert_eq!(exit(&examine(&old)) as u8, 0);
    assert!(examine(&old).iter().all(|finding| finding.severity == Severity::Ok));
}

#[test]
fn what_is_wrong_with_the_disk() {
    use Severity::{Fail, Warn};
    check(|facts| facts.dir.disks[0].space.free_bytes = 100 << 20, "disk-space", Warn, &["100 MiB of 20.0 GiB"]);
    check(|facts| facts.dir.disks[0].space.free_bytes = 1 << 20, "disk-space", Fail, &["1 MiB", "free space"]);
    check(|facts| facts.dir.disks[0].space.free_inodes = 0, "disk-space", Fail, &["0 of 2000000 inodes"]);
    check(|facts| facts.dir.disks.push(disk(Content::Volumes, 0, 0)), "disk-space", Warn, &["the volumes at /d"]);
    check(|facts| facts.dir.disks[0].is_read_only = true, "disk-space", Fail, &["read-only", "`dmesg`"]);
    let low = |facts: &mut Facts| manager_mut(facts).diagnosis.raft.disk.level = DiskLevel::Low;
    check(low, "disk-space", Fail, &["writes are refused"]);
    check(
        |facts| manager_mut(facts).diagnosis.sync_p99_us = 524_288,
        "disk-sync",
        Warn,
        &["524.288 ms at the 99th percentile"],
    );
    check(
        |facts| manager_mut(facts).diagnosis.events = events("slow-sync", 11, 5),
        "disk-sync",
        Warn,
        &["11 took longer"],
    );
    check(
        |facts| manager_mut(facts).diagnosis.raft.unsynced_ms = 7000,
        "disk-stall",
        Fail,
        &["for 7s", "`skep raft transfer`"],
    );
    check(|facts| manager_mut(facts).diagnosis.raft.log_bytes = 1 << 30, "log-size", Warn, &["1.0 GiB of log since"]);
    let grown = |facts: &mut Facts| {
        let diagnosis = &mut manager_mut(facts).diagnosis;
        diagnosis.raft.log_bytes = 1 << 30;
        diagnosis.metrics = ["config", "resource"]
            .map(|kind| format!("skep_store_object_bytes{{kind=\"{kind}\"}} 200000000\n"))
            .concat();
    };
    check(grown, "log-size", Severity::Ok, &["1.0 GiB of log since"]);
    let failed = |facts: &mut Facts| manager_mut(facts).diagnosis.events = events("snapshot-failed", 2, 5);
    check(failed, "log-size", Warn, &["2 snapshots failed"]);
    let full = |facts: &mut Facts| manager_mut(facts).diagnosis.queues[0].depth = 1000;
    check(full, "queues", Warn, &["1000 of 1024 slots", "queue wal"]);
}

#[test]
fn damage_is_distinguished_from_other_failures() {
    use Severity::{Damage, Fail};
    let alarm = |facts: &mut Facts| manager_mut(facts).diagnosis.raft.alarms = vec!["member 3 differs".to_owned()];
    let findings = check(alarm, "alarm", Damage, &["member 3 differs", "`skep debug bundle FILE`"]);
    assert_eq!(exit(&findings) as u8, 5);
    check(|facts| facts.dir.has_log = false, "log", Damage, &["its log is gone"]);
    check(|facts| facts.dir.node = Some(Err("it is not JSON".to_owned())), "directory", Damage, &["/d/node.json"]);
    check(|facts| facts.dir.missing = Some("pki/node.key"), "directory", Damage, &["node.key is missing", "backup"]);
    check(
        |facts| facts.dir.missing = Some("pki/root.crt"),
        "directory",
        Damage,
        &["root.crt is missing", "copy the file from"],
    );
    let barred = |facts: &mut Facts| facts.dir.barred = Some("it was rolled back".to_owned());
    check(barred, "directory", Fail, &["must not vote any more: it was rolled back", "without a majority elsewhere"]);
    let torn = |facts: &mut Facts| {
        facts.manager = Err(NoReport::Other("nobody".to_owned()));
        facts.dir.damage = Some("wal-00000002 is damaged at byte 512: x".to_owned());
    };
    let first = "wal-00000002 is damaged at byte 512: x — `skep wal repair /d --dry-run` shows whether a repair";
    check(torn, "log", Damage, &[first, "`skep wal inspect /d`", "with a majority of the others alive, remove"]);
    let removed = |facts: &mut Facts| {
        facts.dir.retired = Some("raft.removed-5".to_owned());
        facts.dir.has_log = false;
    };
    check(removed, "log", Fail, &["was removed"]);
    check(|facts| facts.dir.certificate = Some(Err("no".to_owned())), "certificate", Damage, &["node.crt"]);
}

#[test]
fn backups_that_are_off_are_no_warning_and_an_overdue_one_is() {
    use skep_base::types::workload::backup::status::{BackupStatus, PartStatus, Problem, ProblemKind};
    let mut status = BackupStatus::default();
    status.parts.push(PartStatus { node: Some(NodeId(1)), ..PartStatus::default() });
    check(|facts| facts.backups.status = Some(status.clone()), "backups", Severity::Ok, &["`skep backup enable`"]);
    status.settings = Some(Default::default());
    let text = "db is overdue".to_owned();
    let hint = None;
    status.parts[0].problems.push(Problem { kind: ProblemKind::Overdue, cause: None, text, hint });
    check(|facts| facts.backups.status = Some(status), "backups", Severity::Warn, &["db is overdue"]);
}

#[test]
fn only_this_entry_nodes_own_fault_fails_the_check_of_https() {
    use skep_base::types::workload::https::entry::{EntryCause, EntryFault, EntryReport};
    let fault = Some(EntryFault { cause: EntryCause::ProgramMissing, detail: "haproxy is not installed".to_owned() });
    let problems =
        || skep_manager::https::judge::of_report("m1", &EntryReport { fault: fault.clone(), ..Default::default() });
    check(|facts| facts.https.own = Some(problems()), "https", Severity::Fail, &["apt-get install haproxy"]);
    check(|facts| facts.https.others = problems(), "https", Severity::Warn, &["entry node m1"]);
}

#[test]
fn a_member_that_was_turned_away_says_so_when_it_does_not_run() {
    use crate::doctor::facts::StoppedFacts;
    let stopped = |exit| StoppedFacts { exit, reason: "node x was rolled back".to_owned(), hint: "join".to_owned() };
    let turned_away = |exit| {
        move |facts: &mut Facts| {
            facts.manager = Err(NoReport::Other("nobody".to_owned()));
            facts.dir.stopped = Some(stopped(exit));
        }
    };
    check(turned_away(5), "stopped", Severity::Damage, &["was rolled back", "join"]);
    check(turned_away(3), "stopped", Severity::Fail, &["was rolled back"]);
    // The record of the last stop is ignored while the node runs.
    let mut facts = healthy();
    facts.dir.stopped = Some(stopped(5));
    assert!(examine(&facts).iter().all(|finding| finding.check != "stopped"));
}

#[test]
fn certificates_end() {
    let ends = |left: i64| {
        move |facts: &mut Facts| {
            let Some(Ok(identity)) = &mut facts.dir.certificate else { panic!("it is sound") };
            identity.not_after_ms = NOW.checked_add_signed(left).unwrap();
            identity.not_before_ms = identity.not_after_ms - 90 * DAY_MS;
        }
    };
    check(ends(5 * DAY_MS as i64), "certificate", Severity::Warn, &["another 5d"]);
    check(ends(-(3 * HOUR_MS as i64)), "certificate", Severity::Fail, &["expired 3h ago", "`date -u`"]);
    let early = |facts: &mut Facts| facts.now_ms = NOW - 2 * DAY_MS;
    check(early, "certificate", Severity::Warn, &["clock is earlier"]);
}

#[test]
fn permissions_and_limits() {
    use Severity::{Fail, Warn};
    check(|facts| facts.dir.mode = 0o755, "permissions", Warn, &["others may read .", "`chmod -R go= /d`"]);
    check(|facts| facts.dir.open_files = vec!["pki/node.key".to_owned()], "permissions", Warn, &["pki/node.key"]);
    check(
        |facts| facts.process = Some(ProcessFacts { pid: 7, files: Some((900, 1024)) }),
        "open-files",
        Warn,
        &["900 of 1024"],
    );
    check(|facts| facts.token = Some((PathBuf::from("/t"), 0o644)), "token", Warn, &["`chmod 600 /t`"]);
    check(|facts| facts.dir.unreadable = Some("permission denied".to_owned()), "directory", Warn, &["as its owner"]);
    let nothing = |facts: &mut Facts| {
        facts.manager = Err(NoReport::Other("nobody".to_owned()));
        facts.dir = DirFacts { path: PathBuf::from("/d"), ..DirFacts::default() };
    };
    check(nothing, "directory", Fail, &["/d holds no node"]);
}

#[test]
fn a_manager_that_has_not_joined_is_no_use_yet() {
    let joining = |facts: &mut Facts| {
        let manager = manager_mut(facts);
        manager.diagnosis.joined = false;
        manager.status = None;
        manager.members.clear();
        facts.dir.node = Some(Ok("joining".to_owned()));
        facts.dir.has_log = false;
    };
    check(joining, "state", Severity::Fail, &["has not joined its swarm yet"]);
    let asks = |facts: &mut Facts| facts.manager = Err(NoReport::Joining("asking h:1 for a certificate".to_owned()));
    check(asks, "daemon", Severity::Fail, &["has not joined its swarm yet: asking h:1", "`skep node approve NODE`"]);
}

#[test]
fn a_worker_is_well_while_it_has_a_manager() {
    let findings = examine(&worker());
    assert!(findings.iter().all(|finding| finding.severity == Severity::Ok), "{findings:#?}");
    let state = |facts: &Facts| examine(facts).into_iter().find(|finding| finding.check == "state").unwrap();
    assert!(state(&worker()).text.contains("at 10.0.0.2:4242"));
    let mut warned = worker();
    warned.worker.as_mut().unwrap().warnings = vec!["the clock of the manager is 9 s ahead of this one".to_owned()];
    assert_eq!(state(&warned).severity, Severity::Warn);
    warned.worker.as_mut().unwrap().manager = None;
    let alone = state(&warned);
    assert!(
        alone.severity == Severity::Fail && alone.text.contains("9 s ahead") && !alone.hint.is_empty(),
        "{alone:?}"
    );
    // A node that was promoted again has a new log beside the retired one.
    let mut again = healthy();
    again.dir.retired = Some("raft.removed-5".to_owned());
    assert!(examine(&again).iter().all(|finding| finding.severity == Severity::Ok));
}

#[test]
fn the_defaults_of_an_earlier_version_are_named_with_the_flags_that_change_them() {
    let mut facts = healthy();
    facts.addresses.notes.old_publish_ip = Some([10, 0, 0, 1].into());
    facts.addresses.notes.has_old_task_ports = true;
    let hint = |facts: &Facts, check| examine(facts).into_iter().find(|it| it.check == check).map(|it| it.hint);
    assert!(hint(&facts, "ports").is_some_and(|hint| hint.contains("--publish-addr all")));
    assert_eq!(hint(&facts, "task-ports"), None, "the node runs no containers");
    facts.dir.engine = Some(Ok("Docker".to_owned()));
    assert!(hint(&facts, "task-ports").is_some_and(|hint| hint.contains("--task-ports-allow nodes")));
    assert_eq!(exit(&examine(&facts)), Exit::Done);
}

#[test]
fn an_installed_node_is_advised_the_commands_of_an_installation() {
    for (is_installed, add, peer) in
        [(true, "skep node add --role manager", "skep install --peer"), (false, "skep run --join", "skep run --peer")]
    {
        let alone = |facts: &mut Facts| {
            facts.dir.is_installed = is_installed;
            (status_mut(facts).voters, status_mut(facts).reachable) = (1, 1);
        };
        check(alone, "voters", Severity::Warn, &[add]);
        let cut_off = |facts: &mut Facts| {
            *facts = worker();
            (facts.dir.is_installed, facts.worker.as_mut().unwrap().manager) = (is_installed, None);
        };
        check(cut_off, "state", Severity::Fail, &[peer]);
    }
}

#[test]
fn a_missing_runtime_is_a_warning_and_a_failure_once_a_service_waits_for_it() {
    let without_runtime = |facts: &mut Facts| {
        facts.dir.containers.lacks_engine = true;
        facts.placement.expects_containers = true;
    };
    check(without_runtime, "engine", Severity::Warn, &["neither crun nor runc", "--install-packages"]);
    let waiting = |facts: &mut Facts| facts.placement.without_runtime = vec!["web".to_owned()];
    check(waiting, "placement", Severity::Fail, &["cannot start: web", "--install-packages"]);
}

#[test]
fn replicas_on_one_node_are_named_with_the_command_that_spreads_them() {
    let stacked = |facts: &mut Facts| facts.placement.on_one_node = vec!["web".to_owned()];
    check(stacked, "placement", Severity::Warn, &["`skep service rebalance web`"]);
}

#[test]
fn a_missing_memory_controller_is_named_with_the_kernels_option() {
    check(|facts| facts.dir.lacks_memory_controller = true, "memory", Severity::Warn, &["`cgroup_enable=memory`"]);
}

//! Status, members, and the HTTP pages.

use super::*;
use skep_base::sys::metrics::Metrics;
use skep_base::types::api::{DiskLevel, DiskSpace, StatusReport};

fn status(swarm: &Harness) -> StatusReport {
    match swarm.ask(QueryKind::Status) {
        Ok(Answer::Status(report)) => *report,
        other => panic!("{other:?}"),
    }
}

fn link(id: u128) -> LinkReport {
    let addr = format!("10.0.0.{id}:4242");
    LinkReport {
        node_id: NodeId(id),
        addr,
        alive: true,
        rtt_us: 150,
        clock_offset_ms: 0,
        sync_us: 900,
        disk_low: false,
    }
}

#[test]
fn status_reports_the_number_of_tolerated_failures() {
    for (voters, tolerates) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (7, 3)] {
        let mut swarm = Harness::ready();
        swarm.control.context.raft = report(RaftState::Leader, voters);
        let status = status(&swarm);
        assert_eq!((u64::from(status.voters), status.tolerates), (voters, tolerates));
        let even = voters % 2 == 0;
        assert_eq!(status.warnings.is_empty(), !even, "{voters}: {:?}", status.warnings);
    }
}

#[test]
fn status_names_state_and_leader() {
    let mut swarm = Harness::ready();
    let shown = status(&swarm);
    assert_eq!((shown.state.as_str(), shown.leader_name.as_str(), shown.name.as_str()), ("ready", "m1", "m1"));
    assert_eq!((shown.leader, shown.revision), (Some(NodeId(1)), Revision(1)));

    swarm.control.context.raft.serving = false;
    assert_eq!(status(&swarm).state, "no leader", "an elected leader that does not serve yet leads nobody");

    swarm.control.context.raft = report(RaftState::Follower, 3);
    assert_eq!(status(&swarm).state, "no leader");
    swarm.control.context.raft.leader = Some(RaftId(2));
    let shown = status(&swarm);
    assert_eq!((shown.state.as_str(), shown.leader_name.as_str()), ("ready", "m2"));

    swarm.control.context.raft = report(RaftState::Joining, 0);
    assert_eq!(status(&swarm).state, "joining");

    // Until this node is in the store, its name comes from the context.
    let swarm = Harness::new();
    assert_eq!(status(&swarm).name, "m1");
}

fn full(level: DiskLevel) -> DiskSpace {
    DiskSpace { level, free_bytes: 77, needed_bytes: 99, dir: "/d/raft".to_owned(), ..DiskSpace::default() }
}

#[test]
fn status_warns_about_quorum_clocks_and_disks() {
    type Case = (fn(&mut Context), &'static str);
    let cases: [Case; 11] = [
        (|context| context.raft.reachable.truncate(1), "only 1 of 3 managers can be reached from here; 2 are needed"),
        (|context| context.raft.reachable.truncate(2), "2 of 3 managers can be reached from here: one more loss"),
        (|context| context.links[0].clock_offset_ms = 2001, "the clock of m2 is 2s ahead of this one"),
        (|context| context.links[0].clock_offset_ms = -180_000, "the clock of m2 is 3m behind this one"),
        (|context| context.links[1].sync_us = 250_000, "the disk of m3 takes 250 ms for a sync"),
        (|context| context.sync_us = 100_001, "the disk of this manager takes 100 ms for a sync"),
        (
            |context| context.links[1].disk_low = true,
            "the disk of m3 is almost full: it takes no changes while it leads",
        ),
        (
            |context| context.raft.disk = full(DiskLevel::Low),
            "the disk of this manager is almost full, 77 bytes are free at /d/raft: it takes no changes while it leads until \
             99 more bytes are free",
        ),
        (
            |context| context.raft.disk = full(DiskLevel::Full),
            "the disk of this manager is almost full, 77 bytes are free at /d/raft: it appends nothing to its log",
        ),
        (|context| context.links[0].clock_offset_ms = 2000, ""),
        (
            |context| {
                context.links[0].alive = false;
                context.links[0].clock_offset_ms = 9999;
            },
            "",
        ),
    ];
    for (change, expected) in cases {
        let mut swarm = Harness::ready();
        swarm.control.context.raft = report(RaftState::Leader, 3);
        swarm.control.context.links = vec![link(2), link(3)];
        change(&mut swarm.control.context);
        let warnings = status(&swarm).warnings;
        match expected {
            "" => assert!(warnings.is_empty(), "{warnings:?}"),
            _ => assert!(warnings.len() == 1 && warnings[0].starts_with(expected), "{expected}: {warnings:?}"),
        }
    }
}

#[test]
fn certificates_are_signed_at_the_time_that_most_managers_agree_on() {
    const DAY_MS: i64 = 86_400_000;
    let check = |offsets: &[i64], expected: i64| {
        let mut context = Harness::ready().control.context;
        let links = offsets.iter().zip(2..).map(|(offset, id)| LinkReport { clock_offset_ms: *offset, ..link(id) });
        // A link that has not been measured since it connected is ignored.
        let unmeasured = LinkReport { rtt_us: 0, clock_offset_ms: 50 * DAY_MS, ..link(9) };
        context.links = links.chain([unmeasured]).collect();
        assert_eq!(clock_skew_ms(&context), expected, "{offsets:?}");
    };
    check(&[], 0);
    // With two managers, neither clock has a majority.
    check(&[-2 * DAY_MS], 0);
    check(&[-2 * DAY_MS, -2 * DAY_MS - 5], -2 * DAY_MS);
    check(&[-2 * DAY_MS, 7], 0);
    check(&[DAY_MS, 2 * DAY_MS, 3 * DAY_MS], DAY_MS);
    check(&[100 * DAY_MS, 100 * DAY_MS], 100 * DAY_MS);
    check(&[60_000, 61_000], 0);
}

#[test]
fn members_show_what_the_leader_and_the_links_know() {
    let mut swarm = Harness::ready();
    swarm.control.context.raft = report(RaftState::Leader, 3);
    swarm.control.context.raft.reachable = vec![NodeId(1), NodeId(2)];
    swarm.control.context.links = vec![link(2), LinkReport { alive: false, ..link(3) }];
    let members = |swarm: &Harness| match swarm.ask(QueryKind::Members) {
        Ok(Answer::Members(members)) => members,
        other => panic!("{other:?}"),
    };
    let shown: Vec<_> = members(&swarm)
        .into_iter()
        .map(|member| (member.name, member.leader, member.reachable, member.matched, member.rtt_us))
        .collect();
    let matched = Some(Index(90));
    assert_eq!(
        shown,
        [
            ("m1".to_owned(), true, true, matched, Some(0)),
            ("m2".to_owned(), false, true, matched, Some(150)),
            ("m3".to_owned(), false, false, matched, None),
        ]
    );
    swarm.control.context.raft = report(RaftState::Follower, 3);
    assert!(members(&swarm).iter().all(|member| member.matched.is_none() && !member.leader));
}

#[test]
fn a_lost_majority_is_explained() {
    let swarm = Harness::ready();
    let told = |change: fn(&mut Context)| {
        let mut context = swarm.control.context.clone();
        context.raft = report(RaftState::Follower, 3);
        context.raft.reachable = vec![NodeId(1)];
        context.raft.last_leader = Some(RaftId(3));
        context.raft.leaderless_ms = 12_340;
        change(&mut context);
        swarm.view(|state| no_majority(state, &context))
    };
    let status = told(|_| ()).unwrap();
    assert_eq!((status.code, status.hopeless), (Code::Unavailable, true));
    assert_eq!(
        status.message,
        "the swarm has no leader: 1 of 3 managers can be reached from here, and 2 are needed; the last leader was m3 at \
         10.0.0.3:4242, 12s ago"
    );
    assert!(status.hint.starts_with("start m2 at 10.0.0.2:4242 and m3 at 10.0.0.3:4242 again"), "{}", status.hint);
    assert!(
        status.hint.contains("until then reads work with `--stale`; only if they are gone for good:"),
        "{}",
        status.hint
    );
    assert!(status.hint.ends_with("`skep recover --data-dir /var/lib/skep`"), "{}", status.hint);
    assert!(
        told(|context| context.raft.last_leader = None).unwrap().message.contains("no leader has been known for 12s")
    );
    // No error with a reachable majority or a known leader, or before this node has joined.
    assert_eq!(told(|context| context.raft.reachable.push(NodeId(2))), None);
    assert_eq!(told(|context| context.raft.leader = Some(RaftId(2))), None);
    assert_eq!(told(|context| context.raft.state = RaftState::Joining), None);
    assert_eq!(told(|context| context.raft.members.clear()), None);
}

#[test]
fn a_leader_reports_the_full_disk_that_blocks_its_majority() {
    let mut swarm = Harness::ready();
    let context = &mut swarm.control.context;
    context.raft = RaftReport { serving: false, ..report(RaftState::Leader, 3) };
    context.raft.reachable = vec![NodeId(1), NodeId(2)];
    context.links = vec![LinkReport { disk_low: true, ..link(2) }, LinkReport { alive: false, ..link(3) }];
    context.full_disks = [NodeId(2)].into();
    let told = |swarm: &Harness| swarm.view(|state| no_majority(state, &swarm.control.context));
    let status = told(&swarm).unwrap();
    assert!(status.message.contains("the disk of m2 at 10.0.0.2:4242 is full, and without it"), "{status:?}");
    assert!(status.hint.starts_with("free space there, or start m3 at 10.0.0.3:4242 again;"), "{status:?}");
    let Ok(Answer::Status(shown)) = swarm.ask(QueryKind::Status) else { panic!() };
    assert!(shown.warnings.contains(&status.message), "{shown:?}");
    // No error if the disk is only low, if the third manager is reachable, or if the leader already serves.
    let full = std::mem::take(&mut swarm.control.context.full_disks);
    assert_eq!(told(&swarm), None);
    swarm.control.context.full_disks = full;
    swarm.control.context.raft.reachable.push(NodeId(3));
    assert_eq!(told(&swarm), None);
    swarm.control.context.raft.reachable.pop();
    swarm.control.context.raft.serving = true;
    assert_eq!(told(&swarm), None);
}

#[test]
fn a_manager_rejected_by_a_newer_lineage_is_not_advised_to_recover() {
    let swarm = Harness::ready();
    let told = |notice: &str| {
        let mut context = swarm.control.context.clone();
        context.raft = report(RaftState::Follower, 3);
        context.raft.reachable = vec![NodeId(1)];
        context.notices = vec![notice.to_owned()];
        swarm.view(|state| no_majority(state, &context)).unwrap()
    };
    let status = told(&format!("{OUTLIVED}: why"));
    assert!(status.message.ends_with("turns this manager away: why"), "{status:?}");
    assert!(!status.hint.contains("skep recover") && status.hint.contains("move /var/lib/skep away"), "{status:?}");
    // Any other notice is shown too, but the hint still offers recovery, because the other managers may be lost.
    let status = told("manager m2 rejected this node: another version");
    assert!(status.message.ends_with("another version") && status.hint.contains("skep recover"), "{status:?}");
}

#[test]
fn http_serves_health_readiness_and_metrics() {
    let mut swarm = Harness::ready();
    let metrics = Metrics::default();
    let get = |swarm: &Harness, path: &str| http(path, &swarm.control.context, swarm.control.store(), &metrics);
    assert_eq!(get(&swarm, "/healthz"), (200, "text/plain; charset=utf-8", "ok\n".to_owned()));
    assert_eq!(get(&swarm, "/readyz?verbose").0, 200);
    assert_eq!(get(&swarm, "/").0, 404);

    swarm.create_config("web");
    swarm.control.context.links = vec![LinkReport { clock_offset_ms: -5, ..link(2) }];
    let (code, content_type, body) = get(&swarm, "/metrics");
    assert_eq!((code, content_type), (200, "text/plain; version=0.0.4; charset=utf-8"));
    let peer = NodeId(2);
    for line in [
        "# TYPE skep_raft_term gauge".to_owned(),
        "skep_raft_term 3".to_owned(),
        "skep_raft_commit_index 100".to_owned(),
        "skep_raft_applied_index 99".to_owned(),
        "skep_raft_is_leader 1".to_owned(),
        "skep_store_revision 2".to_owned(),
        "skep_store_objects{kind=\"config\"} 1".to_owned(),
        "skep_store_objects{kind=\"node\"} 3".to_owned(),
        format!("skep_peer_rtt_us{{peer=\"{peer}\"}} 150"),
        format!("skep_peer_rtt_seconds{{peer=\"{peer}\"}} 0.00015"),
        format!("skep_peer_clock_offset_seconds{{peer=\"{peer}\"}} -0.005"),
        format!("skep_peer_clock_offset_ms{{peer=\"{peer}\"}} -5"),
    ] {
        assert!(body.lines().any(|own| own == line), "{line} is missing in\n{body}");
    }

    swarm.control.context.raft = report(RaftState::Follower, 3);
    assert_eq!(
        get(&swarm, "/readyz"),
        (503, "text/plain; charset=utf-8", "no leader is known; an election should end soon\n".to_owned())
    );
    swarm.control.context.raft.reachable.clear();
    let (code, _, body) = get(&swarm, "/readyz");
    assert!(code == 503 && body.starts_with("the swarm has no leader: 1 of 3 managers"), "{body}");
    swarm.control.context.raft.leader = Some(RaftId(2));
    assert_eq!(get(&swarm, "/readyz").0, 200);
    swarm.control.context.raft.applied = Index(0);
    assert_eq!(get(&swarm, "/readyz").0, 503);
    swarm.control.context.raft = report(RaftState::Joining, 0);
    assert_eq!(get(&swarm, "/readyz").0, 503);
    assert_eq!(get(&swarm, "/healthz").0, 200);
}

#[test]
fn root_expiry_causes_a_warning_half_a_year_ahead() {
    const DAY_MS: u64 = 86_400_000;
    assert_eq!(root_warning(NOW_MS + 190 * DAY_MS, NOW_MS), None);
    assert!(root_warning(NOW_MS + 100 * DAY_MS, NOW_MS).unwrap().contains("`skep ca rotate`"));
}

#[test]
fn an_expired_certificate_causes_a_warning_with_advice_if_there_is_no_leader() {
    let certificate = |trouble: &str| CertificateReport {
        role: Role::Manager,
        expires_at: Timestamp(NOW_MS),
        renews_at: Timestamp(0),
        trouble: trouble.to_owned(),
    };
    let warnings = |trouble, has_leader, now_ms| certificate_warnings(&certificate(trouble), has_leader, now_ms);
    assert!(warnings("", false, NOW_MS).is_empty());
    let over = warnings("nobody answers", true, NOW_MS + 1);
    assert!(over.len() == 1 && over[0].contains("certificate expired at") && over[0].ends_with(": nobody answers"));
    let alone = warnings("", false, NOW_MS + 1);
    assert!(alone.len() == 2 && alone[1].contains("`skep recover`"), "{alone:?}");
    let refused = warnings("refused", false, NOW_MS);
    assert!(refused.len() == 1 && refused[0].contains("cannot renew its certificate"), "{refused:?}");
}

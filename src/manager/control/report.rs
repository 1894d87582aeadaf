//! A manager's status reports and warnings, about itself and the Raft group.

use super::{Context, refusal, rotate};
use skep_base::sys::time::{correction_ms, wall_ms};
use skep_base::types::api::{
    CertificateReport, DiskLevel, DiskSpace, MemberReport, RaftState, ReportedState, StatusReport,
};
use skep_base::types::duration::short_duration;
use skep_base::types::error::{Code, Status};
use skep_base::types::object::{IssuanceState, MembershipState, NodeState};
use skep_base::types::workload::wording::reports::is_outlived_notice;
use skep_base::types::{
    ClusterId, Index, Kind, Member, MemberRole, NodeId, Object, Revision, Selector, Term, Timestamp,
};
use skep_consensus::store::State;

/// The clock offset that causes a warning. Larger offsets make the times in logs and certificates confusing.
const CLOCK_WARNING_MS: u64 = 2000;
/// The median sync latency that causes a warning. A slower disk delays every write, and eventually heartbeats. For
/// comparison, etcd recommends 10 ms at the 99th percentile.
const SYNC_WARNING_US: u64 = 100_000;

pub(super) fn status(state: &State, context: &Context) -> StatusReport {
    let raft = &context.raft;
    let leader = context.leader();
    let voters = voters(context).count();
    let joined = !context.joining();
    let known = if raft.state == RaftState::Leader { raft.serving } else { leader.is_some() };
    let reported = if !joined {
        ReportedState::Joining
    } else if raft.disk.is_log_lost() {
        ReportedState::LogLost
    } else if known {
        ReportedState::Ready
    } else {
        ReportedState::NoLeader
    };
    StatusReport {
        node_id: context.node_id,
        name: name(state, context, context.node_id),
        cluster_id: context.cluster_id,
        state: reported.name().to_owned(),
        role: raft.state,
        leader,
        leader_name: leader.map(|leader| name(state, context, leader)).unwrap_or_default(),
        term: raft.term,
        commit: raft.commit,
        applied: raft.applied,
        revision: state.revision(),
        voters: count(voters),
        reachable: count(reachable(context)),
        tolerates: count(voters.saturating_sub(1) / 2),
        leaderless_ms: raft.leaderless_ms,
        version: context.version.clone(),
        warnings: warnings(state, context),
        links: context.links.clone(),
        manager: None,
        certificate: context.certificate.clone(),
    }
}

/// The status of a node that is not a member yet. `waiting_for` describes its current step, such as "asking
/// 10.0.0.7:4242 for a certificate".
pub fn joining_status(node_id: NodeId, cluster_id: ClusterId, name: &str, waiting_for: &str) -> StatusReport {
    StatusReport {
        node_id,
        name: name.to_owned(),
        cluster_id,
        state: ReportedState::Joining.name().to_owned(),
        role: RaftState::Joining,
        leader: None,
        leader_name: String::new(),
        term: Term(0),
        commit: Index(0),
        applied: Index(0),
        revision: Revision(0),
        voters: 0,
        reachable: 0,
        tolerates: 0,
        leaderless_ms: 0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        warnings: vec![format!("not a member yet: {waiting_for}")],
        links: Vec::new(),
        manager: None,
        certificate: None,
    }
}

/// The status of a manager whose keys are locked.
pub fn locked_status(node_id: NodeId, cluster_id: ClusterId, name: &str) -> StatusReport {
    let warning = "its keys are locked: give the unlock key with `skep unlock`";
    StatusReport {
        state: ReportedState::Locked.name().to_owned(),
        warnings: vec![warning.to_owned()],
        ..joining_status(node_id, cluster_id, name, "")
    }
}

pub(super) fn members(state: &State, context: &Context) -> Vec<MemberReport> {
    let raft = &context.raft;
    let report = |member: &Member| {
        let progress = raft.progress.iter().find(|progress| progress.raft_id == member.raft_id);
        let link = context.links.iter().find(|link| link.node_id == member.node_id);
        let own = member.node_id == context.node_id;
        MemberReport {
            node_id: member.node_id,
            raft_id: member.raft_id,
            name: name(state, context, member.node_id),
            addr: member.addr.clone(),
            role: member.role,
            leader: raft.leader == Some(member.raft_id),
            reachable: own || raft.reachable.contains(&member.node_id),
            matched: progress.map(|progress| progress.matched),
            rtt_us: if own {
                Some(0)
            } else {
                link.filter(|link| link.alive && link.rtt_us > 0).map(|link| link.rtt_us)
            },
        }
    };
    raft.members.iter().map(report).collect()
}

/// The error for callers while no leader is known and no majority is reachable. Returns `None` if a majority is
/// reachable, because a leader will then be elected soon.
///
/// The message counts the total, reachable and required managers. It also names the last leader, and includes any
/// notices that may explain the outage.
///
/// Also returns an error on an elected leader that cannot serve because its majority needs a manager with a full disk.
pub fn no_majority(state: &State, context: &Context) -> Option<Status> {
    let raft = &context.raft;
    if raft.state == RaftState::Leader && !raft.serving {
        return blocked_by_full_disk(state, context);
    }
    let all = voters(context).count();
    let reachable = reachable(context);
    let majority = all / 2 + 1;
    if context.joining() || raft.leader.is_some() || all == 0 || reachable >= majority {
        return None;
    }
    let age = short_duration(raft.leaderless_ms);
    let last = match raft.last_leader.and_then(|id| raft.members.iter().find(|member| member.raft_id == id)) {
        Some(member) => {
            format!("the last leader was {} at {}, {age} ago", name(state, context, member.node_id), member.addr)
        }
        None => format!("no leader has been known for {age}"),
    };
    let lost = absent_voters(state, context);
    let mut message = format!(
        "the swarm has no leader: {reachable} of {all} managers can be reached from here, and {majority} are needed; {last}"
    );
    for notice in &context.notices {
        message.push_str("; ");
        message.push_str(notice);
    }
    let dir = &context.data_dir;
    let hint = if context.notices.iter().any(|notice| is_outlived_notice(notice)) {
        format!(
            "to use the swarm that rejects this manager: stop this manager and its tasks (`skep shim --stop \
             --data-dir {dir}`), move {dir} away (keep it: it holds the node's volumes) and join with `skep run \
             --join HOST:PORT --token-file FILE`; otherwise stop that swarm's managers and restart those of this \
             one; until then reads work with `--stale`"
        )
    } else {
        format!(
            "start {lost} again, each with its own data directory (a locked manager waits for `skep unlock`), or \
             check the network between them; if they have new addresses, name one with `skep install --peer HOST:PORT` \
             (without systemd: restart skep with that flag); until then reads work with `--stale`; only if they are gone for good: \
             stop this manager and make it a swarm of its own with `skep recover --data-dir {dir}`"
        )
    };
    Some(Status { hopeless: true, ..Status::new(Code::Unavailable, message).with_hint(hint) })
}

/// Names the voters that this manager cannot reach, with their addresses. The text is empty if it reaches all.
pub fn absent_voters(state: &State, context: &Context) -> String {
    list_voters(state, context, |member| !is_reachable(context, member))
}

fn blocked_by_full_disk(state: &State, context: &Context) -> Option<Status> {
    let is_short = |member: &Member| context.full_disks.contains(&member.node_id);
    let with_room = voters(context).filter(|member| is_reachable(context, member) && !is_short(member)).count();
    let short = list_voters(state, context, |member| is_reachable(context, member) && is_short(member));
    if with_room > voters(context).count() / 2 || short.is_empty() {
        return None;
    }
    let lost = absent_voters(state, context);
    let message = format!(
        "this manager was elected but cannot lead: the disk of {short} is full, and without it there is no majority"
    );
    let start = if lost.is_empty() { String::new() } else { format!(", or start {lost} again") };
    let hint = format!("free space there{start}; until then reads work with `--stale`");
    Some(Status::new(Code::Unavailable, message).with_hint(hint))
}

/// Lists the names and addresses of the voters that `which` selects, for a message.
fn list_voters(state: &State, context: &Context, which: impl Fn(&Member) -> bool) -> String {
    let place = |member: &Member| format!("{} at {}", name(state, context, member.node_id), member.addr);
    voters(context).filter(|member| which(member)).map(place).collect::<Vec<_>>().join(" and ")
}

fn warnings(state: &State, context: &Context) -> Vec<String> {
    let mut warnings = context.raft.alarms.clone();
    warnings.extend(crate::backup::standby::notice(state).map(str::to_owned));
    warnings.extend_from_slice(&context.notices);
    if context.joining() {
        warnings.push("a member without a log yet: waiting for the leader to send it".to_owned());
    }
    let voters = voters(context).count();
    let reachable = reachable(context);
    let majority = voters / 2 + 1;
    warnings.extend(even_managers(voters));
    if context.raft.state == RaftState::Leader {
        warnings.extend(no_majority(state, context).map(|status| status.message));
    }
    if voters > 0 && reachable < majority {
        warnings.push(format!("only {reachable} of {voters} managers can be reached from here; {majority} are needed"));
    } else if reachable < voters && reachable == majority {
        warnings
            .push(format!("{reachable} of {voters} managers can be reached from here: one more loss stops the swarm"));
    }
    let unset_clock = unset_clock_warning(correction_ms(), wall_ms());
    let compares_clocks = unset_clock.is_none();
    warnings.extend(unset_clock);
    for link in context.links.iter().filter(|link| link.alive) {
        let name = name(state, context, link.node_id);
        if compares_clocks {
            warnings.extend(clock_words(&name, link.clock_offset_ms));
        }
        warnings.extend(sync_warning(&name, link.sync_us));
        if link.disk_low {
            // A peer that lost its log reports a full disk in its pings, so the warning names both causes.
            let is_full = context.full_disks.contains(&link.node_id);
            let or_lost = if is_full { " (or its log was removed: see `skep status` there)" } else { "" };
            warnings.push(format!("the disk of {name} is almost full: it takes no changes while it leads{or_lost}"));
        }
    }
    warnings.extend(sync_warning("this manager", context.sync_us));
    warnings.extend(disk_warning(&context.raft.disk));
    warnings.extend(waiting_warnings(state));
    warnings.extend(rotate::warning(state, context));
    warnings
}

/// Warns about an even number of managers, which tolerates no more failures than the odd number below it.
pub fn even_managers(managers: usize) -> Option<String> {
    match managers {
        2 => Some("2 managers tolerate no failure: losing either stops the swarm, so two are less available than one; add a third".to_owned()),
        0 => None,
        even if even.is_multiple_of(2) => {
            let fewer = even - 1;
            Some(format!("{even} managers tolerate no more failures than {fewer}: add or remove one"))
        }
        _ => None,
    }
}

/// Warns about nodes that await approval or a certificate, or that report a problem.
fn waiting_warnings(state: &State) -> Vec<String> {
    let mut warnings = Vec::new();
    let pending = state.find(Kind::Node, &[Selector::Membership(MembershipState::Pending)]);
    if let Some(first) = pending.first() {
        let count = pending.len();
        let id = first.object.id();
        warnings.push(format!("{count} node(s) wait for approval, such as {id}: `skep node approve {id}`"));
    }
    let waits = |stored: &&std::sync::Arc<skep_consensus::store::Stored>| match &stored.object {
        Object::Node(node) => {
            matches!(node.certificate.state, IssuanceState::Pending | IssuanceState::Renew)
                && !node.certificate.error.is_empty()
        }
        _ => false,
    };
    warnings.extend(state.iter(Kind::Node).find_map(|stored| match &stored.object {
        // A ready node has a status message only if something is wrong.
        Object::Node(node) if node.status.state == NodeState::Ready && !node.status.message.is_empty() => {
            let name = &node.description.hostname;
            let id = node.id;
            Some(format!("node {id} ({name}): {}", node.status.message))
        }
        _ => None,
    }));
    let mut unsigned = state.iter(Kind::Node).filter(waits);
    if let Some(Object::Node(first)) = unsigned.next().map(|stored| &stored.object) {
        let count = 1 + unsigned.count();
        let why = &first.certificate.error;
        warnings.push(format!("{count} node(s) wait for a certificate, such as {}: {why}", first.id));
    }
    warnings
}

/// Warns if skep counts the time by itself, because the machine's clock is `correction_ms` behind its saved data.
///
/// Other machines report the time that they count too, so a comparison would say nothing about their clocks.
pub fn unset_clock_warning(correction_ms: u64, now_ms: u64) -> Option<String> {
    (correction_ms > CLOCK_WARNING_MS).then(|| {
        let [shown, counted] = [now_ms.saturating_sub(correction_ms), now_ms].map(|ms| Timestamp(ms).to_string());
        format!("this machine's clock says {shown:.10}, so skep counts on from {counted:.10}: set the clock with NTP")
    })
}

/// Warns if another machine's clock differs too much from ours. `offset` is how far ahead it is, in milliseconds.
pub fn clock_words(name: &str, offset: i64) -> Option<String> {
    (offset.unsigned_abs() > CLOCK_WARNING_MS).then(|| {
        let direction = if offset > 0 { "ahead of" } else { "behind" };
        format!(
            "the clock of {name} is {} {direction} this one: synchronize both with NTP",
            short_duration(offset.unsigned_abs())
        )
    })
}

/// The correction to add to this machine's clock when signing certificates, in milliseconds.
///
/// It is zero unless the median of the managers' clocks differs from ours by more than an hour. Without the correction,
/// a leader whose clock is months behind would sign certificates that have expired.
pub fn clock_skew_ms(context: &Context) -> i64 {
    const HOUR_MS: i64 = 3_600_000;
    let measured = context.links.iter().filter(|link| link.alive && link.rtt_us > 0).map(|link| link.clock_offset_ms);
    let mut offsets: Vec<i64> = measured.chain([0]).collect();
    offsets.sort_unstable();
    // An even count has two medians. Choose the value between them that is closest to our own clock.
    let offset = 0.clamp(offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2]);
    if offset.unsigned_abs() > HOUR_MS as u64 { offset } else { 0 }
}

/// Warns about a certificate that has expired, or whose renewal is failing.
pub fn certificate_warning(certificate: Option<&CertificateReport>, now_ms: u64) -> Option<String> {
    let CertificateReport { expires_at, trouble, .. } = certificate?;
    let why = if trouble.is_empty() { String::new() } else { format!(": {trouble}") };
    if now_ms > expires_at.0 {
        return Some(format!("this node's certificate expired at {expires_at}, and it has no new one yet{why}"));
    }
    (!trouble.is_empty()).then(|| format!("this node cannot renew its certificate, which expires at {expires_at}{why}"))
}

/// Like [`certificate_warning`], for a manager. Adds advice if the certificate has expired and no leader can renew it.
pub fn certificate_warnings(certificate: &CertificateReport, has_leader: bool, now_ms: u64) -> Vec<String> {
    let mut warnings: Vec<String> = certificate_warning(Some(certificate), now_ms).into_iter().collect();
    if !has_leader && now_ms > certificate.expires_at.0 {
        warnings.push(
            "renewal needs a leader: start the other managers, and all renew by themselves; only if their \
             certificates expired longer ago than the grace period (a year by default): stop them, and run `skep \
             recover` on one"
                .to_owned(),
        );
    }
    warnings
}

/// Warns if the root expires within half a year. All node certificates expire with the root, and cannot be renewed
/// then.
pub fn root_warning(end_ms: u64, now_ms: u64) -> Option<String> {
    const HALF_A_YEAR_MS: u64 = 182 * 86_400_000;
    (now_ms.saturating_add(HALF_A_YEAR_MS) > end_ms).then(|| {
        let end = Timestamp(end_ms);
        format!(
            "the root certificate expires at {end}, and all node certificates with it: replace it before then \
             with `skep ca rotate`"
        )
    })
}

fn sync_warning(name: &str, sync_us: u64) -> Option<String> {
    (sync_us > SYNC_WARNING_US)
        .then(|| format!("the disk of {name} takes {} ms for a sync, and every write waits for it", sync_us / 1000))
}

fn disk_warning(disk: &DiskSpace) -> Option<String> {
    if let Some((message, hint)) = disk.log_loss() {
        return Some(format!("{message}; {hint}"));
    }
    let DiskSpace { level, free_bytes, needed_bytes, dir, .. } = disk;
    let consequence = match level {
        DiskLevel::Ok => return None,
        DiskLevel::Low => "it takes no changes while it leads",
        DiskLevel::Full => "it appends nothing to its log",
    };
    Some(format!(
        "the disk of this manager is almost full, {free_bytes} bytes are free at {dir}: {consequence} until \
         {needed_bytes} more bytes are free"
    ))
}

pub(super) fn name(state: &State, context: &Context, node_id: NodeId) -> String {
    let known = state.get(Kind::Node, node_id.into()).is_some();
    if node_id == context.node_id && !known {
        return context.hostname.clone();
    }
    refusal::name(state, Kind::Node, node_id.into())
}

fn voters(context: &Context) -> impl Iterator<Item = &Member> {
    context.raft.members.iter().filter(|member| member.role == MemberRole::Voter)
}

fn is_reachable(context: &Context, member: &Member) -> bool {
    member.node_id == context.node_id || context.raft.reachable.contains(&member.node_id)
}

fn reachable(context: &Context) -> usize {
    voters(context).filter(|member| is_reachable(context, member)).count()
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

//! The checks of the managers as a Raft group.

use super::{Found, damage, fail, manager, ok, recent_events, status, warn};
use crate::doctor::facts::Facts;
use skep_base::types::MemberRole;
use skep_base::types::api::MemberReport;
use skep_base::types::finding::{Cause, SiteState};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::wording::reports::is_outlived_notice;

pub(super) fn voters(facts: &Facts) -> Vec<Found> {
    let Some(status) = status(facts) else { return Vec::new() };
    let voters = status.voters;
    let tolerates = status.tolerates;
    let add = match facts.dir.is_installed {
        true => "add one: `skep node add --role manager USER@HOST`",
        false => {
            "add one: `skep token show --role manager` here, then `skep run --join HOST:PORT --token-file FILE` there"
        }
    };
    match voters {
        0 => Vec::new(),
        1 if is_swarm_saved(facts) => ok("one manager; if its disk is lost, the backups bring the swarm back"),
        1 => warn("one manager: losing its disk loses the swarm", format!("run `skep backup enable`, or {add}")),
        2 => warn(
            "2 managers tolerate no failure: losing either stops the swarm, so two are less available than one",
            add,
        ),
        _ if voters.is_multiple_of(2) => {
            warn(format!("{voters} managers tolerate no more failures than {}", voters - 1), "add one or remove one")
        }
        // The check `quorum` says what the loss of a manager means.
        _ if status.reachable < voters => Vec::new(),
        // The finding is shown with the alerts.
        _ if facts.alerts.iter().flat_map(|it| &it.findings).any(|it| it.cause == Cause::ManagerBehind) => Vec::new(),
        _ => ok(format!("{voters} managers vote, and the swarm tolerates the loss of {tolerates}")),
    }
}

fn is_swarm_saved(facts: &Facts) -> bool {
    let enabled = facts.backups.status.iter().filter(|status| status.settings.is_some());
    enabled.flat_map(|status| &status.parts).any(|part| part.part == Part::swarm() && part.last_good().is_some())
}

fn gone(facts: &Facts) -> Vec<&MemberReport> {
    let members = manager(facts).map_or(&[][..], |manager| &manager.members);
    members.iter().filter(|member| !member.reachable && member.role == MemberRole::Voter).collect()
}

pub(super) fn quorum(facts: &Facts) -> Vec<Found> {
    let Some(status) = status(facts).filter(|status| status.voters > 0) else { return Vec::new() };
    let voters = status.voters;
    let reachable = status.reachable;
    let majority = voters / 2 + 1;
    let gone: Vec<String> = gone(facts).iter().map(|member| format!("{} ({})", member.name, member.addr)).collect();
    let gone = gone.join(" and ");
    let said = format!("{reachable} of {voters} voters can be reached from here, and {majority} are needed");
    if reachable < majority {
        let hint = if status.warnings.iter().any(|warning| is_outlived_notice(warning)) {
            // Do not suggest `skep recover`: it would create yet another swarm.
            format!(
                "another swarm rejects this manager (see warnings above): to use that swarm, stop this manager and \
                 its tasks (`skep shim --stop --data-dir {0}`), move {0} away (keep it: it holds the node's volumes) \
                 and join with `skep run --join HOST:PORT --token-file FILE`; otherwise stop that swarm's managers \
                 and restart those of this one",
                facts.dir.path.display()
            )
        } else {
            format!(
                "start {gone} again, each on its own machine (`systemctl start skep`, or `skep run --data-dir DIR`), \
                 and check the network between them; if they have new addresses, name one with `skep install --peer \
                 HOST:PORT` (without systemd: restart skep with that flag); only if {} of them are gone for good: stop this manager and \
                 make it a new one-manager swarm with `skep recover --data-dir {}`",
                voters - majority + 1,
                facts.dir.path.display()
            )
        };
        let mut found = fail(format!("{said}: without {gone} nothing can be written"), hint.clone());
        if let Some(sites) = sites_that_are_down(facts) {
            let text = format!("not served, and after a boot no task starts without a majority: {sites}");
            found.extend(fail(text, hint));
        }
        return found;
    }
    if reachable == majority && reachable < voters {
        return warn(format!("{said}: one more loss stops the swarm"), format!("bring {gone} back"));
    }
    ok(said)
}

/// Lists the sites that this manager knows to be down, if there are any.
fn sites_that_are_down(facts: &Facts) -> Option<String> {
    let sites = facts.alerts.iter().flat_map(|judgement| &judgement.sites);
    let down: Vec<&str> =
        sites.filter(|site| site.state == SiteState::Down).map(|site| site.address.as_str()).collect();
    match down.len() {
        0 => None,
        1..=NAMED_SITES => Some(down.join(", ")),
        count => Some(format!("{} and {} more", down[..NAMED_SITES].join(", "), count - NAMED_SITES)),
    }
}

const NAMED_SITES: usize = 10;

pub(super) fn members(facts: &Facts) -> Vec<Found> {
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

pub(super) fn lag(facts: &Facts) -> Vec<Found> {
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

pub(super) fn clock(facts: &Facts) -> Vec<Found> {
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

pub(super) fn elections(facts: &Facts) -> Vec<Found> {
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

pub(super) fn alarm(facts: &Facts) -> Vec<Found> {
    let Some(manager) = manager(facts) else { return Vec::new() };
    let alarms = &manager.diagnosis.raft.alarms;
    if alarms.is_empty() {
        return ok("the replicas agreed when they were last compared");
    }
    let hint = "save `skep debug bundle FILE` on every manager; then move away the data directory of the manager \
         that differs (keep it: it holds the node's volumes), and join it again with a token";
    alarms.iter().flat_map(|alarm| damage(alarm, hint)).collect()
}

/// Warn above this clock offset, which makes the times in logs and certificates confusing.
const CLOCK_WARNING_MS: u64 = 2000;
/// Warn if a member is more than this many log entries behind.
const LAG_ENTRIES: u64 = 10_000;
/// Warn above this many elections in an hour, which is more than restarts explain.
const ELECTIONS: usize = 5;

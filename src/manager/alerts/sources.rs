//! The verdicts on nodes, disks, stacks, backups and certificates. None of them reads the tasks.

use std::collections::{BTreeMap, BTreeSet};

use super::round::{Failure, Round, Verdict, draft, list};
use super::services::{Effects, is_switched_off, stack_of};
use crate::base::types::alert::{Alert, AlertKind, Subject};
use crate::base::types::object::{Availability, Node, NodeState};
use crate::base::types::workload::backup::status::{PartStatus, Problem, ProblemKind};
use crate::base::types::workload::backup::{self as backups, repository::Part};
use crate::base::types::workload::disk::DiskReport;
use crate::base::types::workload::https::status::{Cause, Severity};
use crate::base::types::workload::revision::{DeployOutcome, StackHistory, StackLease};
use crate::base::types::{Kind, ObjectId, Role};
use crate::consensus::store::State;
use crate::manager::control::workload::lost;
use crate::manager::https::judge::{self as https, HostCertificate};
use crate::manager::{backup, records, volumes};

pub(super) fn judge<'a>(round: &mut Round<'a>, effects: &Effects<'a>) {
    let state = round.state;
    let disks = BTreeMap::from_iter(records::list::<DiskReport>(state).map(|report| (report.node, report)));
    for node in state.nodes() {
        judge_node(round, node, effects.held_up.get(&node.id));
        judge_disk(round, node, disks.get(&node.id));
    }
    records::list::<StackHistory>(state).for_each(|history| judge_stack(round, &history, effects));
    let (has_backups, hosts) = (backup::settings(state).is_some(), https::certificates(state, round.clock.wall_ms()));
    if has_backups {
        judge_backups(round, effects);
    }
    hosts.iter().for_each(|host| judge_certificate(round, host));
    // Copies and certificates grow old without an event.
    if has_backups || !hosts.is_empty() {
        round.has_come(round.clock.now_ms() + (AGING_FACTOR * round.after_ms).min(LONGEST_AGING_MS));
    }
}

fn judge_node<'a>(round: &mut Round<'a>, node: &'a Node, held_up: Option<&BTreeMap<&'a str, ObjectId>>) {
    let (key, changed_ms) = (format!("node/{}", node.id), round.clock.node_updated_ms(node));
    if node.takes_traffic() {
        round.verdicts.insert(key, Verdict::Well(changed_ms));
        return;
    }
    // A drained worker is out of service. A manager still counts for the majority.
    if node.spec.availability == Availability::Drain && node.role == Role::Worker && held_up.is_none() {
        return;
    }
    let since_ms = round.since(key.clone(), changed_ms);
    let verdict = match round.has_lasted(since_ms) {
        true => {
            Verdict::Failing(Box::new(lost_node(round.state, node, held_up.cloned().unwrap_or_default(), since_ms)))
        }
        false => Verdict::Unclear,
    };
    round.verdicts.insert(key, verdict);
}

fn lost_node<'a>(state: &'a State, node: &Node, held_up: BTreeMap<&'a str, ObjectId>, since_ms: u64) -> Failure<'a> {
    let (name, id, is_manager) = (&node.description.hostname, node.id, node.role == Role::Manager);
    let what = match (node.description.is_shutting_down(), node.status.state) {
        (true, NodeState::Down) => "was shut down, and has not come back",
        (true, _) => "has not finished its shutdown",
        (false, _) => "is down",
    };
    let mut summary = format!("{} {name} {what}", if is_manager { "manager" } else { "node" });
    if !held_up.is_empty() {
        summary += &format!("; it holds up {}", list(&Vec::from_iter(held_up.keys().copied())));
    }
    let subject = Subject { node: Some(name.clone()), ..Subject::default() };
    let complete = move |alert: &mut Alert, _| {
        let mut steps = vec!["start the machine, or run `skep doctor` on it".to_owned()];
        let pinned = held_up.values().filter_map(|task| state.task(*task));
        let pinned = pinned.filter_map(|task| Some((task, volumes::claims(state, task).into_iter().next()?)));
        for (task, claim) in pinned.take(NAMED_VOLUMES) {
            let no_copy = || format!("volume {} is on that node, and has no backup", claim.name);
            let step = lost::remedy(state, task).map_or_else(no_copy, |remedy| remedy.dated());
            if !steps.contains(&step) {
                steps.push(step);
            }
        }
        let reference = lost::reference(state, id).unwrap_or_default();
        steps.push(match is_manager {
            true => format!("`skep node rm --force {reference}` removes a manager that is gone for good"),
            false => format!("`skep node rm {reference}` removes a node that is gone for good"),
        });
        alert.hint = steps.join("; ");
    };
    let draft = draft(AlertKind::NodeDown, subject, summary, String::new());
    Failure { since_ms, draft, complete: Some(Box::new(complete)) }
}

fn judge_disk(round: &mut Round<'_>, node: &Node, report: Option<&DiskReport>) {
    let (key, name) = (format!("disk/{}", node.id), &node.description.hostname);
    let changed_ms = round.clock.node_updated_ms(node);
    let verdict = match report {
        _ if !node.takes_traffic() => Verdict::Unclear,
        None => Verdict::Well(changed_ms),
        Some(report) => {
            let subject = Subject { node: Some(name.clone()), ..Subject::default() };
            let alert = draft(AlertKind::DiskFull, subject, report.summary(name), report.hint());
            let stored_ms = records::meta(round.state, report).map_or(u64::MAX, |meta| meta.created_at.0);
            round.failing(&key, stored_ms.max(changed_ms), Alert { detail: report.detail(), ..alert })
        }
    };
    round.verdicts.insert(key, verdict);
}

fn judge_stack(round: &mut Round<'_>, history: &StackHistory, effects: &Effects<'_>) {
    let (state, stack, key) = (round.state, history.stack.as_str(), format!("stack/{}", history.stack));
    let Some(failed) = history.rolled_back_at else {
        round.verdicts.insert(key, Verdict::Well(0));
        return;
    };
    if state.services().filter(|service| stack_of(service) == Some(stack)).all(is_switched_off) {
        return;
    }
    let summary = format!("the deploy of stack {stack} has failed, and was rolled back");
    let hint = format!(
        "`skep stack history {stack}` shows what it changed, and `skep stack ps {stack}` the tasks that failed; the next \
         `skep up` that succeeds ends this alert, also one that changes nothing"
    );
    let subject = Subject { stack: Some(stack.to_owned()), ..Subject::default() };
    let verdict = round.failing(&key, failed.0, draft(AlertKind::UpdateFailed, subject, summary, hint));
    // A service that the rollback has not repaired gets the alert.
    let revision = history.revisions.iter().rfind(|revision| revision.outcome == DeployOutcome::Failed);
    let is_explained =
        revision.iter().flat_map(|it| &it.changes).any(|it| effects.troubled.contains(it.service.as_str()));
    let is_deployed = records::get::<StackLease>(state, stack).is_some();
    round.verdicts.insert(key, if is_explained || is_deployed { Verdict::Unclear } else { verdict });
}

fn judge_backups(round: &mut Round<'_>, effects: &Effects<'_>) {
    let (state, status) = (round.state, backup::judge::status(round.state, round.clock.wall_ms()));
    // An overdue copy may be under way, or wait for another on its node. A job that hangs must not hide it.
    let recent_job = |part: &PartStatus| {
        let running = part.state.as_ref()?.running.as_ref()?;
        (running.began.0.abs_diff(status.now.0) < EXCUSED_JOB_MS).then_some(running.node)
    };
    let busy_nodes = BTreeSet::from_iter(status.parts.iter().filter_map(recent_job));
    let mut of_repository = Verdict::Well(0);
    for part in status.parts.iter().filter(|part| part.gap.is_none() || !part.problems.is_empty()) {
        let (key, node) = (format!("backup/{}", part.part), part.node.and_then(|id| state.node(id)));
        let is_running = recent_job(part).is_some();
        // A dump needs a task. The service has the alert, or was meant to stop.
        let lacks_task = || {
            let is_off = |name: &str| {
                state
                    .by_name(Kind::Service, name)
                    .and_then(|it| state.service(it.object.id()))
                    .is_some_and(is_switched_off)
            };
            let has_no_dump = part
                .problems
                .iter()
                .any(|it| (it.kind, it.cause) == (ProblemKind::Blocked, Some(backups::Cause::DumpFailed)));
            has_no_dump && part.services.iter().any(|name| effects.troubled.contains(name.as_str()) || is_off(name))
        };
        let is_lasting = |problem: &&Problem| match problem.kind {
            ProblemKind::Overdue => !is_running && !part.node.is_some_and(|node| busy_nodes.contains(&node)),
            // The restore that has emptied the volume may still be loading the dump.
            ProblemKind::AwaitsLoad => volumes::find(state, &part.name).is_none_or(|claim| claim.hold.is_none()),
            _ => !problem.cause.is_some_and(is_passing),
        };
        let problem = part.problems.iter().find(is_lasting);
        let problem = problem.filter(|_| node.is_none_or(Node::takes_traffic) && !lacks_task());
        let stored_ms = stored_failure_ms(part).max(node.map_or(0, |node| round.clock.node_updated_ms(node)));
        let verdict = match problem {
            None if part.problems.is_empty() => Verdict::Well(0),
            None => Verdict::Unclear,
            Some(problem) if problem.cause.is_some_and(is_of_repository) => {
                if matches!(of_repository, Verdict::Well(_)) {
                    let summary = "backups fail, because the repository cannot be used".to_owned();
                    let alert = draft(AlertKind::Backup, Subject::default(), summary, backup_hint(problem, None));
                    of_repository =
                        round.failing(REPOSITORY_KEY, stored_ms, Alert { detail: problem.text.clone(), ..alert });
                }
                Verdict::Unclear
            }
            Some(problem) => round.failing(&key, stored_ms, failed_backup(state, part, problem)),
        };
        round.verdicts.insert(key, verdict);
    }
    // A retry that was interrupted, or whose node is lost, has not shown that the repository works.
    let has_no_outcome = status.saved().all(|part| !part.problems.is_empty())
        || status.saved().flat_map(|part| &part.problems).any(|it| it.cause.is_some_and(is_of_repository));
    let is_doubtful = has_no_outcome && matches!(of_repository, Verdict::Well(_));
    round.verdicts.insert(REPOSITORY_KEY.to_owned(), if is_doubtful { Verdict::Unclear } else { of_repository });
}

/// The end of the last attempt, which is no earlier than the beginning of the failure.
fn stored_failure_ms(part: &PartStatus) -> u64 {
    let attempts = part.state.iter().flat_map(|it| [&it.last_save, &it.last_check]).flatten();
    attempts.map(|attempt| attempt.ended.0).max().unwrap_or(0)
}

/// The leader tries again soon. If that does not help, the copy becomes overdue.
const fn is_passing(cause: backups::Cause) -> bool {
    use backups::Cause::{AwaitsLoad, Busy, Held, Interrupted, NodeDown};
    matches!(cause, Busy | Interrupted | NodeDown | Held | AwaitsLoad)
}

/// All parts fail for it, and share one alert.
const fn is_of_repository(cause: backups::Cause) -> bool {
    matches!(cause, backups::Cause::Unreachable | backups::Cause::WrongKey)
}

fn failed_backup(state: &State, part: &PartStatus, problem: &Problem) -> Alert {
    let (is_swarm, name) = (part.part == Part::swarm(), part.name.as_str());
    let what = if is_swarm { "the swarm".to_owned() } else { format!("volume {name}") };
    let summary = match problem.kind {
        ProblemKind::AwaitsLoad => format!("{what} was emptied for a dump that has not been loaded"),
        ProblemKind::Blocked => format!("the backup of {what} cannot begin"),
        ProblemKind::Overdue => format!("the backup of {what} is overdue"),
        ProblemKind::CheckFailed => format!("the check of the backups of {what} has failed"),
        ProblemKind::RetentionFailed => format!("old backups of {what} are not removed"),
        ProblemKind::Unsaved => format!("{what} is not backed up"),
        ProblemKind::Failed | ProblemKind::Other => format!("the backup of {what} has failed"),
    };
    let subject = Subject {
        volume: (!is_swarm).then(|| name.to_owned()),
        node: Some(part.hostname.clone()).filter(|it| !it.is_empty()),
        stack: volumes::find(state, name).and_then(|claim| claim.stack).filter(|it| !is_swarm && !it.is_empty()),
        ..Subject::default()
    };
    let alert = draft(AlertKind::Backup, subject, summary, backup_hint(problem, Some(name)));
    Alert { detail: problem.text.clone(), ..alert }
}

/// Without a name, it is about all parts.
fn backup_hint(problem: &Problem, name: Option<&str>) -> String {
    let again = match (problem.kind, name) {
        (ProblemKind::AwaitsLoad | ProblemKind::Unsaved, _) => return problem.hint.clone().unwrap_or_default(),
        (ProblemKind::CheckFailed, Some(name)) => format!("`skep backup check {name}`"),
        (ProblemKind::CheckFailed, None) => "`skep backup check`".to_owned(),
        (_, Some(name)) => format!("`skep backup now {name}`"),
        (_, None) => "`skep backup now`".to_owned(),
    };
    // The problem's own hint continues its text, which only the detail has.
    let advice = problem.cause.and_then(in_own_words).map(|cause| match &problem.hint {
        Some(hint) => format!("{cause}: {hint}; "),
        None => format!("{cause}; "),
    });
    format!("{}`skep backup ls` says more, and {again} tries again", advice.unwrap_or_default())
}

const fn in_own_words(cause: backups::Cause) -> Option<&'static str> {
    use backups::Cause::*;
    Some(match cause {
        NoRestic => "restic is missing or too old",
        Unreachable => "the repository does not answer, or refuses the credentials",
        NoRepository => "the repository is missing",
        WrongKey => "the key does not open the repository",
        Locked => "the repository is locked",
        TimedOut => "it takes too long",
        OutOfMemory => "restic runs out of memory",
        DiskFull => "a disk is full",
        Incomplete => "some files or a file system inside it cannot be saved",
        Vanished => "the volume is gone or empty",
        PauseTooLong => "its tasks would be paused for too long",
        Writer => "a task that writes to it cannot be paused",
        DumpFailed => "the dump command fails",
        Damaged => "the repository is damaged",
        Busy | Interrupted | NodeDown | Held | AwaitsLoad | Other => return None,
    })
}

fn judge_certificate(
    round: &mut Round<'_>,
    HostCertificate { host, service, own, not_after, problem, stored }: &HostCertificate<'_>,
) {
    // The hosts of one of the user's certificates share its alert.
    let key = own.as_ref().map_or_else(|| format!("certificate/{host}"), |name| format!("own-certificate/{name}"));
    round.verdicts.entry(format!("certificate/{host}")).or_insert(Verdict::Well(0));
    let Some(problem) = problem else {
        round.verdicts.entry(key).or_insert(Verdict::Well(0));
        return;
    };
    if round.verdicts.get(&key).is_some_and(|it| !matches!(it, Verdict::Well(_))) {
        return;
    }
    let summary = match (not_after.map(|at| format!("{:.10}", at.to_string())), problem.cause) {
        (None, _) => format!("{host} has no certificate"),
        (_, Cause::CertificateRefused) => format!("HAProxy refuses the certificate of {host}"),
        _ if problem.severity == Severity::Error => {
            format!("the certificate of {host} has expired, or is not valid yet")
        }
        (Some(day), Cause::ExpiresSoon) => {
            format!("the certificate of {host} expires on {day}, and skep does not renew it")
        }
        (Some(day), _) => format!("the certificate of {host} expires on {day}, and its renewal fails"),
    };
    let is_pending = problem.severity == Severity::Pending;
    let hint = match is_pending {
        true => "`skep https status` shows whether the entry nodes serve".to_owned(),
        false => format!("{}; `skep route ls` says more", problem.hint),
    };
    let subject =
        Subject { host: Some(host.clone()), stack: stack_of(service).map(str::to_owned), ..Subject::default() };
    let alert = Alert { detail: problem.text.clone(), ..draft(AlertKind::Certificate, subject, summary, hint) };
    let verdict = round.failing(&key, stored.0, alert);
    // An order that has not failed may wait for its turn. It also says less than the failure before it.
    let since_ms = round.since(key.clone(), stored.0);
    let is_early = is_pending && (round.open.contains_key(&key) || !round.has_come(since_ms + LONGEST_ORDER_MS));
    round.verdicts.insert(key, if is_early { Verdict::Unclear } else { verdict });
}

const REPOSITORY_KEY: &str = "repository";
const NAMED_VOLUMES: usize = 5;
const AGING_FACTOR: u64 = 12;
const LONGEST_AGING_MS: u64 = 3_600_000;
const EXCUSED_JOB_MS: u64 = 3_600_000;
const LONGEST_ORDER_MS: u64 = 30 * 60_000;

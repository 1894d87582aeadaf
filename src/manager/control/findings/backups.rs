//! Turns the problems of `backup::judge` into findings.

use std::collections::BTreeSet;

use super::round::{Round, Verdict};
use super::services::{Effects, is_switched_off};
use crate::base::types::alert::Subject;
use crate::base::types::finding::{Cause, Finding};
use crate::base::types::object::Node;
use crate::base::types::workload::backup::status::{PartStatus, Problem, ProblemKind};
use crate::base::types::workload::backup::{self as backups, repository::Part};
use crate::base::types::workload::volumes::paths::quoted;
use crate::base::types::{Kind, NodeId};
use crate::consensus::store::State;
use crate::manager::{backup, volumes};

pub(super) fn judge(round: &mut Round<'_>, effects: &Effects<'_>) {
    if backup::settings(round.state).is_none() {
        return;
    }
    round.wake_for_aging();
    let state = round.state;
    let status = backup::judge::status(round.state, round.clock.wall_ms());
    // An overdue copy may be under way, or wait for another on its node. A job that hangs must not hide it.
    let recent_job = |part: &PartStatus| {
        let running = part.state.as_ref()?.running.as_ref()?;
        (running.began.0.abs_diff(status.now.0) < EXCUSED_JOB_MS).then_some(running.node)
    };
    let busy_nodes: BTreeSet<NodeId> = status.parts.iter().filter_map(recent_job).collect();
    let mut of_repository = Verdict::Well(0);
    for part in status.parts.iter().filter(|part| part.gap.is_none() || !part.problems.is_empty()) {
        let key = format!("backup/{}", part.part);
        let node = part.node.and_then(|id| state.node(id));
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
        let is_explained = !node.is_none_or(Node::takes_traffic) || lacks_task();
        let problem = if is_explained { None } else { part.problems.iter().find(is_lasting) };
        let stored_ms = stored_failure_ms(part).max(node.map_or(0, |node| round.clock.node_updated_ms(node)));
        let verdict = match problem {
            None if part.problems.is_empty() => Verdict::Well(0),
            None => Verdict::Unclear,
            Some(problem) if problem.cause.is_some_and(is_of_repository) => {
                if matches!(of_repository, Verdict::Well(_)) {
                    let summary = "backups fail, because the repository cannot be used".to_owned();
                    let finding = Finding::new(Cause::Backup, Subject::default(), summary, backup_hint(problem, None));
                    of_repository =
                        round.failing(REPOSITORY_KEY, stored_ms, Finding { detail: problem.text.clone(), ..finding });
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

fn failed_backup(state: &State, part: &PartStatus, problem: &Problem) -> Finding {
    let is_swarm = part.part == Part::swarm();
    let name = part.name.as_str();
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
    let finding = Finding::new(Cause::Backup, subject, summary, backup_hint(problem, Some(name)));
    Finding { detail: problem.text.clone(), ..finding }
}

/// Without a name, it is about all parts.
fn backup_hint(problem: &Problem, name: Option<&str>) -> String {
    let again = match (problem.kind, name.map(quoted)) {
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

const REPOSITORY_KEY: &str = "repository";
const EXCUSED_JOB_MS: u64 = 3_600_000;

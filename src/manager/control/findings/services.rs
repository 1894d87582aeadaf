//! Judges the tasks of services and jobs, from the health that `tracker` has read.

use std::collections::{BTreeMap, BTreeSet};

use super::deploys;
use super::round::{LastingFailure, Round, Timer, Verdict};
use super::tracker::{ServiceHealth, ServiceTracker};
use crate::control::workload::{explain, lost};
use crate::diagnosis::{self, Diagnosis, Outline, serving_tasks};
use crate::records;
use skep_base::types::alert::Subject;
use skep_base::types::finding::{Cause, Finding, FindingKey, Impact};
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Node, Service, ServiceMode, UpdateState};
use skep_base::types::workload::Reason;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::{Kind, NodeId, ObjectId, Timestamp};
use skep_consensus::store::State;

/// What the verdicts on nodes, stacks and backups need to know about the services.
#[derive(Default)]
pub(super) struct ServiceTroubles<'a> {
    /// The services that wait for each lost node.
    pub held_up: BTreeMap<NodeId, HeldUpServices<'a>>,
    /// The names of the services that have a failing slot, an update under way, or a failed update.
    pub troubled: BTreeSet<&'a str>,
}

/// The services that wait for one lost node. It maps each service's name to the id of one of its waiting tasks.
pub(super) type HeldUpServices<'a> = BTreeMap<&'a str, ObjectId>;

/// Adds the verdicts on the tasks and on the last update of each tracked service.
pub(super) fn judge<'a>(round: &mut Round<'a>, tracker: &mut ServiceTracker) -> ServiceTroubles<'a> {
    let services = tracker.refresh(round);

    // First find out what the lost nodes affect, because the verdict on a service depends on the rest of its stack.
    let mut troubles = ServiceTroubles::default();
    let mut stacks_without_data = BTreeSet::new();
    for &(service, health) in &services {
        let name = service.spec.annotations.name.as_str();
        if health.is_troubled() {
            troubles.troubled.insert(name);
        }
        for (node, waiting) in &health.lost_nodes {
            troubles.held_up.entry(*node).or_default().insert(name, waiting.task);
            let is_unattended = round.state.node(*node).is_some_and(Node::is_unattended);
            let is_served = is_unattended && serving_tasks(round.state, service).next().is_some();
            if waiting.node_has_data && !is_served {
                stacks_without_data.extend(stack_of(service));
            }
        }
    }

    for (service, health) in services {
        let stack_lacks_data = stack_of(service).is_some_and(|stack| stacks_without_data.contains(stack));
        let verdict = verdict_on_tasks(round, service, health, stack_lacks_data);
        round.verdicts.insert(FindingKey::Service(service.id), verdict);
        deploys::judge_update(round, service, health);
    }
    troubles
}

/// Returns the verdict on the tasks of one service.
///
/// `stack_lacks_data` is true if some service of the same stack has its data on a node that is down.
fn verdict_on_tasks<'a>(
    round: &mut Round<'a>,
    service: &'a Service,
    health: &ServiceHealth,
    stack_lacks_data: bool,
) -> Verdict<'a> {
    // For an open alert about missing replicas, the service is well as soon as all its tasks serve. Other alerts need
    // `is_well`, which after a crash also requires that the new task has run for longer than the crashed task.
    let open_alert = round.open.get(&FindingKey::Service(service.id));
    let lacked_replicas = open_alert.is_some_and(|alert| alert.cause == Cause::ReplicasMissing);
    let has_replicas_again = lacked_replicas && !health.has_failing_slot && health.crash_loop.is_none();
    if health.is_well || has_replicas_again {
        return Verdict::Well(health.changed_ms);
    }

    // Report the greatest of the lasting causes, with the earliest of their start times.
    let lasting = track_causes(round, service, health, stack_lacks_data);
    let Some(cause) = lasting.iter().map(|(cause, _)| *cause).max() else { return Verdict::Unclear };
    let Some(since_ms) = lasting.iter().map(|(_, since_ms)| *since_ms).min() else { return Verdict::Unclear };

    // Failures are not reported during a deploy. The exception is a crash loop, which commands such as `skep status`
    // show because it explains why the deploy hangs.
    let is_for_command = round.wait_ms() == 0;
    let is_shown_during_deploy = is_for_command && cause == Cause::CrashLoop;
    if is_being_deployed(round.state, service) && !is_shown_during_deploy {
        return Verdict::Unclear;
    }

    // A paused update has its own finding, which also explains the broken replicas. So report the replicas only if the
    // whole service is down.
    let is_down = diagnosis::is_down(round.clock, round.state, service);
    let is_paused = health.has_failed_update && update_state(service) != Some(UpdateState::RollbackCompleted);
    if is_paused && !is_down {
        return Verdict::Unclear;
    }
    failing_verdict(round, service, health, since_ms, draft_finding(cause, service, is_down))
}

/// Runs a timer for each way in which the service's tasks fail.
///
/// Returns the causes that have lasted long enough to report, each with its start time.
fn track_causes(
    round: &mut Round<'_>,
    service: &Service,
    health: &ServiceHealth,
    stack_lacks_data: bool,
) -> Vec<(Cause, u64)> {
    let crash_cause = if service.spec.mode.is_job() { Cause::JobFailed } else { Cause::CrashLoop };
    let mut lasting = Vec::new();

    // A slot has had no serving task for too long.
    if let Some(missing) = health.missing
        && round.wait_until(missing.due_ms).is_over()
    {
        let cause = if health.crash_loop.is_some() { crash_cause } else { Cause::ReplicasMissing };
        lasting.push((cause, missing.since_ms));
    }
    // Ignore crashes and failed health checks while some of the stack's data is on a node that is down. Programs fail
    // without their database, and the finding about the node explains that.
    if stack_lacks_data {
        return lasting;
    }

    // A task is unhealthy, or a job's runs fail.
    let timed_causes = [(Cause::ReplicasMissing, health.unhealthy_ms), (Cause::JobFailed, health.failed_run_ms)];
    for (cause, stored_ms) in timed_causes {
        let Some(stored_ms) = stored_ms else { continue };
        let since_ms = round.run_timer(Timer::Tasks(service.id, cause), Some(stored_ms));
        if round.wait_from(since_ms).is_over() {
            lasting.push((cause, since_ms));
        }
    }

    // A crash loop has lasted if there was another crash at least `wait_ms` after it began.
    if let Some(crash_loop) = health.crash_loop {
        let since_ms = round.run_timer(Timer::Tasks(service.id, Cause::CrashLoop), Some(crash_loop.began_ms));
        if crash_loop.last_crash_ms >= since_ms + round.wait_ms() {
            lasting.push((crash_cause, since_ms));
        }
    }
    lasting
}

/// Returns the verdict `Failing` for a service.
///
/// If the finding is later stored or shown, it also gets the tasks' causes and advice on recovering lost data.
pub(super) fn failing_verdict<'a>(
    round: &Round<'a>,
    service: &'a Service,
    health: &ServiceHealth,
    since_ms: u64,
    draft: Finding,
) -> Verdict<'a> {
    let state = round.state;
    let wall_ms = round.clock.wall_ms();
    let missing = health.missing;
    let complete = move |finding: &mut Finding, may_scan_tasks: bool| {
        if let Some(missing) = missing
            && let Some(task) = state.task(missing.task)
            && let Some(remedy) = lost::remedy(state, task)
        {
            finding.hint = format!("{}; {}", remedy.dated(), finding.hint);
        }
        if may_scan_tasks {
            let diagnosis = Diagnosis::of(wall_ms, state, service);
            extend_summary(finding, &diagnosis);
            add_detail(finding, explain::service(state, wall_ms, &diagnosis));
        }
    };
    Verdict::Failing(Box::new(LastingFailure { since_ms, draft, complete: Some(Box::new(complete)) }))
}

/// Describes failing tasks, without the counts and causes that are costly to find.
fn draft_finding(cause: Cause, service: &Service, is_down: bool) -> Finding {
    let name = &service.spec.annotations.name;
    let summary = match cause {
        Cause::JobFailed => format!("job {name} has failed"),
        Cause::CrashLoop => format!("service {name} keeps crashing"),
        _ if service.spec.mode.is_job() => format!("job {name} cannot run"),
        _ if is_down => format!("service {name} is down"),
        _ => format!("service {name} lacks tasks"),
    };
    let mut hint = why_and_logs(name);
    if cause == Cause::JobFailed {
        hint += &format!("; `skep service update --force {name}` runs it again");
    }
    let impact = if is_down { Impact::Down } else { cause.impact() };
    Finding { impact, ..Finding::new(cause, subject_of(service), summary, hint) }
}

/// Adds two facts to the summary: how many tasks run, and why tasks fail. Users with the role viewer may see both.
fn extend_summary(finding: &mut Finding, diagnosis: &Diagnosis<'_>) {
    let counts = &diagnosis.summary;
    let lacks_only_some_tasks = finding.cause == Cause::ReplicasMissing && finding.impact != Impact::Down;
    if lacks_only_some_tasks && !counts.service.spec.mode.is_job() {
        finding.summary += &format!(" ({} of {} run)", counts.running, counts.desired);
    }
    if !is_about_tasks(finding.cause) {
        return;
    }
    let explains = |(count, outline): &(u64, Outline)| *count > 0 && !matches!(outline, Outline::Flaw(_));
    if let Some((count, outline)) = diagnosis.outlines().into_iter().find(explains) {
        let tasks = if count == 1 { "1 task".to_owned() } else { format!("each of {count} tasks") };
        finding.summary += &format!("; {tasks}: {outline}");
    }
}

/// Sets the finding's detail to the first reasons from `skep service why`.
///
/// The reasons may quote a task's output, so they go into the detail, which is hidden from the role viewer.
fn add_detail(finding: &mut Finding, explained: explain::Explained) {
    let mut reasons: Vec<Reason> = explained.reasons.into_iter().map(|(_, reason)| reason).collect();
    // If some reasons are about tasks (`count > 0`), keep only those.
    // The other reasons are about the whole service, such as an update that failed weeks ago.
    if is_about_tasks(finding.cause) && reasons.iter().any(|reason| reason.count > 0) {
        reasons.retain(|reason| reason.count > 0);
    }
    let texts: Vec<String> = reasons.into_iter().take(MAX_REASONS).map(|reason| reason.text).collect();
    finding.detail = texts.join("; ");
}

const fn is_about_tasks(cause: Cause) -> bool {
    matches!(cause, Cause::ReplicasMissing | Cause::CrashLoop | Cause::JobFailed | Cause::NodeDown)
}

/// Returns whether a deploy is still running and has changed the service, or a rollback may be about to.
///
/// Such a service gets no finding yet. The deploy may still be rolled back, and then the stack gets the finding.
pub(super) fn is_being_deployed(state: &State, service: &Service) -> bool {
    let lease = stack_of(service).and_then(|stack| records::get::<StackLease>(state, stack));
    lease.is_some_and(|lease| lease.purpose.restores().is_some() || lease.began <= service.meta.updated_at)
}

/// Returns when the running deploy of the service's stack began, or `None` if no deploy is running.
pub(super) fn deploy_began(state: &State, service: &Service) -> Option<Timestamp> {
    let lease = records::get::<StackLease>(state, stack_of(service)?)?;
    Some(lease.began)
}

pub(super) fn update_state(service: &Service) -> Option<UpdateState> {
    service.update_status.as_ref().map(|status| status.state)
}

/// Returns the hint that points to `service why` and `service logs`.
pub(super) fn why_and_logs(service: &str) -> String {
    format!("`skep service why {service}` says why, and `skep service logs {service}` shows its output")
}

pub(super) fn subject_of(service: &Service) -> Subject {
    let stack = stack_of(service).map(str::to_owned);
    Subject { service: Some(service.spec.annotations.name.clone()), stack, ..Subject::default() }
}

/// Returns whether the service is meant to have no tasks, because it is stopped or scaled to 0.
pub(super) fn is_switched_off(service: &Service) -> bool {
    STOPPED.of(&service.spec.annotations.labels) || service.spec.mode == ServiceMode::Replicated { replicas: 0 }
}

pub(super) fn service_named<'a>(state: &'a State, name: &str) -> Option<&'a Service> {
    let stored = state.by_name(Kind::Service, name)?;
    state.service(stored.object.id())
}

pub(super) fn stack_of(service: &Service) -> Option<&str> {
    service.spec.annotations.labels.get(STACK_LABEL).map(String::as_str)
}

const MAX_REASONS: usize = 3;

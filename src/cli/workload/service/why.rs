//! `skep service why` and `skep task why`. They print the manager's explanation, and the last output of the tasks that
//! it names. For a service they also print its findings and its last events.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::json;

use super::events;
use skep_base::sys::order::Order as _;
use skep_base::types::ObjectId;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::event::Event;
use skep_base::types::finding::Finding;
use skep_base::types::object::TaskState;
use skep_base::types::workload::{Explanation, TaskFilter, TaskSummary};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::tasks::{describe_reason, last_lines};
use skep_deploy::command::ui::Text;
use skep_manager::notify::judgement;

/// The last lines that one task has printed.
#[derive(Serialize)]
struct LastOutput {
    task: ObjectId,
    name: String,
    log: Vec<String>,
}

/// Runs `skep service why`.
pub fn service(context: &mut CommandContext, service: &str) -> Result<(), Failure> {
    let CommandContext { stale, timeout, .. } = *context;
    context.client.remember_reads();
    context.client.ahead(|client| {
        let _ = client.explain_service(service, stale, timeout);
        let _ = client.service(service, true, timeout);
        let _ = client.query(QueryKind::Status, true, timeout);
        let _ = client.findings(timeout);
    });
    let read = context.client.explain_service(service, context.stale, context.timeout);
    let explanation = read.map_err(cannot("explain service", service))?;
    let findings = findings_of(context, service).unwrap_or_default();
    let last = events::last_of(context, service);
    let mut seen = BTreeSet::new();
    let slots = explanation.reasons.iter().filter_map(|reason| reason.tasks.first()).filter(|slot| seen.insert(*slot));
    let outputs =
        slots.take(MAX_SLOTS).filter_map(|slot| output_of_slot(context, service, slot)).take(MAX_OUTPUTS).collect();
    show(context, &explanation, &findings, outputs, Some(&last))?;
    Ok(())
}

/// Returns the findings about a service, or `None` if they cannot be read.
fn findings_of(context: &mut CommandContext, service: &str) -> Option<Vec<Finding>> {
    let name = context.client.service(service, true, context.timeout).ok()?.service.spec.annotations.name;
    let Answer::Status(status) = context.client.query(QueryKind::Status, true, context.timeout).ok()? else {
        return None;
    };
    let found = judgement(&mut context.client, &status, context.timeout).ok()?;
    Some(found.of_service(&name).into_iter().cloned().collect())
}

/// Runs `skep task why`.
pub fn task(context: &mut CommandContext, task: &str) -> Result<(), Failure> {
    let read = context.client.explain_task(task, context.stale, context.timeout);
    let explanation = read.map_err(cannot("explain task", task))?;
    let mut outputs = Vec::new();
    if let Ok(found) = context.client.task(task, true, context.timeout)
        && !explanation.reasons.is_empty()
    {
        // If the task has not ended, the cause may be in the output of the task before it in its slot.
        let has_ended = found.task.status.state.is_terminal();
        outputs.extend(match found.task.service_id {
            Some(service) if !has_ended => output_of_slot(context, &service.to_string(), &found.name),
            _ => output_of(context, found),
        });
    }
    show(context, &explanation, &[], outputs, None)?;
    Ok(())
}

/// Returns the last output of one of the two newest tasks of a slot. It chooses a task that has ended by itself, or
/// else one that is not healthy.
fn output_of_slot(context: &mut CommandContext, service: &str, slot: &str) -> Option<LastOutput> {
    let filter = TaskFilter::of_service(service).with_name_prefixes(vec![format!("{slot}.")]);
    let mut tasks = context.client.tasks(&filter, true, context.timeout).ok()?;
    tasks.order_by_key(|summary| Reverse(summary.sequence));
    tasks.truncate(2);
    let has_ended =
        |summary: &TaskSummary| matches!(summary.task.status.state, TaskState::Failed | TaskState::Complete);
    let is_unhealthy = |summary: &TaskSummary| {
        matches!(summary.task.status.state, TaskState::Starting | TaskState::Running) && !summary.task.is_serving()
    };
    let index = tasks.iter().position(has_ended).or_else(|| tasks.iter().position(is_unhealthy))?;
    output_of(context, tasks.swap_remove(index))
}

fn output_of(context: &mut CommandContext, summary: TaskSummary) -> Option<LastOutput> {
    let log = last_lines(&mut context.client, summary.task.id);
    (!log.is_empty()).then_some(LastOutput { task: summary.task.id, name: summary.name, log })
}

/// Prints an explanation. `last` has the last events of a service, and is `None` for a task.
fn show(
    context: &mut CommandContext,
    explanation: &Explanation,
    findings: &[Finding],
    outputs: Vec<LastOutput>,
    last: Option<&[Event]>,
) -> Result<(), Failure> {
    let mut document = json!(explanation);
    document["output"] = json!(outputs);
    if let Some(last) = last {
        document["findings"] = json!(findings);
        document["events"] = last.iter().map(events::document).collect();
    }

    let mut text = Text::from(&explanation.summary);
    for reason in &explanation.reasons {
        text.line(format!("  {}", describe_reason(reason)));
    }
    for finding in findings {
        text.line(format!("{}: {}", finding.impact.name(), finding.summary));
        // The hint of a finding about the service itself is left out, because it only names this command.
        if finding.subject.service.is_none() {
            text.line(format!("  hint: {}", finding.hint));
        }
    }
    for LastOutput { task, name, log } in outputs {
        text.line(format!("last output of {name} (task {task}):"));
        text.quote(log);
    }
    if let Some(last) = last
        && !last.is_empty()
    {
        text.line("last events:");
        for event in last {
            text.line(format!("  {}", events::line(event)));
        }
    }
    context.ui.report(&document, text)
}

/// The most slots whose tasks are searched for output.
const MAX_SLOTS: usize = 6;
const MAX_OUTPUTS: usize = 3;

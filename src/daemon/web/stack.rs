//! `ui/stack.json`: the findings, services, tasks, revisions, variables' names and backups of one stack. Only `skep ui` serves it.
//!
//! Each row names its fields, so that no value of a variable reaches the browser.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::access::{Access, Audience, Part};
use super::{glance, judgement};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::Filter;
use skep_base::types::finding::{Finding, FindingKey, Judgement};
use skep_base::types::preview::Preview;
use skep_base::types::workload::inputs::DeployInputs;
use skep_base::types::workload::revision::{StackHistory, StackLease, StackRevision};
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::{Convergence, ServiceSummary, TaskFilter, TaskSummary};
use skep_base::types::{Code, Status};
use skep_transport::client::{Client, ClientError};

/// What a page is about. A service outside any stack has a page too.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    Stack(&'a str),
    Service(&'a str),
}

impl Selection<'_> {
    /// Returns the services in order of name, and fails if there are none.
    ///
    /// A manager narrows a list to what the user may read. So a link to another user's stack causes no refusal.
    pub fn services(self, client: &mut Client) -> Result<Vec<ServiceSummary>, ClientError> {
        let (filter, subject) = match self {
            Self::Stack(name) => (Filter { labels: stack_labels(name), ..Filter::default() }, format!("stack {name}")),
            Self::Service(name) => {
                (Filter { names: vec![name.to_owned()], ..Filter::default() }, format!("service {name}"))
            }
        };
        let mut services = client.services(&filter, true, TIMEOUT)?;
        if services.is_empty() {
            let why = format!("there is no {subject:.200}, or it is not yours");
            return Err(ClientError::Refused(Status::new(Code::NotFound, why)));
        }
        services.order_by_key(|summary| summary.service.spec.annotations.name.clone());
        Ok(services)
    }

    pub fn task_filter(self) -> TaskFilter {
        match self {
            Self::Stack(name) => TaskFilter::default().with_labels(stack_labels(name)),
            Self::Service(name) => TaskFilter::of_service(name),
        }
    }
}

pub(super) fn read(client: &mut Client, selection: Selection<'_>) -> Result<Value, ClientError> {
    let access = Access::read(client, Audience::User)?;
    let services = selection.services(client)?;
    let judgement = judgement::read(client, TIMEOUT)?;
    let listed = &services[..services.len().min(MAX_SERVICES)];
    let mut document = json!({ "service_count": services.len() });
    document["findings"] = finding_rows(&judgement, selection, listed);
    document["services"] = service_rows(client, selection, listed, &judgement)?;
    if access.has(Part::Backups) {
        let mut status = client.backup_status(true, TIMEOUT)?;
        let is_own = |name: &String| services.iter().any(|summary| summary.service.spec.annotations.name == *name);
        status.parts.retain(|part| part.services.iter().any(is_own));
        document["has_data"] = json!(!status.parts.is_empty());
        document["backups"] = glance::backups(&status, Audience::User);
    }
    if let Selection::Stack(name) = selection {
        let history =
            client.record::<StackHistory>(name, true, TIMEOUT)?.map(|record| record.value).unwrap_or_default();
        let inputs = history.revisions.last().and_then(|revision| revision.inputs.as_ref());
        let inputs = inputs.filter(|inputs| inputs.is_of_project());
        let lease = client.record::<StackLease>(name, true, TIMEOUT)?.map(|record| record.value);
        document["activity"] = json!(lease.map(|it| json!({ "author": it.author, "verb": it.purpose.activity() })));
        document["variables"] = variable_rows(inputs, &stored_variables(client, name)?);
        document["revisions"] = revision_rows(&history, wall_ms());
    }
    Ok(document)
}

/// Returns the findings of the stack itself, and those that `skep service why` prints for any of the services.
fn finding_rows(judgement: &Judgement, selection: Selection<'_>, services: &[ServiceSummary]) -> Value {
    let of_services = services.iter().flat_map(|summary| judgement.of_service(&summary.service.spec.annotations.name));
    let keys: BTreeSet<&String> = of_services.map(|finding| &finding.key).collect();
    let is_of_stack = |finding: &Finding| match selection {
        Selection::Stack(name) => finding.subjects().any(|subject| subject.stack.as_deref() == Some(name)),
        Selection::Service(_) => false,
    };
    let findings = judgement.findings.iter().filter(|finding| keys.contains(&finding.key) || is_of_stack(finding));
    findings.map(|finding| judgement::finding_row(finding, Audience::User, wall_ms())).collect()
}

fn service_rows(
    client: &mut Client,
    selection: Selection<'_>,
    services: &[ServiceSummary],
    judgement: &Judgement,
) -> Result<Value, ClientError> {
    let mut tasks_by_service = BTreeMap::<_, Vec<TaskSummary>>::new();
    for summary in client.tasks(&selection.task_filter(), true, TIMEOUT)? {
        tasks_by_service.entry(summary.task.service_id).or_default().push(summary);
    }
    let impacts = judgement::Impacts::of(judgement);
    let mut explained_count = 0;
    let mut rows = Vec::new();
    for summary in services {
        let tasks = tasks_by_service.remove(&Some(summary.service.id)).unwrap_or_default();
        let mut row = glance::service_row(summary);
        row["task_count"] = json!(tasks.len());
        row["tasks"] = task_rows(tasks);
        let has_finding = impacts.services.contains_key(summary.service.spec.annotations.name.as_str());
        let is_changing = summary.tasks != Convergence::Converged || summary.update != Convergence::Converged;
        if (has_finding || is_changing || services.len() == 1) && explained_count < MAX_EXPLAINED {
            explained_count += 1;
            // The service may have been removed since it was listed.
            row["why"] = json!(client.explain_service(&summary.service.id.to_string(), true, TIMEOUT).ok());
        }
        rows.push(row);
    }
    Ok(Value::Array(rows))
}

/// Live tasks come first, and then the newest.
fn task_rows(mut tasks: Vec<TaskSummary>) -> Value {
    tasks.order_by_key(|summary| (summary.task.status.state.is_terminal(), Reverse(summary.task.status.timestamp)));
    let row = |TaskSummary { task, name, node_name, .. }: &TaskSummary| {
        json!({
            "name": name,
            "node": node_name,
            "node_key": task.node_id.map(|node| FindingKey::Node(node).to_string()),
            "state": task.status.state,
            "has_ended": task.status.state.is_terminal(),
            "age_ms": wall_ms().saturating_sub(task.status.timestamp.0),
            "error": task.status.error,
        })
    };
    tasks.iter().take(MAX_TASKS).map(row).collect()
}

/// Returns the names of the variables that the swarm keeps for a stack, each with the stack or the pattern that has it.
fn stored_variables(client: &mut Client, stack: &str) -> Result<BTreeMap<String, String>, ClientError> {
    let mut names = BTreeMap::new();
    let pattern = client.record::<Preview>(stack, true, TIMEOUT)?.map(|record| record.value.pattern);
    for owner in pattern.as_deref().into_iter().chain([stack]) {
        let Some(record) = client.record::<StackVariables>(owner, true, TIMEOUT)? else { continue };
        names.extend(record.value.values.into_keys().map(|name| (name, owner.to_owned())));
    }
    Ok(names)
}

/// Lists where the running revision has taken each variable from, and which ones the swarm keeps now.
pub(super) fn variable_rows(inputs: Option<&DeployInputs>, stored: &BTreeMap<String, String>) -> Value {
    let mut sources: BTreeMap<&String, Option<&str>> = stored.keys().map(|name| (name, None)).collect();
    if let Some(inputs) = inputs {
        for (file, names) in &inputs.from_files {
            sources.extend(names.iter().map(|name| (name, Some(file.as_str()))));
        }
        sources.extend(inputs.from_swarm.iter().map(|name| (name, Some("skep env"))));
        sources.extend(inputs.from_environment.iter().map(|name| (name, Some("the shell"))));
    }
    let row =
        |(name, source)| json!({ "name": name, "deployed_from": source, "stored_for": stored.get::<String>(name) });
    sources.into_iter().map(row).collect()
}

/// Returns the newest first.
fn revision_rows(history: &StackHistory, now_ms: u64) -> Value {
    let row = |revision: &StackRevision| {
        json!({
            "number": revision.number,
            "at_ms": revision.began.0,
            "age_ms": now_ms.saturating_sub(revision.began.0),
            "author": revision.author,
            "outcome": revision.outcome,
            "has_recovered": revision.has_recovered,
            "restores": revision.restores,
            "spared": revision.spared,
            "commit": revision.commit.as_ref().map(ToString::to_string),
            "changes": revision.changes,
            "has_backup": history.backup_of(revision.number).is_some(),
        })
    };
    history.revisions.iter().rev().map(row).collect()
}

fn stack_labels(name: &str) -> BTreeMap<String, Option<String>> {
    [(STACK_LABEL.to_owned(), Some(name.to_owned()))].into()
}

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_SERVICES: usize = 200;
const MAX_TASKS: usize = 20;
/// Each explanation may scan every task of the swarm.
const MAX_EXPLAINED: usize = 10;

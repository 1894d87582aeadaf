//! The documents with the stacks and their backups, the last events, and the memory and disk of each node.
//!
//! Each row names its fields, so that nothing reaches the page because a record has gained it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use serde_json::{Value, json};

use super::access::{Access, Audience, Part};
use super::judgement::{self, Impacts};
use super::public;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::api::Filter;
use skep_base::types::event::{Event, Item, Query};
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus};
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};
use skep_base::types::workload::volumes::{STACK_LABEL, path_of};
use skep_transport::client::{Client, ClientError};

pub(super) fn read_stacks(client: &mut Client, audience: Audience, timeout: Duration) -> Result<Value, ClientError> {
    let services = client.services(&Filter::default(), true, timeout)?;
    let reads_backups = Access::read(client, audience)?.has(Part::Backups);
    let status = if reads_backups { client.backup_status(true, timeout)? } else { BackupStatus::default() };
    let histories = client.records::<StackHistory>("", true, timeout)?;
    let mut stacks = group(&services, &status);
    for history in &histories {
        if let Some(stack) = stacks.get_mut(history.value.stack.as_str()) {
            stack.deploy = last_deploy(&history.value, audience, wall_ms());
        }
    }
    let judgement = judgement::read(client, timeout)?;
    let impacts = Impacts::of(&judgement);
    let stacks = stack_table(stacks, audience, &impacts);
    let mut document = json!({ "stacks": stacks, "backups": backups(&status, audience) });
    if audience == Audience::User {
        let has_no_stack =
            |summary: &&ServiceSummary| !summary.service.spec.annotations.labels.contains_key(STACK_LABEL);
        let others: Vec<_> = services.iter().filter(has_no_stack).collect();
        document["without_stack"] =
            json!({ "services": others.len(), "service_rows": service_rows(&others, &impacts) });
    }
    Ok(document)
}

pub(super) fn read_events(client: &mut Client, audience: Audience, timeout: Duration) -> Result<Value, ClientError> {
    // A query without kinds selects all that the user's role may read.
    let kinds = if audience == Audience::Anonymous { public::EVENT_KINDS.to_vec() } else { Vec::new() };
    let query = Query { kinds, limit: Some(EVENTS_READ), ..Query::default() };
    let mut stored = Vec::new();
    client.events(&query, timeout, |item| {
        if let Item::Event(event) = item {
            stored.push(event);
        }
        ControlFlow::Continue(())
    })?;
    Ok(events(&stored, audience, wall_ms()))
}

/// Asks the nodes that the page lists. One that takes longer than `patience` has `null` under its id.
pub(super) fn read_machines(client: &mut Client, timeout: Duration, patience: Duration) -> Result<Value, ClientError> {
    let nodes = client.overview(timeout)?.nodes.iter().map(|node| node.id).collect();
    let answers = client.dialer().machine_usage(nodes, patience);
    Ok(Value::Object(answers.into_iter().map(|(node, usage)| (node.to_string(), json!(usage.ok()))).collect()))
}

/// Returns the newest first.
pub(super) fn events(stored: &[Event], audience: Audience, now_ms: u64) -> Value {
    let row = |event: &Event| {
        let Event { kind, text, user, outcome, level, .. } = event;
        let age_ms = now_ms.saturating_sub(event.time.0);
        Some(match audience {
            Audience::Anonymous => json!({ "age_ms": age_ms, "kind": kind, "text": public::event_text(event)? }),
            Audience::User => {
                json!({ "age_ms": age_ms, "kind": kind, "text": text, "user": user, "outcome": outcome, "level": level.name() })
            }
        })
    };
    let limit = if audience == Audience::Anonymous { MAX_PUBLIC_EVENTS } else { stored.len() };
    stored.iter().rev().filter_map(row).take(limit).collect()
}

#[derive(Default)]
struct Stack<'a> {
    services: Vec<&'a ServiceSummary>,
    parts: Vec<&'a PartStatus>,
    deploy: Option<Value>,
}

fn group<'a>(services: &'a [ServiceSummary], backups: &'a BackupStatus) -> BTreeMap<&'a str, Stack<'a>> {
    let mut stacks = BTreeMap::<&str, Stack<'_>>::new();
    let mut owners = BTreeMap::new();
    for summary @ ServiceSummary { service, .. } in services {
        let Some(name) = service.spec.annotations.labels.get(STACK_LABEL) else { continue };
        stacks.entry(name).or_default().services.push(summary);
        owners.insert(service.spec.annotations.name.as_str(), name.as_str());
    }
    for part in backups.saved().chain(backups.unsaved().map(|(part, _)| part)) {
        for name in part.services.iter().filter_map(|service| owners.get(service.as_str())) {
            stacks.entry(*name).or_default().parts.push(part);
        }
    }
    stacks
}

/// The stacks with the gravest findings come first.
fn stack_table(stacks: BTreeMap<&str, Stack<'_>>, audience: Audience, impacts: &Impacts<'_>) -> Value {
    let mut stacks: Vec<_> = stacks.into_iter().collect();
    stacks.order_by_key(|(name, _)| Reverse(impacts.stacks.get(*name).copied()));
    let row = |(name, stack): &(&str, Stack<'_>)| {
        let mut row = json!({
            "name": format!("{name:.MAX_NAME_CHARS$}"),
            "services": stack.services.len(),
            "deploy": stack.deploy,
            "backup": last_backup(&stack.parts),
        });
        if audience == Audience::User {
            row["service_rows"] = service_rows(&stack.services, impacts);
        }
        row
    };
    json!({ "count": stacks.len(), "rows": stacks.iter().take(MAX_ROWS).map(row).collect::<Value>() })
}

/// Lists a few services, and prefers those with the gravest findings.
fn service_rows(services: &[&ServiceSummary], impacts: &Impacts<'_>) -> Value {
    let mut services = services.to_vec();
    services.order_by_key(|summary| {
        let name = &summary.service.spec.annotations.name;
        (Reverse(impacts.services.get(name.as_str()).copied()), name)
    });
    services.into_iter().take(MAX_SERVICES_OF_STACK).map(service_row).collect()
}

/// The fields are named as those of a service in `ui/swarm.json`.
pub(super) fn service_row(summary: &ServiceSummary) -> Value {
    json!({
        "name": summary.service.spec.annotations.name,
        "mode": summary.service.spec.mode.name(),
        "running": summary.running,
        "desired": summary.desired,
        "completed": if summary.is_done() { summary.desired } else { summary.completed },
    })
}

pub(super) fn last_deploy(history: &StackHistory, audience: Audience, now_ms: u64) -> Option<Value> {
    let revision = history.revisions.iter().rfind(|revision| revision.outcome != DeployOutcome::Found)?;
    let mut row = json!({
        "revision": revision.number,
        "age_ms": now_ms.saturating_sub(revision.began.0),
        "outcome": revision.outcome,
        "restores": revision.restores,
    });
    if audience == Audience::User {
        row["author"] = json!(revision.author);
    }
    Some(row)
}

/// A stack's backup is as old as that of its oldest part, and has no age while a part lacks one. It has the problem of
/// any part. Returns `None` without data.
pub(super) fn last_backup(parts: &[&PartStatus]) -> Option<Value> {
    if parts.is_empty() {
        return None;
    }
    let ages: Option<Vec<u64>> = parts.iter().map(|part| part.last_good().and(part.age_ms)).collect();
    let oldest_ms = ages.and_then(|ages| ages.into_iter().max());
    let mut backup = json!({ "age_ms": oldest_ms });
    if let Some(problem) = parts.iter().find_map(|part| part.problems.first()) {
        backup["problem"] = json!(problem.kind);
    }
    Some(backup)
}

/// Those in trouble come first, and then the oldest. Only a user gets the text of a problem, which may quote restic.
pub(super) fn backups(status: &BackupStatus, audience: Audience) -> Value {
    if status.settings.is_none() {
        return Value::Null;
    }
    let mut parts: Vec<_> = status.saved().chain(status.unsaved().map(|(part, _)| part)).collect();
    parts.order_by_key(|part| (part.problems.is_empty() && part.gap.is_none(), Reverse(part.age_ms)));
    let row = |part: &&PartStatus| {
        // Only a user gets a path of a node.
        let of_path = |_| format!("a directory of {}", part.services.first().map_or("a stack", String::as_str));
        let mut row = json!({
            "name": path_of(&part.name).map_or_else(|| part.name.clone(), of_path),
            "age_ms": part.last_good().and(part.age_ms),
            "trial": part.trial().map(|trial| trial.result),
            "trial_age_ms": part.trial().map(|trial| status.now.0.saturating_sub(trial.ended.0)),
            "problem": if part.gap.is_some() { json!("unsaved") } else { json!(part.problems.first().map(|it| it.kind)) },
        });
        if audience == Audience::User {
            let of_gap = part.gap.as_ref().map(|gap| (&gap.message, &gap.hint));
            let trouble = of_gap.or_else(|| part.problems.first().map(|problem| (&problem.text, &problem.hint)));
            row["name"] = json!(part.name);
            row["size_bytes"] = json!(part.last_good().map(|copy| copy.size_bytes));
            let census = part.last_good().and_then(|copy| copy.census.as_ref());
            row["contents"] = json!(census.map(|census| census.totals.to_string()));
            row["text"] = json!(trouble.map(|(text, _)| text));
            row["hint"] = json!(trouble.map(|(_, hint)| hint));
        }
        row
    };
    let rows = parts.iter().take(MAX_ROWS).map(row).collect::<Value>();
    json!({ "count": parts.len(), "is_on_standby": status.is_on_standby, "rows": rows })
}

const MAX_ROWS: usize = 200;
const MAX_NAME_CHARS: usize = 240;
const MAX_SERVICES_OF_STACK: usize = 12;
const MAX_PUBLIC_EVENTS: usize = 20;
/// A visitor without a login gets fewer, because the private ones are left out afterwards.
const EVENTS_READ: u32 = 200;

//! The documents with the open alerts, the stacks and their backups, the last events, and the memory and disk of each node.
//!
//! Each row names its fields, so that nothing reaches the page because a record has gained it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use serde_json::{Value, json};

use super::judgement::{self, Impacts};
use super::public;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::Code;
use skep_base::types::alert::Alert;
use skep_base::types::api::Filter;
use skep_base::types::event::{Event, Item, Query};
use skep_base::types::finding::Finding;
use skep_base::types::workload::backup::status::{BackupStatus, PartStatus};
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::revision::{DeployOutcome, StackHistory};
use skep_base::types::workload::volumes::{STACK_LABEL, path_of};
use skep_base::types::workload::{Convergence, ServiceSummary};
use skep_manager::notify::open_alerts;
use skep_transport::client::{Client, ClientError};

pub(super) fn read_alerts(client: &mut Client, timeout: Duration) -> Result<Value, ClientError> {
    let status = judgement::read_status(client, timeout)?;
    Ok(alerts(&open_alerts(client, &status, timeout)?, wall_ms()))
}

pub(super) fn read_stacks(client: &mut Client, timeout: Duration) -> Result<Value, ClientError> {
    let routes = client.http_routes(&Filter::default(), true, timeout)?;
    let services = client.services(&Filter::default(), true, timeout)?;
    let status = match client.backup_status(true, timeout) {
        // Only an admin may read the state of backups.
        Err(error) if error.status().code == Code::PermissionDenied => BackupStatus::default(),
        read => read?,
    };
    let histories = client.records::<StackHistory>("", true, timeout)?;
    let mut stacks = group(&services, &routes, &status);
    for history in &histories {
        if let Some(stack) = stacks.get_mut(history.value.stack.as_str()) {
            stack.deploy = last_deploy(&history.value, wall_ms());
        }
    }
    let judgement = judgement::read(client, timeout)?;
    Ok(json!({ "stacks": stack_table(stacks, &Impacts::of(&judgement)), "backups": backups(&status) }))
}

pub(super) fn read_events(client: &mut Client, timeout: Duration) -> Result<Value, ClientError> {
    let query = Query { kinds: public::EVENT_KINDS.to_vec(), limit: Some(EVENTS_READ), ..Query::default() };
    let mut stored = Vec::new();
    client.events(&query, timeout, |item| {
        if let Item::Event(event) = item {
            stored.push(event);
        }
        ControlFlow::Continue(())
    })?;
    Ok(events(&stored, wall_ms()))
}

/// Asks the nodes that the page lists. One that is too old, or takes longer than `patience`, has `null` under its id.
pub(super) fn read_machines(client: &mut Client, timeout: Duration, patience: Duration) -> Result<Value, ClientError> {
    let nodes = client.overview(timeout)?.nodes.iter().map(|node| node.id).collect();
    let answers = client.dialer().machine_usage(nodes, patience);
    Ok(Value::Object(answers.into_iter().map(|(node, usage)| (node.to_string(), json!(usage.ok()))).collect()))
}

/// Returns the newest first.
pub(super) fn events(stored: &[Event], now_ms: u64) -> Value {
    let row = |event: &Event| {
        let text = public::event_text(event)?;
        Some(json!({ "age_ms": now_ms.saturating_sub(event.time.0), "kind": event.kind, "text": text }))
    };
    stored.iter().rev().filter_map(row).take(MAX_EVENTS).collect()
}

/// Without `detail`, which may quote a task, an engine or a registry.
pub(super) fn alerts(open: &[Alert], now_ms: u64) -> Value {
    let row = |it: &Alert| {
        let age_ms = now_ms.saturating_sub(it.since.0);
        let finding = Finding::from(it.clone());
        json!({
            "key": public::key(&finding),
            "kind": it.kind,
            "summary": public::summary(&finding),
            "hint": public::hint(&finding),
            "age_ms": age_ms,
        })
    };
    open.iter().map(row).collect()
}

#[derive(Default)]
struct Stack<'a> {
    services: usize,
    converged: usize,
    routes: Vec<&'a RouteStatus>,
    parts: Vec<&'a PartStatus>,
    deploy: Option<Value>,
}

fn group<'a>(
    services: &'a [ServiceSummary],
    routes: &'a [RouteStatus],
    backups: &'a BackupStatus,
) -> BTreeMap<&'a str, Stack<'a>> {
    let mut stacks = BTreeMap::<&str, Stack<'_>>::new();
    let mut owners = BTreeMap::new();
    for ServiceSummary { service, tasks, update, .. } in services {
        let Some(name) = service.spec.annotations.labels.get(STACK_LABEL) else { continue };
        let stack = stacks.entry(name).or_default();
        stack.services += 1;
        stack.converged += usize::from(*tasks == Convergence::Converged && *update == Convergence::Converged);
        owners.insert(service.spec.annotations.name.as_str(), name.as_str());
    }
    for route in routes {
        if let Some(name) = owners.get(route.service.as_str()) {
            stacks.entry(*name).or_default().routes.push(route);
        }
    }
    for part in backups.saved().chain(backups.unsaved().map(|(part, _)| part)) {
        for name in part.services.iter().filter_map(|service| owners.get(service.as_str())) {
            stacks.entry(*name).or_default().parts.push(part);
        }
    }
    stacks
}

/// The stacks with the gravest findings come first.
fn stack_table(stacks: BTreeMap<&str, Stack<'_>>, impacts: &Impacts<'_>) -> Value {
    let mut stacks: Vec<_> = stacks.into_iter().collect();
    stacks.order_by_key(|(name, _)| Reverse(impacts.stacks.get(*name).copied()));
    let row = |(name, stack): &(&str, Stack<'_>)| {
        json!({
            "name": format!("{name:.MAX_NAME_CHARS$}"),
            "services": stack.services,
            "converged": stack.converged,
            "deploy": stack.deploy,
            "backup": last_backup(&stack.parts),
            "route_count": stack.routes.len(),
            "routes": stack.routes.iter().take(MAX_URLS).copied().map(link).collect::<Value>(),
        })
    };
    json!({ "count": stacks.len(), "rows": stacks.iter().take(MAX_ROWS).map(row).collect::<Value>() })
}

pub(super) fn last_deploy(history: &StackHistory, now_ms: u64) -> Option<Value> {
    let revision = history.revisions.iter().rfind(|revision| revision.outcome != DeployOutcome::Found)?;
    Some(json!({
        "revision": revision.number,
        "age_ms": now_ms.saturating_sub(revision.began.0),
        "outcome": revision.outcome,
        "restores": revision.restores,
    }))
}

/// A stack's backup is as old as that of its oldest part, and has no age while a part lacks one. Returns `None` without data.
pub(super) fn last_backup(parts: &[&PartStatus]) -> Option<Value> {
    if parts.is_empty() {
        return None;
    }
    let ages: Option<Vec<u64>> = parts.iter().map(|part| part.last_good().and(part.age_ms)).collect();
    let oldest_ms = ages.and_then(|ages| ages.into_iter().max());
    Some(json!({ "age_ms": oldest_ms }))
}

/// The managers have parsed the route, so its URL is a host and a path. A wildcard leads nowhere.
pub(super) fn link(route: &RouteStatus) -> Value {
    json!({ "address": route.address, "url": (!route.address.starts_with('*')).then_some(&route.url) })
}

/// Those in trouble come first, and then the oldest. A state is the name of a problem, whose text may quote restic.
pub(super) fn backups(status: &BackupStatus) -> Value {
    if status.settings.is_none() {
        return Value::Null;
    }
    let mut parts: Vec<_> = status.saved().chain(status.unsaved().map(|(part, _)| part)).collect();
    parts.order_by_key(|part| (part.problems.is_empty() && part.gap.is_none(), Reverse(part.age_ms)));
    let row = |part: &&PartStatus| {
        // The page shows no path of a node.
        let of_path = |_| format!("a directory of {}", part.services.first().map_or("a stack", String::as_str));
        json!({
            "name": path_of(&part.name).map_or_else(|| part.name.clone(), of_path),
            "age_ms": part.last_good().and(part.age_ms),
            "trial": part.trial().map(|trial| trial.result),
            "trial_age_ms": part.trial().map(|trial| status.now.0.saturating_sub(trial.ended.0)),
            "problem": if part.gap.is_some() { json!("unsaved") } else { json!(part.problems.first().map(|it| it.kind)) },
        })
    };
    let rows = parts.iter().take(MAX_ROWS).map(row).collect::<Value>();
    json!({ "count": parts.len(), "is_on_standby": status.is_on_standby, "rows": rows })
}

const MAX_ROWS: usize = 200;
const MAX_URLS: usize = 8;
const MAX_NAME_CHARS: usize = 240;
const MAX_EVENTS: usize = 20;
/// More events are read than shown, because the private ones are left out afterwards.
const EVENTS_READ: u32 = 200;

//! `ui/alerts.json` and `ui/stacks.json`: the open alerts, the stacks with their URLs, and the age of the backups.
//!
//! Each row names its fields, so that nothing reaches the page because a record has gained it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::sys::order::Order as _;
use crate::base::sys::time::wall_ms;
use crate::base::types::alert::Alert;
use crate::base::types::api::{Answer, Filter, QueryKind};
use crate::base::types::workload::backup::status::{BackupStatus, PartStatus};
use crate::base::types::workload::https::status::RouteStatus;
use crate::base::types::workload::volumes::{STACK_LABEL, path_of};
use crate::base::types::workload::{Convergence, ServiceSummary};
use crate::manager::notify::open_alerts;
use crate::transport::client::{Client, ClientError};

pub(super) fn read_alerts(client: &mut Client, timeout: Duration) -> Result<Value, ClientError> {
    let Answer::Status(status) = client.query(QueryKind::Status, true, timeout)? else { return Ok(json!([])) };
    Ok(alerts(&open_alerts(client, &status, timeout)?, wall_ms()))
}

pub(super) fn read_stacks(client: &mut Client, timeout: Duration) -> Result<Value, ClientError> {
    let routes = client.http_routes(&Filter::default(), true, timeout)?;
    let stacks = stacks(&client.services(&Filter::default(), true, timeout)?, &routes);
    Ok(json!({ "stacks": stacks, "backups": backups(&client.backup_status(true, timeout)?) }))
}

/// Without `detail`, which may quote a task, an engine or a registry.
pub(super) fn alerts(open: &[Alert], now_ms: u64) -> Value {
    let row = |it: &Alert| {
        let age_ms = now_ms.saturating_sub(it.since.0);
        json!({ "key": it.key, "kind": it.kind, "summary": it.summary, "hint": it.hint, "age_ms": age_ms })
    };
    open.iter().map(row).collect()
}

#[derive(Default)]
struct Stack<'a> {
    services: usize,
    converged: usize,
    routes: Vec<&'a RouteStatus>,
}

/// Those in trouble come first.
fn stacks(services: &[ServiceSummary], routes: &[RouteStatus]) -> Value {
    let (mut stacks, mut owners) = (BTreeMap::<&str, Stack<'_>>::new(), BTreeMap::new());
    for ServiceSummary { service, tasks, update, .. } in services {
        let Some(name) = service.spec.annotations.labels.get(STACK_LABEL) else { continue };
        let stack = stacks.entry(name).or_default();
        stack.services += 1;
        stack.converged += usize::from(*tasks == Convergence::Converged && *update == Convergence::Converged);
        owners.insert(service.id, name.as_str());
    }
    for route in routes {
        if let Some(name) = owners.get(&route.service_id) {
            stacks.entry(*name).or_default().routes.push(route);
        }
    }
    let mut stacks = Vec::from_iter(stacks);
    stacks.order_by_key(|(_, stack)| stack.converged == stack.services);
    let row = |(name, stack): &(&str, Stack<'_>)| {
        json!({
            "name": format!("{name:.MAX_NAME_CHARS$}"),
            "services": stack.services,
            "converged": stack.converged,
            "route_count": stack.routes.len(),
            "routes": Value::from_iter(stack.routes.iter().take(MAX_URLS).copied().map(link)),
        })
    };
    json!({ "count": stacks.len(), "rows": Value::from_iter(stacks.iter().take(MAX_ROWS).map(row)) })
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
    let mut parts = Vec::from_iter(status.saved().chain(status.unsaved().map(|(part, _)| part)));
    parts.order_by_key(|part| (part.problems.is_empty() && part.gap.is_none(), Reverse(part.age_ms)));
    let row = |part: &&PartStatus| {
        // The page shows no path of a node.
        let of_path = |_| format!("a directory of {}", part.services.first().map_or("a stack", String::as_str));
        json!({
            "name": path_of(&part.name).map_or_else(|| part.name.clone(), of_path),
            "age_ms": part.last_good().and(part.age_ms),
            "problem": if part.gap.is_some() { json!("unsaved") } else { json!(part.problems.first().map(|it| it.kind)) },
        })
    };
    let rows = Value::from_iter(parts.iter().take(MAX_ROWS).map(row));
    json!({ "count": parts.len(), "is_on_standby": status.is_on_standby, "rows": rows })
}

const MAX_ROWS: usize = 200;
const MAX_URLS: usize = 8;
const MAX_NAME_CHARS: usize = 240;

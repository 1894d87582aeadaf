//! `skep route pause` and `skep route resume`. Both return when the entry nodes follow, and can be repeated.

use std::time::Duration;

use serde_json::json;

use crate::command::context::CommandContext;
use crate::command::error::repeatable;
use crate::command::exit::{DONE, Ended, Failure};
use crate::command::output::warn;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::record::UPGRADE_HINT;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::maintenance::{LEVEL, Pause};
use skep_base::types::workload::https::{Cidr, route};
use skep_base::types::{Code, Revision};

/// Parses a host, which may be written as the URL that `route ls` shows.
pub fn host(text: &str) -> Result<String, String> {
    let name = text.trim_start_matches("https://").trim_end_matches('/');
    if name.contains(['/', ':']) {
        return Err("a pause covers a whole host, so write its name alone".to_owned());
    }
    route::syntax::host(name)
}

pub fn pause(context: &mut CommandContext, host: &str, allowed: &[Cidr]) -> Ended {
    check_level(context)?;
    let pause = Pause { host: host.to_owned(), allowed: allowed.to_vec() };
    let written = context.client.put_record(&pause, None, context.timeout).map_err(repeatable)?;
    await_entry_nodes(context, written.revision)?;
    let is_paused = true;
    show(context, host, is_paused)
}

pub fn resume(context: &mut CommandContext, host: &str) -> Ended {
    check_level(context)?;
    match context.client.remove_record::<Pause>(host, None, context.timeout) {
        Err(error) if error.status().code == Code::NotFound => {
            // A mistyped host must not look resumed.
            let routes = context.client.http_routes(&Filter::default(), false, context.timeout)?;
            if !routes.iter().any(|route| route.address.split('/').next() == Some(host)) {
                let failure = Failure::refused(Code::NotFound, "no route has this host");
                return Err(failure.with_hint("`skep route ls` lists them"));
            }
        }
        removed => await_entry_nodes(context, removed.map_err(repeatable)?.revision)?,
    }
    let is_paused = false;
    show(context, host, is_paused)
}

fn check_level(context: &mut CommandContext) -> Result<(), Failure> {
    if context.swarm_has_level(LEVEL)? {
        return Ok(());
    }
    let why = "this needs a newer version of skep on every manager";
    Err(Failure::refused(Code::Unimplemented, why).with_hint(UPGRADE_HINT))
}

/// Waits until each entry node that serves has applied the revision, so that a script can rely on the change.
fn await_entry_nodes(context: &mut CommandContext, revision: Revision) -> Result<(), Failure> {
    let deadline = monotonic() + if context.is_limited { context.timeout } else { PATIENCE };
    loop {
        let mut behind = context.client.https_status(false, context.timeout)?.entry_nodes;
        let reports = context.client.records::<EntryReport>("", false, context.timeout)?;
        behind.retain(|node| !reports.iter().any(|it| it.value.node == node.id && it.value.applied >= revision));
        let Some(awaited) = behind.iter().find(|node| node.is_serving) else {
            for node in &behind {
                warn(context.out.json, &format!("entry node {} has a fault, and may answer as before", node.name));
            }
            return Ok(());
        };
        if monotonic() >= deadline {
            let why = format!("entry node {} has not followed yet", awaited.name);
            let hint = "the change is stored; see `skep https status`";
            return Err(Failure::refused(Code::DeadlineExceeded, why).with_hint(hint));
        }
        std::thread::sleep(POLL);
    }
}

fn show(context: &mut CommandContext, host: &str, is_paused: bool) -> Ended {
    if context.out.json {
        context.out.document(&json!({ "host": host, "paused": is_paused }))?;
    } else {
        context.out.line(&format!("{host} is {}", if is_paused { "paused" } else { "not paused" }))?;
    }
    context.out.flush().and(DONE)
}

const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

//! `skep route pause` and `skep route resume`. Both return when the entry nodes follow, and can be repeated.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::entry::EntryReport;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::https::{Cidr, route};
use skep_base::types::{Code, Revision};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::repeatable;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::ui::Text;

/// Parses a host, which may be written as the URL that `route ls` shows.
pub fn host(text: &str) -> Result<String, String> {
    let name = text.trim_start_matches("https://").trim_end_matches('/');
    if name.contains(['/', ':']) {
        return Err("a pause covers a whole host, so write its name alone".to_owned());
    }
    route::syntax::host(name)
}

pub fn pause(context: &mut CommandContext, hosts: &[String], allowed: &[Cidr]) -> Ended {
    let routes = context.client.http_routes(&Filter::default(), false, context.timeout)?;
    hosts.iter().try_for_each(|host| check_host(&routes, host))?;
    let is_of_deployer = context.client.restricted_user(context.timeout)?.is_some();
    let mut last_revision = None;
    for host in hosts {
        let pause = Pause { host: host.clone(), allowed: allowed.to_vec(), is_of_deployer };
        last_revision = Some(context.client.put_record(&pause, None, context.timeout).map_err(repeatable)?.revision);
    }
    if let Some(revision) = last_revision {
        await_entry_nodes(context, revision)?;
    }
    for host in open_hosts(&routes, hosts) {
        context.ui.warn(&format!("{host} leads to the same service, and stays open; name it too to pause it"));
    }
    let is_paused = true;
    show(context, hosts, is_paused, allowed)
}

pub fn resume(context: &mut CommandContext, hosts: &[String]) -> Ended {
    let mut last_revision = None;
    let mut not_paused = Vec::new();
    for host in hosts {
        match context.client.remove_record::<Pause>(host.as_str(), None, context.timeout) {
            Err(error) if error.status().code == Code::NotFound => not_paused.push(host.as_str()),
            removed => last_revision = Some(removed.map_err(repeatable)?.revision),
        }
    }
    if let Some(revision) = last_revision {
        await_entry_nodes(context, revision)?;
    }
    // A mistyped host must not look resumed.
    for host in not_paused {
        let routes = context.client.http_routes(&Filter::default(), false, context.timeout)?;
        check_host(&routes, host).inspect_err(|_| {
            if last_revision.is_some() {
                context.ui.warn("the named hosts that were paused are open again");
            }
        })?;
    }
    let is_paused = false;
    show(context, hosts, is_paused, &[])
}

fn check_host(routes: &[RouteStatus], host: &str) -> Result<(), Failure> {
    if routes.iter().any(|route| route.host() == host) {
        return Ok(());
    }
    let why = format!("no route has this host: {host}");
    Err(Failure::refused(Code::NotFound, why).with_hint("`skep route ls` lists them"))
}

/// Returns the other hosts at which visitors still reach the services of `hosts`.
fn open_hosts<'a>(routes: &'a [RouteStatus], hosts: &[String]) -> BTreeSet<&'a str> {
    let (named, mut others): (Vec<&RouteStatus>, Vec<&RouteStatus>) =
        routes.iter().partition(|route| hosts.iter().any(|host| host == route.host()));
    others.retain(|route| route.redirect.is_none() && !route.is_paused());
    others.retain(|route| named.iter().any(|own| own.service_id == route.service_id));
    others.into_iter().map(RouteStatus::host).collect()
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
                context.ui.warn(&format!("entry node {} has a fault, and may answer as before", node.name));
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

fn show(context: &mut CommandContext, hosts: &[String], is_paused: bool, allowed: &[Cidr]) -> Ended {
    let allowed: Vec<String> = allowed.iter().map(ToString::to_string).collect();
    let mut all: Vec<Value> =
        hosts.iter().map(|host| json!({ "host": host, "paused": is_paused, "allowed": allowed })).collect();
    let document = if all.len() == 1 { all.remove(0) } else { Value::Array(all) };
    let state = match (is_paused, allowed.is_empty()) {
        (false, _) => "not paused".to_owned(),
        (true, true) => "paused for everybody".to_owned(),
        (true, false) => format!("paused, except for {}", allowed.join(", ")),
    };
    context.ui.report(&document, Text::of(hosts.iter().map(|host| format!("{host} is {state}"))))?;
    DONE
}

const PATIENCE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

//! `skep route logs`: merges the access logs of the entry nodes. Each node's shim keeps its log in a ring buffer.
//!
//! `--follow` polls, so it finds new entry nodes and survives the loss of one. The lines of each round are sorted by
//! the nodes' clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use serde_json::json;

use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::entry::{AccessLine, AccessPage};
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::stream::{AccessQuery, MAX_ACCESS_LINES};
use skep_base::types::{Code, NodeId, Timestamp};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::objects::SHORT_ID;
use skep_deploy::command::ui::Written;
use skep_deploy::wait::is_transient;
use skep_transport::client::ask_nodes;

#[derive(Clone, Debug, Args)]
pub struct LogsArgs {
    /// A host, a host with a path, or a service [default: all requests, also those that match no route]
    #[arg(value_name = "ROUTE|SERVICE")]
    pub subjects: Vec<String>,
    /// Keep printing new requests
    #[arg(short, long)]
    follow: bool,
    /// Begin with the last N requests, or with `all` that the nodes still have
    #[arg(short = 'n', long, value_name = "N", default_value = "100", value_parser = tail)]
    tail: u32,
}

/// Remembers how far each node's log has been read.
#[derive(Default)]
struct LogCursors {
    /// The number of the next line to read on each node.
    next: BTreeMap<NodeId, u64>,
    /// The nodes that currently do not answer. They are remembered so that the warning is not repeated in each round.
    silent: BTreeSet<NodeId>,
}

/// The result of asking every entry node once.
#[derive(Debug, Default, PartialEq)]
struct Round {
    /// The new lines as (node name, line), oldest first.
    lines: Vec<(String, AccessLine)>,
    warnings: Vec<String>,
}

/// Prints the last requests from all entry nodes. With `--follow`, it keeps polling the nodes for new requests.
pub fn run(context: &mut CommandContext, args: &LogsArgs) -> Ended {
    // An empty list of routes selects all requests.
    let mut routes = Vec::new();
    if !args.subjects.is_empty() {
        let all_routes = context.client.http_routes(&Filter::default(), context.stale, context.timeout)?;
        routes = select(&all_routes, &args.subjects)?;
    }
    let mut cursors = LogCursors::default();
    let mut nodes = entry_nodes(context, context.freshness())?.unwrap_or_default();
    let timeout = if args.follow { FOLLOW_TIMEOUT.min(context.timeout) } else { context.timeout };
    // The first "permission denied" from a node is stored here. It ends the command, whereas other errors only warn.
    let denial = Arc::new(OnceLock::new());
    let mut is_first_round = true;
    loop {
        // Only the first round prints old requests, as many as `--tail` asks for.
        let old_line_count = if is_first_round { args.tail } else { 0 };

        // Ask every entry node for its new lines. The closure runs on other threads, so it gets its own copies.
        let dialer = context.client.dialer();
        let next_line_by_node = cursors.next.clone();
        let routes = routes.clone();
        let began = monotonic();
        let shared_denial = denial.clone();
        let ask = move |node: NodeId| {
            let from = next_line_by_node.get(&node).copied();
            let has_answered_before = from.is_some();
            let limit = if has_answered_before { MAX_ACCESS_LINES } else { old_line_count };
            let page = dialer.access_log(node, AccessQuery { from, limit, routes: routes.clone() }, timeout);
            if let Err(status) = &page
                && status.code == Code::PermissionDenied
            {
                shared_denial.get_or_init(|| status.clone());
            }
            page
        };
        let answers = ask_nodes("access-log", nodes.keys().copied().collect(), timeout, ask);
        let round = cursors.merge(&nodes, answers);
        if let Some(status) = denial.get() {
            return Err(status.clone().into());
        }

        // Print the warnings and the lines of this round.
        for warning in &round.warnings {
            context.ui.warn(warning);
        }
        // In the first round, each node has sent up to `--tail` lines. Only that many are printed in total.
        let skipped = if is_first_round { round.lines.len().saturating_sub(args.tail as usize) } else { 0 };
        is_first_round = false;
        for (node, line) in &round.lines[skipped..] {
            print(context, node, line)?;
        }
        if !args.follow && cursors.next.is_empty() {
            return Err(
                Failure::refused(Code::Unavailable, "no entry node has answered").with_hint("see `skep https status`")
            );
        }

        // Go on only with `--follow`, and only while somebody reads the output.
        let is_closed = matches!(context.ui.flush()?, Written::Closed);
        if is_closed || !args.follow || !context.ui.is_read() {
            return DONE;
        }
        std::thread::sleep(PAUSE.saturating_sub(monotonic().since(began)));
        // Refresh the list of entry nodes. The old list is kept while the manager cannot be reached.

        if let Some(current_nodes) = entry_nodes(context, Freshness::Stale)? {
            nodes = current_nodes;
        }
    }
}

/// Returns the name of each entry node. With `stale`, it returns `None` while the manager cannot be reached.
fn entry_nodes(
    context: &mut CommandContext,
    freshness: Freshness,
) -> Result<Option<BTreeMap<NodeId, String>>, Failure> {
    match context.client.https_status(freshness.is_stale(), context.timeout) {
        Ok(status) if status.settings.is_none() => {
            Err(Failure::refused(Code::FailedPrecondition, "HTTPS is off").with_hint("see `skep https enable --help`"))
        }
        Ok(status) => Ok(Some(status.entry_nodes.into_iter().map(|node| (node.id, node.name)).collect())),
        Err(error) if freshness.is_stale() && is_transient(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl LogCursors {
    /// Merges the nodes' answers by time, advances the cursors, and warns of nodes that are silent or have lost lines.
    fn merge(
        &mut self,
        names: &BTreeMap<NodeId, String>,
        answers: BTreeMap<NodeId, Result<AccessPage, String>>,
    ) -> Round {
        let mut round = Round::default();
        for (node, answer) in answers {
            let name = &names[&node];
            let page = match answer {
                Ok(page) => page,
                Err(why) => {
                    let was_answering = self.silent.insert(node);
                    if was_answering {
                        round.warnings.push(format!("no requests from node {name}: {why}"));
                    }
                    continue;
                }
            };
            let was_silent = self.silent.remove(&node);
            if was_silent {
                round.warnings.push(format!("node {name} answers again"));
            }

            // Advance the node's cursor. A cursor that moves backwards means that the node's shim has restarted.
            if let Some(old_cursor) = self.next.insert(node, page.next) {
                if page.next < old_cursor {
                    round.warnings.push(format!("the log of node {name} has begun anew, so requests may be missing"));
                } else if page.missed > 0 {
                    let missed = page.missed;
                    round
                        .warnings
                        .push(format!("node {name} dropped {missed} requests from its log before they were read"));
                }
            }
            round.lines.extend(page.lines.into_iter().map(|line| (name.clone(), line)));
        }
        round.lines.order_by_key(|(_, line)| line.at_ms);
        round
    }
}

/// Returns the addresses of the routes that the command's arguments select. An argument is a route's address, a host,
/// or the name of a service. A host or a service selects all its routes.
fn select(routes: &[RouteStatus], subjects: &[String]) -> Result<Vec<String>, Failure> {
    let mut selected = BTreeSet::new();
    for subject in subjects {
        let address = subject.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        let is_meant = |route: &&RouteStatus| {
            let host = route.address.split('/').next().unwrap_or_default();
            route.address == address || host.eq_ignore_ascii_case(address) || route.service == *subject
        };
        let found: Vec<_> = routes.iter().filter(is_meant).map(|route| route.address.clone()).collect();
        if found.is_empty() {
            let message = format!("{subject:.200} is neither a route nor a service with one");
            return Err(Failure::refused(Code::NotFound, message).with_hint("`skep route ls` lists them"));
        }
        selected.extend(found);
    }
    Ok(selected.into_iter().collect())
}

fn print(context: &mut CommandContext, node: &str, line: &AccessLine) -> Result<Written, Failure> {
    let AccessLine { at_ms, client, method, host, path, status, bytes, duration_ms, route, task, error } = line;
    let time = Timestamp(*at_ms);
    let record = || {
        json!({
            "time": time, "node": node, "client": client, "method": method, "host": host, "path": path, "status": status,
            "bytes": bytes, "duration_ms": duration_ms, "route": route, "task": task, "error": error,
        })
    };
    context.ui.stream(record, || {
        let task = task.map_or_else(|| "-".to_owned(), |task| task.to_string()[..SHORT_ID].to_owned());
        let error = error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        format!("{time} {node} {client} {method} {host}{path} {status} {bytes}B {duration_ms}ms {task}{error}")
    })
}

/// Parses the value of `--tail`, and limits it to the lines that a node keeps.
fn tail(text: &str) -> Result<u32, String> {
    if text == "all" {
        return Ok(MAX_ACCESS_LINES);
    }
    let number: u64 = text.parse().map_err(|_| "expected a number, or `all`".to_owned())?;
    Ok(number.min(MAX_ACCESS_LINES.into()) as u32)
}

const PAUSE: Duration = Duration::from_millis(500);
/// How long `--follow` waits for a node in each round. A silent node delays the lines of the others by this much.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logs_are_merged_by_time_and_each_gap_is_told_once() {
        let names = BTreeMap::from([(NodeId(1), "a".to_owned()), (NodeId(2), "b".to_owned())]);
        let page = |times: &[u64], next, missed| {
            let lines = times.iter().map(|&at_ms| AccessLine { at_ms, ..AccessLine::default() }).collect();
            Ok::<_, String>(AccessPage { lines, next, missed })
        };
        let mut cursors = LogCursors::default();
        let mut check = |a, b| {
            let round = cursors.merge(&names, [(NodeId(1), a), (NodeId(2), b)].into());
            let lines = round.lines.iter().map(|(node, line)| format!("{node}{}", line.at_ms));
            lines.chain(round.warnings).collect::<Vec<_>>().join("; ")
        };
        let lost = || Err("it is down".to_owned());
        assert_eq!(check(page(&[1, 4], 2, 0), page(&[2], 9, 8)), "a1; b2; a4");
        assert_eq!(check(page(&[], 2, 0), lost()), "no requests from node b: it is down");
        assert_eq!(check(page(&[7], 9, 6), lost()), "a7; node a dropped 6 requests from its log before they were read");
        let again = "node b answers again; the log of node b has begun anew, so requests may be missing";
        assert_eq!(check(page(&[], 9, 0), page(&[8], 1, 0)), format!("b8; {again}"));
    }

    #[test]
    fn a_subject_is_a_url_a_host_or_a_service() {
        let route = |address: &str, service: &str| RouteStatus {
            address: address.into(),
            service: service.into(),
            ..RouteStatus::default()
        };
        let routes = [route("a.lan", "web"), route("a.lan/api", "api"), route("b.lan", "web")];
        let check = |subject: &str| select(&routes, &[subject.to_owned()]).map(|it| it.join(" ")).map_err(|it| it.code);
        assert_eq!(check("A.lan"), Ok("a.lan a.lan/api".to_owned()));
        assert_eq!(check("https://a.lan/api/"), Ok("a.lan/api".to_owned()));
        assert_eq!(check("web"), Ok("a.lan b.lan".to_owned()));
        assert_eq!(check("db"), Err("NotFound"));
    }
}

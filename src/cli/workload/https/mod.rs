//! `skep https` and `skep route`. They show what the managers have judged (`manager::https::judge`), and judge nothing
//! themselves.

mod authority;
mod dns;
mod enable;
mod logs;
mod pause;
mod routes;
mod status;
#[cfg(node)]
mod vacancy;

use clap::Subcommand;

use serde_json::json;
use skep_base::sys::order::Order as _;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::status::{Problem, Severity};
use skep_base::types::workload::https::{Cidr, HttpsSettings};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended};
use skep_deploy::command::ui::Text;

#[derive(Clone, Debug, Subcommand)]
pub enum HttpsCommand {
    /// Serve the routes of services on the entry nodes; run it again to change only the settings that you give
    Enable(Box<enable::EnableArgs>),
    /// Stop serving all routes, and forget the settings; the certificates are kept
    Disable {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Show the settings, the entry nodes and all problems; exits 4 while a node or a route does not work
    Status,
}

#[derive(Clone, Debug, Subcommand)]
pub enum RouteCommand {
    /// List the routes, each with its certificate and its state
    #[command(visible_alias = "list")]
    Ls(routes::LsArgs),
    /// Print the last requests that the entry nodes have served
    Logs(logs::LogsArgs),
    /// Answer a host's visitors with a maintenance page and 503, while its tasks go on running
    Pause {
        /// The hosts, as their routes name them
        #[arg(value_name = "HOST", required = true, value_parser = pause::host)]
        hosts: Vec<String>,
        /// An address or a network that still gets the site; may be repeated, and replaces the list
        #[arg(long, value_name = "CIDR")]
        allow: Vec<Cidr>,
    },
    /// Serve a paused host again
    Resume {
        /// The hosts, as their routes name them
        #[arg(value_name = "HOST", required = true, value_parser = pause::host)]
        hosts: Vec<String>,
    },
}

pub fn https(context: &mut CommandContext, command: &HttpsCommand) -> Ended {
    match command {
        HttpsCommand::Enable(args) => enable::run(context, args),
        HttpsCommand::Disable { yes } => disable(context, *yes).map_err(cannot("disable", "HTTPS")),
        HttpsCommand::Status => status::run(context),
    }
}

pub fn route(context: &mut CommandContext, command: &RouteCommand) -> Ended {
    match command {
        RouteCommand::Ls(args) => routes::list(context, args).map_err(cannot("list", "routes")),
        RouteCommand::Pause { hosts, allow } => {
            pause::pause(context, hosts, allow).map_err(cannot("pause", &hosts.join(", ")))
        }
        RouteCommand::Resume { hosts } => pause::resume(context, hosts).map_err(cannot("resume", &hosts.join(", "))),
        RouteCommand::Logs(args) => logs::run(context, args).map_err(cannot("read", "the access log")),
    }
}

/// Removes the HTTPS settings. If sites would go down, it lists them and asks first.
fn disable(context: &mut CommandContext, is_confirmed: bool) -> Ended {
    let stored = context.client.record::<HttpsSettings>(HttpsSettings::KEY, false, context.timeout)?;
    if let Some(stored) = &stored {
        let routes = context.client.http_routes(&Filter::default(), false, context.timeout)?;
        let mut lines = vec!["These sites go down:".to_owned()];
        for route in routes.iter().take(NAMED_SITES) {
            lines.push(format!("  {} ({})", route.url, route.service));
        }
        if routes.len() > NAMED_SITES {
            lines.push(format!("  and {} more", routes.len() - NAMED_SITES));
        }
        context.confirm_as_admin(Text::of(lines), is_confirmed || routes.is_empty())?;
        context.client.remove_record::<HttpsSettings>(HttpsSettings::KEY, Some(stored.version), context.timeout)?;
    }
    dns::forget(context)?;
    context.ui.print_json(&json!({ "enabled": false }))?;
    if stored.is_some() {
        context.ui.note("HTTPS is off; the services keep their routes, and the swarm its certificates");
    } else {
        context.ui.note("HTTPS is off already");
    }
    DONE
}

/// Formats a problem as one line, and its hint as a second one.
fn describe(problem: &Problem) -> Text {
    let word = match problem.severity {
        Severity::Warning => "warning",
        Severity::Pending => "pending",
        Severity::Error => "error",
    };
    let mut text = Text::of([format!("{word}: {}", problem.text)]);
    if !problem.hint.is_empty() {
        text.line(format!("  hint: {}", problem.hint));
    }
    text
}

/// Removes duplicate problems, and sorts the gravest first. Duplicates come from routes with the same host or service.
fn distinct<'a>(problems: impl Iterator<Item = &'a Problem>) -> Vec<&'a Problem> {
    // Sorting comes first, because a missing wildcard is a warning for the swarm, and an error for its route.
    let mut unique_problems: Vec<&Problem> = problems.collect();
    unique_problems.order_by_key(|problem| std::cmp::Reverse(problem.severity));
    let mut seen_texts = std::collections::BTreeSet::new();
    unique_problems.retain(|&problem| seen_texts.insert(problem.text.as_str()));
    unique_problems
}

const NAMED_SITES: usize = 20;

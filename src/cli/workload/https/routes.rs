//! `skep route ls`: lists the routes with their state.

use clap::Args;
use serde_json::{Value, json};

use super::{describe, distinct};
use skep_base::sys::time::wall_ms;
use skep_base::types::duration::short_duration;
use skep_base::types::workload::https::route::Scheme;
use skep_base::types::workload::https::status::{RouteStatus, state};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::objects::word;
use skep_deploy::command::parse::{self, FilterTerm};
use skep_deploy::command::ui::Text;

#[derive(Clone, Debug, Args)]
pub struct LsArgs {
    /// Print URLs only
    #[arg(short, long)]
    quiet: bool,
    /// host=HOST, state=STATE, service=NAME, or the service's name=PREFIX, id=PREFIX or label=K[=V]; may be repeated
    #[arg(short, long, value_name = "FILTER", value_parser = term)]
    filter: Vec<RouteFilter>,
    #[command(flatten)]
    format: FormatArg,
}

/// One value of `--filter`.
#[derive(Clone, Debug)]
enum RouteFilter {
    /// The route's row must have this value in the named field. The client applies this kind of filter.
    Field(&'static str, String),
    /// The route's service must match the term. The manager applies this kind of filter.
    Service(FilterTerm),
}

pub fn list(context: &mut CommandContext, args: &LsArgs) -> Ended {
    // The manager applies the filters on services. The filters on the fields of a row are applied here afterwards.
    let mut service_terms = Vec::new();
    for filter in &args.filter {
        if let RouteFilter::Service(term) = filter {
            service_terms.push(term.clone());
        }
    }
    let mut routes = context.client.http_routes(&parse::filters(&service_terms)?, context.stale, context.timeout)?;
    if !args.filter.is_empty() {
        routes.retain(|route| matches(&args.filter, &row(route)));
    }

    if let Some(format) = args.format.get(args.quiet) {
        let rows: Vec<_> = routes.iter().map(row).collect();
        return format.print_own(&context.ui, &COLUMNS, &rows);
    }
    let text = |routes: &[RouteStatus]| {
        if args.quiet {
            Text::of(routes.iter().map(|route| &route.url))
        } else {
            Text::table(&COLUMNS, &routes.iter().map(row_for_people).collect::<Vec<_>>())
        }
    };
    context.ui.report_from(routes.as_slice(), |routes| routes.iter().map(row).collect(), text)?;
    if !args.quiet {
        let problems = distinct(routes.iter().flat_map(|route| &route.problems));
        for problem in problems.iter().take(TOLD_PROBLEMS) {
            context.ui.note(describe(problem));
        }
        if problems.len() > TOLD_PROBLEMS {
            context.ui.note(format!("`skep https status` has {} more", problems.len() - TOLD_PROBLEMS));
        }
    }
    DONE
}

/// Parses one value of `--filter`.
fn term(text: &str) -> Result<RouteFilter, String> {
    // Try a filter on a field of the row first.
    if let Some((key, value)) = text.split_once('=')
        && !value.is_empty()
        && let Some(field) = FIELDS.into_iter().find(|field| field.eq_ignore_ascii_case(key))
    {
        return Ok(RouteFilter::Field(field, value.to_owned()));
    }
    // Otherwise it must be a filter on services. A filter on the kind of object makes no sense for routes.
    match parse::filter(text) {
        Ok(FilterTerm::Kind(_)) | Err(_) => {
            Err("expected host=H, state=S, service=N, name=P, id=P or label=K[=V]".to_owned())
        }
        Ok(term) => Ok(RouteFilter::Service(term)),
    }
}

/// Whether the row passes the filters of every field. If one field has several filters, any of them may match.
fn matches(filters: &[RouteFilter], row: &Value) -> bool {
    for field in FIELDS {
        let mut wanted_values = Vec::new();
        for filter in filters {
            if let RouteFilter::Field(filter_field, value) = filter
                && *filter_field == field
            {
                wanted_values.push(value);
            }
        }
        let actual_value = word(&row[field]);
        let has_match = wanted_values.iter().any(|wanted| wanted.eq_ignore_ascii_case(&actual_value));
        if !wanted_values.is_empty() && !has_match {
            return false;
        }
    }
    true
}

fn row(route: &RouteStatus) -> Value {
    let certificate = route.certificate.as_ref();
    json!({
        "url": route.url,
        "host": route.address.split('/').next(),
        "service": route.service,
        "port": route.port,
        "scheme": route.scheme,
        "redirect": route.redirect,
        "behind_front": route.is_behind_front,
        "ready_tasks": route.ready_tasks,
        "certificate": certificate.map(|certificate| certificate.source),
        "expires_at": certificate.map(|certificate| certificate.not_after),
        "state": state(&route.problems),
        "problems": route.problems,
    })
}

/// Returns the route's row for the table. It adds the scheme to the port, and the remaining time to the certificate.
fn row_for_people(route: &RouteStatus) -> Value {
    let mut row = row(route);
    row["port"] = match (route.port, route.scheme) {
        (Some(port), Some(Scheme::Http)) => port.into(),
        (Some(port), _) => format!("{port} ({})", word(&row["scheme"])).into(),
        (None, _) => "redirect".into(),
    };
    if let Some(certificate) = &route.certificate {
        let validity = match certificate.not_after.0.checked_sub(wall_ms()) {
            Some(left_ms) => short_duration(left_ms) + " left",
            None => "expired".to_owned(),
        };
        row["certificate"] = format!("{}, {validity}", word(&row["certificate"])).into();
    } else if route.is_behind_front {
        row["certificate"] = "in front".into();
    }
    row
}

const FIELDS: [&str; 3] = ["host", "state", "service"];
const COLUMNS: [(&str, &str); 6] = [
    ("URL", "url"),
    ("SERVICE", "service"),
    ("PORT", "port"),
    ("READY", "ready_tasks"),
    ("CERTIFICATE", "certificate"),
    ("STATE", "state"),
];
const TOLD_PROBLEMS: usize = 10;

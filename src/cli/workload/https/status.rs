//! `skep https status`: shows the settings, the entry nodes, and all problems.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{describe, distinct, dns};
use skep_base::types::api::Filter;
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::dns::DnsStatus;
use skep_base::types::workload::https::route::Scheme;
use skep_base::types::workload::https::status::{
    Cause, EntryStatus, HttpsStatus, Problem, RouteStatus, Scope, Severity, WHY_HTTP1, state,
};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Exit};
use skep_deploy::command::ui::Text;

pub fn run(context: &mut CommandContext) -> Ended {
    let status = context.client.https_status(context.stale, context.timeout)?;
    let routes = context.client.http_routes(&Filter::default(), context.stale, context.timeout)?;
    let problems = problems(&status, &routes);
    let mut parts = Vec::new();
    if let Some(settings) = &status.settings {
        parts.extend([summary(settings, status.dns.as_ref(), &routes), table(&status)]);
    }
    parts.extend(protocol_note(&status, &routes));
    let mut problem_lines = Text::new();
    for problem in &problems {
        problem_lines.append(&describe(problem));
    }
    parts.push(problem_lines);
    context.ui.report(&document(&status, &routes), Text::sections(parts))?;
    if problems.iter().any(|problem| problem.severity > Severity::Warning) { Ok(Exit::Unavailable) } else { DONE }
}

/// Returns the output for `--json`.
pub fn document(status: &HttpsStatus, routes: &[RouteStatus]) -> Value {
    let entry_nodes: Vec<_> = status.entry_nodes.iter().map(row).collect();
    let mut document = json!({
        "enabled": status.settings.is_some(),
        "settings": status.settings,
        "entry_nodes": entry_nodes,
        "problems": problems(status, routes),
    });
    if let Some(dns_status) = &status.dns {
        document["dns"] = dns::document(&dns_status.settings);
    }
    document
}

/// Renders the table of the entry nodes.
pub fn table(status: &HttpsStatus) -> Text {
    let mut columns =
        vec![("ENTRY NODE", "name"), ("ADDRESSES", "addresses"), ("HAPROXY", "haproxy"), ("STATE", "state")];
    if status.settings.as_ref().is_some_and(|settings| settings.floating_ip.is_some()) {
        columns.insert(2, ("FLOATING IP", "holds_floating_ip"));
    }
    let for_people = |node: &EntryStatus| {
        let mut row = row(node);
        row["addresses"] = node.shown_addresses().into();
        row
    };
    let rows: Vec<_> = status.entry_nodes.iter().map(for_people).collect();
    Text::table(&columns, &rows)
}

fn row(node: &EntryStatus) -> Value {
    json!({
        "id": node.id,
        "name": node.name,
        "addresses": node.addresses,
        "haproxy": node.version,
        "serving": node.is_serving,
        "holds_floating_ip": node.holds_floating_ip,
        "prefers_http1": node.prefers_http1,
        "state": state(&node.problems),
    })
}

/// Names the entry nodes that prefer HTTP/1.1, and the hosts for which they do not. Returns `None` without such nodes.
fn protocol_note(status: &HttpsStatus, routes: &[RouteStatus]) -> Option<Text> {
    let nodes: Vec<_> =
        status.entry_nodes.iter().filter(|node| node.prefers_http1).map(|node| node.name.as_str()).collect();
    if nodes.is_empty() {
        return None;
    }
    let mut note = Text::of([format!("Browsers get HTTP/1.1 from {}: {WHY_HTTP1}.", nodes.join(", "))]);

    let h2c_routes = routes.iter().filter(|route| route.scheme == Some(Scheme::H2c));
    let hosts: BTreeSet<&str> = h2c_routes.filter_map(|route| route.address.split('/').next()).collect();
    if !hosts.is_empty() {
        let hosts: Vec<&str> = hosts.into_iter().collect();
        let hosts = hosts.join(", ");
        note.line(format!("Hosts with scheme=h2c keep HTTP/2, so only gRPC notices a cut there: {hosts}."));
    }
    Some(note)
}

/// Returns the problems of the entry nodes and of the routes, each once, the gravest first.
fn problems<'a>(status: &'a HttpsStatus, routes: &'a [RouteStatus]) -> Vec<&'a Problem> {
    // A route repeats the problems of the entry nodes. Those copies are left out.
    let route_problems =
        routes.iter().flat_map(|route| &route.problems).filter(|problem| problem.scope != Scope::Entry);
    distinct(status.all_problems().chain(route_problems))
}

/// Renders the settings and the number of working routes. A setting that is not used gets no line.
fn summary(settings: &HttpsSettings, dns_status: Option<&DnsStatus>, routes: &[RouteStatus]) -> Text {
    let mut authority = match &settings.email {
        Some(email) => format!("{}, for {email}", settings.directory_url()),
        None if settings.accepts_terms => format!("{}, without a contact", settings.directory_url()),
        None => "none, because there is no --email".to_owned(),
    };
    if settings.acme_ca.is_some() {
        authority += ", with the root of --acme-ca";
    }

    let constraints = settings.entry_constraints.join(" and ");
    let entry_nodes = if constraints.is_empty() { "the managers".to_owned() } else { constraints };

    let proxy_networks: Vec<_> = settings.trusted_proxies.iter().map(ToString::to_string).collect();
    let mut proxies = proxy_networks.join(", ");
    if settings.proxy_protocol {
        proxies += ", with the PROXY protocol";
    }

    let headers = match &settings.trusted_headers {
        _ if proxies.is_empty() => String::new(),
        Some(names) => names.iter().map(String::as_str).collect::<Vec<_>>().join(", "),
        None => "all, even those that visitors send; `skep https enable --unset trusted-header` ends that".to_owned(),
    };

    let mut floating_ip = String::new();
    if let Some(floating) = &settings.floating_ip {
        floating_ip = match &floating.hook {
            Some(hook) => format!("{}, with the hook {hook}", floating.address),
            None => floating.address.to_string(),
        };
    }

    // A route works if it has no problems other than warnings, and no proxy seems to be stuck at it.
    let is_harmless = |problem: &Problem| {
        problem.severity == Severity::Warning && !matches!(problem.cause, Cause::RedirectLoop | Cause::UntrustedProxy)
    };
    let works = |route: &&RouteStatus| route.problems.iter().all(is_harmless);
    let working_count = routes.iter().filter(works).count();

    let lines = [
        ("Authority:", authority),
        ("DNS-01:", dns_status.map(|it| dns::summary(&it.settings)).unwrap_or_default()),
        ("Entry nodes:", entry_nodes),
        ("Trusted proxies:", proxies),
        ("Trusted headers:", headers),
        ("Default cert:", settings.default_certificate.clone().unwrap_or_default()),
        ("Idle timeout:", settings.idle_timeout_ms.map(|ms| format!("{}s", ms / 1000)).unwrap_or_default()),
        ("Floating IP:", floating_ip),
        ("Routes:", format!("{working_count} of {} work", routes.len())),
    ];
    let mut text = Text::new();
    for (name, value) in lines {
        if !value.is_empty() {
            text.line(format!("{name:17}{value}"));
        }
    }
    text
}

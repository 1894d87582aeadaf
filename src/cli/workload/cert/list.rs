//! `skep cert ls`: lists the certificates, and the orders of hosts that have none yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use skep_base::sys::time::wall_ms;
use skep_base::types::api::Filter;
use skep_base::types::record::Record;
use skep_base::types::workload::https::certificate::{Certificate, Order, Source, is_private};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::index::CertificateIndex;
use skep_base::types::workload::https::renewal::{RenewalAdvice, renewal_time};
use skep_base::types::workload::https::{HttpsSettings, mounted, route};
use skep_base::types::{Code, Timestamp};
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::ui::Text;
use skep_transport::client::{Client, ClientError};

/// Prints a row for each certificate, and for each order whose host has no certificate yet.
pub fn run(context: &mut CommandContext, is_quiet: bool, format: &FormatArg) -> Ended {
    let freshness = context.freshness();
    let CommandContext { client, ui, stale, timeout, .. } = context;
    let stale = *stale;
    let timeout = *timeout;
    let now = Timestamp(wall_ms());
    // Orders are read before certificates, so that a host is not missed if its order succeeds between the two reads.
    // Each order is filed under the name that its certificate has or will have.
    let mut orders = BTreeMap::new();
    for record in client.records::<Order>("", stale, timeout)? {
        orders.insert(Certificate::managed_name(&record.value.host), record.value);
    }
    client.ahead(|client| {
        let _ = client.records::<Certificate>("", stale, timeout);
        let _ = visible_records::<RenewalAdvice>(client, freshness, timeout);
        let _ = visible_records::<DnsSettings>(client, freshness, timeout);
        let _ = client.record::<HttpsSettings>(HttpsSettings::KEY, stale, timeout);
        let _ = client.services(&Filter::default(), stale, timeout);
    });
    let certificates: CertificateIndex =
        client.records::<Certificate>("", stale, timeout)?.into_iter().map(|record| record.value).collect();
    let mut advice = BTreeMap::new();
    for record in visible_records::<RenewalAdvice>(client, freshness, timeout)? {
        advice.insert(record.host.clone(), record);
    }
    // The certificate of a `--wildcard` is renewed even while nothing uses it.
    let mut listed = BTreeSet::new();
    for dns in visible_records::<DnsSettings>(client, freshness, timeout)? {
        listed.extend(dns.wildcards.iter().map(|wildcard| Certificate::managed_name(wildcard)));
    }

    // Find the names of the certificates that routes use and services mount. While HTTPS is off, no route uses one.
    let settings = client.record::<HttpsSettings>(HttpsSettings::KEY, stale, timeout)?.map(|record| record.value);
    let is_on = settings.is_some();
    let uses_authority = settings.as_ref().is_some_and(HttpsSettings::uses_authority);
    let services = client.services(&Filter::default(), stale, timeout)?;
    let mut used = BTreeSet::new();
    for host in services.iter().flat_map(|summary| mounted::hosts(&summary.service.spec.annotations.labels)) {
        if let Some(chosen) = mounted::choose(certificates.all(), &host, now) {
            used.insert(&chosen.name);
        }
    }
    // The leader renews no certificate for a route with `tls=front`, although the route uses it.
    let mut wanted = used.clone();
    let routes: Vec<_> =
        services.iter().flat_map(|summary| route::of(&summary.service.spec.annotations.labels)).collect();
    let front_hosts = routes.iter().filter(|route| route.is_behind_front).map(|route| route.host.clone()).collect();
    for route in &routes {
        if is_on
            && let Some(served) =
                Certificate::served_for(certificates.covering(&route.host), &route.host, &front_hosts, now)
        {
            used.insert(&served.name);
            if !route.is_behind_front {
                wanted.insert(&served.name);
            }
        }
    }
    if let Some(host) = settings.as_ref().and_then(HttpsSettings::default_host)
        && let Some(served) = Certificate::best_for(certificates.covering(host), host, now)
    {
        used.insert(&served.name);
    }

    // Make a row for each certificate, together with the order that renews it.
    let mut rows = Vec::new();
    for certificate in certificates.all() {
        let order = orders.remove(&certificate.name);
        let state = state(certificate, order.as_ref(), now);
        let is_used = used.contains(&certificate.name);
        let mut row = row(certificate, Some(certificate.not_after), state, is_used, order.as_ref());
        let is_wanted = wanted.contains(&certificate.name);
        let is_renewed = match certificate.source {
            Source::Acme => (is_wanted || listed.contains(&certificate.name)) && uses_authority,
            Source::Private => is_wanted && is_on,
            Source::Own => false,
        };
        if is_renewed {
            let host_advice = certificate.hosts.first().and_then(|host| advice.get(host));
            let planned = renewal_time(certificate, host_advice);
            // An order can begin before that time, as it does after a change of the authority.
            row["renews_at"] = json!(if order.is_some() { planned.min(now) } else { planned });
        }
        rows.push(row);
    }
    // The orders that are left are for hosts without a certificate.
    for (name, order) in orders {
        let source = if is_private(&order.host) { Source::Private } else { Source::Acme };
        let placeholder = Certificate { name, hosts: vec![order.host.clone()], source, ..Certificate::default() };
        let state = if order.failure.is_some() { "failed" } else { "ordering" };
        let is_used = false;
        rows.push(row(&placeholder, None, state, is_used, Some(&order)));
    }

    if let Some(format) = format.get(is_quiet) {
        return format.print_own(ui, &COLUMNS, &flattened(rows));
    }
    let text = |rows| {
        if is_quiet {
            Text::of(certificates.all().iter().map(|it| &it.name))
        } else {
            Text::table(&COLUMNS, &flattened(rows))
        }
    };
    ui.report_from(rows, Value::Array, text)?;
    DONE
}

fn flattened(mut rows: Vec<Value>) -> Vec<Value> {
    for row in &mut rows {
        flatten(row);
    }
    rows
}

/// Reads the records of a kind. A user who may not read that kind gets none.
fn visible_records<R: Record>(
    client: &mut Client,
    freshness: Freshness,
    timeout: Duration,
) -> Result<Vec<R>, ClientError> {
    match client.records::<R>("", freshness.is_stale(), timeout) {
        Ok(records) => Ok(records.into_iter().map(|record| record.value).collect()),
        Err(error) if error.status().code == Code::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns the column STATE of a stored certificate. `order` is its renewal, if one is under way.
fn state(certificate: &Certificate, order: Option<&Order>, now: Timestamp) -> &'static str {
    if certificate.not_after <= now {
        return "expired";
    }
    match order {
        Some(order) if order.failure.is_some() => "renewal failed",
        Some(_) => "renewing",
        None if now < certificate.not_before => "not yet valid",
        None => "valid",
    }
}

fn row(
    certificate: &Certificate,
    expires_at: Option<Timestamp>,
    state: &str,
    is_used: bool,
    order: Option<&Order>,
) -> Value {
    let failure = order.and_then(|order| order.failure.as_ref());
    json!({
        "name": certificate.name,
        "hosts": certificate.hosts,
        "source": certificate.source,
        "front_only": certificate.is_for_front,
        "issuer": certificate.issuer,
        "expires_at": expires_at,
        "renews_at": null,
        "state": state,
        "in_use": is_used,
        "cause": failure.map(|failure| failure.cause),
        "error": failure.map(|failure| &failure.detail),
        "retry_at": order.and_then(|order| order.retry_at),
    })
}

/// Turns the lists and nulls of a row into plain text, which is what tables and templates need.
fn flatten(row: &mut Value) {
    let hosts: Vec<_> = row["hosts"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    row["hosts"] = hosts.join(",").into();
    if row["front_only"] == true {
        row["source"] = "own (front)".into();
    }
    for field in ["expires_at", "renews_at", "cause", "error", "retry_at"] {
        row[field] = row[field].as_str().unwrap_or_default().into();
    }
}

const COLUMNS: [(&str, &str); 9] = [
    ("NAME", "name"),
    ("HOSTS", "hosts"),
    ("SOURCE", "source"),
    ("ISSUER", "issuer"),
    ("EXPIRES", "expires_at"),
    ("STATE", "state"),
    ("IN USE", "in_use"),
    ("RENEWS", "renews_at"),
    ("ERROR", "error"),
];

//! The metrics of routes and certificates. The entry nodes are asked when somebody scrapes, and not otherwise.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use super::{Admitted, Requester, Server};
use skep_base::sys::metrics_text::{write_family, write_header};
use skep_base::sys::order::Order as _;
use skep_base::sys::time::wall_ms;
use skep_base::types::access::Principal;
use skep_base::types::object::NodeState;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::entry::{LATENCY_BOUNDS_MS, RouteTraffic, Traffic};
use skep_base::types::workload::https::index::CertificateIndex;
use skep_base::types::workload::https::route;
use skep_base::types::workload::stream::{EntryAction, Message, Request};
use skep_base::types::{NodeId, Status, Timestamp};
use skep_consensus::store::State;
use skep_manager::https::{entry_nodes, settings};
use skep_manager::records;
use skep_transport::client::ask_nodes;
use skep_transport::stream::unexpected;

impl Server {
    /// Empty while HTTPS is off.
    pub(super) fn route_metrics(&self, timeout: Duration) -> String {
        let state = self.store.snapshot();
        if settings(&state).is_none() {
            return String::new();
        }
        let routes = services_by_route(&state);
        let nodes = entry_nodes(&state);
        let names: Vec<_> = nodes.iter().map(|node| (node.id, node.description.hostname.clone())).collect();
        let up: Vec<_> = nodes.iter().filter(|node| node.status.state != NodeState::Down).map(|node| node.id).collect();
        let mut text = expiries(&state, &routes);
        drop(state);
        let server = self.this();
        let mut answers = ask_nodes("traffic", up, timeout, move |node| server.traffic(node));
        let traffic = names.into_iter().map(|(id, name)| (name, answers.remove(&id).and_then(Result::ok)));
        write_traffic(&mut text, &routes, &traffic.collect());
        text
    }

    fn traffic(&self, node: NodeId) -> Result<Traffic, Status> {
        let by = Admitted { requester: Requester::Local, principal: Principal::DAEMON, action: None };
        match self.open(None, node, &Request::Entry { node, action: EntryAction::Traffic }, &by)? {
            Some((_, Message::Json(text))) => serde_json::from_slice(text.as_bytes()).map_err(|_| unexpected()),
            _ => Err(unexpected()),
        }
    }
}

/// The name of each route's service, by the route's address.
type Routes = BTreeMap<String, String>;

fn services_by_route(state: &State) -> Routes {
    let all = state.services().map(|service| &service.spec.annotations);
    all.flat_map(|it| route::of(&it.labels).into_iter().map(move |route| (route.address(), it.name.clone()))).collect()
}

/// By host, of the certificate that is served. One that no route uses expires without harm.
fn expiries(state: &State, routes: &Routes) -> String {
    let certificates: CertificateIndex = records::list::<Certificate>(state).collect();
    let front_hosts = route::front_hosts(state.services());
    let now = Timestamp(wall_ms());
    let expiry = |address: &String| {
        let host = address.split('/').next()?;
        let served = Certificate::served_for(certificates.covering(host), host, &front_hosts, now)?;
        Some((format!("{{host={host:?},source={}}}", serde_json::json!(served.source)), served.not_after.0 / 1000))
    };
    let mut text = String::new();
    let samples: BTreeMap<_, _> = routes.keys().filter_map(expiry).collect();
    write_family(&mut text, "skep_certificate_expiry_timestamp_seconds", "gauge", samples.iter());
    text
}

/// `nodes` has `None` for a node that has not answered. The labels come from the store, so the series of a removed route go, and no
/// client or node can add one.
fn write_traffic(text: &mut String, routes: &Routes, nodes: &BTreeMap<String, Option<Traffic>>) {
    let up: Vec<_> = nodes.iter().map(|(node, it)| (format!("{{node={node:?}}}"), u8::from(it.is_some()))).collect();
    write_family(text, "skep_route_traffic_up", "gauge", up.iter().map(|(labels, value)| (labels, value)));
    let idle = RouteTraffic::default();
    let mut rows = Vec::new();
    for (node, traffic) in nodes.iter().filter_map(|(node, traffic)| Some((node, traffic.as_ref()?))) {
        for (route, service) in routes {
            rows.push((
                format!("route={route:?},service={service:?},node={node:?}"),
                traffic.get(route).unwrap_or(&idle),
            ));
        }
    }
    let omitted = rows.len().saturating_sub(MAX_ROWS);
    write_family(text, "skep_route_traffic_omitted", "gauge", [(&String::new(), omitted)].into_iter());
    if omitted > 0 {
        rows.order_by_key(|(_, traffic)| std::cmp::Reverse(traffic.responses.into_iter().fold(0, u64::saturating_add)));
        rows.truncate(MAX_ROWS);
    }
    if rows.is_empty() {
        return;
    }
    write_header(text, REQUESTS, "counter");
    for (labels, traffic) in &rows {
        for (digit, count) in (1..).zip(traffic.responses) {
            let _ = writeln!(text, "{REQUESTS}{{{labels},code=\"{digit}xx\"}} {count}");
        }
    }
    write_header(text, LATENCY, "histogram");
    for (labels, traffic) in &rows {
        let bounds = LATENCY_BOUNDS_MS.iter().map(|ms| (*ms as f64 / 1e3).to_string()).chain(["+Inf".to_owned()]);
        let mut total = 0_u64;
        for (bound, count) in bounds.zip(traffic.latency) {
            total = total.saturating_add(count);
            let _ = writeln!(text, "{LATENCY}_bucket{{{labels},le=\"{bound}\"}} {total}");
        }
        let _ = writeln!(text, "{LATENCY}_sum{{{labels}}} {}", traffic.latency_sum_ms as f64 / 1e3);
        let _ = writeln!(text, "{LATENCY}_count{{{labels}}} {total}");
    }
}

const REQUESTS: &str = "skep_route_requests_total";
const LATENCY: &str = "skep_route_latency_seconds";
/// Routes times entry nodes. Each has 19 series.
const MAX_ROWS: usize = 2500;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(routes: impl IntoIterator<Item = String>) -> String {
        let mut busy = RouteTraffic { responses: [0, 2, 0, 0, 1], latency_sum_ms: 20_004, ..RouteTraffic::default() };
        (busy.latency[1], busy.latency[LATENCY_BOUNDS_MS.len()]) = (2, 1);
        let traffic = Traffic::from([("z.lan".to_owned(), busy.clone()), ("removed.lan".to_owned(), busy)]);
        let mut text = String::new();
        let routes = routes.into_iter().map(|it| (it, "web".to_owned())).collect();
        write_traffic(&mut text, &routes, &[("a".to_owned(), Some(traffic)), ("b".to_owned(), None)].into());
        text.replace(r#"route="z.lan",service="web",node="a""#, "Z")
    }

    #[test]
    fn only_the_routes_of_the_store_have_series() {
        let text = check(["z.lan".to_owned()]);
        for line in [
            "skep_route_traffic_up{node=\"b\"} 0",
            "skep_route_requests_total{Z,code=\"5xx\"} 1",
            "skep_route_latency_seconds_bucket{Z,le=\"0.001\"} 0",
            "skep_route_latency_seconds_bucket{Z,le=\"10\"} 2",
            "skep_route_latency_seconds_bucket{Z,le=\"+Inf\"} 3",
            "skep_route_latency_seconds_sum{Z} 20.004",
        ] {
            assert!(text.lines().any(|it| it == line), "{line} in {text}");
        }
        assert!(!text.contains("removed.lan"), "{text}");
    }

    #[test]
    fn beyond_the_limit_the_quietest_routes_are_left_out() {
        let text = check((0..MAX_ROWS).map(|number| format!("{number}.lan")).chain(["z.lan".to_owned()]));
        assert!(text.contains("skep_route_traffic_omitted 1\n") && text.contains("_count{Z} 3\n"));
        assert_eq!(text.matches("_count{").count(), MAX_ROWS);
    }
}

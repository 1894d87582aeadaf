//! `ui/routes.json`: each route's requests on all entry nodes since the reading before.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use skep_base::sys::order::Order as _;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::NodeId;
use skep_base::types::api::Filter;
use skep_base::types::workload::https::entry::{LATENCY_BOUNDS_MS, RouteTraffic, Traffic};
use skep_base::types::workload::https::status::{RouteStatus, Severity};
use skep_transport::client::{Client, ClientError};

#[derive(Default)]
pub(super) struct RouteSampler {
    before: Option<(Instant, BTreeMap<NodeId, Traffic>)>,
}

#[derive(Default, Serialize)]
pub(super) struct RouteTable {
    route_count: usize,
    routes: Vec<Row>,
    /// The entry nodes whose requests are missing.
    silent: Vec<String>,
}

#[derive(Serialize)]
struct Row {
    address: String,
    /// Routes with a problem are listed first.
    #[serde(skip)]
    severity: Option<Severity>,
    /// `None` at the first reading.
    rates: Option<Rates>,
}

#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Rates {
    pub requests: f64,
    /// Responses with a status of 5xx.
    pub errors: f64,
    pub mean_ms: Option<f64>,
    /// The bound that 95 % of the requests have kept, if there is one.
    pub p95_ms: Option<u64>,
}

impl RouteSampler {
    /// `patience` is how long a node may take.
    pub fn sample(
        &mut self,
        client: &mut Client,
        timeout: Duration,
        patience: Duration,
    ) -> Result<RouteTable, ClientError> {
        let routes = client.http_routes(&Filter::default(), true, timeout)?;
        if routes.is_empty() {
            return Ok(RouteTable::default());
        }
        let nodes = client.https_status(true, timeout)?.entry_nodes;
        let began = monotonic();
        let answers = client.dialer().traffic(nodes.iter().map(|node| node.id).collect(), patience);
        let now: BTreeMap<_, _> = answers.into_iter().filter_map(|(node, it)| Some((node, it.ok()?))).collect();
        let before = self.before.take().filter(|(at, _)| began.since(*at) < LONGEST_GAP && !now.is_empty());
        let row = |route: RouteStatus| Row {
            rates: before.as_ref().map(|(at, before)| rates(&route.address, before, &now, began.since(*at))),
            severity: route.problems.first().map(|problem| problem.severity),
            address: route.address,
        };
        let route_count = routes.len();
        let mut rows: Vec<_> = routes.into_iter().map(row).collect();
        rows.order_by_key(|row| {
            std::cmp::Reverse((row.severity, row.rates.as_ref().map(|it| it.requests.ceil() as u64)))
        });
        rows.truncate(MAX_ROUTES);
        let silent = nodes.into_iter().filter(|node| !now.contains_key(&node.id)).map(|node| node.name).collect();
        self.before = Some((began, now));
        Ok(RouteTable { route_count, routes: rows, silent })
    }
}

/// A node counts if it is in both readings. Counters that have fallen belong to a new shim, which began at zero.
pub(super) fn rates(
    address: &str,
    before: &BTreeMap<NodeId, Traffic>,
    now: &BTreeMap<NodeId, Traffic>,
    elapsed: Duration,
) -> Rates {
    let idle = RouteTraffic::default();
    let mut latency = [0.0; LATENCY_BOUNDS_MS.len() + 1];
    let mut requests = 0.0;
    let mut errors = 0.0;
    let mut sum_ms = 0.0;
    for (new, old) in now.iter().filter_map(|(node, it)| Some((it.get(address)?, before.get(node)?.get(address)))) {
        let old =
            old.filter(|old| old.responses.iter().zip(new.responses).all(|(old, new)| *old <= new)).unwrap_or(&idle);
        let gain = |new: u64, old: u64| new.saturating_sub(old) as f64;
        requests += new.responses.into_iter().zip(old.responses).map(|(new, old)| gain(new, old)).sum::<f64>();
        errors += gain(new.responses[4], old.responses[4]);
        sum_ms += gain(new.latency_sum_ms, old.latency_sum_ms);
        for (at, count) in latency.iter_mut().enumerate() {
            *count += gain(new.latency[at], old.latency[at]);
        }
    }
    let timed = latency.iter().sum::<f64>();
    let seconds = elapsed.as_secs_f64().max(0.001);
    let keeps = |at: &usize| timed > 0.0 && latency[..=*at].iter().sum::<f64>() >= 0.95 * timed;
    Rates {
        requests: requests / seconds,
        errors: errors / seconds,
        mean_ms: (timed > 0.0).then(|| sum_ms / timed),
        p95_ms: (0..LATENCY_BOUNDS_MS.len()).find(keeps).map(|at| LATENCY_BOUNDS_MS[at]),
    }
}

const MAX_ROUTES: usize = 200;
/// After a longer time without a browser, a rate would not be the present one.
const LONGEST_GAP: Duration = Duration::from_secs(60);

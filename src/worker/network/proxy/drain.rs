//! Decides what becomes of the open connections when encryption is turned on or off.
//!
//! A connection to another node cannot move into the tunnel, or out of it. It *drains*: it goes on as it is until it ends, is idle,
//! or reaches the limit. The node reports the switch as done only when no connection drains.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::dialer::Dialer;
use super::handover::{SavedBackend, Suspended};
use skep_base::types::workload::tunnel::DRAIN_LIMIT;

#[derive(Clone, Copy, Debug)]
pub struct DrainLimits {
    /// A draining connection is reset after this time.
    pub total: Duration,
    /// It is closed after a silence of this length, unless its client still awaits an answer.
    pub idle: Duration,
}

impl Default for DrainLimits {
    fn default() -> Self {
        // HAProxy keeps an idle client of a route for as long.
        Self { total: DRAIN_LIMIT, idle: Duration::from_secs(10) }
    }
}

/// Marks the connections that take another way to their backend than `dialer` would, and ends such flows. Returns the number of
/// marked connections. The next datagram of an ended flow opens a new one.
pub fn begin(suspended: &mut Suspended, dialer: &Dialer, limit: Duration, is_local: impl Fn(IpAddr) -> bool) -> usize {
    let mut local_hosts = BTreeMap::new();
    let mut takes_other_way = |backend: &SavedBackend| {
        if dialer.tunnel.is_none() {
            return backend.is_in_tunnel;
        }
        let ip = backend.address.ip();
        !backend.is_in_tunnel && !*local_hosts.entry(ip).or_insert_with(|| is_local(ip))
    };

    let mut count = 0;
    for connection in &mut suspended.connections {
        if connection.backend.as_ref().is_some_and(&mut takes_other_way) {
            connection.drain_ms.get_or_insert(limit.as_millis() as u64);
            count += 1;
        } else {
            connection.drain_ms = None;
        }
    }
    for flow in suspended.flows.extract_if(.., |flow| takes_other_way(&flow.backend)) {
        drop(suspended.store.take(flow.backend.socket));
    }
    count
}

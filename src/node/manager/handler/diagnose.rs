//! A manager's diagnostics. They are read from memory only, so they work without a leader or majority, with a hung
//! disk, and before the node has joined.

use super::*;
use skep_base::types::api::{Diagnosis, QueueReport};

impl NodeHandler {
    pub(super) fn diagnose(&mut self, now: Instant) -> Diagnosis {
        let metrics = self.http_metrics();
        let queues = self.metrics.queues().into_iter();
        Diagnosis {
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            node_id: self.identity.node_id,
            boot: self.identity.boot,
            uptime_ms: u64::try_from(now.since(Instant::default()).as_millis()).unwrap_or(u64::MAX),
            joined: self.member.is_some(),
            raft: self.report(),
            sync_count: self.sync.count(),
            sync_p50_us: self.sync.quantile_us(0.5),
            sync_p99_us: self.sync.quantile_us(0.99),
            queues: queues.map(|(name, depth, capacity)| QueueReport { name, depth, capacity }).collect(),
            events: self.raft.events(now),
            metrics,
        }
    }

    /// The answer to an HTTP request, without the gauges of services, whose size grows with the swarm.
    pub(super) fn probe(&mut self, path: &str) -> (u16, &'static str, String) {
        self.refreshed = None;
        self.refresh(monotonic());
        match &self.member {
            Some(member) => {
                member.requests.load().show(&self.metrics);
                control::http(path, &member.requests.service().control.context, &member.store, &self.metrics)
            }
            None => self.joiner().http(path),
        }
    }

    fn http_metrics(&mut self) -> String {
        match &self.member {
            Some(_) => self.probe("/metrics").2,
            None => self.metrics.render(),
        }
    }
}

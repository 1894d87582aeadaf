//! The daemon's thread `tunnel`: tells the shim what the tunnel should be, and asks how it is.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::reach;
use crate::executor::access::Helpers;
use crate::network::driver::NetworksClient;
use crate::network::state::{TunnelState, TunnelStatus};
use crate::network::tunnel::requirements;
use crate::shim::layout::Layout;
use skep_base::sys::error::Context as _;
use skep_base::sys::metrics::{Gauge, Metrics};
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;
use skep_base::types::workload::tunnel::{DEFAULT_PORT, Fault, Report};

#[derive(Debug)]
pub struct Tunnel {
    shared: Arc<Shared>,
    wake: Option<Wake>,
}

#[derive(Debug)]
struct Shared {
    client: NetworksClient,
    port: u16,
    wanted: Mutex<Option<TunnelState>>,
    report: Mutex<Report>,
    must_stop: AtomicBool,
    failed: Gauge,
    /// By fault; `None` counts the peers that answer.
    peers: Vec<(Option<Fault>, Gauge)>,
}

impl Tunnel {
    /// Begins with the shim's last report. A node that stated no key for a moment would be dropped by its peers.
    pub fn new(data_dir: &Path, port: Option<u16>, metrics: &Metrics) -> Self {
        let client = NetworksClient::new(Layout::of(data_dir).network());
        let gauge = |fault: Option<Fault>| {
            (fault, metrics.gauge(&format!("skep_node_tunnel_peers{{state=\"{}\"}}", fault.map_or("ok", Fault::name))))
        };
        let shared = Shared {
            report: Mutex::new(client.saved_tunnel_report()),
            client,
            port: port.unwrap_or(DEFAULT_PORT),
            wanted: Mutex::default(),
            must_stop: AtomicBool::new(false),
            failed: metrics.gauge("skep_node_tunnel_failed"),
            peers: [None].into_iter().chain(Fault::ALL.map(Some)).map(gauge).collect(),
        };
        Self { shared: Arc::new(shared), wake: None }
    }

    /// A node without `helpers` has no shim, and so no traffic.
    pub fn set(&mut self, mut state: Option<TunnelState>, helpers: Option<Helpers>) {
        if let Some(state) = &mut state {
            state.own.end.port = self.shared.port;
        }
        let is_needed = state.is_some() || self.shared.client.has_tunnel();
        *lock(&self.shared.wanted) = state;
        if let Some(helpers) = helpers
            && is_needed
            && self.wake.is_none()
        {
            let shared = self.shared.clone();
            let start = |wake: Wake| {
                let own = wake.clone();
                thread::spawn("tunnel", move || run(&shared, &helpers, &own)).map(|_| wake)
            };
            self.wake = Wake::new().and_then(start).inspect_err(|error| warn!("cannot keep the tunnel: {error}")).ok();
        }
        if let Some(wake) = &self.wake {
            wake.wake();
        }
    }

    /// Ends the thread, and leaves the tunnel as it is.
    pub fn stop(&self) {
        self.shared.must_stop.store(true, Ordering::SeqCst);
        if let Some(wake) = &self.wake {
            wake.wake();
        }
    }

    /// Before the node has a tunnel, the report says what it would lack. The managers can then refuse a join that needs one.
    pub fn report(&self) -> Report {
        let mut report = lock(&self.shared.report).clone();
        if report.end.is_none() && report.error.is_none() {
            report.error = requirements::foresee().err().map(|error| error.to_string());
        }
        report
    }
}

impl Shared {
    /// `sent` is what the shim is known to have.
    fn exchange(&self, sent: &mut Option<Option<TunnelState>>) -> io::Result<TunnelStatus> {
        let wanted = lock(&self.wanted).clone();
        let status = match sent.take() {
            _ if wanted.is_none() && !self.client.has_tunnel() => TunnelStatus::default(),
            Some(known) if known == wanted => self.client.tunnel_status()?,
            _ => self.client.set_tunnel(wanted.clone())?,
        };
        // A new shim has only what the last one could save.
        *sent = status.is_current.then_some(wanted);
        Ok(status)
    }

    fn note(&self, status: TunnelStatus) {
        for (fault, gauge) in &self.peers {
            gauge
                .set(status.peers.iter().filter(|peer| peer.verdict == Some(fault.map_or(Ok(()), Err))).count() as u64);
        }
        self.failed.set(status.report.error.is_some().into());
        *lock(&self.report) = status.report;
    }
}

fn run(shared: &Shared, helpers: &Helpers, wake: &Wake) {
    let mut sent = None;
    while !shared.must_stop.load(Ordering::SeqCst) {
        // Any job for a helper starts a shim.
        let status = shared.exchange(&mut sent).or_else(|_| {
            reach::devices(helpers, Default::default())?;
            shared.exchange(&mut sent).context("its shim does not answer")
        });
        let wanted = sent.as_ref().and_then(Option::as_ref);
        let is_calm = status.as_ref().ok().zip(wanted).is_some_and(|(status, wanted)| is_settled(status, wanted));
        match status {
            Ok(status) => shared.note(status),
            // The tunnel outlives the shim, so its key stays valid.
            Err(error) => lock(&shared.report).error = Some(error.to_string()),
        }
        let is_idle = lock(&shared.wanted).is_none() && !shared.client.has_tunnel();
        let interval = if is_calm { SETTLED_INTERVAL } else { INTERVAL };
        wake.wait(None, if is_idle { IDLE } else { interval });
    }
}

/// Nobody waits for the next report of such a tunnel, and a fault takes longer than the interval to be found.
fn is_settled(status: &TunnelStatus, wanted: &TunnelState) -> bool {
    status.report.error.is_none()
        && status.report.follows == Some((wanted.settings.encryption, wanted.settings.key_generation))
        && status.peers.iter().all(|peer| peer.verdict == Some(Ok(())))
}

const INTERVAL: Duration = Duration::from_secs(1);
const SETTLED_INTERVAL: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(3600);

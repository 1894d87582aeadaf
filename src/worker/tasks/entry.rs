//! The daemon's thread `entry`, which sends the shim the plan of an entry node and fetches the shim's report.
//!
//! The thread starts when the node first becomes an entry node. It never writes private keys to the disk.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::https_view::EntryView;
use super::reach;
use crate::executor::NodeInfo;
use crate::executor::access::Helpers;
use crate::https::client::ShimClient;
use crate::https::protocol::{Plan, Request, Response, Server, Site, Status};
use crate::network::overlay::names::tunnel_path;
use crate::network::proxy;
use crate::network::resolver::Resolver;
use crate::shim::layout::Layout;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::wake::Wake;
use skep_base::types::workload::Backend;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::https::entry::{EntryCause, EntryFault, EntryReport, ProbeResult};
use skep_base::types::workload::https::route::{HttpRoute, ServiceRoutes};
use skep_base::types::workload::tunnel::{self, Encryption};

/// The task manager's handle of the thread. The shim's side is `https::proxy::EntryProxy`.
#[derive(Debug)]
pub struct EntryThread {
    shared: Arc<Mailbox>,
    /// Wakes the thread. `None` until the thread has started.
    wake: Option<Wake>,
}

/// What the task manager and the thread share.
#[derive(Debug)]
struct Mailbox {
    node: NodeInfo,
    /// Wakes the task manager when there is a new report.
    on_report: Wake,
    inputs: Mutex<Inputs>,
    outputs: Mutex<Outputs>,
    must_stop: AtomicBool,
}

/// What the task manager gives the thread.
#[derive(Clone, Debug, Default)]
struct Inputs {
    /// What the node must serve. `None` if it is not an entry node.
    view: Option<Arc<EntryView>>,
    certificates: Arc<Vec<Certificate>>,
    is_shutting_down: bool,
    is_turned_away: bool,
}

/// What the thread gives the task manager.
#[derive(Debug, Default)]
struct Outputs {
    report: Option<EntryReport>,
    /// Whether the proxy dials through the tunnel. `None` while that is not known.
    is_encrypted: Option<bool>,
    /// See [`Status::draining_connections`].
    draining_connections: u64,
}

impl EntryThread {
    pub fn new(node: &NodeInfo, on_report: Wake) -> Self {
        let mailbox = Mailbox {
            node: node.clone(),
            on_report,
            inputs: Mutex::default(),
            outputs: Mutex::default(),
            must_stop: AtomicBool::new(false),
        };
        Self { shared: Arc::new(mailbox), wake: None }
    }

    /// Sets what the node must serve, and starts the thread if it is needed. `view` is `None` if the node is not an
    /// entry node. `helpers` is `None` if the node has no shim.
    pub fn set(&mut self, view: Option<EntryView>, helpers: Option<Helpers>) {
        // The mark on disk means that an earlier daemon has left a proxy, which the thread may have to stop.
        let is_needed = view.is_some() || self.shared.layout().entry_mark().exists();
        lock(&self.shared.inputs).view = view.map(Arc::new);
        if is_needed && self.wake.is_none() {
            let shared = self.shared.clone();
            let start = |wake: Wake| {
                let runner = PlanSender::new(shared, helpers, wake.clone());
                thread::spawn("entry", move || runner.run()).map(|_| wake)
            };
            self.wake = Wake::new().and_then(start).inspect_err(|error| warn!("cannot serve HTTPS: {error}")).ok();
        }
        self.wake_thread();
    }

    pub fn set_certificates(&self, certificates: Vec<Certificate>) {
        let mut inputs = lock(&self.shared.inputs);
        if *inputs.certificates != certificates {
            inputs.certificates = Arc::new(certificates);
            self.wake_thread();
        }
    }

    /// Makes the health path fail from now on, even if no manager hears of the shutdown.
    pub fn begin_shutdown(&self) {
        if !std::mem::replace(&mut lock(&self.shared.inputs).is_shutting_down, true) {
            self.wake_thread();
        }
    }

    /// A node that the managers have turned away gives up the floating address, and its health path fails.
    pub fn set_turned_away(&self, is_turned_away: bool) {
        lock(&self.shared.inputs).is_turned_away = is_turned_away;
        self.wake_thread();
    }

    /// Stops a proxy that an earlier daemon has left. Without a plan, nothing else makes it give up the floating address.
    pub fn stop_inherited_proxy(&mut self, helpers: Option<Helpers>) {
        if self.wake.is_none() {
            self.set(None, helpers);
        }
    }

    /// Ends the thread, and leaves the proxy as it is.
    pub fn stop(&self) {
        self.shared.must_stop.store(true, Ordering::SeqCst);
        self.wake_thread();
    }

    /// Returns the latest report, or `None` if the node is not an entry node.
    pub fn report(&self) -> Option<EntryReport> {
        lock(&self.shared.outputs).report.clone()
    }

    /// Whether the proxy sends its requests as this setting demands. That is true for a node without a proxy.
    pub fn follows(&self, encryption: Encryption) -> bool {
        let is_entry = lock(&self.shared.inputs).view.is_some();
        let outputs = lock(&self.shared.outputs);
        !is_entry || (outputs.is_encrypted == Some(encryption == Encryption::On) && outputs.draining_connections == 0)
    }

    /// See [`Status::draining_connections`].
    pub fn draining_connections(&self) -> u64 {
        lock(&self.shared.outputs).draining_connections
    }

    fn wake_thread(&self) {
        if let Some(wake) = &self.wake {
            wake.wake();
        }
    }
}

impl Mailbox {
    fn layout(&self) -> Layout {
        Layout::of(&self.node.data_dir)
    }
}

/// The state of the thread.
struct PlanSender {
    shared: Arc<Mailbox>,
    helpers: Option<Helpers>,
    wake: Wake,
    client: ShimClient,
    resolver: Resolver,
    /// The address at which the plan reaches this node's own tasks.
    own_ip: Option<IpAddr>,
    /// The plan's random id, the plan, and the view that it was made from.
    plan: Option<(u64, Plan, Arc<EntryView>)>,
    /// The certificates, after their random id.
    certificates: (u64, Arc<Vec<Certificate>>),
    /// The shim's last answer.
    status: Status,
    /// Whether the shim may be running a proxy.
    may_serve: bool,
}

impl PlanSender {
    fn new(shared: Arc<Mailbox>, helpers: Option<Helpers>, wake: Wake) -> Self {
        let layout = shared.layout();
        let resolved = wake.clone();
        Self {
            client: ShimClient::new(layout.https_socket()),
            resolver: Resolver::new(Arc::new(move || resolved.wake())),
            own_ip: None,
            plan: None,
            certificates: (OsEntropy.next_u64(), Arc::default()),
            status: Status::default(),
            may_serve: layout.entry_mark().exists(),
            shared,
            helpers,
            wake,
        }
    }

    fn run(mut self) {
        while !self.shared.must_stop.load(Ordering::SeqCst) {
            let Inputs { view, certificates, is_shutting_down, is_turned_away } = lock(&self.shared.inputs).clone();
            if !Arc::ptr_eq(&certificates, &self.certificates.1) {
                self.certificates = (OsEntropy.next_u64(), certificates);
            }
            let pause = match view {
                Some(view) => self.serve(view, is_shutting_down || is_turned_away),
                None => self.withdraw(),
            };
            self.wake.wait(None, pause);
        }
    }

    /// Sends the shim what it lacks, and publishes its report. Returns the time until the next call.
    fn serve(&mut self, view: Arc<EntryView>, must_leave: bool) -> Duration {
        self.update_plan(view, must_leave);
        let Some((plan_id, plan, _)) = &self.plan else { return INTERVAL };
        if !self.may_serve {
            self.may_serve = true;
            // The mark tells the next daemon that there is a proxy to stop. On a full disk, only this daemon knows.
            let layout = self.shared.layout();
            let _ = layout.create().and_then(|()| fs::write(layout.entry_mark(), ""));
        }
        let (certificates_id, certificates) = &self.certificates;
        let lacks_plan = self.status.plan_id != Some(*plan_id);
        let lacks_certificates = self.status.certificates_id != Some(*certificates_id);
        let request = if lacks_plan || lacks_certificates {
            Request::Apply {
                plan: lacks_plan.then(|| (*plan_id, Box::new(plan.clone()))),
                certificates: lacks_certificates.then(|| (*certificates_id, certificates.to_vec())),
            }
        } else {
            Request::Status
        };

        let mut report = match self.call(&request) {
            Ok(status) => {
                self.status = status;
                // A shim that has just started lacks both, and gets them with the next call.
                if self.status.plan_id != Some(*plan_id) || self.status.certificates_id != Some(*certificates_id) {
                    return BUSY_INTERVAL;
                }
                self.status.report.clone()
            }
            // The last report still holds, because HAProxy outlives its shim and keeps its servers.
            Err(error) => {
                let fault = Some(EntryFault { cause: EntryCause::NoShim, detail: error.to_string() });
                EntryReport { fault, ..self.status.report.clone() }
            }
        };

        let may_be_outdated = match report.fault.as_ref().map(|fault| fault.cause) {
            None => report.applied != plan.revision,
            Some(EntryCause::NoShim) => self.helpers.is_some(),
            Some(EntryCause::Failed) => true,
            // With any other fault there is no proxy, so the stop of a task need not wait for this node.
            Some(_) => false,
        };
        report.node = self.shared.node.id;
        if !may_be_outdated {
            report.applied = plan.revision;
        }
        let is_quiet = !may_be_outdated && report.busy.is_empty() && !is_probing(&report);
        let is_settled = report.fault.is_some() || is_quiet;
        let is_encrypted = if may_be_outdated { None } else { Some(plan.namespace.is_some()) };
        self.publish(Some(report), is_encrypted);
        if is_settled { INTERVAL } else { BUSY_INTERVAL }
    }

    /// Stops the proxy of a node that is not an entry node. Returns the time until the next call.
    fn withdraw(&mut self) -> Duration {
        self.plan = None;
        self.status = Status::default();
        self.publish(None, None);
        if self.may_serve && self.helpers.is_some() && self.call(&Request::Stop).is_err() {
            return INTERVAL;
        }
        self.may_serve = false;
        // If the mark cannot be deleted, the next daemon only sends one needless request.
        let _ = fs::remove_file(self.shared.layout().entry_mark());
        IDLE
    }

    /// Makes a new plan if the view or an address has changed. Until the host names of all nodes have been looked up
    /// once, the old plan stays, so that the proxy keeps its servers.
    fn update_plan(&mut self, view: Arc<EntryView>, must_leave: bool) {
        // The tunnel's addresses follow from node ids, so with encryption no name is looked up.
        let services: &[Arc<ServiceRoutes>] = if view.is_encrypted { &[] } else { &view.services };
        let dialled = || services.iter().flat_map(|service| service.dialled());
        let mut has_new_addresses = self.resolver.refresh(dialled());
        let node = &self.shared.node;
        let own = dialled().find(|backend| backend.node == node.id);
        let own_ip = own.map(|own| proxy::own_ip(self.resolver.get(&own.host), node.listen_ip));
        has_new_addresses |= own_ip != self.own_ip;

        let is_leaving = view.config.is_leaving || must_leave;
        let is_current = self
            .plan
            .as_ref()
            .is_some_and(|(_, plan, source)| Arc::ptr_eq(source, &view) && plan.config.is_leaving == is_leaving);
        if (is_current && !has_new_addresses) || !self.resolver.has_looked_up(dialled()) {
            return;
        }

        self.own_ip = own_ip;
        let address = |backend: &Backend| {
            if view.is_encrypted {
                Some(SocketAddr::from((tunnel::address(backend.node), backend.port)))
            } else if backend.node == node.id {
                own_ip.map(|ip| SocketAddr::new(ip, backend.port))
            } else {
                self.resolver.address_of(backend, &node.exposure)
            }
        };
        let mut sites = Vec::new();
        for service in &view.services {
            sites.extend(service.routes.iter().map(|route| site(service, route, &address)));
        }
        let mut plan = Plan {
            node: node.id,
            revision: view.revision,
            config: view.config.clone(),
            listen_ips: node.exposure.ingress_ips(node.listen_ip),
            namespace: view.is_encrypted.then(|| tunnel_path(node.id)),
            sites,
        };
        plan.config.is_leaving = is_leaving;
        self.plan = Some((OsEntropy.next_u64(), plan, view));
    }

    /// Sends a request to the shim, and returns the shim's status. It starts a shim if none answers.
    fn call(&self, request: &Request) -> io::Result<Status> {
        let helpers = self.helpers.as_ref().context("the node has none of skep's own executors, and so no shim")?;
        let response = self.client.call(request).or_else(|_| {
            // This job is sent only because any job for a helper starts a shim.
            reach::devices(helpers, Default::default())?;
            self.client.call(request).context("its shim does not answer")
        });
        match response? {
            Response::Status(status) => Ok(*status),
            _ => bail!("its shim has answered another request"),
        }
    }

    /// Gives the task manager a report, and wakes it if the report is new. With `is_encrypted` of `None`, the last
    /// known value stays.
    fn publish(&self, report: Option<EntryReport>, is_encrypted: Option<bool>) {
        let mut outputs = lock(&self.shared.outputs);
        outputs.draining_connections = self.status.draining_connections;
        if report.is_none() {
            outputs.is_encrypted = None;
        } else if is_encrypted.is_some() {
            outputs.is_encrypted = is_encrypted;
        }
        if outputs.report != report {
            outputs.report = report;
            self.shared.on_report.wake();
        }
    }
}

/// Whether the shim still awaits the first probe or visit of a task, or the first result of a round.
fn is_probing(report: &EntryReport) -> bool {
    let mut results = report.probes.iter().flatten().flat_map(|(_, ports)| ports.values());
    results.any(|result| *result == ProbeResult::Pending)
        || !report.unchecked_routes.is_empty()
        || report.withheld_tasks.values().any(|task| task.outcome.is_none())
        || report.visits.values().any(|visit| visit.outcome.is_none())
}

/// Makes the site for one route of a service. A backend for which `address` returns `None` is left out.
fn site(service: &ServiceRoutes, route: &HttpRoute, address: &impl Fn(&Backend) -> Option<SocketAddr>) -> Site {
    let servers = |by_port: &BTreeMap<u16, Vec<Backend>>| {
        let backends = route.port().and_then(|port| by_port.get(&port)).into_iter().flatten();
        backends.filter_map(|backend| Some(Server { task: backend.task, address: address(backend)? })).collect()
    };
    Site {
        route: route.clone(),
        service: service.service,
        outlook: service.outlook,
        probe: service.probe.clone(),
        visit_round: service.visit_round,
        page: route.error_page.as_ref().and_then(|name| service.pages.get(name)).cloned(),
        pause: service.pauses.iter().find(|pause| pause.host == route.host).cloned(),
        service_name: service.service_name.clone(),
        users: route.unsealed().auth_secret.and_then(|name| service.users.get(&name)).cloned().unwrap_or_default(),
        servers: servers(&service.backends),
        unready_servers: servers(&service.unready),
    }
}

const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two requests to the shim while a deploy or the stop of a task may be waiting for this node.
const BUSY_INTERVAL: Duration = Duration::from_millis(25);
const IDLE: Duration = Duration::from_secs(3600);

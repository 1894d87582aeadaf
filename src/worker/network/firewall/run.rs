//! The `firewall` thread.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;

use super::host_ports::{self, Delivery, Family};
use super::{State, route_ports, rules};
use crate::linux::net::{has_chain, nft};
use crate::network::files::StateFiles;
use skep_base::sys::lookup;
use skep_base::sys::mutex::lock;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::sys::wake::Wake;
use skep_base::types::NodeId;

pub struct Handle {
    shared: Arc<Shared>,
    /// The number of the last state that was sent.
    sent: u64,
    thread: Thread,
}

struct Shared {
    inbox: Latest<(u64, State)>,
    wake: Wake,
    /// The number of the last state that the thread has dealt with.
    applied: AtomicU64,
    must_stop: AtomicBool,
    /// Why the host's firewall does not apply to the ports in host mode.
    host_ports_error: Mutex<Option<String>>,
    /// Why the task ports are not filtered.
    task_ports_error: Mutex<Option<String>>,
}

impl Handle {
    pub fn start(files: StateFiles, on_applied: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            inbox: Latest::default(),
            wake: Wake::new()?,
            applied: AtomicU64::new(0),
            must_stop: AtomicBool::new(false),
            host_ports_error: Mutex::default(),
            task_ports_error: Mutex::default(),
        });
        let runner = Runner {
            files,
            shared: shared.clone(),
            state: State::default(),
            is_saved: true,
            scripts: BTreeMap::new(),
            delivery: Delivery::Translated,
            names: BTreeMap::new(),
            resolve_at: Instant::default(),
        };
        Ok(Self { shared, sent: 0, thread: thread::spawn("firewall", move || runner.run(&*on_applied))? })
    }

    pub(super) fn send(&mut self, state: State) {
        self.sent += 1;
        self.shared.inbox.put((self.sent, state));
        self.shared.wake.wake();
    }

    pub fn is_current(&self) -> bool {
        self.shared.applied.load(Ordering::SeqCst) == self.sent
    }

    pub fn host_ports_error(&self) -> Option<String> {
        lock(&self.shared.host_ports_error).clone()
    }

    pub fn task_ports_error(&self) -> Option<String> {
        lock(&self.shared.task_ports_error).clone()
    }

    /// False if the thread has not ended in time.
    pub fn finish(self, patience: Duration) -> bool {
        self.shared.must_stop.store(true, Ordering::SeqCst);
        self.shared.wake.wake();
        self.thread.join(patience)
    }
}

struct Runner {
    files: StateFiles,
    shared: Arc<Shared>,
    state: State,
    is_saved: bool,
    /// What `nft` last ran with success, by table.
    scripts: BTreeMap<String, String>,
    /// It is [`Delivery::Relayed`] once the kernel has refused the other.
    delivery: Delivery,
    /// The addresses of the nodes that have a host name.
    names: BTreeMap<String, Vec<IpAddr>>,
    resolve_at: Instant,
}

impl Runner {
    fn run(mut self, on_applied: &dyn Fn()) {
        loop {
            let must_stop = self.shared.must_stop.load(Ordering::SeqCst);
            if let Some((number, state)) = self.shared.inbox.take() {
                let before = std::mem::replace(&mut self.state, state);
                if !self.state.is_wanted() || before.is_wanted() && before.node != self.state.node {
                    remove(&self.files, if before.is_wanted() { before.node } else { self.state.node });
                    self.scripts.clear();
                    *lock(&self.shared.task_ports_error) = None;
                }
                self.is_saved = false;
                self.delivery = Delivery::Translated;
                self.enforce();
                self.shared.applied.store(number, Ordering::SeqCst);
                on_applied();
            } else if !must_stop {
                self.enforce();
            }
            if must_stop {
                return;
            }
            self.shared.wake.wait(None, if self.state.is_wanted() { CHECK_INTERVAL } else { IDLE });
        }
    }

    fn enforce(&mut self) {
        if !self.state.is_wanted() {
            return;
        }
        // First, so that the next shim knows of the table. On a full disk the ports are guarded all the same.
        self.is_saved = self.is_saved || self.save().is_ok();
        self.guard_host_ports();
        self.resolve_names();
        let error = self.guard_task_ports().and(self.guard_route_ports()).err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *lock(&self.shared.task_ports_error), error.clone());
        if error != before {
            match &error {
                Some(error) => warn!("cannot filter the task ports: {error}"),
                None => info!("the task ports are closed to all but the swarm's nodes"),
            }
        }
        // The log has it too.
        let _ = match &error {
            Some(error) if before.as_ref() != Some(error) => fs::write(self.files.firewall_error(), error),
            Some(_) => Ok(()),
            None => fs::remove_file(self.files.firewall_error()),
        };
    }

    fn guard_task_ports(&mut self) -> io::Result<()> {
        let node = self.state.node;
        if !self.state.guards_task_ports() {
            return self.load(rules::table(node), None);
        }
        if self.state.peers.is_none() {
            // An old list would shut out the nodes that join.
            self.load(rules::table(node), None)?;
            bail!("{NO_PEERS}");
        }
        let script = rules::guard(node, &self.state.filtered_ports(), &self.admitted());
        self.load(rules::table(node), Some(script))
    }

    fn guard_route_ports(&mut self) -> io::Result<()> {
        let mut own = BTreeSet::new();
        let mut others = BTreeSet::new();
        if self.state.guards_route_ports() {
            own.extend(self.state.reserved_for_routes.values().flatten().chain(&self.state.route_ports.own));
            for (host, ports) in &self.state.route_ports.others {
                for ip in self.addresses(host) {
                    others.extend(ports.iter().map(|port| (ip, *port)));
                }
            }
        }
        let script = route_ports::script(self.state.node, &own, &others, &self.admitted());
        self.load(route_ports::table(self.state.node), script)
    }

    /// If this fails, no container with such a port starts, and `skep doctor` names the ports of those that run.
    fn guard_host_ports(&mut self) {
        let mut result = self.load_host_ports(Family::Ipv4, self.delivery);
        if self.delivery == Delivery::Translated && !self.state.firewalled.is_empty() {
            if let Err(error) = &result {
                // Each later attempt would fail in the same way.
                if self.load_host_ports(Family::Ipv4, Delivery::Relayed).is_ok() {
                    warn!(
                        "the ports of skep.firewall are relayed, so tasks do not see their clients' addresses: {error}"
                    );
                    self.delivery = Delivery::Relayed;
                    result = Ok(());
                }
            } else {
                result = host_ports::loosen_loopback();
            }
        }
        // A kernel that cannot translate IPv6 lets no engine do so either.
        let _ = self.load_host_ports(Family::Ipv6, Delivery::Relayed);
        let error = result.err().map(|error| error.to_string());
        let before = std::mem::replace(&mut *lock(&self.shared.host_ports_error), error.clone());
        if let Some(error) = error.filter(|error| before.as_ref() != Some(error)) {
            warn!("cannot put the ports of skep.firewall behind the host's firewall: {error}");
        }
    }

    fn load_host_ports(&mut self, family: Family, delivery: Delivery) -> io::Result<()> {
        let script = host_ports::script(self.state.node, family, &self.state.firewalled_ports(), delivery);
        self.load(host_ports::table(self.state.node, family), script)
    }

    /// Runs a table's script unless the table has those rules. Without a script it deletes the table.
    fn load(&mut self, table: String, script: Option<String>) -> io::Result<()> {
        let loaded = self.scripts.remove(&table);
        let has_rules = has_chain(&table, rules::CHECK);
        let Some(script) = script else {
            return if has_rules || loaded.is_some() { nft(&rules::remove(&table)) } else { Ok(()) };
        };
        if !has_rules || loaded.as_ref() != Some(&script) {
            nft(&script)?;
        }
        self.scripts.insert(table, script);
        Ok(())
    }

    /// Looks up the nodes that have a host name.
    fn resolve_names(&mut self) {
        let is_due = monotonic() >= self.resolve_at;
        let mut before = std::mem::take(&mut self.names);
        for name in self.state.peers.iter().flatten().filter(|host| host.parse::<IpAddr>().is_err()) {
            let known = before.remove(name);
            let found = if is_due || known.is_none() { lookup::host(name).ok() } else { None };
            // A name server that is down must not shut a node out.
            let addresses = found.or(known);
            self.names.insert(name.clone(), addresses.unwrap_or_default());
        }
        if is_due {
            self.resolve_at = monotonic() + NAME_LIFETIME;
        }
    }

    /// Returns the nodes, and the other clients of task ports.
    fn admitted(&self) -> Vec<IpNet> {
        let nodes = self.state.peers.iter().flatten().flat_map(|host| self.addresses(host)).map(IpNet::from);
        let clients = self.state.clients.iter().flatten().filter_map(|network| network.parse().ok());
        nodes.chain(clients).collect()
    }

    /// Returns the addresses that a node's address or host name stands for.
    fn addresses(&self, host: &str) -> Vec<IpAddr> {
        let found = host.parse().map_or_else(|_| self.names.get(host).cloned().unwrap_or_default(), |ip| vec![ip]);
        found.iter().map(IpAddr::to_canonical).collect()
    }

    fn save(&self) -> io::Result<()> {
        let temporary = self.files.firewall().with_extension("new");
        fs::write(&temporary, serde_json::to_vec(&self.state)?)?;
        fs::rename(&temporary, self.files.firewall())
    }
}

/// Deletes the tables and the files, of which any may be missing.
pub fn remove(files: &StateFiles, node: NodeId) {
    let of_ipv4 = [rules::table(node), route_ports::table(node), host_ports::table(node, Family::Ipv4)];
    // Where `nft` fails, it has made no table either.
    let _ = nft(&of_ipv4.map(|table| rules::remove(&table)).concat());
    let _ = nft(&rules::remove(&host_ports::table(node, Family::Ipv6)));
    let _ = (fs::remove_file(files.firewall()), fs::remove_file(files.firewall_error()));
}

const NO_PEERS: &str = "the node's manager has not named the swarm's nodes, which needs this version of skep there";
/// How soon a flushed table is restored.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const NAME_LIFETIME: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(3600);

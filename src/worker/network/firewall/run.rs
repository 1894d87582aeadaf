//! The `firewall` thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;

use super::{State, rules};
use crate::base::sys::lookup;
use crate::base::sys::queue::Latest;
use crate::base::sys::thread::{self, Thread};
use crate::base::sys::time::{Instant, monotonic};
use crate::base::sys::wake::Wake;
use crate::base::types::NodeId;
use crate::worker::linux::net::{has_chain, nft};
use crate::worker::network::files::StateFiles;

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
}

impl Handle {
    pub fn start(files: StateFiles, on_applied: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let (applied, must_stop) = Default::default();
        let shared = Arc::new(Shared { inbox: Latest::default(), wake: Wake::new()?, applied, must_stop });
        let runner = Runner {
            files,
            shared: shared.clone(),
            state: State::default(),
            is_saved: true,
            script: None,
            error: None,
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
    /// What `nft` last ran with success.
    script: Option<String>,
    error: Option<String>,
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
                    (self.script, self.error) = (None, None);
                }
                self.is_saved = false;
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
        let error = self.apply().err();
        if error != self.error {
            match &error {
                Some(error) => warn!("the task ports of containers are open to everybody: {error}"),
                None => info!("the task ports of containers are closed to all but the swarm's nodes"),
            }
        }
        // The log has it too.
        let _ = match &error {
            Some(error) if self.error.as_ref() != Some(error) => fs::write(self.files.firewall_error(), error),
            Some(_) => Ok(()),
            None => fs::remove_file(self.files.firewall_error()),
        };
        self.error = error;
    }

    fn apply(&mut self) -> Result<(), String> {
        let node = self.state.node;
        let script = match self.admitted() {
            Some(admitted) => rules::guard(node, &self.state.ports.values().flatten().copied().collect(), &admitted),
            // An old list would shut out the nodes that join.
            None => rules::remove(node),
        };
        let has_peers = self.state.peers.is_some();
        if self.script.as_ref() != Some(&script) || has_peers && !has_chain(&rules::table(node), "check") {
            self.script = None;
            nft(&script)?;
            self.script = Some(script);
        }
        if has_peers { Ok(()) } else { Err(NO_PEERS.to_owned()) }
    }

    /// `None` while the nodes are not known.
    fn admitted(&mut self) -> Option<Vec<IpNet>> {
        let peers = self.state.peers.as_ref()?;
        let is_due = monotonic() >= self.resolve_at;
        let mut before = std::mem::take(&mut self.names);
        for name in peers.iter().filter(|host| host.parse::<IpAddr>().is_err()) {
            let known = before.remove(name);
            let found = (is_due || known.is_none()).then(|| lookup::host(name).ok()).flatten();
            // A name server that is down must not shut a node out.
            let addresses = found.or(known);
            self.names.insert(name.clone(), addresses.unwrap_or_default());
        }
        if is_due {
            self.resolve_at = monotonic() + NAME_LIFETIME;
        }
        let ips = peers.iter().filter_map(|host| host.parse().ok()).chain(self.names.values().flatten().copied());
        let clients = self.state.clients.iter().flatten().filter_map(|network| network.parse().ok());
        Some(ips.map(|ip: IpAddr| IpNet::from(ip.to_canonical())).chain(clients).collect())
    }

    fn save(&self) -> io::Result<()> {
        let temporary = self.files.firewall().with_extension("new");
        fs::write(&temporary, serde_json::to_vec(&self.state)?)?;
        fs::rename(&temporary, self.files.firewall())
    }
}

/// Deletes the table and the files, of which any may be missing.
pub fn remove(files: &StateFiles, node: NodeId) {
    // Where `nft` fails, it has made no table either.
    let _ = nft(&rules::remove(node));
    let _ = (fs::remove_file(files.firewall()), fs::remove_file(files.firewall_error()));
}

const NO_PEERS: &str = "the node's manager has not named the swarm's nodes, which needs this version of skep there";
/// How soon a flushed table is restored.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const NAME_LIFETIME: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(3600);

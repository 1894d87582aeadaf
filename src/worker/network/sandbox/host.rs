//! Makes the host route for its containers: `ip_forward`, the `nft` table, and a passage through its firewall.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::rules::{self, CHECKED, PORTS, table_name};
use super::{legacy, passage};
use crate::linux::net::{self, nft};
use crate::linux::procfs::boot_id;
use crate::network::overlay::names::gateway_prefix;
use crate::network::state::Sandbox;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::NodeId;
use skep_transport::links;

#[derive(Debug)]
pub struct Host {
    /// Holds a [`Forwarding`] if skep has turned `ip_forward` on.
    file: PathBuf,
    /// The rules in the chain of ports; `None` if the table must be loaded.
    ports: Option<BTreeSet<String>>,
    is_checked: bool,
    passage: Passage,
    /// The chain of the old iptables at the last look, if it could be read.
    legacy_chain: Option<Vec<u8>>,
}

#[derive(Debug)]
enum Passage {
    Unknown,
    Open,
    /// Each attempt may wait long for firewalld, so the pauses grow.
    Failed {
        retry_at: Instant,
        pause: Duration,
    },
}

/// The links that the host had when skep turned `ip_forward` on. The host was no router between them, and must not become
/// one. Links that come later belong to programs that want routing, such as an engine.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Forwarding {
    boot_id: String,
    links: Vec<String>,
    /// `br_netfilter` shows the frames that cross a bridge as routed from that bridge.
    non_bridges: Vec<String>,
}

impl Host {
    pub const fn new(file: PathBuf) -> Self {
        Self { file, ports: None, is_checked: false, passage: Passage::Unknown, legacy_chain: None }
    }

    pub fn recheck(&mut self, have_rules_changed: bool) {
        self.is_checked = false;
        let before = std::mem::replace(&mut self.legacy_chain, legacy::forward_chain().ok());
        let has_legacy_changed = before.is_none() || before != self.legacy_chain;
        if matches!(self.passage, Passage::Open) && (have_rules_changed || has_legacy_changed) {
            self.passage = Passage::Unknown;
        }
    }

    /// Returns the rules for ports that it has added.
    pub fn apply<'a>(
        &mut self,
        node: NodeId,
        sandboxes: impl Iterator<Item = &'a Sandbox>,
    ) -> io::Result<BTreeSet<String>> {
        let table = table_name(node);
        let is_routing = is_routing();
        if !std::mem::replace(&mut self.is_checked, true) {
            let has = |chain| net::has_chain(&table, chain);
            self.ports.take_if(|ports| !has("forward") || !has(CHECKED) || !ports.is_empty() && !has(PORTS));
            self.open_passage(node);
        }
        if !is_routing {
            self.ports = None;
            self.save_links()?;
        }
        let wanted: BTreeSet<String> = sandboxes.flat_map(rules::ports).collect();
        let added = self.ports.as_ref().map_or_else(|| wanted.clone(), |loaded| &wanted - loaded);
        let flush = format!("flush chain {table} {PORTS}\n");
        // Adding a rule is fast. A flush waits for the kernel to free the old ones.
        let (mut script, loaded) = match self.ports.take() {
            Some(loaded) if loaded.is_subset(&wanted) => (String::new(), loaded),
            Some(_) => (flush, BTreeSet::new()),
            None => {
                let Forwarding { links, non_bridges, .. } = self.load().unwrap_or_default();
                (rules::base(node, (&non_bridges, &links)) + &flush, BTreeSet::new())
            }
        };
        script.extend(wanted.difference(&loaded).map(|rule| format!("add rule {table} {PORTS} {rule}\n")));
        nft(&script)?;
        self.ports = Some(wanted);
        if !is_routing {
            net::set_sysctls(&[(IP_FORWARD, "1")])?;
        }
        Ok(added)
    }

    pub const fn retry_at(&self) -> Option<Instant> {
        if let Passage::Failed { retry_at, .. } = self.passage { Some(retry_at) } else { None }
    }

    /// A failure rejects no task, because overlays work without the passage.
    fn open_passage(&mut self, node: NodeId) {
        let pause = match self.passage {
            Passage::Unknown => RETRY_BACKOFF.after(Duration::ZERO),
            Passage::Failed { pause, retry_at } if monotonic() >= retry_at => RETRY_BACKOFF.after(pause),
            _ => return,
        };
        self.passage = match passage::open(node) {
            Ok(()) => Passage::Open,
            Err(error) => {
                warn!("the host's firewall may cut containers off: {error}");
                Passage::Failed { retry_at: monotonic() + pause, pause }
            }
        };
        // Else a second load of the same rules would look like no change.
        self.legacy_chain.take_if(|before| legacy::forward_chain().ok().as_ref() != Some(&*before));
    }

    /// Turns `ip_forward` off again, unless a new link suggests that another program needs it by now.
    pub fn remove(&mut self, node: NodeId) -> io::Result<()> {
        self.ports = None;
        self.is_checked = false;
        self.passage = Passage::Unknown;
        passage::close(node)
            .unwrap_or_else(|error| warn!("the host's firewall keeps its rules for containers: {error}"));
        if let Some(Forwarding { links, .. }) = self.load() {
            let is_known = |name: &String| {
                links.contains(name) || name.starts_with(&gateway_prefix(node)) || name.starts_with("skp")
            };
            if links::list()?.iter().all(|link| is_known(&link.ifname)) {
                net::set_sysctls(&[(IP_FORWARD, "0")])?;
            }
        }
        // There is no file on a host that routed before.
        let _ = fs::remove_file(&self.file);
        nft(&format!("add table {0}\ndelete table {0}\n", table_name(node)))
    }

    fn load(&self) -> Option<Forwarding> {
        serde_json::from_slice::<Forwarding>(&fs::read(&self.file).ok()?).ok().filter(|it| it.boot_id == boot_id())
    }

    fn save_links(&self) -> io::Result<()> {
        let mut forwarding = Forwarding { boot_id: boot_id(), ..Forwarding::default() };
        for link in
            links::list()?.into_iter().filter(|it| !it.ifname.starts_with("skg") && !it.ifname.contains(['"', '*']))
        {
            forwarding.non_bridges.extend((link.kind != "bridge").then(|| link.ifname.clone()));
            forwarding.links.push(link.ifname);
        }
        let save = || fs::write(&self.file, serde_json::to_vec(&forwarding)?);
        save().map_err(|error| io::Error::other(format!("cannot note the links of the host: {error}")))
    }
}

fn is_routing() -> bool {
    fs::read(format!("/proc/sys/net/{IP_FORWARD}")).is_ok_and(|value| value.starts_with(b"1"))
}

const IP_FORWARD: &str = "ipv4/ip_forward";
const RETRY_BACKOFF: Backoff<Duration> = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

//! Makes the host route for its containers: `ip_forward`, the `nft` table, and a passage through iptables.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::rules::{self, PORTS, table_name};
use crate::base::types::NodeId;
use crate::worker::linux::procfs::boot_id;
use crate::worker::network::overlay::names::gateway_prefix;
use crate::worker::network::overlay::system::{self, nft};
use crate::worker::network::state::Sandbox;

#[derive(Debug)]
pub struct Host {
    /// Holds a [`Forwarding`] if skep has turned `ip_forward` on.
    file: PathBuf,
    /// The rules in the chain of ports; `None` if the table must be loaded.
    ports: Option<BTreeSet<String>>,
    is_checked: bool,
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
        Self { file, ports: None, is_checked: false }
    }

    pub const fn recheck(&mut self) {
        self.is_checked = false;
    }

    pub fn apply<'a>(&mut self, node: NodeId, sandboxes: impl Iterator<Item = &'a Sandbox>) -> Result<(), String> {
        let (table, is_routing) = (table_name(node), is_routing());
        if !std::mem::replace(&mut self.is_checked, true) {
            self.ports.take_if(|_| !system::has_chain(&table, "forward"));
            set_iptables(node, true);
        }
        if !is_routing {
            self.ports = None;
            self.save_links()?;
        }
        let wanted: BTreeSet<String> = sandboxes.flat_map(rules::ports).collect();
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
        if is_routing { Ok(()) } else { system::set_sysctls(&[(IP_FORWARD, "1")]) }
    }

    /// Turns `ip_forward` off again, unless a new link suggests that another program needs it by now.
    pub fn remove(&mut self, node: NodeId) -> Result<(), String> {
        (self.ports, self.is_checked) = (None, false);
        set_iptables(node, false);
        if let Some(Forwarding { links, .. }) = self.load() {
            let is_known = |name: &String| {
                links.contains(name) || name.starts_with(&gateway_prefix(node)) || name.starts_with("skp")
            };
            if system::links()?.iter().all(|link| is_known(&link.ifname)) {
                system::set_sysctls(&[(IP_FORWARD, "0")])?;
            }
        }
        // There is no file on a host that routed before.
        let _ = fs::remove_file(&self.file);
        nft(&format!("add table {0}\ndelete table {0}\n", table_name(node)))
    }

    fn load(&self) -> Option<Forwarding> {
        serde_json::from_slice::<Forwarding>(&fs::read(&self.file).ok()?).ok().filter(|it| it.boot_id == boot_id())
    }

    fn save_links(&self) -> Result<(), String> {
        let mut forwarding = Forwarding { boot_id: boot_id(), ..Forwarding::default() };
        for link in
            system::links()?.into_iter().filter(|it| !it.ifname.starts_with("skg") && !it.ifname.contains(['"', '*']))
        {
            forwarding.non_bridges.extend((link.linkinfo.info_kind != "bridge").then(|| link.ifname.clone()));
            forwarding.links.push(link.ifname);
        }
        let save = || fs::write(&self.file, serde_json::to_vec(&forwarding)?);
        save().map_err(|error| format!("cannot note the links of the host: {error}"))
    }
}

fn is_routing() -> bool {
    fs::read(format!("/proc/sys/net/{IP_FORWARD}")).is_ok_and(|value| value.starts_with(b"1"))
}

/// Docker and ufw drop routed packets in iptables, and an accept in another table does not overrule that. The drops of
/// skep's own table stay in force.
fn set_iptables(node: NodeId, is_wanted: bool) {
    let iptables =
        |words: &str| system::run("iptables", &Vec::from_iter(["-w", "2"].into_iter().chain(words.split(' '))), "");
    let Ok(chain) = iptables("-S FORWARD") else { return };
    let is_wanted = is_wanted && (chain.contains("DROP") || chain.contains("REJECT"));
    for direction in ["-i", "-o"] {
        let rule = format!("FORWARD {direction} {}+ -j ACCEPT", gateway_prefix(node));
        if chain.contains(&rule) != is_wanted
            && let Err(error) = iptables(&format!("{} {rule}", if is_wanted { "-I" } else { "-D" }))
        {
            warn!("cannot change the rules for containers in iptables: {error}");
        }
    }
}

const IP_FORWARD: &str = "ipv4/ip_forward";

//! The kernel's side of overlay networks: VXLAN between nodes, and the virtual addresses of services.
//!
//! ```text
//!  containers -- skb* ------ skp* ==|== patch -- br0 -- skv* ~~ UDP 4789 ~~ other nodes
//!                the engine's       |   a namespace for each network and node: the node's address,
//!                bridge, without    |   the virtual addresses, their nft rules and the DNS sockets
//!                an address         |
//! ```
//!
//! The host has no address and no route on an overlay, so the overlay's subnet may overlap the host's own networks. The
//! VXLAN device floods to the network's other nodes and learns from their answers. It therefore needs no container's MAC
//! address, which some engines draw at random.
//!
//! The VXLAN device of an encrypted overlay has its UDP socket in the namespace of the `tunnel`, which must exist.
//!
//! [`Kernel::apply`] makes the kernel match a list of overlays. `plan` decides what to run, and `linux::net` runs `ip`,
//! `bridge` and `nft`. What changes with every task goes over netlink instead (`balancer`, `sockets`). The caller needs root, and
//! may block for as long as those programs take.
//!
//! Not here: the engine's bridge (`docker`), names (`dns`), and addresses (`allocator`).
//!
//! Invariants: the host's firewall guards a VXLAN id for as long as its device exists. All state is in the kernel and
//! outlives this process; a new [`Kernel`] adopts what is intact without disturbing traffic. Every name contains a hash of
//! the node's id, so nodes that share a machine leave each other alone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::MetadataExt as _;

use rustix::thread::CapabilitySet;

use crate::linux::net::{self, in_namespace, nft};
use skep_base::sys::child::find_program;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::network::Overlay;
use skep_base::types::{NodeId, ObjectId};
use skep_transport::links::{self, Link};

mod balancer;
mod coalescing;
pub mod conntrack;
pub mod names;
mod plan;
pub mod sample;
mod sockets;
#[cfg(test)]
mod tests;

pub use names::{Names, gateway_bridge, node_tag};
pub use plan::{BRIDGE, Chain, NOTICE_PORT, TUNNEL_VXLAN_PORT, VXLAN_PORT, mac, set, table};
use plan::{Contents, OverlayPlan};
use sockets::Sockets;

/// The addresses of the hosts that overlays name.
pub type Hosts = BTreeMap<String, IpAddr>;

/// The overlays of one node in the kernel.
#[derive(Debug)]
pub struct Kernel {
    node: NodeId,
    /// The host's links; `None` if they must be read again.
    links: Option<Vec<Link>>,
    /// The firewall script that was last loaded; `None` if that is unknown.
    guard: Option<String>,
    /// The same for the tunnel's namespace.
    tunnel_guard: Option<String>,
    applied: BTreeMap<ObjectId, (OverlayPlan, Sockets)>,
    /// `br_netfilter` was loaded when the namespaces were last configured.
    has_bridge_filter: bool,
}

impl Kernel {
    pub const fn new(node: NodeId) -> Self {
        Self { node, links: None, guard: None, tunnel_guard: None, applied: BTreeMap::new(), has_bridge_filter: false }
    }

    /// Builds and updates these overlays, and removes the node's others. Returns why each overlay that failed did so.
    pub fn apply(&mut self, overlays: &[Overlay], hosts: &Hosts, has_engine: bool) -> BTreeMap<ObjectId, String> {
        let errors = self
            .try_apply(overlays, hosts, has_engine)
            .unwrap_or_else(|error| overlays.iter().map(|overlay| (overlay.id, error.to_string())).collect());
        if !errors.is_empty() {
            self.links = None;
        }
        errors
    }

    /// As [`Self::apply`], for an overlay of which only the endpoints have changed. After `None` the overlay needs that call, which
    /// also reports the error.
    pub fn follow_endpoints(&mut self, overlay: &Overlay) -> Option<()> {
        let (before, mut sockets) = self.applied.remove(&overlay.id)?;
        let plan = before.with_endpoints(overlay);
        update(&plan, Some(&before), &mut sockets).ok()?;
        self.applied.insert(overlay.id, (plan, sockets));
        Some(())
    }

    /// The MTU of the containers on an overlay; `None` unless the overlay is built.
    pub fn container_mtu(&self, overlay: ObjectId) -> Option<u32> {
        self.applied.get(&overlay).map(|(plan, _)| plan.container_mtu)
    }

    /// Makes the next [`Self::apply`] repair what others have deleted, as a reload of the host's firewall does.
    pub fn recheck(&mut self) {
        self.links = None;
        // Without overlays the script deletes the table, and to run it again would be another change to check.
        let removal = plan::guard(self.node, std::iter::empty());
        self.guard.take_if(|loaded| *loaded != removal && !net::has_chain(&names::guard_table(self.node), "input"));
        let has_guard = || Ok(net::has_chain(plan::TUNNEL_TABLE, "input"));
        self.tunnel_guard.take_if(|_| !in_namespace(&names::tunnel_path(self.node), has_guard).unwrap_or(false));
        self.applied.retain(|_, (_, sockets)| net::has_chain_through(&sockets.netfilter, "ip skep", "prerouting"));
        self.configure_namespaces();
    }

    /// Makes the next [`Self::apply`] move the encrypted overlays to a new namespace of the tunnel.
    pub fn follow_tunnel(&mut self) {
        self.tunnel_guard = None;
        self.applied.retain(|_, (plan, _)| !plan.is_encrypted);
    }

    pub const fn has_bridge_filter(&self) -> bool {
        self.has_bridge_filter
    }

    /// To be called about once a second beside an engine. Docker loads `br_netfilter` when it first needs it, and the module then turns
    /// itself on in every namespace, where it breaks virtual addresses.
    pub fn follow_bridge_filter(&mut self) {
        if !self.has_bridge_filter && net::has_bridge_filter() {
            self.configure_namespaces();
        }
    }

    /// Forgets all connections through virtual addresses to these tasks. The next packet of each is answered with a reset.
    pub fn end_connections(&self, overlay: ObjectId, tasks: &BTreeSet<Ipv4Addr>) {
        if !tasks.is_empty()
            && let Some((_, sockets)) = self.applied.get(&overlay)
        {
            delete_flows(sockets, &|flow| flow.destination != flow.backend && tasks.contains(&flow.backend));
        }
    }

    /// Includes the namespaces that an earlier process has built.
    fn configure_namespaces(&mut self) {
        self.has_bridge_filter = net::has_bridge_filter();
        for names in net::namespaces().iter().filter_map(|name| Names::of_namespace(self.node, name)) {
            // `apply` finds and reports a namespace that is broken.
            let _ = in_namespace(&names.path(), || net::set_sysctls(&plan::NAMESPACE_SYSCTLS));
        }
    }

    fn try_apply(
        &mut self,
        overlays: &[Overlay],
        hosts: &Hosts,
        has_engine: bool,
    ) -> io::Result<BTreeMap<ObjectId, String>> {
        let has_new = overlays.iter().any(|overlay| !self.applied.contains_key(&overlay.id));
        let links = match self.links.take() {
            Some(known) if !has_new => known,
            _ => links::list()?,
        };
        let mut plans = BTreeMap::new();
        let mut errors = BTreeMap::new();
        for overlay in overlays {
            match OverlayPlan::new(overlay, self.node, hosts, &links) {
                Ok(mut plan) => {
                    plan.has_engine = has_engine;
                    plans.insert(overlay.id, plan);
                }
                Err(error) => drop(errors.insert(overlay.id, error.to_string())),
            }
        }
        let intact: BTreeSet<Names> =
            plans.values().filter(|plan| is_intact(plan, &links)).map(|plan| plan.names.clone()).collect();
        self.applied.retain(|_, (plan, _)| intact.contains(&plan.names));
        for names in net::namespaces().iter().filter_map(|name| Names::of_namespace(self.node, name)) {
            if !intact.contains(&names) {
                destroy(&names).unwrap_or_else(|error| warn!("cannot remove an overlay: {error}"));
            }
        }
        let guard = plan::guard(self.node, plans.values());
        if self.guard.take().is_none_or(|loaded| loaded != guard) {
            nft(&guard)?;
        }
        self.guard = Some(guard);
        if plans.values().any(|plan| plan.is_encrypted) {
            let guard = plan::tunnel_guard(plans.values());
            // Without the namespace no VXLAN device is created either, and each overlay reports that.
            let is_loaded = self.tunnel_guard.as_ref() == Some(&guard)
                || in_namespace(&names::tunnel_path(self.node), || nft(&guard))
                    .inspect_err(|error| warn!("cannot guard the encrypted overlays against other nodes: {error}"))
                    .is_ok();
            self.tunnel_guard = is_loaded.then_some(guard);
        }
        let repairs: String =
            plans.values().filter(|it| intact.contains(&it.names)).map(|it| it.repairs(&links)).collect();
        net::attempt("ip", &repairs);
        // Links that are created below are missing from the list.
        self.links = (intact.len() == plans.len() && repairs.is_empty()).then_some(links);
        for (id, plan) in plans {
            let created = if intact.contains(&plan.names) { Ok(()) } else { create(&plan) };
            let known = self.applied.remove(&id).filter(|(before, _)| before.is_encrypted == plan.is_encrypted);
            let (before, sockets) = known.unzip();
            let open = || connect(&plan, self.node).and_then(|()| Sockets::open(&plan.names));
            let connected = created.and_then(|()| sockets.map_or_else(open, Ok));
            match connected.and_then(|mut sockets| update(&plan, before.as_ref(), &mut sockets).map(|()| sockets)) {
                Ok(sockets) => drop(self.applied.insert(id, (plan, sockets))),
                Err(error) => drop(errors.insert(id, error.to_string())),
            }
        }
        Ok(errors)
    }
}

/// Says what this process lacks to build overlays or the tunnel. The error begins with `who_needs`.
pub fn check_requirements(who_needs: &str) -> io::Result<()> {
    let needed = CapabilitySet::NET_ADMIN | CapabilitySet::SYS_ADMIN;
    if !rustix::thread::capabilities(None).is_ok_and(|sets| sets.effective.contains(needed)) {
        bail!("{who_needs} root: the node's shim lacks CAP_NET_ADMIN or CAP_SYS_ADMIN");
    }
    check_programs(who_needs)
}

/// The part of [`check_requirements`] that does not depend on the calling process.
pub fn check_programs(who_needs: &str) -> io::Result<()> {
    for (program, package) in [("ip", "iproute2"), ("bridge", "iproute2"), ("nft", "nftables")] {
        find_program(program).ok().context(format!("{who_needs} `{program}`: install {package} on the node"))?;
    }
    Ok(())
}

/// The MTU of an overlay's containers on this node.
pub fn mtu(overlay: &Overlay, node: NodeId, hosts: &Hosts) -> io::Result<u32> {
    Ok(OverlayPlan::new(overlay, node, hosts, &links::list()?)?.container_mtu)
}

fn is_intact(plan: &OverlayPlan, links: &[Link]) -> bool {
    plan.is_built(links) && net::is_namespace(&plan.names.path())
}

fn create(plan: &OverlayPlan) -> io::Result<()> {
    let names = &plan.names;
    // A patch without its namespace: the namespace's name was deleted while something kept it open.
    net::attempt("ip", &format!("link delete dev {}\n", names.patch()));
    net::ip(&format!("netns add {}\n", names.namespace()))?;
    in_namespace(&names.path(), || net::set_sysctls(&plan::NAMESPACE_SYSCTLS))?;
    net::set_sysctls(&[(&format!("ipv6/conf/{}/disable_ipv6", names.bridge()), "1")])?;
    net::ip(&plan.host_links())?;
    // A link with an MTU below 1280 has no IPv6, and `ip` would fail to change its settings for that.
    net::set_sysctls(&[(&format!("ipv6/conf/{}/disable_ipv6", names.patch()), "1")])?;
    in_namespace(&names.path(), || net::ip(&plan.inner_links()))?;
    net::ip(&plan.seal())
}

/// Gives the namespace the VXLAN device that it should have, in place of any other. Its containers keep their connections.
fn connect(plan: &OverlayPlan, node: NodeId) -> io::Result<()> {
    let path = plan.names.path();
    let vxlan = plan.names.vxlan();
    let tunnel = names::tunnel_path(node);
    // The device of a plain overlay has no alias.
    let inode = || tunnel.metadata().map_or(0, |file| file.ino());
    let alias = if plan.is_encrypted { format!("skep,{}", inode()) } else { String::new() };
    let is_right = in_namespace(&path, || match links::list()?.iter().find(|link| link.ifname == vxlan) {
        Some(link) if link.ifalias == alias && link.master == BRIDGE => Ok(true),
        Some(_) => net::ip(&format!("link delete dev {vxlan}\n")).map(|()| false),
        None => Ok(false),
    })?;
    if is_right {
        return Ok(());
    }
    let create = || net::ip(&plan.vxlan_link());
    let created = if plan.is_encrypted { in_namespace(&tunnel, create) } else { create() };
    if plan.is_on_loopback() {
        created.context("nodes on the loopback cannot share a network, but those of `sudo skep local up` can")?;
    } else {
        created?;
    }
    let label = if plan.is_encrypted { format!("link set dev {vxlan} alias {alias}\n") } else { String::new() };
    in_namespace(&path, || {
        nft(&plan.link_filter())?;
        net::ip(&format!("{label}link set dev {vxlan} master {BRIDGE} up\n"))
    })
}

/// `before` is the plan that the namespace is known to match.
fn update(plan: &OverlayPlan, before: Option<&OverlayPlan>, sockets: &mut Sockets) -> io::Result<()> {
    if before == Some(plan) {
        return Ok(());
    }
    let path = plan.names.path();
    let run = |program: fn(&str) -> io::Result<()>, script: String| match script.is_empty() {
        true => Ok(()),
        false => in_namespace(&path, || program(&script)),
    };
    let read = || Ok(Contents { addresses: net::addresses(BRIDGE)?, peers: net::peers(&plan.names.vxlan())? });
    let contents = before.map_or_else(|| in_namespace(&path, read), |before| Ok(before.contents()))?;
    run(net::bridge, plan.peer_changes(&contents))?;
    sockets.unlearn(&plan.names, plan.has_engine, &plan.moved_addresses(before));
    sockets.learn(&plan.names, &plan.nodes_to_notify(before));
    if before.is_none_or(|before| before.backends != plan.backends) {
        balancer::load(&sockets.netfilter, &mut sockets.slots, &plan.backends)
            .context("cannot load the virtual addresses into nftables")?;
    }
    if before.is_none() {
        run(nft, plan.link_filter() + &plan.balancer_hooks())?;
        // 0.8.0 had the filter of the links in this table.
        if net::has_chain_through(&sockets.netfilter, FORMER_FILTER, "input") {
            let _ = run(nft, format!("delete table {FORMER_FILTER}\n"));
        }
        if plan.is_encrypted {
            coalescing::enable(&plan.names);
        }
    }
    run(net::ip, plan.address_changes(&contents))?;
    if before.is_none_or(|before| plan.drops_backends(before)) {
        delete_flows(sockets, &|flow| plan.must_move(flow));
    }
    Ok(())
}

/// A failure does not fail the overlay, which still serves new flows.
fn delete_flows(sockets: &Sockets, is_stale: &dyn Fn(conntrack::Flow) -> bool) {
    if let Err(error) = conntrack::delete_flows_through(&sockets.netfilter, is_stale) {
        warn!(
            "cannot delete conntrack entries, so steady UDP flows stay with tasks that are gone: {error}; \
             the kernel needs the module nf_conntrack_netlink"
        );
    }
}

fn destroy(names: &Names) -> io::Result<()> {
    // The kernel frees a namespace later, or never if something holds it open. Its VXLAN id must be free at once. A
    // namespace that was only half built lacks some of these.
    let _ = in_namespace(&names.path(), || net::ip(&format!("link delete dev {}\n", names.vxlan())));
    net::attempt("ip", &format!("link delete dev {}\n", names.patch()));
    net::ip(&format!("netns delete {}\n", names.namespace()))
}

const FORMER_FILTER: &str = "bridge skep";

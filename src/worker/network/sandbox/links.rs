//! Creates and removes the namespace of a container and its links.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::Ipv4Net;

use super::addresses::router;
use super::filters;
use super::requests::{End, Hop, Requests, add_namespace, index_of};
use crate::linux::net::{self, NAMESPACE_DIR, in_namespace};
use crate::network::overlay::names::{Names, gateway_prefix, node_tag, tag};
use crate::network::overlay::{BRIDGE, mac};
use crate::network::routes::{routes, routing_table};
use skep_base::sys::error::Context as _;
use skep_base::types::workload::network::Overlay;
use skep_base::types::{NodeId, ObjectId};
use skep_transport::links::{self, Link};

/// A link of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Veth {
    name: String,
    address: Ipv4Addr,
    mtu: u32,
    peer: Peer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Peer {
    Host {
        name: String,
        is_filtered: bool,
    },
    /// A namespace that was built again has another inode.
    Overlay {
        namespace: PathBuf,
        inode: u64,
        prefix_len: u8,
    },
}

impl Veth {
    pub fn to_host(node: NodeId, name: &str, address: Ipv4Addr, mtu: u32) -> Self {
        Self {
            name: name.to_owned(),
            address,
            mtu,
            peer: Peer::Host { name: host_end(node, address), is_filtered: true },
        }
    }

    /// For a namespace without a container: with any name for the host's end, and without filters.
    pub fn to_host_as(host_end: String, name: &str, address: Ipv4Addr, mtu: u32) -> Self {
        Self { name: name.to_owned(), address, mtu, peer: Peer::Host { name: host_end, is_filtered: false } }
    }

    pub fn to_overlay(node: NodeId, index: usize, overlay: &Overlay, address: Ipv4Addr, mtu: u32) -> Self {
        let namespace = Names::new(node, overlay.id).path();
        let inode = namespace.metadata().map_or(0, |file| file.ino());
        Self {
            name: format!("eth{index}"),
            address,
            mtu,
            peer: Peer::Overlay { namespace, inode, prefix_len: overlay.prefix_len },
        }
    }

    /// False if it leads to the host, and the host's end is not as it was built.
    pub fn is_intact(&self, host: &HostEnds) -> bool {
        let Peer::Host { name, .. } = &self.peer else { return true };
        let has_filters = |link: &Link| filters::are_attached(link.ifindex, self.address);
        host.is_intact(name, self.address)
            && (host.links.get(name).is_some_and(has_filters) || LACKS_FILTERS.load(Ordering::Relaxed))
    }

    /// The alias that the container's end gets last, once the link is complete.
    fn seal(&self) -> String {
        match self.peer {
            Peer::Host { .. } => "skep".to_owned(),
            Peer::Overlay { inode, .. } => format!("skep,{inode}"),
        }
    }

    /// Creates the pair from the other side. With an address of its own, the host's end is not given another by udev.
    fn create(&self, outer: &str, namespace: &Path) -> io::Result<()> {
        let outer_mac = matches!(self.peer, Peer::Host { .. }).then(|| mac(router(self.address)));
        let inner = End { name: &self.name, mac: Some(mac(self.address)), mtu: self.mtu };
        let outer = End { name: outer, mac: outer_mac, mtu: self.mtu };
        Requests::open()?.add_pair(&outer, &inner, File::open(namespace)?.as_fd())
    }

    /// On the host. Each step leaves a link that is right as it is.
    fn set_up_host_end(&self, name: &str) -> io::Result<()> {
        let requests = Requests::open()?;
        let link = index_of(name)?;
        let router = router(self.address);
        requests.set_up(link, None)?;
        requests.add_address(link, router.into())?;
        requests.add_route(self.address.into(), Hop::Link(link, Some(router)))
    }

    /// In the container.
    fn set_up_inner_end(&self) -> io::Result<()> {
        let requests = Requests::open()?;
        let link = index_of(&self.name)?;
        let router = router(self.address);
        let prefix_len = if let Peer::Overlay { prefix_len, .. } = self.peer { prefix_len } else { 32 };
        let address = Ipv4Net::new(self.address, prefix_len).map_err(io::Error::other)?;
        requests.add_address(link, address)?;
        requests.set_up(link, None)?;
        match self.peer {
            // Programs in the container add routes through the router, which needs a route to it.
            Peer::Host { .. } => {
                requests.add_route(router.into(), Hop::Link(link, None))?;
                requests.add_route(Ipv4Net::default(), Hop::Router(link, router))?;
            }
            // Without the link, the overlay's traffic must not take the default route and leave the node in the clear.
            Peer::Overlay { .. } => requests.add_route(address, Hop::Unreachable)?,
        }
        requests.set_alias(link, &self.seal())
    }
}

/// The host's links and routes at one moment.
pub struct HostEnds {
    links: BTreeMap<String, Link>,
    routes: BTreeSet<(String, Ipv4Net)>,
}

impl HostEnds {
    pub fn read() -> io::Result<Self> {
        let links = links::list()?.into_iter().map(|link| (link.ifname.clone(), link)).collect();
        Ok(Self { links, routes: routes(&routing_table()).map(|(link, to)| (link.to_owned(), to)).collect() })
    }

    /// Whether the link `name` leads to the container with that address. A network manager takes addresses and routes from
    /// links that it believes to be its own.
    pub fn is_intact(&self, name: &str, address: Ipv4Addr) -> bool {
        let is_on = |setting: &&str| {
            std::fs::read(format!("/proc/sys/net/ipv4/conf/{name}/{setting}")).is_ok_and(|it| it.starts_with(b"1"))
        };
        self.links
            .get(name)
            .is_some_and(|it| it.is_up && it.master.is_empty() && it.has_address(router(address).into()))
            && self.routes.contains(&(name.to_owned(), address.into()))
            && HOST_END_SETTINGS.iter().all(is_on)
    }
}

/// The name of the host's end of the link to the container with that address.
pub fn host_end(node: NodeId, address: Ipv4Addr) -> String {
    format!("{}{:04x}", gateway_prefix(node), address.to_bits() as u16)
}

/// Creates what is missing or incomplete in the namespace `name`, and repairs the host's end.
///
/// The links are created in their order, which is the order that a program in the container finds their addresses in.
pub fn build(name: &str, links: &[Veth]) -> io::Result<()> {
    let path = Path::new(NAMESPACE_DIR).join(name);
    let mut missing = links.to_vec();
    if net::is_namespace(&path) {
        in_namespace(&path, || {
            let found = links::list()?;
            missing.retain(|link| !found.iter().any(|it| it.ifname == link.name && it.ifalias == link.seal()));
            // What stays makes the creation fail.
            for link in &missing {
                let _ = delete(&link.name);
            }
            Ok(())
        })?;
    } else {
        add_namespace(&path).context(format!("cannot create the namespace {name}"))?;
    }
    for link in links {
        let is_missing = missing.contains(link);
        match &link.peer {
            Peer::Overlay { namespace, .. } if is_missing => in_namespace(namespace, || {
                let port = format!("v{}", tag(name));
                link.create(&port, &path).context(cannot("create", &link.name))?;
                let attach = || Requests::open()?.set_up(index_of(&port)?, Some(index_of(BRIDGE)?));
                attach().context(cannot("set up", &port))
            })?,
            Peer::Overlay { .. } => {}
            Peer::Host { name, is_filtered } => {
                if is_missing {
                    link.create(name, &path).context(cannot("create", name))?;
                }
                net::set_sysctls(&[(&format!("ipv6/conf/{name}/disable_ipv6"), "1")])?;
                // On a link that is up, a new queueing discipline waits for an RCU grace period (`qdisc_graft` in Linux).
                if *is_filtered {
                    attach_filters(name, link.address)?;
                }
                link.set_up_host_end(name).context(cannot("set up", name))?;
                for setting in HOST_END_SETTINGS {
                    net::set_sysctls(&[(&format!("ipv4/conf/{name}/{setting}"), "1")])?;
                }
            }
        }
    }
    in_namespace(&path, || {
        Requests::open().and_then(|it| it.set_up(index_of("lo")?, None)).context(cannot("set up", "lo"))?;
        missing.iter().try_for_each(|link| {
            let name = &link.name;
            // `arp_notify` tells the neighbours on an overlay that the address has a new holder.
            net::set_sysctls(&[
                (&format!("ipv6/conf/{name}/disable_ipv6"), "1"),
                (&format!("ipv4/conf/{name}/arp_notify"), "1"),
            ])?;
            link.set_up_inner_end().context(cannot("set up", name))
        })
    })
}

/// Deletes a link of the calling thread's namespace, with its other end.
pub fn delete(name: &str) -> io::Result<()> {
    Requests::open()?.delete(index_of(name)?)
}

fn cannot(verb: &str, link: &str) -> String {
    format!("cannot {verb} the link {link}")
}

/// A kernel without filters still runs containers, which only the table isolates then.
fn attach_filters(name: &str, container: Ipv4Addr) -> io::Result<()> {
    match index_of(name).and_then(|link| filters::attach(link, container)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported) => {
            if !LACKS_FILTERS.swap(true, Ordering::Relaxed) {
                warn!(
                    "a flush of the firewall interrupts the isolation of containers: the kernel lacks sch_ingress or cls_bpf"
                );
            }
            Ok(())
        }
        result => result.context(cannot("filter", name)),
    }
}

/// The kernel removes the links when it frees the namespace, which is much faster than deleting each.
pub fn destroy(node: NodeId, task: ObjectId, links: &[Veth]) {
    let path = namespace_path(node, task);
    // Closing connections can keep the namespace for a minute, and another task may get its overlay addresses sooner.
    let overlays = links.iter().filter(|link| matches!(link.peer, Peer::Overlay { .. }));
    let names: Vec<_> = overlays.map(|link| &link.name).collect();
    let flush = || {
        let mut found = links::named_addresses()?.into_iter().filter(|(name, _)| names.contains(&name));
        found.try_for_each(|(name, address)| links::remove_address(index_of(&name)?, address))
    };
    if !names.is_empty() {
        // The mount may be gone.
        let _ = in_namespace(&path, flush);
    }
    let _ = rustix::mount::unmount(&path, rustix::mount::UnmountFlags::DETACH);
    if let Err(error) = std::fs::remove_file(&path) {
        warn!("cannot remove the network namespace of task {task}: {error}");
    }
}

/// The tasks of a node that have a namespace.
pub fn tasks(node: NodeId) -> Vec<ObjectId> {
    let prefix = namespace(node, "");
    net::namespaces().iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect()
}

pub fn namespace_path(node: NodeId, task: ObjectId) -> PathBuf {
    Path::new(NAMESPACE_DIR).join(namespace(node, task))
}

pub fn namespace(node: NodeId, task: impl std::fmt::Display) -> String {
    format!("skep-{}-task-{task}", node_tag(node))
}

/// The kernel has no filters, so a link without them needs no repair.
static LACKS_FILTERS: AtomicBool = AtomicBool::new(false);
/// They must be 1. `route_localnet` lets a port be published on the loopback. `filters` keep the container away from there.
const HOST_END_SETTINGS: [&str; 2] = ["forwarding", "route_localnet"];

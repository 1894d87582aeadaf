//! Creates and removes the namespace of a container and its links.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::Ipv4Net;

use super::addresses::router;
use super::filters;
use crate::base::sys::error::describe;
use crate::base::types::workload::network::Overlay;
use crate::base::types::{NodeId, ObjectId};
use crate::worker::linux::links::{self, Link};
use crate::worker::linux::net::{self, NAMESPACE_DIR, in_namespace, ip};
use crate::worker::network::overlay::names::{Names, gateway_prefix, node_tag, tag};
use crate::worker::network::overlay::{BRIDGE, mac};
use crate::worker::network::routes::{routes, routing_table};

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

    /// For `ip` on the other side. With an address of its own, the host's end is not given another by udev.
    fn outer_script(&self, namespace: &str) -> String {
        let Self { name, address, mtu, peer } = self;
        let veth =
            format!("mtu {mtu} type veth peer name {name} address {} mtu {mtu} netns {namespace}", mac(*address));
        match peer {
            Peer::Overlay { .. } => format!("link add name v{} master {BRIDGE} up {veth}\n", tag(namespace)),
            Peer::Host { name, .. } => format!("link add name {name} address {} {veth}\n", mac(router(*address))),
        }
    }

    /// For `ip` on the host. Each line leaves a link that is right as it is.
    fn host_script(&self) -> String {
        let (Peer::Host { name, .. }, address, router) = (&self.peer, self.address, router(self.address)) else {
            return String::new();
        };
        format!(
            "link set dev {name} nomaster up\n\
             address replace {router}/32 dev {name}\n\
             route replace {address}/32 dev {name} src {router}\n"
        )
    }

    /// For `ip` in the container.
    fn inner_script(&self) -> String {
        let Self { name, address, .. } = self;
        let (prefix_len, route) = match self.peer {
            // Programs in the container add routes through the router, which needs a route to it.
            Peer::Host { .. } => {
                (32, format!("route add {0}/32 dev {name}\nroute add default via {0} dev {name}\n", router(*address)))
            }
            // Without the link, the overlay's traffic must not take the default route and leave the node in the clear.
            Peer::Overlay { prefix_len, .. } => {
                let subnet = Ipv4Net::new(*address, prefix_len).unwrap_or_default().trunc();
                (prefix_len, format!("route replace unreachable {subnet} metric 9999\n"))
            }
        };
        format!(
            "address add {address}/{prefix_len} broadcast + dev {name}\n\
             link set dev {name} up\n\
             {route}link set dev {name} alias {}\n",
            self.seal()
        )
    }
}

/// The host's links and routes at one moment.
pub struct HostEnds {
    links: BTreeMap<String, Link>,
    routes: BTreeSet<(String, Ipv4Net)>,
}

impl HostEnds {
    pub fn read() -> Result<Self, String> {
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
pub fn build(name: &str, links: &[Veth]) -> Result<(), String> {
    let (path, mut missing) = (Path::new(NAMESPACE_DIR).join(name), links.to_vec());
    if net::is_namespace(&path) {
        in_namespace(&path, || {
            let found = links::list()?;
            missing.retain(|link| !found.iter().any(|it| it.ifname == link.name && it.ifalias == link.seal()));
            net::attempt("ip", &String::from_iter(missing.iter().map(|it| format!("link delete dev {}\n", it.name))));
            Ok(())
        })?;
    } else {
        // A killed `ip` may have left an empty file.
        let _ = std::fs::remove_file(&path);
        ip(&format!("netns add {name}\n"))?;
    }
    for link in links {
        let create = if missing.contains(link) { link.outer_script(name) } else { String::new() };
        match &link.peer {
            Peer::Overlay { namespace, .. } => in_namespace(namespace, || ip(&create))?,
            Peer::Host { name, is_filtered } => {
                ip(&(create + &link.host_script()))?;
                if *is_filtered {
                    attach_filters(name, link.address)?;
                }
                net::set_sysctls(&[(&format!("ipv6/conf/{name}/disable_ipv6"), "1")])?;
                for setting in HOST_END_SETTINGS {
                    net::set_sysctls(&[(&format!("ipv4/conf/{name}/{setting}"), "1")])?;
                }
            }
        }
    }
    in_namespace(&path, || {
        for Veth { name, .. } in &missing {
            // `arp_notify` tells the neighbours on an overlay that the address has a new holder.
            net::set_sysctls(&[
                (&format!("ipv6/conf/{name}/disable_ipv6"), "1"),
                (&format!("ipv4/conf/{name}/arp_notify"), "1"),
            ])?;
        }
        ip(&missing.iter().fold("link set dev lo up\n".to_owned(), |script, link| script + &link.inner_script()))
    })
}

/// A kernel without filters still runs containers, which only the table isolates then.
fn attach_filters(name: &str, container: Ipv4Addr) -> Result<(), String> {
    let attach = || {
        let index = rustix::net::netdevice::name_to_index(std::os::unix::net::UnixDatagram::unbound()?, name)?;
        filters::attach(index, container)
    };
    match attach() {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported) => {
            if !LACKS_FILTERS.swap(true, Ordering::Relaxed) {
                warn!(
                    "a flush of the firewall interrupts the isolation of containers: the kernel lacks sch_ingress or cls_bpf"
                );
            }
            Ok(())
        }
        result => result.map_err(|error| format!("cannot filter the link {name}: {}", describe(&error))),
    }
}

/// The kernel removes the links when it frees the namespace, which is much faster than deleting each.
pub fn destroy(node: NodeId, task: ObjectId, links: &[Veth]) {
    let path = namespace_path(node, task);
    // Closing connections can keep the namespace for a minute, and another task may get its overlay addresses sooner.
    let overlays = links.iter().filter(|link| matches!(link.peer, Peer::Overlay { .. }));
    let script = String::from_iter(overlays.map(|link| format!("address flush dev {}\n", link.name)));
    // The links of an overlay that was removed are gone already, and so may be the mount.
    let _ = in_namespace(&path, || ip(&script));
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

//! Creates and removes the namespace of a container and its links.

use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::addresses::router;
use crate::base::types::workload::network::Overlay;
use crate::base::types::{NodeId, ObjectId};
use crate::worker::network::overlay::names::{NAMESPACE_DIR, Names, gateway_prefix, node_tag, tag};
use crate::worker::network::overlay::system::{self, in_namespace, ip};
use crate::worker::network::overlay::{BRIDGE, mac};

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
        let peer = Peer::Host { name: format!("{}{:04x}", gateway_prefix(node), address.to_bits() as u16) };
        Self { name: name.to_owned(), address, mtu, peer }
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

    /// False if it leads to the host, and the host has lost its end.
    pub fn has_host_end(&self) -> bool {
        let Peer::Host { name } = &self.peer else { return true };
        Path::new("/proc/sys/net/ipv4/conf").join(name).exists()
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
        let router = router(*address);
        match peer {
            Peer::Overlay { .. } => format!("link add name v{} master {BRIDGE} up {veth}\n", tag(namespace)),
            Peer::Host { name } => format!(
                "link add name {name} address {} {veth}\n\
                 link set dev {name} up\n\
                 address add {router}/32 dev {name}\n\
                 route add {address}/32 dev {name} src {router}\n",
                mac(router)
            ),
        }
    }

    /// For `ip` in the container.
    fn inner_script(&self) -> String {
        let Self { name, address, .. } = self;
        let (prefix_len, route) = match self.peer {
            Peer::Host { .. } => (32, format!("route add default via {} dev {name} onlink\n", router(*address))),
            // Without the link, the overlay's traffic must not take the default route and leave the node in the clear.
            Peer::Overlay { prefix_len, .. } => {
                let subnet = ipnet::Ipv4Net::new(*address, prefix_len).unwrap_or_default().trunc();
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

/// Creates what is missing or incomplete.
pub fn build(node: NodeId, task: ObjectId, links: &[Veth]) -> Result<(), String> {
    let (name, path) = (namespace(node, task), namespace_path(node, task));
    let (mut missing, mut on_host) = (links.to_vec(), String::new());
    if system::is_namespace(&path) {
        in_namespace(&path, || {
            let found = system::links()?;
            missing.retain(|link| !found.iter().any(|it| it.ifname == link.name && it.ifalias == link.seal()));
            system::attempt(
                "ip",
                &String::from_iter(missing.iter().map(|it| format!("link delete dev {}\n", it.name))),
            );
            Ok(())
        })?;
    } else {
        // A killed `ip` may have left an empty file.
        let _ = std::fs::remove_file(&path);
        on_host = format!("netns add {name}\n");
    }
    on_host.extend(missing.iter().filter(|it| matches!(it.peer, Peer::Host { .. })).map(|it| it.outer_script(&name)));
    ip(&on_host)?;
    for link in &missing {
        match &link.peer {
            Peer::Overlay { namespace, .. } => in_namespace(namespace, || ip(&link.outer_script(&name)))?,
            // `route_localnet` lets a port be published on the loopback. `rules` keeps the container away from there.
            Peer::Host { name } => system::set_sysctls(&[
                (&format!("ipv4/conf/{name}/route_localnet"), "1"),
                (&format!("ipv6/conf/{name}/disable_ipv6"), "1"),
            ])?,
        }
    }
    in_namespace(&path, || {
        for Veth { name, .. } in &missing {
            // `arp_notify` tells the neighbours on an overlay that the address has a new holder.
            system::set_sysctls(&[
                (&format!("ipv6/conf/{name}/disable_ipv6"), "1"),
                (&format!("ipv4/conf/{name}/arp_notify"), "1"),
            ])?;
        }
        ip(&missing.iter().fold("link set dev lo up\n".to_owned(), |script, link| script + &link.inner_script()))
    })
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
    system::namespaces().iter().filter_map(|name| name.strip_prefix(&prefix)?.parse().ok()).collect()
}

pub fn namespace_path(node: NodeId, task: ObjectId) -> PathBuf {
    Path::new(NAMESPACE_DIR).join(namespace(node, task))
}

fn namespace(node: NodeId, task: impl std::fmt::Display) -> String {
    format!("skep-{}-task-{task}", node_tag(node))
}

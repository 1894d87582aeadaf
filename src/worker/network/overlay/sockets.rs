//! The netlink sockets in an overlay's namespace, through which a change of its tasks starts no program and no thread.
//!
//! They stay open because closing one after a change of nftables waits until the kernel has freed the old rules.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use rustix::net::netdevice::name_to_index;

use super::balancer::Slots;
use super::names::Names;
use super::plan::{BRIDGE, mac_bytes};
use crate::linux::net::in_namespace;
use skep_base::sys::error::describe;
use skep_base::sys::netlink::{Netlink, attribute};

#[derive(Debug)]
pub struct Sockets {
    route: Netlink,
    pub netfilter: Netlink,
    /// What `balancer` has loaded through `netfilter`.
    pub slots: Slots,
}

impl Sockets {
    pub fn open(names: &Names) -> Result<Self, String> {
        let open = || Ok(Self { route: Netlink::route()?, netfilter: Netlink::netfilter()?, slots: Slots::default() });
        let failed = |error: io::Error| format!("cannot open a netlink socket: {}", describe(&error));
        in_namespace(&names.path(), || open().map_err(failed))
    }

    /// Deletes what the namespace, and with `has_engine` the engine's bridge, have learnt about these addresses.
    pub fn unlearn(&self, names: &Names, has_engine: bool, addresses: &[Ipv4Addr]) {
        if addresses.is_empty() {
            return;
        }
        if has_engine && let Ok(host) = Netlink::route() {
            delete(&host, &names.patch(), Entry::OfBridge, addresses);
        }
        delete(&self.route, &names.vxlan(), Entry::OfDevice, addresses);
        delete(&self.route, &names.vxlan(), Entry::OfBridge, addresses);
        delete(&self.route, "patch", Entry::OfBridge, addresses);
        delete(&self.route, BRIDGE, Entry::Neighbour, addresses);
    }

    /// Teaches the namespace the way to other nodes, each given by its address on the overlay and by that of its VXLAN packets.
    ///
    /// Every node sends a notice to the node of a stopping task. Each would first broadcast an ARP request to all the others, which
    /// makes packets by the square of their number. These entries age and are corrected as learnt ones are, and replace none.
    pub fn learn(&self, names: &Names, nodes: &[(Ipv4Addr, IpAddr)]) {
        if nodes.is_empty() {
            return;
        }
        let Ok(vxlan) = name_to_index(&self.route, &names.vxlan()) else { return };
        let Ok(bridge) = name_to_index(&self.route, BRIDGE) else { return };
        for (address, peer) in nodes {
            let mac = attribute(libc::NDA_LLADDR, &mac_bytes(*address));
            let peer = match peer {
                IpAddr::V4(peer) => attribute(libc::NDA_DST, &peer.octets()),
                IpAddr::V6(peer) => attribute(libc::NDA_DST, &peer.octets()),
            };
            let forwarding = [header(libc::AF_BRIDGE, vxlan, libc::NUD_REACHABLE, libc::NTF_SELF), mac.clone(), peer];
            let address = attribute(libc::NDA_DST, &address.octets());
            let neighbour = [header(libc::AF_INET, bridge, libc::NUD_STALE, 0), mac, address];
            for entry in [forwarding, neighbour] {
                // The entry may exist. If it cannot be added, ARP finds the node.
                let _ = self.route.create_new(libc::RTM_NEWNEIGH, &entry.concat());
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Entry {
    /// In the forwarding table of the link itself.
    OfDevice,
    /// In that of the link's bridge.
    OfBridge,
    Neighbour,
}

fn delete(socket: &Netlink, link: &str, entry: Entry, addresses: &[Ipv4Addr]) {
    // The next check builds a missing link again, without entries.
    let Ok(index) = name_to_index(socket, link) else { return };
    for address in addresses {
        let mac = attribute(libc::NDA_LLADDR, &mac_bytes(*address));
        let (family, flags, key) = match entry {
            Entry::OfDevice => (libc::AF_BRIDGE, libc::NTF_SELF, mac),
            Entry::OfBridge => (libc::AF_BRIDGE, libc::NTF_MASTER, mac),
            Entry::Neighbour => (libc::AF_INET, 0, attribute(libc::NDA_DST, &address.octets())),
        };
        // Most of these fail, because there is no entry.
        let _ = socket.change(libc::RTM_DELNEIGH, &[header(family, index, 0, flags), key].concat());
    }
}

/// Encodes `ndmsg` of `neighbour.h`.
fn header(family: i32, link: u32, state: u16, flags: u8) -> Vec<u8> {
    let [first, second] = state.to_ne_bytes();
    [[family as u8, 0, 0, 0], link.to_ne_bytes(), [first, second, flags, 0]].concat()
}

//! The netlink sockets in an overlay's namespace, through which a change of its tasks starts no program and no thread.
//!
//! They stay open because closing one after a change of nftables waits until the kernel has freed the old rules.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState};
use rustix::net::netdevice::name_to_index;

use super::balancer::Slots;
use super::names::Names;
use super::plan::{BRIDGE, mac_bytes};
use crate::linux::net::in_namespace;
use skep_base::sys::error::Context as _;
use skep_base::sys::netlink::{Netlink, encode};

#[derive(Debug)]
pub struct Sockets {
    route: Netlink,
    pub netfilter: Netlink,
    /// What `balancer` has loaded through `netfilter`.
    pub slots: Slots,
}

impl Sockets {
    pub fn open(names: &Names) -> io::Result<Self> {
        let open = || {
            io::Result::Ok(Self { route: Netlink::route()?, netfilter: Netlink::netfilter()?, slots: Slots::default() })
        };
        in_namespace(&names.path(), || open().context("cannot open a netlink socket"))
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
            let mut forwarding = Entry::OfDevice.message(vxlan, *address);
            forwarding.header.state = NeighbourState::Reachable;
            forwarding.attributes.push(NeighbourAttribute::Destination((*peer).into()));
            let mut neighbour = Entry::Neighbour.message(bridge, *address);
            neighbour.header.state = NeighbourState::Stale;
            neighbour.attributes.push(NeighbourAttribute::LinkLayerAddress(mac_bytes(*address).to_vec()));
            for entry in [forwarding, neighbour] {
                // The entry may exist. If it cannot be added, ARP finds the node.
                let _ = encode(&entry).and_then(|body| self.route.create_new(libc::RTM_NEWNEIGH, &body));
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

impl Entry {
    /// Returns the message that names the entry for an address of the overlay.
    fn message(self, link: u32, address: Ipv4Addr) -> NeighbourMessage {
        let mac = NeighbourAttribute::LinkLayerAddress(mac_bytes(address).to_vec());
        let ip = NeighbourAttribute::Destination(address.into());
        let (family, flags, key) = match self {
            Self::OfDevice => (AddressFamily::Bridge, NeighbourFlags::Own, mac),
            Self::OfBridge => (AddressFamily::Bridge, NeighbourFlags::Controller, mac),
            Self::Neighbour => (AddressFamily::Inet, NeighbourFlags::empty(), ip),
        };
        let mut message = NeighbourMessage::default();
        message.header.family = family;
        message.header.ifindex = link;
        message.header.flags = flags;
        message.attributes.push(key);
        message
    }
}

fn delete(socket: &Netlink, link: &str, entry: Entry, addresses: &[Ipv4Addr]) {
    // The next check builds a missing link again, without entries.
    let Ok(index) = name_to_index(socket, link) else { return };
    for address in addresses {
        // Most of these fail, because there is no entry.
        let _ = encode(&entry.message(index, *address)).and_then(|body| socket.change(libc::RTM_DELNEIGH, &body));
    }
}

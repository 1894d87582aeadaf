//! The netlink sockets in an overlay's namespace, through which a change of its tasks starts no program and no thread.
//!
//! They stay open because closing one after a change of nftables waits until the kernel has freed the old rules.

use std::io;
use std::net::Ipv4Addr;

use rustix::net::netdevice::name_to_index;

use super::names::Names;
use super::plan::{BRIDGE, mac_bytes};
use crate::base::sys::error::describe;
use crate::base::sys::netlink::{Netlink, attribute};
use crate::worker::linux::net::in_namespace;

#[derive(Debug)]
pub struct Sockets {
    route: Netlink,
    pub netfilter: Netlink,
}

impl Sockets {
    pub fn open(names: &Names) -> Result<Self, String> {
        let open = || Ok(Self { route: Netlink::route()?, netfilter: Netlink::netfilter()? });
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
        // `ndmsg`.
        let header = [[family as u8, 0, 0, 0], index.to_ne_bytes(), [0, 0, flags, 0]].concat();
        // Most of these fail, because there is no entry.
        let _ = socket.change(libc::RTM_DELNEIGH, &[header, key].concat());
    }
}

//! Creates namespaces, links, addresses and routes without `ip`, whose start costs more than the kernel's work.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use ipnet::Ipv4Net;
use netlink_packet_core::DefaultNla;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType};
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_bind_recursive, mount_change};

use crate::linux::net::NAMESPACE_DIR;
use crate::linux::spawn;
use skep_base::sys::netlink::{Netlink, attribute, encode, text_attribute};
use skep_transport::links::address_message;

/// Requests to the namespace in which it was opened. An address or a route that exists is no error.
pub struct Requests(Netlink);

/// One end of a pair of links.
pub struct End<'a> {
    pub name: &'a str,
    /// Without one, it gets a random address.
    pub mac: Option<String>,
    pub mtu: u32,
}

/// Where a route leads.
#[derive(Clone, Copy)]
pub enum Hop {
    /// The index of a link, and the source address to prefer.
    Link(u32, Option<Ipv4Addr>),
    Router(u32, Ipv4Addr),
    /// With a metric that puts it after any other route.
    Unreachable,
}

impl Requests {
    pub fn open() -> io::Result<Self> {
        Netlink::route().map(Self)
    }

    /// Both ends are down, and `inner` is in the `namespace`.
    pub fn add_pair(&self, outer: &End<'_>, inner: &End<'_>, namespace: BorrowedFd<'_>) -> io::Result<()> {
        // The kernel would take the request for a change of that link.
        if index_of(outer.name).is_ok() {
            return Err(Errno::EXIST.into());
        }
        let mut peer = inner.message();
        peer.attributes.push(LinkAttribute::NetNsFd(namespace.as_raw_fd()));
        // The crate's type for this attribute would add the settings of every kind of link to the binary.
        let data = attribute(libc::IFLA_INFO_DATA, &attribute(VETH_INFO_PEER, &encode(&peer)?));
        let info = [text_attribute(libc::IFLA_INFO_KIND, "veth"), data].concat();
        let mut message = outer.message();
        message.attributes.push(LinkAttribute::Other(DefaultNla::new(libc::IFLA_LINKINFO, info)));
        self.0.create(libc::RTM_NEWLINK, &encode(&message)?)
    }

    /// Sets a link up, as a port of the bridge with that index or of none.
    pub fn set_up(&self, link: u32, bridge: Option<u32>) -> io::Result<()> {
        let mut message = link_message(link, vec![LinkAttribute::Controller(bridge.unwrap_or(0))]);
        message.header.flags = LinkFlags::Up;
        message.header.change_mask = LinkFlags::Up;
        self.0.change(libc::RTM_SETLINK, &encode(&message)?)
    }

    pub fn set_alias(&self, link: u32, alias: &str) -> io::Result<()> {
        let message = link_message(link, vec![LinkAttribute::IfAlias(alias.to_owned())]);
        self.0.change(libc::RTM_SETLINK, &encode(&message)?)
    }

    /// The other end of a pair goes with it.
    pub fn delete(&self, link: u32) -> io::Result<()> {
        self.0.change(libc::RTM_DELLINK, &encode(&link_message(link, Vec::new()))?)
    }

    pub fn add_address(&self, link: u32, address: Ipv4Net) -> io::Result<()> {
        let mut message = address_message(link, address.into());
        if address.prefix_len() <= 30 {
            message.attributes.push(AddressAttribute::Broadcast(address.broadcast()));
        }
        self.add(libc::RTM_NEWADDR, &encode(&message)?)
    }

    /// It goes before other routes to that destination.
    pub fn add_route(&self, destination: Ipv4Net, hop: Hop) -> io::Result<()> {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.destination_prefix_length = destination.prefix_len();
        route.header.table = RouteHeader::RT_TABLE_MAIN;
        route.header.protocol = RouteProtocol::Boot;
        route.header.kind = RouteType::Unicast;
        route.attributes.push(RouteAttribute::Destination(destination.network().into()));
        match hop {
            Hop::Link(link, source) => {
                route.header.scope = RouteScope::Link;
                route.attributes.push(RouteAttribute::Oif(link));
                route.attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));
            }
            Hop::Router(link, router) => {
                route.attributes.extend([RouteAttribute::Oif(link), RouteAttribute::Gateway(router.into())]);
            }
            Hop::Unreachable => {
                route.header.kind = RouteType::Unreachable;
                route.attributes.push(RouteAttribute::Priority(9999));
            }
        }
        self.add(libc::RTM_NEWROUTE, &encode(&route)?)
    }

    fn add(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.0.create(kind, body).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Ok(()),
            _ => Err(error),
        })
    }
}

impl End<'_> {
    fn message(&self) -> LinkMessage {
        let bytes = |mac: &str| mac.split(':').filter_map(|byte| u8::from_str_radix(byte, 16).ok()).collect();
        let mut attributes = vec![LinkAttribute::IfName(self.name.to_owned()), LinkAttribute::Mtu(self.mtu)];
        attributes.extend(self.mac.as_deref().map(|mac| LinkAttribute::Address(bytes(mac))));
        link_message(0, attributes)
    }
}

/// In the namespace of the calling thread.
pub fn index_of(link: &str) -> io::Result<u32> {
    Ok(rustix::net::netdevice::name_to_index(UnixDatagram::unbound()?, link)?)
}

/// Does what `ip netns add` does, for a path in [`NAMESPACE_DIR`].
pub fn add_namespace(path: &Path) -> io::Result<()> {
    share_directory()?;
    // A killed shim may have left the empty file.
    File::create(path)?;
    let create = || spawn::unshare_network().and_then(|()| Ok(mount_bind("/proc/thread-self/ns/net", path)?));
    let created = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("namespace".to_owned()).spawn_scoped(scope, create);
        thread?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    created.inspect_err(|_| drop(fs::remove_file(path)))
}

/// Makes the directory a shared mount. Else the first `ip netns add` would mount over the namespaces in it, and they could no
/// longer be removed.
fn share_directory() -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(NAMESPACE_DIR)?;
    let share = || mount_change(NAMESPACE_DIR, MountPropagationFlags::SHARED | MountPropagationFlags::REC);
    if share() == Err(Errno::INVAL) {
        // `ip` takes the same lock. A child that is forked meanwhile would hold it beyond the close.
        let dir = File::open(NAMESPACE_DIR)?;
        rustix::io::retry_on_intr(|| rustix::fs::flock(&dir, FlockOperation::LockExclusive))?;
        let shared = share().or_else(|_| mount_bind_recursive(NAMESPACE_DIR, NAMESPACE_DIR).and_then(|()| share()));
        shared.and(rustix::fs::flock(&dir, FlockOperation::Unlock))?;
    }
    Ok(())
}

/// A new link has the index 0.
fn link_message(link: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = link;
    message.attributes = attributes;
    message
}

/// From `veth.h`.
const VETH_INFO_PEER: u16 = 1;

//! Creates namespaces, links, addresses and routes without `ip`, whose start costs more than the kernel's work.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use ipnet::Ipv4Net;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_bind_recursive, mount_change};

use crate::linux::net::NAMESPACE_DIR;
use crate::linux::spawn;
use skep_base::sys::netlink::{Netlink, attribute, text_attribute};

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
        let peer = [inner.encode(), attribute(libc::IFLA_NET_NS_FD, &namespace.as_raw_fd().to_ne_bytes())].concat();
        let data = attribute(libc::IFLA_INFO_DATA, &attribute(VETH_INFO_PEER, &peer));
        let kind = attribute(libc::IFLA_LINKINFO, &[text_attribute(libc::IFLA_INFO_KIND, "veth"), data].concat());
        self.0.create(libc::RTM_NEWLINK, &[outer.encode(), kind].concat())
    }

    /// Sets a link up, as a port of the bridge with that index or of none.
    pub fn set_up(&self, link: u32, bridge: Option<u32>) -> io::Result<()> {
        let master = attribute(libc::IFLA_MASTER, &bridge.unwrap_or(0).to_ne_bytes());
        self.0.change(libc::RTM_SETLINK, &[link_header(link, libc::IFF_UP as u32), master].concat())
    }

    pub fn set_alias(&self, link: u32, alias: &str) -> io::Result<()> {
        let alias = attribute(libc::IFLA_IFALIAS, alias.as_bytes());
        self.0.change(libc::RTM_SETLINK, &[link_header(link, 0), alias].concat())
    }

    /// The other end of a pair goes with it.
    pub fn delete(&self, link: u32) -> io::Result<()> {
        self.0.change(libc::RTM_DELLINK, &link_header(link, 0))
    }

    pub fn add_address(&self, link: u32, address: Ipv4Net) -> io::Result<()> {
        let mut body = [[libc::AF_INET as u8, address.prefix_len(), 0, 0], link.to_ne_bytes()].concat();
        body.extend(attribute(libc::IFA_LOCAL, &address.addr().octets()));
        if address.prefix_len() <= 30 {
            body.extend(attribute(libc::IFA_BROADCAST, &address.broadcast().octets()));
        }
        self.add(libc::RTM_NEWADDR, &body)
    }

    /// It goes before other routes to that destination.
    pub fn add_route(&self, destination: Ipv4Net, hop: Hop) -> io::Result<()> {
        let number = |kind, value: u32| attribute(kind, &value.to_ne_bytes());
        let address = |kind, value: Ipv4Addr| attribute(kind, &value.octets());
        let (scope, kind, attributes) = match hop {
            Hop::Link(link, source) => {
                let source = source.map(|it| address(libc::RTA_PREFSRC, it)).unwrap_or_default();
                (libc::RT_SCOPE_LINK, libc::RTN_UNICAST, [number(libc::RTA_OIF, link), source].concat())
            }
            Hop::Router(link, router) => {
                let attributes = [number(libc::RTA_OIF, link), address(libc::RTA_GATEWAY, router)];
                (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST, attributes.concat())
            }
            Hop::Unreachable => (libc::RT_SCOPE_UNIVERSE, libc::RTN_UNREACHABLE, number(libc::RTA_PRIORITY, 9999)),
        };
        // `rtmsg`.
        let header = [
            [libc::AF_INET as u8, destination.prefix_len(), 0, 0],
            [libc::RT_TABLE_MAIN, libc::RTPROT_BOOT, scope, kind],
            [0; 4],
        ];
        self.add(
            libc::RTM_NEWROUTE,
            &[header.concat(), address(libc::RTA_DST, destination.network()), attributes].concat(),
        )
    }

    fn add(&self, kind: u16, body: &[u8]) -> io::Result<()> {
        self.0.create(kind, body).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Ok(()),
            _ => Err(error),
        })
    }
}

impl End<'_> {
    fn encode(&self) -> Vec<u8> {
        let bytes = |mac: &str| mac.split(':').filter_map(|byte| u8::from_str_radix(byte, 16).ok()).collect::<Vec<_>>();
        let address = self.mac.as_deref().map(|mac| attribute(libc::IFLA_ADDRESS, &bytes(mac)));
        let name = text_attribute(libc::IFLA_IFNAME, self.name);
        let mtu = attribute(libc::IFLA_MTU, &self.mtu.to_ne_bytes());
        [link_header(0, 0), name, mtu, address.unwrap_or_default()].concat()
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

/// `ifinfomsg`, which sets the `flags` and leaves the others.
fn link_header(link: u32, flags: u32) -> Vec<u8> {
    [0, link, flags, flags].map(u32::to_ne_bytes).concat()
}

/// From `veth.h`.
const VETH_INFO_PEER: u16 = 1;

//! The DNS server of containers on overlay networks.
//!
//! A task's server is its node's address on its first overlay. The source address of a query names the task, and the task
//! sees the names of its own networks. Other names are forwarded.
//!
//! A standalone container was created with other DNS settings, which cannot be changed. It gets sockets in its own network
//! namespace, and a rule there that redirects queries for the engine's resolver to them. Other names go on to that resolver.
//!
//! [`Dns`] binds the sockets. The `dns` thread answers from a [`Zone`] and never blocks; each forwarded query and each TCP
//! connection has a thread.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use crate::overlay::{in_namespace, nft};
use crate::types::ObjectId;

mod forward;
mod message;
mod run;
#[cfg(test)]
mod tests;
mod zone;

use run::Server;
pub use zone::Zone;

/// The sockets of the server. Its thread ends when it is dropped.
#[derive(Debug)]
pub struct Dns {
    server: Server,
    listeners: BTreeMap<Place, Bound>,
}

/// Where queries are taken.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// At the node's address in the namespace of an overlay.
    Overlay { network: ObjectId, namespace: PathBuf, address: Ipv4Addr },
    /// In the namespace of a standalone container.
    Container { namespace: PathBuf },
}

#[derive(Debug)]
struct Bound {
    listener: Arc<Listener>,
    /// A namespace that was built again has another inode under the same path.
    inode: u64,
}

#[derive(Debug)]
struct Listener {
    place: Place,
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Dns {
    pub fn start() -> io::Result<Self> {
        Ok(Self { server: Server::start()?, listeners: BTreeMap::new() })
    }

    /// Answers from this zone, at the places that it names and no others. Returns the places that cannot be served.
    pub fn serve(&mut self, zone: Zone) -> Vec<(Place, String)> {
        let mut errors = Vec::new();
        let mut before = std::mem::take(&mut self.listeners);
        for place in zone.places() {
            let inode = fs::metadata(place.namespace()).map_or(0, |file| file.ino());
            let kept = before.remove(place).filter(|bound| bound.inode == inode);
            match kept.map_or_else(|| bind(place).map(|listener| Bound { listener, inode }), Ok) {
                Ok(bound) => drop(self.listeners.insert(place.clone(), bound)),
                Err(error) => errors.push((place.clone(), error)),
            }
        }
        self.server.set(zone, self.listeners.values().map(|bound| bound.listener.clone()).collect());
        for place in before.keys() {
            if let Place::Container { namespace } = place {
                // The container may have ended, and its namespace with it.
                let _ = in_namespace(namespace, || nft(&format!("delete table {REDIRECT_TABLE}\n")));
            }
        }
        errors
    }
}

impl Place {
    const fn namespace(&self) -> &PathBuf {
        match self {
            Self::Overlay { namespace, .. } | Self::Container { namespace } => namespace,
        }
    }
}

impl Listener {
    fn bind(place: Place, address: SocketAddr) -> io::Result<Self> {
        let (udp, tcp) = (UdpSocket::bind(address)?, TcpListener::bind(address)?);
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { place, udp, tcp })
    }
}

fn bind(place: &Place) -> Result<Arc<Listener>, String> {
    let address = match place {
        Place::Overlay { address, .. } => SocketAddr::from((*address, PORT)),
        // The container may use port 53 itself.
        Place::Container { .. } => SocketAddr::from((OWN_LOOPBACK, 0)),
    };
    let failed = |error: io::Error| format!("cannot serve DNS on {address}: {error}");
    in_namespace(place.namespace(), || {
        let listener = Listener::bind(place.clone(), address).map_err(failed)?;
        if matches!(place, Place::Container { .. }) {
            nft(&redirect(listener.udp.local_addr().map_err(failed)?, listener.tcp.local_addr().map_err(failed)?))?;
        }
        Ok(Arc::new(listener))
    })
}

/// The rules precede those of the engine, which have priority -100.
fn redirect(udp: SocketAddr, tcp: SocketAddr) -> String {
    let queries = format!("ip daddr {ENGINE_RESOLVER} ip saddr != {OWN_LOOPBACK}");
    format!(
        "add table {REDIRECT_TABLE}\n\
         add chain {REDIRECT_TABLE} output {{ type nat hook output priority -110; }}\n\
         flush chain {REDIRECT_TABLE} output\n\
         add rule {REDIRECT_TABLE} output {queries} udp dport {PORT} dnat to {udp}\n\
         add rule {REDIRECT_TABLE} output {queries} tcp dport {PORT} dnat to {tcp}\n"
    )
}

const PORT: u16 = 53;
/// Docker's resolver in every container on a user-defined network.
const ENGINE_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// This server's address in a standalone container.
const OWN_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);
const REDIRECT_TABLE: &str = "ip skep-dns";

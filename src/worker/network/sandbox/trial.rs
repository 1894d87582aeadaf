//! A network namespace that is linked to the host as a container is, and lives only for a test of the host's forwarding.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use super::addresses;
use super::links::{self, HostEnds, Veth, host_end};
use crate::linux::net::{NAMESPACE_DIR, in_namespace};
use crate::network::overlay::names::PATCH_PREFIX;
use crate::network::routes;
use crate::network::state::NetworkState;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::ObjectId;

/// The namespace has no name, so the kernel removes it and its link when this process ends, however that happens.
#[derive(Debug)]
pub struct Trial {
    pub address: Ipv4Addr,
    namespace: File,
    host_end: String,
}

impl Trial {
    /// Firewalls take it for a container of the node.
    pub fn container(state: &NetworkState) -> io::Result<Self> {
        Self::create(state, |address| host_end(state.node, address))
    }

    /// Firewalls take it for another machine.
    pub fn outside(state: &NetworkState) -> io::Result<Self> {
        Self::create(state, |address| format!("{PATCH_PREFIX}trial{:04x}", address.to_bits() as u16))
    }

    fn create(state: &NetworkState, name_of: impl Fn(Ipv4Addr) -> String) -> io::Result<Self> {
        let used = state.sandboxes.values().filter_map(|sandbox| sandbox.gateway).collect();
        let address = addresses::choose(&used, &routes::destinations(&routes::routing_table()), OsEntropy.next_u64())?;
        let name = format!("skep-trial-{address}");
        let host_end = name_of(address);
        let path = Path::new(NAMESPACE_DIR).join(&name);
        let built = links::build(&name, &[Veth::to_host_as(host_end.clone(), "eth0", address, MTU)]);
        let namespace = File::open(&path);
        // A build that has failed may have left neither.
        let _ = (rustix::mount::unmount(&path, rustix::mount::UnmountFlags::DETACH), fs::remove_file(&path));
        built?;
        Ok(Self {
            address,
            namespace: namespace.map_err(|error| io::Error::other(format!("cannot open {name}: {error}")))?,
            host_end,
        })
    }

    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        in_namespace(&PathBuf::from(format!("/proc/self/fd/{}", self.namespace.as_raw_fd())), work)
    }
}

impl Drop for Trial {
    /// The kernel would take a moment.
    fn drop(&mut self) {
        let _ = links::delete(&self.host_end);
    }
}

/// The tasks whose link on the host is down, or lacks its address, its route or a setting.
pub fn cut_off(state: &NetworkState) -> io::Result<Vec<ObjectId>> {
    let host = HostEnds::read()?;
    let linked = state.sandboxes.iter().filter_map(|(task, sandbox)| Some((*task, sandbox.gateway?)));
    Ok(linked.filter(|(_, it)| !host.is_intact(&host_end(state.node, *it), *it)).map(|(task, _)| task).collect())
}

const MTU: u32 = 1500;

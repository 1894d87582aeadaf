//! Changes the MTU of running containers when that of their overlay changes.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use crate::linux::net::{in_namespace, ip, is_namespace};
use crate::network::overlay::{Kernel, Names};
use crate::network::state::NetworkState;
use skep_transport::links;

#[derive(Debug, Default)]
pub struct ContainerMtus {
    /// By a container's namespace and its address. `None` before the first call.
    known: Option<BTreeMap<(PathBuf, Ipv4Addr), u32>>,
}

impl ContainerMtus {
    /// A failure is logged and not tried again. The kernel then fragments that container's large packets.
    pub fn apply(&mut self, state: &NetworkState, kernel: &Kernel) {
        let before = self.known.take();
        let mut known = BTreeMap::new();
        for (overlay, mtu) in state.overlays.iter().filter_map(|it| Some((it, kernel.container_mtu(it.id)?))) {
            for endpoint in overlay.endpoints.iter().filter(|endpoint| endpoint.node == state.node) {
                let Some(namespace) = state.containers.get(&endpoint.task).and_then(|it| it.namespace.clone()) else {
                    continue;
                };
                let key = (namespace, endpoint.address);
                // An engine gives a new container the MTU that its network was created with.
                let is_right = before.as_ref().is_some_and(|it| it.get(&key).map_or(state.is_builtin, |it| *it == mtu));
                let outer = state.is_builtin.then(|| Names::new(state.node, overlay.id).path());
                if !is_right
                    && let Err(error) = set(&key.0, endpoint.address, outer.as_deref(), mtu)
                    && is_namespace(&key.0)
                {
                    warn!("cannot set the MTU of task {}: {error}", endpoint.task);
                }
                known.insert(key, mtu);
            }
        }
        self.known = Some(known);
    }
}

/// Sets both ends of the link with that address. The other end is in `outer`, or on the host.
fn set(namespace: &Path, address: Ipv4Addr, outer: Option<&Path>, mtu: u32) -> io::Result<()> {
    let change = |link: &links::Link| ip(&format!("link set dev {} mtu {mtu}\n", link.ifname));
    let inner = in_namespace(namespace, || {
        let link = links::list()?.into_iter().find(|link| link.has_address(address.into()) && link.mtu != mtu);
        link.map(|link| change(&link).map(|()| link)).transpose()
    })?;
    let Some(inner) = inner else { return Ok(()) };
    // A container that may change its links could name any index.
    let is_other_end = |link: &&links::Link| (link.ifindex, link.link_index) == (inner.link_index, inner.ifindex);
    let change_outer = || links::list()?.iter().find(is_other_end).map_or(Ok(()), change);
    outer.map_or_else(change_outer, |outer| in_namespace(outer, change_outer))
}

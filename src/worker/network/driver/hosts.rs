//! Resolves the hosts that overlays and the tunnel name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::network::overlay::Hosts;
use crate::network::state::TunnelState;
use skep_base::sys::lookup;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread::{self, Thread};
use skep_base::types::workload::network::Overlay;

/// Only the first look-up of a name blocks. A name keeps its last address while it cannot be resolved.
#[derive(Debug, Default)]
pub struct HostCache {
    names: BTreeSet<String>,
    addresses: Hosts,
    refreshed: Latest<Hosts>,
    refresher: Option<Thread>,
}

impl HostCache {
    /// The addresses of the hosts of these overlays and of the tunnel. Other hosts are forgotten.
    pub fn resolve(&mut self, overlays: &[Overlay], tunnel: Option<&TunnelState>) -> &Hosts {
        let nodes = overlays.iter().flat_map(|overlay| &overlay.nodes).map(|node| &node.host);
        let processes = overlays.iter().flat_map(|overlay| &overlay.services).flat_map(|it| &it.process_hosts);
        let peers = tunnel.into_iter().flat_map(|it| it.peers.values().chain([&it.own])).map(|peer| &peer.host);
        let names: BTreeSet<String> = nodes.chain(processes).chain(peers).cloned().collect();
        self.addresses.extend(self.refreshed.take().unwrap_or_default());
        self.addresses.extend(look_up(names.difference(&self.names)));
        self.addresses.retain(|name, _| names.contains(name));
        self.names = names;
        &self.addresses
    }

    /// The last result of [`Self::resolve`].
    pub const fn addresses(&self) -> &Hosts {
        &self.addresses
    }

    /// Looks the names up again in the background.
    pub fn refresh(&mut self) {
        let names: Vec<String> = self.names.iter().filter(|name| name.parse::<IpAddr>().is_err()).cloned().collect();
        if !names.is_empty() && self.refresher.as_ref().is_none_or(Thread::is_finished) {
            let refreshed = self.refreshed.clone();
            let refresh = move || {
                refreshed.put(look_up(names.iter()));
            };
            self.refresher = thread::spawn("hosts", refresh).ok();
        }
    }
}

/// Takes the lowest address of a name, so that IPv4 is preferred and all nodes agree.
fn look_up<'a>(names: impl Iterator<Item = &'a String>) -> Hosts {
    let address = |name: &str| lookup::host(name).ok()?.into_iter().min();
    names.filter_map(|name| Some((name.clone(), address(name)?))).collect()
}

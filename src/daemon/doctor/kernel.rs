//! Collects how full the kernel's tables are that a large swarm fills, what it lacks, and whether the machine needs a reboot.

use std::path::Path;

use super::reboot::RebootNeed;
use skep_transport::links;
use skep_worker::executor::choice;
use skep_worker::network::driver::NetworksClient;
use skep_worker::network::kernel::{self, Lack};
use skep_worker::network::state::NetworkState;
use skep_worker::shim::layout::Layout;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KernelFacts {
    /// The neighbour table of IPv4, which all network namespaces of the machine share.
    pub neighbours: Option<Table>,
    /// It has refused an entry since the boot.
    pub has_refused_neighbours: bool,
    /// The entries that this node's containers and overlays need in it when they are busy.
    pub neighbours_of_containers: u64,
    /// The host's tracked connections. `None` unless the kernel tracks any.
    pub connections: Option<Table>,
    pub reboot: Option<RebootNeed>,
    /// What the kernel lacks for the networks of containers. It is not tried on a node that runs none.
    pub lacks: Vec<Lack>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Table {
    pub entries: u64,
    pub limit: u64,
}

impl KernelFacts {
    pub fn collect(dir: &Path) -> Self {
        let neighbours = links::neighbour_table().unwrap_or_default();
        let read = |name: &str| {
            std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}")).ok()?.trim().parse().ok()
        };
        let connections = read("count").zip(read("max")).map(|(entries, limit)| Table { entries, limit });
        let runs_containers = choice::state(dir).is_some_and(|state| state.is_ok());
        Self {
            neighbours: neighbours.map(|table| Table { entries: table.entries.into(), limit: table.limit.into() }),
            has_refused_neighbours: neighbours.is_some_and(|table| table.refusals > 0),
            neighbours_of_containers: neighbours_of(&NetworksClient::new(Layout::of(dir).network()).saved_state()),
            connections: connections.filter(|table| table.limit > 0),
            lacks: if runs_containers { kernel::lacks() } else { Vec::new() },
            reboot: RebootNeed::find(Path::new("/"), &rustix::system::uname().release().to_string_lossy()),
        }
    }
}

/// An overlay's namespace reaches every node and task. A container answers every node, and has both ends of a link to the host.
fn neighbours_of(state: &NetworkState) -> u64 {
    let mut entries = 0;
    for overlay in &state.overlays {
        let own = overlay.endpoints.iter().filter(|endpoint| endpoint.node == state.node).count();
        entries += overlay.nodes.len() + overlay.endpoints.len() + own * overlay.nodes.len();
    }
    (entries + 2 * state.sandboxes.len()) as u64
}

//! A node's start options besides its [`Config`](crate::Config).

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use super::founders::Founders;
use skep_base::pki::seal::DataKey;
use skep_base::types::object::GenericResource;
use skep_base::types::workload::addresses::TaskPortClients;
use skep_transport::access::witness::WitnessSlot;
use skep_transport::net::Site;
use skep_worker::executor::Executor;
use skep_worker::tasks::StreamOptions;

/// How a node runs tasks. The default runs none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// The executors that run this node's tasks. Their names must be unique.
    pub executors: Vec<Arc<dyn Executor>>,
    /// Resources that tasks can reserve besides CPU and memory.
    pub generic_resources: Vec<GenericResource>,
    /// The addresses of published ports; `::` is every IPv4 and IPv6 address. Empty means every address, unless the
    /// node listens on the loopback or its data directory is from version 0.1.0.
    pub publish_ips: Vec<IpAddr>,
    /// Who may connect to the ports of tasks. `None` selects the default, which depends on the version that created the
    /// data directory.
    #[doc(hidden)]
    pub task_port_clients: Option<TaskPortClients>,
    /// The range from which the executors allocate ports for tasks; `None` for the default range.
    #[doc(hidden)]
    pub task_ports: Option<RangeInclusive<u16>>,
    #[doc(hidden)]
    pub tunnel_port: Option<u16>,
    #[doc(hidden)]
    pub streams: StreamOptions,
    /// The status page, and the host names of the HTTP listener.
    #[doc(hidden)]
    pub site: Site,
    /// The one that the node's Docker API has. The default has none, because clones of it may start several nodes.
    #[doc(hidden)]
    pub witness: Option<WitnessSlot>,
    /// The advertise address was detected rather than configured. A worker then lets the managers choose its address.
    #[doc(hidden)]
    pub is_advertise_guessed: bool,
    /// The node is the machine's installed service, whose firewall may follow the swarm's list of nodes.
    #[doc(hidden)]
    pub is_installed: bool,
    /// The node resumes its tasks if it boots without a leader.
    #[doc(hidden)]
    pub boots_alone: bool,
    /// The key of the file that such a node keeps. The default is the node's own data key.
    #[doc(hidden)]
    pub boot_key: Option<DataKey>,
    /// With these, an empty node forms or joins their swarm, and a manager admits the others.
    #[doc(hidden)]
    pub founders: Option<Founders>,
    /// The log has the small files of the profile `sdcard`, whatever the swarm's profile is.
    #[doc(hidden)]
    pub has_small_log: bool,
    /// How long the start has waited for the network. Such a node counts it towards its wait for a leader.
    #[doc(hidden)]
    pub waited_for_network: Duration,
}

impl Options {
    /// Adds an executor.
    #[must_use]
    pub fn with_executor(mut self, executor: impl Executor + 'static) -> Self {
        self.executors.push(Arc::new(executor));
        self
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let executors: Vec<&str> = self.executors.iter().map(|executor| executor.name()).collect();
        f.debug_struct("Options")
            .field("executors", &executors)
            .field("generic_resources", &self.generic_resources)
            .finish_non_exhaustive()
    }
}

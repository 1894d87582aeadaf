//! The node's task manager, its way to a manager in either role, and what the node says of itself.

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::description::describe;
use super::{Config, Options};
use crate::agent::{Link, Own};
use crate::client::{Client, ClientError};
use crate::executor::{Detach, NodeInfo};
use crate::sys::metrics::Metrics;
use crate::sys::time::wall_ms;
use crate::tasks::{Connector, TaskManager};
use crate::template::NodeFields;
use crate::types::api::Hello;
use crate::types::object::NodeDescription;
use crate::types::{Code, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a node that runs tasks. Clones share it.
#[derive(Clone, Debug)]
pub struct TaskHost {
    /// What does not change while the node runs.
    description: NodeDescription,
    /// `None` on a node without executors.
    manager: Option<Arc<TaskManager>>,
    uplink: Uplink,
}

/// Where the node's assignments come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// The node is a manager, and asks itself on its control socket.
    Local(PathBuf),
    /// The node is a worker, and asks the manager that it has its session with.
    Session { link: Link, hello: Box<Hello> },
}

#[derive(Clone, Debug)]
struct Uplink {
    own: Own,
    source: Arc<Mutex<Option<Source>>>,
}

impl TaskHost {
    pub fn start(config: &Config, options: Options, own: &Own, metrics: &Metrics) -> std::io::Result<Self> {
        let description =
            NodeDescription { generic_resources: options.generic_resources, ..describe(config.name.as_deref()) };
        let uplink = Uplink { own: own.clone(), source: Arc::default() };
        let (id, hostname) = (own.identity().node_id, description.hostname.clone());
        let (architecture, os) = (description.architecture.clone(), description.os.clone());
        let fields = NodeFields { id, hostname: hostname.clone(), architecture, os };
        let node = NodeInfo { id, hostname, data_dir: config.data_dir.clone(), listen_ip: listen_ip(config) };
        let start = || TaskManager::start(&node, fields, options.executors.clone(), Box::new(uplink.clone()), metrics);
        let manager = (!options.executors.is_empty()).then(start).transpose()?.map(Arc::new);
        Ok(Self { description, manager, uplink })
    }

    /// The node's description as it is now.
    pub fn describe(&self) -> NodeDescription {
        let mut description = self.description.clone();
        self.manager.iter().for_each(|manager| manager.describe(&mut description));
        description
    }

    /// Connects, as this node, to the manager that serves it.
    pub fn connect(&self) -> Result<Client, Status> {
        self.uplink.connect()
    }

    pub const fn runs_tasks(&self) -> bool {
        self.manager.is_some()
    }

    pub fn follow(&self, source: Source) {
        *self.uplink.lock() = Some(source);
    }

    pub fn stop(&self, detach: Detach) {
        self.manager.iter().for_each(|manager| manager.stop(detach));
    }
}

impl Uplink {
    fn lock(&self) -> MutexGuard<'_, Option<Source>> {
        self.source.lock().expect("no code panics while it holds this lock")
    }
}

impl Connector for Uplink {
    fn target(&self) -> Option<String> {
        match self.lock().as_ref()? {
            Source::Local(_) => Some(String::new()),
            Source::Session { link, .. } => {
                Some(format!("{} {}", link.state().manager?.1, self.own.identity().not_after_ms))
            }
        }
    }

    fn connect(&self) -> Result<Client, Status> {
        let none = || Status::new(Code::Unavailable, "the node has no manager");
        let source = self.lock().clone().ok_or_else(none)?;
        let connected = match source {
            Source::Local(socket) => Client::local(&socket, CONNECT_TIMEOUT),
            Source::Session { link, hello } => {
                let (manager, addr) = link.state().manager.ok_or_else(none)?;
                let mut target = self.own.target(&addr, wall_ms(), || *hello)?;
                // The session has judged whether this manager belongs to the node's history.
                target.expected = Some(manager);
                Client::tls(target, CONNECT_TIMEOUT)
            }
        };
        connected.map_err(ClientError::into_status)
    }

    fn set_heartbeat(&self, period: Duration) {
        if let Some(Source::Session { link, .. }) = &*self.lock() {
            link.set_heartbeat(period);
        }
    }
}

/// A name that does not resolve must not open published ports to the world.
fn listen_ip(config: &Config) -> IpAddr {
    let first = config.listen.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    first.map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip())
}

//! The state of a node that outlives a change of role.

use std::sync::{Arc, Mutex};

use crate::common::Config;
use crate::common::changes::Changes;
use crate::common::founders::Founders;
use crate::common::sockets::Sockets;
use crate::common::startup_server::Progress;
use crate::common::task_host::TaskHost;
use crate::datadir::DataDir;
use crate::datadir::keys::Keys;
use crate::own_address::OwnAddress;
use skep_base::sys::metrics::Metrics;
use skep_transport::access::witness::WitnessSlot;
use skep_transport::net::Site;
use skep_worker::agent::SharedIdentity;

#[derive(Debug)]
pub struct NodeContext {
    pub config: Config,
    pub tasks: TaskHost,
    pub dir: Arc<DataDir>,
    pub sockets: Sockets,
    pub site: Site,
    pub founders: Option<Founders>,
    pub witness: WitnessSlot,
    pub metrics: Metrics,
    pub own: SharedIdentity,
    /// The keys as read at startup. The current certificate is in `own`.
    pub keys: Keys,
    pub progress: Progress,
    pub changes: Arc<Changes>,
    /// The machine's clock was never set when the node started.
    pub clock_unset: bool,
    /// Where other nodes reach this node's tasks while it is a worker. Empty: the address that it connects from.
    pub worker_host: String,
    pub address: OwnAddress,
    /// Why a promotion to manager has failed, for `skep status`. Empty if it has not.
    pub blocked_reason: Arc<Mutex<String>>,
}

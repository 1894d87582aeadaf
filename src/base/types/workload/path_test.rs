//! The request and the reports of the test of the paths between nodes that have just joined.
//!
//! Not here: the packets (`worker::network::paths`), and what the reports mean (`front`).

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::node_list::NodeList;
use crate::types::NodeId;

/// What each node that takes part is asked to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathTest {
    /// It tells the datagrams of this test from all others.
    pub tag: u64,
    /// The nodes to probe.
    pub list: NodeList,
    /// The nodes that run the test at the same time.
    pub senders: BTreeSet<NodeId>,
}

/// What one node has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathReport {
    /// The nodes whose datagrams have arrived. `None` if this node may not open a raw socket.
    pub heard: Option<BTreeSet<NodeId>>,
    pub probes: Vec<Probe>,
}

/// The answers of one other node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Probe {
    pub target: NodeId,
    /// `None` if the target's name does not resolve.
    pub ip: Option<IpAddr>,
    /// The address that the sender's route to the target has.
    pub source: Option<IpAddr>,
    /// The port of VXLAN or of the tunnel, if the two nodes need one.
    pub udp: Option<(u16, Reply)>,
    /// `None` if traffic is encrypted.
    pub task_ports: Option<Reply>,
}

/// What came back from a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Accepted,
    /// The packet has arrived, and nothing listens.
    Refused,
    /// A firewall has said so, or there is no route.
    Rejected,
    Silent,
}

impl Reply {
    pub const fn has_arrived(self) -> bool {
        matches!(self, Self::Accepted | Self::Refused)
    }

    pub fn of(result: io::Result<()>) -> Self {
        match result.map_err(|error| error.kind()) {
            Ok(()) => Self::Accepted,
            Err(io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset) => Self::Refused,
            Err(io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => Self::Silent,
            Err(_) => Self::Rejected,
        }
    }
}

//! Encrypted traffic between nodes: what managers and nodes both know of it.
//!
//! The swarm's [`TunnelSettings`] are labels of the cluster. A node states its [`Report`] in its description, and the managers pass each
//! node's [`End`] on to the others as a [`Peer`].

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;
use crate::types::object::{Cluster, NetworkSpec, NodeDescription};

/// The driver option of a network.
pub const OPTION: &str = "encrypted";
pub const DEFAULT_PORT: u16 = 4243;
/// Of the links and paths between nodes. More than Ethernet's is never assumed.
pub const PATH_MTUS: RangeInclusive<u32> = 800..=1500;
/// WireGuard's headers over IPv6. Over IPv4 they are 20 bytes less, but a peer may be of either family.
pub const OVERHEAD_BYTES: u32 = 80;
/// How long a connection to another node may stay open after encryption has been turned on or off.
pub const DRAIN_LIMIT: Duration = Duration::from_mins(5);

/// How the traffic of a swarm, an overlay or a published port crosses between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encryption {
    #[default]
    Off,
    /// The traffic is still plain. Tunnels are up, and containers have the lower MTU.
    Preparing,
    On,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelSettings {
    /// Of all overlays and published ports.
    pub encryption: Encryption,
    /// A node replaces a key of another generation.
    pub key_generation: u64,
    /// What the paths between nodes carry, if that is less than their links do.
    pub path_mtu: Option<u32>,
}

/// A node's end of its tunnel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// In base64.
    pub public_key: String,
    pub port: u16,
    pub link_mtu: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    /// An IP address or a host name.
    pub host: String,
    pub is_behind_nat: bool,
    pub end: End,
}

/// What a node says of its tunnel. Nothing in it changes while the tunnel stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub end: Option<End>,
    /// Why the node has no tunnel, or could not change it.
    pub error: Option<String>,
    /// The settings that its key, its overlays and its proxy all follow.
    pub follows: Option<(Encryption, u64)>,
    pub faults: BTreeMap<NodeId, Fault>,
}

/// What is wrong on the way to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    NoHandshake,
    /// It has had a handshake, and does not answer now.
    Silent,
    /// It answers small packets only.
    MtuTooLarge,
}

impl Encryption {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Preparing => "preparing",
            Self::On => "on",
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        [Self::Off, Self::Preparing, Self::On].into_iter().find(|it| it.name() == text)
    }
}

impl TunnelSettings {
    pub fn of(cluster: &Cluster) -> Self {
        let label = |name| cluster.spec.annotations.labels.get(name);
        Self {
            encryption: label(ENCRYPTION_LABEL).and_then(|text| Encryption::parse(text)).unwrap_or_default(),
            key_generation: label(GENERATION_LABEL).and_then(|text| text.parse().ok()).unwrap_or(0),
            path_mtu: label(PATH_MTU_LABEL).and_then(|text| text.parse().ok()),
        }
    }

    /// Whether the swarm encrypts, or an admin has chosen that it should not. Neither is so in a swarm from before 0.9.0 until
    /// `--encrypt-traffic` is given.
    #[doc(hidden)]
    pub fn is_chosen(cluster: &Cluster) -> bool {
        cluster.spec.annotations.labels.contains_key(CHOSEN_LABEL) || Self::of(cluster).encryption == Encryption::On
    }

    /// Stores that the setting is meant as it is.
    #[doc(hidden)]
    pub fn mark_chosen(cluster: &mut Cluster) {
        cluster.spec.annotations.labels.insert(CHOSEN_LABEL.to_owned(), "true".to_owned());
    }

    pub fn write_to(self, cluster: &mut Cluster) {
        let values = [
            (ENCRYPTION_LABEL, (self.encryption != Encryption::Off).then(|| self.encryption.name().to_owned())),
            (GENERATION_LABEL, (self.key_generation > 0).then(|| self.key_generation.to_string())),
            (PATH_MTU_LABEL, self.path_mtu.map(|mtu| mtu.to_string())),
        ];
        let labels = &mut cluster.spec.annotations.labels;
        for (name, value) in values {
            labels.remove(name);
            labels.extend(value.map(|value| (name.to_owned(), value)));
        }
    }
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::NoHandshake, Self::Silent, Self::MtuTooLarge];

    pub const fn name(self) -> &'static str {
        match self {
            Self::NoHandshake => "no_handshake",
            Self::Silent => "silent",
            Self::MtuTooLarge => "mtu_too_large",
        }
    }

    /// What `own` has found of `peer`, and what to do about it.
    pub fn explain(self, own: &Peer, peer: &Peer) -> (String, String) {
        let name = &own.name;
        let other = &peer.name;
        // The one behind NAT dials.
        let dialled = if peer.is_behind_nat { own } else { peer };
        let open_port = format!("check that both run, and that {dialled} is open to the other");
        match self {
            Self::MtuTooLarge => (
                format!("large packets are lost in the tunnel between the nodes {name} and {other}"),
                "give the MTU of the path between them to `skep cluster update --path-mtu`".to_owned(),
            ),
            _ if own.is_behind_nat && peer.is_behind_nat && own.host == peer.host => (
                format!(
                    "the nodes {name} and {other} are behind the same NAT, and cannot reach each other at its address"
                ),
                "give each its own private address with `--advertise`".to_owned(),
            ),
            _ if own.is_behind_nat && peer.is_behind_nat => (
                format!("the nodes {name} and {other} are both behind NAT, and cannot reach each other"),
                format!("forward {peer} to {other}, or give the two no tasks that share traffic"),
            ),
            Self::NoHandshake => (format!("node {name} has no WireGuard handshake with node {other}"), open_port),
            Self::Silent => (format!("node {name} gets no answer from node {other} in the tunnel"), open_port),
        }
    }
}

/// Its port, as a firewall must open it.
impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/udp of {}", self.end.port, self.host)
    }
}

impl NetworkSpec {
    /// Docker takes the option with any value.
    #[doc(hidden)]
    pub fn is_encrypted(&self) -> bool {
        self.driver.as_ref().and_then(|driver| driver.options.get(OPTION)).is_some_and(|value| value != "false")
    }
}

impl NodeDescription {
    /// Why the node cannot encrypt traffic now.
    #[doc(hidden)]
    pub fn tunnel_obstacle(&self) -> Option<&str> {
        match self.tunnel_error() {
            None if !self.has_tunnel_end() => Some("it has made no key yet"),
            obstacle => obstacle,
        }
    }
}

/// A node's address inside the tunnel, in the reserved range 240.0.0.0/4. It derives from the id, so that a node can address
/// another before it knows its key; such a packet is dropped.
pub fn address(node: NodeId) -> Ipv4Addr {
    let hash = xxhash_rust::xxh3::xxh3_64(&node.0.to_le_bytes());
    Ipv4Addr::from_bits(0xf000_0001 + (hash % 0x0f00_0000) as u32)
}

/// Whether it is 32 bytes in canonical base64, which is all that `wg` takes.
pub fn is_key(text: &str) -> bool {
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    matches!(text.as_bytes(), [digits @ .., last, b'='] if digits.len() == 42
        && digits.iter().all(is_digit)
        && b"AEIMQUYcgkosw048".contains(last))
}

/// For a field that a released wire format has no place for. JSON has it, and the binary encoding has no byte of it.
pub mod off_the_wire {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { value.serialize(serializer) } else { serializer.serialize_unit() }
    }

    pub fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        if from.is_human_readable() { T::deserialize(from) } else { <()>::deserialize(from).map(|()| T::default()) }
    }
}

const ENCRYPTION_LABEL: &str = "skep.encrypt-traffic";
/// It is a label of its own, because it must outlast `Preparing`.
const CHOSEN_LABEL: &str = "skep.encrypt-traffic.chosen";
const GENERATION_LABEL: &str = "skep.traffic-key-generation";
const PATH_MTU_LABEL: &str = "skep.path-mtu";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_node_is_the_same_in_every_version() {
        assert_eq!(address(NodeId(1)), Ipv4Addr::new(241, 245, 32, 18));
    }
}

//! Reads what `wg` shows of a device, and decides how its peers must change. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use crate::network::overlay::Hosts;
use crate::network::state::TunnelState;
use skep_base::types::NodeId;
use skep_base::types::workload::tunnel::{address, is_key};

/// The output of `wg show DEVICE dump`, without the private key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dump {
    pub public_key: String,
    pub port: u16,
    /// By public key.
    pub peers: BTreeMap<String, Found>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    endpoint: Option<SocketAddr>,
    allowed_ips: String,
    /// In seconds since 1970.
    last_handshake: Option<u64>,
}

/// How a peer fails to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// It has not answered its first probes.
    Early,
    /// It has been silent for long.
    Lasting,
}

/// The peers that the device was given.
#[derive(Debug, Default)]
pub struct Peers(BTreeMap<NodeId, Known>);

#[derive(Debug)]
struct Known {
    /// From the node's address. `None` while its name does not resolve.
    stated: Option<SocketAddr>,
    /// Where its packets came from, as behind NAT. A device that is built again starts with it.
    learnt: Option<SocketAddr>,
    last_handshake: Option<u64>,
}

impl Dump {
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(|line| line.split('\t').collect::<Vec<_>>());
        let [_, public_key, port, ..] = lines.next()?[..] else { return None };
        let peer = |fields: Vec<&str>| {
            let [key, _, endpoint, allowed_ips, handshake, ..] = fields[..] else { return None };
            let last_handshake = handshake.parse().ok().filter(|time| *time > 0);
            Some((
                key.to_owned(),
                Found { endpoint: endpoint.parse().ok(), allowed_ips: allowed_ips.to_owned(), last_handshake },
            ))
        };
        Some(Self {
            public_key: public_key.to_owned(),
            port: port.parse().ok()?,
            peers: lines.filter_map(peer).collect(),
        })
    }
}

impl Peers {
    pub fn last_handshake(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node)?.last_handshake
    }

    /// The arguments of `wg set DEVICE`, for one peer each: first the removals, then the rest.
    ///
    /// A `lost` peer is removed and added again. WireGuard then forgets an address that it has learnt, and the time of the last
    /// handshake, by which it would ignore a peer whose clock has gone back.
    ///
    /// Two nodes learn of each other at the same time, and two handshakes that cross both fail. WireGuard repeats each after 5 s and
    /// at most 333 ms (its whitepaper, section 6.1), so on a slow path or a busy machine they cross again and again. After an early
    /// loss, one of the two nodes therefore begins anew, between the attempts of the other.
    pub fn changes(
        &mut self,
        state: &TunnelState,
        hosts: &Hosts,
        found: &Dump,
        lost: &BTreeMap<NodeId, Loss>,
    ) -> [Vec<String>; 2] {
        let mut before = std::mem::take(&mut self.0);
        let mut kept = BTreeSet::new();
        let mut settings = Vec::new();
        let mut addresses = BTreeSet::from([address(state.node)]);
        for (node, peer) in &state.peers {
            let key = &peer.end.public_key;
            let allowed = address(*node);
            if !is_key(key) || !addresses.insert(allowed) {
                continue;
            }
            let stated = hosts.get(&peer.host).map(|ip| SocketAddr::new(*ip, peer.end.port));
            let known = before.remove(node);
            let has_handshake = found.peers.get(key).is_some_and(|it| it.last_handshake.is_some());
            let is_lost = match lost.get(node) {
                Some(Loss::Lasting) => true,
                Some(Loss::Early) => !has_handshake && state.node < *node,
                None => false,
            };
            let present = found.peers.get(key).filter(|it| !is_lost && it.allowed_ips == format!("{allowed}/32"));
            let has_moved = known.as_ref().is_some_and(|known| known.stated != stated);
            let learnt = present.and_then(|it| it.endpoint).or(known.as_ref().and_then(|known| known.learnt));
            let learnt = if is_lost || has_moved { None } else { learnt };
            if present.is_none() || learnt.is_none() && stated.is_some() {
                settings.push(setting(key, allowed, learnt.or(stated)));
            }
            kept.extend(present.map(|_| key));
            let last_handshake = present.and_then(|it| it.last_handshake).or(known.and_then(|it| it.last_handshake));
            self.0.insert(*node, Known { stated, learnt, last_handshake });
        }
        kept.extend(&state.former_keys);
        let removals = found.peers.keys().filter(|key| !kept.contains(key)).map(|key| format!("peer {key} remove"));
        [removals.collect(), settings]
    }
}

/// Keep-alives hold a NAT's mapping open between probes, and while no shim runs.
fn setting(key: &str, allowed: Ipv4Addr, endpoint: Option<SocketAddr>) -> String {
    let endpoint = endpoint.map(|endpoint| format!(" endpoint {endpoint}")).unwrap_or_default();
    format!("peer {key}{endpoint} allowed-ips {allowed}/32 persistent-keepalive 25")
}

/// A sentence if two nodes of the tunnel have one address. Only the first of them is a peer.
pub fn clash(state: &TunnelState) -> Option<String> {
    let mut holders = BTreeMap::new();
    let mut nodes = state.peers.iter().chain([(&state.node, &state.own)]);
    let (one, other) =
        nodes.find_map(|(node, peer)| Some((holders.insert(address(*node), &peer.name)?, &peer.name)))?;
    Some(format!("the nodes {one} and {other} have the same address in the tunnel; remove one, and let it join again"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::workload::tunnel::{End, Peer};

    const KEY: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

    /// Node 2 is stated to be at `host`, if it is a peer, and the device has it at `found`. Returns the changes in short.
    fn check(peers: &mut Peers, host: Option<&str>, found: Option<&str>, is_lost: bool) -> String {
        let end = End { public_key: KEY.to_owned(), port: 4243, link_mtu: 1500 };
        let peer = host.map(|host| (NodeId(2), Peer { host: host.to_owned(), end, ..Peer::default() }));
        let state = TunnelState { node: NodeId(1), peers: peer.into_iter().collect(), ..TunnelState::default() };
        let hosts = host.and_then(|host| Some((host.to_owned(), host.parse().ok()?))).into_iter().collect();
        let line = found.map(|at| format!("{KEY}\t(none)\t{at}\t{}/32\t99\t1\t1\t25\n", address(NodeId(2))));
        let dump = Dump::parse(&format!("private\tpublic\t4243\toff\n{}", line.unwrap_or_default())).unwrap();
        let changes =
            peers.changes(&state, &hosts, &dump, &is_lost.then_some((NodeId(2), Loss::Lasting)).into_iter().collect());
        let short = |change: &String| change.split(" allowed-ips").next().unwrap().replace(&format!("peer {KEY}"), "");
        changes.concat().iter().map(short).collect::<String>().trim().to_owned()
    }

    #[test]
    fn an_address_that_was_learnt_stays_until_the_peer_moves_or_is_lost() {
        let mut peers = Peers::default();
        let private = Some("10.0.0.2");
        let public = Some("192.0.2.9:7000");
        assert_eq!(check(&mut peers, private, None, false), "endpoint 10.0.0.2:4243");
        assert_eq!(check(&mut peers, private, public, false), "");
        assert_eq!(check(&mut Peers::default(), private, public, false), "", "a new shim adopts it");
        assert_eq!(check(&mut peers, private, None, false), "endpoint 192.0.2.9:7000", "the device was deleted");
        assert_eq!(check(&mut peers, private, public, true), "remove endpoint 10.0.0.2:4243");
        assert_eq!(check(&mut peers, Some("fd00::2"), public, false), "endpoint [fd00::2]:4243");
        assert_eq!(peers.last_handshake(NodeId(2)), Some(99));
        assert_eq!(check(&mut peers, None, public, false), "remove");
    }

    #[test]
    fn after_an_early_loss_one_of_two_nodes_without_a_handshake_begins_anew() {
        let begins_anew = |own: u128, last_handshake: u64| {
            let end = End { public_key: KEY.to_owned(), port: 4243, link_mtu: 1500 };
            let peers = [(NodeId(2), Peer { end, ..Peer::default() })].into();
            let state = TunnelState { node: NodeId(own), peers, ..TunnelState::default() };
            let line = format!("{KEY}\t(none)\t10.0.0.2:4243\t{}/32\t{last_handshake}\t1\t1\t25\n", address(NodeId(2)));
            let dump = Dump::parse(&format!("private\tpublic\t4243\toff\n{line}")).unwrap();
            let lost = [(NodeId(2), Loss::Early)].into();
            let [removals, settings] = Peers::default().changes(&state, &Hosts::default(), &dump, &lost);
            (removals.len(), settings.len())
        };
        assert_eq!([begins_anew(1, 0), begins_anew(3, 0), begins_anew(1, 99)], [(1, 1), (0, 0), (0, 0)]);
    }

    #[test]
    fn a_peer_gets_its_address_once_its_name_resolves() {
        let mut peers = Peers::default();
        assert_eq!(check(&mut peers, Some("n2"), Some("(none)"), false), "");
        assert_eq!(check(&mut peers, Some("10.0.0.2"), Some("(none)"), false), "endpoint 10.0.0.2:4243");
    }
}

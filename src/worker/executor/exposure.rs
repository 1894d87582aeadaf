//! At which addresses a node serves ports, and to whom.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use skep_base::types::NodeId;

/// The default is the behaviour of version 0.1.0, whose daemons and files state none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exposure {
    /// The addresses of published ports; `::` is every IPv4 and IPv6 address. Without any, ingress ports and processes use
    /// the node's own address, and the host ports of containers every address.
    pub publish_ips: Vec<IpAddr>,
    /// Without `publish_ips`: the address of ingress ports, if the node's tasks are not at `--listen`.
    pub old_ingress_ip: Option<IpAddr>,
    /// The daemon's TCP listeners, by the flag that sets each. The proxy leaves them free.
    pub daemon_listeners: Vec<(String, SocketAddr)>,
    /// The networks, in CIDR form, that may reach task ports besides the swarm's nodes. `None` admits all.
    pub task_port_clients: Option<Vec<String>>,
    /// The one node whose host name may resolve to a loopback or link-local address. `None` in a swarm on one machine.
    pub only_local_node: Option<NodeId>,
}

/// The task ports that exist only for routes, which the node's containers must not reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutePorts {
    pub own: BTreeSet<u16>,
    /// Those of the other nodes, by each address and host name.
    pub others: BTreeMap<String, BTreeSet<u16>>,
    /// The ports of the node's processes that protected routes lead to. A task does not know of a route that is newer than it.
    pub protected: BTreeSet<u16>,
}

impl RoutePorts {
    /// `ports` and `hosts` are what the managers have said of each node.
    pub fn new(own: NodeId, ports: &BTreeMap<NodeId, BTreeSet<u16>>, hosts: &BTreeMap<NodeId, Vec<String>>) -> Self {
        let mut all = Self { own: ports.get(&own).cloned().unwrap_or_default(), ..Self::default() };
        for (node, ports) in ports.iter().filter(|(node, ports)| **node != own && !ports.is_empty()) {
            for host in hosts.get(node).into_iter().flatten() {
                all.others.entry(host.clone()).or_default().extend(ports);
            }
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.others.is_empty()
    }
}

impl Exposure {
    /// Where the proxy listens.
    pub fn ingress_ips(&self, listen_ip: IpAddr) -> Vec<IpAddr> {
        if self.publish_ips.is_empty() {
            vec![self.old_ingress_ip.unwrap_or(listen_ip)]
        } else {
            self.publish_ips.clone()
        }
    }

    /// The flag of the daemon's listener that a TCP listener at `address` would keep from starting.
    pub fn daemon_flag(&self, address: SocketAddr) -> Option<&str> {
        let clashes = |own: &SocketAddr| {
            own.port() == address.port() && (covers(own.ip(), address.ip()) || covers(address.ip(), own.ip()))
        };
        self.daemon_listeners.iter().find(|(_, own)| clashes(own)).map(|(flag, _)| flag.as_str())
    }

    /// Where the engine binds a container's port; `None` is every address. One port may serve both modes.
    pub fn container_ips(&self, listen_ip: IpAddr, is_ingress: bool, is_host: bool) -> Vec<Option<IpAddr>> {
        let for_proxies = Some(listen_ip).filter(|ip| !ip.is_unspecified());
        let mut ips: Vec<_> = is_ingress.then_some(for_proxies).into_iter().collect();
        if is_host {
            ips.extend(self.publish_ips.iter().map(|ip| Some(*ip).filter(|ip| !is_everywhere(*ip))));
            ips.extend(self.publish_ips.is_empty().then_some(None));
        }
        if ips.contains(&None) {
            return vec![None];
        }
        without_covered(ips.into_iter().flatten().collect()).into_iter().map(Some).collect()
    }

    /// The one address that a process is told to listen on. Proxies must reach its ingress ports at `listen_ip`.
    pub fn process_ip(&self, listen_ip: IpAddr, has_ingress_port: bool, has_host_port: bool) -> IpAddr {
        let is_usable = |ip: &&IpAddr| has_host_port && (!has_ingress_port || covers(**ip, listen_ip));
        match self.publish_ips.iter().find(is_usable) {
            // Many programs listen on IPv4 only.
            Some(ip) if is_everywhere(*ip) && listen_ip.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
            Some(ip) => *ip,
            None => listen_ip,
        }
    }
}

/// The addresses without repetitions, and without those that a wildcard among them includes.
pub fn without_covered(ips: Vec<IpAddr>) -> Vec<IpAddr> {
    let mut kept: Vec<IpAddr> = Vec::new();
    for ip in ips.into_iter().map(|ip| ip.to_canonical()) {
        if !kept.iter().any(|other| covers(*other, ip)) {
            kept.retain(|other| !covers(ip, *other));
            kept.push(ip);
        }
    }
    kept
}

/// Whether a socket that is bound to `bound` also takes what is sent to `ip`.
fn covers(bound: IpAddr, ip: IpAddr) -> bool {
    bound == ip || is_everywhere(bound) || bound.is_unspecified() && ip.is_ipv4()
}

fn is_everywhere(ip: IpAddr) -> bool {
    ip.is_ipv6() && ip.is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

    fn publishing(ips: &str) -> Exposure {
        Exposure { publish_ips: ips.split_whitespace().map(|ip| ip.parse().unwrap()).collect(), ..Exposure::default() }
    }

    #[test]
    fn a_port_is_the_daemons_only_where_the_addresses_meet() {
        let check = |own: &str, published: &str| {
            let daemon_listeners = vec![("--http".to_owned(), own.parse().unwrap())];
            Exposure { daemon_listeners, ..Exposure::default() }.daemon_flag(published.parse().unwrap()).is_some()
        };
        assert!(
            check("127.0.0.1:80", "[::]:80") && check("0.0.0.0:80", "10.0.0.1:80") && check("[::]:80", "0.0.0.0:80")
        );
        assert!(
            !check("127.0.0.1:80", "10.0.0.1:80")
                && !check("0.0.0.0:80", "[fd00::1]:80")
                && !check("[::]:80", "[::]:81")
        );
    }

    #[test]
    fn a_containers_host_port_follows_the_published_addresses_and_its_task_port_does_not() {
        let check = |ips, is_ingress, is_host| {
            let ips = publishing(ips).container_ips(OWN, is_ingress, is_host);
            ips.iter().map(|ip| ip.map_or("*".to_owned(), |ip| ip.to_string())).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([check("::", true, false), check("::", false, true), check("", true, true)], ["10.0.0.1", "*", "*"]);
        assert_eq!(check("192.0.2.1 fd00::1", false, true), "192.0.2.1 fd00::1");
        assert_eq!([check("192.0.2.1", true, true), check("0.0.0.0", true, true)], ["10.0.0.1 192.0.2.1", "0.0.0.0"]);
    }

    #[test]
    fn a_process_with_a_host_port_listens_where_ports_are_published() {
        let check = |ips, has_ingress, has_host| publishing(ips).process_ip(OWN, has_ingress, has_host).to_string();
        assert_eq!([check("::", false, true), check("::", true, true)], ["0.0.0.0"; 2]);
        assert_eq!(check("192.0.2.1", false, true), "192.0.2.1");
        assert_eq!([check("::", true, false), check("", false, true), check("192.0.2.1", true, true)], ["10.0.0.1"; 3]);
    }
}

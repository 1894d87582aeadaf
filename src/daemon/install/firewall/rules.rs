//! Which ports a node opens, and to whom.
//!
//! TLS and WireGuard authenticate the other end, so their ports are open to all. VXLAN, VRRP and the ports of tasks do not, so
//! they are open only to where the swarm's nodes are.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{complete, listens_on_loopback};
use crate::setup::options::Flags;
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT};
use skep_base::types::workload::{addresses, tunnel};
use skep_deploy::command::address;
use skep_deploy::command::firewall::Source;

/// Admits packets to a range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// `None` for everybody.
    pub from: Option<Source>,
    pub first: u16,
    pub last: u16,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
    /// It has no ports.
    Vrrp,
}

/// What a group of rules is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Purpose {
    Swarm,
    Https,
    Vrrp,
}

impl Protocol {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Vrrp => "vrrp",
        }
    }
}

impl Rule {
    /// The port, or both ends with a separator.
    pub fn ports(&self, separator: char) -> String {
        if self.first == self.last { self.first.to_string() } else { format!("{}{separator}{}", self.first, self.last) }
    }
}

pub fn wanted(
    purposes: &BTreeSet<Purpose>,
    flags: &Flags,
    sources: &BTreeSet<Source>,
    spared: &BTreeSet<u16>,
) -> BTreeSet<Rule> {
    let one = |from, port, protocol| Rule { from, first: port, last: port, protocol };
    let rules = |purpose: &Purpose| match purpose {
        Purpose::Swarm => of_swarm(flags, sources, spared),
        Purpose::Https => [HTTP_PORT, HTTPS_PORT].map(|port| one(None, port, Protocol::Tcp)).into(),
        Purpose::Vrrp => sources.iter().map(|from| one(Some(*from), 0, Protocol::Vrrp)).collect(),
    };
    purposes.iter().flat_map(rules).collect()
}

/// A worker gets the port of a manager too, because it may be promoted.
fn of_swarm(flags: &Flags, sources: &BTreeSet<Source>, spared: &BTreeSet<u16>) -> BTreeSet<Rule> {
    if listens_on_loopback(flags) {
        return BTreeSet::new();
    }
    let listen = flags.get("listen").map(complete).unwrap_or_default();
    let one = |from, port, protocol| Rule { from, first: port, last: port, protocol };
    let mut rules = BTreeSet::from([one(None, address::port(&listen).unwrap_or(address::DEFAULT_PORT), Protocol::Tcp)]);
    if flags.get("executor") == Some("none") {
        return rules;
    }
    let tunnel_port = flags.get("tunnel-port").and_then(|port| port.parse().ok()).unwrap_or(tunnel::DEFAULT_PORT);
    rules.insert(one(None, tunnel_port, Protocol::Udp));
    let ports: Vec<_> = task_ports(flags).filter(|port| !spared.contains(port)).collect();
    for from in sources.iter().copied().map(Some) {
        rules.insert(one(from, VXLAN_PORT, Protocol::Udp));
        for run in ports.chunk_by(|port, next| port + 1 == *next) {
            let first = run[0];
            let last = run[run.len() - 1];
            rules.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| Rule { from, first, last, protocol }));
        }
    }
    rules
}

/// The ports in the range of task ports on which a program listens, such as MongoDB's 27017.
pub fn used_task_ports(flags: &Flags) -> BTreeSet<u16> {
    let tables =
        ["tcp", "tcp6", "udp", "udp6"].into_iter().flat_map(|name| fs::read_to_string(format!("/proc/net/{name}")));
    let range = task_ports(flags);
    tables.flat_map(|table| listening_ports(&table)).filter(|port| range.contains(port)).collect()
}

/// Those of the sockets without a peer in a table of `/proc/net`.
fn listening_ports(table: &str) -> Vec<u16> {
    let port = |line: &str| {
        let [_, local, remote, ..] = *line.split_whitespace().collect::<Vec<_>>() else { return None };
        if !remote.ends_with(":0000") {
            return None;
        }
        u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()
    };
    table.lines().filter_map(port).collect()
}

fn task_ports(flags: &Flags) -> RangeInclusive<u16> {
    let given = flags.get("task-ports").and_then(|range| range.split_once('-'));
    given
        .and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?))
        .unwrap_or(addresses::DEFAULT_TASK_PORTS)
}

/// One text for each source.
pub fn describe(rules: &BTreeSet<Rule>) -> impl Iterator<Item = String> + use<> {
    let mut ports = BTreeMap::<_, Vec<String>>::new();
    for rule in rules {
        ports.entry(rule.from).or_default().push(match rule.protocol {
            Protocol::Vrrp => "VRRP".to_owned(),
            protocol => format!("{}/{}", rule.ports('-'), protocol.name()),
        });
    }
    ports
        .into_iter()
        .map(|(from, ports)| format!("{} for {}", ports.join(" "), from.map_or("everybody".to_owned(), String::from)))
}

const VXLAN_PORT: u16 = 4789;

#[cfg(test)]
mod tests {
    use super::*;

    fn check(flags: &str, own: &str, further: &[&str], spared: &[u16]) -> Vec<String> {
        let flags = Flags::of_run(shlex::split(flags).unwrap()).unwrap();
        let sources = further.iter().map(|it| it.parse().unwrap()).chain(Source::of_neighbours(own.parse().unwrap()));
        describe(&of_swarm(&flags, &Source::merged(sources), &spared.iter().copied().collect())).collect()
    }

    #[test]
    fn ports_without_authentication_are_open_only_to_a_private_subnet_and_to_named_nodes() {
        let all = "4242/tcp 4243/udp for everybody";
        let nodes = "4789/udp 20000-29999/tcp 20000-29999/udp for";
        assert_eq!(check("", "10.0.0.7/24", &["10.0.0.1"], &[]), [all, &format!("{nodes} 10.0.0.0/24")]);
        assert_eq!(check("", "11.0.0.7/20", &[], &[]), [all]);
        for documentation in ["198.51.100.7/24", "203.0.113.7/24", "198.18.0.7/15", "2001:db8::7/64"] {
            assert_eq!(check("", documentation, &[], &[]), [all]);
        }
        assert_eq!(check("", "11.0.0.7/20", &["11.0.0.1", "127.0.0.1"], &[]), [all, &format!("{nodes} 11.0.0.1")]);
        assert!("0.0.0.0/0".parse::<Source>().is_err() && "10.0.0.7/24".parse::<Source>().is_err());
    }

    #[test]
    fn the_rules_follow_the_flags_and_spare_the_ports_of_other_programs() {
        let flags = "--listen 10.0.0.7:5000 --tunnel-port 5001 --task-ports 7-10";
        let nodes = "7/tcp 7/udp 9-10/tcp 9-10/udp 4789/udp for 10.0.0.0/24";
        assert_eq!(check(flags, "10.0.0.7/24", &[], &[8]), ["5000/tcp 5001/udp for everybody", nodes]);
        assert_eq!(check("--executor none", "10.0.0.7/24", &[], &[]), ["4242/tcp for everybody"]);
        assert!(check("--listen 127.0.0.1", "10.0.0.7/24", &[], &[]).is_empty());
    }
}

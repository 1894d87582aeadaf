//! What a command knows of the firewall of its own machine.
//!
//! Only a node has the code that runs ufw or firewalld (`daemon::install::firewall`). A command reaches that code through
//! [`LocalFirewall`], so that it compiles without it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use std::{fmt, fs};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::exit::Failure;
use super::sudo::as_root;
use skep_base::types::object::Protocol;
use skep_base::types::workload::addresses;
use skep_base::types::workload::host_ports::protocol_name;

/// Returns whether the operator admits VRRP in ufw's own files, which `ufw status` does not list.
pub fn has_manual_vrrp_rule() -> bool {
    let files = ["/etc/ufw/before.rules", "/etc/ufw/before6.rules"];
    files.into_iter().any(|path| fs::read_to_string(path).is_ok_and(|rules| rules.lines().any(accepts_vrrp)))
}

fn accepts_vrrp(rule: &str) -> bool {
    let words: Vec<&str> = rule.split_whitespace().collect();
    let has = |flag: &str, value: &str| words.windows(2).any(|pair| pair == [flag, value]);
    matches!(words.first(), Some(&("-A" | "-I"))) && (has("-p", "112") || has("-p", "vrrp")) && has("-j", "ACCEPT")
}

/// The firewall of the machine that the command runs on. Only root can ask it.
pub trait LocalFirewall: fmt::Debug + Sync {
    /// Returns the firewall that closes this machine's ports, with the listing of its rules.
    fn active(&self) -> Option<(Firewall, String)>;

    /// Describes an operator's rule for containers that does not apply to the ports of the label `skep.firewall`.
    fn skipped_rule(&self) -> Option<String>;

    /// Whether the firewall follows the swarm's list of nodes by itself.
    fn follows_node_list(&self) -> bool;

    /// Admits the nodes of that list and the `further` sources, if skep has opened the firewall. Returns a line for each
    /// change.
    fn admit(&self, further: &[Source]) -> Result<Vec<String>, Failure>;
}

/// A program that manages a machine's firewall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Firewall {
    Ufw,
    Firewalld { zone: String },
}

impl Firewall {
    /// What an operator types to open `PORT/PROTOCOL` for good.
    pub fn allow_command(&self, port: &str) -> String {
        match self {
            Self::Ufw => as_root(&format!("ufw allow {port}")),
            Self::Firewalld { zone } => ["", " --permanent"]
                .map(|flag| as_root(&format!("{FIREWALL_CMD}{flag} --zone={zone} --add-port={port}")))
                .join(" && "),
        }
    }

    /// Whether the operator has decided about a port, by the listing of [`LocalFirewall::active`].
    pub fn mentions(&self, listing: &str, port: u16, protocol: Protocol) -> bool {
        let has_port = |word: &str| {
            let (ports, name) = word.split_once('/').unwrap_or((word, protocol_name(protocol)));
            let contains = |range: &str| {
                let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
                first.parse().is_ok_and(|first: u16| first <= port) && last.parse().is_ok_and(|last: u16| port <= last)
            };
            name == protocol_name(protocol) && ports.split(',').any(contains)
        };
        // skep's own rules with a source admit only nodes.
        let is_for_nodes = |line: &str| line.ends_with("# skep") && !line.contains(" Anywhere");
        let mut lines = listing.lines().map(str::trim).filter(|line| !is_for_nodes(line));
        match self {
            Self::Ufw => lines.filter_map(|line| line.split_once(" IN ")).any(|(to, _)| to.split(' ').any(has_port)),
            Self::Firewalld { .. } => lines.any(|line| match line.split_once(": ") {
                Some(("ports", ports)) => ports.split(' ').any(has_port),
                Some(("services", names)) => names.split(' ').any(|name| service_ports(name).split(' ').any(has_port)),
                _ => line.contains(&format!(r#"port port="{port}" protocol="{}""#, protocol_name(protocol))),
            }),
        }
    }
}

impl fmt::Display for Firewall {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ufw => out.write_str("ufw"),
            Self::Firewalld { zone } => write!(out, "firewalld's zone {zone}"),
        }
    }
}

/// The ports of a service of firewalld, as `80/tcp 443/tcp`. From its file, because each call of `firewall-cmd` is slow.
fn service_ports(name: &str) -> String {
    let read = |dir: &str| fs::read_to_string(format!("{dir}/firewalld/services/{name}.xml")).ok();
    let file = ["/etc", "/usr/lib"].into_iter().find_map(read).unwrap_or_default();
    let port = |element: &str| {
        let attribute = |key| element.split_once(key).and_then(|(_, rest)| rest.split(['"', '\'']).nth(1));
        Some(format!("{}/{}", attribute("port=")?, attribute("protocol=")?))
    };
    file.split('<').filter(|element| element.starts_with("port ")).filter_map(port).collect::<Vec<_>>().join(" ")
}

/// An address or a subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Source(IpNet);

impl Source {
    /// The subnet of one of this machine's addresses, unless it is public. A hoster's other customers share a public one.
    pub fn of_neighbours(own: IpNet) -> Option<Self> {
        (addresses::is_private(own) && own.prefix_len() < own.max_prefix_len()).then(|| Self(own.trunc()))
    }

    /// Without those that another contains, and those that name no other machine.
    pub fn merged(sources: impl Iterator<Item = Self>) -> BTreeSet<Self> {
        let is_remote = |it: &Self| !it.0.addr().is_loopback() && !it.0.addr().is_unspecified();
        let all: BTreeSet<_> = sources.filter(is_remote).collect();
        all.iter().filter(|it| !all.iter().any(|other| other != *it && other.0.contains(&it.0))).copied().collect()
    }

    pub const fn is_ipv4(self) -> bool {
        matches!(self.0, IpNet::V4(_))
    }
}

impl From<IpAddr> for Source {
    fn from(ip: IpAddr) -> Self {
        Self(ip.to_canonical().into())
    }
}

impl FromStr for Source {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
            Ok(network) if network.addr().is_unspecified() => {
                Err("these ports must not be open to everybody".to_owned())
            }
            Ok(network) if network == network.trunc() => Ok(Self(network)),
            Ok(network) => {
                Err(format!("write {} for the subnet, or {} for one address", network.trunc(), network.addr()))
            }
            Err(_) => Err("expected IP addresses and subnets, such as 10.0.5.7,10.0.6.0/24".to_owned()),
        }
    }
}

impl TryFrom<String> for Source {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Source> for String {
    fn from(source: Source) -> Self {
        source.to_string()
    }
}

/// One address has no prefix length, as ufw lists it.
impl fmt::Display for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() { self.0.addr().fmt(out) } else { self.0.fmt(out) }
    }
}

/// Returns the command that admits `address` in the firewall of a node.
pub fn admit_command(address: &str) -> String {
    as_root(&format!("skep install --open-firewall {address}"))
}

pub const FIREWALL_CMD: &str = "firewall-cmd";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_with_a_rule_of_the_operator_is_found_in_a_listing() {
        let check = |firewall: &Firewall, listing| {
            [22, 80, 443, 8050, 20000].map(|port| firewall.mentions(listing, port, Protocol::Tcp))
        };
        let ufw = "Status: active\n\
                   22                         LIMIT IN    Anywhere\n\
                   80/udp                     ALLOW IN    Anywhere\n\
                   443,8000:8100/tcp (Site)   ALLOW IN    Anywhere\n\
                   80/tcp                     ALLOW OUT   Anywhere\n\
                   20000:29999/tcp            ALLOW IN    10.0.0.0/24                # skep";
        assert_eq!(check(&Firewall::Ufw, ufw), [true, false, true, true, false]);
        let zone = "public\n  services: \n  ports: 80/udp 8000-8100/tcp\n  source-ports: 22/tcp\n  rich rules: \n\
                    \trule port port=\"443\" protocol=\"tcp\" accept";
        assert_eq!(check(&Firewall::Firewalld { zone: "public".to_owned() }, zone), [false, false, true, true, false]);
    }
}

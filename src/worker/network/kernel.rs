//! Tries skep's own links and rules in a scratch namespace, to name what the kernel lacks.
//!
//! A kernel's configuration is often not installed, and modules load on demand. So only an attempt shows what works.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;

use super::driver::gateway;
use super::firewall::route_ports;
use super::overlay::{self, sample};
use super::sandbox;
use crate::linux::net::{ip, nft};
use crate::linux::spawn;
use skep_base::types::NodeId;

/// Something that skep's networks need of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Links,
    Vxlan,
    ArpFilter,
    AddressTranslation,
    SocketLookup,
    PortFilter,
}

/// A feature whose trial has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    pub feature: Feature,
    /// What `ip` or `nft` has said.
    pub error: String,
}

/// Returns what the kernel lacks. It is empty if this process may not try, or if `ip` or `nft` is not installed.
pub fn lacks() -> Vec<Lack> {
    if overlay::check_requirements("the trial needs").is_err() {
        return Vec::new();
    }
    // The namespace ends with its thread.
    let try_all = || spawn::unshare_network().map(|()| try_features()).unwrap_or_default();
    let thread = std::thread::Builder::new().name("namespace".to_owned()).spawn(try_all);
    thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_default()
}

fn try_features() -> Vec<Lack> {
    let mut lacks = Vec::new();
    let mut attempt = |feature, result: io::Result<()>| {
        let works = result.is_ok();
        lacks.extend(result.err().map(|error| Lack { feature, error: error.to_string() }));
        works
    };
    let has_links = attempt(Feature::Links, ip(&sample::links()));
    let has_vxlan = attempt(Feature::Vxlan, ip(&sample::vxlan_link()));
    if has_links && has_vxlan {
        attempt(Feature::ArpFilter, nft(&sample::link_filter()));
    }
    let translation = sample::load_balancer().and_then(|()| nft(&sandbox::rules::base(NodeId(0), (&[], &[]))));
    if attempt(Feature::AddressTranslation, translation) {
        attempt(Feature::SocketLookup, nft(&gateway::port_rules(&[Ipv4Addr::new(10, 0, 0, 2)])));
    }
    let port_filter = route_ports::script(NodeId(0), &[1].into(), &BTreeSet::new(), &[]);
    attempt(Feature::PortFilter, nft(&port_filter.expect("it has a port")));
    lacks
}

impl Feature {
    /// Returns whether containers that share a network work without it.
    pub const fn is_optional(self) -> bool {
        matches!(self, Self::SocketLookup)
    }

    pub fn remedy(self) -> String {
        let options = match self {
            Self::Links => "CONFIG_BRIDGE and CONFIG_VETH",
            Self::Vxlan => "CONFIG_VXLAN",
            Self::ArpFilter => "CONFIG_NF_TABLES_NETDEV and CONFIG_NF_TABLES_ARP",
            Self::AddressTranslation => {
                "CONFIG_NFT_CT, CONFIG_NFT_NAT, CONFIG_NFT_MASQ, CONFIG_NFT_NUMGEN, CONFIG_NFT_REJECT and CONFIG_NFT_FIB_IPV4"
            }
            Self::SocketLookup => "CONFIG_NFT_SOCKET",
            Self::PortFilter => "CONFIG_NF_TABLES_INET and CONFIG_NFT_FIB_INET",
        };
        format!("use a kernel with {options}; after an update of the kernel, its modules load only after a reboot")
    }
}

impl Lack {
    pub fn with_remedy(&self) -> String {
        format!("{self}; {}", self.feature.remedy())
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, effect) = match self.feature {
            Feature::Links => ("bridges or pairs of links", "containers get no network"),
            Feature::Vxlan => ("VXLAN", "no Compose project runs"),
            Feature::ArpFilter => ("the families netdev and arp of nftables", "no Compose project runs"),
            Feature::AddressTranslation => ("address translation in nftables", "containers get no network"),
            Feature::SocketLookup => (
                "the expression `socket` of nftables",
                "a published UDP port reaches only a program that listens on all addresses",
            ),
            Feature::PortFilter => {
                ("the expression `fib` in the family inet of nftables", "the task ports of routes cannot be filtered")
            }
        };
        write!(f, "the kernel lacks {name}, so {effect} ({})", self.error)
    }
}

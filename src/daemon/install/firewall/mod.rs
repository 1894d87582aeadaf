//! Opens the swarm's own ports in the machine's ufw or firewalld, and closes them again.
//!
//! A new node gets its rules unasked, and an existing one only on request. From then on they follow the node's flags and
//! the swarm's list of nodes (`members`). A rule that the operator has made is neither changed nor removed.
//!
//! Published ports stay the operator's to open, so `command::port_warnings` says what to type. Those of an entry node are
//! opened only by `skep install --https`.
//!
//! Plain rules of iptables or nftables are never changed. [`closed_by_plain_rules`] names them.
//!
//! Not here: the forwarding of the packets of containers (`worker::network`).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::{Deserialize, Serialize};

use self::program::Action;
pub use self::rules::Purpose;
use self::rules::Rule;
use crate::advertise;
use crate::setup::options::Flags;
use skep_base::sys::lookup;
use skep_base::types::labels::FIREWALL;
use skep_deploy::command::address;
use skep_deploy::command::context::SYSTEM_DATA_DIR;
use skep_deploy::command::exit::{Failure, refusal};
use skep_deploy::command::firewall::{Firewall, LocalFirewall, Source, has_manual_vrrp_rule};
use skep_deploy::command::sudo::as_root;
use skep_worker::linux::programs;
use skep_worker::network::input::{self, Opening};
use skep_worker::shim;

pub mod members;
mod program;
mod rules;

/// What skep has done to a firewall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    firewall: Firewall,
    #[serde(default = "only_swarm")]
    pub purposes: BTreeSet<Purpose>,
    /// The node's private subnet, and the sources that the operator has named.
    sources: BTreeSet<Source>,
    /// The addresses of the other nodes. `None` if the firewall does not follow the swarm's list, because an earlier release
    /// has opened it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<BTreeSet<Source>>,
    /// The ports of other programs in the range of task ports.
    spared: BTreeSet<u16>,
    wanted: BTreeSet<Rule>,
    /// The wanted rules that the firewall did not have.
    added: BTreeSet<Rule>,
}

fn only_swarm() -> BTreeSet<Purpose> {
    [Purpose::Swarm].into()
}

impl Opened {
    pub fn is_closed(&self) -> bool {
        self.wanted.is_empty()
    }

    fn all_sources(&self) -> BTreeSet<Source> {
        Source::merged(self.sources.iter().chain(self.members.iter().flatten()).copied())
    }

    /// Removes skep's rules. The next [`FirewallChange::follow`] adds them again.
    pub fn close(&mut self) -> Result<(), Failure> {
        self.wanted.clear();
        program::change(&self.firewall, Action::Remove, &std::mem::take(&mut self.added))
    }
}

/// A change of the firewall.
pub struct FirewallChange {
    pub opened: Opened,
    add: BTreeSet<Rule>,
    remove: Option<(Firewall, BTreeSet<Rule>)>,
}

impl FirewallChange {
    /// Opens all that is closed of the `asked` rules, for the node's neighbours and `further` sources. With `follows`, the
    /// firewall admits the swarm's nodes from now on. `None` if no firewall is active.
    pub fn open(
        before: Option<&Opened>,
        flags: &Flags,
        further: &[Source],
        asked: &BTreeSet<Purpose>,
        follows: bool,
    ) -> Result<Option<Self>, Failure> {
        let own = own_addresses(flags);
        let Some((firewall, _)) = program::active(link_of(&own).as_deref(), &own) else { return Ok(None) };
        let asked = &supported_purposes(&firewall, asked)?;
        let earlier = before.iter().flat_map(|it| &it.sources);
        let sources = Source::merged(neighbours(&own).chain(earlier.chain(further).copied()));
        let mut members = before.and_then(|it| it.members.clone());
        if follows || members.is_some() {
            // The manager of `--join`, or the founders, stand for the list until that arrives.
            let mut known = members.unwrap_or_default();
            let managers = flags.all("join").iter().chain(flags.all("founders")).flat_map(|address| resolve(address));
            known.extend(Source::merged(managers.map(Source::from)));
            members = Some(members::current(&known));
        }
        let mut spared = ports_of_other_programs(flags);
        spared.extend(before.iter().flat_map(|it| &it.spared));
        let purposes = before.map_or_else(|| asked.clone(), |it| &it.purposes | asked);
        let mut opened =
            Opened { firewall, purposes, sources, members, spared, wanted: BTreeSet::new(), added: BTreeSet::new() };
        opened.wanted = rules::wanted(&opened.purposes, flags, &opened.all_sources(), &opened.spared);
        let renewed = rules::wanted(asked, flags, &opened.all_sources(), &opened.spared);
        // A rule for another purpose that the operator has deleted does not come back.
        let same_firewall = before.filter(|it| it.firewall == opened.firewall);
        let settled = same_firewall.map(|it| &it.wanted - &renewed).unwrap_or_default();
        Self::towards(before, opened, &settled).map(Some)
    }

    /// Follows a change of the flags or of the swarm's nodes, or `further` sources. A rule that the operator has deleted does
    /// not come back.
    pub fn follow(before: &Opened, flags: &Flags, further: &[Source]) -> Result<Option<Self>, Failure> {
        let sources = Source::merged(before.sources.iter().chain(further).copied());
        let mut opened = Opened { sources, members: before.members.as_ref().map(members::current), ..before.clone() };
        opened.wanted = rules::wanted(&opened.purposes, flags, &opened.all_sources(), &opened.spared);
        // An interrupted run may have added rules that are no longer wanted.
        if opened.wanted == before.wanted && before.added.is_subset(&before.wanted) {
            return Ok(None);
        }
        Self::towards(Some(before), opened, &before.wanted).map(Some)
    }

    fn towards(before: Option<&Opened>, mut opened: Opened, settled: &BTreeSet<Rule>) -> Result<Self, Failure> {
        let add = program::lacking(&opened.firewall, &opened.wanted - settled)?;
        let kept =
            before.filter(|it| it.firewall == opened.firewall).map(|it| &it.added & &opened.wanted).unwrap_or_default();
        opened.added = &kept | &add;
        Ok(Self { opened, add, remove: before.map(|it| (it.firewall.clone(), &it.added - &kept)) })
    }

    pub fn is_empty(&self) -> bool {
        self.add.is_empty() && self.remove.as_ref().is_none_or(|(_, rules)| rules.is_empty())
    }

    /// Returns lines for the operator.
    pub fn apply(&self) -> Result<Vec<String>, Failure> {
        let firewall = &self.opened.firewall;
        program::change(firewall, Action::Add, &self.add)?;
        let mut lines: Vec<_> =
            rules::describe(&self.add).map(|ports| format!("opened in {firewall}: {ports}")).collect();
        if let Some((former, rules)) = &self.remove {
            program::change(former, Action::Remove, rules)?;
            lines.extend(rules::describe(rules).map(|ports| format!("removed from {former}: {ports}")));
        }
        Ok(lines)
    }

    pub fn undo(&self) -> Result<(), Failure> {
        program::change(&self.opened.firewall, Action::Remove, &self.add)?;
        self.remove.iter().try_for_each(|(former, rules)| program::change(former, Action::Add, rules))
    }

    /// What stays closed, and what to type.
    pub fn advice(&self) -> Vec<String> {
        let allow = self.opened.firewall.allow_command("80/tcp");
        let mut lines = vec![match self.opened.members {
            Some(_) => "the firewall admits each node that joins the swarm, for as long as it is a member".to_owned(),
            None => format!("to admit each node of the swarm, run here: {}", as_root("skep install --open-firewall")),
        }];
        if !self.opened.purposes.contains(&Purpose::Https) {
            lines.push(format!("for each published port, such as that of `-p 80:80`, run here: {allow}"));
            lines.push(format!("for HTTPS on an entry node, run here: {}", as_root("skep install --https")));
        }
        lines
    }
}

/// Returns a warning for each chain of plain iptables or nftables that closes the ports of a purpose, with the command
/// that opens them. `further` are the sources that the operator has named.
pub fn closed_by_plain_rules(purpose: Purpose, flags: &Flags, further: &[Source]) -> Vec<String> {
    let occasion = match purpose {
        Purpose::Swarm => "for a swarm of several machines,",
        Purpose::Https => "no visitor gets a site until you",
        Purpose::Vrrp => return Vec::new(),
    };
    let own = own_addresses(flags);
    let nodes = members::current(&BTreeSet::new());
    let sources = neighbours(&own).chain(nodes).chain(further.iter().copied());
    let sources = Source::merged(sources.filter(|source| source.is_ipv4()));
    let opening = |rule: &Rule| Opening {
        protocol: rule.protocol.name(),
        ports: rule.first..=rule.last,
        source: rule.from.map(String::from),
    };
    let rules = rules::wanted(&[purpose].into(), flags, &sources, &ports_of_other_programs(flags));
    let wanted: Vec<Opening> = rules.iter().map(opening).collect();
    let chains = input::closed_ports(&wanted);
    chains.iter().map(|closed| format!("{}; {occasion} {}", closed.text, closed.remedy(as_root))).collect()
}

/// Returns a sentence for each chain that seems to admit only chosen senders to the sites.
pub fn closed_to_strangers() -> Vec<String> {
    let chains = input::closed_to_strangers(&[80, 443].map(Opening::tcp));
    let describe = |closed: &input::ClosedPorts| {
        format!("{} except as its rules allow; if visitors get no site, {}", closed.text, closed.remedy(as_root))
    };
    chains.iter().map(describe).collect()
}

/// Returns the private subnets of the addresses `own`.
fn neighbours(own: &[IpAddr]) -> impl Iterator<Item = Source> {
    let subnets = skep_node::addresses().unwrap_or_default().into_iter();
    subnets.filter(move |subnet| own.contains(&subnet.addr())).filter_map(Source::of_neighbours)
}

/// Returns the ports in the range of task ports that are in use, and belong to no task.
fn ports_of_other_programs(flags: &Flags) -> BTreeSet<u16> {
    &rules::used_task_ports(flags) - &shim::assigned_ports(Path::new(SYSTEM_DATA_DIR))
}

/// Returns the purposes for which skep is to add rules. An old ufw has no command for VRRP, so the operator must have
/// added that rule by hand.
fn supported_purposes(firewall: &Firewall, asked: &BTreeSet<Purpose>) -> Result<BTreeSet<Purpose>, Failure> {
    let mut supported = asked.clone();
    if asked.contains(&Purpose::Vrrp) && !program::knows_vrrp(firewall) {
        if !has_manual_vrrp_rule() {
            return Err(refusal(
                "--floating needs a rule for VRRP, which ufw before 0.36.2 cannot add; nothing was changed",
                "add `-A ufw-before-input -p 112 -s SUBNET -j ACCEPT` above COMMIT in /etc/ufw/before.rules, with the \
                 subnet of the entry nodes; then run `ufw reload`, and repeat this command",
            ));
        }
        supported.remove(&Purpose::Vrrp);
    }
    Ok(supported)
}

/// This machine's ufw or firewalld, for the commands of a client.
#[derive(Debug)]
pub struct MachineFirewall;

impl LocalFirewall for MachineFirewall {
    fn active(&self) -> Option<(Firewall, String)> {
        machine_firewall()
    }

    fn skipped_rule(&self) -> Option<String> {
        skipped_rule()
    }

    fn follows_node_list(&self) -> bool {
        members::is_following()
    }

    fn admit(&self, further: &[Source]) -> Result<Vec<String>, Failure> {
        members::admit(further)
    }
}

/// Returns the name of the firewall that closes this machine's ports, if it has one.
pub fn active_name() -> Option<String> {
    machine_firewall().map(|(firewall, _)| firewall.to_string())
}

/// Describes a rule with which the operator closes the ports of Docker's containers by link, as Docker's manual teaches. The
/// first packet for a port of `skep.firewall` comes to that rule from the loopback.
pub fn skipped_rule() -> Option<String> {
    let listing = programs::run("iptables", &["-w", "2", "-S", "DOCKER-USER"], "").ok()?;
    let rule = listing.lines().find(|rule| closes_by_link(rule))?;
    Some(format!("the rule `{rule}` does not apply to the ports of the service label {}", FIREWALL.key))
}

fn closes_by_link(rule: &str) -> bool {
    let words: Vec<&str> = rule.split_whitespace().collect();
    let value = |flag: &str| words.windows(2).find(|pair| pair[0] == flag).map(|pair| pair[1]);
    value("-i").is_some_and(|link| link != "lo") && value("-j").is_some_and(|it| !["ACCEPT", "RETURN"].contains(&it))
}

fn machine_firewall() -> Option<(Firewall, String)> {
    program::active(link_of(&own_addresses(&Flags::default())).as_deref(), &[])
}

/// Those at which other nodes reach this one, as the daemon will choose them.
pub(super) fn own_addresses(flags: &Flags) -> Vec<IpAddr> {
    let local = advertise::interfaces();
    let first = skep_node::first_advertised(Path::new(SYSTEM_DATA_DIR));
    let mut named =
        [flags.get("advertise"), flags.get("listen"), first.as_deref()].into_iter().flatten().flat_map(resolve);
    match named.find(|ip| local.contains(ip)) {
        Some(ip) => vec![ip],
        None => advertise::first_candidates(
            flags.get("listen").unwrap_or_default(),
            flags.get("join").map(complete).as_deref(),
        ),
    }
}

fn link_of(addresses: &[IpAddr]) -> Option<String> {
    skep_node::link_addresses().ok()?.into_iter().find(|it| addresses.contains(&it.ip)).map(|it| it.link)
}

fn resolve(address: &str) -> Vec<IpAddr> {
    lookup::socket_addresses(&complete(address)).into_iter().flatten().map(|it| it.ip()).collect()
}

/// `HOST:PORT`. The daemon says what is wrong with an address, and warns of a URL.
pub(super) fn complete(text: &str) -> String {
    let bare = text.split_once("://").map_or(text, |(_, rest)| rest.trim_end_matches('/'));
    address::with_port("", bare, Some(address::DEFAULT_PORT)).unwrap_or_default()
}

/// Whether no other machine can reach the node.
pub fn listens_on_loopback(flags: &Flags) -> bool {
    let listen = flags.get("listen").map(complete).unwrap_or_default();
    listen.starts_with("localhost:") || listen.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rule_that_closes_ports_by_link_is_skipped() {
        let rules =
            ["! -s 192.0.2.0/24 -i eth0 -j DROP", "! -s 192.0.2.0/24 -j DROP", "-i eth0 -j RETURN", "-j RETURN"];
        assert_eq!(rules.map(closes_by_link), [true, false, false, false]);
    }
}

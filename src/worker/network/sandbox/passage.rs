//! Lets the traffic of containers through the host's own firewall.
//!
//! A packet must pass every table, so an accept in skep's table does not overrule a drop in another. For the same reason the
//! drops of skep's table stay in force whatever is opened here.
//!
//! | firewall | what skep does |
//! |---|---|
//! | iptables, as Docker and ufw use it | inserts two rules into `FORWARD` |
//! | firewalld | binds its links to the zone `trusted`, which accepts what Docker's zone does |
//! | a flowtable | marks the packets that it forwards (`offload`) |
//! | any other table of nftables | nothing: the table is the operator's, and [`closed_chains`] says what to add |
//!
//! Nothing is permanent. A new zone would need a reload of firewalld, which discards the runtime rules of everybody else. The
//! passage is therefore opened again after each change of the host's rules, as Docker and Podman do after a reload.

use std::fmt;
use std::io;
use std::time::Duration;

use serde_json::Value;

use super::offload;
use crate::linux::net::has_chain;
use crate::linux::programs;
use crate::network::overlay::names::{GATEWAY_PREFIX, gateway_prefix};
use skep_base::sys::child::find_program;
use skep_base::types::NodeId;

/// A chain of nftables that drops forwarded packets, and has no rule for the links of containers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedChain {
    family: String,
    table: String,
    name: String,
}

impl ClosedChain {
    /// What the operator must do. The second rule admits only answers and published ports.
    pub fn remedy(&self) -> String {
        let links = format!("\"{GATEWAY_PREFIX}*\"");
        let rules = format!("`iifname {links} accept` and `oifname {links} ct status snat,dnat accept`");
        match self.table.as_str() {
            FIREWALLD => format!("run `firewall-cmd --zone={ZONE} --add-interface={GATEWAY_PREFIX}+`"),
            _ => format!("put the rules {rules} first in that chain, usually in /etc/nftables.conf, and reload it"),
        }
    }
}

impl fmt::Display for ClosedChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the chain `{}` of the nft table `{} {}`", self.name, self.family, self.table)
    }
}

/// Opens the passage where it is closed. Each firewall is tried, also after another has failed.
pub fn open(node: NodeId) -> io::Result<()> {
    set_iptables(node, true).and(set_firewalld(node, true)).and(offload::set(node, true))
}

pub fn close(node: NodeId) -> io::Result<()> {
    set_iptables(node, false).and(set_firewalld(node, false)).and(offload::set(node, false))
}

/// The chains that skep does not open by itself. Empty without `nft` or root.
pub fn closed_chains() -> Vec<ClosedChain> {
    let has_iptables = find_program("iptables").is_ok();
    let is_opened =
        |it: &ClosedChain| it.table == FIREWALLD || has_iptables && it.family == "ip" && it.name == "FORWARD";
    dropping_chains().into_iter().filter(|chain| !is_opened(chain)).collect()
}

/// As [`closed_chains`], with those that skep should have opened.
pub fn dropping_chains() -> Vec<ClosedChain> {
    let list = |words: &[&str]| {
        let listing = programs::run("nft", &[&["--json", "--terse", "list"], words].concat(), "").unwrap_or_default();
        serde_json::from_slice::<Value>(listing.as_bytes()).unwrap_or_default()
    };
    let is_closed = |it: &ClosedChain| match it.table.as_str() {
        FIREWALLD => !firewalld_rules().contains(&format!("\"{GATEWAY_PREFIX}")),
        _ => drops_containers(&list(&["chain", &it.family, &it.table, &it.name])),
    };
    forward_chains(&list(&["chains"])).into_iter().filter(is_closed).collect()
}

/// The rules stay while the policy accepts, as it does for a moment during `ufw reload`.
fn set_iptables(node: NodeId, is_wanted: bool) -> io::Result<()> {
    let iptables = |words: &str| {
        programs::run("iptables", &["-w", "2"].into_iter().chain(words.split(' ')).collect::<Vec<_>>(), "")
    };
    let Ok(chain) = iptables("-S FORWARD") else { return Ok(()) };
    iptables_changes(&gateway_prefix(node), &chain, is_wanted).iter().try_for_each(|it| iptables(it).map(drop))
}

fn iptables_changes(prefix: &str, chain: &str, is_wanted: bool) -> Vec<String> {
    let drops = chain.contains("DROP") || chain.contains("REJECT");
    let change = |direction| {
        let rule = format!("FORWARD {direction} {prefix}+ -j ACCEPT");
        match (chain.contains(&rule), is_wanted) {
            (false, true) if drops => Some(format!("-I {rule}")),
            (true, false) => Some(format!("-D {rule}")),
            _ => None,
        }
    };
    ["-i", "-o"].into_iter().filter_map(change).collect()
}

fn set_firewalld(node: NodeId, is_wanted: bool) -> io::Result<()> {
    let prefix = gateway_prefix(node);
    if needs_firewalld_change(&prefix, &firewalld_rules(), is_wanted) {
        bind_to_zone(&prefix, is_wanted)
    } else {
        Ok(())
    }
}

/// Makes firewalld, if it runs, trust the links whose names begin with `prefix`, or cease to.
pub fn set_trusted(prefix: &str, is_wanted: bool) -> io::Result<()> {
    let rules = firewalld_rules();
    if rules.is_empty() || is_bound(&rules, prefix) == is_wanted { Ok(()) } else { bind_to_zone(prefix, is_wanted) }
}

fn is_bound(rules: &str, prefix: &str) -> bool {
    rules.contains(&format!("iifname \"{prefix}*\""))
}

fn bind_to_zone(prefix: &str, is_wanted: bool) -> io::Result<()> {
    let verb = if is_wanted { "add" } else { "remove" };
    let links = format!("{prefix}+");
    // On a small board `firewall-cmd` can need longer than the patience just to start.
    let (program, line) = match find_program("busctl") {
        Ok(_) => ("busctl", format!("call {BUS_NAME} {BUS_PATH} {BUS_NAME}.zone {verb}Interface ss {ZONE} {links}")),
        Err(_) => ("firewall-cmd", format!("--zone={ZONE} --{verb}-interface={links}")),
    };
    programs::run_within(program, &line.split(' ').collect::<Vec<_>>(), "", FIREWALLD_PATIENCE).map(drop)
}

/// Empty unless firewalld has loaded its rules into nftables. `nft` answers much sooner than `firewall-cmd`.
fn firewalld_rules() -> String {
    let list = || programs::run("nft", &["--terse", "list", "table", "inet", FIREWALLD], "").ok();
    has_chain(&format!("inet {FIREWALLD}"), "filter_FORWARD").then(list).flatten().unwrap_or_default()
}

/// An operator who has bound `skg+` to a zone has decided what containers may do.
fn needs_firewalld_change(prefix: &str, rules: &str, is_wanted: bool) -> bool {
    let has = |prefix: &str| is_bound(rules, prefix);
    if is_wanted { !rules.is_empty() && !has(prefix) && !has(GATEWAY_PREFIX) } else { has(prefix) }
}

/// The chains of other programs that see forwarded IPv4 packets. `nft` parses its arguments, so odd names are left out.
fn forward_chains(listing: &Value) -> Vec<ClosedChain> {
    let is_word = |name: &&str| name.chars().all(|it| it.is_ascii_alphanumeric() || "_-./".contains(it));
    let read = |chain: &Value| {
        let field = |key: &str| chain[key].as_str().filter(is_word).map(str::to_owned);
        Some(ClosedChain { family: field("family")?, table: field("table")?, name: field("name")? })
    };
    let hooked = objects(listing, "chain").filter(|chain| chain["hook"] == "forward").filter_map(read);
    let is_foreign = |it: &ClosedChain| match it.table.as_str() {
        FIREWALLD => it.name == "filter_FORWARD",
        table => !table.starts_with("skep-"),
    };
    hooked.filter(|it| ["ip", "inet"].contains(&it.family.as_str()) && is_foreign(it)).collect()
}

/// Whether a chain ends by dropping, by its policy or by a rule without a condition, and does not name the links of containers.
fn drops_containers(listing: &Value) -> bool {
    let has = |statement: &Value, keys: &[&str]| keys.iter().any(|key| statement.get(key).is_some());
    let drops_all = |rule: &Value| {
        let statements = rule["expr"].as_array().map_or(&[][..], Vec::as_slice);
        statements.last().is_some_and(|it| has(it, &["drop", "reject"]))
            && statements.iter().all(|it| has(it, &["drop", "reject", "counter", "log"]))
    };
    let drops = objects(listing, "chain").any(|it| it["policy"] == "drop") || objects(listing, "rule").any(drops_all);
    drops && !objects(listing, "rule").any(|rule| rule["expr"].to_string().contains(&format!("\"{GATEWAY_PREFIX}")))
}

fn objects<'a>(listing: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    listing["nftables"].as_array().into_iter().flatten().filter_map(move |object| object.get(kind))
}

/// The name of its table.
const FIREWALLD: &str = "firewalld";
const BUS_NAME: &str = "org.fedoraproject.FirewallD1";
const BUS_PATH: &str = "/org/fedoraproject/FirewallD1";
const ZONE: &str = "trusted";
/// Less than the daemon waits for the shim.
const FIREWALLD_PATIENCE: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn iptables_gets_rules_once_it_drops_and_keeps_them_until_the_end() {
        let check = |chain: &str, is_wanted| iptables_changes("skg1", chain, is_wanted).join(", ");
        assert_eq!(check("-P FORWARD ACCEPT", true), "");
        assert_eq!(check("-P FORWARD DROP", true), "-I FORWARD -i skg1+ -j ACCEPT, -I FORWARD -o skg1+ -j ACCEPT");
        let reloading = "-P FORWARD ACCEPT\n-A FORWARD -i skg1+ -j ACCEPT";
        assert_eq!([true, false].map(|it| check(reloading, it)), ["", "-D FORWARD -i skg1+ -j ACCEPT"]);
    }

    #[test]
    fn firewalld_gets_the_links_unless_they_have_a_zone() {
        let check = |link: &str, is_wanted| {
            needs_firewalld_change("skg1", &format!("iifname \"{link}\" goto filter_FWD_x"), is_wanted)
        };
        let links = ["eth0", "skg2*", "skg1*", "skg*"];
        assert_eq!(links.map(|it| check(it, true)), [true, true, false, false]);
        assert_eq!(links.map(|it| check(it, false)), [false, false, true, false]);
        assert!(!needs_firewalld_change("skg1", "", true));
    }

    #[test]
    fn a_chain_is_closed_if_it_ends_by_dropping_and_does_not_name_the_links() {
        let check = |policy: &str, rule: Value| {
            drops_containers(&json!({"nftables": [{"chain": {"policy": policy}}, {"rule": {"expr": rule}}]}))
        };
        let from = |link: &str| json!({"match": {"left": {"meta": {"key": "iifname"}}, "right": link}});
        assert!(check("drop", json!([from("eth0"), {"accept": null}])));
        assert!(check("accept", json!([{"counter": {}}, {"reject": {}}])));
        assert!(!check("accept", json!([from("eth0"), {"drop": null}])));
        assert!(!check("drop", json!([from("skg*"), {"accept": null}])));
    }
}

//! Runs `ufw` and `firewall-cmd`.
//!
//! firewalld gets rich rules, in its permanent and in its running configuration. A service would need a reload, which drops
//! the rules that others have added at run time. Plain ports would be merged with the operator's ranges.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;

use super::rules::{self, Rule};
use crate::install::systemd;
use skep_base::sys::child::find_program;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::firewall::{FIREWALL_CMD, Firewall};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Add,
    Remove,
}

/// Returns the firewall that refuses packets from this link unless a rule admits them, with its listing. The packets come from
/// the neighbours of the addresses `own`.
pub fn active(link: Option<&str>, own: &[IpAddr]) -> Option<(Firewall, String)> {
    // Both programs are slow to start, so the files come first.
    let is_ufw_enabled = fs::read_to_string("/etc/ufw/ufw.conf").is_ok_and(|settings| {
        settings.lines().any(|line| line.starts_with("ENABLED=") && line.to_ascii_lowercase().contains("yes"))
    });
    let status = if is_ufw_enabled { run("ufw", &["status", "verbose"]).ok() } else { None };
    if let Some(status) = status.filter(|it| it.contains("Status: active") && !it.contains("allow (incoming)")) {
        return Some((Firewall::Ufw, status));
    }
    if !is_firewalld_running() {
        return None;
    }
    let bound = zone_of(&run(FIREWALL_CMD, &["--get-active-zones"]).unwrap_or_default(), link, own);
    let zone = bound.or_else(|| run(FIREWALL_CMD, &["--get-default-zone"]).ok())?;
    let listing = run(FIREWALL_CMD, &[&format!("--zone={zone}"), "--list-all"]).ok()?;
    (!listing.contains("target: ACCEPT")).then_some((Firewall::Firewalld { zone }, listing))
}

/// Returns whether the firewall's command can add a rule for VRRP. ufw can from 0.36.2 on (its ChangeLog, LP #1996636).
pub fn knows_vrrp(firewall: &Firewall) -> bool {
    *firewall != Firewall::Ufw || run("ufw", &["--dry-run", "allow", "from", "192.0.2.1", "proto", "vrrp"]).is_ok()
}

/// The rules for which the firewall has none with the same source and ports, whatever its verdict.
pub fn lacking(firewall: &Firewall, mut rules: BTreeSet<Rule>) -> Result<BTreeSet<Rule>, Failure> {
    let present = match firewall {
        _ if rules.is_empty() => String::new(),
        Firewall::Ufw => run("ufw", &["show", "added"])?,
        Firewall::Firewalld { zone } => {
            firewalld_permanent(is_firewalld_running(), zone, &["--list-rich-rules".to_owned()])?
        }
    };
    let lacks_ipv6 = |settings: String| settings.lines().any(|line| line.replace('"', "").trim() == "IPV6=no");
    if *firewall == Firewall::Ufw && fs::read_to_string("/etc/default/ufw").is_ok_and(lacks_ipv6) {
        // It would refuse them.
        rules.retain(|rule| rule.from.is_none_or(|from| from.is_ipv4()));
    }
    rules.retain(|rule| !present.lines().any(|line| is_about(firewall, line, rule)));
    Ok(rules)
}

fn is_about(firewall: &Firewall, line: &str, rule: &Rule) -> bool {
    match firewall {
        Firewall::Ufw => {
            let words = line.split(' ').skip(2).take_while(|word| *word != "comment");
            words.filter(|word| !["log", "log-all"].contains(word)).eq(rule_text(firewall, rule).split(' '))
        }
        Firewall::Firewalld { .. } => line.starts_with(&rule_text(firewall, rule)),
    }
}

/// Adds or removes rules, also in a firewall that has been turned off. One that has been uninstalled has no rules to remove.
pub fn change(firewall: &Firewall, action: Action, rules: &BTreeSet<Rule>) -> Result<(), Failure> {
    let program = if *firewall == Firewall::Ufw { "ufw" } else { FIREWALL_CMD };
    if rules.is_empty() || action == Action::Remove && find_program(program).is_err() {
        return Ok(());
    }
    let Firewall::Firewalld { zone } = firewall else {
        return rules.iter().try_for_each(|rule| {
            let line = match action {
                Action::Add => format!("allow {} comment skep", rule_text(firewall, rule)),
                Action::Remove => format!("delete allow {}", rule_text(firewall, rule)),
            };
            run("ufw", &line.split(' ').collect::<Vec<_>>()).map(drop)
        });
    };
    let verb = if action == Action::Add { "add" } else { "remove" };
    let flags: Vec<_> =
        rules.iter().map(|rule| format!("--{verb}-rich-rule={} accept", rule_text(firewall, rule))).collect();
    let is_running = is_firewalld_running();
    firewalld_permanent(is_running, zone, &flags)?;
    if is_running { run_in_zone(FIREWALL_CMD, &[], zone, &flags).map(drop) } else { Ok(()) }
}

/// A rule without its verdict, in the form in which the firewall lists it.
fn rule_text(firewall: &Firewall, rule: &Rule) -> String {
    let protocol = rule.protocol.name();
    let is_vrrp = rule.protocol == rules::Protocol::Vrrp;
    match (firewall, rule.from) {
        (Firewall::Ufw, Some(from)) if is_vrrp => format!("from {from} proto {protocol}"),
        (Firewall::Ufw, None) => format!("{}/{protocol}", rule.ports(':')),
        (Firewall::Ufw, Some(from)) => format!("from {from} to any port {} proto {protocol}", rule.ports(':')),
        (Firewall::Firewalld { .. }, from) => {
            let source =
                from.map(|it| format!(r#" family="ipv{}" source address="{it}""#, if it.is_ipv4() { 4 } else { 6 }));
            let source = source.unwrap_or_default();
            let ports = rule.ports('-');
            match is_vrrp {
                true => format!(r#"rule{source} protocol value="{protocol}""#),
                false => format!(r#"rule{source} port port="{ports}" protocol="{protocol}""#),
            }
        }
    }
}

/// By the output of `--get-active-zones`. A zone that has a packet's source comes before the zone of its link.
fn zone_of(active: &str, link: Option<&str>, own: &[IpAddr]) -> Option<String> {
    let mut zone = None;
    let mut of_link = None;
    let has_own = |source: &str| source.parse::<IpNet>().is_ok_and(|it| own.iter().any(|ip| it.contains(ip)));
    for line in active.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("sources:") if words.any(has_own) => return zone,
            Some("interfaces:") if words.any(|name| Some(name) == link) => of_link.clone_from(&zone),
            name if !line.starts_with(' ') => zone = name.map(str::to_owned),
            _ => {}
        }
    }
    of_link
}

fn is_firewalld_running() -> bool {
    Path::new("/run/dbus/system_bus_socket").exists() && run(FIREWALL_CMD, &["--state"]).is_ok()
}

/// `firewall-cmd` needs the daemon, and `firewall-offline-cmd` must not run beside it.
fn firewalld_permanent(is_running: bool, zone: &str, flags: &[String]) -> Result<String, Failure> {
    match is_running {
        true => run_in_zone(FIREWALL_CMD, &["--permanent"], zone, flags),
        false => run_in_zone("firewall-offline-cmd", &[], zone, flags),
    }
}

fn run_in_zone(program: &str, first: &[&str], zone: &str, flags: &[String]) -> Result<String, Failure> {
    let zone = format!("--zone={zone}");
    run(
        program,
        &first.iter().copied().chain([zone.as_str()]).chain(flags.iter().map(String::as_str)).collect::<Vec<_>>(),
    )
}

fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let path = find_program(program).map_err(|error| Failure::internal(format!("cannot run {program}: {error}")))?;
    systemd::run(path, arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_of_the_subnet_comes_before_that_of_the_link() {
        let active = "public (default)\n  interfaces: eth0 eth1\ninternal\n  sources: ipset:a 10.0.0.0/24\n";
        let check = |link, own: [u8; 4]| zone_of(active, Some(link), &[own.into()]);
        assert_eq!(check("eth1", [10, 0, 0, 5]).as_deref(), Some("internal"));
        assert_eq!(check("eth1", [10, 0, 1, 5]).as_deref(), Some("public"));
        assert_eq!(check("eth2", [10, 0, 1, 5]), None);
    }
}

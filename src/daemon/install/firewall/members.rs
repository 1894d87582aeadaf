//! Makes the firewall follow the swarm's list of nodes.
//!
//! The managers send that list over the node's authenticated connection, and the daemon saves it. Whenever an address in it
//! changes, a helper of the shim runs `skep install --admit-nodes`. So a node admits each new node, however that has joined,
//! and closes its ports again to one that has left.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{FirewallChange, Opened};
use crate::install::changes::Changes;
use crate::install::record::Record;
use crate::install::systemd;
use crate::setup::options;
use skep_base::sys::lookup;
use skep_deploy::command::context::{OPTIONS_FILE, SYSTEM_DATA_DIR};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::firewall::Source;
use skep_worker::network::node_list::SavedList;
use skep_worker::shim::layout::Layout;

/// Returns the list of the installed node.
pub fn saved_list() -> Option<SavedList> {
    SavedList::load(&Layout::of(Path::new(SYSTEM_DATA_DIR)).network())
}

/// Whether the firewall of this machine follows the list.
pub fn is_following() -> bool {
    Record::load().is_ok_and(|record| record.firewall.is_some_and(|opened| opened.members.is_some()))
}

/// Admits the nodes of the list and the `further` sources, if skep has opened the firewall. Returns a line for each change.
pub fn admit(further: &[Source]) -> Result<Vec<String>, Failure> {
    if Record::load()?.firewall.is_none() {
        return Ok(Vec::new());
    }
    let _lock = systemd::lock_firewall()?;
    let mut record = Record::load()?;
    let Some(before) = record.firewall.clone().filter(|opened| !opened.is_closed()) else { return Ok(Vec::new()) };
    if before.members.is_none() && further.is_empty() {
        return Ok(Vec::new());
    }
    // systemd accepts a comment in any encoding. The flags beside it must not be lost, because they name the ports.
    let text = String::from_utf8_lossy(&fs::read(OPTIONS_FILE).unwrap_or_default()).into_owned();
    let flags = options::read(&text).map_err(|why| Failure::internal(format!("{OPTIONS_FILE}: {why}")))?;
    let Some(plan) = FirewallChange::follow(&before, &flags, further)? else { return Ok(Vec::new()) };
    // The new rules are recorded as skep's first, and as done last. So `uninstall` finds the rules of an interrupted run,
    // and the next run completes them.
    record.firewall = Some(Opened { added: &before.added | &plan.opened.added, ..before });
    record.save(&mut Changes::default())?;
    let lines = plan.apply()?;
    record.firewall = Some(plan.opened);
    record.save(&mut Changes::default())?;
    Ok(lines)
}

/// Returns the addresses of the other nodes, or the `former` ones if there is no list.
pub(super) fn current(former: &BTreeSet<Source>) -> BTreeSet<Source> {
    match saved_list() {
        Some(saved) => addresses(&saved.list.other_hosts(saved.own), former, resolve),
        None => former.clone(),
    }
}

fn resolve(host: &str) -> Option<Vec<Source>> {
    lookup::host(host).ok().map(|ips| ips.into_iter().map(Source::from).collect())
}

/// While a name does not resolve, all former addresses stay: a name server that is down must not shut a node out.
fn addresses(
    hosts: &BTreeSet<String>,
    former: &BTreeSet<Source>,
    resolve: impl Fn(&str) -> Option<Vec<Source>>,
) -> BTreeSet<Source> {
    let mut sources = Vec::new();
    for host in hosts {
        match resolve(host) {
            Some(found) => sources.extend(found),
            None => sources.extend(former),
        }
    }
    Source::merged(sources.into_iter())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    /// The addresses that follow 203.0.113.9, where no name resolves.
    fn check(hosts: &[&str]) -> Vec<String> {
        let hosts = hosts.iter().map(|host| (*host).to_owned()).collect();
        let former = ["203.0.113.9".parse().unwrap()].into();
        let literal = |host: &str| host.parse::<IpAddr>().ok().map(|ip| vec![Source::from(ip)]);
        addresses(&hosts, &former, literal).iter().map(Source::to_string).collect()
    }

    #[test]
    fn a_node_that_has_left_is_no_longer_admitted_unless_a_name_does_not_resolve() {
        assert_eq!(check(&["203.0.113.1", "2001:db8::2", "127.0.0.1", "0.0.0.0"]), ["203.0.113.1", "2001:db8::2"]);
        assert_eq!(check(&["203.0.113.1", "m2.example"]), ["203.0.113.1", "203.0.113.9"]);
    }
}

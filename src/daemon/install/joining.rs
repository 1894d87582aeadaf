//! What `skep install` does and says about the node's place in the swarm, around the installation itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::firewall::members::saved_list;
use super::firewall::{self, members};
use crate::advertise;
use crate::setup::options::Flags;
use crate::setup::paths::verdict::Verdict;
use crate::setup::paths::{self, Round};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::lookup;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, QueryKind, RaftState, StatusReport};
use skep_base::types::workload::addresses::is_public;
use skep_base::types::workload::path_test::PathTest;
use skep_deploy::command::address;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::sudo::as_root;
use skep_deploy::command::ui::Ui;
use skep_node::LinkAddress;
use skep_transport::client::Client;

/// Makes a new node listen on IPv6 if it needs that. The daemon's default is IPv4 alone.
pub fn choose_listen(flags: &mut Flags, ui: &Ui) {
    let is_ipv6_only = advertise::is_ipv6_only();
    if is_ipv6_only && flags.get("executor") != Some("none") {
        ui.warn(advertise::NO_WAY_OUT);
    }
    let names_ipv6 = ["join", "advertise", "founders"].iter().filter_map(|name| flags.get(name)).any(has_only_ipv6);
    if !flags.has("listen") && (is_ipv6_only || names_ipv6) {
        flags.set("listen", Some(&format!("[::]:{}", address::DEFAULT_PORT)));
    }
}

fn has_only_ipv6(address: &str) -> bool {
    let found = lookup::socket_addresses(&firewall::complete(address)).unwrap_or_default();
    !found.is_empty() && found.iter().all(SocketAddr::is_ipv6)
}

/// Names the private link of a new node for which skep has chosen a public address.
pub fn name_private_link(flags: &Flags, ui: &Ui) {
    if flags.has("advertise")
        || flags.has("founders")
        || flags.get("listen").is_some_and(|listen| !listen.starts_with("[::]"))
    {
        return;
    }
    let usable = advertise::without_local_links(advertise::interfaces(), None);
    let mut links = skep_node::link_addresses().unwrap_or_default();
    links.retain(|address| usable.contains(&address.ip));
    if let Some(note) = private_link_note(&firewall::own_addresses(flags), &links) {
        ui.note(&note);
    }
}

fn private_link_note(chosen: &[IpAddr], usable: &[LinkAddress]) -> Option<String> {
    let public = chosen.iter().find(|ip| is_public(**ip))?;
    // A private address on the public link may lead to no other machine, as DigitalOcean's anchor address does.
    let is_public_link = |link: &str| usable.iter().any(|other| other.ip == *public && other.link == link);
    let candidates = usable.iter().filter(|address| !is_public(address.ip));
    let private = candidates.min_by_key(|address| is_public_link(&address.link))?.ip;
    Some(format!(
        "the swarm uses the public address {public}, and this machine also has the private address {private}; to keep \
         the traffic between nodes on that network, run here: {}",
        as_root(&format!("skep install --listen {private}"))
    ))
}

/// Admits the earlier nodes in the firewall of a node that has just joined. The daemon would do that too, but a moment
/// later and without a word to the operator.
pub fn admit_earlier_nodes(status: &StatusReport, flags: &Flags, ui: &Ui) {
    if flags.get("executor") == Some("none") {
        return;
    }
    let deadline = monotonic() + LIST_PATIENCE;
    let has_list = || members::saved_list().is_some_and(|saved| saved.list.get(status.node_id).is_some());
    while !has_list() && monotonic() < deadline {
        std::thread::sleep(POLL);
    }
    match members::admit(&[]) {
        Ok(lines) => {
            for line in lines {
                ui.note(&line);
            }
        }
        Err(failure) => ui.warn(&format!("cannot admit the other nodes in the firewall: {}", failure.message)),
    }
}

/// Ends `skep install --join`. `client` talks to the node itself.
pub fn test_paths(
    client: Option<Client>,
    status: &StatusReport,
    flags: &Flags,
    patience: Duration,
    ui: &Ui,
) -> Result<(), Failure> {
    match client {
        Some(mut client) if status.role != RaftState::Worker => {
            if let Ok(Answer::Members(managers)) = client.query(QueryKind::Members, true, LIST_PATIENCE) {
                paths::warn_of_two_managers(managers.len(), ui);
            }
            paths::test_all(&mut client, &BTreeSet::from([status.node_id]), patience, ui)
        }
        _ if flags.get("executor") == Some("none") => Ok(()),
        _ => test_own_paths(patience, ui),
    }
}

/// Probes the other nodes from this machine, which is a worker.
fn test_own_paths(patience: Duration, ui: &Ui) -> Result<(), Failure> {
    let Some(mut saved) = saved_list() else {
        ui.warn("the paths to the other nodes were not tested, because no manager has sent a list of them");
        return Ok(());
    };
    let round = || {
        if let Some(newer) = saved_list() {
            saved = newer;
        }
        let own = saved.own;
        let mut whole = saved.list.clone();
        whole.nodes.order_by_key(|node| node.id != own);
        let test = PathTest { tag: OsEntropy.next_u64(), senders: BTreeSet::new(), list: paths::participants(&whole) };
        let reports = BTreeMap::from([(own, skep_worker::network::paths::exchange::run(&test, own))]);
        Ok(Round { verdict: Verdict::of(&whole, &test.list, &reports), is_incomplete: false })
    };
    let last = paths::repeat(round, patience, ui)?;
    paths::conclude(&last, ui)
}

/// Managers of an earlier release send no list.
const LIST_PATIENCE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_link_is_named_only_beside_a_public_address_that_was_chosen() {
        let links = [("198.18.7.1", "eth0"), ("10.19.0.5", "eth0"), ("10.0.0.2", "eth1")]
            .map(|(ip, link)| LinkAddress { ip: ip.parse().unwrap(), link: link.to_owned(), is_up: true });
        let public = links[0].ip;
        assert!(private_link_note(&[public], &links).unwrap().ends_with("skep install --listen 10.0.0.2"));
        assert!(private_link_note(&[public], &links[..2]).unwrap().ends_with("skep install --listen 10.19.0.5"));
        assert_eq!(private_link_note(&[links[2].ip], &links), None);
        assert_eq!(private_link_note(&[public], &links[..1]), None);
    }
}

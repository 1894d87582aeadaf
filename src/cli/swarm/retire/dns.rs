//! Reminds the operator of the DNS records that point at an entry node. skep cannot change them.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::view::View;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::{Received, bounded};
use skep_base::sys::time::monotonic;
use skep_base::sys::{lookup, thread};

/// Returns nothing for a node that serves no site.
pub fn reminder(view: &View) -> Option<String> {
    let entry = view.https.entry_nodes.iter().find(|entry| entry.id == view.node.id)?;
    let hosts = view.services.routes.iter().filter_map(|route| route.address.split('/').next());
    let hosts: BTreeSet<String> = hosts.filter(|host| !host.contains('*')).map(str::to_owned).collect();
    let addresses: Vec<IpAddr> = entry.addresses.iter().filter_map(|address| address.parse().ok()).collect();
    describe(view, &pointing_at(hosts, &addresses))
}

/// `pointing` has the hosts that are known to resolve to the node. A proxy, a NAT or another resolver may hide more.
pub fn describe(view: &View, pointing: &[String]) -> Option<String> {
    let entry = view.https.entry_nodes.iter().find(|entry| entry.id == view.node.id)?;
    let has_floating_ip = view.https.settings.as_ref().is_some_and(|settings| settings.floating_ip.is_some());
    let mut remaining = view.https.clone();
    remaining.entry_nodes.retain(|other| other.id != entry.id && other.is_serving);
    let place = format!("{} ({})", view.name(), entry.addresses.join(", "));
    let target = remaining.dns_target();
    if !pointing.is_empty() {
        let hosts = pointing.join(", ");
        Some(format!(
            "the DNS records of {hosts} still point at {place}, where visitors will get no answer; point them to {target}"
        ))
    } else if has_floating_ip || view.services.routes.is_empty() {
        None
    } else {
        Some(format!("DNS records and balancers that point at {place} will get no answer; point them to {target}"))
    }
}

/// A host that is not resolved in time is left out.
fn pointing_at(hosts: BTreeSet<String>, addresses: &[IpAddr]) -> Vec<String> {
    let (sender, answers) = bounded(MAX_LOOKUPS, Gauge::default());
    for host in hosts.into_iter().take(MAX_LOOKUPS) {
        let sender = sender.clone();
        // The queue has a place for each answer. Without its thread, a host is not resolved.
        let _ = thread::spawn("lookup", move || drop(sender.try_send((lookup::host(&host).unwrap_or_default(), host))));
    }
    drop(sender);
    let deadline = monotonic() + LOOKUP_PATIENCE;
    let mut pointing = Vec::new();
    while let Received::Item((found, host)) = answers.recv_until(deadline) {
        if found.iter().any(|address| addresses.contains(address)) {
            pointing.push(host);
        }
    }
    pointing.sort();
    pointing
}

const MAX_LOOKUPS: usize = 32;
const LOOKUP_PATIENCE: Duration = Duration::from_secs(3);

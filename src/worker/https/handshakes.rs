//! Decides what each host offers in a TLS handshake: its certificate and its protocols. It does no I/O.

use std::collections::BTreeSet;

use super::keys::{Keys, Listing, PLACEHOLDER_DIGEST};
use super::sites::{RouteConfigs, is_host};
use skep_base::types::Timestamp;
use skep_base::types::workload::https::entry::EntryConfig;

/// Returns the lines of HAProxy's list of certificates.
pub fn listings(keys: &Keys, routes: &RouteConfigs, config: &EntryConfig, now: Timestamp) -> BTreeSet<Listing> {
    let front_hosts = routes.values().filter(|route| route.is_behind_front).map(|route| route.host.clone()).collect();
    let mut listings = keys.listings(routes.values().map(|route| route.host.as_str()), &front_hosts, now);
    if let Some(ordered_hosts) = &config.ordered_hosts
        && !keys.is_refused(PLACEHOLDER_DIGEST)
    {
        let placeholders = placeholders(&listings, ordered_hosts);
        listings.extend(placeholders);
    }
    prefer_http2(listings, routes)
}

/// Returns a dummy certificate for each ordered host that has none. Without a handshake, the first order would fail
/// behind a balancer that redirects to HTTPS. The authority does not verify the certificate there.
///
/// Each host gets a line of its own, so that its real certificate replaces the dummy in the same store.
fn placeholders(listings: &BTreeSet<Listing>, ordered_hosts: &BTreeSet<String>) -> Vec<Listing> {
    let listed: BTreeSet<&str> = listings.iter().flat_map(|listing| listing.hosts.split(' ')).collect();
    let mut placeholders = Vec::new();
    for host in ordered_hosts {
        let (_, parent_domain) = host.split_once('.').unwrap_or_default();
        let wildcard = format!("*.{parent_domain}");
        if is_host(host) && !listed.contains(host.as_str()) && !listed.contains(wildcard.as_str()) {
            placeholders.push(Listing { digest: PLACEHOLDER_DIGEST.to_owned(), hosts: host.clone() });
        }
    }
    placeholders
}

/// Makes the hosts with an h2c route prefer HTTP/2, even if the listener prefers HTTP/1.1. Some gRPC clients and
/// proxies offer both protocols, and their streams fail over HTTP/1.1.
fn prefer_http2(listings: BTreeSet<Listing>, routes: &RouteConfigs) -> BTreeSet<Listing> {
    let http2_hosts: BTreeSet<&str> =
        routes.values().filter(|route| route.needs_http2).map(|route| route.host.as_str()).collect();

    let mut lines = BTreeSet::new();
    for Listing { digest, hosts } in listings {
        // A wildcard is followed by its exclusions, which must stay on its line.
        let filters: Vec<&str> = if hosts.starts_with('*') { vec![hosts.as_str()] } else { hosts.split(' ').collect() };
        let mut with_http2 = Vec::new();
        let mut others = Vec::new();
        for filter in filters {
            let host = filter.split(' ').next().unwrap_or_default();
            if http2_hosts.contains(host) {
                with_http2.push(filter);
            } else {
                others.push(filter);
            }
        }

        if !with_http2.is_empty() {
            let hosts = format!("[alpn h2,http/1.1] {}", with_http2.join(" "));
            lines.insert(Listing { digest: digest.clone(), hosts });
        }
        if !others.is_empty() {
            lines.insert(Listing { digest, hosts: others.join(" ") });
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::https::sites::routes;
    use crate::https::tests::{certificate, site};
    use skep_base::types::workload::https::route::{Scheme, Target};

    #[test]
    fn an_ordered_host_gets_a_dummy_certificate_only_while_it_has_no_other() {
        let mut keys = Keys::default();
        keys.replace(vec![certificate("old", "renewed.test", 0..9), certificate("any", "*.x.test", 0..9)]);
        let routes = routes(&["renewed.test", "new.test", "unordered.test", "*.x.test"].map(|host| site(host, &[])));
        let ordered = ["renewed.test", "new.test", "a.x.test", "bad host"].map(str::to_owned);
        let config = EntryConfig { ordered_hosts: Some(ordered.into()), ..EntryConfig::default() };
        let dummies = |keys: &Keys| -> Vec<String> {
            let all = listings(keys, &routes, &config, Timestamp(1)).into_iter();
            all.filter(|listing| listing.digest == PLACEHOLDER_DIGEST).map(|listing| listing.hosts).collect()
        };
        assert_eq!(dummies(&keys), ["new.test"]);
        keys.refuse(PLACEHOLDER_DIGEST, "too weak".to_owned());
        assert!(dummies(&keys).is_empty());
    }

    #[test]
    fn only_hosts_with_an_h2c_route_insist_on_http2() {
        let mut keys = Keys::default();
        keys.replace(vec![certificate("any", "*.x.test", 0..9)]);
        let mut sites = ["a.x.test/rpc", "*.x.test", "a.x.test", "b.x.test"].map(|address| site(address, &[]));
        for site in &mut sites[..2] {
            site.route.target = Target::Port { port: 80, scheme: Scheme::H2c, strips_path: false };
        }
        let listings = listings(&keys, &routes(&sites), &EntryConfig::default(), Timestamp(1));
        let lines: Vec<_> = listings.iter().map(|listing| listing.hosts.as_str()).collect();
        assert_eq!(lines, ["[alpn h2,http/1.1] *.x.test", "[alpn h2,http/1.1] a.x.test", "b.x.test"]);
    }
}

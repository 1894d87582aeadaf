//! The networks that this machine has routes to, which new overlays avoid. The list is kept until the kernel announces a change.

use ipnet::Ipv4Net;

use skep_base::sys::netlink::Netlink;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::addresses::{is_private, is_relative};
use skep_transport::links;
use skep_worker::network::overlay::names::GATEWAY_PREFIX;

#[derive(Debug)]
pub struct RouteWatch {
    /// Without it, the routes are read only once.
    notices: Option<Netlink>,
    known: Option<Vec<String>>,
    /// A router may have a million routes that change all the time, so the pause grows with the time that a reading takes.
    next_reading: Instant,
}

impl RouteWatch {
    pub fn start() -> Self {
        // A link that goes down takes its routes along without a notice of their own.
        let groups = (libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_LINK) as u32;
        let notices = Netlink::route().and_then(|socket| socket.subscribe(groups)).ok();
        Self { notices, known: None, next_reading: Instant::default() }
    }

    /// Returns the networks, as `NodeFacts::routes` has them.
    pub fn routes(&mut self) -> Vec<String> {
        let began = monotonic();
        if began >= self.next_reading
            && (self.known.is_none() || self.notices.as_ref().is_some_and(Netlink::take_notices))
        {
            let routes = links::routes().unwrap_or_default();
            // The routes to skep's own containers come and go with them.
            let others = routes.into_iter().filter(|(link, _)| !link.starts_with(GATEWAY_PREFIX));
            let networks = summarize(others.map(|(_, network)| network).collect());
            self.known = Some(networks.iter().map(Ipv4Net::to_string).collect());
            self.next_reading = monotonic() + PAUSE_FACTOR * monotonic().since(began);
        }
        self.known.clone().unwrap_or_default()
    }
}

/// Leaves out default routes, and the halves that a VPN puts in their place. Of too many networks only the private ones
/// stay, and those are widened until few enough cover them all.
fn summarize(mut networks: Vec<Ipv4Net>) -> Vec<Ipv4Net> {
    networks.retain(|network| network.prefix_len() >= WIDEST_PREFIX && !is_relative(network.addr().into()));
    networks.sort();
    networks.dedup();
    if networks.len() > MAX_NETWORKS {
        networks.retain(|network| is_private((*network).into()));
    }
    let mut prefix_len = 32;
    while networks.len() > MAX_NETWORKS && prefix_len > WIDEST_PREFIX {
        prefix_len -= 1;
        for network in &mut networks {
            if network.prefix_len() > prefix_len {
                *network = Ipv4Net::new_assert(network.addr(), prefix_len).trunc();
            }
        }
        networks = Ipv4Net::aggregate(&networks);
    }
    networks
}

/// A node's whole description has at most 16 KiB.
const MAX_NETWORKS: usize = 64;
const WIDEST_PREFIX: u8 = 8;
const PAUSE_FACTOR: u32 = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_routes_and_their_halves_are_left_out() {
        let routes = ["0.0.0.0/0", "128.0.0.0/1", "169.254.0.0/16", "10.0.0.0/16", "10.0.0.0/8", "10.0.0.0/16"];
        let kept = summarize(routes.iter().map(|route| route.parse().unwrap()).collect());
        assert_eq!(kept.iter().map(Ipv4Net::to_string).collect::<Vec<_>>(), ["10.0.0.0/8", "10.0.0.0/16"]);
    }

    #[test]
    fn many_routes_become_few_that_cover_them_all() {
        let routes: Vec<Ipv4Net> = (0..200).map(|third| Ipv4Net::new_assert([10, 7, third, 9].into(), 32)).collect();
        let kept = summarize(routes.clone());
        assert!(kept.len() <= MAX_NETWORKS && kept.iter().all(|network| network.prefix_len() >= 16), "{kept:?}");
        assert!(routes.iter().all(|route| kept.iter().any(|network| network.contains(route))));
    }
}

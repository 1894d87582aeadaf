//! Recognises from real requests that a proxy in front of a site does not get through. It reads no clock and does no
//! I/O.
//!
//! A proxy that ends TLS and connects to port 80 gets a redirect to HTTPS, unless skep believes that the visitor has
//! used HTTPS. The browser then asks for the same URL again and again. A route with `tls=front` answers an untrusted
//! proxy with 403 instead.
//!
//! Anybody can imitate a proxy, and each change of the result is a write to the store. So the result is limited in
//! size, and each of its entries stays for at least a minute before the same sender can cause another write.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64;

use super::protocol::Site;
use skep_base::types::workload::https::entry::StuckProxy;
use skep_base::types::workload::https::status::is_public;

/// What the requests have shown about proxies in front.
#[derive(Default)]
pub struct Loops {
    /// The hosts that have a route.
    hosts: BTreeSet<String>,
    /// The routes with `tls=front` that lead to tasks, by their address.
    front_routes: BTreeSet<String>,
    /// The recent redirects of each host, by the hash of the client and the path.
    repeats: BTreeMap<String, BTreeMap<u64, Repeats>>,
    /// The recent refusals of each host. All senders count together, because a CDN has many addresses.
    refusals: BTreeMap<String, Refusals>,
    sightings: BTreeMap<StuckProxy, Sighting>,
}

/// What the access log says about one request.
#[derive(Clone, Copy)]
pub struct Exchange<'a> {
    pub sender: Sender,
    /// The client's address. Unless the sender is trusted, that is the sender's own.
    pub client: IpAddr,
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    pub route: Option<&'a str>,
    pub status: u16,
    pub has_reached_task: bool,
}

/// The value of `txn.sender`, which the rules of [`super::front::sender_lines`] set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    Trusted,
    /// The sender is not trusted, and has sent `X-Forwarded-Proto: https`.
    ClaimsHttps,
    /// The sender is not trusted, and has sent `X-Forwarded-For` to port 80.
    Relays,
    Unknown,
}

impl Sender {
    pub fn parse(word: &str) -> Self {
        match word {
            "trusted" => Self::Trusted,
            "https" => Self::ClaimsHttps,
            "relays" => Self::Relays,
            _ => Self::Unknown,
        }
    }
}

impl Loops {
    pub fn set_sites(&mut self, sites: &[Site]) {
        self.hosts.clear();
        self.front_routes.clear();
        for Site { route, .. } in sites {
            self.hosts.insert(route.host.clone());
            if route.is_behind_front && route.port().is_some() {
                self.front_routes.insert(route.address());
            }
        }
        self.repeats.retain(|host, _| self.hosts.contains(host));
        self.refusals.retain(|host, _| self.hosts.contains(host));
        self.sightings.retain(|proxy, _| self.hosts.contains(&proxy.host));
    }

    /// Counts one request.
    pub fn on_exchange(&mut self, exchange: &Exchange<'_>, now_ms: u64) {
        if exchange.has_reached_task {
            self.on_served(exchange, now_ms);
            return;
        }
        let is_behind_front = exchange.route.is_some_and(|route| self.front_routes.contains(route));
        let is_trusted = exchange.sender == Sender::Trusted;
        let claims_https = exchange.sender == Sender::ClaimsHttps;
        // A proxy of the user's own may send no header at all, but then it is usually in a private network.
        let is_private = !is_public(exchange.client);

        // The redirect of port 80 comes before the lookup of the route.
        let is_redirected = exchange.status == 308 && (exchange.route.is_none() || is_behind_front);
        let may_loop = is_redirected && exchange.method == "GET" && (exchange.sender != Sender::Unknown || is_private);
        let is_refused = exchange.status == 403 && is_behind_front && !is_trusted && (claims_https || is_private);
        if !may_loop && !is_refused {
            return;
        }

        let Some(host) = self.routed_host(exchange.host) else { return };
        let is_stuck =
            if is_refused { self.is_often_refused(&host, now_ms) } else { self.is_repeated(&host, exchange, now_ms) };
        if is_stuck {
            let address = if is_trusted { None } else { Some(exchange.client) };
            self.sight(StuckProxy { host, address, is_behind_front, claims_https }, now_ms);
        }
    }

    /// Returns the proxies that have been stuck lately.
    pub fn stuck(&self, now_ms: u64) -> Vec<StuckProxy> {
        let current = self.sightings.iter().filter(|(_, sighting)| !sighting.is_mended && now_ms < sighting.until_ms);
        current.map(|(proxy, _)| proxy.clone()).collect()
    }

    /// Ends the suspicions that a served request refutes.
    fn on_served(&mut self, exchange: &Exchange<'_>, now_ms: u64) {
        if self.repeats.is_empty() && self.sightings.is_empty() {
            return;
        }
        let Some(host) = self.routed_host(exchange.host) else { return };
        // Many visitors behind one address may each be redirected once. That is no loop, because they arrive.
        self.repeats.remove(&host);

        for (proxy, sighting) in &mut self.sightings {
            let is_same_sender = match proxy.address {
                Some(address) => address == exchange.client,
                None => exchange.sender == Sender::Trusted,
            };
            if proxy.host == host && is_same_sender && !sighting.is_mended {
                *sighting = Sighting { until_ms: now_ms + PAUSE_MS, is_mended: true };
            }
        }
        self.sightings.retain(|_, sighting| now_ms < sighting.until_ms);
    }

    /// Counts a redirect. Returns whether the same request has been redirected as often as only a loop explains.
    fn is_repeated(&mut self, host: &str, exchange: &Exchange<'_>, now_ms: u64) -> bool {
        // A CDN sends the requests of one visitor from many addresses.
        let client = if exchange.sender == Sender::ClaimsHttps { None } else { Some(exchange.client) };
        let request = xxh3_64(format!("{client:?} {}", exchange.path).as_bytes());

        let requests = self.repeats.entry(host.to_owned()).or_default();
        requests.retain(|_, repeats| now_ms < repeats.first_ms + WINDOW_MS);
        if requests.len() >= MAX_REQUESTS && !requests.contains_key(&request) {
            return false;
        }
        let repeats = requests.entry(request).or_insert(Repeats { first_ms: now_ms, count: 0 });
        repeats.count += 1;
        repeats.count >= MANY_REDIRECTS
    }

    /// Counts a refusal. Returns whether the host has had more of them than a stray request explains.
    fn is_often_refused(&mut self, host: &str, now_ms: u64) -> bool {
        let refusals = self.refusals.entry(host.to_owned()).or_default();
        let earlier_count = if now_ms < refusals.until_ms { refusals.count } else { 0 };
        *refusals = Refusals { until_ms: now_ms + LAPSE_MS, count: earlier_count.saturating_add(1) };
        refusals.count >= MANY_REFUSALS
    }

    /// Adds a sighting or prolongs it, unless there are too many.
    fn sight(&mut self, proxy: StuckProxy, now_ms: u64) {
        self.sightings.retain(|_, sighting| now_ms < sighting.until_ms);
        let until_ms = now_ms + LAPSE_MS;
        if let Some(sighting) = self.sightings.get_mut(&proxy) {
            if !sighting.is_mended {
                sighting.until_ms = until_ms;
            }
            return;
        }
        let count_of_host = self.sightings.keys().filter(|known| known.host == proxy.host).count();
        if count_of_host < MAX_PER_HOST && self.sightings.len() < MAX_SIGHTINGS {
            self.sightings.insert(proxy, Sighting { until_ms, is_mended: false });
        }
    }

    /// Returns the host whose routes apply to a request's host: that host itself, or its wildcard.
    fn routed_host(&self, host: &str) -> Option<String> {
        if self.hosts.contains(host) {
            return Some(host.to_owned());
        }
        let (_, domain) = host.split_once('.')?;
        self.hosts.get(&format!("*.{domain}")).cloned()
    }
}

/// The redirects of one request.
struct Repeats {
    first_ms: u64,
    count: u32,
}

/// A series of refusals on one host.
#[derive(Default)]
struct Refusals {
    /// When the series ends, unless another refusal comes.
    until_ms: u64,
    count: u32,
}

struct Sighting {
    /// When the sighting is forgotten.
    until_ms: u64,
    /// Whether the sender has got through since. The sighting is then no longer reported.
    is_mended: bool,
}

/// So many redirects of one request within [`WINDOW_MS`] are a loop. A browser follows 20 before it gives up (Fetch
/// Standard, "HTTP-redirect fetch"), and a balancer may spread those over several entry nodes.
const MANY_REDIRECTS: u32 = 6;
const WINDOW_MS: u64 = 10_000;
/// So many refusals in a series are reported. An admin who reloads the refused page soon gets there.
const MANY_REFUSALS: u32 = 4;
/// How long a proxy is reported after its last stuck request.
const LAPSE_MS: u64 = 600_000;
/// How long a proxy that has got through is not reported again.
const PAUSE_MS: u64 = 60_000;
/// The most requests of one host whose redirects are counted at a time.
const MAX_REQUESTS: usize = 64;
const MAX_PER_HOST: usize = 3;
const MAX_SIGHTINGS: usize = 48;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use skep_base::types::workload::https::route::HttpRoute;

    const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));
    const PRIVATE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 7));
    const REDIRECT: Exchange<'static> = Exchange {
        sender: Sender::ClaimsHttps,
        client: PUBLIC,
        method: "GET",
        host: "a.shop.test",
        path: "/",
        route: None,
        status: 308,
        has_reached_task: false,
    };

    fn loops() -> Loops {
        let site = |host: &str, is_behind_front| Site {
            route: HttpRoute { host: host.to_owned(), is_behind_front, ..HttpRoute::default() },
            ..Site::default()
        };
        let mut loops = Loops::default();
        loops.set_sites(&[site("*.shop.test", false), site("front.test", true)]);
        loops
    }

    /// Repeats a request 20 times with this pause, and returns the addresses of the stuck proxies.
    fn check(exchange: Exchange<'_>, pause_ms: u64) -> Vec<Option<IpAddr>> {
        let mut loops = loops();
        for round in 0..20 {
            loops.on_exchange(&exchange, round * pause_ms);
        }
        loops.stuck(20 * pause_ms).iter().map(|proxy| proxy.address).collect()
    }

    #[test]
    fn quick_redirects_of_one_request_from_a_proxy_are_a_loop() {
        assert_eq!(check(REDIRECT, 100), [Some(PUBLIC)]);
        assert_eq!(check(Exchange { sender: Sender::Trusted, ..REDIRECT }, 100), [None]);
        assert_eq!(check(Exchange { sender: Sender::Unknown, client: PRIVATE, ..REDIRECT }, 100), [Some(PRIVATE)]);
    }

    #[test]
    fn a_monitor_a_crawler_and_a_route_that_redirects_are_no_loop() {
        assert!(check(REDIRECT, 5000).is_empty());
        assert!(check(Exchange { sender: Sender::Unknown, ..REDIRECT }, 1).is_empty());
        assert!(check(Exchange { method: "POST", ..REDIRECT }, 1).is_empty());
        assert!(check(Exchange { route: Some("*.shop.test"), ..REDIRECT }, 1).is_empty());
    }

    #[test]
    fn a_route_behind_a_front_names_the_proxy_that_it_refuses() {
        let refusal = Exchange { host: "front.test", route: Some("front.test"), status: 403, ..REDIRECT };
        assert_eq!(check(refusal, 5000), [Some(PUBLIC)]);
        assert!(check(Exchange { sender: Sender::Unknown, ..refusal }, 1).is_empty());
        assert!(check(Exchange { sender: Sender::Trusted, ..refusal }, 1).is_empty());
    }

    #[test]
    fn stray_refusals_are_not_reported() {
        let refusal = Exchange { host: "front.test", route: Some("front.test"), status: 403, ..REDIRECT };
        let mut loops = loops();
        for now_ms in [0, 1, 2, 2 * LAPSE_MS, 3 * LAPSE_MS] {
            loops.on_exchange(&refusal, now_ms);
            assert!(loops.stuck(now_ms).is_empty(), "{now_ms}");
        }
    }

    #[test]
    fn a_loop_ends_when_its_sender_is_served_or_stays_away() {
        let mut loops = loops();
        let redirect_often = |loops: &mut Loops, now_ms| {
            for _ in 0..MANY_REDIRECTS {
                loops.on_exchange(&REDIRECT, now_ms);
            }
        };
        redirect_often(&mut loops, 0);
        assert_eq!([loops.stuck(LAPSE_MS - 1).len(), loops.stuck(LAPSE_MS).len()], [1, 0]);
        loops.on_exchange(&Exchange { has_reached_task: true, ..REDIRECT }, 1);
        redirect_often(&mut loops, 2);
        assert!(loops.stuck(2).is_empty());
        redirect_often(&mut loops, PAUSE_MS + 1);
        assert_eq!(loops.stuck(PAUSE_MS + 1).len(), 1);
    }

    #[test]
    fn strangers_cannot_fill_the_report() {
        let mut loops = loops();
        for number in 0..=255 {
            loops.on_exchange(&Exchange { client: [198, 51, 100, number].into(), ..REDIRECT }, 0);
        }
        assert_eq!(loops.stuck(0).len(), MAX_PER_HOST);
    }
}

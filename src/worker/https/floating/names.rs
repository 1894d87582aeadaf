//! Resolves the addresses of the entry nodes. Host names are looked up on a thread, because that may take seconds.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};

use skep_base::sys::time::Instant;
use skep_base::sys::{lookup, thread};
use skep_base::types::NodeId;

/// A cache of the entry nodes' addresses, which is refreshed in the background.
#[derive(Default)]
pub struct Names {
    found: Addresses,
    /// The channel of the lookup that is under way.
    answer: Option<Receiver<Addresses>>,
    /// When all names are looked up again.
    ask_at: Instant,
}

/// The addresses of each host name.
type Addresses = BTreeMap<String, Vec<IpAddr>>;

impl Names {
    /// Returns the addresses of each node, and starts a lookup if one is due. Returns `None` until every name has been
    /// looked up once. A name that does not resolve has an empty list.
    pub fn resolve(&mut self, now: Instant, hosts: &BTreeMap<NodeId, String>) -> Option<BTreeMap<NodeId, Vec<IpAddr>>> {
        self.take_finished_lookup();

        // Start a lookup if a name is new, or the cache is old. A host that is an IP address needs no lookup.
        let host_names: Vec<_> = hosts.values().filter(|host| literal(host).is_none()).cloned().collect();
        let is_cache_old = now >= self.ask_at;
        let needs_lookup = host_names.iter().any(|name| is_cache_old || !self.found.contains_key(name));
        let is_lookup_running = self.answer.is_some();
        if needs_lookup && !is_lookup_running {
            self.start_lookup(host_names);
            self.ask_at = now + PAUSE;
        }

        let mut addresses_by_node = BTreeMap::new();
        for (node, host) in hosts {
            let addresses = match literal(host) {
                Some(ip) => vec![ip],
                None => self.found.get(host)?.clone(),
            };
            addresses_by_node.insert(*node, addresses);
        }
        Some(addresses_by_node)
    }

    /// Replaces the cache with the result of the running lookup, if that lookup has ended.
    fn take_finished_lookup(&mut self) {
        let Some(receiver) = &self.answer else { return };
        match receiver.try_recv() {
            Ok(addresses) => {
                self.found = addresses;
                self.answer = None;
            }
            // The thread has ended without a result.
            Err(TryRecvError::Disconnected) => self.answer = None,
            Err(TryRecvError::Empty) => {}
        }
    }

    /// Starts a thread that looks up these names. A name that does not resolve gets an empty list of addresses.
    fn start_lookup(&mut self, host_names: Vec<String>) {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        // If the thread cannot start, the channel is closed, and a later call of `resolve` tries again.
        let _ = thread::spawn("entry-names", move || {
            let mut addresses = Addresses::new();
            for name in host_names {
                let ips = lookup::host(&name).unwrap_or_default();
                addresses.insert(name, ips);
            }
            let _ = sender.send(addresses);
        });
        self.answer = Some(receiver);
    }
}

/// Parses a host that is an IP address. Returns `None` for a host name.
fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

const PAUSE: Duration = Duration::from_secs(10);

//! Resolves the host names of nodes on a thread of its own, because a name server may take seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::executor::Exposure;
use skep_base::sys::lookup;
use skep_base::sys::queue::Latest;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::Backend;
use skep_base::types::workload::addresses::is_relative;

/// `None` for a name that did not resolve.
type Addresses = BTreeMap<String, Option<IpAddr>>;

pub struct Resolver {
    addresses: Addresses,
    /// Where the running lookup puts its result.
    lookup: Option<Latest<Addresses>>,
    expires: Instant,
    wake: Arc<dyn Fn() + Send + Sync>,
}

impl Resolver {
    pub fn new(wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self { addresses: Addresses::new(), lookup: None, expires: Instant::default(), wake }
    }

    pub fn get(&self, host: &str) -> Option<IpAddr> {
        host.parse().ok().or_else(|| *self.addresses.get(host)?)
    }

    /// The managers refuse a loopback or link-local address of a node elsewhere, but cannot know what its name means here.
    pub fn address_of(&self, backend: &Backend, exposure: &Exposure) -> Option<SocketAddr> {
        let ip = self.get(&backend.host)?;
        let is_elsewhere = exposure.only_local_node.is_some_and(|own| own != backend.node);
        let is_refused = is_elsewhere && is_relative(ip) && backend.host.parse::<IpAddr>().is_err();
        (!is_refused).then_some(SocketAddr::new(ip, backend.port))
    }

    /// Whether each name has been looked up, with or without success.
    pub fn has_looked_up<'a>(&self, mut backends: impl Iterator<Item = &'a Backend>) -> bool {
        backends.all(|backend| self.addresses.contains_key(&backend.host) || backend.host.parse::<IpAddr>().is_ok())
    }

    /// Takes the result of a lookup, and starts another if one is due. Returns whether an address has changed.
    pub fn refresh<'a>(&mut self, backends: impl Iterator<Item = &'a Backend>) -> bool {
        let mut has_changed = false;
        if let Some(mut found) = self.lookup.as_ref().and_then(Latest::take) {
            self.expires = monotonic() + if found.values().all(Option::is_some) { LIFETIME } else { RETRY_PAUSE };
            // A name server that is down must not take backends away.
            for (host, address) in &mut found {
                *address = address.or_else(|| self.get(host));
            }
            has_changed = found != self.addresses;
            self.addresses = found;
            self.lookup = None;
        }
        let hosts = backends.map(|backend| &backend.host);
        let names: BTreeSet<&String> = hosts.filter(|host| host.parse::<IpAddr>().is_err()).collect();
        let is_due = |name: &&String| monotonic() >= self.expires || !self.addresses.contains_key(*name);
        if self.lookup.is_none() && names.iter().any(is_due) {
            self.start(names.into_iter().cloned().collect());
        }
        has_changed
    }

    fn start(&mut self, names: Vec<String>) {
        let result = Latest::default();
        let sender = result.clone();
        let wake = self.wake.clone();
        let lookup = move || {
            sender.put(names.into_iter().map(|name| (name.clone(), resolve(&name))).collect());
            wake();
        };
        match thread::spawn("resolver", lookup) {
            Ok(_) => self.lookup = Some(result),
            Err(error) => warn!("cannot resolve the names of nodes: {error}"),
        }
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.addresses.fmt(f)
    }
}

/// Prefers IPv4, which most programs listen on.
fn resolve(name: &str) -> Option<IpAddr> {
    let addresses = lookup::host(name).inspect_err(|error| warn!("cannot resolve {name}: {error}")).ok()?;
    addresses.into_iter().min_by_key(IpAddr::is_ipv6)
}

const LIFETIME: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

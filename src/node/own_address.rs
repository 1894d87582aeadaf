//! Notices that the machine has lost an address that the node uses, and follows a change where that is safe.
//!
//! The node follows only an address that it chose itself, and only to one new address on the same link or in the same subnet.
//! Another link may lead to a network that the swarm's traffic must not cross. In every other case it warns.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ipnet::IpNet;

use super::common::Config;
use super::common::exposure::PortNotes;
use super::common::links::AddressWatch;
use super::common::links::{self, LinkAddress};
use crate::datadir::DataDir;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::addresses::is_relative;

/// The addresses of `--listen` and `--advertise`. Clones share them.
#[derive(Clone, Debug)]
pub struct OwnAddress(Arc<Mutex<Inner>>);

#[derive(Debug)]
struct Inner {
    watches: Vec<Watch>,
    machine: AddressWatch,
    look_at: Instant,
    warning: Option<String>,
}

#[derive(Debug)]
struct Watch {
    address: SocketAddr,
    origin: Origin,
    /// The link that had the address, and the machine's other addresses at that time.
    seen: Option<(String, Vec<IpAddr>)>,
    missing_since: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Chosen,
    /// The machine may never have this address, as behind NAT.
    AdvertiseFlag,
    ListenFlag,
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    Fine,
    Moved { from: IpAddr },
    Lost { successor: Option<IpAddr> },
}

impl OwnAddress {
    pub fn new(config: &Config, is_advertise_chosen: bool) -> Self {
        let watch = |address: &str, origin| {
            let address = address.parse::<SocketAddr>().ok().filter(|address| !is_relative(address.ip()))?;
            Some(Watch { address, origin, seen: None, missing_since: None })
        };
        let origin = if is_advertise_chosen { Origin::Chosen } else { Origin::AdvertiseFlag };
        let advertised = config.advertise.as_deref().and_then(|address| watch(address, origin));
        let watches = watch(&config.listen, Origin::ListenFlag).into_iter().chain(advertised).collect();
        let machine = AddressWatch::start();
        Self(Arc::new(Mutex::new(Inner { watches, machine, look_at: Instant::default(), warning: None })))
    }

    /// `advertised` (`host:port`), with the host that the node has followed to.
    pub fn current(&self, advertised: &str) -> String {
        let chosen = self.lock().watches.iter().find(|watch| watch.origin == Origin::Chosen).map(|it| it.address.ip());
        let followed = chosen.zip(advertised.parse::<SocketAddr>().ok());
        followed.map_or_else(|| advertised.to_owned(), |(ip, given)| SocketAddr::new(ip, given.port()).to_string())
    }

    /// Names a lost address, and what to type.
    pub fn warning(&self) -> Option<String> {
        self.lock().warning.clone()
    }

    /// Compares the addresses with the machine's, at most once a second.
    pub fn look(&self, dir: &DataDir, is_manager: bool) {
        let now = monotonic();
        let mut inner = self.lock();
        if inner.watches.is_empty() || now < inner.look_at {
            return;
        }
        inner.look_at = now + LOOK_PAUSE;
        let Ok(addresses) = inner.machine.addresses() else { return };
        let mut warning = None;
        let mut moved_to = None;
        for watch in &mut inner.watches {
            match watch.step(now, &addresses, || links::link_addresses().unwrap_or_default()) {
                Finding::Moved { from } => {
                    info!("this machine's address has changed from {from} to {}", watch.address.ip());
                    moved_to = Some(watch.address.to_string());
                }
                // A worker that was given no address is reached where it connects from.
                Finding::Lost { successor } if is_manager || watch.origin != Origin::Chosen => {
                    warning.get_or_insert_with(|| watch.explain(successor));
                }
                Finding::Lost { .. } | Finding::Fine => {}
            }
        }
        let before = std::mem::replace(&mut inner.warning, warning.clone());
        // Status requests must not wait for the disk.
        drop(inner);
        if let Some(Err(error)) = moved_to.map(|address| dir.update(|file| file.advertise = Some(address))) {
            warn!("{error}");
        }
        if before != warning {
            if let Some(warning) = &warning {
                warn!("{warning}");
            }
            PortNotes { lost_address: warning, ..PortNotes::read(dir.path()) }.write(dir.path());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}

impl Watch {
    /// `links` is read only when needed, because a node has a link for each container.
    fn step(&mut self, now: Instant, addresses: &[IpNet], links: impl FnOnce() -> Vec<LinkAddress>) -> Finding {
        let ip = self.address.ip();
        if addresses.iter().any(|own| own.addr() == ip) {
            self.missing_since = None;
            // At each look, because a floating address may come at any time, and is no successor.
            let others = addresses.iter().map(IpNet::addr).filter(|other| *other != ip).collect();
            let link = self.seen.take().map(|(link, _)| link);
            let link = link.or_else(|| links().into_iter().find(|it| it.ip == ip).map(|it| it.link));
            self.seen = link.map(|link| (link, others));
            return Finding::Fine;
        }
        let is_in_subnet = |own: IpAddr| addresses.iter().any(|net| net.addr() == own && net.contains(&ip));
        let may_be_nat = self.origin == Origin::AdvertiseFlag && self.seen.is_none();
        if may_be_nat && !addresses.iter().any(|net| net.contains(&ip))
            || now < *self.missing_since.get_or_insert(now) + PATIENCE
        {
            return Finding::Fine;
        }
        let is_successor = |it: &LinkAddress| match &self.seen {
            _ if it.ip.is_ipv4() != ip.is_ipv4() => false,
            Some((_, others)) if others.contains(&it.ip) => false,
            Some((link, _)) if *link == it.link => true,
            _ => is_in_subnet(it.ip),
        };
        match links().into_iter().filter(is_successor).map(|it| it.ip).collect::<Vec<_>>()[..] {
            [successor] if self.origin == Origin::Chosen => {
                self.address.set_ip(successor);
                self.missing_since = None;
                Finding::Moved { from: ip }
            }
            [successor] => Finding::Lost { successor: Some(successor) },
            _ => Finding::Lost { successor: None },
        }
    }

    fn explain(&self, successor: Option<IpAddr>) -> String {
        let ip = self.address.ip();
        let port = self.address.port();
        let flag = if self.origin == Origin::ListenFlag { "--listen" } else { "--advertise" };
        let next = successor.map_or_else(|| format!("ADDRESS:{port}"), |ip| SocketAddr::new(ip, port).to_string());
        let command = format!("skep install {flag} {next}");
        format!(
            "this machine does not have the address {ip}, at which the other nodes look for it: bring the address back, or \
             run `{command}` (without systemd: restart skep with that flag)"
        )
    }
}

/// A network manager may remove an address for a moment, as when it restarts.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK_PAUSE: Duration = Duration::from_millis(900);

#[cfg(test)]
mod tests {
    use super::*;

    const START: &[&str] = &["eth0 10.0.0.1/24", "eth0 10.0.0.100/32", "eth1 192.0.2.1/24"];

    /// A node at 10.0.0.1 sees `before`, and then `after` for long enough. Returns the finding and the node's address.
    #[track_caller]
    fn check(origin: Origin, before: &[&str], after: &[&str]) -> (Finding, String) {
        let mut watch = Watch { address: "10.0.0.1:4242".parse().unwrap(), origin, seen: None, missing_since: None };
        let mut step = |now, lines: &[&str]| {
            let parsed = lines.iter().map(|line| line.split_once(' ').unwrap());
            let parsed: Vec<_> = parsed.map(|(link, net)| (link.to_owned(), net.parse::<IpNet>().unwrap())).collect();
            let link = |(link, net): &(String, IpNet)| LinkAddress { ip: net.addr(), link: link.clone(), is_up: true };
            watch.step(now, &parsed.iter().map(|it| it.1).collect::<Vec<_>>(), || parsed.iter().map(link).collect())
        };
        let start = Instant::default();
        // The first look does not see the floating address yet.
        for lines in [&before[..before.len().min(1)], before, after] {
            assert_eq!(step(start, lines), Finding::Fine);
        }
        (step(start + PATIENCE, after), watch.address.ip().to_string())
    }

    fn lost(successor: Option<&str>) -> (Finding, String) {
        (Finding::Lost { successor: successor.map(|ip| ip.parse().unwrap()) }, "10.0.0.1".to_owned())
    }

    #[test]
    fn a_chosen_address_follows_to_the_one_new_address_of_its_link_or_subnet() {
        let moved = |to: &str| (Finding::Moved { from: [10, 0, 0, 1].into() }, to.to_owned());
        let after = ["eth0 10.9.0.2/24", "eth0 10.0.0.100/32", "eth0 fd00::2/64", "eth1 192.0.2.1/24"];
        assert_eq!(check(Origin::Chosen, START, &after), moved("10.9.0.2"));
        assert_eq!(check(Origin::Chosen, START, &["br0 10.0.0.2/24"]), moved("10.0.0.2"));
        assert_eq!(check(Origin::Chosen, &[], &["eth0 10.0.0.2/24", "eth1 192.0.2.1/24"]), moved("10.0.0.2"));
    }

    #[test]
    fn it_follows_to_no_other_card_no_floating_address_and_none_of_several() {
        assert_eq!(check(Origin::Chosen, START, &["eth0 10.0.0.100/32", "eth1 192.0.2.9/24"]), lost(None));
        assert_eq!(check(Origin::Chosen, START, &["eth0 10.0.0.2/24", "eth0 10.0.0.3/24"]), lost(None));
    }

    #[test]
    fn an_address_from_a_flag_is_reported_unless_it_may_be_behind_nat() {
        let near = ["eth0 10.0.0.2/24"];
        let far = ["eth0 192.168.0.2/24"];
        assert_eq!(check(Origin::ListenFlag, START, &near), lost(Some("10.0.0.2")));
        assert_eq!(check(Origin::AdvertiseFlag, START, &far), lost(Some("192.168.0.2")));
        assert_eq!(check(Origin::AdvertiseFlag, &near, &near), lost(Some("10.0.0.2")));
        assert_eq!(check(Origin::AdvertiseFlag, &far, &far).0, Finding::Fine);
    }
}

//! Where others reach this manager, when nobody said.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use skep_base::sys::lookup;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Code;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Ui;
use skep_node::{LinkAddress, addresses, link_addresses};
use skep_transport::links;

/// The address to advertise: what was asked for; else `None` when `listen` names an interface, because the node then
/// advertises what it listens on; else the only one of `interfaces` with `listen`'s port. Of several it is the one
/// that was advertised at the `first` start, which also counts while the network is not up.
pub fn choose(
    listen: &str,
    advertise: Option<&str>,
    first: Option<&str>,
    interfaces: impl FnOnce() -> Vec<IpAddr>,
) -> Result<Option<String>, Failure> {
    let is_everywhere =
        |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if let Some(address) = advertise {
        if address.rsplit_once(':').is_some_and(|(host, _)| is_everywhere(host)) {
            let why = format!("cannot advertise {address}: other nodes cannot connect to a wildcard address");
            return Err(Failure::usage(why).with_hint("give the address at which other managers reach this one"));
        }
        return Ok(Some(address.to_owned()));
    }
    let Some((host, port)) = listen.rsplit_once(':') else { return Ok(None) };
    if !is_everywhere(host) {
        return Ok(None);
    }
    let first = first.and_then(ip_of).filter(|ip| ip.is_ipv4() || host.starts_with('['));
    let mut found = interfaces();
    let mut alone = "to try skep on this machine alone, run `skep run --listen 127.0.0.1:4242`".to_owned();
    if !host.starts_with('[') {
        if found.iter().any(IpAddr::is_ipv6) {
            alone = format!(
                "this machine has an IPv6 address: to listen on it too, add `--listen [::]:{port}` to the command"
            );
        }
        // `0.0.0.0` listens on no other: while a machine starts, an IPv6 address may be there before the one that counts.
        found.retain(IpAddr::is_ipv4);
    }
    let had_one = first.is_some();
    if let Some(ip) = first.filter(|ip| found.is_empty() || found.contains(ip)) {
        found = vec![ip];
    }
    // As in the reference, IPv6 addresses count only on a machine without an IPv4 one.
    if found.iter().any(IpAddr::is_ipv4) {
        found.retain(IpAddr::is_ipv4);
    }
    match found.as_slice() {
        [IpAddr::V4(ip)] => Ok(Some(format!("{ip}:{port}"))),
        [IpAddr::V6(ip)] => Ok(Some(format!("[{ip}]:{port}"))),
        // It may have one in a moment.
        [] => Err(Failure::refused(Code::Unavailable, "this machine has no address that other nodes can reach")
            .with_hint(alone)),
        several => {
            let names: Vec<String> = several.iter().map(IpAddr::to_string).collect();
            let why = format!(
                "this machine has several addresses ({}), and skep cannot tell which one to advertise",
                names.join(", ")
            );
            // The one that it had may come back.
            let failure = if had_one { Failure::refused(Code::Unavailable, why) } else { Failure::usage(why) };
            Err(failure.with_hint(format!("choose one: `--advertise ADDRESS:{port}`")))
        }
    }
}

/// The addresses to [`choose`] from at a node's first start: the source of the route to `join`, else that of the default route,
/// else those of all links that lead to other machines.
pub fn first_candidates(listen: &str, join: Option<&str>) -> Vec<IpAddr> {
    let mut all = interfaces();
    let usable = without_local_links(all.clone(), None);
    all.retain(|ip| ip.is_ipv4() || listen.starts_with('['));
    let managers = join.and_then(|join| lookup::socket_addresses(join).ok()).into_iter().flatten();
    let to_manager = managers.filter_map(source_towards).find(|ip| all.contains(ip));
    let by_default =
        || ELSEWHERE.into_iter().filter_map(source_towards).find(|ip| all.contains(ip) && usable.contains(ip));
    let routed = to_manager.map(|ip| (ip, "the route to the manager"));
    match routed.or_else(|| Some((by_default()?, "the default route"))) {
        Some((ip, route)) => {
            info!("advertising {ip}, the address of {route}; --advertise chooses another");
            vec![ip]
        }
        None => usable,
    }
}

/// The addresses to [`choose`] from at a later start. If the machine has lost `former`, its successor is the one address in the
/// same subnet, and else for the swarm's founder what a first start would take.
pub fn later_candidates(ui: &Ui, deadline: Instant, former: &str, listen: &str, join: Option<&str>) -> Vec<IpAddr> {
    let found = without_local_links(interfaces_by(ui, deadline, former), Some(former));
    let former = ip_of(former);
    if found.len() < 2 || former.is_some_and(|ip| found.contains(&ip)) {
        return found;
    }
    let mut near = addresses().unwrap_or_default();
    near.retain(|net| found.contains(&net.addr()) && former.is_some_and(|ip| net.contains(&ip)));
    match near[..] {
        [net] => vec![net.addr()],
        _ if join.is_none() => first_candidates(listen, None),
        // While the swarm's card has no address, the route to the manager may lead through a public one.
        _ => found,
    }
}

/// Leaves out the addresses of links that are down and of bridges for containers, except that of `kept`.
pub fn without_local_links(mut found: Vec<IpAddr>, kept: Option<&str>) -> Vec<IpAddr> {
    let links = link_addresses().unwrap_or_default();
    let is_local = |it: &LinkAddress| !it.is_up || is_engine_bridge(&it.link);
    found.retain(|ip| kept.and_then(ip_of) == Some(*ip) || !links.iter().any(|it| it.ip == *ip && is_local(it)));
    found
}

/// Whether the links that lead to other machines have IPv6 addresses, and no IPv4 address.
pub fn is_ipv6_only() -> bool {
    let usable = without_local_links(interfaces(), None);
    !usable.is_empty() && usable.iter().all(IpAddr::is_ipv6)
}

/// What it means for containers that a machine [has only IPv6](is_ipv6_only).
pub const NO_WAY_OUT: &str =
    "this machine has only IPv6, and containers have only IPv4: they reach each other, and nothing outside the swarm";

/// By its name, because a machine's real address may be on a bridge too, such as `br0` or `br-lan`.
fn is_engine_bridge(name: &str) -> bool {
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    ["docker", "podman", "cni", "skg", "virbr", "lxcbr", "lxdbr", "incusbr"].iter().any(|start| name.starts_with(start))
        || name.strip_prefix("br-").is_some_and(is_network_id)
}

/// The source address that the kernel would choose. Connecting a UDP socket sends nothing.
fn source_towards(target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(target).and_then(|()| socket.local_addr()).ok().map(|local| local.ip())
}

/// Addresses for documentation (RFC 5737, RFC 3849), which only a default route leads to.
const ELSEWHERE: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)), 9),
];

/// Refuses a loopback address for a node that joins a manager on another machine, which would not use it.
pub fn check_reachable(advertise: &str, join: &str, interfaces: impl FnOnce() -> Vec<IpAddr>) -> Result<(), Failure> {
    let is_elsewhere = |ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified() && !interfaces().contains(&ip);
    if ip_of(advertise).is_some_and(|ip| ip.is_loopback()) && ip_of(join).is_some_and(is_elsewhere) {
        let why =
            format!("cannot advertise {advertise}: the manager at {join} cannot connect to this machine's loopback");
        return Err(Failure::usage(why).with_hint("give the address at which other nodes reach this one"));
    }
    Ok(())
}

fn ip_of(address: &str) -> Option<IpAddr> {
    address.rsplit_once(':')?.0.trim_matches(['[', ']']).parse().ok()
}

/// [`interfaces`], as soon as there are any, or none at the deadline. While the machine starts, they come one after the other:
/// then the one of `first` is waited for, where others were told to reach this node.
fn interfaces_by(ui: &Ui, deadline: Instant, first: &str) -> Vec<IpAddr> {
    let starts = rustix::system::sysinfo().uptime < STARTING_S;
    let awaited = if starts { ip_of(first) } else { None };
    let has_come = || {
        let found = interfaces();
        awaited.map_or(!found.is_empty(), |ip| found.contains(&ip))
    };
    if !has_come() {
        ui.tell("skep: waiting for the network");
        while !has_come() && monotonic() < deadline {
            std::thread::sleep(Duration::from_millis(100));
        }
        if has_come() {
            // Where one comes up others may follow.
            std::thread::sleep(Duration::from_secs(1));
        }
    }
    interfaces()
}

/// For so long after its start a machine's network may not be complete.
const STARTING_S: std::ffi::c_long = 180;

/// The addresses at which other machines may reach this one, in ascending order.
pub fn interfaces() -> Vec<IpAddr> {
    let addresses = links::global_addresses().unwrap_or_default();
    let unique: BTreeSet<IpAddr> = addresses.iter().map(|(_, address)| address.addr()).collect();
    unique.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address() {
        let choose = |listen, advertise, first, found: &[&str]| {
            let found = found.iter().map(|ip| ip.parse().unwrap()).collect();
            choose(listen, advertise, first, move || found)
        };
        let check = |listen, advertise, found: &[&str]| choose(listen, advertise, None, found);
        let one = |text: &str| Ok(Some(text.to_owned()));
        assert_eq!(check("0.0.0.0:4242", Some("a:1"), &[]), one("a:1"));
        assert_eq!(check("10.0.0.7:4242", Some("0.0.0.0:4242"), &[]).unwrap_err().exit as u8, 2);
        assert_eq!(check("127.0.0.1:4242", None, &["10.0.0.7", "10.0.0.8"]), Ok(None));
        assert_eq!(check("0.0.0.0:4242", None, &["10.0.0.7"]), one("10.0.0.7:4242"));
        assert_eq!(check("[::]:4242", None, &["10.0.0.7", "fd00::7"]), one("10.0.0.7:4242"));
        assert_eq!(check("[::]:4242", None, &["fd00::7"]), one("[fd00::7]:4242"));
        assert_eq!(check("0.0.0.0:4242", None, &["fd00::7"]).unwrap_err().exit as u8, 4, "nobody listens there");
        let several = check("0.0.0.0:4242", None, &["10.0.0.7", "192.168.1.5"]).unwrap_err();
        assert!(several.message.contains("10.0.0.7, 192.168.1.5"), "{}", several.message);
        assert_eq!(several.exit as u8, 2);
        assert_eq!(check("0.0.0.0:4242", None, &[]).unwrap_err().exit as u8, 4, "systemd tries again");
        let restart = |first, found: &[&str]| choose("0.0.0.0:4242", None, Some(first), found);
        assert_eq!(restart("10.0.0.7:1", &["10.0.0.6", "10.0.0.7"]), one("10.0.0.7:4242"));
        assert_eq!(choose("[::]:4242", None, Some("[fd00::7]:4242"), &["10.0.0.6", "fd00::7"]), one("[fd00::7]:4242"));
        assert_eq!(restart("10.0.0.7:4242", &["fd00::7"]), one("10.0.0.7:4242"));
        assert_eq!(restart("[fd00::7]:4242", &["fd00::7"]).unwrap_err().exit as u8, 4);
        assert_eq!(restart("10.0.0.7:4242", &[]), one("10.0.0.7:4242"));
        assert_eq!(restart("10.0.0.7:4242", &["10.0.0.8"]), one("10.0.0.8:4242"));
        assert_eq!(restart("10.0.0.5:4242", &["10.0.0.6", "10.0.0.7"]).unwrap_err().exit as u8, 4);
        assert!(restart("m1.example:4242", &["10.0.0.6", "10.0.0.7"]).is_err());
    }

    #[test]
    fn a_loopback_address_is_advertised_only_to_a_manager_on_this_machine() {
        let check = |advertise, join| check_reachable(advertise, join, || vec![[10, 0, 0, 7].into()]).is_ok();
        assert!(
            check("127.0.0.2:1", "127.0.0.1:1")
                && check("127.0.0.2:1", "10.0.0.7:1")
                && check("10.1.0.7:1", "10.0.0.1:1")
        );
        assert!(!check("127.0.0.2:1", "10.0.0.1:1") && !check("[::1]:1", "10.0.0.1:1"));
    }
}

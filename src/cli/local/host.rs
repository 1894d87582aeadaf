//! What the machines need from the host: a bridge, a way through its firewalls, name servers, and a place to mount their data.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::Ipv4Net;

use super::cluster::{Cluster, Done, OrFail as _, is_root, read_line, require_programs};
use super::forwarding;
use super::node::has_link;
use skep_base::sys::child::find_program;
use skep_base::types::workload::volumes::paths::MANAGED_ROOT;
use skep_deploy::command::context::SEPARATE_DATA_FILE;
use skep_deploy::command::exit::{Failure, refusal};
use skep_transport::links;
use skep_worker::linux::{net, programs};
use skep_worker::network::sandbox::passage;

/// Returns the first three numbers of a free subnet. The search starts at a place that follows from the directory, so that it also
/// avoids a stopped cluster.
pub fn free_subnet(cluster: &Cluster) -> Done<String> {
    let number = u32::from_str_radix(&cluster.id, 16).expect("the id is hexadecimal");
    let routes = other_routes(cluster)?;
    for step in 0..60 {
        let candidate = match step {
            0..20 => format!("10.{}.{}", 200 + number % 50, (number / 50 + step) % 256),
            20..40 => format!("192.168.{}", 128 + (number + step) % 120),
            // A VPN may claim all private addresses. RFC 2544 keeps these for tests.
            _ => format!("198.18.{}", (number + step) % 256),
        };
        let subnet: Ipv4Net = format!("{candidate}.0/24").parse().expect("the numbers are bytes");
        if !routes.iter().any(|(_, route)| subnet.contains(route) || route.contains(&subnet)) {
            return Ok(candidate);
        }
    }
    let failure = Failure::internal("this machine has routes to all subnets that were tried");
    Err(failure.with_hint("a VPN may claim them; see `ip route`"))
}

/// Creates what is missing of the host's side, and renews the rules, which a firewall's restart may have removed.
pub fn connect(cluster: &Cluster) -> Done {
    let Some(gateway) = cluster.address(GATEWAY) else { return Ok(()) };
    require_programs(&NETWORK_PROGRAMS)?;
    let address = Ipv4Net::new_assert(gateway, 24);
    let bridge = cluster.bridge();
    let _lock = lock()?;
    let mut script = String::new();
    if !has_link(&bridge) {
        check_subnet(cluster, address.trunc())?;
        for node in cluster.nodes() {
            let _ = fs::remove_file(node.file("cut"));
        }
        script += &format!("link add {bridge} address {} type bridge\n", mac(gateway));
    }
    script += &format!("address replace {address} dev {bridge}\nlink set {bridge} up\n");
    net::ip(&script).or_fail("cannot create the cluster's bridge")?;
    forwarding::set_forwarding(&bridge, "1")
        .and_then(|()| forwarding::begin(&table(cluster, "ip"), address.trunc()))
        .or_fail("cannot give the machines a way out")?;
    open_iptables(&bridge).and_then(|()| passage::set_trusted(&bridge, true)).or_fail("cannot open the firewall")?;
    if cluster.setting(SEPARATE_DATA_FILE).exists() {
        make_mount_point().or_fail(&format!("cannot create {MANAGED_ROOT}"))?;
    }
    copy_name_servers(cluster)
}

/// Takes back all that [`connect`] has done, or any part of it.
pub fn disconnect(cluster: &Cluster) -> Done {
    let bridge = cluster.bridge();
    if !has_link(&bridge) {
        // A reboot has removed all the rest.
        if is_root() && cluster.has_machines() {
            let _lock = lock()?;
            if !has_other_cluster(&bridge)? {
                remove_mount_point();
            }
        }
        return Ok(());
    }
    if !is_root() {
        let failure = Failure::internal("only root can remove the machines of this cluster");
        return Err(failure.with_hint(format!("run `{} down`", cluster.as_root())));
    }
    let _lock = lock()?;
    close_iptables(&bridge);
    if let Err(error) = passage::set_trusted(&bridge, false) {
        cluster.ui.warn(&format!("firewalld still trusts the links {bridge}+, until its next reload: {error}"));
    }
    if !has_other_cluster(&bridge)? {
        forwarding::end().or_fail("cannot turn forwarding off again")?;
        remove_mount_point();
    }
    let _ = net::nft(&format!("delete table {}\n", table(cluster, "ip")));
    remove_former_partitions(cluster);
    // The bridge goes last, because it tells a repeated `down` that something is left.
    net::ip(&format!("link delete {bridge}\n")).or_fail("cannot delete the cluster's bridge")
}

fn has_other_cluster(own_bridge: &str) -> Done<bool> {
    let links = links::list().or_fail("cannot list the links")?;
    Ok(links.iter().any(|link| link.kind == "bridge" && link.ifname.starts_with("skl") && link.ifname != own_bridge))
}

/// 0.8.0 has cut machines off in a table of the host.
pub fn remove_former_partitions(cluster: &Cluster) {
    let table = table(cluster, "bridge");
    if net::has_chain(&table, "forward") {
        let _ = net::nft(&format!("delete table {table}\n"));
    }
}

/// A machine keeps its link address after a crash, so its peers need not learn a new one.
pub fn mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:73:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

fn table(cluster: &Cluster, family: &str) -> String {
    format!("{family} skep-local-{}", cluster.id)
}

/// Clusters share the host's settings, and change them one at a time.
fn lock() -> Done<File> {
    File::open("/run").and_then(|dir| dir.lock().map(|()| dir)).or_fail("cannot lock /run")
}

/// Returns the routes of other links. Default routes, and the halves of one that a VPN sets, do not count.
fn other_routes(cluster: &Cluster) -> Done<Vec<(String, Ipv4Net)>> {
    let mut routes = links::routes().or_fail("cannot read the routes")?;
    routes.retain(|(link, route)| route.prefix_len() >= 8 && *link != cluster.bridge());
    Ok(routes)
}

fn check_subnet(cluster: &Cluster, subnet: Ipv4Net) -> Done {
    let routes = other_routes(cluster)?;
    if let Some((link, route)) = routes.iter().find(|(_, route)| subnet.contains(route)) {
        let why = format!("the cluster's subnet {subnet} is now in use by the route `{route} dev {link}`");
        return Err(refusal(why, format!("free it, or begin a new cluster after `{} down --wipe`", cluster.as_root())));
    }
    if let Some((link, route)) = routes.iter().find(|(_, route)| route.contains(&subnet)) {
        cluster.ui.warn(&format!("the cluster's subnet {subnet} hides a part of the route `{route} dev {link}`"));
    }
    Ok(())
}

/// Docker and ufw drop packets in the chains of iptables, also those between the ports of a bridge. No other table can overrule that.
fn open_iptables(bridge: &str) -> io::Result<()> {
    for program in iptables_programs() {
        for (chain, rule) in iptables_rules(bridge) {
            // A chain that nobody uses is left alone, because a rule would create a table that stays.
            let listing = iptables(program, &format!("-S {chain}")).unwrap_or_default();
            let is_used = listing.lines().any(|line| line != format!("-P {chain} ACCEPT") && line.starts_with('-'));
            if is_used && !listing.contains(&format!("-A {chain} {rule}")) {
                iptables(program, &format!("-I {chain} {rule}"))?;
            }
        }
    }
    Ok(())
}

fn close_iptables(bridge: &str) {
    for program in iptables_programs() {
        for (chain, rule) in iptables_rules(bridge) {
            let _ = iptables(program, &format!("-D {chain} {rule}"));
        }
    }
}

fn iptables_rules(bridge: &str) -> [(&'static str, String); 3] {
    [
        ("INPUT", format!("-i {bridge} -j ACCEPT")),
        ("FORWARD", format!("-i {bridge} -j ACCEPT")),
        ("FORWARD", format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT")),
    ]
}

/// Both kinds of iptables filter, whichever the host prefers. A look at the legacy table would create it.
fn iptables_programs() -> impl Iterator<Item = &'static str> {
    let is_installed = |program: &&str| find_program(program).is_ok();
    let legacy_tables = fs::read_to_string("/proc/net/ip_tables_names").unwrap_or_default();
    let legacy = legacy_tables.lines().any(|table| table == "filter").then_some("iptables-legacy");
    ["iptables-nft", "iptables"].into_iter().find(is_installed).into_iter().chain(legacy.filter(is_installed))
}

fn iptables(program: &str, words: &str) -> io::Result<String> {
    programs::run(program, &["-w"].into_iter().chain(words.split(' ')).collect::<Vec<_>>(), "")
}

/// Creates the directory over which each machine mounts its own. A mark in it says that a cluster has made it, also after a reboot.
fn make_mount_point() -> io::Result<()> {
    if !fs::exists(MANAGED_ROOT)? {
        fs::create_dir_all(MANAGED_ROOT)?;
        fs::write(Path::new(MANAGED_ROOT).join(MOUNT_POINT_MARK), "`skep local down` removes this directory.\n")?;
    }
    Ok(())
}

/// The directory stays if somebody has put files into it.
fn remove_mount_point() {
    if fs::remove_file(Path::new(MANAGED_ROOT).join(MOUNT_POINT_MARK)).is_ok() {
        let _ = fs::remove_dir(MANAGED_ROOT);
    }
}

/// Writes the machines' resolv.conf. They cannot reach a resolver on the host's loopback, so they ask the servers behind it.
fn copy_name_servers(cluster: &Cluster) -> Done {
    let own = cluster.setting("resolv.conf");
    let is_reachable = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["nameserver", server] => server.parse::<Ipv4Addr>().is_ok_and(|server| !server.is_loopback()),
        _ => false,
    };
    for file in ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf", "/run/NetworkManager/no-stub-resolv.conf"] {
        let text = String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
        let mut lines: Vec<&str> = text.lines().filter(is_reachable).collect();
        if !lines.is_empty() {
            lines.extend(text.lines().filter(|line| line.starts_with("search") || line.starts_with("options")));
            return super::cluster::write_line(&own, &lines.join("\n"));
        }
    }
    // The former servers stay, or those that the user has written.
    File::options().create(true).append(true).open(&own).or_fail("cannot write the machines' resolv.conf")?;
    if read_line(&own).is_none() {
        let remedy = format!("to pull images, put `nameserver IP` into {}", own.display());
        cluster.ui.warn(&format!("the nodes reach no name server of this machine; {remedy}"));
    }
    Ok(())
}

pub const NETWORK_PROGRAMS: [(&str, &str); 2] = [("ip", "iproute2"), ("nft", "nftables")];
/// The last number of the host's address.
pub const GATEWAY: u8 = 254;
const MOUNT_POINT_MARK: &str = ".used-by-skep-local";

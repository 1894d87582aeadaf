//! Derives from a node's flags the addresses that its published ports and task ports listen on.
//!
//! An upgrade must not open or close ports by itself. New data directories therefore get a marker file, and a directory
//! without the marker keeps the defaults of version 0.1.0.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Config, Options};
use skep_base::sys::lookup;
use skep_base::types::NodeId;
use skep_base::types::workload::addresses::TaskPortClients;
use skep_manager::constraint::host_of;
use skep_worker::executor::{Exposure, without_covered};

/// The marker file of a data directory that uses the current defaults.
pub const DEFAULTS_FILE: &str = "defaults";
/// The file in which a node saves its [`PortNotes`] for `skep doctor`.
pub const NOTES_FILE: &str = "ports.json";

/// Facts about a running node's ports, for `skep doctor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortNotes {
    /// The only address that published ports listen on, if the data directory keeps the defaults of version 0.1.0.
    pub old_publish_ip: Option<IpAddr>,
    /// Task ports are open to all clients, because the directory is from version 0.1.0.
    pub has_old_task_ports: bool,
    /// The addresses of `--publish-addr`.
    pub publish_ips: Vec<IpAddr>,
    /// The warning that the machine has lost an address which the node uses.
    pub lost_address: Option<String>,
}

impl PortNotes {
    pub fn read(data_dir: &Path) -> Self {
        let bytes = fs::read(data_dir.join(NOTES_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// The addresses of `--publish-addr` that this machine does not have.
    pub fn absent_ips(&self) -> Vec<IpAddr> {
        self.publish_ips.iter().copied().filter(|ip| !is_own(*ip)).collect()
    }

    /// Saves these facts in the data directory. Ignores errors such as a full disk: the node works without the file.
    pub fn write(&self, data_dir: &Path) {
        let path = data_dir.join(NOTES_FILE);
        let _ = match serde_json::to_vec(self) {
            Ok(bytes) if *self != Self::default() => fs::write(path, bytes),
            _ => fs::remove_file(path),
        };
    }
}

#[derive(Clone, Debug)]
pub struct Addresses {
    /// The address at which other nodes reach this node's tasks.
    pub task_ip: IpAddr,
    pub exposure: Exposure,
    pub notes: PortNotes,
}

impl Addresses {
    pub fn of(config: &Config, options: &Options, node: NodeId, is_worker: bool) -> Self {
        // If `--listen` does not resolve, assume the loopback, so that the failure cannot expose published ports.
        let listen_ip = resolve(&config.listen).next().map_or(Ipv4Addr::LOCALHOST.into(), |address| address.ip());
        let advertised = if options.is_advertise_guessed { None } else { config.advertise.as_deref() };
        // A worker has no peer listener, so its tasks can use the advertised address instead of `--listen`. An
        // advertised address that the machine does not have is taken to be behind NAT.
        let advertised_ips: Vec<IpAddr> = match advertised {
            Some(advertised) if is_worker && !listen_ip.is_unspecified() => {
                resolve(advertised).map(|address| address.ip()).collect()
            }
            _ => Vec::new(),
        };
        let moved = advertised_ips.iter().find(|ip| !advertised_ips.contains(&listen_ip) && is_own(**ip));
        let task_ip = moved.copied().unwrap_or(listen_ip);
        let is_local_host = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_local = task_ip.is_loopback() || advertised.map(host_of).is_some_and(is_local_host);
        let has_current_defaults = config.data_dir.join(DEFAULTS_FILE).exists();
        let (exposure, notes) = choose(options, listen_ip, task_ip, has_current_defaults);
        let exposure = Exposure {
            daemon_listeners: daemon_listeners(config),
            only_local_node: (!is_local).then_some(node),
            ..exposure
        };
        Self { task_ip, exposure, notes }
    }

    /// The ports that cannot be published because the daemon uses them, each with the flag that sets it.
    pub fn daemon_ports(&self) -> Vec<(u16, &str)> {
        let ips = self.exposure.ingress_ips(self.task_ip);
        let clash = |port| Some((port, ips.iter().find_map(|ip| self.exposure.daemon_flag((*ip, port).into()))?));
        let mut ports: Vec<_> =
            self.exposure.daemon_listeners.iter().filter_map(|(_, own)| clash(own.port())).collect();
        ports.dedup();
        ports
    }
}

/// The daemon's listen addresses, each with its flag. A worker's `--listen` counts too: the worker may be promoted.
pub fn daemon_listeners(config: &Config) -> Vec<(String, SocketAddr)> {
    let flags = [("--listen", Some(&config.listen)), ("--http", config.http.as_ref())];
    let given = flags.into_iter().filter_map(|(flag, address)| Some((flag, address?)));
    let listeners = given.flat_map(|(flag, address)| resolve(address).map(move |address| (flag.to_owned(), address)));
    listeners.filter(|(_, address)| address.port() != 0).collect()
}

/// Replaces port 0 with the port that the kernel chose, so that the proxy avoids that port too.
pub fn with_bound_ports(config: &Config, listen: Option<&TcpListener>, http: Option<&TcpListener>) -> Config {
    let bound = |given: &str, listener: Option<&TcpListener>| match listener.map(TcpListener::local_addr) {
        Some(Ok(address)) if given.ends_with(":0") => address.to_string(),
        _ => given.to_owned(),
    };
    let http = config.http.as_deref().map(|given| bound(given, http));
    Config { listen: bound(&config.listen, listen), http, ..config.clone() }
}

fn choose(options: &Options, listen_ip: IpAddr, task_ip: IpAddr, has_current_defaults: bool) -> (Exposure, PortNotes) {
    let mut exposure = Exposure::default();
    let mut notes = PortNotes::default();
    let default_ip = if listen_ip.is_loopback() { listen_ip } else { Ipv6Addr::UNSPECIFIED.into() };
    if !options.publish_ips.is_empty() {
        exposure.publish_ips = without_covered(options.publish_ips.clone());
        notes.publish_ips = exposure.publish_ips.iter().copied().filter(|ip| !ip.is_unspecified()).collect();
    } else if has_current_defaults {
        exposure.publish_ips = vec![default_ip];
    } else {
        exposure.old_ingress_ip = Some(listen_ip).filter(|ip| *ip != task_ip);
        notes.old_publish_ip = Some(listen_ip).filter(|ip| *ip != default_ip);
    }
    // A loopback port needs no client filter: other machines cannot reach it.
    exposure.task_port_clients = match &options.task_port_clients {
        _ if task_ip.is_loopback() => None,
        Some(TaskPortClients::All) => None,
        Some(TaskPortClients::Nodes(networks)) => Some(networks.iter().map(IpNet::to_string).collect()),
        None => {
            notes.has_old_task_ports = !has_current_defaults;
            has_current_defaults.then(Vec::new)
        }
    };
    (exposure, notes)
}

fn resolve(address: &str) -> impl Iterator<Item = SocketAddr> + use<> {
    lookup::socket_addresses(address).into_iter().flatten()
}

/// Whether this machine has `ip`. A test bind is only the fallback, because it always succeeds with `ip_nonlocal_bind`.
fn is_own(ip: IpAddr) -> bool {
    let is_listed = |links: Vec<IpNet>| links.iter().any(|link| link.addr() == ip);
    ip.is_loopback() || super::links::addresses().map_or_else(|_| UdpSocket::bind((ip, 0)).is_ok(), is_listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The addresses of a worker with `--http 127.0.0.1:4280`.
    fn addresses(listen: &str, advertise: Option<&str>, options: &Options, is_new: bool) -> Addresses {
        let dir = tempfile::tempdir().unwrap();
        if is_new {
            fs::write(dir.path().join(DEFAULTS_FILE), "").unwrap();
        }
        let advertise = advertise.map(str::to_owned);
        let http = Some("127.0.0.1:4280".to_owned());
        let config = Config { listen: listen.to_owned(), advertise, http, ..Config::local(dir.path()) };
        Addresses::of(&config, options, NodeId(1), true)
    }

    /// Where the proxy listens, and whether task ports are guarded.
    fn summary(addresses: &Addresses) -> (String, bool) {
        let ips = addresses.exposure.ingress_ips(addresses.task_ip);
        (
            ips.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(","),
            addresses.exposure.task_port_clients.is_some(),
        )
    }

    #[test]
    fn a_new_node_publishes_everywhere_and_guards_its_task_ports_unless_it_is_on_the_loopback() {
        let node = addresses("192.0.2.77:4242", None, &Options::default(), true);
        assert_eq!((summary(&node), &node.notes), (("::".to_owned(), true), &PortNotes::default()));
        assert_eq!(node.daemon_ports(), [(4242, "--listen"), (4280, "--http")]);
        let node = addresses("127.0.0.2:4242", None, &Options::default(), true);
        assert_eq!((summary(&node), node.exposure.only_local_node), (("127.0.0.2".to_owned(), false), None));
        assert_eq!(node.daemon_ports(), [(4242, "--listen")]);
    }

    #[test]
    fn a_directory_of_a_released_version_keeps_its_defaults_until_flags_change_them() {
        let node = addresses("192.0.2.77:4242", None, &Options::default(), false);
        assert_eq!(summary(&node), ("192.0.2.77".to_owned(), false));
        assert_eq!((node.notes.old_publish_ip, node.notes.has_old_task_ports), (Some(node.task_ip), true));
        let publish_ips = ["192.0.2.78", "::"].map(|ip| ip.parse().unwrap()).to_vec();
        let options =
            Options { publish_ips, task_port_clients: Some(TaskPortClients::Nodes(Vec::new())), ..Options::default() };
        let node = addresses("192.0.2.77:4242", None, &options, false);
        assert_eq!((summary(&node), node.notes), (("::".to_owned(), true), PortNotes::default()));
    }

    #[test]
    fn a_workers_tasks_listen_at_its_advertised_address_if_it_has_that_address() {
        let check = |advertise, is_new| {
            let node = addresses("127.0.0.2:4242", Some(advertise), &Options::default(), is_new);
            (node.task_ip.to_string(), summary(&node).0)
        };
        for is_new in [true, false] {
            assert_eq!(check("127.0.0.3:4242", is_new), ("127.0.0.3".to_owned(), "127.0.0.2".to_owned()));
        }
        assert_eq!(check("203.0.113.201:4242", true).0, "127.0.0.2");
    }
}

//! The texts of a container's `/etc/resolv.conf` and `/etc/hosts`. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::resolv_conf::ResolvConf;
use skep_base::types::object::DnsConfig;

/// `None` where the engine follows the host's `/etc/resolv.conf`. It is kept in a file, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NameSettings {
    pub nameservers: Option<Vec<String>>,
    pub search: Option<Vec<String>>,
    pub options: Option<Vec<String>>,
    /// Empty if it is not known.
    pub host_gateway: Vec<IpAddr>,
}

/// As Docker does, it takes what the spec leaves out from the engine's settings or else from the host's file, and tries a name
/// as it is first.
pub fn resolver(server: Ipv4Addr, dns: &DnsConfig, engine: &NameSettings, of_host: ResolvConf) -> String {
    let choose = |own: &[String], of_engine: &Option<Vec<String>>, of_host| {
        if own.is_empty() { of_engine.clone().unwrap_or(of_host) } else { own.to_vec() }
    };
    let search = choose(&dns.search, &engine.search, of_host.search);
    let mut options = choose(&dns.options, &engine.options, of_host.options);
    if !options.iter().flat_map(|it| it.split_whitespace()).any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    ResolvConf { nameservers: vec![server.to_string()], search, options }.to_string()
}

pub fn hosts(name: &str, addresses: impl Iterator<Item = Ipv4Addr>, extra: &[String], engine: &NameSettings) -> String {
    let short = name.split_once('.').map_or("", |(short, _)| short);
    let own = addresses.map(|address| format!("{address} {name} {short}"));
    let extra = extra.iter().flat_map(|line| extra_host(line, engine));
    let one_line = |line: String| line.split_whitespace().collect::<Vec<_>>().join(" ").replacen(' ', "\t", 1) + "\n";
    STANDARD_HOSTS.map(str::to_owned).into_iter().chain(extra).chain(own).map(one_line).collect()
}

/// The lines for `ADDRESS NAME...` of a spec; none if the address is not known.
pub fn extra_host(line: &str, engine: &NameSettings) -> Vec<String> {
    let Some((address, names)) = line.trim().split_once(char::is_whitespace) else { return Vec::new() };
    let addresses = match address {
        "host-gateway" => engine.host_gateway.clone(),
        _ => address.trim_matches(['[', ']']).parse::<IpAddr>().into_iter().collect::<Vec<_>>(),
    };
    addresses.iter().map(|address| format!("{address} {names}")).collect()
}

/// Those of Docker.
const STANDARD_HOSTS: [&str; 6] = [
    "127.0.0.1 localhost",
    "::1 localhost ip6-localhost ip6-loopback",
    "fe00::0 ip6-localnet",
    "ff00::0 ip6-mcastprefix",
    "ff02::1 ip6-allnodes",
    "ff02::2 ip6-allrouters",
];

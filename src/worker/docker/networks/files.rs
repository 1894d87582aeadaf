//! `/etc/resolv.conf` and `/etc/hosts` of a container on overlays.
//!
//! The engine's own would use the gateway network. Its resolver answers for the host name of any container there, also one
//! on other overlays, with an address that cannot be reached. Its `/etc/hosts` gives the container that address too.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::Member;
use crate::types::ObjectId;
use crate::types::object::{ContainerSpec, DnsConfig};

#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
}

impl Files {
    pub fn of(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("networks") }
    }

    /// Each file with its path in the container. Only the engine knows an extra host's address such as `host-gateway`.
    pub fn mounts(&self, task: ObjectId, spec: &ContainerSpec) -> Vec<(PathBuf, &'static str)> {
        let has_address = |line: &String| line.split_whitespace().next().is_some_and(|it| it.parse::<IpAddr>().is_ok());
        let hosts = spec.hosts.iter().all(has_address).then(|| (self.path(task, HOSTS), "/etc/hosts"));
        hosts.into_iter().chain([(self.path(task, RESOLVER), "/etc/resolv.conf")]).collect()
    }

    pub fn write_resolver(&self, task: ObjectId, server: Ipv4Addr, spec: &ContainerSpec) -> io::Result<()> {
        let of_host = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        self.write(task, RESOLVER, &resolver(server, &spec.dns.clone().unwrap_or_default(), &of_host))
    }

    /// `container` is its id, which is its default host name; empty before it exists.
    pub fn write_hosts(&self, member: &Member, spec: &ContainerSpec, container: &str) -> io::Result<()> {
        let name = if spec.hostname.is_empty() { container.get(..12).unwrap_or_default() } else { &spec.hostname };
        self.write(member.task, HOSTS, &hosts(name, member.addresses().map(|(_, address)| address), &spec.hosts))
    }

    pub fn delete(&self, task: ObjectId) {
        // They may never have been written.
        let _ = (fs::remove_file(self.path(task, HOSTS)), fs::remove_file(self.path(task, RESOLVER)));
    }

    fn path(&self, task: ObjectId, kind: &str) -> PathBuf {
        self.dir.join(format!("{task}.{kind}"))
    }

    fn write(&self, task: ObjectId, kind: &str, text: &str) -> io::Result<()> {
        // Usually it exists, and otherwise the write says what is wrong.
        let _ = DirBuilder::new().mode(0o700).create(&self.dir);
        fs::write(self.path(task, kind), text)?;
        fs::set_permissions(self.path(task, kind), Permissions::from_mode(0o644))
    }
}

/// As Docker does, it takes from the host's file what the spec leaves out, and tries a name as it is first.
pub fn resolver(server: Ipv4Addr, dns: &DnsConfig, of_host: &str) -> String {
    let words = |keyword: &str, own: &[String]| -> Vec<String> {
        let inherited = of_host.lines().rev().find_map(|line| line.strip_prefix(keyword)).unwrap_or_default();
        let line = if own.is_empty() { inherited.to_owned() } else { own.join(" ") };
        line.split_whitespace().filter(|word| *word != ".").map(str::to_owned).collect()
    };
    let (search, mut options) = (words("search", &dns.search), words("options", &dns.options));
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    let search = if search.is_empty() { String::new() } else { format!("search {}\n", search.join(" ")) };
    format!("nameserver {server}\n{search}options {}\n", options.join(" "))
}

fn hosts(name: &str, addresses: impl Iterator<Item = Ipv4Addr>, extra: &[String]) -> String {
    let short = name.split_once('.').map_or("", |(short, _)| short);
    let own = addresses.map(|address| format!("{address} {name} {short}"));
    let lines = ["127.0.0.1 localhost", "::1 localhost ip6-localhost ip6-loopback"].map(str::to_owned);
    let one_line = |line: String| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n";
    lines.into_iter().chain(extra.iter().cloned()).chain(own).map(one_line).collect()
}

const RESOLVER: &str = "resolv.conf";
const HOSTS: &str = "hosts";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spec_overrides_the_search_list_and_options_of_the_host() {
        let check = |search: &[&str], options: &[&str], expected: &str| {
            let owned = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
            let dns = DnsConfig { nameservers: Vec::new(), search: owned(search), options: owned(options) };
            let text = resolver([10, 0, 1, 3].into(), &dns, "nameserver 127.0.0.53\noptions edns0\nsearch lan\n");
            assert_eq!(text, format!("nameserver 10.0.1.3\n{expected}"));
        };
        check(&[], &[], "search lan\noptions edns0 ndots:0\n");
        check(&["."], &["ndots:2"], "options ndots:2\n");
        check(&["a\nb"], &[], "search a b\noptions edns0 ndots:0\n");
    }

    #[test]
    fn the_host_name_has_the_overlay_addresses() {
        let text = hosts("db.lan", [[10, 0, 1, 5].into()].into_iter(), &["192.0.2.1 a\nb".to_owned()]);
        assert!(text.starts_with("127.0.0.1 localhost\n") && text.ends_with("\n192.0.2.1 a b\n10.0.1.5 db.lan db\n"));
    }
}

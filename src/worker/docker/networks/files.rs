//! `/etc/resolv.conf` and `/etc/hosts` of a container on overlays.
//!
//! The engine's own would use the gateway network. Its resolver answers for the host name of any container there, also one
//! on other overlays, with an address that cannot be reached. Its `/etc/hosts` gives the container that address too.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::Member;
use crate::network::name_files::{NameSettings, extra_host, hosts, resolver};
use crate::network::resolv_conf::ResolvConf;
use skep_base::types::ObjectId;
use skep_base::types::object::ContainerSpec;

#[derive(Debug)]
pub struct Files {
    dir: PathBuf,
}

impl Files {
    pub fn of(data_dir: &Path) -> Self {
        Self { dir: dir(data_dir) }
    }

    /// Each file with its path in the container. The engine writes `/etc/hosts` if only it knows the address of an extra host.
    pub fn mounts(&self, task: ObjectId, spec: &ContainerSpec, engine: &NameSettings) -> Vec<(PathBuf, &'static str)> {
        let has_address = |line: &String| !extra_host(line, engine).is_empty() || line.split_whitespace().count() < 2;
        let hosts = spec.hosts.iter().all(has_address).then(|| (self.path(task, HOSTS), "/etc/hosts"));
        hosts.into_iter().chain([(self.path(task, RESOLVER), "/etc/resolv.conf")]).collect()
    }

    pub fn write_resolver(
        &self,
        task: ObjectId,
        server: Ipv4Addr,
        spec: &ContainerSpec,
        engine: &NameSettings,
    ) -> io::Result<()> {
        let text = resolver(server, &spec.dns.clone().unwrap_or_default(), engine, ResolvConf::of_host());
        write(&self.path(task, RESOLVER), &text)
    }

    /// `container` is its id, which is its default host name; empty before it exists.
    pub fn write_hosts(
        &self,
        member: &Member,
        spec: &ContainerSpec,
        container: &str,
        engine: &NameSettings,
    ) -> io::Result<()> {
        let name = if spec.hostname.is_empty() { container.get(..12).unwrap_or_default() } else { &spec.hostname };
        let text = hosts(name, member.addresses().map(|(_, address)| address), &spec.hosts, engine);
        write(&self.path(member.task, HOSTS), &text)
    }

    pub fn delete(&self, task: ObjectId) {
        // They may never have been written.
        let _ = (fs::remove_file(self.path(task, HOSTS)), fs::remove_file(self.path(task, RESOLVER)));
    }

    fn path(&self, task: ObjectId, kind: &str) -> PathBuf {
        self.dir.join(format!("{task}.{kind}"))
    }
}

pub fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join("networks")
}

/// Writes a file of [`dir`].
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    // Usually it exists, and otherwise the write says what is wrong.
    let _ = path.parent().map(|dir| DirBuilder::new().mode(0o700).create(dir));
    fs::write(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

const RESOLVER: &str = "resolv.conf";
const HOSTS: &str = "hosts";

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::DnsConfig;

    fn owned(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn the_spec_overrides_the_search_list_and_options_of_the_engine_and_those_of_the_host() {
        let check = |engine: &NameSettings, search: &[&str], options: &[&str], expected: &str| {
            let dns = DnsConfig { nameservers: Vec::new(), search: owned(search), options: owned(options) };
            let of_host = ResolvConf::parse("nameserver 127.0.0.53\noptions edns0\nsearch lan\n");
            assert_eq!(
                resolver([10, 0, 1, 3].into(), &dns, engine, of_host),
                format!("nameserver 10.0.1.3\n{expected}")
            );
        };
        let plain = NameSettings::default();
        check(&plain, &[], &[], "search lan\noptions edns0 ndots:0\n");
        check(&plain, &["."], &["ndots:2"], "options ndots:2\n");
        check(&plain, &["a\nb"], &[], "search a b\noptions edns0 ndots:0\n");
        let engine = NameSettings { search: Some(owned(&["corp"])), options: Some(owned(&["rotate"])), ..plain };
        check(&engine, &[], &[], "search corp\noptions rotate ndots:0\n");
        check(&engine, &["own"], &[], "search own\noptions rotate ndots:0\n");
    }

    #[test]
    fn the_host_name_has_the_overlay_addresses_also_beside_extra_hosts() {
        let engine = NameSettings { host_gateway: vec![[172, 17, 0, 1].into()], ..NameSettings::default() };
        let spec = ContainerSpec { hosts: owned(&["192.0.2.1 a\nb", "host-gateway node"]), ..ContainerSpec::default() };
        let text = hosts("db.lan", [[10, 0, 1, 5].into()].into_iter(), &spec.hosts, &engine);
        assert!(text.starts_with("127.0.0.1\tlocalhost\n"), "{text}");
        assert!(text.ends_with("\n192.0.2.1\ta b\n172.17.0.1\tnode\n10.0.1.5\tdb.lan db\n"), "{text}");
        let mounts = |engine: &NameSettings| Files::of(Path::new("/")).mounts(ObjectId(1), &spec, engine).len();
        assert_eq!((mounts(&engine), mounts(&NameSettings::default())), (2, 1));
    }
}

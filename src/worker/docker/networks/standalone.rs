//! Puts standalone containers on overlays.
//!
//! Such a container has one task for each overlay. Its gateway network and its `/etc/resolv.conf` depend on all of them, so
//! one lock orders the changes to standalone containers.
//!
//! The shim can redirect a container's queries only after the container has started. A container that is created for an
//! overlay therefore mounts a `resolv.conf` that names the node's address on the overlay, which answers from the start.
//! One that has only overlays mounts `/etc/hosts` too, because the engine's would give its host name the gateway's address.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use super::bridges::Gateway;
use super::{Member, Networks, bridges};
use crate::docker::engine::{Engine, EngineError, if_found, text};
use crate::docker::start::Obstacle;
use crate::docker::view::EngineNetworks;
use crate::network::name_files::{self, NameSettings};
use crate::network::resolv_conf::ResolvConf;
use skep_base::http::encode_path;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::sys::mutex::lock;
use skep_base::types::ObjectId;
use skep_base::types::object::DnsConfig;
use skep_base::types::workload::network::Overlay;

impl Networks {
    /// Connects a standalone container, for a task with `Runtime::Attachment`.
    pub fn attach(&self, engine: &Engine, member: &Member, container: &str) -> Result<(), Obstacle> {
        let _turn = lock(&self.standalone_turn);
        self.connect_standalone(engine, member, container)?;
        self.adjust(engine, container, true)?;
        self.shared.confirm(member)
    }

    /// After a standalone container has started or stopped, or its other networks have changed. One that an earlier version
    /// attached gets no gateway from that alone, because an upgrade must not open a way out.
    pub fn follow(&self, engine: &Engine, container: &str, is_legacy: bool) -> Result<(), EngineError> {
        let _turn = lock(&self.standalone_turn);
        self.shared.find_namespace(engine, container)?;
        if is_legacy { Ok(()) } else { self.adjust(engine, container, false) }
    }

    /// The engine lets anybody remove a network whose containers are all stopped.
    pub fn prepare_start(&self, engine: &Engine, container: &str) -> Result<(), Obstacle> {
        let _turn = lock(&self.standalone_turn);
        self.shared.members_of(container).iter().try_for_each(|it| self.connect_standalone(engine, it, container))?;
        Ok(self.adjust(engine, container, true)?)
    }

    pub(super) fn detach_standalone(
        &self,
        engine: &Engine,
        member: &Member,
        container: &str,
    ) -> Result<(), EngineError> {
        let _turn = lock(&self.standalone_turn);
        for (network, _) in member.addresses() {
            bridges::disconnect(engine, container, &self.shared.bridges.name(network))?;
        }
        self.shared.leave(engine, member.task)?;
        self.adjust(engine, container, true)
    }

    pub fn overlays(&self) -> Vec<Overlay> {
        self.shared.with_overlays(<[Overlay]>::to_vec)
    }

    /// The names of a task's overlays.
    pub fn names(&self, member: &Member) -> BTreeMap<ObjectId, String> {
        let is_joined = |overlay: &&Overlay| member.addresses().any(|(network, _)| network == overlay.id);
        self.shared.with_overlays(|all| all.iter().filter(is_joined).map(|it| (it.id, it.name.clone())).collect())
    }

    /// `names` are those of the overlays of tasks, which may have ended.
    pub fn describe(&self, mut names: BTreeMap<ObjectId, String>) -> EngineNetworks {
        self.shared.with_overlays(|overlays| {
            names.extend(overlays.iter().map(|it| (it.id, it.name.clone())).filter(|(_, name)| !name.is_empty()));
        });
        let bridges = &self.shared.bridges;
        let gateway = self.shared.bridges.gateway_name(Gateway::Open);
        EngineNetworks {
            overlays: names.into_iter().map(|(id, name)| (bridges.name(id), (id, name))).collect(),
            prefix: gateway.trim_end_matches("gateway").to_owned(),
            gateway,
            closed_gateway: bridges.gateway_name(Gateway::Closed),
            files: self.resolvers.parent().map(Path::to_owned).unwrap_or_default(),
        }
    }

    pub fn create_resolver(&self, container: &str, host_config: &Value) -> io::Result<PathBuf> {
        let router = self.joined(container).into_iter().flatten().find_map(|(router, _)| router);
        self.create_file(&resolver(router, true, host_config, &self.shared.settings.get()))
    }

    /// `None` if only the engine knows the address of an extra host.
    pub fn create_hosts(&self, host_config: &Value) -> io::Result<Option<PathBuf>> {
        let extra = extra_hosts(host_config);
        let settings = self.shared.settings.get();
        if settings.host_gateway.is_empty() && extra.iter().any(|line| line.starts_with("host-gateway ")) {
            return Ok(None);
        }
        self.create_file(&name_files::hosts("", std::iter::empty(), &extra, &settings)).map(Some)
    }

    /// Deletes the files of [`Self::create_file`] that no container mounts.
    pub fn delete_unused_resolvers(&self, engine: &Engine) -> Result<(), EngineError> {
        let age = |path: &Path| path.metadata().ok()?.modified().ok()?.elapsed().ok();
        let paths = fs::read_dir(&self.resolvers).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut old: BTreeSet<PathBuf> = paths.filter(|path| age(path) > Some(LONGEST_CREATE)).collect();
        if old.is_empty() {
            return Ok(());
        }
        let Value::Array(containers) = engine.call("GET", "/containers/json?all=1", None)? else { return Ok(()) };
        for (path, _) in containers.iter().flat_map(|container| self.files_of(container)) {
            old.remove(path);
        }
        // One that stays is tried again.
        for path in &old {
            let _ = fs::remove_file(path);
        }
        Ok(())
    }

    fn create_file(&self, text: &str) -> io::Result<PathBuf> {
        // Usually they exist, and otherwise the write says what is wrong. A deleted data directory is not made anew.
        for dir in self.resolvers.parent().into_iter().chain([self.resolvers.as_path()]) {
            let _ = DirBuilder::new().mode(0o700).create(dir);
        }
        let path = self.resolvers.join(ObjectId(OsEntropy.next_u128()).to_string());
        write(&path, text)?;
        File::open(&self.resolvers)?.sync_all().map(|()| path)
    }

    fn connect_standalone(&self, engine: &Engine, member: &Member, container: &str) -> Result<(), Obstacle> {
        self.shared.join(engine, member)?;
        self.shared.find_namespace(engine, container)?;
        self.shared.confirm(member)?;
        let name = |(network, address)| (self.shared.bridges.name(network), Some(address));
        let networks: Vec<_> = member.addresses().map(name).collect();
        let found = engine.inspect_json(container)?.unwrap_or_default();
        for name in networks.iter().map(|(name, _)| name).chain([&self.shared.bridges.gateway_name(Gateway::Open)]) {
            // The engine looks for a container's network by its id, and a network that was made again has another.
            let id = text(&found["NetworkSettings"]["Networks"][name]["NetworkID"]);
            if !id.is_empty() && inspect_network(engine, &id)?.is_none() {
                bridges::disconnect(engine, container, name)?;
            }
        }
        Ok(bridges::connect(engine, container, &networks, &self.shared.chosen_names())?)
    }

    /// Gives a container the gateway network and the files that its networks call for. `has_changed`: its overlays have.
    fn adjust(&self, engine: &Engine, container: &str, has_changed: bool) -> Result<(), EngineError> {
        let Some(found) = engine.inspect_json(container)? else { return Ok(()) };
        let Some(joined) = self.joined(container) else { return Ok(()) };
        let own = self.describe(BTreeMap::new());
        let networks = || found["NetworkSettings"]["Networks"].as_object().into_iter().flatten().map(|(name, _)| name);
        let members = self.shared.members_of(container);
        for (path, target) in self.files_of(&found) {
            let config = &found["HostConfig"];
            let settings = self.shared.settings.learn(engine, &text(&found["Image"]))?;
            let wanted = if target == "/etc/hosts" {
                let name = [text(&found["Config"]["Hostname"]), text(&found["Config"]["Domainname"])].join(".");
                let addresses = members.iter().flat_map(Member::addresses).map(|(_, address)| address);
                name_files::hosts(name.trim_end_matches('.'), addresses, &extra_hosts(config), &settings)
            } else {
                let router = joined.iter().find_map(|(router, _)| *router);
                resolver(router, networks().any(|name| name != "bridge"), config, &settings)
            };
            // As with Docker, a change that a running container has made to the file lasts.
            let is_kept = found["State"]["Running"] == true && !has_changed;
            let is_same = || {
                path.metadata().is_ok_and(|it| it.len() == wanted.len() as u64)
                    && fs::read(path).is_ok_and(|bytes| bytes == wanted.as_bytes())
            };
            if !is_kept
                && !is_same()
                && let Err(error) = write(path, &wanted)
            {
                warn!("cannot write {target} of container {container}: {}", describe(&error));
            }
        }
        // The container of a task can be attached too. Its gateway is that of its own overlays.
        let attached: Vec<_> =
            members.iter().flat_map(Member::addresses).map(|it| self.shared.bridges.name(it.0)).collect();
        if networks().any(|name| own.is_bridge(name) && !attached.contains(name)) {
            return Ok(());
        }
        let has_gateway = networks().any(|name| *name == own.gateway);
        match (joined.iter().any(|(_, is_internal)| !is_internal), has_gateway) {
            (false, true) => bridges::disconnect(engine, container, &own.gateway),
            (true, false) => {
                for name in networks().filter(|name| !own.is_bridge(name)) {
                    if inspect_network(engine, name)?.is_some_and(|network| network["Internal"] != true) {
                        return Ok(());
                    }
                }
                bridges::connect(engine, container, &[(own.gateway, None)], &self.shared.chosen_names())
            }
            _ => Ok(()),
        }
    }

    /// For each overlay of a container: the node's address on it, and whether it is internal. `None` until the managers
    /// have sent them.
    fn joined(&self, container: &str) -> Option<Vec<(Option<Ipv4Addr>, bool)>> {
        let members = self.shared.members_of(container);
        self.shared.with_overlays(|overlays| {
            let find = |(id, _)| overlays.iter().find(|overlay| overlay.id == id);
            let overlays = members.iter().flat_map(Member::addresses).map(find);
            overlays.map(|it| it.map(|it| (it.address_of(self.node), it.internal))).collect()
        })
    }

    /// The files of [`Self::create_file`] that an inspected or listed container mounts, each with its path there.
    fn files_of<'a>(&self, container: &'a Value) -> Vec<(&'a Path, &'a str)> {
        let mounts = container["Mounts"].as_array().into_iter().flatten();
        let files = mounts.filter_map(|it| Some((Path::new(it["Source"].as_str()?), it["Destination"].as_str()?)));
        files.filter(|(source, _)| source.parent() == Some(&self.resolvers)).collect()
    }
}

/// From the engine's `NAME:ADDRESS` to `ADDRESS NAME`.
fn extra_hosts(host_config: &Value) -> Vec<String> {
    let entries = host_config["ExtraHosts"].as_array().into_iter().flatten();
    let pairs = entries.filter_map(|entry| entry.as_str()?.split_once([':', '=']));
    pairs.map(|(name, address)| format!("{address} {name}")).collect()
}

fn inspect_network(engine: &Engine, reference: &str) -> Result<Option<Value>, EngineError> {
    if_found(engine.call("GET", &format!("/networks/{}", encode_path(reference)), None))
}

/// `router` knows the names of the overlays, and the engine's resolver all others. A container that has only the engine's
/// default network gets no such resolver when it starts.
fn resolver(router: Option<Ipv4Addr>, has_engine_resolver: bool, host_config: &Value, engine: &NameSettings) -> String {
    let words = |name: &str| serde_json::from_value::<Vec<String>>(host_config[name].clone()).unwrap_or_default();
    let dns = DnsConfig { nameservers: words("Dns"), search: words("DnsSearch"), options: words("DnsOptions") };
    let mut text = router.map(|router| format!("nameserver {router}\n")).unwrap_or_default();
    text += &name_files::resolver(ENGINE_RESOLVER, &dns, engine, ResolvConf::of_host());
    if !has_engine_resolver {
        let of_host = || ResolvConf::parse(&HOST_FILES.map(|it| fs::read_to_string(it).unwrap_or_default()).join("\n"));
        let chosen = Some(dns.nameservers).filter(|own| !own.is_empty()).or_else(|| engine.nameservers.clone());
        let servers = chosen.unwrap_or_else(|| of_host().nameservers).into_iter();
        let servers = servers.filter_map(|server| server.parse::<IpAddr>().ok()).filter(|it| !it.is_loopback());
        text.extend(servers.map(|server| format!("nameserver {server}\n")));
    }
    text
}

/// In place, because a mount keeps the inode. Synced, because the engine starts containers after a loss of power.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.sync_all()
}

const ENGINE_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The second has the servers behind the loopback address of systemd-resolved.
const HOST_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
/// A file is written before its container is created, which may copy a large directory into a volume.
const LONGEST_CREATE: Duration = Duration::from_secs(900);

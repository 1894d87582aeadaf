//! What tasks will need of the machine. Nothing here fails an installation: a node without containers still runs processes.

use std::fs;
use std::path::{Path, PathBuf};

use super::firewall;
use super::packages::Package;
use crate::setup::options::Flags;
use skep_base::sys::files::{Disk as _, RealDisk};
use skep_deploy::command::context::SYSTEM_DATA_DIR;
use skep_worker::executor::choice::ContainerKind;
use skep_worker::network::sandbox::passage;
use skep_worker::oci::trial;

#[derive(Debug, Default)]
pub struct Missing {
    pub packages: Vec<Package>,
    /// For what no package gives.
    pub warnings: Vec<String>,
    /// Whether the node will run containers. The kernel can be tried for their networks only once the packages are installed.
    pub needs_networks: bool,
}

/// `root` is the machine's `/`.
pub fn missing(flags: &Flags, root: &Path) -> Missing {
    let machine = Machine(root);
    let mut missing = Missing::default();
    if flags.get("executor") != Some("none") && machine.lacks_memory_controller() {
        missing.warnings.push(NO_MEMORY_CONTROLLER.to_owned());
    }
    match machine.container_kind(flags) {
        Some(ContainerKind::Engine) => {
            let remedy = machine.engine_remedy(flags);
            missing.warnings.extend(remedy.map(|remedy| format!("this node cannot run containers yet: {remedy}")));
        }
        Some(ContainerKind::Builtin) => {
            missing.packages.extend(machine.missing_runtime());
            missing.warnings.extend(machine.is_user_namespace().then(|| USER_NAMESPACE.to_owned()));
            let chains = if root == Path::new("/") { passage::closed_chains() } else { Vec::new() };
            for chain in chains {
                missing.warnings.push(format!("{chain} will cut containers off: {}", chain.remedy()));
            }
        }
        _ => return missing,
    }
    missing.packages.extend(machine.missing_network_tools());
    missing.needs_networks = true;
    // Only `--init` needs it, so it is not offered alone.
    let lacks_runtime = missing.packages.iter().any(|package| matches!(package, Package::Crun | Package::Runc));
    let lacks_init = lacks_runtime && !machine.has("catatonit");
    missing.packages.extend(lacks_init.then_some(Package::Catatonit));
    missing
}

/// Returns a warning if a new swarm gets the default profile on a small disk. `free_bytes` is the room for its data directory.
pub fn small_disk_warning(flags: &Flags, free_bytes: u64) -> Option<String> {
    if flags.has("profile") || flags.has("join") || free_bytes >= SMALL_DISK_BYTES {
        return None;
    }
    Some(format!(
        "only {} MiB are free for {SYSTEM_DATA_DIR}, and the profile `sdcard` suits such a disk better; a swarm keeps its \
         profile, so run `skep uninstall --purge` and `skep install --profile sdcard` before you deploy",
        free_bytes >> 20
    ))
}

/// Returns the free space of the disk that has the data directory, or will have it.
pub fn free_bytes() -> Option<u64> {
    Path::new(SYSTEM_DATA_DIR).ancestors().find_map(|dir| RealDisk.free_bytes(dir).ok())
}

/// Tries crun, if it is this machine's only runtime and the node will use it. Returns why the node needs runc too.
pub fn fault_of_crun(flags: &Flags) -> Option<String> {
    let machine = Machine(Path::new("/"));
    if machine.container_kind(flags) != Some(ContainerKind::Builtin) || !machine.has("crun") || machine.has("runc") {
        return None;
    }
    trial::try_crun(Path::new("/dev/shm")).err().map(|error| error.to_string())
}

/// Which of HAProxy and keepalived are wanted and not installed.
pub fn missing_for_https(wants_proxy: bool, wants_floating: bool, root: &Path) -> Vec<Package> {
    let programs = [(wants_proxy, "haproxy", Package::Haproxy), (wants_floating, "keepalived", Package::Keepalived)];
    let lacks = |(is_wanted, program, package)| (is_wanted && !Machine(root).has(program)).then_some(package);
    programs.into_iter().filter_map(lacks).collect()
}

/// What the node lacks for the tunnel between nodes. `has_module` says whether the kernel has WireGuard.
pub fn missing_for_encryption(flags: &Flags, has_module: impl FnOnce() -> bool, root: &Path) -> Vec<Package> {
    if flags.get("executor") == Some("none") || firewall::listens_on_loopback(flags) {
        return Vec::new();
    }
    let machine = Machine(root);
    let mut missing = machine.missing_network_tools();
    if !machine.has("wg") {
        missing.push(Package::WireguardTools);
    }
    if !machine.has("wireguard-go") && !has_module() {
        missing.push(Package::WireguardGo);
    }
    missing
}

struct Machine<'a>(&'a Path);

impl Machine<'_> {
    /// What the daemon will choose once nothing is missing.
    fn container_kind(&self, flags: &Flags) -> Option<ContainerKind> {
        let socket = flags.get("engine-socket");
        let data_dir = self.path(SYSTEM_DATA_DIR);
        let has_engine = || self.has_engine_socket() || self.has("dockerd") || self.path(SNAP).exists();
        match flags.get("containers").unwrap_or("auto").to_ascii_lowercase().as_str() {
            _ if flags.get("executor").is_some_and(|names| !names.contains("docker")) => None,
            "builtin" => Some(ContainerKind::Builtin),
            kind if kind == "none" || socket == Some("none") => None,
            "engine" => Some(ContainerKind::Engine),
            _ => ContainerKind::load(&data_dir).or_else(|| {
                let is_builtin =
                    socket.is_none() && !has_engine() && skep_node::defaults_to_builtin(&data_dir, self.has("podman"));
                Some(if is_builtin { ContainerKind::Builtin } else { ContainerKind::Engine })
            }),
        }
    }

    fn engine_remedy(&self, flags: &Flags) -> Option<&'static str> {
        match flags.get("engine-socket").map(|path| path.trim_start_matches("unix://")) {
            Some(path) => (!self.path(path).exists()).then_some("start the engine that --engine-socket names"),
            None if self.has_engine_socket() => None,
            None if self.has("dockerd") => Some("run `systemctl enable --now docker`"),
            None if self.has("podman") => {
                Some("run `systemctl enable --now podman.socket`, or give `--containers builtin`")
            }
            None if self.path(SNAP).exists() => Some("run `snap start docker`"),
            None => Some("install the package docker.io or podman, or give `--containers builtin`"),
        }
    }

    /// crun, unless the distribution's is too old or the machine has cgroups of version 1, which crun may refuse.
    fn missing_runtime(&self) -> Option<Package> {
        let release = self.read("/etc/os-release");
        let has_old_crun = OLD_CRUN.iter().any(|name| release.contains(&format!("_CODENAME={name}")));
        let fits_crun = !has_old_crun && self.path(CONTROLLERS).exists();
        match (self.has("crun"), self.has("runc")) {
            (false, false) => Some(if fits_crun { Package::Crun } else { Package::Runc }),
            (true, false) if has_old_crun => Some(Package::Runc),
            _ => None,
        }
    }

    /// Overlays and the tunnel need both.
    fn missing_network_tools(&self) -> Vec<Package> {
        let tools = [("ip", Package::Iproute), ("nft", Package::Nftables)].into_iter();
        tools.filter(|(program, _)| !self.has(program)).map(|(_, package)| package).collect()
    }

    fn lacks_memory_controller(&self) -> bool {
        match fs::read_to_string(self.path(CONTROLLERS)) {
            Ok(controllers) => !controllers.split_whitespace().any(|name| name == "memory"),
            Err(_) => self.read("/proc/cgroups").lines().any(|line| line.starts_with("memory") && line.ends_with('0')),
        }
    }

    /// The first namespace maps every id to itself.
    fn is_user_namespace(&self) -> bool {
        let map = self.read("/proc/self/uid_map");
        !map.is_empty() && !map.split_whitespace().eq(["0", "0", "4294967295"])
    }

    fn has_engine_socket(&self) -> bool {
        ["/run/docker.sock", "/run/podman/podman.sock"].iter().any(|socket| self.path(socket).exists())
    }

    fn has(&self, program: &str) -> bool {
        SERVICE_PATH.iter().any(|dir| self.path(dir).join(program).is_file())
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.join(path.trim_start_matches('/'))
    }
}

/// The log and the reserve of the default profile take up to a fifth of this, and images need room too.
const SMALL_DISK_BYTES: u64 = 1 << 30;
/// Where systemd has a service look for programs.
const SERVICE_PATH: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];
const SNAP: &str = "/snap/bin/docker";
/// It exists only with cgroups of version 2.
const CONTROLLERS: &str = "/sys/fs/cgroup/cgroup.controllers";
/// Debian 11 and Ubuntu 22.04 have crun 0.17, and Ubuntu 20.04 has none.
const OLD_CRUN: [&str; 3] = ["bullseye", "focal", "jammy"];
const NO_MEMORY_CONTROLLER: &str = "memory limits have no effect, because the kernel's memory controller is off: add \
    cgroup_enable=memory to the kernel's command line (/boot/firmware/cmdline.txt on a Raspberry Pi), and reboot";
const USER_NAMESPACE: &str = "this machine is a user namespace, such as an unprivileged LXC guest, where built-in containers \
    may not start: use a virtual machine, install Docker here, or give `--containers none`";

#[cfg(test)]
mod tests {
    use super::*;

    /// `files` are `PATH` or `PATH:CONTENTS`. Returns the packages, and then the warnings.
    fn check(flags: &str, files: &[&str]) -> String {
        let root = tempfile::tempdir().unwrap();
        for file in
            ["sys/fs/cgroup/cgroup.controllers:cpu memory", "proc/self/uid_map:  0  0 4294967295\n"].iter().chain(files)
        {
            let (path, contents) = file.split_once(':').unwrap_or((file, ""));
            fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            match contents.strip_prefix("->") {
                Some(target) => std::os::unix::fs::symlink(target, root.path().join(path)).unwrap(),
                None => fs::write(root.path().join(path), contents).unwrap(),
            }
        }
        let found = missing(&Flags::of_run(shlex::split(flags).unwrap()).unwrap(), root.path());
        format!("{:?}{}", found.packages, found.warnings.join("\n"))
    }

    #[test]
    fn an_engine_or_the_flags_decide_which_packages_are_missing() {
        assert_eq!(check("", &[]), "[Crun, Iproute, Nftables, Catatonit]");
        assert_eq!(check("", &["bin/runc", "bin/ip"]), "[Nftables]");
        assert_eq!(check("", &["run/docker.sock", "bin/ip"]), "[Nftables]");
        assert_eq!(check("--containers builtin", &["run/docker.sock", "bin/ip", "bin/nft"]), "[Crun, Catatonit]");
        assert_eq!(check("", &["etc/os-release:VERSION_CODENAME=jammy", "bin/ip", "bin/nft"]), "[Runc, Catatonit]");
        assert_eq!([check("--executor process", &[]), check("--containers none", &[])], ["[]", "[]"]);
    }

    #[test]
    fn wireguard_is_missing_only_on_a_node_that_may_share_traffic() {
        let root = tempfile::tempdir().unwrap();
        let check = |flags: &str, has_module: bool| {
            let flags = Flags::of_run(shlex::split(flags).unwrap()).unwrap();
            format!("{:?}", missing_for_encryption(&flags, || has_module, root.path()))
        };
        assert_eq!(check("", true), "[Iproute, Nftables, WireguardTools]");
        assert_eq!(check("--executor process", false), "[Iproute, Nftables, WireguardTools, WireguardGo]");
        assert_eq!([check("--executor none", false), check("--listen 127.0.0.1", false)], ["[]", "[]"]);
    }

    #[test]
    fn a_stopped_engine_matters_only_to_a_node_that_uses_it() {
        let files = ["bin/dockerd", "bin/crun", "bin/ip", "bin/nft", "var/lib/skep/container-executor:->builtin"];
        assert!(check("", &files[..4]).ends_with("run `systemctl enable --now docker`"));
        assert_eq!(check("", &files), "[]");
    }

    #[test]
    fn an_unused_podman_counts_only_on_request_or_on_a_node_of_an_earlier_release() {
        let with_podman =
            |flags: &str, files: &[&str]| check(flags, &[&["bin/podman", "bin/ip", "bin/nft"], files].concat());
        assert_eq!(with_podman("", &[]), "[Crun, Catatonit]");
        assert_eq!(with_podman("", &["var/lib/skep/node.json", "var/lib/skep/defaults:0.6.0"]), "[Crun, Catatonit]");
        assert_eq!(with_podman("", &["run/podman/podman.sock"]), "[]");
        assert!(with_podman("--containers engine", &[]).contains("podman.socket"));
        assert!(with_podman("", &["var/lib/skep/node.json", "var/lib/skep/defaults:0.3.0"]).contains("podman.socket"));
    }

    #[test]
    fn a_kernel_that_limits_containers_is_named() {
        assert!(check("", &["sys/fs/cgroup/cgroup.controllers:cpu pids"]).contains("cgroup_enable=memory"));
        assert!(check("", &["proc/self/uid_map:0 100000 65536"]).contains("user namespace"));
    }

    #[test]
    fn a_small_disk_is_a_reason_for_sdcard_only_where_the_profile_is_open() {
        let warning = |flags: &str, free_mib: u64| {
            small_disk_warning(&Flags::of_run(shlex::split(flags).unwrap()).unwrap(), free_mib << 20)
        };
        assert!(
            warning("", 64).unwrap().starts_with("only 64 MiB are free for /var/lib/skep, and the profile `sdcard`")
        );
        assert_eq!([warning("", 2000), warning("--profile wan", 64), warning("--join m", 64)], [None, None, None]);
    }
}

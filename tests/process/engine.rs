//! Runs a test's nodes in a [`Host`] of the system tests, with dockerd or Podman.
//!
//! These hosts share the test's pids, so that a test can signal a daemon or a task, and read its files in `/proc`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::process::geteuid;

pub use super::host::Host;
use super::host::{BUSYBOX_FILES, Kind, quote};
use super::needs;
use super::swarm::Manager;

/// Made from the machine's static busybox. Its registry is the host's own loopback, so a pull fails at once.
pub const IMAGE: &str = "127.0.0.1:5000/box";

/// Whether this machine can run a [`Host`].
pub fn is_possible() -> bool {
    let programs = ["dockerd", "docker", "busybox", "catatonit", "ip", "iptables", "nsenter", "unshare"];
    needs::condition(geteuid().is_root(), "root") && programs.into_iter().all(needs::tool)
}

impl Host {
    /// A host with only its loopback interface.
    #[track_caller]
    pub fn without_engine() -> Self {
        Self::start("host", Ipv4Addr::LOCALHOST, Kind::SharedPids)
    }

    /// A host whose dockerd runs and has [`IMAGE`].
    #[track_caller]
    pub fn with_docker() -> Self {
        let host = Self::without_engine();
        host.start_engine();
        host.import(IMAGE, &[]);
        host
    }

    /// A host whose engine is Podman, and has [`IMAGE`].
    #[track_caller]
    pub fn with_podman() -> Self {
        let mut host = Self::without_engine();
        // Podman keeps a cache there. Its default ulimits may be above the machine's.
        host.sh("mount -t tmpfs tmpfs /var/lib; mkdir engine").ok();
        let config =
            "[containers]\ndefault_ulimits = [\"nproc=4096:4096\", \"nofile=1024:1024\"]\nlog_driver = \"k8s-file\"\n";
        host.write("containers.conf", config);
        // Its containers are not in the host's cgroup.
        host.shutdown_script = Some(format!("{PODMAN} rm --all --force --time 0"));
        host.spawn("engine", &format!("{PODMAN} system service -t 0 $DOCKER_HOST"));
        host.until("docker version");
        host.podman(&format!("import -q {} {IMAGE}", host.archive().display()));
        host
    }

    /// Runs a command line of Podman, which must succeed. Returns its output.
    #[track_caller]
    pub fn podman(&self, line: &str) -> String {
        self.sh(&format!("{PODMAN} {line}")).ok()
    }

    /// Makes an image of busybox. `changes` are lines of a Dockerfile.
    #[track_caller]
    pub fn import(&self, name: &str, changes: &[&str]) {
        let flags: Vec<_> = changes.iter().map(|change| format!("--change {}", quote(change))).collect();
        self.docker(&format!("import {} {} {name}", flags.join(" "), self.archive().display())).ok();
    }

    /// Returns a tar file of an image of busybox. The same files are in the directory `image`.
    #[track_caller]
    pub fn archive(&self) -> PathBuf {
        let archive = self.path().join("image.tar");
        if !archive.exists() {
            self.sh(&format!("mkdir image; cd image; {BUSYBOX_FILES}; tar -cf ../image.tar .")).ok();
        }
        archive
    }

    /// Makes a node run in this host, with this engine.
    pub fn configure(&self, node: &mut Manager) {
        node.wrapper = self.wrapper();
        node.environment.push(("SKEP_ENGINE_SOCKET".to_owned(), self.engine_socket().display().to_string()));
    }

    /// Returns a command that runs in the host as the test's own child, without a shell.
    pub fn program(&self, program: &str) -> Command {
        let wrapper = self.wrapper();
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(program).stdin(Stdio::null());
        for name in ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
            command.env_remove(name).env_remove(name.to_lowercase());
        }
        command
    }

    /// The words that run a command in the host.
    pub fn wrapper(&self) -> Vec<String> {
        ["nsenter", "--target", &self.pid().to_string(), "--net", "--mount", "--uts", "--ipc"]
            .map(str::to_owned)
            .to_vec()
    }
}

/// It uses runc, because crun refuses a machine with both versions of cgroups.
const PODMAN: &str = "env CONTAINERS_CONF=$PWD/containers.conf podman --runtime runc --root $PWD/engine \
    --runroot /run/podman-state --tmpdir /run/podman-tmp --network-config-dir $PWD/networks \
    --cgroup-manager cgroupfs --events-backend file";

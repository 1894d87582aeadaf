//! The files of a container in its task's directory.
//!
//! ```text
//! container.json           the `Plan`
//! config.json, probe.json  for the runtime: the container, and its health check
//! hosts, resolv.conf, stdin, docker/containers/ID/hostname
//! writable/                the upper layer; deleted when the task ends
//! volumes/N                anonymous volumes; deleted with the task
//! rootfs, mounts/N         mount points, empty on the host
//! pid, relay               the first process, and the one that reads its terminal
//! attach.sock              where the client of a one-off task offers its streams
//! filter-key               names the seccomp filter that crun compiles, if none was kept
//! waiting                  what the launcher waits for
//! runtime.log, error       why the runtime or the launcher has failed
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::executor::container::{Binding, Description};
use crate::executor::health::HealthCheck;
use crate::linux::invocation::HELPER_ARGUMENT;
use skep_base::image::digest::Digest;
use skep_base::types::ObjectId;
use skep_base::types::object::NetworkAttachment;

/// All that a container is built from. It is stored, so a new field needs a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub task: ObjectId,
    /// Has the form of Docker's ids.
    pub container_id: String,
    pub name: String,
    pub created_ms: u64,
    /// With the defaults of the image.
    pub description: Description,
    pub health_check: Option<HealthCheck>,
    pub image_id: Digest,
    /// Those of the image, such as `80/tcp`. Tools read them, and nothing is published by them.
    pub exposed_ports: Vec<String>,
    /// Chain ids, lowest first.
    pub layers: Vec<Digest>,
    pub runtime: PathBuf,
    /// The directory of its secrets and configs, each named by its index.
    pub files: Option<PathBuf>,
    /// What a mount of the Docker socket gets.
    pub api_socket: Option<PathBuf>,
    /// The directory of its socket for maps, which the shim chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maps_dir: Option<PathBuf>,
    pub network: NetworkPlan,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkPlan {
    /// `None` on the host's network. An empty path asks for a new namespace, which has only a loopback.
    pub namespace: Option<PathBuf>,
    /// Its address on the link to the host.
    pub address: Option<std::net::Ipv4Addr>,
    /// Each with the name of its network.
    pub overlays: Vec<(String, NetworkAttachment)>,
    pub ports: Vec<Binding>,
    /// The text of `/etc/hosts`.
    pub hosts: String,
    pub resolv_conf: String,
}

/// The directory of a task that is a container.
#[derive(Clone, Copy, Debug)]
pub struct Bundle<'a>(pub &'a Path);

impl Bundle<'_> {
    pub fn exists(self) -> bool {
        self.0.join(PLAN).exists()
    }

    pub fn save_plan(self, plan: &Plan) -> io::Result<()> {
        fs::write(self.0.join(PLAN), serde_json::to_vec(plan)?)
    }

    pub fn plan(self) -> io::Result<Plan> {
        Ok(serde_json::from_slice(&fs::read(self.0.join(PLAN))?)?)
    }

    /// The number in the file [`PID`] or [`RELAY`].
    pub fn pid(self, file: &str) -> Option<i32> {
        fs::read_to_string(self.0.join(file)).ok()?.trim().parse().ok().filter(|pid| *pid > 0)
    }

    /// What the launcher waits for, as the message of a status.
    pub fn waiting(self) -> Option<String> {
        fs::read_to_string(self.0.join(WAITING)).ok().filter(|text| !text.is_empty())
    }

    /// Why the container was not started.
    pub fn error(self) -> Option<String> {
        let read = |name| fs::read_to_string(self.0.join(name)).ok().filter(|text| !text.is_empty());
        read(ERROR).or_else(|| runtime_error(&read(RUNTIME_LOG)?))
    }
}

/// The command line of a helper process.
pub fn helper_command(arguments: &[&str]) -> Vec<String> {
    [OWN_BINARY, HELPER_ARGUMENT].iter().chain(arguments).map(|word| (*word).to_owned()).collect()
}

/// The last error in the log of a runtime.
pub fn runtime_error(log: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Line {
        level: String,
        msg: String,
    }
    let mut lines = log.lines().rev().filter_map(|line| serde_json::from_slice::<Line>(line.as_bytes()).ok());
    let message = lines.find(|line| line.level == "error")?.msg;
    Some(RUNC_PREFIXES.iter().fold(message.as_str(), |rest, prefix| rest.trim_start_matches(prefix)).to_owned())
}

const PLAN: &str = "container.json";
pub const CONFIG: &str = "config.json";
pub const PROBE: &str = "probe.json";
pub const WRITABLE: &str = "writable";
pub const ANONYMOUS_VOLUMES: &str = "volumes";
pub const ROOTFS: &str = "rootfs";
pub const PID: &str = "pid";
pub const RELAY: &str = "relay";
pub const RUNTIME_LOG: &str = "runtime.log";
pub const WAITING: &str = "waiting";
pub const ERROR: &str = "error";
/// They say nothing about the cause.
const RUNC_PREFIXES: [&str; 4] =
    ["runc run failed: ", "exec failed: ", "unable to start container process: ", "error during container init: "];

/// The runtime's state of all containers, from a task's directory.
pub const RUNTIME_STATE: &str = "../../runtime";
/// The node's data directory, from a task's directory.
pub const DATA_DIR: &str = "../../..";
/// Where a container has the directory of its socket for maps.
pub const MAPS_DIR: &str = "/run/skep-maps";
/// In the data directory.
pub const IMAGES_DIR: &str = "images";
pub const VOLUMES_DIR: &str = "volumes";
/// The shim's own binary, also after an upgrade has replaced its file.
pub const OWN_BINARY: &str = "/proc/self/exe";

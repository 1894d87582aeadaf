//! The runtime's `config.json` (OCI Runtime Specification 1.0.2), with the isolation of Docker's default.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::seccomp::Profile;
use crate::linux::cgroup::MemoryLimits;
use crate::linux::user;
use skep_base::types::workload::devices::HostAccess;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    pub oci_version: &'static str,
    pub root: Root,
    pub hostname: String,
    pub process: Process,
    pub mounts: Vec<Mount>,
    pub linux: Linux,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

#[derive(Debug, Serialize)]
pub struct Root {
    pub path: &'static str,
    pub readonly: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Process {
    pub terminal: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console_size: Option<ConsoleSize>,
    pub user: User,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub cwd: PathBuf,
    pub capabilities: Capabilities,
    pub rlimits: Vec<Rlimit>,
    pub no_new_privileges: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oom_score_adj: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub apparmor_profile: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ConsoleSize {
    pub height: u16,
    pub width: u16,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
}

/// None is inheritable or ambient, so a user other than root loses them when its program starts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Capabilities {
    pub bounding: BTreeSet<String>,
    pub permitted: BTreeSet<String>,
    pub effective: BTreeSet<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rlimit {
    #[serde(rename = "type")]
    pub kind: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Debug, Serialize)]
pub struct Mount {
    pub destination: PathBuf,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub source: PathBuf,
    pub options: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Linux {
    pub sysctl: BTreeMap<String, String>,
    pub rootfs_propagation: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seccomp: Option<Profile>,
    namespaces: Vec<Namespace>,
    cgroups_path: PathBuf,
    resources: Resources,
    masked_paths: Vec<String>,
    readonly_paths: Vec<&'static str>,
    devices: Vec<Device>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    pub path: PathBuf,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub major: u32,
    pub minor: u32,
    pub file_mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// For its rule.
    #[serde(skip)]
    pub access: String,
}

#[derive(Debug, Serialize)]
struct Namespace {
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<PathBuf>,
}

/// The shim writes the limits itself, so that it can say which the kernel lacks.
#[derive(Debug, Serialize)]
struct Resources {
    devices: Vec<DeviceRule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<Memory>,
}

/// The limits in bytes. `swap` counts memory and swap together.
#[derive(Debug, Serialize)]
struct Memory {
    limit: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    swap: Option<u64>,
}

/// What is left out matches every device.
#[derive(Debug, Default, Serialize)]
struct DeviceRule {
    allow: bool,
    access: String,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    major: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    minor: Option<u32>,
}

impl Mount {
    /// `options` are separated by commas.
    pub fn new(kind: &'static str, destination: impl Into<PathBuf>, options: &str) -> Self {
        Self {
            destination: destination.into(),
            kind,
            source: kind.into(),
            options: options.split(',').map(str::to_owned).collect(),
        }
    }

    pub fn bind(source: impl Into<PathBuf>, destination: impl Into<PathBuf>, read_only: bool) -> Self {
        Self {
            source: source.into(),
            ..Self::new("bind", destination, if read_only { "rbind,rprivate,ro" } else { "rbind,rprivate" })
        }
    }

    /// The file systems of the kernel that every container has.
    pub fn standard(access: &HostAccess) -> Vec<Self> {
        let of_sys = if access.is_privileged { "nosuid,noexec,nodev,rw" } else { "nosuid,noexec,nodev,ro" };
        let shm_bytes = access.shm_bytes.unwrap_or(64 << 20);
        vec![
            Self::new("proc", "/proc", "nosuid,noexec,nodev"),
            Self::new("tmpfs", "/dev", "nosuid,strictatime,mode=755,size=65536k"),
            Self::new("devpts", "/dev/pts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
            Self::new("sysfs", "/sys", of_sys),
            Self::new("cgroup", "/sys/fs/cgroup", of_sys),
            Self::new("mqueue", "/dev/mqueue", "nosuid,noexec,nodev"),
            Self::new("tmpfs", "/dev/shm", &format!("nosuid,noexec,nodev,mode=1777,size={shm_bytes}")),
        ]
    }
}

impl Linux {
    /// Without a `network` namespace the container is on the host's network. With one, every user may ping, and may listen on
    /// low ports.
    pub fn new(cgroup: &Path, network: Option<&Path>) -> Self {
        let has_cgroup_v2 = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let own = ["mount", "pid", "ipc", "uts"].into_iter().chain(has_cgroup_v2.then_some("cgroup"));
        let joined =
            network.map(|path| Namespace { kind: "network", path: (path != Path::new("")).then(|| path.to_owned()) });
        let throttles = (0..).map(|cpu| format!("/sys/devices/system/cpu/cpu{cpu}/thermal_throttle"));
        let mut sysctl = Vec::new();
        if network.is_some() {
            // In a user namespace, as of an LXC guest, the kernel refuses groups that are not mapped.
            if !user::is_in_user_namespace() {
                sysctl.push(("net.ipv4.ping_group_range", "0 2147483647"));
            }
            sysctl.push(("net.ipv4.ip_unprivileged_port_start", "0"));
        }
        Self {
            sysctl: sysctl.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            rootfs_propagation: "rprivate",
            seccomp: None,
            namespaces: own.map(|kind| Namespace { kind, path: None }).chain(joined).collect(),
            cgroups_path: cgroup.to_owned(),
            // The runtime adds null, zero, random and terminals. A container may create device files, so this rule alone
            // keeps it off the disks.
            resources: Resources {
                devices: vec![DeviceRule { access: "rwm".to_owned(), ..DeviceRule::default() }],
                memory: None,
            },
            masked_paths: MASKED
                .map(str::to_owned)
                .into_iter()
                .chain(throttles.take_while(|it| Path::new(it).exists()))
                .collect(),
            readonly_paths: vec!["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"],
            devices: Vec::new(),
        }
    }

    /// Has the runtime write these limits again. crun removes them when it enters a cgroup of version 1
    /// (`initialize_memory_subsystem` in its `cgroup-setup.c`).
    pub fn keep_memory_limits(&mut self, limits: MemoryLimits) {
        self.resources.memory = Some(Memory { limit: limits.memory_bytes, swap: limits.with_swap_bytes });
    }

    /// In place of one with the same path.
    pub fn add_device(&mut self, device: Device) {
        let kind = Some(device.kind);
        let major = Some(device.major);
        let minor = Some(device.minor);
        self.resources.devices.push(DeviceRule { allow: true, access: device.access.clone(), kind, major, minor });
        self.devices.retain(|other| other.path != device.path);
        self.devices.push(device);
    }

    /// Allows every device, and masks nothing.
    pub fn make_privileged(&mut self) {
        self.resources.devices = vec![DeviceRule { allow: true, access: "rwm".to_owned(), ..DeviceRule::default() }];
        (self.masked_paths, self.readonly_paths) = Default::default();
    }
}

pub const VERSION: &str = "1.0.2";
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

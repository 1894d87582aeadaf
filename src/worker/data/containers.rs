//! Lists the containers of an engine. It asks the engine's API, or reads Docker's directory while Docker does not run.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::docker::Engine;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::survey::WritingContainer;

#[derive(Clone, Debug, Default)]
pub struct Container {
    pub id: String,
    pub name: String,
    /// Whether the container has processes, or is restarting.
    pub is_running: bool,
    pub labels: BTreeMap<String, String>,
    pub mounts: Vec<ContainerMount>,
}

/// A volume or a bind mount of a container.
#[derive(Clone, Debug, Default)]
pub struct ContainerMount {
    /// The name of the volume, or `None` for a bind mount.
    pub volume: Option<String>,
    /// The path on the node.
    pub source: PathBuf,
    pub target: String,
    pub is_writable: bool,
}

impl Container {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    pub fn as_writer(&self) -> WritingContainer {
        WritingContainer { container: self.name.clone(), project: self.label(PROJECT_LABEL).map(str::to_owned) }
    }
}

/// Returns all containers of a running engine, including the stopped ones.
pub fn of_engine(engine: &Engine) -> io::Result<Vec<Container>> {
    let listed = engine.call("GET", "/containers/json?all=1", None);
    let listed = listed.context(format!("cannot list the containers of {}", engine.name))?;
    Ok(listed.as_array().into_iter().flatten().map(parse_listed).collect())
}

/// Parses one item of the engine's list of containers.
fn parse_listed(listed: &Value) -> Container {
    let id = text(&listed["Id"]);
    // A name with a second slash is the name of a link from another container.
    let mut names = listed["Names"].as_array().into_iter().flatten().map(name);
    let own_name = names.find(|name| !name.contains('/'));
    Container {
        name: own_name.unwrap_or_else(|| id.clone()),
        is_running: matches!(listed["State"].as_str(), Some("running" | "paused" | "restarting" | "stopping")),
        labels: labels(&listed["Labels"]),
        mounts: listed["Mounts"].as_array().into_iter().flatten().filter_map(parse_mount).collect(),
        id,
    }
}

/// Reads the containers from the data directory of a stopped Docker daemon. With Docker's option `live-restore`, the
/// containers may still be running.
pub fn of_directory(root: &Path) -> Vec<Container> {
    let entries = fs::read_dir(root.join("containers")).into_iter().flatten().flatten();
    entries.filter_map(|entry| read_saved(&entry.path())).collect()
}

/// Reads the file in which Docker saves a container (`configFileName` in moby's package `container`).
fn read_saved(dir: &Path) -> Option<Container> {
    let json = fs::read(dir.join("config.v2.json")).ok()?;
    let saved: Value = serde_json::from_slice(&json).ok()?;
    let id = text(&saved["ID"]);
    // The saved state may be stale. The container runs only if its process is still in the container's cgroup.
    let pid = saved["State"]["Pid"].as_u64().unwrap_or(0);
    let is_running = fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|cgroups| cgroups.contains(&id));
    let mount_points = saved["MountPoints"].as_object().into_iter().flat_map(|by_target| by_target.values());
    Some(Container {
        id,
        name: name(&saved["Name"]),
        is_running,
        labels: labels(&saved["Config"]["Labels"]),
        mounts: mount_points.filter_map(parse_mount).collect(),
    })
}

/// Converts a JSON object of strings to a map. Any other value gives an empty map.
pub fn labels(value: &Value) -> BTreeMap<String, String> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.clone(), text(value))).collect()
}

/// Returns a JSON string, or an empty string for any other value.
pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Returns a container's name without the leading slash that the engine adds.
fn name(value: &Value) -> String {
    text(value).trim_start_matches('/').to_owned()
}

/// Parses a volume or a bind mount. Returns `None` for other types of mount.
fn parse_mount(mount: &Value) -> Option<ContainerMount> {
    let volume = match mount["Type"].as_str()? {
        "volume" => Some(text(&mount["Name"])),
        "bind" => None,
        _ => return None,
    };
    Some(ContainerMount {
        volume,
        source: text(&mount["Source"]).into(),
        target: text(&mount["Destination"]),
        is_writable: mount["RW"] != false,
    })
}

pub const PROJECT_LABEL: &str = "com.docker.compose.project";

//! Creates the named volumes of a task, and checks those that exist.
//!
//! An engine ignores the options in a mount if the volume exists, and Podman always does. Nothing here deletes a volume.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::engine::{Engine, EngineError, if_found, text};
use super::start::Obstacle;
use super::table::Shared;
use super::task::Step;
use crate::executor::NodeInfo;
use crate::executor::container::DATA_DIR_LABEL;
use crate::executor::stores::{check_other_store, remember_root};
use crate::executor::volumes::{difference, is_own_label};
use crate::oci::job::Job;
use crate::oci::volumes::Volumes;
use crate::oci::{emptied, path_markers};
use skep_base::http::{Query, encode_path};
use skep_base::types::object::{ContainerSpec, Driver, MountKind, Task, VolumeOptions};
use skep_base::types::workload::volumes::{check_not_vanished, existing_names, given, is_pinned};

/// Returns warnings. A new volume gets the label by which `skep uninstall --purge` tells it from those of others.
pub fn prepare(engine: &Engine, task: &Task, spec: &ContainerSpec, node: &NodeInfo) -> Result<Vec<String>, Obstacle> {
    let is_own = |name: &str| Volumes::of(&node.data_dir).is_whole(name).unwrap_or(false);
    let is_only_own = |name: &str| Ok::<_, Obstacle>(is_own(name) && find(engine, name)?.is_none());
    check_other_store(task, &node.hostname, is_only_own)?;
    check_not_vanished(task, |name| Ok::<_, Obstacle>(find(engine, name)?.is_some()))?;
    let mut warnings = Vec::new();
    for mount in spec.mounts.iter().filter(|mount| !mount.source.is_empty()) {
        let MountKind::Volume(volume) = &mount.kind else { continue };
        let driver = volume.driver.clone().unwrap_or_default();
        let mut labels = volume.labels.clone();
        // The volume of a plugin may be shared with other nodes, and removing it may delete their data.
        if matches!(driver.name.as_str(), "" | "local") {
            labels.insert(DATA_DIR_LABEL.to_owned(), node.data_dir.to_string_lossy().into_owned());
        }
        let found = find_or_create(engine, &mount.source, &driver, &labels)?;
        remember_root(&node.data_dir, Path::new(&text(&found["Mountpoint"])));
        warnings.extend(compare(engine, &mount.source, volume, &found)?);
    }
    Ok(warnings)
}

/// Fails if a pinned volume has lost its files while no task was using it. Returns the directories of the task's pinned
/// volumes and of its bind mounts, for [`note_files`].
pub fn check_not_emptied(step: &Step<'_>, task: &Task, spec: &ContainerSpec) -> Result<Vec<PathBuf>, Obstacle> {
    let mut dirs = path_markers::written_paths(&spec.mounts);
    for mount in spec.local_volumes() {
        let name = mount.source.as_str();
        let was_used = existing_names(task).any(|existing| existing == name);
        if !was_used && !given::is_given(mount) && !is_pinned(&task.service_annotations.labels) {
            continue;
        }
        let Some(volume) = find(&step.engine, name)? else { continue };
        // The directory of a volume with options has its files only while a container runs.
        let has_options = volume["Options"].as_object().is_some_and(|options| !options.is_empty());
        let dir = PathBuf::from(text(&volume["Mountpoint"]));
        if has_options || !dir.is_absolute() {
            continue;
        }
        if was_used {
            emptied::check(name, || step.shared.shim.is_emptied(&dir), || is_in_use(step, name, &dir))?;
        }
        dirs.push(dir);
    }
    Ok(dirs)
}

/// Notes which of these directories of volumes have files, after their task has ended.
pub fn note_files(shared: &Shared, dirs: Vec<PathBuf>) {
    if let Err(why) = shared.shim.run_job::<()>(&Job::NoteFiles(dirs)) {
        debug!("cannot note whether a task has left files in its volumes: {why}");
    }
}

/// Whether a running container mounts a volume, or a task has ended whose files are not noted yet.
fn is_in_use(step: &Step<'_>, name: &str, dir: &Path) -> bool {
    let filters = json!({ "volume": [name] }).to_string();
    let target = format!("/containers/json?{}", Query::default().with("filters", filters.as_str()));
    let is_mounted = step.engine.call("GET", &target, None).is_ok_and(|running| running.get(0).is_some());
    is_mounted || step.shared.records.peek_all().iter().any(|record| record.volume_dirs.iter().any(|own| own == dir))
}

fn find(engine: &Engine, name: &str) -> Result<Option<Value>, EngineError> {
    if_found(engine.call("GET", &format!("/volumes/{}", encode_path(name)), None))
}

fn find_or_create(
    engine: &Engine,
    name: &str,
    driver: &Driver,
    labels: &BTreeMap<String, String>,
) -> Result<Value, Obstacle> {
    if let Some(found) = find(engine, name)? {
        return Ok(found);
    }
    let body = json!({ "Name": name, "Driver": driver.name, "DriverOpts": driver.options, "Labels": labels });
    match engine.call("POST", "/volumes/create", Some(&body)) {
        // Another task may have been faster.
        Err(EngineError::Refused { message, .. }) => {
            find(engine, name)?.ok_or_else(|| Obstacle::Reject(format!("cannot create volume {name}: {message}")))
        }
        created => Ok(created?),
    }
}

/// An error if the task would get other data than its spec names. Else a warning, if a setting has no effect.
fn compare(engine: &Engine, name: &str, wanted: &VolumeOptions, found: &Value) -> io::Result<Option<String>> {
    let refuse = |has: String, wants: String| {
        let command = if engine.is_podman { "podman" } else { "docker" };
        bail!(
            "volume {name} exists on the node with {has}, and the service asks for {wants}; give the volume a new name, or \
             remove its containers and then the volume with `{command} volume rm {name}`, which deletes data stored in it"
        )
    };
    let driver = wanted.driver.clone().unwrap_or_default();
    let found_driver = text(&found["Driver"]);
    let is_same_driver = driver.name.trim_end_matches(":latest") == found_driver.trim_end_matches(":latest");
    if !driver.name.is_empty() && !is_same_driver {
        return refuse(format!("the driver {found_driver}"), format!("the driver {}", driver.name));
    }
    let mut options: BTreeMap<String, String> = serde_json::from_value(found["Options"].clone()).unwrap_or_default();
    options.retain(|key, _| {
        driver.options.contains_key(key) || !(engine.is_podman && PODMAN_KEYS.contains(&key.as_str()))
    });
    if !driver.options.is_empty() && driver.options != options {
        // The engine knows the options of a plugin's volume only if it was created on this node.
        if options.is_empty() && found_driver != "local" {
            return Ok(Some(format!("volume {name} exists, and the engine does not show its options")));
        }
        let (has, wants) = difference(&options, &driver.options);
        return refuse(has, wants);
    }
    let is_missing = |(key, value): (&String, &String)| !is_own_label(key) && found["Labels"][key] != *value;
    Ok(wanted.labels.iter().any(is_missing).then(|| format!("volume {name} exists, and keeps its old labels")))
}

/// Podman derives these options from `o`.
const PODMAN_KEYS: [&str; 5] = ["UID", "GID", "SIZE", "INODES", "NOQUOTA"];

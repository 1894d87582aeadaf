//! Creates the named volumes of a task, and checks those that exist.
//!
//! An engine ignores the options in a mount if the volume exists, and Podman always does. Nothing here deletes a volume.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use super::engine::{Engine, EngineError, if_found, text};
use super::start::Obstacle;
use crate::executor::NodeInfo;
use crate::executor::container::DATA_DIR_LABEL;
use crate::executor::stores::{check_other_store, remember_root};
use crate::executor::volumes::{STACK_LABEL, difference};
use crate::oci::volumes::Volumes;
use skep_base::http::encode_path;
use skep_base::types::object::{ContainerSpec, Driver, MountKind, Task, VolumeOptions};
use skep_base::types::workload::volumes::check_not_vanished;

/// Returns warnings. A new volume gets the label by which `skep uninstall --purge` tells it from those of others.
pub fn prepare(engine: &Engine, task: &Task, spec: &ContainerSpec, node: &NodeInfo) -> Result<Vec<String>, Obstacle> {
    let is_own = |name: &str| Volumes::of(&node.data_dir).is_whole(name) == Ok(true);
    let is_only_own = |name: &str| Ok::<_, Obstacle>(is_own(name) && find(engine, name)?.is_none());
    let mut warnings = check_other_store(task, &node.hostname, is_only_own)?;
    check_not_vanished(task, |name| Ok::<_, Obstacle>(find(engine, name)?.is_some()))?;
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
        warnings.extend(compare(engine, &mount.source, volume, &found).map_err(Obstacle::Reject)?);
    }
    Ok(warnings)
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
fn compare(engine: &Engine, name: &str, wanted: &VolumeOptions, found: &Value) -> Result<Option<String>, String> {
    let refuse = |has: String, wants: String| {
        let command = if engine.is_podman { "podman" } else { "docker" };
        Err(format!(
            "volume {name} exists on the node with {has}, and the service asks for {wants}; give the volume a new name, or \
             remove its containers and then the volume with `{command} volume rm {name}`, which deletes data stored in it"
        ))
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
    let is_missing = |(key, value): (&String, &String)| key != STACK_LABEL && found["Labels"][key] != *value;
    Ok(wanted.labels.iter().any(is_missing).then(|| format!("volume {name} exists, and keeps its old labels")))
}

/// Podman derives these options from `o`.
const PODMAN_KEYS: [&str; 5] = ["UID", "GID", "SIZE", "INODES", "NOQUOTA"];

//! `docker run --volumes-from` a container on an overlay.
//!
//! The engine would also pass on the `/etc/hosts` and `/etc/resolv.conf` that skep has mounted there. Such a source is
//! therefore replaced by its other mounts.

use std::path::Path;

use serde_json::{Value, json};

use super::super::engine::Engine;
use super::standalone::{field, has_mount, object};
use crate::docker_model::error::Result;
use skep_base::http::encode_path;

/// Rewrites the request to create a container. `files` is the directory of skep's files. Returns whether it was changed.
pub fn expand(engine: &Engine, files: &Path, body: &mut Value) -> Result<bool> {
    let Some(config) = field(body, &["HostConfig"]) else { return Ok(false) };
    let Some(Value::Array(sources)) = field(config, &["VolumesFrom"]).cloned() else { return Ok(false) };
    let is_own = |mount: &Value| mount["Source"].as_str().is_some_and(|source| Path::new(source).starts_with(files));
    let mut inherited = Vec::new();
    // A later source overrides an earlier one.
    for source in sources.iter().rev().filter_map(Value::as_str) {
        let (name, mode) = source.split_once(':').unwrap_or((source, "rw"));
        let found = engine.send("GET", &format!("/containers/{}/json", encode_path(name)), None)?.json();
        // The engine says what is wrong.
        let Some(found) = found else { return Ok(false) };
        let is_read_only = mode.split(',').any(|word| word == "ro");
        inherited.extend(found["Mounts"].as_array().into_iter().flatten().map(|it| as_requested(it, is_read_only)));
    }
    if !inherited.iter().any(is_own) {
        return Ok(false);
    }
    *object(config, "VolumesFrom") = Value::Null;
    for mount in inherited.into_iter().filter(|mount| !is_own(mount)) {
        if !has_mount(config, mount["Target"].as_str().unwrap_or_default()) {
            let mounts = object(config, "Mounts");
            *mounts = mounts.as_array().into_iter().flatten().cloned().chain([mount]).collect();
        }
    }
    Ok(true)
}

/// A mount of an inspected container as an entry of `HostConfig.Mounts`.
fn as_requested(shown: &Value, is_read_only: bool) -> Value {
    let is_read_only = is_read_only || shown["RW"] == false;
    let mut mount = json!({ "Type": shown["Type"], "Target": shown["Destination"], "ReadOnly": is_read_only });
    if shown["Type"] == "volume" {
        (mount["Source"], mount["VolumeOptions"]) = (shown["Name"].clone(), json!({ "NoCopy": true }));
    } else if shown["Type"] == "bind" {
        mount["Source"] = shown["Source"].clone();
        mount["BindOptions"] = json!({ "Propagation": shown["Propagation"] });
    }
    mount
}

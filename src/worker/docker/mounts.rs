//! The mounts of a container: those of its spec, its secrets and its configs. Does no I/O.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};

use super::engine::Engine;
use super::spec::{Setting, drop_empty};
use crate::executor::Launch;
use crate::shim;
use crate::types::object::{ContainerSpec, Mount, MountKind, TmpfsOptions};

/// Whether a mount asks for the engine's socket, and so gets the node's Docker API.
pub fn is_docker_socket(mount: &Mount) -> bool {
    let is_socket = |path: &&str| Path::new(&mount.source) == Path::new(path);
    matches!(mount.kind, MountKind::Bind(_)) && ["/var/run/docker.sock", "/run/docker.sock"].iter().any(is_socket)
}

/// An engine ignores the options that it does not know.
pub fn check(mount: &Mount, engine: &Engine) -> Result<(), String> {
    let target = &mount.target;
    let (option, api_minor) = match &mount.kind {
        MountKind::Npipe => return Err(format!("mount {target}: a named pipe needs a Windows node")),
        MountKind::Cluster => return Err(format!("mount {target}: cluster volumes are not supported")),
        MountKind::Volume(volume) if !volume.subpath.is_empty() => ("volume-subpath", 45),
        MountKind::Bind(bind) if bind.read_only_force_recursive => ("bind-recursive=readonly", 44),
        MountKind::Bind(bind) if bind.create_mountpoint && !is_docker_socket(mount) => ("bind-create-src", 42),
        MountKind::Bind(_) | MountKind::Volume(_) | MountKind::Tmpfs(_) => return Ok(()),
    };
    if engine.api_minor >= api_minor {
        return Ok(());
    }
    Err(format!(
        "mount {target}: {option} needs Engine API 1.{api_minor}, and {} has 1.{}",
        engine.name, engine.api_minor
    ))
}

/// `HostConfig.Mounts` and `HostConfig.Tmpfs`. Before API 1.46 only the second takes mount options.
pub fn all(launch: &Launch, spec: &ContainerSpec, setting: &Setting<'_>) -> (Vec<Value>, BTreeMap<String, String>) {
    let (mut mounts, mut tmpfs) = (Vec::new(), BTreeMap::new());
    for mount in &spec.mounts {
        match &mount.kind {
            MountKind::Tmpfs(options) => drop(tmpfs.insert(mount.target.clone(), tmpfs_options(mount, options))),
            _ if is_docker_socket(mount) && setting.reservation.api.is_some() => {
                mounts.push(bind(&shim::api_socket(&setting.node.data_dir), Path::new(&mount.target), mount.read_only));
            }
            _ => mounts.push(bind_or_volume(mount)),
        }
    }
    if let Some(dir) = &setting.reservation.files {
        let secrets = launch.secrets.iter().map(|file| Path::new("/run/secrets").join(&file.target.name));
        let configs = launch.configs.iter().map(|file| Path::new("/").join(&file.target.name));
        let targets = secrets.chain(configs).enumerate();
        mounts.extend(targets.map(|(index, target)| bind(&dir.join(index.to_string()), &target, true)));
    }
    for (source, target) in &setting.plan.files {
        if !mounts.iter().any(|mount| mount["Target"].as_str().map(Path::new) == Some(Path::new(target))) {
            mounts.push(bind(source, Path::new(target), spec.read_only));
        }
    }
    (mounts, tmpfs)
}

fn bind(source: &Path, target: &Path, read_only: bool) -> Value {
    let (source, target) = (source.to_string_lossy(), target.to_string_lossy());
    json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only })
}

fn bind_or_volume(mount: &Mount) -> Value {
    let mut value = json!({ "Source": mount.source, "Target": mount.target, "ReadOnly": mount.read_only });
    let (kind, field, mut options) = match &mount.kind {
        MountKind::Bind(bind) => {
            // The engine's default is `rprivate` too, but it picks `rslave` for a source that contains its own directory.
            let propagation = Some(bind.propagation).filter(|propagation| *propagation != Default::default());
            let options = json!({
                "Propagation": propagation,
                "NonRecursive": bind.non_recursive,
                "CreateMountpoint": bind.create_mountpoint,
                "ReadOnlyNonRecursive": bind.read_only_non_recursive,
                "ReadOnlyForceRecursive": bind.read_only_force_recursive,
            });
            ("bind", "BindOptions", options)
        }
        MountKind::Volume(volume) => {
            let options = json!({
                "NoCopy": volume.no_copy,
                "Labels": volume.labels,
                "Subpath": volume.subpath,
                "DriverConfig": volume.driver.as_ref().map(|it| json!({ "Name": it.name, "Options": it.options })),
            });
            ("volume", "VolumeOptions", options)
        }
        MountKind::Tmpfs(_) | MountKind::Npipe | MountKind::Cluster => return value,
    };
    drop_empty(&mut options);
    (value["Type"], value[field]) = (kind.into(), options);
    value
}

/// SwarmKit stores further options as JSON, such as `[["exec"],["uid","1"]]`.
fn tmpfs_options(mount: &Mount, tmpfs: &TmpfsOptions) -> String {
    let mut options = vec![if mount.read_only { "ro" } else { "rw" }.to_owned()];
    options.extend((tmpfs.size_bytes > 0).then(|| format!("size={}", tmpfs.size_bytes)));
    options.extend((tmpfs.mode != 0).then(|| format!("mode={:o}", tmpfs.mode)));
    match serde_json::from_str::<Option<Vec<Vec<String>>>>(&tmpfs.options) {
        Ok(pairs) => options.extend(pairs.iter().flatten().map(|pair| pair.join("="))),
        Err(_) => options.extend(tmpfs.options.split(',').filter(|option| !option.is_empty()).map(str::to_owned)),
    }
    options.join(",")
}

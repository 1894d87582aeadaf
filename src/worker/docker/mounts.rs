//! The mounts of a container: those of its spec, its secrets and its configs. Does no I/O.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::engine::{Engine, text};
use super::spec::{Setting, drop_empty};
use crate::executor::Launch;
use crate::executor::container::{is_docker_socket, tmpfs_options};
use crate::shim;
use skep_base::types::object::{BindOptions, Mount, MountKind, MountPropagation, VolumeOptions};
use skep_base::types::workload::docker_socket::Access;

/// The three fields of `HostConfig` that hold mounts. Each can express something that the others cannot.
#[derive(Debug, Default)]
pub struct Mounts {
    pub mounts: Vec<Value>,
    /// `SOURCE:TARGET:OPTIONS`. The engine creates a source that is missing.
    pub binds: Vec<String>,
    /// Before API 1.46 only this takes the mount options of a tmpfs.
    pub tmpfs: BTreeMap<String, String>,
}

/// An engine ignores the options that it does not know.
pub fn check(mount: &Mount, engine: &Engine) -> io::Result<()> {
    let target = &mount.target;
    let on_podman =
        |what: &str| Err(io::Error::other(format!("mount {target}: {} does not support {what}", engine.name)));
    let (option, api_minor) = match &mount.kind {
        MountKind::Volume(volume) if !volume.subpath.is_empty() => ("volume-subpath", 45),
        MountKind::Bind(bind) if bind.read_only_force_recursive && !engine.is_podman => ("bind-recursive=readonly", 44),
        _ if !engine.is_podman => return Ok(()),
        MountKind::Bind(bind) if bind.read_only_force_recursive => return on_podman("bind-recursive=readonly"),
        MountKind::Bind(bind) if needs_binds(bind, engine) && as_bind(mount, engine).is_none() => {
            return on_podman("bind-propagation with a relative path or a colon in a path");
        }
        MountKind::Volume(VolumeOptions { driver: Some(driver), .. }) if mount.source.is_empty() => {
            let is_default = ["", "local"].contains(&driver.name.as_str()) && driver.options.is_empty();
            return if is_default { Ok(()) } else { on_podman("a driver or options for a volume without a name") };
        }
        _ => return Ok(()),
    };
    if engine.api_minor >= api_minor {
        return Ok(());
    }
    bail!("mount {target}: {option} needs Engine API 1.{api_minor}, and {} has 1.{}", engine.name, engine.api_minor)
}

pub fn all(
    launch: &Launch,
    mounts: &[Mount],
    file_targets: Vec<PathBuf>,
    read_only: bool,
    setting: &Setting<'_>,
) -> Mounts {
    let mut all = Mounts::default();
    for mount in mounts {
        match (&mount.kind, as_bind(mount, setting.engine)) {
            (MountKind::Tmpfs(options), _) => {
                drop(all.tmpfs.insert(mount.target.clone(), tmpfs_options(mount, options)))
            }
            _ if is_docker_socket(mount) && setting.reservation.api.is_some() => {
                let access = Access::of_task(&launch.task);
                let socket = shim::layout::api_socket(&setting.node.data_dir, access);
                all.mounts.push(bind(&socket, Path::new(&mount.target), mount.read_only || access != Access::Full));
            }
            (_, Some(line)) => all.binds.push(line),
            (_, None) => all.mounts.push(bind_or_volume(mount, setting.engine)),
        }
    }
    let mut taken: Vec<PathBuf> = mounts.iter().map(|mount| mount.target.clone().into()).collect();
    if let Some(dir) = &setting.reservation.files {
        for (index, target) in file_targets.into_iter().enumerate() {
            all.add_own_file(setting.engine, &dir.join(index.to_string()), &target, true);
            taken.push(target);
        }
    }
    for (source, target) in
        setting.plan.files.iter().filter(|(_, target)| !taken.iter().any(|it| it == Path::new(target)))
    {
        all.add_own_file(setting.engine, source, Path::new(target), read_only);
    }
    all
}

impl Mounts {
    /// A file that skep wrote for this container alone. With SELinux the container can read it only if it has the
    /// container's label, which `Z` asks for.
    fn add_own_file(&mut self, engine: &Engine, source: &Path, target: &Path, read_only: bool) {
        let line = bind_line(&source.to_string_lossy(), &target.to_string_lossy(), read_only, "Z");
        match line {
            Some(line) if engine.info.has_selinux => self.binds.push(line),
            _ => self.mounts.push(bind(source, target, read_only)),
        }
    }
}

/// Podman makes every entry of `Mounts` with `BindOptions` non-recursive. Before API 1.42 Docker creates no source of one.
fn needs_binds(bind: &BindOptions, engine: &Engine) -> bool {
    let has_propagation = bind.propagation != MountPropagation::default();
    !bind.non_recursive
        && if engine.is_podman { has_propagation } else { bind.create_mountpoint && engine.api_minor < 42 }
}

/// The entry of `Binds` for a mount whose options this engine would ignore in `Mounts`.
pub fn as_bind(mount: &Mount, engine: &Engine) -> Option<String> {
    let option = match &mount.kind {
        // A relative source would name a volume.
        MountKind::Bind(bind) if needs_binds(bind, engine) && mount.source.starts_with('/') => text(&propagation(bind)),
        MountKind::Volume(volume)
            if engine.is_podman && volume.no_copy && !mount.source.is_empty() && !mount.source.contains('/') =>
        {
            "nocopy".to_owned()
        }
        _ => return None,
    };
    bind_line(&mount.source, &mount.target, mount.read_only, &option)
}

fn bind_line(source: &str, target: &str, read_only: bool, option: &str) -> Option<String> {
    let mode = if read_only { "ro" } else { "rw" };
    let comma = if option.is_empty() { "" } else { "," };
    (!source.contains(':') && !target.contains(':')).then(|| format!("{source}:{target}:{mode}{comma}{option}"))
}

fn bind(source: &Path, target: &Path, read_only: bool) -> Value {
    let source = source.to_string_lossy();
    let target = target.to_string_lossy();
    json!({ "Type": "bind", "Source": source, "Target": target, "ReadOnly": read_only })
}

/// The engine's default is `rprivate` too, but it picks `rslave` for a source that contains its own directory.
fn propagation(bind: &BindOptions) -> Value {
    json!(Some(bind.propagation).filter(|propagation| *propagation != MountPropagation::default()))
}

fn bind_or_volume(mount: &Mount, engine: &Engine) -> Value {
    let mut value = json!({ "Source": mount.source, "Target": mount.target, "ReadOnly": mount.read_only });
    let (kind, field, mut options) = match &mount.kind {
        MountKind::Bind(bind) if engine.is_podman && !bind.non_recursive => ("bind", "BindOptions", Value::Null),
        MountKind::Bind(bind) => {
            let options = json!({
                "Propagation": propagation(bind),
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
    drop_empty(&mut value);
    value
}

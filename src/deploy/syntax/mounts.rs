//! `--mount`.

use super::values::{bytes, choice, fields, label};
use skep_base::types::object::{
    BindOptions, Mount, MountConsistency, MountKind, MountPropagation, TmpfsOptions, VolumeOptions,
};

/// `[type=volume|bind|tmpfs,][source=S,]target=PATH[,readonly]`, and the options of the type.
pub fn parse(text: &str) -> Result<Mount, String> {
    let fields = fields(text)?;
    let kind = fields.iter().rfind(|(key, _)| key == "type").map(|(_, value)| value.clone().unwrap_or_default());
    let name = kind.map_or("volume".to_owned(), |name| name.to_ascii_lowercase());
    let kind = match name.as_str() {
        "volume" => MountKind::Volume(VolumeOptions::default()),
        "bind" => MountKind::Bind(BindOptions::default()),
        "tmpfs" => MountKind::Tmpfs(TmpfsOptions::default()),
        "npipe" => MountKind::Npipe,
        "cluster" => MountKind::Cluster,
        _ => return Err("type must be volume, bind, tmpfs, npipe or cluster".to_owned()),
    };
    let source = String::new();
    let target = String::new();
    let mut mount = Mount { kind, source, target, read_only: false, consistency: MountConsistency::Default };
    for (key, value) in &fields {
        if !set(&mut mount, key, value.as_deref()).map_err(|why| format!("{key}: {why}"))? {
            return Err(format!("a mount of type {name} has no field {key}"));
        }
    }
    if mount.target.is_empty() {
        return Err("target is missing, as in type=bind,source=/srv,target=/data".to_owned());
    }
    Ok(mount)
}

/// Sets one field. False if a mount of this type has no such field.
fn set(mount: &mut Mount, key: &str, value: Option<&str>) -> Result<bool, String> {
    let text = || value.ok_or("needs a value");
    let flag = || choice(value.unwrap_or("true"), &[("true", true), ("false", false), ("1", true), ("0", false)]);
    match (key, &mut mount.kind) {
        ("type", _) => {}
        ("source" | "src", _) => mount.source = text()?.to_owned(),
        ("target" | "dst" | "destination", _) => mount.target = text()?.to_owned(),
        ("readonly" | "ro", _) => mount.read_only = flag()?,
        ("consistency", _) => mount.consistency = choice(text()?, &CONSISTENCIES)?,
        ("bind-propagation", MountKind::Bind(bind)) => bind.propagation = choice(text()?, &PROPAGATIONS)?,
        ("bind-nonrecursive", MountKind::Bind(bind)) => bind.non_recursive = flag()?,
        ("bind-create-src", MountKind::Bind(bind)) => bind.create_mountpoint = flag()?,
        ("bind-recursive", MountKind::Bind(bind)) => set_recursion(bind, text()?)?,
        ("volume-nocopy", MountKind::Volume(volume)) => volume.no_copy = flag()?,
        ("volume-subpath", MountKind::Volume(volume)) => volume.subpath = text()?.to_owned(),
        ("volume-label", MountKind::Volume(volume)) => volume.labels.extend([label(text()?)?]),
        ("volume-driver", MountKind::Volume(volume)) => volume.driver.get_or_insert_default().name = text()?.to_owned(),
        ("volume-opt", MountKind::Volume(volume)) => {
            volume.driver.get_or_insert_default().options.extend([label(text()?)?]);
        }
        ("tmpfs-size", MountKind::Tmpfs(tmpfs)) => tmpfs.size_bytes = bytes(text()?)?,
        ("tmpfs-mode", MountKind::Tmpfs(tmpfs)) => {
            tmpfs.mode = u32::from_str_radix(text()?, 8).map_err(|_| "must be octal, such as 1777")?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Sets how a bind mount treats the mounts below its source. `mode` is a value of Docker's `bind-recursive`.
pub fn set_recursion(bind: &mut BindOptions, mode: &str) -> Result<(), String> {
    match mode {
        "enabled" => {}
        "disabled" => bind.non_recursive = true,
        "writable" => bind.read_only_non_recursive = true,
        "readonly" => bind.read_only_force_recursive = true,
        _ => return Err("must be enabled, disabled, writable or readonly".to_owned()),
    }
    Ok(())
}

pub const CONSISTENCIES: [(&str, MountConsistency); 4] = [
    ("default", MountConsistency::Default),
    ("consistent", MountConsistency::Consistent),
    ("cached", MountConsistency::Cached),
    ("delegated", MountConsistency::Delegated),
];

pub const PROPAGATIONS: [(&str, MountPropagation); 6] = [
    ("rprivate", MountPropagation::Rprivate),
    ("private", MountPropagation::Private),
    ("rshared", MountPropagation::Rshared),
    ("shared", MountPropagation::Shared),
    ("rslave", MountPropagation::Rslave),
    ("slave", MountPropagation::Slave),
];

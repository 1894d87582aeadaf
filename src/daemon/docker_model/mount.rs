//! Mounts.

use super::error::{Result, refuse_if};
use super::json::{Word, is_default, model, non_default, words};
use super::{Driver, Labels};
use skep_base::types::object::{self as stored, MountConsistency, MountKind, MountPropagation};

model! {
    struct Mount {
        "Type" kind: Word<MountType>,
        "Source" source: String,
        "Target" target: String,
        "ReadOnly" read_only: bool,
        "Consistency" consistency: Word<MountConsistency>,
        "BindOptions" bind: BindOptions,
        "VolumeOptions" volume: VolumeOptions,
        "TmpfsOptions" tmpfs: TmpfsOptions,
    }

    struct BindOptions {
        "Propagation" propagation: Word<MountPropagation>,
        "NonRecursive" non_recursive: bool,
        "CreateMountpoint" create_mountpoint: bool,
        "ReadOnlyNonRecursive" read_only_non_recursive: bool,
        "ReadOnlyForceRecursive" read_only_force_recursive: bool,
    }

    struct VolumeOptions {
        "NoCopy" no_copy: bool,
        "Labels" labels: Labels,
        "Subpath" subpath: String,
        "DriverConfig" driver: Option<Driver>,
    }

    struct TmpfsOptions {
        "SizeBytes" size_bytes: i64,
        "Mode" mode: u32,
        "Options" options: Vec<Vec<String>>,
    }
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum MountType {
    #[default]
    Bind,
    Volume,
    Tmpfs,
    Npipe,
    Cluster,
}

words! {
    MountType { "bind" Bind, "volume" Volume, "tmpfs" Tmpfs, "npipe" Npipe, "cluster" Cluster, }
    MountConsistency { "default" Default, "consistent" Consistent, "cached" Cached, "delegated" Delegated, }
    MountPropagation {
        "rprivate" Rprivate, "private" Private, "rshared" Rshared, "shared" Shared, "rslave" Rslave, "slave" Slave,
    }
}

impl From<stored::Mount> for Mount {
    fn from(stored::Mount { kind, source, target, read_only, consistency }: stored::Mount) -> Self {
        let mount = Self { source, target, read_only, consistency: Word(non_default(consistency)), ..Self::default() };
        match kind {
            MountKind::Bind(options) => Self { kind: MountType::Bind.into(), bind: options.into(), ..mount },
            MountKind::Volume(stored::VolumeOptions { no_copy, labels, driver, subpath }) => {
                let volume = VolumeOptions { no_copy, labels, subpath, driver: driver.map(Driver::from) };
                Self { kind: MountType::Volume.into(), volume, ..mount }
            }
            MountKind::Tmpfs(stored::TmpfsOptions { size_bytes, mode, options }) => {
                let split = |option: &str| option.splitn(2, '=').map(str::to_owned).collect();
                let options = options.split_terminator(',').map(split).collect();
                Self { kind: MountType::Tmpfs.into(), tmpfs: TmpfsOptions { size_bytes, mode, options }, ..mount }
            }
            MountKind::Npipe => Self { kind: MountType::Npipe.into(), ..mount },
            MountKind::Cluster => Self { kind: MountType::Cluster.into(), ..mount },
        }
    }
}

impl From<stored::BindOptions> for BindOptions {
    fn from(options: stored::BindOptions) -> Self {
        Self {
            propagation: Word(non_default(options.propagation)),
            non_recursive: options.non_recursive,
            create_mountpoint: options.create_mountpoint,
            read_only_non_recursive: options.read_only_non_recursive,
            read_only_force_recursive: options.read_only_force_recursive,
        }
    }
}

impl Mount {
    pub fn into_stored(self) -> Result<stored::Mount> {
        let Self { kind, source, target, read_only, consistency, bind, volume, tmpfs } = self;
        let kind = kind.or_default();
        for (field, owner, is_set) in [
            ("BindOptions", MountType::Bind, !is_default(&bind)),
            ("VolumeOptions", MountType::Volume, !is_default(&volume)),
            ("TmpfsOptions", MountType::Tmpfs, !is_default(&tmpfs)),
        ] {
            refuse_if(is_set && kind != owner, field, "the mount has another Type")?;
        }
        let kind = match kind {
            MountType::Bind => MountKind::Bind(stored::BindOptions {
                propagation: bind.propagation.or_default(),
                non_recursive: bind.non_recursive,
                create_mountpoint: bind.create_mountpoint,
                read_only_non_recursive: bind.read_only_non_recursive,
                read_only_force_recursive: bind.read_only_force_recursive,
            }),
            MountType::Volume => {
                let VolumeOptions { no_copy, labels, subpath, driver } = volume;
                let driver = driver.map(Driver::into_stored);
                MountKind::Volume(stored::VolumeOptions { no_copy, labels, subpath, driver })
            }
            MountType::Tmpfs => {
                let TmpfsOptions { size_bytes, mode, options } = tmpfs;
                let options: Vec<String> = options.iter().map(|option| option.join("=")).collect();
                refuse_if(options.iter().any(|it| it.contains(',')), "TmpfsOptions.Options", "an option has a comma")?;
                MountKind::Tmpfs(stored::TmpfsOptions { size_bytes, mode, options: options.join(",") })
            }
            MountType::Npipe => MountKind::Npipe,
            MountType::Cluster => MountKind::Cluster,
        };
        Ok(stored::Mount { kind, source, target, read_only, consistency: consistency.or_default() })
    }
}

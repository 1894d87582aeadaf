//! Unpacks an archive of secrets into a container's directory of files, which nobody else can enter yet.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use crate::executor::spec::FileSpec;
use skep_base::types::workload::archive::{Archive, Contents};

/// The owner in the file's target is what root in the container is on the node.
pub fn unpack(root: &Path, FileSpec { target, data, .. }: &FileSpec) -> io::Result<()> {
    let Archive(entries) = Archive::decode(&data.0).ok_or_else(|| io::Error::other("its secrets are no archive"))?;
    let mut paths = Vec::<PathBuf>::new();
    for entry in &entries {
        let path =
            if paths.is_empty() { root.to_owned() } else { paths[entry.parent].join(OsStr::from_bytes(&entry.name)) };
        match &entry.contents {
            Contents::Directory => DirBuilder::new().mode(0o700).create(&path),
            Contents::File(bytes) => File::create_new(&path).and_then(|mut file| file.write_all(bytes)),
            Contents::Link(target) => symlink(OsStr::from_bytes(target), &path),
        }?;
        paths.push(path);
    }
    let shifted = |id: u32, root: &str| Some(id.saturating_add(root.parse().unwrap_or(0)));
    // Children first, because a directory's mode may lock out a shim without root.
    for (entry, path) in entries.iter().zip(&paths).rev() {
        if !matches!(entry.contents, Contents::Link(_)) {
            fs::set_permissions(path, Permissions::from_mode(entry.mode & 0o777))?;
        }
        // With a rootless engine the shim's own user is root in the container, and can give nothing away.
        if rustix::process::geteuid().is_root() {
            lchown(path, shifted(entry.uid, &target.uid), shifted(entry.gid, &target.gid))?;
        }
    }
    Ok(())
}

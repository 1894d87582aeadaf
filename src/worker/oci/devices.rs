//! The node's devices that a container gets.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use super::config::Device;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::devices;

/// A source may be a link to a device, or a directory of devices.
pub fn resolve(wanted: &devices::Device) -> io::Result<Vec<Device>> {
    let source = fs::canonicalize(&wanted.source).context(format!("cannot use the device {}", wanted.source))?;
    let mut found = Vec::new();
    collect(&source, Path::new(&wanted.target), &wanted.access, &mut found);
    if found.is_empty() { bail!("{} is not a device, and holds none", wanted.source) } else { Ok(found) }
}

pub fn exists(source: &str) -> bool {
    devices::Device::parse(source).is_ok_and(|device| resolve(&device).is_ok())
}

/// For a privileged container. It has terminals and shared memory of its own.
pub fn all() -> Vec<Device> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/dev").into_iter().flatten().flatten() {
        if !["pts", "shm", "mqueue", "console", "ptmx"].iter().any(|own| entry.file_name() == *own) {
            collect(&entry.path(), &entry.path(), "rwm", &mut found);
        }
    }
    found
}

/// Follows no link.
fn collect(source: &Path, target: &Path, access: &str, found: &mut Vec<Device>) {
    let Ok(file) = fs::symlink_metadata(source) else { return };
    if file.is_dir() && source.starts_with("/dev") {
        for entry in fs::read_dir(source).into_iter().flatten().flatten() {
            collect(&entry.path(), &target.join(entry.file_name()), access, found);
        }
    } else if file.file_type().is_char_device() || file.file_type().is_block_device() {
        found.push(Device {
            path: target.to_owned(),
            kind: if file.file_type().is_char_device() { "c" } else { "b" },
            major: rustix::fs::major(file.rdev()),
            minor: rustix::fs::minor(file.rdev()),
            file_mode: file.mode() & 0o777,
            uid: file.uid(),
            gid: file.gid(),
            access: access.to_owned(),
        });
    }
}

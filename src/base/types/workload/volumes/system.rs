//! Distinguishes bind mounts of the operating system's files from bind mounts of the user's data.

use std::collections::BTreeMap;
use std::path::Path;

use crate::types::object::{Mount, MountKind};
use crate::types::workload::docker_socket::clean;

/// Returns whether a path in a container holds only temporary files. Images declare such paths as a `VOLUME` for speed.
pub fn is_scratch(target: &str) -> bool {
    ["/tmp", "/var/tmp", "/run", "/var/run", "/sys"].iter().any(|it| Path::new(target).starts_with(it))
}

/// Returns whether a bind mount has the user's files rather than the system's. Only the user's files may be claimed or
/// moved.
pub fn is_data(mount: &Mount) -> bool {
    let path = Path::new(&mount.source);
    let is_system_directory = SYSTEM_DIRECTORIES.iter().any(|dir| path == Path::new(dir));
    let is_of_engine = ENGINE_DIRECTORIES.iter().any(|dir| path.starts_with(dir));
    let reads_system_files = mount.read_only && SYSTEM_TREES.iter().any(|dir| path.starts_with(dir));
    let is_of_system = is_system_directory || is_of_engine || reads_system_files || is_on_every_node(mount);
    !is_of_system
}

/// Returns whether the source of a bind mount is something that every Linux machine has, such as `/dev` or `/run`.
pub fn is_on_every_node(mount: &Mount) -> bool {
    let path = Path::new(&mount.source);
    ON_EVERY_NODE.iter().any(|it| path.starts_with(it)) && !REMOVABLE_MEDIA.iter().any(|it| path.starts_with(it))
}

/// Returns whether a bind mount asks for a file that describes the system, and that this machine lacks. Debian 13 has no
/// `/etc/timezone`. Such a source must not be created, and a directory that Docker has left in its place is not mounted.
pub fn is_missing_system_file(mount: &Mount) -> bool {
    let may_create = matches!(&mount.kind, MountKind::Bind(options) if options.create_mountpoint);
    let path = Path::new(&mount.source);
    let is_missing_file = SYSTEM_FILES.iter().any(|file| path == Path::new(file)) && !path.is_file();
    may_create && (is_missing_file || (path.starts_with("/lib/modules") && !path.exists()))
}

/// Returns whether a mount at this path in a container would cover or change a file system of the kernel. The path must
/// not contain `..` or links.
pub fn is_reserved(path: &Path) -> bool {
    let is_of_kernel = ["/proc", "/sys", "/dev"].iter().any(|dir| path.starts_with(dir));
    path == Path::new("/") || (is_of_kernel && !path.starts_with("/dev/shm"))
}

const ON_EVERY_NODE: [&str; 9] =
    ["/dev", "/proc", "/sys", "/run", "/var/run", "/lib/modules", "/etc/localtime", "/etc/timezone", "/etc/machine-id"];
const SYSTEM_FILES: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/etc/machine-id"];
const REMOVABLE_MEDIA: [&str; 2] = ["/run/media", "/var/run/media"];
/// The paths that belong to the system. Only an exact match counts: a path below one of them may have the user's data.
const SYSTEM_DIRECTORIES: [&str; 15] = [
    "/",
    "/boot",
    "/etc",
    "/etc/group",
    "/etc/hosts",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/home",
    "/root",
    "/tmp",
    "/usr",
    "/var",
    "/var/lib",
    "/var/log",
    "/var/tmp",
];
const ENGINE_DIRECTORIES: [&str; 3] = ["/var/lib/docker", "/var/lib/containerd", "/var/lib/containers"];
/// The directory trees in which a read-only mount counts as system files. A writable mount may have the user's data.
const SYSTEM_TREES: [&str; 8] = ["/bin", "/boot", "/etc", "/lib", "/lib64", "/sbin", "/usr", "/var/log"];

/// Returns the normalised paths of an image's `VOLUME`s. Reserved paths, such as `/proc`, are left out.
pub fn volume_targets<'a>(declared: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let paths = declared.into_iter().map(|path| clean(&format!("/{path}"))).filter(|path| !is_reserved(path));
    paths.map(|path| path.display().to_string()).collect()
}

/// Returns the source of a bind mount, or the directory that a volume binds.
pub fn host_path(mount: &Mount) -> Option<&String> {
    if matches!(mount.kind, MountKind::Bind(_)) { Some(&mount.source) } else { device_of(mount) }
}

/// Returns the directory that a volume binds with the driver options `o=bind` and `device=/PATH`.
pub fn device_of(mount: &Mount) -> Option<&String> {
    let MountKind::Volume(volume) = &mount.kind else { return None };
    let options = &volume.driver.as_ref()?.options;
    options.get("device").filter(|device| is_bind(options) && device.starts_with('/'))
}

/// Returns whether the options of the `local` driver ask for a bind mount. The option `type` is then ignored.
pub fn is_bind(options: &BTreeMap<String, String>) -> bool {
    options.get("o").is_some_and(|words| words.split(',').any(|word| ["bind", "rbind"].contains(&word)))
}

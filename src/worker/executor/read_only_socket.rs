//! The mounts of a task whose Docker socket is read-only.
//!
//! Every bind mount of an engine's socket or of the node's Docker API gets the read-only socket, whatever path names it.
//! A mount that would show such a socket in another way rejects the task.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::volumes::check_device;
use skep_base::sys::error::Context as _;
use skep_base::types::object::{ContainerSpec, Driver, Mount, MountKind, Task};
use skep_base::types::workload::docker_socket::{
    Access, LABEL, SOCKET_NAMES, USUAL_PATHS, clean, is_named_as_socket, is_socket, node_path,
};
use skep_base::types::workload::volumes::system::is_bind;

/// The spec, with the usual path as the source of each mount of a socket. With full access it is unchanged.
///
/// `sockets` serve the full Docker API besides the node's own `api_socket`. `existing` has the driver of each volume of
/// the spec that exists: such a volume keeps it, whatever the mount says.
pub fn apply<'a>(
    task: &Task,
    spec: &'a ContainerSpec,
    data_dir: &Path,
    api_socket: Option<&Path>,
    sockets: &[PathBuf],
    existing: &BTreeMap<String, Driver>,
) -> io::Result<Cow<'a, ContainerSpec>> {
    let access = Access::of_task(task);
    if access == Access::Full {
        return Ok(Cow::Borrowed(spec));
    }
    let usual = USUAL_PATHS.iter().map(Path::new).chain(api_socket).map(Path::to_owned);
    let protected = Protected { sockets: usual.chain(sockets.to_vec()).collect(), data_dir };
    let mut spec = spec.clone();
    if access == Access::NoWrites {
        use_usual_path(&mut spec.mounts, &protected.sockets)?;
        return Ok(Cow::Owned(spec));
    }
    for mount in &mut spec.mounts {
        let target = mount.target.clone();
        let refused = format!("mount {target}: label {LABEL} cannot be honoured");
        let mut paths: Vec<_> = node_path(mount).map(str::to_owned).into_iter().collect();
        if let MountKind::Volume(volume) = &mount.kind {
            let found = existing.get(&mount.source);
            volume.driver.iter().chain(found).try_for_each(check_file_system).context(&refused)?;
            paths.extend(found.and_then(|driver| driver.options.get("device")).cloned());
        }
        // An engine drops a `..` with the name before it, whereas the kernel first follows that name.
        for path in paths.iter().flat_map(|path| [clean(path), PathBuf::from(path)]) {
            let why = match protected.exposure(&path) {
                Exposure::None => continue,
                Exposure::Socket if api_socket.is_none() => "this node serves no Docker API".to_owned(),
                Exposure::Socket if matches!(mount.kind, MountKind::Bind(_)) => {
                    USUAL_PATHS[0].clone_into(&mut mount.source);
                    continue;
                }
                Exposure::Socket | Exposure::Other => format!("{} gives full control of the node", path.display()),
            };
            bail!("{refused}: {why}");
        }
    }
    Ok(Cow::Owned(spec))
}

/// Gives each mount of one of the node's `sockets` the usual path, at which skep enforces `:ro`. The node cannot stand in for
/// any other engine, such as a rootless one beside its own.
fn use_usual_path(mounts: &mut [Mount], sockets: &[PathBuf]) -> io::Result<()> {
    for mount in mounts.iter_mut().filter(|mount| is_named_as_socket(mount) && !is_socket(mount)) {
        if !sockets.iter().any(|socket| is_same(Path::new(&mount.source), socket)) {
            bail!(
                "mount {}: `:ro` cannot keep writes from {}, because this node does not use that engine; drop `:ro` to allow them",
                mount.target,
                mount.source
            );
        }
        USUAL_PATHS[0].clone_into(&mut mount.source);
    }
    Ok(())
}

/// Other file systems can show the node's files without naming them as the device: an overlay, or the node's own disk.
fn check_file_system(Driver { name, options }: &Driver) -> io::Result<()> {
    match options.get("type") {
        _ if !["", "local"].contains(&name.as_str()) => Ok(()),
        Some(kind) if !is_bind(options) && !FILE_SYSTEMS.contains(&kind.as_str()) => {
            bail!("a volume of type {kind:.40?} may show the node's files; use a bind, or {}", FILE_SYSTEMS.join(", "))
        }
        _ => check_device(options),
    }
}

struct Protected<'a> {
    /// Each serves the full Docker API.
    sockets: Vec<PathBuf>,
    /// Holds the node's keys, and by default its control socket.
    data_dir: &'a Path,
}

#[derive(Debug, PartialEq, Eq)]
enum Exposure {
    None,
    /// The path is a socket of the Docker API.
    Socket,
    /// It contains one, or is a control socket or a part of the data directory.
    Other,
}

impl Protected<'_> {
    fn exposure(&self, path: &Path) -> Exposure {
        if !path.is_absolute() {
            return Exposure::None;
        }
        let real = resolve(path);
        let data_dir = resolve(self.data_dir);
        let is_named = |name: &&str| path.ends_with(name) || real.ends_with(name);
        if self.sockets.iter().any(|socket| is_same(path, socket)) || SOCKET_NAMES.iter().any(is_named) {
            return Exposure::Socket;
        }
        let contains = |inner: &Path| inner.ancestors().chain(resolve(inner).ancestors()).any(|it| is_same(path, it));
        let is_exposed = self.sockets.iter().any(|socket| contains(socket))
            || contains(&data_dir)
            || real.starts_with(&data_dir)
            // Such a path leads elsewhere for the process that mounts it.
            || path.ancestors().any(|it| resolve(it).starts_with(resolve(Path::new("/proc/self"))))
            || OTHER_SOCKETS.iter().any(is_named)
            || SOCKET_NAMES.iter().chain(&OTHER_SOCKETS).any(|name| path.join(name).exists());
        if is_exposed { Exposure::Other } else { Exposure::None }
    }
}

/// A path that the daemon cannot follow is taken as it is.
fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

/// Also true of two links to one file, and of two mounts of one directory.
fn is_same(left: &Path, right: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    left == right || identity(left).is_some_and(|left| Some(left) == identity(right))
}

const FILE_SYSTEMS: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "tmpfs"];
const OTHER_SOCKETS: [&str; 2] = ["skep.sock", "containerd.sock"];

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_socket_is_found_under_any_name_and_in_any_directory_above_it() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for dir in ["run/engine", "lib/skep/pki", "srv/certs", "control"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        for file in ["run/engine/api", "control/skep.sock", "srv/certs/db.sock"] {
            fs::write(at(file), "").unwrap();
        }
        symlink(at("run/engine/api"), at("link")).unwrap();
        symlink(at("run"), at("var-run")).unwrap();
        fs::hard_link(at("run/engine/api"), at("hard")).unwrap();
        let protected = Protected { sockets: vec![at("var-run/engine/api")], data_dir: &at("lib/skep") };
        let check = |expected: Exposure, paths: &[&str]| {
            for path in paths {
                assert_eq!(protected.exposure(&clean(at(path).to_str().unwrap())), expected, "{path}");
            }
        };
        check(Exposure::Socket, &["run/engine/api", "srv/../run//engine/./api", "link", "hard", "user/podman.sock"]);
        check(Exposure::Other, &["", "run", "var-run/engine", "lib", "lib/skep/pki", "control", "control/skep.sock"]);
        check(Exposure::None, &["srv", "srv/certs", "srv/certs/db.sock", "missing"]);
        assert_eq!(protected.exposure(Path::new(":/export")), Exposure::None);
        assert_eq!(protected.exposure(Path::new("/proc/self/cwd")), Exposure::Other);
    }

    #[test]
    fn ro_covers_the_engine_of_the_node_at_its_own_path_and_rejects_another() {
        let check = |source: &str| {
            let mut mounts = [Mount {
                kind: MountKind::Bind(Default::default()),
                source: source.to_owned(),
                target: USUAL_PATHS[0].to_owned(),
                read_only: true,
                consistency: Default::default(),
            }];
            let result = use_usual_path(&mut mounts, &["/run/podman/podman.sock".into()]);
            result.map(|()| mounts[0].source.clone())
        };
        assert_eq!(check("/run/podman/podman.sock").unwrap(), USUAL_PATHS[0]);
        assert_eq!(check("/srv/db.sock").unwrap(), "/srv/db.sock");
        assert!(check("/run/user/1000/docker.sock").unwrap_err().to_string().ends_with("drop `:ro` to allow them"));
    }

    #[test]
    fn a_volume_is_a_bind_of_an_absolute_path_or_has_a_listed_type() {
        let check = |values: [&str; 3]| {
            let options = ["type", "device", "o"].map(str::to_owned).into_iter().zip(values.map(str::to_owned));
            check_file_system(&Driver { name: String::new(), options: options.collect() })
        };
        check(["none", "/srv", "ro,bind"]).unwrap();
        check(["nfs", ":/export", "addr=nas"]).unwrap();
        assert!(check(["nfs", "../..", "bind"]).unwrap_err().to_string().contains("not an absolute path"));
        for values in [["overlay", "overlay", "lowerdir=/var:/srv"], ["ext4", "/dev/sda1", ""]] {
            assert!(check(values).unwrap_err().to_string().contains("may show the node's files"));
        }
    }
}

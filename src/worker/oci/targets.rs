//! Follows the links in the paths of a container before its runtime does.
//!
//! A runtime confines a container by what it mounts in `/proc`, `/sys` and `/dev`, and masks files with the container's own
//! `/dev/null`. Only the service may put a mount there. A link of the image or of a volume must not lead one there, so the
//! runtime gets paths without links.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use super::config::Mount;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::docker_socket::clean;
use skep_base::types::workload::volumes::system::is_reserved;

/// Replaces each destination by where it leads. `mounts` are in the order in which the runtime mounts them.
pub(super) fn settle(root: &Path, mounts: &mut [Mount]) -> io::Result<()> {
    for index in 0..mounts.len() {
        let named = clean(&Path::new("/").join(&mounts[index].destination).to_string_lossy());
        mounts[index].destination = match is_reserved(&named) {
            true => named,
            false if is_file(&mounts[index]) => file_destination(root, &mounts[..index], &named)?,
            false => unreserved(root, &mounts[..index], &named)?,
        };
    }
    // The runtime reads them with its own privileges.
    ["/etc/passwd", "/etc/group"].iter().try_for_each(|path| unreserved(root, mounts, Path::new(path)).map(drop))
}

/// A descriptor of the runtime would be a working directory outside the container (CVE-2024-21626). This guards only the first
/// process: the container can change the path before an exec.
pub(super) fn working_directory(root: &Path, mounts: &[Mount], dir: &Path) -> io::Result<PathBuf> {
    let found = resolve(root, mounts, dir)?;
    match found.parent().is_some_and(|parent| parent.starts_with("/proc")) || found.starts_with("/dev/fd") {
        true => bail!("the working directory {dir:?} leads into /proc; choose another with --workdir"),
        false => Ok(found),
    }
}

/// Where `path` leads in the image at `root`, once it has `mounts`. The path need not exist.
pub(super) fn resolve(root: &Path, mounts: &[Mount], path: &Path) -> io::Result<PathBuf> {
    let mut found = PathBuf::from("/");
    let mut rest = path.to_owned();
    let mut links = 0;
    while links <= MAX_LINKS {
        let mut components = rest.components();
        match components.next() {
            None => return Ok(found),
            Some(Component::CurDir) => {}
            Some(Component::ParentDir) => drop(found.pop()),
            Some(component) => found.push(component),
        }
        rest = components.as_path().to_owned();
        if found.as_os_str().len() > MAX_PATH_BYTES {
            break;
        }
        if let Some(target) = read_link(root, mounts, &found) {
            found.pop();
            rest = target.join(rest);
            links += 1;
        }
    }
    bail!("{:.200} is too long, or has too many links", format!("{path:?}"))
}

fn is_file(mount: &Mount) -> bool {
    mount.kind == "bind" && !mount.source.is_dir()
}

/// Images link their log files to `/dev/stdout` and the like. A file that the service mounts there replaces the link.
fn file_destination(root: &Path, mounts: &[Mount], path: &Path) -> io::Result<PathBuf> {
    let found = resolve(root, mounts, path)?;
    if !is_reserved(&found) {
        return Ok(found);
    }
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(found) };
    let link = resolve(root, mounts, parent)?.join(name);
    if !is_reserved(&link) && !mounts.iter().any(|mount| link.starts_with(&mount.destination)) {
        let in_image = root.join(link.strip_prefix("/").expect("a resolved path is absolute"));
        return fs::remove_file(in_image).map(|()| link).context(format!("cannot replace the link {path:?}"));
    }
    // A link in a volume is the user's data, and stays. These two paths confine nothing.
    match found.to_str() {
        Some("/dev/stdout" | "/dev/stderr") => Ok(found),
        _ => unreserved(root, mounts, path),
    }
}

fn unreserved(root: &Path, mounts: &[Mount], path: &Path) -> io::Result<PathBuf> {
    let found = resolve(root, mounts, path)?;
    match is_reserved(&found) {
        true => bail!("a link in the image or in a mount leads {path:?} to {found:?}, which is reserved"),
        false => Ok(found),
    }
}

/// No parent of `path` is a link.
fn read_link(root: &Path, mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    let (source, point) = match mounts.iter().rfind(|mount| path.starts_with(&mount.destination)) {
        Some(mount) if mount.kind != "bind" || mount.destination == path => return None,
        Some(mount) => (mount.source.as_path(), mount.destination.as_path()),
        None => (root, Path::new("/")),
    };
    fs::read_link(source.join(path.strip_prefix(point).ok()?)).ok()
}

/// As in the kernel.
const MAX_LINKS: usize = 40;
/// With its source in front, a longer path might pass the kernel's limit, and its links would go unseen.
const MAX_PATH_BYTES: usize = 2048;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_service_itself_puts_a_mount_into_a_file_system_of_the_kernel() {
        let image = tempfile::tempdir().unwrap();
        let volume = tempfile::tempdir().unwrap();
        let links =
            [("d", "dev"), ("up", "../.."), ("far", "no/../d/null"), ("loop", "loop"), ("v", "/data"), ("fd", "d/fd")];
        for (name, target) in links {
            std::os::unix::fs::symlink(target, image.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink("/proc/sys", volume.path().join("link")).unwrap();
        let check = |target: &str| {
            let mut mounts = [Mount::bind(volume.path(), "/v", false), Mount::new("tmpfs", target, "rw")];
            settle(image.path(), &mut mounts).map(|()| mounts[1].destination.clone())
        };
        for (target, found) in [("/v/new", "/data/new"), ("/dev/log", "/dev/log"), ("/d/shm", "/dev/shm")] {
            assert_eq!(check(target).unwrap(), Path::new(found));
        }
        for target in ["/d", "/up", "/up/sys", "/far", "/data/link/kernel"] {
            assert!(check(target).unwrap_err().to_string().contains("is reserved"), "{target}");
        }
        assert!(check("/loop").unwrap_err().to_string().contains("too many links"));
        let enter = |dir: &str| working_directory(image.path(), &[], Path::new(dir));
        assert_eq!(enter("/up").unwrap(), Path::new("/"));
        assert!(
            ["/fd/7", "/proc/self/cwd"].iter().all(|dir| enter(dir).unwrap_err().to_string().contains("into /proc"))
        );
    }

    #[test]
    fn a_file_replaces_a_link_of_the_image_but_none_of_a_volume() {
        let [image, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for dir in [&image, &volume] {
            for (name, target) in [("out", "/dev/stdout"), ("null", "/dev/null"), ("d", "/dev")] {
                std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
            }
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        let check = |target: &str| {
            let mut mounts = [Mount::bind(volume.path(), "/v", false), Mount::bind(file.path(), target, false)];
            settle(image.path(), &mut mounts).map(|()| mounts[1].destination.clone())
        };
        for (target, found) in [("/out", "/out"), ("/null", "/null"), ("/v/out", "/dev/stdout")] {
            assert_eq!(check(target).unwrap(), Path::new(found));
        }
        assert!(
            ["/v/null", "/d/null"].iter().all(|target| check(target).unwrap_err().to_string().contains("is reserved"))
        );
        assert_eq!([&image, &volume].map(|dir| fs::read_dir(dir).unwrap().count()), [1, 3]);
    }
}

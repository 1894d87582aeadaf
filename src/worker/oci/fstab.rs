//! Makes a container wait for a disk that `/etc/fstab` lists and that is not mounted yet.
//!
//! Its bind mount would else lead to the empty mount point, for the container's whole life.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::bundle::WAITING;
use skep_base::sys::time::monotonic;

/// For a launcher in the host's mount namespace. `source` is the path that the container will bind.
pub fn wait_for(source: &Path) -> io::Result<()> {
    let deadline = monotonic() + PATIENCE;
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    while let Some(point) = missing(&resolve(source), &read("/etc/fstab"), || read("/proc/self/mounts"), resolve) {
        let cause = format!("{} is in /etc/fstab, but is not mounted", point.display());
        if monotonic() >= deadline {
            bail!("{cause}; mount it, or give its entry the option noauto");
        }
        // It only explains the wait.
        let _ = fs::write(WAITING, format!("waiting for a disk: {cause}"));
        std::thread::sleep(POLL);
    }
    let _ = fs::remove_file(WAITING);
    Ok(())
}

/// A mount point at or above `source` that should have a mount and has none.
fn missing(
    source: &Path,
    fstab: &str,
    mounts: impl Fn() -> String,
    resolve: impl Fn(&Path) -> PathBuf,
) -> Option<PathBuf> {
    let is_due = |options: &str| !options.split(',').any(|option| option == "noauto");
    let is_mounted = |point: &Path| entries(&mounts()).any(|(mounted, _)| mounted == point);
    let due =
        entries(fstab).filter(|(point, options)| point.is_absolute() && point.parent().is_some() && is_due(options));
    // Resolving every entry would hang on the silent server of one that the container does not use.
    let related = due.filter(|(point, _)| source.iter().any(|name| Some(name) == point.file_name()));
    related.map(|(point, _)| resolve(&point)).find(|point| source.starts_with(point) && !is_mounted(point))
}

/// The mount points of a table in the format of fstab(5), each with its options.
fn entries(table: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    table.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut fields = line.split_whitespace();
        let point = fields.nth(1)?.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\");
        Some((point.into(), fields.nth(1).unwrap_or_default()))
    })
}

/// Follows symbolic links as far as the path exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved =
        |dir: &Path| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?).components().collect());
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

/// Less than the shim gives a launcher.
const PATIENCE: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_due_entry_above_the_source_is_awaited() {
        let fstab = "\u{feff}# /dev/x /old ext4\r\nUUID=1 / ext4 defaults 0 1\r\n/swap none swap sw\n LABEL=a\t/srv/my\\040data/ ext4 nofail\n\
                     /dev/b /mnt/usb vfat user,noauto\nnas:/ /net nfs x-systemd.automount\n/dev/c /net/deep xfs\nbroken\n";
        let mounts = || "systemd-1 /net autofs rw 0 0\n".to_owned();
        let check = |source: &str| missing(Path::new(source), fstab, mounts, Path::to_owned);
        assert_eq!(check("/srv/my data/db"), Some("/srv/my data".into()));
        assert_eq!(check("/net/deep"), Some("/net/deep".into()));
        for source in ["/", "/srv", "/srv/my data2", "/old", "/mnt/usb/a", "/net/share", "/a/deep"] {
            assert_eq!(check(source), None, "{source}");
        }
    }
}

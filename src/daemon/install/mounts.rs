//! Keeps a node from starting while the file system with its data is not mounted.
//!
//! A founder that finds an empty directory joins as a new node, and so evicts itself. `RequiresMountsFor=` does not prevent
//! that, because it knows only the mounts in fstab and in mount units. A failed assertion fails the start and leaves the
//! unit inactive (systemd.unit(5)), so `skep-retry.service` starts the node once the mount is there.

use std::fs;
use std::path::{Path, PathBuf};

use super::units::{DAEMON, SHIM};
use skep_worker::data::unescape;

/// The files for [`drop_in_text`]. The shim needs one too, because a later mount would hide its socket.
pub fn drop_ins() -> [PathBuf; 2] {
    [DAEMON, SHIM].map(|unit| unit.drop_in_dir().join("50-skep-mounts.conf"))
}

/// Returns the drop-in for the present mounts of `data_dir` and its log. It is `None` if both are on the root file system.
pub fn drop_in_text(data_dir: &Path) -> Option<String> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    // A directory that does not exist yet will be on the file system of its parent.
    let resolve = |dir: PathBuf| dir.ancestors().find_map(|path| fs::canonicalize(path).ok()).unwrap_or_default();
    text_for(&String::from_utf8_lossy(&table), &[data_dir.to_owned(), data_dir.join("raft")].map(resolve))
}

/// `table` has the format of proc_pid_mountinfo(5).
fn text_for(table: &str, dirs: &[PathBuf]) -> Option<String> {
    let points: Vec<PathBuf> =
        table.lines().filter_map(|line| line.split(' ').nth(4)).map(|it| unescape(it).into()).collect();
    let mut lines = Vec::new();
    for dir in dirs {
        let nearest = dir.ancestors().find(|path| points.iter().any(|point| point == path));
        if let Some(point) = nearest.filter(|point| *point != Path::new("/")) {
            // systemd reads a single `%` as the start of a specifier.
            lines.push(format!("AssertPathIsMountPoint={}\n", point.to_string_lossy().replace('%', "%%")));
        }
    }
    lines.dedup();
    (!lines.is_empty()).then(|| format!("{HEAD}{}", lines.concat()))
}

const HEAD: &str =
    "# Written by `skep install`. Run that again after you have moved skep's data to another file system.\n[Unit]\n";

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the lines after the head, for a machine with these mount points.
    fn check(points: &[&str], data_dir: &str) -> Option<String> {
        let table: String =
            points.iter().map(|point| format!("36 35 98:0 / {point} rw - ext4 /dev/sda rw\n")).collect();
        let text = text_for(&table, &[data_dir.into(), Path::new(data_dir).join("raft")])?;
        Some(text.strip_prefix(HEAD).unwrap().to_owned())
    }

    #[test]
    fn the_units_need_the_nearest_mounts_of_the_data_and_the_log() {
        let needs = |points: &[&str]| Some(points.iter().map(|it| format!("AssertPathIsMountPoint={it}\n")).collect());
        assert_eq!(check(&["/", "/var/lib/skep2", "/var/lib/skep/volumes"], "/var/lib/skep"), None);
        assert_eq!(check(&["/", "/var", "/var/lib/skep"], "/var/lib/skep"), needs(&["/var/lib/skep"]));
        assert_eq!(
            check(&["/", "/var", "/var/lib/skep/raft"], "/var/lib/skep"),
            needs(&["/var", "/var/lib/skep/raft"])
        );
        assert_eq!(check(&["/", "/mnt/a\\040b%"], "/mnt/a b%/skep"), needs(&["/mnt/a b%%"]));
    }

    #[test]
    fn systemd_accepts_the_drop_in_and_passes_it_only_with_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let analyze = |arguments: &[&str]| Command::new("systemd-analyze").args(arguments).output();
        if analyze(&["--version"]).is_err() {
            return skep_base::sys::testing::skipped("systemd-analyze");
        }
        let text = drop_in_text(Path::new("/proc/sys/missing")).unwrap();
        let unit = dir.path().join("probe.service");
        fs::write(&unit, format!("{text}[Service]\nExecStart=/bin/true\n")).unwrap();
        let verified = analyze(&["verify", "--man=no", unit.to_str().unwrap()]).unwrap();
        let said = String::from_utf8_lossy(&verified.stderr);
        assert!(verified.status.success() && !said.contains("probe"), "{said}");

        let passes = |line: &str| analyze(&["condition", line.trim_end()]).unwrap().status.success();
        assert!(passes(text.strip_prefix(HEAD).unwrap()));
        let unmounted = dir.path().to_str().unwrap();
        assert!(!passes(&check(&["/", unmounted], unmounted).unwrap()));
    }
}

//! Keeps a node from starting while the file system with its data is not mounted.
//!
//! A founder that finds an empty directory joins as a new node, and so evicts itself. `RequiresMountsFor=` does not prevent
//! that, because it knows only the mounts in fstab and in mount units. A failed assertion fails the start and leaves the
//! unit inactive (systemd.unit(5)), so `skep-retry.service` starts the node once the mount is there.

use std::fs;
use std::path::{Path, PathBuf};

use super::units::{DAEMON, SHIM};
use skep_worker::data::unescape;

/// The files for [`drop_in_texts`]. The shim needs one too, because a later mount would hide its socket.
pub fn drop_ins() -> [PathBuf; 2] {
    [DAEMON, SHIM].map(|unit| unit.drop_in_dir().join("50-skep-mounts.conf"))
}

/// Returns the drop-ins for the present mounts of `data_dir` and its log. One is `None` if its unit needs only the root file
/// system. The shim does not wait for a late mount of the log, so it must not insist on that.
pub fn drop_in_texts(data_dir: &Path) -> [Option<String>; 2] {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let table = String::from_utf8_lossy(&table);
    // A directory that does not exist yet will be on the file system of its parent.
    let resolve = |dir: PathBuf| dir.ancestors().find_map(|path| fs::canonicalize(path).ok()).unwrap_or_default();
    let dirs = [data_dir.to_owned(), data_dir.join("raft")].map(resolve);
    [text_for(&mount_points(&table, &dirs)), text_for(&mount_points(&table, &dirs[..1]))]
}

/// Returns the nearest mount point of each directory, except `/`. `table` has the format of proc_pid_mountinfo(5).
fn mount_points(table: &str, dirs: &[PathBuf]) -> Vec<String> {
    let points: Vec<PathBuf> =
        table.lines().filter_map(|line| line.split(' ').nth(4)).map(|it| unescape(it).into()).collect();
    let mut needed = Vec::new();
    for dir in dirs {
        let nearest = dir.ancestors().find(|path| points.iter().any(|point| point == path));
        if let Some(point) = nearest.filter(|point| *point != Path::new("/")) {
            needed.push(point.to_string_lossy().into_owned());
        }
    }
    needed.dedup();
    needed
}

/// From version 254 on, systemd tests no assertion at an automatic restart (`unit_start`), so a command tests the mount again.
/// Its `+` runs it outside the unit's sandbox, in which the data directory is always a mount point.
fn text_for(points: &[String]) -> Option<String> {
    if points.is_empty() {
        return None;
    }
    let mut assertions = String::new();
    let mut commands = String::new();
    for point in points {
        // systemd reads a single `%` as the start of a specifier, and a `$` in a command as that of a variable.
        let path = point.replace('%', "%%");
        let argument = path.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "$$");
        assertions += &format!("AssertPathIsMountPoint={path}\n");
        commands += &format!("ExecStartPre=+mountpoint \"{argument}\"\n");
    }
    Some(format!("{HEAD}[Unit]\n{assertions}[Service]\n{commands}"))
}

const HEAD: &str =
    "# Written by `skep install`. If skep's data has left this file system, delete this file and run that again.\n";

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the mounts that the daemon needs, on a machine with these mount points.
    fn check(points: &[&str], data_dir: &str) -> Vec<String> {
        let table: String =
            points.iter().map(|point| format!("36 35 98:0 / {point} rw - ext4 /dev/sda rw\n")).collect();
        mount_points(&table, &[data_dir.into(), Path::new(data_dir).join("raft")])
    }

    #[test]
    fn the_daemon_needs_the_nearest_mounts_of_the_data_and_the_log() {
        assert_eq!(check(&["/", "/var/lib/skep2", "/var/lib/skep/volumes"], "/var/lib/skep"), [""; 0]);
        assert_eq!(check(&["/", "/var", "/var/lib/skep"], "/var/lib/skep"), ["/var/lib/skep"]);
        assert_eq!(check(&["/", "/var", "/var/lib/skep/raft"], "/var/lib/skep"), ["/var", "/var/lib/skep/raft"]);
    }

    #[test]
    fn a_path_stays_text_in_the_unit() {
        let text = text_for(&check(&["/", "/mnt/a\\040$b%"], "/mnt/a $b%/skep")).unwrap();
        let expected =
            "[Unit]\nAssertPathIsMountPoint=/mnt/a $b%%\n[Service]\nExecStartPre=+mountpoint \"/mnt/a $$b%%\"\n";
        assert_eq!(text.strip_prefix(HEAD), Some(expected));
    }

    #[test]
    fn systemd_accepts_the_drop_in_and_passes_it_only_with_the_mount() {
        let dir = tempfile::tempdir().unwrap();
        let analyze = |arguments: &[&str]| Command::new("systemd-analyze").args(arguments).output();
        if analyze(&["--version"]).is_err() {
            return skep_base::sys::testing::skipped("systemd-analyze");
        }
        let [Some(text), _] = drop_in_texts(Path::new("/proc/sys/missing")) else { panic!("/proc is a mount") };
        let unit = dir.path().join("probe.service");
        fs::write(&unit, format!("{text}ExecStart=/bin/true\n")).unwrap();
        let verified = analyze(&["verify", "--man=no", unit.to_str().unwrap()]).unwrap();
        let said = String::from_utf8_lossy(&verified.stderr);
        assert!(verified.status.success() && !said.contains("probe"), "{said}");

        let passes = |text: &str| {
            let assertion = text.lines().find(|line| line.starts_with("Assert")).unwrap();
            analyze(&["condition", assertion]).unwrap().status.success()
        };
        assert!(passes(&text));
        assert!(!passes(&text_for(&[dir.path().display().to_string()]).unwrap()));
    }
}

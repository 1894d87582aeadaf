//! Finds the file systems that have stopped taking writes. It writes nothing itself.
//!
//! The flags of a mount do not tell. The daemon's sandbox makes most mounts read-only, a user may mean a disk to be so,
//! and after an error a recent ext4 stays at `rw`, and adds the option `emergency_ro`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;

use crate::oci::host_paths::unescape;
use skep_base::types::workload::disk::Content;

/// Returns the device numbers of the file systems on which the kernel has stopped all writes.
pub fn stopped_devices() -> Vec<u64> {
    let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&table).lines().filter_map(stopped_device).collect()
}

/// Returns whether `dir` is one that the daemon itself writes to, and its disk refuses that.
pub fn refuses_writes(content: Content, dir: &Path) -> bool {
    let attempt = match content {
        Content::Data => {
            rustix::fs::open(dir.join("node.json"), OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty()).map(drop)
        }
        Content::Log => rustix::fs::access(dir, Access::WRITE_OK),
        _ => Ok(()),
    };
    matches!(attempt, Err(Errno::ROFS | Errno::IO))
}

/// Reads a line in the format of proc_pid_mountinfo(5).
fn stopped_device(line: &str) -> Option<u64> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mount: Vec<&str> = mount.split(' ').collect();
    let file_system: Vec<&str> = file_system.split(' ').collect();
    let [_, _, device, _, point, mount_options, ..] = mount[..] else { return None };
    let [kind, _, options] = file_system[..] else { return None };

    let has_option = |name: &str| options.split(',').any(|option| option == name);
    // An error makes the file system read-only, and leaves its mounts as they are.
    let was_remounted = has_option("ro") && mount_options.starts_with("rw");
    let is_stopped = was_remounted || has_option("emergency_ro") || has_option("shutdown");
    match kind {
        _ if !is_stopped => None,
        // The files of a subvolume have another device number than the table shows.
        "btrfs" => Some(fs::metadata(unescape(point)).ok()?.dev()),
        "ext2" | "ext3" | "ext4" | "xfs" | "f2fs" | "vfat" | "exfat" => {
            let (major, minor) = device.split_once(':')?;
            Some(rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_the_kernel_has_stopped_is_told_from_one_that_is_meant_to_be_read_only() {
        for (mount_options, kind, options, is_stopped) in [
            ("rw", "ext4", "rw,errors=remount-ro", false),
            ("ro", "ext4", "rw", false),
            ("ro", "ext4", "ro", false),
            ("rw", "squashfs", "ro", false),
            ("rw", "ext4", "ro,errors=remount-ro", true),
            ("ro", "ext4", "rw,errors=remount-ro,emergency_ro", true),
        ] {
            let line = format!("36 35 8:1 / /data {mount_options},noatime shared:1 - {kind} /dev/sda1 {options}");
            assert_eq!(stopped_device(&line), is_stopped.then_some(0x801), "{line}");
        }
    }
}

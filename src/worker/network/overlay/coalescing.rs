//! Lets the VXLAN device of an encrypted overlay merge the TCP segments that `wireguard-go` has decrypted.
//!
//! That program hands the kernel one packet at a time, so generic receive offload (GRO) finds nothing to merge. Each segment then
//! crosses the bridges alone, and its acknowledgement costs the tunnel as much as the segment did. With `gro_flush_timeout` a segment
//! waits for the next of its connection. The last segment of a write has the flag PSH, which ends the wait, so a request and its
//! answer are not delayed. The kernel's WireGuard delivers batches, and needs none of this.

use std::io;

use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::Names;
use crate::linux::net::in_namespace;
use skep_base::sys::child::find_program;
use skep_base::sys::error::describe;

/// Disturbs no traffic. A failure, as before Linux 5.2, costs only speed.
pub fn enable(names: &Names) {
    let set = || set_flush_timeout(&names.vxlan());
    if find_program("wireguard-go").is_ok()
        && let Err(error) = in_namespace(&names.path(), set)
    {
        info!("the device {} does not merge packets, so its overlay is slower: {}", names.vxlan(), describe(&error));
    }
}

/// Only sysfs has the setting, and a sysfs shows the links of the namespace that mounted it. This mount is attached nowhere, and
/// ends with its descriptor.
fn set_flush_timeout(link: &str) -> io::Result<()> {
    let context = fsopen("sysfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let sysfs = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let path = format!("class/net/{link}/gro_flush_timeout");
    let setting = openat(&sysfs, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(&setting, FLUSH_TIMEOUT_NS.to_string().as_bytes())?;
    Ok(())
}

/// A few times what `wireguard-go` takes for a packet. A longer wait merges hardly more.
const FLUSH_TIMEOUT_NS: u32 = 50_000;

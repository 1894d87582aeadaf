//! Copies files out of a container, or into it, without any program of its image.
//!
//! The helper changes its root to the container's, so the kernel resolves every path and link as it does for the task.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::thread::{CapabilitySet, CapabilitySets, LinkNameSpaceType, move_into_link_name_space};

use crate::linux::procfs::ProcessId;
use crate::oci::bundle::{Bundle, PID};
use crate::shim::layout::Layout;
use crate::target::{Kind, Target};
use skep_base::sys::error::Context as _;
use skep_base::types::workload::stream::{CopyAction, Message};
use skep_base::types::{Code, ObjectId, Status};
use skep_transport::stream::{Stream, files};

/// This process must have only one thread, and can do nothing else afterwards.
pub fn serve(task: ObjectId, action: &CopyAction, stream: &Stream) -> Result<(), Status> {
    Layout::current().freezer().wait_for(task);
    let owner = first_process(task).and_then(|main| enter(main).context("cannot enter the container"));
    let owner = owner.map_err(|error| Status::new(Code::FailedPrecondition, error.to_string()))?;
    stream.send(&Message::Accepted)?;
    match action {
        CopyAction::Read { path } => files::send(stream, Path::new(path))?,
        CopyAction::Write { path, source } => files::receive(stream, source, Path::new(path), Some(owner))?,
    };
    Ok(())
}

fn first_process(task: ObjectId) -> io::Result<ProcessId> {
    let target = Target::find(task)?;
    let pid = match target.kind {
        Kind::Process(_) => bail!("it is a process, and no container; use `skep exec` with tar"),
        // Until the runtime has written this file, the task's process is a launcher with the node's root.
        Kind::Builtin => Bundle(&Layout::current().task(task)).pid(PID),
        Kind::Engine { .. } => Some(target.pid()?),
    };
    target.main.filter(|main| Some(main.pid) == pid).context("the container has not started yet")
}

/// Confines this process to the files of `main`, and returns the user and the group of `main`.
fn enter(main: ProcessId) -> io::Result<(u32, u32)> {
    // The directory of a process belongs to its effective user.
    let process = fs::metadata(format!("/proc/{}", main.pid))?;
    let root = File::open(format!("/proc/{}/root", main.pid))?;
    let mounts = File::open(format!("/proc/{}/ns/mnt", main.pid))?;
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    if !main.is_alive() || identity(root.metadata()?) == identity(fs::metadata("/")?) {
        return Err(io::Error::other("it is not running"));
    }
    // From another namespace, a rename over a mounted file would succeed and unmount it (mount_namespaces(7)).
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
    rustix::process::fchdir(&root)?;
    std::os::unix::fs::chroot(".")?;
    // Without CAP_SYS_PTRACE, the links in the container's /proc lead into no process of the runtime.
    let kept = CapabilitySet::CHOWN | CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    rustix::thread::set_capabilities(None, sets)?;
    Ok((process.uid(), process.gid()))
}

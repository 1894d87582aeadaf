//! The installed OCI runtimes, and what else a machine needs for containers.

use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags};

use super::bundle::{Bundle, RUNTIME_STATE};
use super::config::Mount;
use crate::linux::procfs::kernel_version;
use crate::linux::spawn;
use skep_base::sys::child::find_program;
use skep_base::sys::error::Context as _;

/// The runtime that is tried first.
pub fn installed() -> Option<PathBuf> {
    find_program("crun").or_else(|_| find_program("runc")).ok()
}

pub fn is_crun(runtime: &Path) -> bool {
    runtime.ends_with("crun")
}

/// Mounts crun's binary read-only on itself, in the mount namespace of a launcher whose container has these `mounts`.
///
/// A container must not be able to write to the runtime's binary (CVE-2019-5736). So crun makes such a mount and executes itself
/// a second time, unless it finds that it runs from one (`is_self_cloned` in its `cloned_binary.c`, since 1.8). The path stays the
/// same, because AppArmor chooses a profile by it.
pub fn mount_read_only(crun: &Path, mounts: &[Mount]) -> io::Result<()> {
    let binary = fs::canonicalize(crun)?;
    for mount in mounts {
        // A container that mounts the host's files would get this mount with them.
        if mount.kind == "bind" && binary.starts_with(fs::canonicalize(&mount.source)?) {
            return Ok(());
        }
    }
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = rustix::mount::open_tree(CWD, &binary, flags)?;
    spawn::make_tree_read_only(tree.as_fd())?;
    Ok(rustix::mount::move_mount(tree, "", CWD, &binary, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// Says what this machine lacks to run containers, and which package has it.
pub fn check_requirements() -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!("built-in containers need root");
    }
    installed().context("built-in containers need a runtime: install the package crun or runc")?;
    for (program, package) in [("ip", "iproute2"), ("nft", "nftables")] {
        find_program(program)
            .ok()
            .context(format!("built-in containers need `{program}`: install the package {package}"))?;
    }
    // For `openat2`.
    if kernel_version() < (5, 6) {
        bail!("built-in containers need Linux 5.6 or newer");
    }
    Ok(())
}

/// The static program that `--init` puts in front of a container's command.
pub fn init_program() -> io::Result<PathBuf> {
    let found = ["tini-static", "catatonit", "docker-init"].into_iter().find_map(|name| find_program(name).ok());
    let found = found.or_else(|| RPM_INITS.into_iter().map(PathBuf::from).find(|path| path.is_file()));
    found.context("--init needs the package catatonit or tini on the node")
}

/// For a helper process in a bundle. The runtime makes sure that the pid is still the container's.
pub fn kill(signal: i32) -> io::Result<()> {
    let run = || {
        let plan = Bundle(Path::new(".")).plan()?;
        let mut command = Command::new(plan.runtime);
        command.arg("--root").arg(std::path::absolute(RUNTIME_STATE)?);
        let output =
            command.args(["kill", &plan.task.to_string(), &signal.to_string()]).stdin(Stdio::null()).output()?;
        succeeded(&output)
    };
    run().context("cannot send the signal")
}

fn succeeded(output: &Output) -> io::Result<()> {
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

/// RPM packages keep them out of `PATH`.
const RPM_INITS: [&str; 3] =
    ["/usr/libexec/catatonit/catatonit", "/usr/libexec/podman/catatonit", "/usr/libexec/docker/docker-init"];

//! Chooses the OCI runtime by trying it: crun if its containers work on this machine, else runc.
//!
//! crun refuses some layouts of cgroups. And with `no-new-privileges` it stacks a container's AppArmor profile on its own,
//! under which Ubuntu's kernel denies sockets (Ubuntu bug 2118824).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::net::{AddressFamily, SocketType};

use super::bundle::{CONFIG, ROOTFS};
use super::config::{self, Capabilities, Config, Linux, Mount, Process, Root};
use super::{apparmor, capabilities, runtime};
use crate::linux::invocation::HELPER_ARGUMENT;
use crate::linux::{programs, spawn};
use skep_base::sys::child::find_program;
use skep_base::sys::error::Context as _;

/// For a helper process in the shim's directory.
pub fn choose_runtime() -> io::Result<PathBuf> {
    runtime::check_requirements()?;
    let mount_point = Path::new("tasks");
    match (find_program("crun"), find_program("runc")) {
        (Ok(crun), Ok(runc)) => Ok(if try_crun(mount_point).is_ok() { crun } else { runc }),
        // A crun that fails only hardened containers is better than no runtime. `skep install` asks for runc then.
        (Ok(crun), Err(_)) => {
            let args = vec![crun.display().to_string(), "--version".to_owned()];
            run(Process { args, ..Process::default() }, mount_point).map_err(|why| {
                io::Error::other(format!("crun cannot start a container on this node: {why}; install the package runc"))
            })?;
            Ok(crun)
        }
        (Err(_), runc) => runc,
    }
}

/// Has crun run [`open_socket`] as it runs a hardened task: with the AppArmor profile and `no-new-privileges`.
/// `mount_point` is any directory that does not hold this program. It is not changed.
pub fn try_crun(mount_point: &Path) -> io::Result<()> {
    let own = std::env::current_exe().context("cannot find skep's binary")?.display().to_string();
    // An upgrade may have replaced the file (proc_pid_exe(5)).
    let program = own.trim_end_matches(" (deleted)");
    let available = rustix::thread::capabilities(None).context("cannot read skep's capabilities")?.permitted;
    let granted = capabilities::resolve(&[], &[], available)?;
    let process = Process {
        args: [program, HELPER_ARGUMENT, ROLE].map(str::to_owned).into(),
        capabilities: Capabilities { bounding: granted.clone(), permitted: granted.clone(), effective: granted },
        no_new_privileges: true,
        apparmor_profile: apparmor::load()?.map(str::to_owned),
        ..Process::default()
    };
    run(process, mount_point)
}

/// The program of the trial's container.
pub fn open_socket() -> io::Result<()> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None);
    socket.map(drop).context("cannot open a socket")
}

/// Runs a container whose root is the host's. A thread does that, so that the caller keeps its mounts and its directory.
fn run(process: Process, mount_point: &Path) -> io::Result<()> {
    let work = || -> io::Result<()> {
        let name = format!("skep-trial-{}", std::process::id());
        let state = enter_bundle(&name, process, mount_point).context("cannot prepare a container")?;
        programs::run("crun", &["--root", &state.to_string_lossy(), "run", &name], "").map(drop)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("runtime-trial".to_owned()).spawn_scoped(scope, work);
        thread.context("cannot start a thread")?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Makes a new bundle the working directory of this thread. Returns a directory for the runtime's state.
fn enter_bundle(name: &str, process: Process, mount_point: &Path) -> io::Result<PathBuf> {
    spawn::unshare_mounts()?;
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
    // Only this thread sees the tmpfs, so the trial leaves no file and needs no free space.
    rustix::mount::mount("trial", mount_point, "tmpfs", MountFlags::empty(), None)?;
    std::env::set_current_dir(mount_point)?;
    fs::create_dir(ROOTFS)?;
    rustix::mount::mount_bind_recursive("/", ROOTFS)?;
    let config = Config {
        oci_version: config::VERSION,
        root: Root { path: ROOTFS, readonly: true },
        hostname: "trial".to_owned(),
        process: Process { cwd: "/".into(), ..process },
        // `/proc` and `/dev`. A second sysfs cannot be mounted on top of the host's.
        mounts: Mount::standard(&Default::default()).into_iter().take(3).collect(),
        linux: Linux::new(&Path::new("/").join(name), None),
        annotations: BTreeMap::new(),
    };
    fs::write(CONFIG, serde_json::to_vec(&config)?)?;
    std::path::absolute("state")
}

/// The role of the helper process that runs [`open_socket`].
pub const ROLE: &str = "open-socket";

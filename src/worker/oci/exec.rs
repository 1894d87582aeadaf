//! Starts a further program in a built-in container: an exec, or a health check.
//!
//! The runtime leaves the program to the calling process, which so learns its exit code. A runtime that waits itself would
//! differ from the other: runc also waits until the program's children have closed its output.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use rustix::fs::{MemfdFlags, Mode};
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::{Pid, WaitOptions};
use rustix::termios::Winsize;
use serde::Deserialize;

use super::bundle::{Bundle, CONFIG, PID, PROBE, Plan, ROOTFS, RUNTIME_STATE, runtime_error};
use super::config::{ConsoleSize, Process};
use super::{apparmor, launch, terminal};
use crate::executor::container::environment;
use crate::linux::mark::Mark;
use crate::linux::spawn;
use skep_base::sys::error::Context as _;
use skep_base::types::workload::stream::{ExecSpec, WindowSize};

/// A child of this process in a session of its own.
pub struct Program {
    pub pid: Pid,
    pub input: File,
    pub stdout: File,
    /// `None` with a terminal.
    pub stderr: Option<File>,
    /// That of its descendants, if their orphans do not come to this process.
    pub mark: Option<Mark>,
}

/// The working directory is the container's bundle. This process must have only one thread.
pub fn start(spec: &ExecSpec) -> io::Result<Program> {
    let plan = Bundle(Path::new(".")).plan().context("cannot read the container's plan")?;
    let process = process(spec, &plan)?;
    let mark = Mark::set();
    let start = || -> io::Result<_> {
        prepare()?;
        let Some(size) = spec.terminal else {
            let input = io::pipe()?;
            let stdout = io::pipe()?;
            let stderr = io::pipe()?;
            let pid = run_runtime(&plan, process, Streams::Own([input.0.into(), stdout.1.into(), stderr.1.into()]))?;
            let [input, stdout, stderr] = [OwnedFd::from(input.1), stdout.0.into(), stderr.0.into()].map(File::from);
            return Ok(Program { pid, input, stdout, stderr: Some(stderr), mark });
        };
        // The bundle's own path may be too long for a socket.
        let socket = format!("/proc/{}/cwd/{ROOTFS}/socket", std::process::id());
        let listener = UnixListener::bind(&socket)?;
        let pid = run_runtime(&plan, process, Streams::Terminal(&socket))?;
        let master = terminal::receive_master(&listener)?;
        resize(&master, size);
        Ok(Program { pid, input: master.try_clone()?, stdout: master, stderr: None, mark })
    };
    start().context("cannot start the program")
}

/// Runs the health check with this process's output, and returns its exit code. It has the conditions of [`start`].
pub fn probe() -> io::Result<i32> {
    let run = || {
        let plan = Bundle(Path::new(".")).plan()?;
        let process = serde_json::from_slice(&fs::read(PROBE)?)?;
        let input = io::pipe()?.0;
        let output = || io::stdout().as_fd().try_clone_to_owned();
        prepare()?;
        run_runtime(&plan, process, Streams::Own([input.into(), output()?, output()?])).map(wait)
    };
    run().context("cannot start the health check")
}

/// The exit code as a shell shows it. Also reaps the orphans that this process inherits meanwhile.
pub fn wait(pid: Pid) -> i32 {
    while let Ok(Some((child, status))) = rustix::io::retry_on_intr(|| rustix::process::wait(WaitOptions::empty())) {
        if child == pid {
            return status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal)).unwrap_or(-1);
        }
    }
    -1
}

/// The standard streams of a program.
enum Streams<'a> {
    Own([OwnedFd; 3]),
    /// The runtime sends the master to this socket.
    Terminal(&'a str),
}

fn prepare() -> io::Result<()> {
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    // The runtime passes this on, whereas it sets the usual one for a container's first process.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    // The runtime's files go to a tmpfs that only this process sees, so it also works on a full disk, and a
    // health check writes nothing to the disk.
    spawn::unshare_mounts()?;
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
    Ok(rustix::mount::mount("exec", ROOTFS, "tmpfs", MountFlags::empty(), c"mode=700")?)
}

/// Returns the pid of the program.
fn run_runtime(plan: &Plan, mut process: Process, streams: Streams<'_>) -> io::Result<Pid> {
    let profile = process.apparmor_profile.take().map(apparmor::reload);
    process.apparmor_profile = profile.transpose()?.flatten();
    // crun 1.8 leaves the program the score that it inherits.
    process.oom_score_adj.iter().try_for_each(|score| fs::write("/proc/self/oom_score_adj", score.to_string()))?;
    // The variables may hold passwords.
    let mut file = File::from(rustix::fs::memfd_create("process", MemfdFlags::CLOEXEC)?);
    file.write_all(&serde_json::to_vec(&process)?).and_then(|()| file.rewind())?;
    let [pid_file, log] = ["pid", "log"].map(|name| format!("{ROOTFS}/{name}"));
    let mut command = Command::new(&plan.runtime);
    // crun before 1.19 mounts its own binary on a temporary file in this directory, by default `/tmp` (`try_bindfd` in its
    // `cloned_binary.c`). Later versions do so on a kernel that lacks the new calls for mounts.
    command.env("_LIBCONTAINER_STATEDIR", absolute(ROOTFS)?);
    command.arg("--root").arg(state_root(plan)?).arg("--log").arg(absolute(&log)?);
    command.args(["--log-format", "json", "exec", "--detach", "--pid-file"]).arg(absolute(&pid_file)?);
    command.arg("--process").arg(format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
    match streams {
        Streams::Own(streams) => {
            for stream in &streams {
                launch::give_stream(stream, &process.user);
            }
            let [input, stdout, stderr] = streams;
            command.stdin(input).stdout(stdout).stderr(stderr)
        }
        Streams::Terminal(socket) => {
            let null = std::process::Stdio::null;
            command.args(["--tty", "--console-socket", socket]).stdin(null()).stdout(null()).stderr(null())
        }
    };
    let is_started = command.arg(plan.task.to_string()).status()?.success();
    if is_started && let Some(pid) = Bundle(Path::new(".")).pid(&pid_file).and_then(Pid::from_raw) {
        return Ok(pid);
    }
    let log = fs::read_to_string(&log).unwrap_or_default();
    Err(io::Error::other(runtime_error(&log).unwrap_or_else(|| "the runtime has failed".to_owned())))
}

/// Returns the runtime's `--root` for one exec.
///
/// runc before 1.1.15 creates a temporary file beside the container's state (`try_bindfd` in its `cloned_binary.c`), and
/// sets `_LIBCONTAINER_STATEDIR` itself. So runc gets a copy of that state on the tmpfs. An exec never changes the state.
fn state_root(plan: &Plan) -> io::Result<PathBuf> {
    let id = plan.task.to_string();
    let original = Path::new(RUNTIME_STATE).join(&id).join(RUNC_STATE);
    if !original.exists() {
        return absolute(RUNTIME_STATE);
    }
    let root = absolute(ROOTFS)?.join("state");
    let dir = root.join(&id);
    fs::create_dir_all(&dir)?;
    fs::copy(original, dir.join(RUNC_STATE))?;
    Ok(root)
}

/// The container's first process, with the changes of the spec.
fn process(spec: &ExecSpec, plan: &Plan) -> io::Result<Process> {
    #[derive(Deserialize)]
    struct Saved {
        process: Process,
    }
    let read = || io::Result::Ok(serde_json::from_slice::<Saved>(&fs::read(CONFIG)?)?.process);
    let mut process = read().context("cannot read the container's configuration")?;
    process.args = spec.argv.clone();
    process.terminal = spec.terminal.is_some();
    process.console_size = spec.terminal.map(|size| ConsoleSize { height: size.rows, width: size.columns });
    if !spec.dir.is_empty() {
        process.cwd = Path::new("/").join(&spec.dir);
    }
    if !spec.user.is_empty() {
        let pid = Bundle(Path::new(".")).pid(PID).context("the container is not running")?;
        let (user, home) =
            launch::resolve_user(Path::new(&format!("/proc/{pid}/root")), &spec.user, &plan.description.groups)?;
        process.user = user;
        process.env = launch::with_home(plan.description.env.clone(), &home);
    }
    let term = spec.terminal.map(|_| "TERM=xterm".to_owned());
    process.env = environment(term.into_iter().chain(process.env).chain(spec.env.clone()));
    Ok(process)
}

pub fn resize(master: &File, WindowSize { rows, columns }: WindowSize) {
    // It fails for a pipe, which has no size.
    let _ =
        rustix::termios::tcsetwinsize(master, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 });
}

/// The file in which runc keeps the state of a running container. crun has no file of this name.
const RUNC_STATE: &str = "state.json";

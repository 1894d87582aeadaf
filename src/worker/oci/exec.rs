//! Starts a further program in a built-in container.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, absolute};
use std::process::{Command, Stdio};

use rustix::fs::{MemfdFlags, Mode};
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::Pid;
use rustix::termios::Winsize;
use serde::Deserialize;

use super::bundle::{Bundle, CONFIG, PID, Plan, ROOTFS, RUNTIME_STATE, runtime_error};
use super::config::{ConsoleSize, Process};
use super::paths::cannot;
use super::{launch, terminal};
use crate::base::types::workload::stream::{ExecSpec, WindowSize};
use crate::worker::executor::container::environment;
use crate::worker::linux::spawn;

/// A child of this process that leads a session.
pub struct Program {
    pub pid: Pid,
    pub input: File,
    pub stdout: File,
    /// `None` with a terminal.
    pub stderr: Option<File>,
}

/// The working directory is the container's bundle. This process must have only one thread.
pub fn start(spec: &ExecSpec) -> Result<Program, String> {
    let plan = Bundle(Path::new(".")).plan().map_err(cannot("read the container's plan"))?;
    let process = process(spec, &plan)?;
    // The runtime leaves the program to this process, which so learns its exit code.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid())).map_err(cannot("start the program"))?;
    // The runtime passes this on, whereas it sets the usual one for a container's first process.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let [pid_file, log, socket] = ["pid", "log", "socket"].map(|name| format!("{ROOTFS}/{name}"));
    let run = || {
        // The runtime's files go to a tmpfs that only this process sees, so an exec also works on a full disk.
        spawn::unshare_mounts()?;
        rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
        rustix::mount::mount("exec", ROOTFS, "tmpfs", MountFlags::empty(), c"mode=700")?;
        // The variables may hold passwords.
        let mut file = File::from(rustix::fs::memfd_create("process", MemfdFlags::CLOEXEC)?);
        file.write_all(&serde_json::to_vec(&process)?).and_then(|()| file.rewind())?;
        let mut command = Command::new(&plan.runtime);
        command.arg("--root").arg(absolute(RUNTIME_STATE)?).arg("--log").arg(absolute(&log)?);
        command.args(["--log-format", "json", "exec", "--detach", "--pid-file"]).arg(absolute(&pid_file)?);
        command.arg("--process").arg(format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
        // The bundle's own path may be too long for a socket.
        let socket = format!("/proc/{}/cwd/{socket}", std::process::id());
        let listener = spec.terminal.map(|_| UnixListener::bind(&socket)).transpose()?;
        let stream = || if listener.is_some() { Stdio::null() } else { Stdio::piped() };
        command.args(listener.iter().flat_map(|_| ["--tty", "--console-socket", &socket]));
        let mut runtime =
            command.arg(plan.task.to_string()).stdin(stream()).stdout(stream()).stderr(stream()).spawn()?;
        let pipes = (runtime.stdin.take(), runtime.stdout.take(), runtime.stderr.take());
        let is_started = runtime.wait()?.success();
        let Some(pid) = Bundle(Path::new(".")).pid(&pid_file).and_then(Pid::from_raw).filter(|_| is_started) else {
            let log = fs::read_to_string(&log).unwrap_or_default();
            return Err(io::Error::other(runtime_error(&log).unwrap_or_else(|| "the runtime has failed".to_owned())));
        };
        let open = |pipe: Option<OwnedFd>| pipe.map(File::from).ok_or(io::ErrorKind::BrokenPipe);
        let Some((listener, size)) = listener.zip(spec.terminal) else {
            let (input, stdout) = (open(pipes.0.map(Into::into))?, open(pipes.1.map(Into::into))?);
            return Ok(Program { pid, input, stdout, stderr: Some(open(pipes.2.map(Into::into))?) });
        };
        let master = terminal::receive_master(&listener)?;
        resize(&master, size);
        Ok(Program { pid, input: master.try_clone()?, stdout: master, stderr: None })
    };
    run().map_err(cannot("start the program"))
}

/// The container's first process, with the changes of the spec.
fn process(spec: &ExecSpec, plan: &Plan) -> Result<Process, String> {
    #[derive(Deserialize)]
    struct Saved {
        process: Process,
    }
    let read = || Ok(serde_json::from_slice::<Saved>(&fs::read(CONFIG)?)?.process);
    let mut process = read().map_err(cannot::<io::Error>("read the container's configuration"))?;
    (process.args, process.terminal) = (spec.argv.clone(), spec.terminal.is_some());
    let term = spec.terminal.map(|_| "TERM=xterm".to_owned());
    process.env = environment(term.into_iter().chain(process.env).chain(spec.env.clone()));
    process.console_size = spec.terminal.map(|size| ConsoleSize { height: size.rows, width: size.columns });
    if !spec.dir.is_empty() {
        process.cwd = Path::new("/").join(&spec.dir);
    }
    if !spec.user.is_empty() {
        let pid = Bundle(Path::new(".")).pid(PID).ok_or("the container is not running")?;
        process.user =
            launch::resolve_user(Path::new(&format!("/proc/{pid}/root")), &spec.user, &plan.description.groups)?;
    }
    Ok(process)
}

pub fn resize(master: &File, WindowSize { rows, columns }: WindowSize) {
    // It fails for a pipe, which has no size.
    let _ =
        rustix::termios::tcsetwinsize(master, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 });
}

//! Runs a further program in a container, for a helper process whose connection then carries [`Message`]s both ways.
//!
//! The program is killed when the connection closes.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, absolute};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, Mode};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags};
use rustix::process::{Pid, Signal, WaitOptions};
use rustix::termios::Winsize;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, CONFIG, PID, Plan, ROOTFS, RUNTIME_STATE, runtime_error};
use super::config::Process;
use super::paths::cannot;
use super::{launch, terminal};
use crate::base::sys::thread;
use crate::worker::executor::container::environment;
use crate::worker::executor::pool::lock;
use crate::worker::linux::spawn;

/// An empty `user` or `dir` means the container's own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecSpec {
    pub argv: Vec<String>,
    pub env: Vec<String>,
    pub user: String,
    pub dir: String,
    /// The rows and columns of its terminal, if it has one.
    pub terminal: Option<(u16, u16)>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    // To the helper.
    Input(#[serde(with = "serde_bytes")] Vec<u8>),
    InputEnd,
    Resize { rows: u16, columns: u16 },
    // From the helper. The first is `Started` or `Failed`, and the last after a start is `Exited`.
    Started { pid: i32 },
    Failed(String),
    Stdout(#[serde(with = "serde_bytes")] Vec<u8>),
    Stderr(#[serde(with = "serde_bytes")] Vec<u8>),
    Exited { code: i32 },
}

impl Message {
    pub fn write(&self, mut connection: &UnixStream) -> io::Result<()> {
        let body = bincode::serialize(self).map_err(io::Error::other)?;
        connection.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body].concat())
    }

    pub fn read(connection: &mut impl Read) -> io::Result<Self> {
        let mut length = [0; 4];
        connection.read_exact(&mut length)?;
        let mut body = vec![0; (u32::from_be_bytes(length) as usize).min(2 * CHUNK_BYTES)];
        connection.read_exact(&mut body)?;
        bincode::deserialize(&body).map_err(io::Error::other)
    }
}

/// The working directory is the container's bundle.
pub fn serve(spec: &ExecSpec, reader: BufReader<UnixStream>) -> io::Result<()> {
    let connection = reader.get_ref().try_clone()?;
    let Program { pid, input, stdout, stderr } = match start(spec) {
        Ok(program) => program,
        Err(error) => return Message::Failed(error).write(&connection),
    };
    // If nobody listens any more, the watcher kills the program.
    let _ = Message::Started { pid: pid.as_raw_nonzero().get() }.write(&connection);
    let has_exited = Arc::new(AtomicBool::new(false));
    let (watched, is_over, is_terminal) = (connection.try_clone()?, has_exited.clone(), spec.terminal.is_some());
    thread::spawn("input", move || feed(reader, input, is_terminal))?;
    thread::spawn("watcher", move || {
        // Without flags, only a connection that is closed in both directions ends the wait.
        while poll(&mut [PollFd::new(&watched, PollFlags::empty())], None) == Err(Errno::INTR) {}
        if !is_over.load(Ordering::SeqCst) {
            // The runtime has made it the leader of a session.
            let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        }
    })?;
    let (connection, has_exited) = (&Mutex::new(connection), &*has_exited);
    let code = std::thread::scope(|scope| {
        scope.spawn(|| copy_output(stdout, Message::Stdout, connection, has_exited));
        stderr.map(|stderr| scope.spawn(|| copy_output(stderr, Message::Stderr, connection, has_exited)));
        let code = wait(pid);
        has_exited.store(true, Ordering::SeqCst);
        code
    })?;
    // A client that is gone needs no exit code.
    let _ = Message::Exited { code }.write(&lock(connection));
    Ok(())
}

struct Program {
    pid: Pid,
    input: File,
    stdout: File,
    /// `None` with a terminal.
    stderr: Option<File>,
}

fn start(spec: &ExecSpec) -> Result<Program, String> {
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
        let Some((listener, (rows, columns))) = listener.zip(spec.terminal) else {
            let (input, stdout) = (open(pipes.0.map(Into::into))?, open(pipes.1.map(Into::into))?);
            return Ok(Program { pid, input, stdout, stderr: Some(open(pipes.2.map(Into::into))?) });
        };
        let master = terminal::receive_master(&listener)?;
        resize(&master, rows, columns);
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
    process.console_size = spec.terminal.map(|(height, width)| super::config::ConsoleSize { height, width });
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

fn feed(mut reader: BufReader<UnixStream>, input: File, is_terminal: bool) {
    let mut input = Some(input);
    while let Ok(message) = Message::read(&mut reader) {
        match (message, &mut input) {
            // A program may close its input at any time.
            (Message::Input(bytes), Some(file)) => drop(file.write_all(&bytes)),
            (Message::Resize { rows, columns }, Some(master)) => resize(master, rows, columns),
            (Message::InputEnd, _) if !is_terminal => input = None,
            _ => {}
        }
    }
}

fn resize(master: &File, rows: u16, columns: u16) {
    // It fails for a pipe, which has no size.
    let _ =
        rustix::termios::tcsetwinsize(master, Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 });
}

/// Descendants may keep the pipe open and write on, so after the exit only what a pipe can hold is copied.
fn copy_output(
    mut output: File,
    wrap: fn(Vec<u8>) -> Message,
    connection: &Mutex<UnixStream>,
    has_exited: &AtomicBool,
) {
    let (mut buffer, mut left_bytes) = (vec![0; CHUNK_BYTES], LARGEST_PIPE_BYTES);
    while left_bytes > 0 {
        let is_last = has_exited.load(Ordering::SeqCst);
        match poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&OUTPUT_POLL)) {
            Ok(0) if is_last => return,
            Ok(0) | Err(Errno::INTR) => continue,
            _ => {}
        }
        let Ok(count @ 1..) = output.read(&mut buffer) else { return };
        if wrap(buffer[..count].to_vec()).write(&lock(connection)).is_err() {
            return;
        }
        left_bytes = left_bytes.saturating_sub(if is_last { count } else { 0 });
    }
}

/// The exit code as a shell shows it.
fn wait(pid: Pid) -> io::Result<i32> {
    let (_, status) = rustix::io::retry_on_intr(|| rustix::process::waitpid(Some(pid), WaitOptions::empty()))?
        .ok_or(io::ErrorKind::NotFound)?;
    Ok(status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal)).unwrap_or(-1))
}

/// The most data in one message.
pub const CHUNK_BYTES: usize = 64 << 10;
const LARGEST_PIPE_BYTES: usize = 1 << 20;
const OUTPUT_POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

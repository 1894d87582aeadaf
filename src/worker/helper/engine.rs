//! Has an engine run a program in one of its containers.
//!
//! The Engine API can neither signal nor end an exec, so this process does that by the pid which the engine names.

use std::io::{self, BufReader, Read, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, unbounded};
use serde_json::{Value, json};

use super::exec::{Control, attend, kill_session, signal_group};
use super::read_ahead::MAX_TAIL_BYTES;
use crate::docker::Engine;
use crate::linux::procfs::ProcessId;
use crate::target::{Target, member_of};
use skep_base::http::{self, Frame};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::stream::{CHUNK_BYTES, ExecSpec, Message, WindowSize};
use skep_transport::stream::Stream;

/// Returns the last message of the stream.
pub fn exec(socket: &Path, target: &Target, spec: &ExecSpec, stream: &Stream) -> io::Result<Message> {
    let (exec, mut output) = Exec::start(socket, &target.cgroup_name, spec)?;
    let exec = Arc::new(exec);
    exec.begin(exec.clone(), spec.terminal, stream)?;
    let first = read(&mut output, spec.terminal.is_some());
    if let Ok(Some(Message::Data(bytes))) = &first
        && exec.has_failed_to_start(bytes)
    {
        return Ok(Message::NotStarted(String::from_utf8_lossy(bytes).trim().to_owned()));
    }
    let copied = exec.copy_all(first, output, spec.terminal.is_some(), stream);
    let code = copied.and_then(|()| exec.exit_code());
    code.map(|code| Message::Exited { code }).inspect_err(|_| exec.kill())
}

/// An exec, or the first process of a container.
pub struct Exec {
    engine: Engine,
    /// `/exec/ID` or `/containers/ID`.
    path: String,
    container: String,
    connection: UnixStream,
    has_exited: AtomicBool,
}

impl Exec {
    fn start(socket: &Path, container: &str, spec: &ExecSpec) -> io::Result<(Self, BufReader<UnixStream>)> {
        let engine = Engine::unversioned(socket);
        let is_terminal = spec.terminal.is_some();
        let config = json!({
            "Cmd": spec.argv,
            "Env": spec.env,
            "User": spec.user,
            "WorkingDir": if spec.dir.is_empty() { Default::default() } else { Path::new("/").join(&spec.dir) },
            "Tty": is_terminal,
            "ConsoleSize": spec.terminal.map(|size| [size.rows, size.columns]),
            "AttachStdin": true,
            "AttachStdout": true,
            "AttachStderr": true,
        });
        let created = engine.call("POST", &format!("/containers/{container}/exec"), Some(&config))?;
        let path = format!("/exec/{}", created["Id"].as_str().unwrap_or_default());
        let output = engine.hijack(&format!("{path}/start"), Some(&json!({ "Tty": is_terminal })))?;
        let container = container.to_owned();
        let connection = output.get_ref().try_clone()?;
        Ok((Self { engine, path, container, connection, has_exited: AtomicBool::new(false) }, output))
    }

    /// Connects to a container that has not started.
    pub fn attach(socket: &Path, container: &str, is_terminal: bool) -> io::Result<(Arc<Self>, BufReader<UnixStream>)> {
        let engine = Engine::unversioned(socket);
        let path = format!("/containers/{container}");
        // An empty value turns the keys off in Podman. Docker has them only for a terminal, and cannot do without.
        let keys = if is_terminal { "ctrl-%5E,ctrl-%5D,ctrl-%5E,ctrl-%5D,ctrl-%5E" } else { "" };
        let target = format!("{path}/attach?stream=1&stdin=1&stdout=1&stderr=1&detachKeys={keys}");
        let output = engine.hijack(&target, None)?;
        let connection = output.get_ref().try_clone()?;
        let container = container.to_owned();
        let has_exited = AtomicBool::new(false);
        Ok((Arc::new(Self { engine, path, container, connection, has_exited }), output))
    }

    /// Of a container.
    pub fn has_started(&self) -> bool {
        self.state().is_ok_and(|it| it["Running"] == true || it["Status"] == "exited" && it["Error"] == "")
    }

    /// Copies the container's output to the stream, and returns the exit code. `main` is its first process.
    pub fn serve(
        &self,
        main: Option<ProcessId>,
        mut output: impl Read,
        is_terminal: bool,
        stream: &Stream,
    ) -> io::Result<i32> {
        self.copy_all(read(&mut output, is_terminal), output, is_terminal, stream)?;
        // An engine ends the output only at the exit. If it restarts, the container may live on and write to nobody.
        let deadline = monotonic() + EXIT_PATIENCE;
        while main.is_some_and(ProcessId::is_alive) {
            if monotonic() >= deadline {
                bail!("lost the engine, and with it the rest of the output");
            }
            std::thread::sleep(10 * FIRST_PAUSE);
        }
        self.exit_code()
    }

    /// Tells the client that the program runs, and passes the client's messages to `control` from now on.
    pub fn begin(
        self: &Arc<Self>,
        mut control: impl Control,
        terminal: Option<WindowSize>,
        stream: &Stream,
    ) -> io::Result<()> {
        // If nobody listens any more, the watcher kills the program.
        let _ = stream.send(&Message::Started { pid: 0 });
        if let Some(size) = terminal {
            control.resize(size);
        }
        let watched = self.clone();
        attend(stream, control, terminal.is_some(), None, move || watched.kill()).inspect_err(|_| self.kill())
    }

    fn copy_all(
        &self,
        first: io::Result<Option<Message>>,
        mut output: impl Read,
        is_terminal: bool,
        stream: &Stream,
    ) -> io::Result<()> {
        let messages = std::iter::once(first).chain(std::iter::repeat_with(|| read(&mut output, is_terminal)));
        self.copy(messages.map_while(Result::transpose), stream)
    }

    fn state(&self) -> io::Result<Value> {
        let found = self.engine.call("GET", &format!("{}/json", self.path), None)?;
        Ok(found.get("State").cloned().unwrap_or(found))
    }

    /// Docker writes why a program did not start to its output.
    fn has_failed_to_start(&self, output: &[u8]) -> bool {
        ["OCI runtime exec failed", "unable to find "].iter().any(|start| output.starts_with(start.as_bytes()))
            && self.state().is_ok_and(|it| it["Pid"] == 0 && it["ExitCode"].is_i64())
    }

    /// Docker discards the output that it still holds two seconds after the exit. So from the exit on, that output is
    /// read at once, however slow the client is.
    ///
    /// The exit is read from `/proc`. A current Docker answers no request about the exec during those two seconds, so even
    /// the request for the pid needs a thread of its own.
    fn copy(&self, messages: impl Iterator<Item = io::Result<Message>>, stream: &Stream) -> io::Result<()> {
        let process = OnceLock::<Option<ProcessId>>::new();
        let room_bytes = || match process.get() {
            Some(Some(process)) if process.is_alive() => 0,
            // The engine may only be slow, so there must still be room for the tail afterwards.
            None => MAX_TAIL_BYTES,
            Some(_) => 2 * MAX_TAIL_BYTES,
        };
        std::thread::scope(|scope| {
            scope.spawn(|| process.get_or_init(|| self.process()));
            let (queue, queued) = unbounded::<Message>();
            let (report_sent, sent) = unbounded::<usize>();
            scope.spawn(move || {
                for message in queued.iter().take_while(|message| stream.send(message).is_ok()) {
                    let _ = report_sent.send(payload_bytes(&message));
                }
            });
            let mut queued_bytes = 0;
            for message in messages {
                let message = message.map_err(|error| io::Error::other(format!("lost the engine: {error}")))?;
                queued_bytes += payload_bytes(&message);
                // A client that is gone takes nothing, and the watcher ends this loop.
                let _ = queue.send(message);
                queued_bytes -= sent.try_iter().sum::<usize>();
                while queued_bytes > READ_AHEAD_BYTES && queued_bytes > room_bytes() {
                    match sent.recv_timeout(STALL_POLL) {
                        Ok(bytes) => queued_bytes -= bytes,
                        Err(RecvTimeoutError::Timeout) => {}
                        Err(RecvTimeoutError::Disconnected) => queued_bytes = 0,
                    }
                }
            }
            Ok(())
        })
    }

    /// The engine notes the exit a moment after the end of the output. A program may also close its output and go on.
    fn exit_code(&self) -> io::Result<i32> {
        let mut pause = FIRST_PAUSE;
        loop {
            let state = self.state()?;
            if state["Running"] != true
                && let Some(code) = state["ExitCode"].as_i64()
            {
                self.has_exited.store(true, SeqCst);
                return Ok(code.try_into().unwrap_or(-1));
            }
            std::thread::sleep(pause);
            pause = Backoff::new(FIRST_PAUSE, STALL_POLL).after(pause);
        }
    }

    /// Waits for a start that is under way. `None` once the program has ended.
    pub fn process(&self) -> Option<ProcessId> {
        let deadline = monotonic() + START_TIMEOUT;
        while !self.has_exited.load(SeqCst) && monotonic() < deadline {
            let state = self.state().ok().filter(|state| state["Running"] == true || state["ExitCode"].is_null())?;
            match state["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()) {
                Some(pid @ 1..) => return member_of(&self.container, pid),
                _ => std::thread::sleep(10 * FIRST_PAUSE),
            }
        }
        None
    }

    fn kill(&self) {
        if let Some(process) = self.process() {
            kill_session(process.pid);
        }
    }
}

impl Control for Arc<Exec> {
    fn write(&mut self, bytes: &[u8]) {
        let _ = (&self.connection).write_all(bytes);
    }

    fn close_input(&mut self) {
        let _ = self.connection.shutdown(Shutdown::Write);
    }

    fn resize(&mut self, WindowSize { rows, columns }: WindowSize) {
        let _ = self.engine.call("POST", &format!("{}/resize?h={rows}&w={columns}", self.path), None);
    }

    fn signal(&mut self, signal: i32) {
        if let Some(process) = self.process() {
            signal_group(process.pid, signal);
        }
    }
}

/// `None` at the end. The output of a terminal has no frames.
fn read(output: &mut impl Read, is_terminal: bool) -> io::Result<Option<Message>> {
    let read = if is_terminal {
        let mut bytes = vec![0; CHUNK_BYTES];
        output.read(&mut bytes).map(|count| (count > 0).then(|| Message::Data(bytes[..count].to_vec())))
    } else {
        Frame::read(output).map(|frame| {
            frame.map(|it| if it.stream == http::Stream::Stdout { Message::Data } else { Message::Stderr }(it.payload))
        })
    };
    // The engine closes the connection with the input that the program has not read.
    read.or_else(|error| if error.kind() == io::ErrorKind::ConnectionReset { Ok(None) } else { Err(error) })
}

fn payload_bytes(message: &Message) -> usize {
    match message {
        Message::Data(bytes) | Message::Stderr(bytes) => bytes.len(),
        _ => 0,
    }
}

const FIRST_PAUSE: Duration = Duration::from_millis(1);
const STALL_POLL: Duration = Duration::from_millis(250);
const EXIT_PATIENCE: Duration = Duration::from_millis(500);
const START_TIMEOUT: Duration = Duration::from_secs(30);
const READ_AHEAD_BYTES: usize = 2 * CHUNK_BYTES;

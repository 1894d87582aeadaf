//! `docker exec` in a built-in container, or in a task on another node. One request creates it, the next runs it on its own connection, and others resize and inspect it.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use rustix::event::{PollFd, PollFlags, poll};
use serde_json::json;

use super::super::exchange::{Call, Reply, TIMEOUT};
use super::{Route, builtin, remote};
use crate::docker_model::error::{ApiError, Result, refuse_if};
use crate::docker_model::json::model;
use skep_base::http::{self, Frame};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::types::Status;
use skep_base::types::access::Permission;
use skep_base::types::event;
use skep_base::types::workload::stream::{ExecSpec, Message, TaskAction, WindowSize, exit_code_of_failed_start};
use skep_transport::access::audit::{self, Action};
use skep_transport::access::witness::{Subject, Target};
use skep_transport::client::of_manager;
use skep_transport::stream::Stream;
use skep_worker::tasks::reach;

model! {
    struct ExecConfig {
        "Cmd" command: Vec<String>,
        "Env" env: Vec<String>,
        "User" user: String,
        "WorkingDir" dir: String,
        "Tty" tty: bool,
        "ConsoleSize" size: Vec<u64>,
        "AttachStdin" stdin: bool,
        "AttachStdout" stdout: bool,
        "AttachStderr" stderr: bool,
        "Privileged" is_privileged: bool,
    }

    struct ExecStart {
        "Detach" is_detached: bool,
    }
}

/// The execs that run, and the most recent others.
#[derive(Default)]
pub struct Execs(Mutex<VecDeque<Arc<Exec>>>);

struct Exec {
    id: String,
    container_id: String,
    open: Opener,
    config: ExecConfig,
    state: Mutex<State>,
}

/// Starts the program. Returns its stream, and its process id.
type Opener = Box<dyn Fn(ExecSpec) -> io::Result<(Stream, i32)> + Send + Sync>;

#[derive(Default)]
struct State {
    is_started: bool,
    pid: i32,
    exit_code: Option<i32>,
    /// What was last asked for.
    size: WindowSize,
    /// While the program runs.
    stream: Option<Stream>,
}

impl Execs {
    /// The route of a request for one of these execs. Any other is the engine's.
    pub fn route<'a>(&self, method: &str, path: &'a str) -> Option<(Route, &'a str)> {
        let (id, action) = path.strip_prefix("/exec/")?.split_once('/')?;
        let route: Route = match (method, action) {
            ("POST", "start") => (Permission::Exec, start),
            ("POST", "resize") => (Permission::Exec, resize),
            ("GET", "json") => (Permission::Exec, inspect),
            _ => return None,
        };
        lock(&self.0).iter().any(|exec| exec.id == id).then_some((route, id))
    }
}

pub fn create_builtin(call: &mut Call<'_>) -> Result<Reply> {
    let (view, container) = builtin::running_container(call)?;
    let plan = container.plan;
    let helpers = view.helpers();
    let principal = call.principal;
    let container_id = plan.container_id.clone();
    let witness = call.options.witness.clone();
    let open = move |spec: ExecSpec| {
        let action = Action::exec(&spec).aside(format_args!("task {}", plan.name));
        let action = action.about(Subject::at(event::Kind::Exec, Target::Task(plan.task)));
        let mut entry = audit::Entry::begin(module_path!(), principal, Some(action)).seen_by(witness.get());
        let started = reach::exec(&helpers, plan.task, spec).and_then(await_start);
        entry.end_with(if started.is_ok() { "ok" } else { "not started" });
        started
    };
    create(call, container_id, Box::new(open))
}

pub fn create_remote(call: &mut Call<'_>) -> Result<Reply> {
    let task = remote::running_task(call)?;
    let dialer = call.manager()?.dialer();
    let container_id = remote::container_id(&task);
    let open = move |spec| {
        await_start(
            dialer.reach(&task, TaskAction::Exec(spec), TIMEOUT).map_err(|status| io::Error::other(status.message))?,
        )
    };
    create(call, container_id, Box::new(open))
}

fn await_start(stream: Stream) -> io::Result<(Stream, i32)> {
    match stream.receive().map_err(|status| io::Error::other(of_manager(status).message))? {
        Message::Started { pid } => Ok((stream, pid)),
        Message::NotStarted(why) => bail!("{why}"),
        _ => bail!("the task's node has not started the program"),
    }
}

fn create(call: &Call<'_>, container_id: String, open: Opener) -> Result<Reply> {
    let config = call.json::<ExecConfig>()?;
    refuse_if(config.is_privileged, "Privileged", "it works only on the container's own node, with an engine")?;
    if config.command.is_empty() {
        return Err(ApiError::invalid("No exec command specified"));
    }
    if call.body.len() > MAX_CONFIG_BYTES {
        return Err(ApiError::new(413, format!("an exec takes at most {} KiB", MAX_CONFIG_BYTES >> 10)));
    }
    let id: String = (0..4).map(|_| format!("{:016x}", OsEntropy.next_u64())).collect();
    let side = |index: usize| config.size.get(index).and_then(|it| (*it).try_into().ok()).unwrap_or(0);
    let state = Mutex::new(State { size: WindowSize { rows: side(0), columns: side(1) }, ..State::default() });
    let mut all = lock(&call.options.execs.0);
    if all.len() >= KEPT_EXECS {
        let idle = all.iter().position(|exec| !lock(&exec.state).is_running());
        all.remove(idle.ok_or_else(|| ApiError::new(503, format!("{KEPT_EXECS} execs are running")))?);
    }
    all.push_back(Arc::new(Exec { id: id.clone(), container_id, open, config, state }));
    Ok(Reply::json(201, &json!({ "Id": id })))
}

fn start(call: &mut Call<'_>) -> Result<Reply> {
    let exec = find(call)?;
    let request = call.json::<ExecStart>()?;
    let size = {
        let mut state = lock(&exec.state);
        if std::mem::replace(&mut state.is_started, true) {
            return Err(ApiError::new(409, format!("exec {} has already been started", exec.id)));
        }
        state.size
    };
    let ExecConfig { command, env, user, dir, tty, .. } = &exec.config;
    let argv = command.clone();
    let env = env.clone();
    let user = user.clone();
    let dir = dir.clone();
    let stream = (exec.open)(ExecSpec { argv, env, user, dir, terminal: tty.then_some(size) });
    let started = stream.map(|(stream, pid)| exec.record_start(stream, pid, size)).map_err(|error| error.to_string());
    match &started {
        Ok(_) if !tty && (request.is_detached || !exec.config.stdin) => exec.send(&Message::End),
        Ok(_) => {}
        Err(error) => lock(&exec.state).exit_code = Some(exit_code_of_failed_start(error).into()),
    }
    if request.is_detached {
        let stream = started.map_err(|why| ApiError::new(500, why))?;
        let spawned = thread::spawn("docker-api-exec", move || exec.copy_output(&stream, &mut io::sink()));
        return spawned.map(|_| Reply::empty(200)).map_err(|error| ApiError::new(500, error.to_string()));
    }
    Ok(Reply::Hijack(Box::new(move |mut client, early| match started {
        Ok(stream) => exec.attach(&stream, client, early),
        Err(error) => client.write_all(&exec.complaint(&error)),
    })))
}

fn resize(call: &mut Call<'_>) -> Result<Reply> {
    let side = |name| call.query.get(name).and_then(|text| text.parse().ok());
    let (rows, columns) = side("h").zip(side("w")).ok_or_else(|| ApiError::invalid("h and w must be numbers"))?;
    let exec = find(call)?;
    lock(&exec.state).size = WindowSize { rows, columns };
    exec.send(&Message::Resize(WindowSize { rows, columns }));
    Ok(Reply::empty(200))
}

fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let exec = find(call)?;
    let state = lock(&exec.state);
    let config = &exec.config;
    let process = json!({
        "tty": config.tty,
        "entrypoint": config.command[0],
        "arguments": config.command[1..],
        "privileged": false,
        "user": config.user,
    });
    let shown = json!({
        "ID": exec.id,
        "ContainerID": exec.container_id,
        "Running": state.is_running(),
        "ExitCode": state.exit_code,
        "Pid": state.pid,
        "OpenStdin": config.stdin,
        "OpenStdout": config.stdout,
        "OpenStderr": config.stderr,
        "ProcessConfig": process,
    });
    Ok(Reply::json(200, &shown))
}

fn find(call: &Call<'_>) -> Result<Arc<Exec>> {
    let found = lock(&call.options.execs.0).iter().find(|exec| exec.id == call.id).cloned();
    found.ok_or_else(|| ApiError::new(404, format!("No such exec instance: {:.200}", call.id)))
}

impl State {
    const fn is_running(&self) -> bool {
        self.is_started && self.exit_code.is_none()
    }
}

impl Exec {
    /// `size` is what the terminal was created with.
    fn record_start(&self, stream: Stream, pid: i32, size: WindowSize) -> Stream {
        let mut state = lock(&self.state);
        state.pid = pid;
        state.stream = Some(stream.clone());
        let resized = (state.size != size).then_some(state.size);
        drop(state);
        if let Some(size) = resized {
            self.send(&Message::Resize(size));
        }
        stream
    }

    /// Nothing is sent to a program that has ended.
    fn send(&self, message: &Message) {
        let stream = lock(&self.state).stream.clone();
        if let Some(stream) = &stream {
            let _ = stream.send(message);
        }
    }

    fn attach(&self, stream: &Stream, mut client: &UnixStream, early: Vec<u8>) -> io::Result<()> {
        std::thread::scope(|scope| {
            let named = |name: &str| std::thread::Builder::new().name(name.to_owned());
            let input = named("docker-api-send").spawn_scoped(scope, move || {
                // Docker's client closes its input at once without `-i`, which must not type Ctrl-D.
                if stream.send_all(early.chain(client), |_| {}).is_ok() && self.config.stdin {
                    self.send(&Message::End);
                }
            });
            // A thread of its own, because the other one blocks while the program reads no input.
            let watcher = named("docker-api-watch").spawn_scoped(scope, move || {
                while poll(&mut [PollFd::new(client, PollFlags::empty())], None) == Err(rustix::io::Errno::INTR) {}
                stream.close();
            });
            if input.is_err() || watcher.is_err() {
                stream.close();
            }
            self.copy_output(stream, &mut client);
            client.shutdown(Shutdown::Both)
        })
    }

    /// Returns with the exit code set, which a client asks for as soon as its connection closes.
    fn copy_output(&self, stream: &Stream, client: &mut impl io::Write) {
        let (code, why) = loop {
            let bytes = match stream.receive().map_err(of_manager) {
                Ok(Message::Data(bytes)) if self.config.stdout => self.frame(http::Stream::Stdout, bytes),
                Ok(Message::Stderr(bytes)) if self.config.stderr => self.frame(http::Stream::Stderr, bytes),
                Ok(Message::Exited { code }) => break (code, None),
                Ok(Message::NotStarted(why)) => break (exit_code_of_failed_start(&why).into(), Some(why)),
                Ok(_) => continue,
                Err(Status { message, .. }) => break (KILLED, Some(message)),
            };
            if client.write_all(&bytes).is_err() {
                break (KILLED, None);
            }
        };
        // The client may be gone.
        let _ = why.map(|why| client.write_all(&self.complaint(&why)));
        let mut state = lock(&self.state);
        state.exit_code = Some(code);
        state.stream = None;
        drop(state);
        // Kills a program that still runs, and ends a send that blocks.
        stream.close();
    }

    /// Docker's clients show only what comes as output, and then ask for the exit code.
    fn complaint(&self, why: &str) -> Vec<u8> {
        self.frame(http::Stream::Stderr, format!("{why}\r\n").into_bytes())
    }

    /// The output of a terminal has no frames.
    fn frame(&self, stream: http::Stream, payload: Vec<u8>) -> Vec<u8> {
        if self.config.tty {
            return payload;
        }
        let mut bytes = Vec::new();
        Frame { stream, payload }.encode(&mut bytes);
        bytes
    }
}

const KEPT_EXECS: usize = 256;
const MAX_CONFIG_BYTES: usize = 256 << 10;
const KILLED: i32 = 128 + libc::SIGKILL;

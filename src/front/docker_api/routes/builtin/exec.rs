//! `docker exec`: one request creates it, the next runs it on its own connection, and others resize and inspect it.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};

use rustix::event::{PollFd, PollFlags, poll};
use serde_json::json;

use super::super::super::error::{ApiError, Result, refuse_if};
use super::super::super::exchange::{Call, Reply};
use super::super::super::json::model;
use super::{internal, running_container, view};
use crate::base::http::{Frame, Stream};
use crate::base::sys::entropy::{Entropy as _, OsEntropy};
use crate::base::sys::thread;
use crate::worker::executor::pool::lock;
use crate::worker::oci::bundle::Plan;
use crate::worker::oci::exec::{CHUNK_BYTES, ExecSpec, Message};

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
    plan: Arc<Plan>,
    config: ExecConfig,
    state: Mutex<State>,
    /// The connection to the helper, while the program runs. A write may block, so `state` has a lock of its own.
    helper: Mutex<Option<UnixStream>>,
}

#[derive(Default)]
struct State {
    is_started: bool,
    pid: i32,
    exit_code: Option<i32>,
    /// The rows and columns that were last asked for.
    size: (u16, u16),
}

pub fn create(call: &mut Call<'_>) -> Result<Reply> {
    let (config, (_, container)) = (call.json::<ExecConfig>()?, running_container(call)?);
    refuse_if(config.is_privileged, "Privileged", "it needs a node with an engine")?;
    if config.command.is_empty() {
        return Err(ApiError::invalid("No exec command specified"));
    }
    if call.body.len() > MAX_CONFIG_BYTES {
        return Err(ApiError::new(413, format!("an exec takes at most {} KiB", MAX_CONFIG_BYTES >> 10)));
    }
    let id = String::from_iter((0..4).map(|_| format!("{:016x}", OsEntropy.next_u64())));
    let side = |index: usize| config.size.get(index).and_then(|it| (*it).try_into().ok()).unwrap_or(0);
    let state = Mutex::new(State { size: (side(0), side(1)), ..State::default() });
    let mut all = lock(&call.options.execs.0);
    if all.len() >= KEPT_EXECS {
        let idle = all.iter().position(|exec| !lock(&exec.state).is_running());
        all.remove(idle.ok_or_else(|| ApiError::new(503, format!("{KEPT_EXECS} execs are running")))?);
    }
    all.push_back(Arc::new(Exec { id: id.clone(), plan: container.plan, config, state, helper: Mutex::default() }));
    Ok(Reply::json(201, &json!({ "Id": id })))
}

pub fn start(call: &mut Call<'_>) -> Result<Reply> {
    let (exec, request, view) = (find(call)?, call.json::<ExecStart>()?, view(call)?);
    let size = {
        let mut state = lock(&exec.state);
        if std::mem::replace(&mut state.is_started, true) {
            return Err(ApiError::new(409, format!("exec {} has already been started", exec.id)));
        }
        state.size
    };
    let ExecConfig { command, env, user, dir, tty, .. } = &exec.config;
    let (argv, env, user, dir) = (command.clone(), env.clone(), user.clone(), dir.clone());
    info!("exec of {:.200?} in task {}", argv[0], exec.plan.name);
    let helper = view.exec(exec.plan.task, ExecSpec { argv, env, user, dir, terminal: tty.then_some(size) });
    let started = helper.and_then(|helper| exec.await_start(helper, size));
    started.iter().for_each(|_| {
        if request.is_detached || !exec.config.stdin {
            exec.send(&Message::InputEnd)
        }
    });
    if let Err(error) = &started {
        lock(&exec.state).exit_code = Some(if error.contains("not found") { 127 } else { 126 });
    }
    if request.is_detached {
        let helper = started.map_err(internal)?;
        let spawned = thread::spawn("docker-api-exec", move || exec.copy_output(helper, &mut io::sink()));
        return spawned.map(|_| Reply::empty(200)).map_err(|error| internal(error.to_string()));
    }
    Ok(Reply::Hijack(Box::new(move |mut client, early| match started {
        Ok(helper) => exec.attach(helper, client, early),
        // Docker's clients show only what comes as output, and then ask for the exit code.
        Err(error) => client.write_all(&exec.frame(Stream::Stdout, format!("{error}\r\n").into_bytes())),
    })))
}

pub fn resize(call: &mut Call<'_>) -> Result<Reply> {
    let side = |name| call.query.get(name).and_then(|text| text.parse().ok());
    let (rows, columns) = side("h").zip(side("w")).ok_or_else(|| ApiError::invalid("h and w must be numbers"))?;
    let exec = find(call)?;
    lock(&exec.state).size = (rows, columns);
    exec.send(&Message::Resize { rows, columns });
    Ok(Reply::empty(200))
}

pub fn inspect(call: &mut Call<'_>) -> Result<Reply> {
    let exec = find(call)?;
    let (state, config) = (lock(&exec.state), &exec.config);
    let process = json!({
        "tty": config.tty,
        "entrypoint": config.command[0],
        "arguments": config.command[1..],
        "privileged": false,
        "user": config.user,
    });
    let shown = json!({
        "ID": exec.id,
        "ContainerID": exec.plan.container_id,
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
    fn await_start(
        &self,
        mut helper: BufReader<UnixStream>,
        size: (u16, u16),
    ) -> std::result::Result<BufReader<UnixStream>, String> {
        lock(&self.state).pid = match Message::read(&mut helper) {
            Ok(Message::Started { pid }) => pid,
            Ok(Message::Failed(error)) => return Err(error),
            Ok(_) | Err(_) => return Err("the shim has not started the program: see its log".to_owned()),
        };
        *lock(&self.helper) = Some(helper.get_ref().try_clone().map_err(|error| error.to_string())?);
        let (rows, columns) = lock(&self.state).size;
        if (rows, columns) != size {
            self.send(&Message::Resize { rows, columns });
        }
        Ok(helper)
    }

    /// Nothing is sent to a program that has ended.
    fn send(&self, message: &Message) {
        lock(&self.helper).iter().for_each(|helper| drop(message.write(helper)));
    }

    fn attach(&self, helper: BufReader<UnixStream>, mut client: &UnixStream, early: Vec<u8>) -> io::Result<()> {
        let socket = helper.get_ref().try_clone()?;
        std::thread::scope(|scope| {
            let named = |name: &str| std::thread::Builder::new().name(name.to_owned());
            let input = named("docker-api-send").spawn_scoped(scope, move || self.copy_input(client, &early));
            // A thread of its own, because the other one blocks while the program reads no input.
            let watcher = named("docker-api-watch").spawn_scoped(scope, move || {
                while poll(&mut [PollFd::new(client, PollFlags::empty())], None) == Err(rustix::io::Errno::INTR) {}
                socket.shutdown(Shutdown::Both)
            });
            if input.is_err() || watcher.is_err() {
                let _ = helper.get_ref().shutdown(Shutdown::Both);
            }
            self.copy_output(helper, &mut client);
            client.shutdown(Shutdown::Both)
        })
    }

    fn copy_input(&self, client: &UnixStream, early: &[u8]) {
        let (mut input, mut buffer) = (early.chain(client), vec![0; CHUNK_BYTES]);
        while let Ok(count @ 1..) = input.read(&mut buffer) {
            self.send(&Message::Input(buffer[..count].to_vec()));
        }
        self.send(&Message::InputEnd);
    }

    /// Returns with the exit code set, which a client asks for as soon as its connection closes.
    fn copy_output(&self, mut helper: BufReader<UnixStream>, client: &mut impl io::Write) {
        let code = loop {
            let bytes = match Message::read(&mut helper) {
                Ok(Message::Stdout(bytes)) if self.config.stdout => self.frame(Stream::Stdout, bytes),
                Ok(Message::Stderr(bytes)) if self.config.stderr => self.frame(Stream::Stderr, bytes),
                Ok(Message::Exited { code }) => break code,
                Ok(_) => continue,
                Err(_) => break KILLED,
            };
            if client.write_all(&bytes).is_err() {
                break KILLED;
            }
        };
        lock(&self.state).exit_code = Some(code);
        // Kills a program that still runs, and ends a write that blocks. It fails if the helper is gone.
        let _ = helper.get_ref().shutdown(Shutdown::Both);
        *lock(&self.helper) = None;
    }

    /// The output of a terminal has no frames.
    fn frame(&self, stream: Stream, payload: Vec<u8>) -> Vec<u8> {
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

//! The helper processes of the shim, and the jobs that the daemon gives them because it has no capabilities itself.
//!
//! For each connection to the socket of jobs, the shim starts a helper whose standard input is that connection. The daemon
//! sends a [`Job`] as one line of JSON, and the helper answers with a `Result` in the same form.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, CONFIG, ERROR, IMAGES_DIR, PID};
use super::exec::{self, ExecSpec, Message};
use super::paths::cannot;
use super::volumes::Volumes;
use super::{launch, runtime, terminal};
use crate::base::sys::error::describe;
use crate::base::types::ObjectId;
use crate::worker::image::{self, LayerJob};
use crate::worker::linux::spawn;
use crate::worker::linux::usage::Usage;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Answered with the path of the runtime.
    ChooseRuntime,
    /// Answered with a number of bytes.
    Layer(LayerJob),
    /// Sends a signal to the first process of a task's container.
    Signal(ObjectId, i32),
    /// Answered with a [`Usage`].
    Usage(ObjectId),
    /// Not answered in JSON: the connection goes on as [`exec`] describes.
    Exec(ObjectId, ExecSpec),
    DeleteDiscardedVolumes,
}

/// The whole of a helper process. `arguments` follow [`super::bundle::HELPER_ARGUMENT`].
pub fn main(arguments: &[OsString]) -> ExitCode {
    // It would be `exe` otherwise.
    let _ = rustix::thread::set_name(c"skep-helper");
    let result = match arguments {
        [role, cgroup] if role == "launch" => {
            let Err(error) = launch::run(Path::new(cgroup));
            // On a full disk only the exit code is left to tell.
            return if std::fs::write(ERROR, error).is_ok() { ExitCode::FAILURE } else { DISK_FULL.into() };
        }
        [role] if role == "relay" => terminal::relay(),
        [role] if role == "job" => answer(),
        _ => Err(io::Error::other("only the shim runs this command")),
    };
    result.map_or_else(
        |error| {
            eprintln!("skep: a helper of the shim has failed: {}", describe(&error));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// The working directory is the shim's.
fn answer() -> io::Result<()> {
    let mut connection = BufReader::new(UnixStream::from(spawn::take_stdin()?));
    match receive(&mut connection)? {
        Job::ChooseRuntime => send(connection.get_ref(), &runtime::choose()),
        Job::Layer(job) => send(connection.get_ref(), &image::run_job(&Path::new("..").join(IMAGES_DIR), &job)),
        Job::Signal(task, signal) => send(connection.get_ref(), &enter(task).and_then(|()| runtime::kill(signal))),
        Job::Usage(task) => send(connection.get_ref(), &enter(task).and_then(|()| usage())),
        Job::Exec(task, spec) => match enter(task) {
            Ok(()) => exec::serve(&spec, connection),
            Err(error) => Message::Failed(error).write(connection.get_ref()),
        },
        Job::DeleteDiscardedVolumes => send(connection.get_ref(), &Volumes::of(Path::new("..")).delete_discarded()),
    }
}

/// Makes a task's bundle the working directory.
fn enter(task: ObjectId) -> Result<(), String> {
    std::env::set_current_dir(format!("tasks/{task}")).map_err(cannot("find the container"))
}

fn usage() -> Result<Usage, String> {
    let config: serde_json::Value =
        serde_json::from_slice(&std::fs::read(CONFIG).unwrap_or_default()).unwrap_or_default();
    let found = config["linux"]["cgroupsPath"].as_str().zip(Bundle(Path::new(".")).pid(PID));
    found
        .map(|(cgroup, pid)| Usage::of(Path::new(cgroup), pid))
        .ok_or_else(|| "the container is not running".to_owned())
}

pub fn send(mut connection: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    connection.write_all(&[serde_json::to_vec(message)?, vec![b'\n']].concat())
}

pub fn receive<T: DeserializeOwned>(connection: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    match connection.take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut line)? {
        0 => Err(io::Error::other("the connection was closed")),
        _ => Ok(serde_json::from_slice(&line)?),
    }
}

/// The exit code of a launcher that cannot even write why it has failed.
pub const DISK_FULL: u8 = 28;
const MAX_MESSAGE_BYTES: u64 = 16 << 20;

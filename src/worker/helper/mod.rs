//! The short-lived children of the shim. They do what needs privileges and may block: for the shim the launch of a
//! container, its health checks and the keeper of a job, and for the daemon each [`Job`].
//!
//! A helper finds a task by the records on disk, whichever executor runs it. An exec is one helper for its whole life, so
//! its program is killed even if the daemon is.
//!
//! Not here: who may ask for a job (`tasks`), and how a container is built (`oci`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `connect` | connects to a port of a task |
//! | `copy` | copies files out of a container, or into it |
//! | `commands` | runs `skep doctor`, and has the host's firewall admit the swarm's nodes |
//! | `exec` | runs a program whose input and output are a stream |
//! | `process` | starts that program beside a process task |
//! | `read_ahead` | takes a container's output while its engine is asked about it |
//! | `engine` | has an engine run a program |
//! | `attach` | gives the container of a one-off task its input and output |

mod attach;
pub mod commands;
mod connect;
mod copy;
mod engine;
mod exec;
mod process;
mod read_ahead;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::linux::spawn;
use crate::oci::bundle::{ERROR, IMAGES_DIR, OWN_BINARY};
use crate::oci::job::{DISK_FULL, Job, receive, reply, send};
use crate::oci::volumes::Volumes;
use crate::oci::{launch, runtime, terminal};
use crate::shim::keeper;
use crate::shim::layout::Layout;
use crate::target::{Kind, Target};
use crate::{backup, data, image, oci};
use skep_base::sys::error::{Context as _, describe};
use skep_base::types::workload::stream::{ExecSpec, Message, Usage};
use skep_base::types::{Code, ObjectId, Status};
use skep_transport::stream::Stream;

/// The whole of a helper process. `arguments` follow [`HELPER_ARGUMENT`](crate::linux::invocation::HELPER_ARGUMENT).
/// Returns the exit code.
pub fn main(arguments: &[OsString]) -> u8 {
    // It would be `exe` otherwise.
    let _ = rustix::thread::set_name(c"skep-helper");
    let result = match arguments {
        [role, cgroup] if role == "launch" => {
            let Err(error) = launch::run(Path::new(cgroup));
            // On a full disk only the exit code is left to tell.
            return if std::fs::write(ERROR, error.to_string()).is_ok() { FAILURE } else { DISK_FULL };
        }
        [role] if role == "probe" => {
            let code = oci::exec::probe().inspect_err(|error| eprintln!("{error}"));
            return code.ok().and_then(|code| u8::try_from(code).ok()).unwrap_or(FAILURE);
        }
        // The process of a one-off task, whose command runs beside it as an exec.
        [role] if role == "idle" => loop {
            std::thread::park();
        },
        [role] if role == "launch-job" => match keeper::launch() {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        [role] if role == oci::trial::ROLE => oci::trial::open_socket(),
        [role] if role == "keep" => keeper::keep(),
        [role] if role == "relay" => terminal::relay(),
        [role, until_ms] if role == "thaw" => {
            until_ms.to_string_lossy().parse().map(backup::guard_pause).map_err(io::Error::other)
        }
        [role] if role == "sweep-trials" => backup::sweep_trials(),
        [role] if role == "job" => answer(),
        _ => Err(io::Error::other("only the shim runs this command")),
    };
    result.map_or_else(
        |error| {
            eprintln!("skep: a helper of the shim has failed: {}", describe(&error));
            FAILURE
        },
        |()| 0,
    )
}

/// Returns the usage of those of the tasks that run. The working directory must be the shim's.
pub fn read_usage(tasks: Vec<ObjectId>) -> Vec<(ObjectId, Usage)> {
    tasks.into_iter().filter_map(|task| Some((task, Target::find(task).ok()?.usage()?))).collect()
}

/// The working directory is the shim's.
fn answer() -> io::Result<()> {
    // What a job writes is the shim's own.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let mut reader = BufReader::new(UnixStream::from(spawn::take_stdin()?));
    let job = receive(&mut reader)?;
    let early = reader.buffer().to_vec();
    let connection = reader.into_inner();
    match job {
        Job::ChooseRuntime => reply(&connection, oci::trial::choose_runtime()),
        Job::Layer(job) => {
            reply(&connection, image::run_job(&Path::new("..").join(IMAGES_DIR), &job).map_err(image::encode_error))
        }
        Job::Signal(task, signal) => reply(&connection, enter(task).and_then(|()| runtime::kill(signal))),
        Job::Usage(tasks) => reply(&connection, Ok(read_usage(tasks))),
        Job::Processes(task) => reply(&connection, Target::find(task).map(|target| target.process_table())),
        Job::Connect(task, port) => connect::answer(&connection, task, port),
        Job::Exec(task, spec) => {
            converse(connection, early, |stream| execute(task, &spec, stream));
            Ok(())
        }
        Job::Query(task, spec) => {
            exec::leave_no_orphans();
            converse(connection, early, |stream| execute(task, &spec, stream));
            Ok(())
        }
        Job::Attach(task, terminal) => {
            converse(connection, early, |stream| attach::serve(task, terminal, stream));
            Ok(())
        }
        Job::Copy(task, action) => {
            let stream = Stream::new(connection, None, early);
            stream.finish(copy::serve(task, &action, &stream));
            Ok(())
        }
        Job::Devices(paths) => {
            let found: BTreeMap<_, _> = paths.iter().map(|path| (path, oci::devices::exists(path))).collect();
            reply(&connection, Ok(found))
        }
        Job::NoteFiles(dirs) => {
            for dir in &dirs {
                if dir.ends_with(oci::volumes::DATA) {
                    oci::emptied::note(dir);
                } else {
                    oci::path_markers::note(Path::new(".."), dir);
                }
            }
            reply(&connection, Ok(()))
        }
        Job::IsEmptied(dir) => reply(&connection, Ok(oci::emptied::look_before_start(&dir))),
        Job::WatchFiles(volumes) => {
            let seen: Vec<_> = volumes.iter().map(oci::power_cuts::look).collect();
            reply(&connection, Ok(seen))
        }
        Job::DiskUsage(dir) => {
            let bytes = dir.exists().then(|| oci::volumes::disk_usage(&dir)).transpose();
            reply(&connection, bytes.context(format!("cannot measure {}", dir.display())))
        }
        Job::Disks { counts } => {
            let data_dir = Path::new("..");
            reply(&connection, data::usage::examine(data_dir, data::disks::directories(data_dir, drop), counts))
        }
        Job::Survey(setup, query) => reply(&connection, data::survey(Path::new(".."), setup, query)),
        Job::Adopt(setup, adoption) => {
            let stores = data::Stores::open(Path::new(".."), &setup);
            reply(&connection, stores.and_then(|stores| data::adopt(&stores, &adoption)))
        }
        Job::Transfer(setup, action) => {
            let stream = Stream::new(connection, None, early);
            // A client that is gone needs no answer.
            let _ = stream.send(&data::transfer(Path::new(".."), &setup, &action, &stream));
            Ok(())
        }
        Job::Backup(setup, order) => {
            backup::serve(&order, &Stream::new(connection, None, early), Path::new(".."), &setup);
            Ok(())
        }
        Job::Doctor { data_dir, socket } => {
            send(&connection, &())?;
            reply(&connection, commands::doctor(Path::new(OWN_BINARY), &data_dir, &socket))
        }
        Job::AdmitNodes => reply(&connection, commands::admit_nodes(Path::new(OWN_BINARY))),
        Job::TestPaths(own, test) => reply(&connection, Ok(crate::network::paths::exchange::run(&test, own))),
        Job::DeleteDiscardedVolumes => reply(&connection, Volumes::of(Path::new("..")).delete_discarded()),
    }
}

/// Goes on as a stream, whose last message `serve` returns.
fn converse(connection: UnixStream, early: Vec<u8>, serve: impl FnOnce(&Stream) -> io::Result<Message>) {
    let stream = Stream::new(connection, None, early);
    let last = serve(&stream)
        .unwrap_or_else(|error| Message::Failed(Status::new(Code::FailedPrecondition, error.to_string())));
    // A client that is gone needs no exit code.
    let _ = stream.send(&last);
}

/// Returns the last message of the stream.
fn execute(task: ObjectId, spec: &ExecSpec, stream: &Stream) -> io::Result<Message> {
    Layout::current().freezer().wait_for(task);
    let target = Target::find(task)?;
    let started = match &target.kind {
        Kind::Engine { socket } => return engine::exec(socket, &target, spec, stream),
        Kind::Builtin => enter(task).and_then(|()| oci::exec::start(spec)),
        Kind::Process(record) => process::start(task, record, spec),
    };
    started.map_or_else(
        |error| Ok(Message::NotStarted(error.to_string())),
        |program| exec::serve(program, &target, stream),
    )
}

/// Makes the bundle of a task or a twin the working directory.
fn enter(task: ObjectId) -> io::Result<()> {
    let layout = Layout::current();
    let dir = if layout.trial(task).exists() { layout.trial(task) } else { layout.task(task) };
    std::env::set_current_dir(dir).context("cannot find the container")
}

const FAILURE: u8 = 1;

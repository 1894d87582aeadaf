//! Joins the container of a one-off task and a stream. The container starts only then, and is killed when the stream closes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::time::Duration;

use rustix::event::Timespec;
use rustix::termios::{LocalModes, tcgetattr};

use super::engine::Exec;
use super::exec::{Control, Pipe, attend, copy_output, stays_open};
use super::read_ahead;
use crate::docker::Records;
use crate::linux::procfs::{self, ProcessId};
use crate::linux::spawn;
use crate::oci::attach::{Offer, Streams};
use crate::oci::bundle::Bundle;
use crate::oci::terminal::receive_master;
use crate::shim::Record;
use crate::shim::layout::Layout;
use skep_base::sys::error::{Context as _, describe};
use skep_base::types::ObjectId;
use skep_base::types::object::TaskState;
use skep_base::types::workload::stream::{Message, WindowSize};
use skep_transport::stream::Stream;

/// Returns the last message of the stream.
pub fn serve(task: ObjectId, terminal: Option<WindowSize>, stream: &Stream) -> io::Result<Message> {
    Layout::current().freezer().wait_for(task);
    let last = match std::env::set_current_dir(Layout::current().task(task)) {
        Ok(()) => built_in(terminal, stream),
        Err(_) => on_engine(task, terminal, stream),
    };
    last.map(|message| match (message, ENDED_FOR.load(SeqCst)) {
        (Message::Exited { .. }, signal @ 1..) => Message::Exited { code: 128 + signal },
        (message, _) => message,
    })
}

/// The working directory is the bundle.
fn built_in(terminal: Option<WindowSize>, stream: &Stream) -> io::Result<Message> {
    let here = Path::new(".");
    let description = Bundle(here).plan().ok().map(|plan| plan.description);
    description.filter(|it| it.awaits_client && it.tty == terminal.is_some()).context(NOT_WAITING)?;
    let mut offer = Offer::new(terminal).map_err(not_attached)?;
    let reached = |state| match Record::load(here) {
        None if !Bundle(here).exists() => bail!("{STOPPED}"),
        record => Ok(record.filter(|record| record.status.state >= state)),
    };
    let mut streams = None;
    let started = wait(|| {
        if streams.is_none() {
            stays_open(stream, &Timespec::default()).then_some(()).context("the client has left")?;
            streams = offer.hand_over().map_err(not_attached)?;
        }
        reached(TaskState::Running)
    })?;
    let (input, stdout, stderr) = match streams {
        _ if started.stop_cause.is_some() => bail!("{STOPPED}"),
        None => bail!("{}", started.status.error),
        Some(_) if started.status.state == TaskState::Rejected => return Ok(Message::NotStarted(started.status.error)),
        Some(Streams::Pipes([input, stdout, stderr])) => (input, stdout, Some(stderr)),
        Some(Streams::Terminal(console)) => {
            let open = || receive_master(&console).and_then(|master| Ok((master.try_clone()?, master, None)));
            open().context("cannot open its terminal")?
        }
    };
    let main = started.process;
    let pid = main.map_or(0, |main| main.pid);
    // If nobody listens any more, the watcher kills the container.
    let _ = stream.send(&Message::Started { pid });
    let control = FirstProcess { control: Pipe { input: Some(input), leader: pid }, main };
    attend(stream, control, terminal.is_some(), None, move || kill(main)).inspect_err(|_| kill(main))?;
    let has_exited = &AtomicBool::new(false);
    let ended = std::thread::scope(|scope| {
        scope.spawn(move || copy_output(stdout, Message::Data, stream, has_exited));
        stderr.map(|stderr| scope.spawn(move || copy_output(stderr, Message::Stderr, stream, has_exited)));
        let ended =
            wait(|| if main.is_some_and(ProcessId::is_alive) { Ok(None) } else { reached(TaskState::Complete) });
        has_exited.store(true, SeqCst);
        ended
    })?;
    match ended.status.process.map(|process| process.exit_code) {
        // A program that exits with 0 at its stop signal has not finished its work.
        _ if ended.stop_cause.is_some() => bail!("{STOPPED}"),
        Some(code @ 0..) => Ok(Message::Exited { code }),
        _ => bail!("{}", ended.status.error),
    }
}

fn on_engine(task: ObjectId, terminal: Option<WindowSize>, stream: &Stream) -> io::Result<Message> {
    let records = Records::of(Path::new(".."));
    let record = records.peek(task).filter(|it| it.awaits_client && it.has_tty == terminal.is_some());
    let record = record.filter(|it| it.status.state == TaskState::Starting && !records.has_client(task));
    let record = record.context(NOT_WAITING)?;
    let (exec, output) = Exec::attach(&record.engine, &record.container, terminal.is_some())?;
    records.note_client(task).map_err(not_attached)?;
    let unstopped = || {
        let record = records.peek(task).filter(|it| it.stop_error.is_none() && it.status.state != TaskState::Shutdown);
        record.context(STOPPED)
    };
    let (start, output) = read_ahead::during(output, || {
        let refusal = wait(|| {
            let status = unstopped()?.status;
            Ok(match status.state {
                TaskState::Rejected => Some(Some(status.error)),
                state => (state >= TaskState::Running || exec.has_started()).then_some(None),
            })
        })?;
        if let Some(why) = refusal {
            return Ok(Start::Refused(why));
        }
        let main = exec.process();
        let begun = exec.begin(FirstProcess { control: exec.clone(), main }, terminal, stream);
        begun.map(|()| Start::Running { main }).inspect_err(|_| kill(main))
    });
    let main = match start? {
        Start::Running { main } => main,
        Start::Refused(why) => return Ok(Message::NotStarted(why)),
    };
    let code = exec.serve(main, output, terminal.is_some(), stream).inspect_err(|_| kill(main))?;
    unstopped().map(|_| Message::Exited { code })
}

/// How the start of an engine's container has ended.
enum Start {
    /// `main` is its first process, unless that has exited already.
    Running {
        main: Option<ProcessId>,
    },
    Refused(String),
}

/// The kernel drops a signal for which the first process of a container has no handler. Ctrl-C must end `sleep` all the same.
struct FirstProcess<C> {
    control: C,
    main: Option<ProcessId>,
}

impl<C> FirstProcess<C> {
    /// A process with children may be an init program, which waits for signals without a handler.
    fn end_if_deaf(&self, signal: i32) {
        let is_deaf =
            |main: &ProcessId| has_default_action(main.pid, signal) && procfs::descendants(main.pid).is_empty();
        if let Some(main) = self.main.filter(|main| main.is_alive()).filter(is_deaf) {
            ENDED_FOR.store(signal, SeqCst);
            kill(Some(main));
        }
    }
}

impl<C: Control> Control for FirstProcess<C> {
    fn write(&mut self, bytes: &[u8]) {
        if bytes.contains(&CTRL_C) && self.main.is_some_and(|main| has_interrupting_terminal(main.pid)) {
            self.end_if_deaf(libc::SIGINT);
        }
        self.control.write(bytes);
    }

    fn close_input(&mut self) {
        self.control.close_input();
    }

    fn resize(&mut self, size: WindowSize) {
        self.control.resize(size);
    }

    fn signal(&mut self, signal: i32) {
        if [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM].contains(&signal) {
            self.end_if_deaf(signal);
        }
        if self.main.is_some_and(ProcessId::is_alive) {
            self.control.signal(signal);
        }
    }
}

fn has_default_action(pid: i32, signal: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = |key| u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix(key))?.trim(), 16).ok();
    ["SigBlk:", "SigIgn:", "SigCgt:"].into_iter().all(|key| mask(key).is_some_and(|it| it & (1 << (signal - 1)) == 0))
}

/// Whether its input is a terminal that turns Ctrl-C into a signal. The container chooses that file, so nothing else is opened.
fn has_interrupting_terminal(pid: i32) -> bool {
    let open = |path: String, flags| File::options().read(true).custom_flags(flags).open(path).ok();
    let is_terminal = |it: fs::Metadata| it.file_type().is_char_device() && rustix::fs::major(it.rdev()) == PTS_MAJOR;
    let Some(input) = open(format!("/proc/{pid}/fd/0"), libc::O_PATH) else { return false };
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&input));
    input.metadata().is_ok_and(is_terminal)
        && open(path, libc::O_NOCTTY | libc::O_NONBLOCK)
            .is_some_and(|terminal| tcgetattr(terminal).is_ok_and(|it| it.local_modes.contains(LocalModes::ISIG)))
}

/// All other processes of a container end with the first.
fn kill(main: Option<ProcessId>) {
    if let Some(main) = main.filter(|main| main.is_alive()) {
        spawn::kill(main.pid, libc::SIGKILL);
    }
}

fn wait<T>(mut look: impl FnMut() -> io::Result<Option<T>>) -> io::Result<T> {
    loop {
        match look()? {
            Some(found) => return Ok(found),
            None => std::thread::sleep(POLL),
        }
    }
}

fn not_attached(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::AddrInUse | io::ErrorKind::AlreadyExists => io::Error::other(NOT_WAITING),
        kind => io::Error::new(kind, format!("cannot attach to the task: {}", describe(&error))),
    }
}

/// The signal in whose place the container was killed.
static ENDED_FOR: AtomicI32 = AtomicI32::new(0);

const NOT_WAITING: &str = "the task does not wait for a client";
const STOPPED: &str = "the task was stopped before its command had ended";
const CTRL_C: u8 = 3;
const PTS_MAJOR: u32 = 136;
const POLL: Duration = Duration::from_millis(20);

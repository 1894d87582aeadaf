//! Joins a running program and a stream. The program is killed when the stream closes or the task ends.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::sync::{Mutex, Once};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use crate::linux::mark::Mark;
use crate::linux::procfs::{self, ProcessId};
use crate::linux::spawn;
use crate::oci::exec::{Program, resize, wait};
use crate::target::{Kind, Target};
use skep_base::sys::error::Context as _;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread;
use skep_base::sys::time::monotonic;
use skep_base::types::workload::stream::{CHUNK_BYTES, Message, WindowSize};
use skep_transport::stream::Stream;

/// What a client can do to a program. A program may have closed its input or ended, so nothing here fails.
pub trait Control: Send + 'static {
    fn write(&mut self, bytes: &[u8]);
    fn close_input(&mut self);
    fn resize(&mut self, size: WindowSize);
    fn signal(&mut self, signal: i32);
}

/// Returns the last message of the stream.
pub fn serve(program: Program, target: &Target, stream: &Stream) -> io::Result<Message> {
    /// A helper serves one program.
    static HAS_EXITED: AtomicBool = AtomicBool::new(false);
    /// The first of the program's exit and its kill. The helper must not exit in the middle of a kill.
    static END: Once = Once::new();
    let Program { pid, input, stdout, stderr, mark } = program;
    // The pipes outlast the stream. A shell reports a child that was killed, and SIGPIPE would make orphans of its others.
    let _outputs = (stdout.try_clone(), stderr.as_ref().map(File::try_clone));
    let leader = pid.as_raw_nonzero().get();
    let is_process = matches!(target.kind, Kind::Process(_));
    // If nobody listens any more, the watcher kills the program.
    let _ = stream.send(&Message::Started { pid: leader });
    let kill_marked = move || kill_all(|| mark.into_iter().flat_map(Mark::processes).collect());
    let kill = move || {
        END.call_once(|| {
            kill_session(leader);
            kill_marked();
        })
    };
    attend(stream, Pipe { input: Some(input), leader }, stderr.is_none(), target.main, kill).inspect_err(|_| kill())?;
    let code = std::thread::scope(|scope| {
        scope.spawn(|| copy_output(stdout, Message::Data, stream, &HAS_EXITED));
        stderr.map(|stderr| scope.spawn(|| copy_output(stderr, Message::Stderr, stream, &HAS_EXITED)));
        let code = wait(pid);
        END.call_once(|| {
            if code > 128 && code - 128 == LAST_SIGNAL.load(SeqCst) {
                kill_marked();
            }
        });
        HAS_EXITED.store(true, SeqCst);
        // A container keeps what the program has left in the background. Beside a process nothing would own it.
        if is_process {
            kill_all(|| procfs::descendants(procfs::own_pid()));
        }
        code
    });
    Ok(Message::Exited { code })
}

/// Starts the threads that pass the client's messages to `control`, and that call `kill` when the client or `task` is gone.
pub fn attend(
    stream: &Stream,
    control: impl Control,
    is_terminal: bool,
    task: Option<ProcessId>,
    kill: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let input = stream.clone();
    let watched = stream.clone();
    thread::spawn("input", move || feed(&input, control, is_terminal)).context("cannot start a thread")?;
    // A thread of its own, because the other one blocks while the program reads no input.
    let watch = move || {
        while stays_open(&watched, &POLL) && task.is_none_or(ProcessId::is_alive) {}
        kill();
    };
    thread::spawn("watcher", watch).map(drop).context("cannot start a thread")
}

/// Waits for so long, unless the client leaves.
pub fn stays_open(stream: &Stream, time: &Timespec) -> bool {
    !matches!(poll(&mut [PollFd::new(stream, PollFlags::RDHUP)], Some(time)), Ok(1..))
}

/// Kills a program with its descendants, and with the jobs that it has left in its session.
pub fn kill_session(program: i32) {
    let session = session_of(program);
    kill_all(|| {
        let members = procfs::processes().filter(|stat| stat.session == session && !stat.is_zombie);
        members.flat_map(|stat| procfs::descendants(stat.id.pid).into_iter().chain([stat.id])).collect()
    });
}

/// A program's own session and process group. With crun before 1.20 their leader is a fork of the runtime that has exited.
fn session_of(program: i32) -> i32 {
    let has_no_leader = |session: &i32| *session > 1 && procfs::stat(*session).is_none_or(|leader| leader.is_zombie);
    procfs::stat(program).map(|stat| stat.session).filter(has_no_leader).unwrap_or(program)
}

/// Makes each kill of this helper [begin with the children](kill_children_first).
pub fn leave_no_orphans() {
    LEAVES_NO_ORPHANS.store(true, SeqCst);
}

fn kill_all(find: impl Fn() -> Vec<ProcessId>) {
    /// One kill lets processes run that another would rely on being stopped.
    static KILLING: Mutex<()> = Mutex::new(());
    let _killing = lock(&KILLING);
    if LEAVES_NO_ORPHANS.load(SeqCst) {
        kill_children_first(&find);
    }
    for process in stop_all(&find) {
        spawn::kill(process.pid, libc::SIGKILL);
    }
}

/// Stops the processes before a kill, because a killed parent no longer leads to its children. Returns them.
fn stop_all(find: impl Fn() -> Vec<ProcessId>) -> Vec<ProcessId> {
    let mut stopped = Vec::new();
    for _ in 0..KILL_PASSES {
        let count_before = stopped.len();
        for process in find() {
            if !stopped.contains(&process) {
                spawn::kill(process.pid, libc::SIGSTOP);
                stopped.push(process);
            }
        }
        if stopped.len() == count_before {
            break;
        }
    }
    stopped
}

/// Kills each process only after it has reaped its children. It gives up after [`UNWINDING_LIMIT`].
///
/// An orphan becomes a child of the container's first process. If that is PostgreSQL, it takes a child that was killed
/// for a server process that has crashed, ends all sessions and recovers (`CleanupBackend` in its postmaster.c).
/// A parent has to run for a moment in order to reap, and may start its next command meanwhile. The next round kills that.
fn kill_children_first(find: impl Fn() -> Vec<ProcessId>) {
    let deadline = monotonic() + UNWINDING_LIMIT;
    while monotonic() < deadline {
        let stopped = stop_all(&find);
        if stopped.is_empty() {
            return;
        }
        // A signal takes a moment, in which a fork may still complete.
        std::thread::sleep(SIGNAL_DELAY);
        let all: Vec<_> = procfs::processes().collect();
        for process in stopped {
            let children: Vec<_> = all.iter().filter(|stat| stat.parent == process.pid).collect();
            if children.is_empty() {
                spawn::kill(process.pid, libc::SIGKILL);
            } else if children.iter().all(|child| child.is_zombie) {
                let zombies: Vec<_> = children.iter().filter_map(|child| Pid::from_raw(child.id.pid)).collect();
                let_reap(process.pid, &zombies);
            }
        }
    }
}

/// Lets a stopped process run until it has reaped `zombies`. This spins, in order to be ahead of its next fork.
fn let_reap(parent: i32, zombies: &[Pid]) {
    let deadline = monotonic() + REAPING_LIMIT;
    spawn::kill(parent, libc::SIGCONT);
    while zombies.iter().any(|zombie| test_kill_process(*zombie).is_ok()) && monotonic() < deadline {
        std::hint::spin_loop();
    }
    spawn::kill(parent, libc::SIGSTOP);
}

/// Signals a program's whole process group, as a terminal does.
pub fn signal_group(program: i32, signal: i32) {
    if let Some((leader, signal)) =
        Pid::from_raw(session_of(program)).zip(rustix::process::Signal::from_named_raw(signal))
    {
        // The program may have ended.
        let _ = rustix::process::kill_process_group(leader, signal);
    }
}

fn feed(stream: &Stream, mut control: impl Control, is_terminal: bool) {
    let mut is_at_line_start = true;
    while let Ok(message) = stream.receive() {
        match message {
            Message::Data(bytes) => {
                is_at_line_start = bytes.last().map_or(is_at_line_start, |byte| matches!(byte, b'\n' | b'\r'));
                control.write(&bytes);
            }
            // A terminal cannot be half closed. Inside a line, the first Ctrl-D only ends that line.
            Message::End if is_terminal => control.write(if is_at_line_start { b"\x04" } else { b"\x04\x04" }),
            Message::End => control.close_input(),
            Message::Resize(size) if is_terminal => control.resize(size),
            Message::Signal(signal) => control.signal(signal),
            _ => {}
        }
    }
    // The watcher kills the program. Closing its input before that would make input that was cut look complete.
    std::mem::forget(control);
}

pub struct Pipe {
    pub input: Option<File>,
    pub leader: i32,
}

impl Control for Pipe {
    fn write(&mut self, bytes: &[u8]) {
        if let Some(input) = &mut self.input {
            let _ = input.write_all(bytes);
        }
    }

    fn close_input(&mut self) {
        self.input = None;
    }

    fn resize(&mut self, size: WindowSize) {
        if let Some(master) = &self.input {
            resize(master, size);
        }
    }

    fn signal(&mut self, signal: i32) {
        LAST_SIGNAL.store(signal, SeqCst);
        signal_group(self.leader, signal);
    }
}

/// Descendants may keep the pipe open and write on, so after the exit only what a pipe can hold is copied.
pub fn copy_output(mut output: File, wrap: fn(Vec<u8>) -> Message, stream: &Stream, has_exited: &AtomicBool) {
    // A larger pipe saves wake-ups. A terminal has no such size.
    let _ = rustix::pipe::fcntl_setpipe_size(&output, 2 * CHUNK_BYTES);
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut left_bytes = LARGEST_PIPE_BYTES;
    while left_bytes > 0 {
        let is_last = has_exited.load(SeqCst);
        match poll(&mut [PollFd::new(&output, PollFlags::IN)], Some(&POLL)) {
            Ok(0) if is_last => return,
            Ok(0) | Err(Errno::INTR) => continue,
            _ => {}
        }
        let Ok(count @ 1..) = output.read(&mut buffer) else { return };
        if stream.send(&wrap(buffer[..count].to_vec())).is_err() {
            return;
        }
        left_bytes = left_bytes.saturating_sub(if is_last { count } else { 0 });
    }
}

/// The client's last signal. A program that dies of it was killed, and has not exited by itself.
static LAST_SIGNAL: AtomicI32 = AtomicI32::new(0);
/// A helper serves one program, so this is a setting of the whole process.
static LEAVES_NO_ORPHANS: AtomicBool = AtomicBool::new(false);

const LARGEST_PIPE_BYTES: usize = 1 << 20;
const POLL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const KILL_PASSES: usize = 16;
/// Only a script that starts commands in a loop takes more than a few rounds.
const UNWINDING_LIMIT: Duration = Duration::from_secs(30);
const SIGNAL_DELAY: Duration = Duration::from_millis(2);
const REAPING_LIMIT: Duration = Duration::from_millis(20);

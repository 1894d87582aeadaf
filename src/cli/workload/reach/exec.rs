//! `skep exec`. The main thread writes the program's output. Other threads send the input and the signals, and end with the
//! process.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _, stderr, stdin, stdout};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;
use signal_hook::consts::{SIGHUP, SIGINT, SIGPIPE, SIGQUIT, SIGTERM, SIGWINCH};
use signal_hook::iterator::Signals;

use super::target::Target;
use crate::workload::service::session_args::SessionArgs;
use skep_base::sys::error::describe;
use skep_base::sys::metrics::Gauge;
use skep_base::sys::queue::bounded;
use skep_base::sys::ready::{self, Interest};
use skep_base::sys::signal::is_ignored;
use skep_base::sys::thread;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::object::Task;
use skep_base::types::workload::stream::{ExecSpec, Message, TaskAction, exit_code_of_failed_start};
use skep_base::types::{Code, Status};
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::terminal::{self, RawMode};
use skep_deploy::command::ui::Ui;
use skep_transport::client::of_manager;
use skep_transport::stream::{Stream, unexpected};

/// The exit code when skep itself fails, as in Docker.
pub const FAILED: u8 = 125;

#[derive(Clone, Debug, Args)]
pub struct ExecArgs {
    #[command(flatten)]
    pub session: SessionArgs,
    /// SERVICE, SERVICE.SLOT or a task's id; then the command with its arguments
    #[arg(value_names = ["TARGET", "COMMAND"], required = true, num_args = 2.., trailing_var_arg = true)]
    pub words: Vec<String>,
}

impl SessionArgs {
    /// Also returns what the command is attached to.
    pub(super) fn spec(&self, argv: Vec<String>) -> (ExecSpec, Attachment) {
        let mut attachment = guess(self, Caller::find());
        attachment.has_terminal &= !self.no_tty;
        let inherited = |entry: &String| match entry.contains('=') {
            true => Some(entry.clone()),
            false => Some(format!("{entry}={}", String::from_utf8_lossy(std::env::var_os(entry)?.as_bytes()))),
        };
        let spec = ExecSpec {
            argv,
            env: self.env.iter().filter_map(inherited).collect(),
            user: self.user.clone().unwrap_or_default(),
            dir: self.workdir.clone().unwrap_or_default(),
            terminal: attachment.has_terminal.then(terminal::size),
        };
        (spec, attachment)
    }
}

/// Returns the command's exit code, or an error with the code for it.
pub fn run(common: &Common, args: &ExecArgs, ui: &Ui) -> Result<u8, (Failure, u8)> {
    let (word, command) = args.words.split_first().expect("clap demands two");
    let argv = command.strip_prefix(&["--".to_owned()]).unwrap_or(command).to_vec();
    let failed = |failure: Failure| (cannot("exec in", word)(failure), FAILED);
    if argv.first().is_none_or(|program| program.starts_with('-')) {
        return Err(failed(
            Failure::usage("there is no command").with_hint("flags of `skep exec` stand before the target"),
        ));
    }
    let (spec, attachment) = args.session.spec(argv);
    let mut context = CommandContext::open(common, ui).map_err(failed)?;
    let target = Target::find(&mut context, word).map_err(failed)?;
    let timeout = context.timeout;
    let dialer = context.client.dialer();
    drop(context);
    let request = |task: &Task| dialer.reach(task, TaskAction::Exec(spec.clone()), timeout);
    let (stream, first) = start(target, request, ui).map_err(failed)?;
    exit_code(attach(&stream, first, attachment), failed)
}

/// From the result of [`attach`].
pub(super) fn exit_code(
    ended: Result<Ending, Failure>,
    failed: impl Fn(Failure) -> (Failure, u8),
) -> Result<u8, (Failure, u8)> {
    match ended.map_err(&failed)? {
        Ending::Exited(code) => Ok(code),
        Ending::NotStarted(why) => {
            Err((failed(Failure::refused(Code::FailedPrecondition, &why)).0, exit_code_of_failed_start(&why)))
        }
    }
}

/// Returns the stream with its first message. Passes over nodes with `--no-exec`, which refuse before they start anything.
fn start(
    mut target: Target,
    request: impl Fn(&Task) -> Result<Stream, Status>,
    ui: &Ui,
) -> Result<(Stream, Message), Failure> {
    loop {
        let stream = request(&target.task.task)?;
        match stream.receive().map_err(of_manager) {
            Err(status) if status.code == Code::PermissionDenied => target = target.on_another_node().ok_or(status)?,
            first => {
                if target.is_chosen {
                    ui.note(format!("skep: using task {}", target.describe()));
                }
                return Ok((stream, first?));
            }
        }
    }
}

/// Says whether a command gets standard input, and a terminal.
#[derive(Clone, Copy)]
pub(super) struct Attachment {
    has_input: bool,
    has_terminal: bool,
}

/// Says where the streams of this process lead.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    /// A person types into it, and reads its output.
    Person,
    /// Its input is a terminal, but its output goes elsewhere, or it runs in the background.
    Pipeline,
    /// Its input is no terminal.
    Script,
}

impl Caller {
    fn find() -> Self {
        if terminal::is_interactive() && stderr().is_terminal() {
            Self::Person
        } else if stdin().is_terminal() {
            Self::Pipeline
        } else {
            Self::Script
        }
    }
}

/// A flag that is given as true turns the guessing off, as Docker's users expect of `-t` alone.
fn guess(args: &SessionArgs, caller: Caller) -> Attachment {
    if args.interactive == Some(true) || args.tty == Some(true) {
        return Attachment { has_input: args.interactive == Some(true), has_terminal: args.tty == Some(true) };
    }
    // A pager behind a pipe reads the same terminal, and must get its keys.
    let has_input = args.interactive.is_none() && caller != Caller::Pipeline;
    Attachment { has_input, has_terminal: args.tty.is_none() && caller == Caller::Person && has_input }
}

/// Says how the command of a session has ended.
pub(super) enum Ending {
    Exited(u8),
    /// The program did not start, for this reason.
    NotStarted(String),
}

/// Carries the streams of the command until it ends.
pub(super) fn attach(stream: &Stream, mut message: Message, attachment: Attachment) -> Result<Ending, Failure> {
    let Attachment { has_input, has_terminal } = attachment;
    let local =
        |what: &'static str| move |error: io::Error| Failure::internal(format!("cannot {what}: {}", describe(&error)));
    let out = unbuffered(stdout()).map_err(local(WRITE))?;
    let err = unbuffered(stderr()).map_err(local(WRITE))?;
    let mut _raw_mode = None;
    loop {
        let written = match message {
            Message::Started { .. } => {
                _raw_mode = if has_input && has_terminal { RawMode::enter() } else { None };
                forward_signals(stream, has_terminal, _raw_mode.clone()).map_err(local("handle signals"))?;
                forward_input(stream, attachment).map_err(local("read standard input"))?;
                Ok(())
            }
            Message::Data(bytes) => write_all(&out, &bytes),
            Message::Stderr(bytes) => write_all(&err, &bytes),
            Message::NotStarted(why) => return Ok(Ending::NotStarted(why)),
            Message::Exited { code } => return Ok(Ending::Exited(code.try_into().unwrap_or(FAILED))),
            _ => return Err(unexpected().into()),
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(Ending::Exited(killed_by(SIGPIPE))),
            written => written.map_err(local(WRITE))?,
        }
        message = stream.receive().map_err(of_manager)?;
    }
}

fn forward_input(stream: &Stream, attachment: Attachment) -> io::Result<()> {
    // A send that fails shows when the main thread receives.
    if !attachment.has_input {
        if !attachment.has_terminal {
            let _ = stream.send(&Message::End);
        }
        return Ok(());
    }
    let stream = stream.clone();
    let input = Blocking(unbuffered(stdin())?);
    let forward = move || match stream.send_all(input, |_| {}) {
        Ok(Ok(())) => drop(stream.send(&Message::End)),
        // An end of input would pass a part off as the whole.
        Ok(Err(error)) => stream.abort(format!("cannot read standard input: {}", describe(&error))),
        Err(_) => {}
    };
    thread::spawn("input", forward).map(drop)
}

/// The command gets each signal. skep ends, and so has it killed, at a second Ctrl-C in quick succession and soon after
/// SIGTERM or SIGHUP.
fn forward_signals(stream: &Stream, has_terminal: bool, raw_mode: Option<RawMode>) -> io::Result<()> {
    let wanted = [SIGINT, SIGQUIT, SIGTERM, SIGHUP].into_iter().filter(|signal| !is_ignored(*signal));
    let mut signals = Signals::new(wanted.chain(has_terminal.then_some(SIGWINCH)))?;
    // A send waits behind input that the command does not read, so it has a thread of its own.
    let (messages, queued) = bounded::<Message>(16, Gauge::default());
    let stream = stream.clone();
    thread::spawn("control", move || while queued.recv().is_some_and(|message| stream.send(&message).is_ok()) {})?;
    let handle = move || {
        let mut interrupted_at: Option<Instant> = None;
        for signal in signals.forever() {
            let message = if signal == SIGWINCH { Message::Resize(terminal::size()) } else { Message::Signal(signal) };
            let _ = messages.try_send(message);
            let is_repeated = |at: Instant| monotonic().since(at) < REPEAT_WINDOW;
            match signal {
                SIGTERM | SIGHUP => std::thread::sleep(GRACE),
                SIGINT if interrupted_at.replace(monotonic()).is_some_and(is_repeated) => {}
                _ => continue,
            }
            drop(raw_mode);
            std::process::exit(killed_by(signal).into());
        }
    };
    thread::spawn("signals", handle).map(drop)
}

fn unbuffered(standard: impl AsFd) -> io::Result<File> {
    standard.as_fd().try_clone_to_owned().map(File::from)
}

/// Another program may have left a shared descriptor in non-blocking mode.
fn when_ready<T>(file: &File, interest: Interest, mut call: impl FnMut(&File) -> io::Result<T>) -> io::Result<T> {
    loop {
        match call(file) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // The next call reports a descriptor that has failed.
                let _ = ready::wait([file.as_fd()], interest, None);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

fn write_all(file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        bytes = &bytes[when_ready(file, Interest::Write, |mut file| file.write(bytes))?..];
    }
    Ok(())
}

struct Blocking(File);

impl io::Read for Blocking {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match when_ready(&self.0, Interest::Read, |mut file| file.read(buffer)) {
            // `nohup` leaves standard input open for writing only.
            Err(error) if error.raw_os_error() == Some(libc::EBADF) => Ok(0),
            result => result,
        }
    }
}

const fn killed_by(signal: i32) -> u8 {
    128 + signal as u8
}

const WRITE: &str = "write the command's output";
const REPEAT_WINDOW: Duration = Duration::from_secs(2);
const GRACE: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ExecArgs,
    }

    #[test]
    fn input_and_terminal_are_guessed_unless_a_flag_asks_for_one() {
        // On a terminal, with only the input on one, and in a pipe.
        let check = |flags: &str, expected: [&str; 3]| {
            let line = Line::parse_from(format!("exec {flags} web sh -i -t --help").split_whitespace());
            assert_eq!(line.args.words, ["web", "sh", "-i", "-t", "--help"]);
            let letters = |Attachment { has_input, has_terminal }| {
                [(has_input, "i"), (has_terminal, "t")].map(|(is, it)| if is { it } else { "" }).concat()
            };
            let found = [Caller::Person, Caller::Pipeline, Caller::Script]
                .map(|caller| letters(guess(&line.args.session, caller)));
            assert_eq!(found, expected, "{flags}");
        };
        check("", ["it", "", "i"]);
        check("-it", ["it"; 3]);
        check("-i", ["i"; 3]);
        check("-t", ["t"; 3]);
        check("--tty=false", ["i", "", "i"]);
        check("--interactive=false", [""; 3]);
    }
}

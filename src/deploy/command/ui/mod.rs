//! All that a command shows and asks: results, warnings, hints, progress and questions.
//!
//! A command gets one [`Ui`], and hands it both forms of a result. The `Ui` prints the form that the user has chosen.
//! With `--json`, it leaves out notes, hints and progress, and asks no question.
//!
//! Put users' text into a message as it is: a string always becomes one clean line. Several lines are a `Text`.
//!
//! - For a result, call `report(json, text)`, or `rows` for a table of the JSON's own fields.
//! - For an item of a stream, call `stream`, then `flush`. With `--json`, that prints one object on a line.
//! - For a remark or a next step, call `note` or `hint`.
//! - For a warning, call `warn`. With `--json`, that prints an object on standard error.
//! - For a question, call `confirm`. With `--json`, that is an error, unless there is `--yes`.
//!
//! Invariants: text leaves without the characters that could mislead a terminal's reader, and JSON has them escaped.
//! Only [`Ui::bytes`] and [`Ui::error_bytes`] pass everything. A reader that closes standard output fails no command.
//!
//! Not here: the streams of a task that `exec` attaches to, and the daemon's log.
//!
//! | part | charter |
//! |---|---|
//! | `text` | lines, tables and trees that are safe to print |
//! | `heartbeat` | says what a silent command is doing |
//! | `question` | confirmations |

mod heartbeat;
mod question;
#[cfg(test)]
mod tests;
mod text;

use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use log::Level;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};

use self::heartbeat::Silence;
pub use self::heartbeat::{Heartbeat, Pause};
pub use self::text::{Text, align, fitting};
use super::escape::escape_json;
use super::exit::Failure;
use super::journal::with_priority;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;

/// A command's standard output and standard error. A clone writes to the same streams, from any thread.
#[derive(Clone)]
pub struct Ui {
    form: Form,
    streams: Arc<Mutex<Streams>>,
}

/// The form in which the user wants results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Text,
    Json,
}

/// Says whether standard output still has a reader. Without one, a command that streams ends without a word.
#[derive(Debug)]
pub enum Written {
    Yes,
    Closed,
}

impl Ui {
    /// Writes to the streams of the process.
    pub fn new(form: Form) -> Self {
        Self::with_streams(form, Box::new(io::stdout()), Box::new(io::stderr()))
    }

    pub fn with_streams(form: Form, stdout: Box<dyn Write + Send>, stderr: Box<dyn Write + Send>) -> Self {
        let stdout = BufWriter::new(stdout);
        let streams = Streams { stdout, stderr, silence: None, last_frame: String::new(), announcement: None };
        Self { form, streams: Arc::new(Mutex::new(streams)) }
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        lock(&self.streams)
    }
}

/// Results go to standard output.
impl Ui {
    /// Prints a result in the form that the user has chosen.
    pub fn report(&self, json: &Value, text: impl Into<Text>) -> Result<(), Failure> {
        self.print_json(json)?;
        self.print(text)
    }

    /// Prints a result whose forms each need queries of their own. Only the chosen form is built, from `source`.
    pub fn report_from<S>(
        &self,
        source: S,
        json: impl FnOnce(S) -> Value,
        text: impl FnOnce(S) -> Text,
    ) -> Result<(), Failure> {
        match self.form {
            Form::Json => self.print_json(&json(source)),
            Form::Text => self.print(text(source)),
        }
    }

    /// Prints objects as an array, or as a table of `columns`, each of which is a heading and a key.
    pub fn rows(&self, columns: &[(&str, &str)], rows: &[Value]) -> Result<(), Failure> {
        match self.form {
            Form::Json => self.print_json(&rows.into()),
            Form::Text => self.print(Text::table(columns, rows)),
        }
    }

    /// Prints a part of the text form alone. It is for a command whose text comes piece by piece, and whose JSON comes
    /// at the end, from [`Self::print_json`].
    pub fn print(&self, text: impl Into<Text>) -> Result<(), Failure> {
        self.print_raw(text.into().as_bytes())
    }

    /// Like [`Self::print`], for data that must arrive as it is.
    pub fn print_raw(&self, bytes: &[u8]) -> Result<(), Failure> {
        if self.form == Form::Text {
            self.bytes(bytes)?;
            self.flush()?;
        }
        Ok(())
    }

    /// Prints the JSON form alone.
    pub fn print_json(&self, json: &Value) -> Result<(), Failure> {
        if self.form == Form::Json {
            self.bytes(escape_json(&format!("{json:#}\n")).as_bytes())?;
            self.flush()?;
        }
        Ok(())
    }

    /// Adds an item to a stream of results, whose JSON form has one object on each line. Only the chosen form is built,
    /// and it waits for [`Self::flush`].
    pub fn stream<T: Into<Text>>(
        &self,
        json: impl FnOnce() -> Value,
        text: impl FnOnce() -> T,
    ) -> Result<Written, Failure> {
        self.stream_raw(json, || self.bytes(text().into().as_bytes()))
    }

    /// Like [`Self::stream`], for an item whose text form has raw data. `write_text` writes that form itself.
    pub fn stream_raw(
        &self,
        json: impl FnOnce() -> Value,
        write_text: impl FnOnce() -> Result<Written, Failure>,
    ) -> Result<Written, Failure> {
        match self.form {
            Form::Json => self.record(&json()),
            Form::Text => write_text(),
        }
    }

    /// Adds one line of JSON in either form, as `--format json` does. It waits for [`Self::flush`].
    pub fn record(&self, json: &Value) -> Result<Written, Failure> {
        self.bytes(json_line(json).as_bytes())
    }

    /// Adds raw data in either form. It waits for [`Self::flush`].
    pub fn bytes(&self, bytes: &[u8]) -> Result<Written, Failure> {
        checked(self.streams().stdout.write_all(bytes))
    }

    pub fn flush(&self) -> Result<Written, Failure> {
        let mut streams = self.streams();
        // The silence goes on, because the reader of standard error may see nothing of this.
        streams.erase_heartbeat();
        checked(streams.stdout.flush())
    }

    /// Returns whether somebody may still read the standard output of the process.
    pub fn is_read(&self) -> bool {
        let stdout = io::stdout();
        // Linux reports a hangup unasked, but macOS watches a descriptor only for the events that are named.
        let mut polled = [PollFd::new(&stdout, PollFlags::HUP)];
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        !matches!(poll(&mut polled, Some(&now)), Ok(1..))
            || !polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    /// Returns the alternative that belongs to the chosen form. It is for a result whose forms are too costly to build
    /// both, such as the rows of a long list.
    pub fn pick<T>(&self, for_json: T, for_text: T) -> T {
        match self.form {
            Form::Json => for_json,
            Form::Text => for_text,
        }
    }

    /// Returns whether a list shows only ids or names. `--json` comes before `--quiet`.
    pub fn is_brief(&self, is_quiet: bool) -> bool {
        is_quiet && self.form == Form::Text
    }

    /// Refuses a `flag` that gives the text form another layout, if the user has chosen JSON.
    pub fn require_text(&self, flag: &str) -> Result<(), Failure> {
        match self.form {
            Form::Json => Err(Failure::usage(format!("{flag} cannot be used with --json"))),
            Form::Text => Ok(()),
        }
    }
}

/// All that is not a result goes to standard error.
impl Ui {
    /// Tells a person what happens, or what a result means. JSON has no such lines.
    pub fn note(&self, text: impl Into<Text>) {
        if self.form == Form::Text {
            self.tell(text);
        }
    }

    /// Tells a person the next step. JSON has no such lines.
    pub fn hint(&self, hint: &str) {
        self.note(format!("hint: {hint}"));
    }

    /// Tells what nobody can tell later, before something is tried. In JSON it is an object with a `hint` alone.
    pub fn hint_first(&self, hint: &str) {
        self.notify(&json!({ "hint": hint }), format!("hint: {hint}"));
    }

    /// Reports something that does not fail the command. In JSON it is an object with a `warning` alone.
    pub fn warn(&self, warning: &str) {
        self.warn_with(warning, json!({}), &Text::new());
    }

    /// Like [`Self::warn`], with lines below the warning. In JSON, the object has the fields of `details` too.
    pub fn warn_with(&self, warning: &str, mut details: Value, lines: &Text) {
        details["warning"] = warning.into();
        let mut text = Text::of([format!("skep: warning: {warning}")]);
        text.append(lines);
        self.notify(&details, with_level(Level::Warn, &text));
    }

    /// Prints the two forms of an error, after all results.
    pub(super) fn fail(&self, json: &Value, text: &str) {
        // The command has an error already, which matters more than this one.
        let _ = self.flush();
        self.notify(json, with_level(Level::Error, text));
    }

    /// Says something that a script needs too. It gets one line of JSON.
    pub fn notify(&self, json: &Value, text: impl Into<Text>) {
        match self.form {
            Form::Json => self.error_bytes(json_line(json).as_bytes()),
            Form::Text => self.tell(text),
        }
    }

    /// Prints text in either form. It is for a prompt, and for output that the user has asked for by name.
    pub fn tell(&self, text: impl Into<Text>) {
        self.error_bytes(text.into().as_bytes());
    }

    /// Keeps a notice for [`Self::announce`], in place of any earlier one.
    pub fn prepare_announcement(&self, json: Value, text: impl Into<Text>) {
        self.streams().announcement = Some((json, text.into()));
    }

    /// Prints the prepared notice, once. That is due before the first change and before the first question.
    pub fn announce(&self) {
        let announcement = self.streams().announcement.take();
        if let Some((json, text)) = announcement {
            self.notify(&json, text);
        }
    }

    /// Writes raw data in either form, and ends the silence.
    pub fn error_bytes(&self, bytes: &[u8]) {
        self.streams().speak(bytes);
    }

    /// Returns whether the command shows progress, and the notes that `--quiet` leaves out.
    pub fn shows_progress(&self, is_quiet: bool) -> bool {
        !is_quiet && self.form == Form::Text
    }

    /// Returns whether the standard error of the process is a terminal that can move its cursor.
    pub fn can_redraw(&self) -> bool {
        io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
    }

    /// Draws a frame of progress. The same frame again would show nothing new, so it does not end the silence.
    pub(super) fn redraw(&self, frame: String) {
        let mut streams = self.streams();
        if streams.silence.is_none() || streams.last_frame != frame {
            streams.speak(frame.as_bytes());
            streams.last_frame = frame;
        }
    }

    /// Erases the `rows` above the cursor. The silence goes on.
    pub(super) fn erase(&self, rows: usize) {
        let mut streams = self.streams();
        streams.erase_heartbeat();
        streams.write_stderr(format!("\x1b[{rows}A\r\x1b[J").as_bytes());
    }
}

struct Streams {
    stdout: BufWriter<Box<dyn Write + Send>>,
    stderr: Box<dyn Write + Send>,
    /// The state of the heartbeat, while there is one.
    silence: Option<Silence>,
    /// The frame of progress that was drawn last, unless other output has followed it.
    last_frame: String,
    announcement: Option<(Value, Text)>,
}

impl Streams {
    /// Writes to standard error, and ends the silence.
    fn speak(&mut self, bytes: &[u8]) {
        self.erase_heartbeat();
        if let Some(silence) = &mut self.silence {
            silence.end(monotonic());
        }
        self.write_stderr(bytes);
    }

    /// Brings the cursor to the start of an empty line, for other output.
    fn erase_heartbeat(&mut self) {
        self.last_frame.clear();
        if let Some(silence) = &mut self.silence {
            let erasure = silence.close_line();
            self.write_stderr(erasure.as_bytes());
        }
    }

    fn write_stderr(&mut self, bytes: &[u8]) {
        // Nobody may be left to read it.
        let _ = self.stderr.write_all(bytes);
    }
}

fn json_line(json: &Value) -> String {
    escape_json(&format!("{json}\n"))
}

/// Marks each line of `text` with its priority, if standard error is the journal.
fn with_level(level: Level, text: &str) -> Text {
    Text::block(&with_priority(level, text.trim_end_matches('\n')))
}

fn checked(result: io::Result<()>) -> Result<Written, Failure> {
    match result {
        Ok(()) => Ok(Written::Yes),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Written::Closed),
        Err(error) => Err(Failure::internal(format!("cannot write to standard output: {error}"))),
    }
}

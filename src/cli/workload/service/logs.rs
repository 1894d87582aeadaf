//! Prints the output of tasks, for `skep service logs`, `skep task logs` and `skep stack logs`.
//!
//! A task's output is untrusted. Every line gets its task's prefix, and loses the characters that could move the
//! cursor, begin another line or reorder the text. The bytes are passed on unchanged only with `--raw`, and only if the
//! output is no terminal.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stderr, stdout};

use serde_json::json;

use super::args::LogArgs;
use super::past;
use skep_base::types::ObjectId;
use skep_base::types::date::rfc3339_nanos;
use skep_base::types::workload::{LogLine, LogStream, TaskFilter};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::objects::SHORT_ID;
use skep_deploy::command::tasks::sanitize;
use skep_deploy::command::ui::{Ui, Written};
use skep_transport::client::{LogEvent, LogOptions, Logs};

/// Prints the lines of the tasks that `filter` selects.
pub fn print(context: &mut CommandContext, filter: TaskFilter, args: &LogArgs) -> Result<(), Failure> {
    let tail = args.tail.and_then(|tail| tail.0);
    let mut options = LogOptions::default();
    options.follow = args.follow;
    options.tail = tail;
    options.since_ns = args.since.unwrap_or(0);
    options.stale = context.stale;
    context.client.remember_reads();
    let hidden = if tail.is_some() && args.since.is_none() { past::tasks(context, &filter)? } else { BTreeSet::new() };
    let ui = &context.ui;
    context.client.read_logs(filter, options, context.timeout, |logs| print_all(ui, logs, &hidden, args))?
}

/// Prints the lines of `logs`, except those of the `hidden` tasks.
fn print_all(ui: &Ui, logs: &mut Logs, hidden: &BTreeSet<ObjectId>, args: &LogArgs) -> Result<(), Failure> {
    let mut printer =
        LogPrinter { args, are_terminals: [stdout().is_terminal(), stderr().is_terminal()], in_line: [None; 2] };
    for event in logs {
        let written = match event? {
            LogEvent::Line { task, .. } if hidden.contains(&task) => Written::Yes,
            LogEvent::Line { task, name, node_name, line } => printer.print(ui, task, &name, &node_name, &line)?,
            LogEvent::NodeUnavailable { node_name, reason } => {
                ui.warn(&format!("node {node_name} does not answer, so its lines are missing: {reason}"));
                Written::Yes
            }
            // This checks whether the reader has gone. If the tasks print nothing, no failed write would reveal that.
            LogEvent::CaughtUp if !ui.is_read() => Written::Closed,
            LogEvent::CaughtUp => ui.flush()?,
            _ => Written::Yes,
        };
        if let Written::Closed = written {
            return Ok(());
        }
    }
    ui.flush().map(drop)
}

struct LogPrinter<'a> {
    args: &'a LogArgs,
    /// Whether standard output (index 0) and standard error (index 1) are terminals.
    are_terminals: [bool; 2],
    /// For each of the two streams, the task whose last line was printed without a line break.
    in_line: [Option<ObjectId>; 2],
}

impl LogPrinter<'_> {
    fn print(&mut self, ui: &Ui, task: ObjectId, name: &str, node: &str, line: &LogLine) -> Result<Written, Failure> {
        let record = || {
            let time = rfc3339_nanos(line.time_ns);
            let text = String::from_utf8_lossy(&line.text);
            let mut record =
                json!({ "time": time, "task": task, "name": name, "node": node, "stream": line.stream, "text": text });
            if line.is_partial {
                record["partial"] = true.into();
            }
            record
        };
        ui.stream_raw(record, || self.print_text(ui, task, name, node, line))
    }

    fn print_text(
        &mut self,
        ui: &Ui,
        task: ObjectId,
        name: &str,
        node: &str,
        line: &LogLine,
    ) -> Result<Written, Failure> {
        let is_stderr = line.stream == LogStream::Stderr;
        let stream = usize::from(is_stderr);
        let is_exact = self.args.raw && !self.are_terminals[stream];
        let in_line = self.in_line[stream];
        self.in_line[stream] = if is_exact && line.is_partial { Some(task) } else { None };
        // If another task has left its line unfinished, a line break comes first.
        let mut head = if in_line.is_some_and(|other| other != task) { "\n".to_owned() } else { String::new() };
        if self.args.timestamps && in_line != Some(task) {
            head += &(rfc3339_nanos(line.time_ns) + " ");
        }
        if !self.args.raw {
            head += &sanitize(format!("{name}.{}@{node} | ", &task.to_string()[..SHORT_ID]).as_bytes());
        }
        let bytes = if is_exact {
            [head.as_bytes(), &line.text, line.line_break()].concat()
        } else {
            (head + &sanitize(&line.text) + "\n").into_bytes()
        };
        if !is_stderr {
            return ui.bytes(&bytes);
        }
        // Standard output is flushed first. Both streams may go to the same place, and the lines must stay in order
        // there.
        let written = ui.flush()?;
        ui.error_bytes(&bytes);
        Ok(written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::syntax::values::time_ns as since_ns;

    #[test]
    fn since_takes_times_and_durations() {
        for text in ["86400", "86400.0", "1970-01-02", "1970-01-02T00:00", "1970-01-02T01:00:00+01:00"] {
            assert_eq!(since_ns(text).map(rfc3339_nanos).as_deref(), Ok("1970-01-02T00:00:00.000000000Z"), "{text}");
        }
        assert!(since_ns("2h").is_ok_and(|earlier| Ok(earlier) < since_ns("1h") && earlier > 0));
        for text in ["", "yesterday", "1970-13-01", "1970-01-02T00", "9999-12-31", "1700000000000"] {
            assert!(since_ns(text).is_err(), "{text}");
        }
    }
}

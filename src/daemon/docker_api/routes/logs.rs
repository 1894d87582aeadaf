//! The logs of services, tasks and containers.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::super::exchange::{Call, Reply, Sink, TIMEOUT};
use super::{builtin, remote, services, tasks};
use crate::docker_model::error::{ApiError, Result};
use skep_base::http::{Frame, MAX_FRAME_BYTES, Stream};
use skep_base::sys::time::wall_ms;
use skep_base::types::ObjectId;
use skep_base::types::date::rfc3339_nanos;
use skep_base::types::object::TaskSpec;
use skep_base::types::workload::{LogLine, LogPosition, LogStream, TaskFilter};
use skep_transport::client::{Client, LogEvent, LogOptions, Logs};

/// Lines are sent when so many bytes have gathered, or when there are no more for now.
const BATCH_BYTES: usize = 32 << 10;
const FOLLOW_POLL: Duration = Duration::from_millis(100);
/// Leaves room in a frame for a time and the details.
const MAX_FRAME_TEXT_BYTES: usize = MAX_FRAME_BYTES - 1024;

pub fn of_service(call: &mut Call<'_>) -> Result<Reply> {
    let service = services::find(call)?.service;
    stream(call, TaskFilter::of_service(service.id.to_string()), &service.spec.task, Until::default())
}

pub fn of_task(call: &mut Call<'_>) -> Result<Reply> {
    let task = tasks::find(call)?;
    stream(call, TaskFilter::default().with_id_prefixes(vec![task.id.to_string()]), &task.spec, Until::default())
}

/// Unlike a task's log, a container's ends with it.
pub fn of_remote_container(call: &mut Call<'_>) -> Result<Reply> {
    let task = remote::task(call)?;
    let until = Until { task_end: Some(task.id), time_ns: call.time_ns("until")? };
    stream(call, TaskFilter::default().with_id_prefixes(vec![task.id.to_string()]), &task.spec, until)
}

/// What ends a stream of logs before its client does.
#[derive(Clone, Copy, Default)]
struct Until {
    task_end: Option<ObjectId>,
    time_ns: Option<u64>,
}

impl Until {
    fn is_reached(self, client: &mut Client) -> bool {
        let has_ended = |id: ObjectId| {
            client.task(&id.to_string(), true, TIMEOUT).ok().is_none_or(|it| it.task.status.state.is_terminal())
        };
        self.time_ns.is_some_and(|ns| wall_ms().saturating_mul(1_000_000) >= ns) || self.task_end.is_some_and(has_ended)
    }
}

/// Read on the node itself, so it needs no manager.
pub fn of_container(call: &mut Call<'_>) -> Result<Reply> {
    let (view, container) = builtin::container(call)?;
    let (format, LogOptions { follow, tail, since_ns, .. }) = read_query(call, container.plan.description.tty)?;
    let task = container.plan.task;
    let until_ns = call.time_ns("until")?.unwrap_or(u64::MAX);
    let content_type = format.content_type();
    let write = move |sink: &Sink<'_>| {
        let mut from = LogPosition::Start { tail, since_ns };
        let mut end = None;
        loop {
            // Before the read, so that the last lines of a container that ends meanwhile are not lost.
            let goes_on = follow && view.is_running(task) && wall_ms().saturating_mul(1_000_000) < until_ns;
            let page = view.logs(task, from, BATCH_BYTES)?;
            let mut batch = Vec::new();
            for line in page.lines.iter().filter(|line| line.time_ns <= until_ns) {
                format.append(line, "", &mut batch);
            }
            sink.send(&batch)?;
            // A reader that does not follow stops where the log ended at first, however fast the task writes.
            from = LogPosition::Resume(page.next);
            end = if goes_on { None } else { end.or(page.end) };
            match page.more && end.is_none_or(|end| page.next < end) {
                true => {}
                false if goes_on => sink.check_open(FOLLOW_POLL)?,
                false => return Ok(()),
            }
        }
    };
    Ok(Reply::Stream { content_type, write: Box::new(write) })
}

fn stream(call: &mut Call<'_>, filter: TaskFilter, spec: &TaskSpec, until: Until) -> Result<Reply> {
    let (format, options) = read_query(call, spec.container().is_some_and(|container| container.tty))?;
    let logs = call.manager()?.logs(filter, options, TIMEOUT)?;
    // A stream is the last reply of its connection.
    let client = call.client.take().ok_or_else(ApiError::unexpected)?;
    let content_type = format.content_type();
    Ok(Reply::Stream { content_type, write: Box::new(move |sink| copy(logs, client, &format, until, sink)) })
}

fn read_query(call: &Call<'_>, has_tty: bool) -> Result<(Format, LogOptions)> {
    let format = Format {
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
        timestamps: call.flag("timestamps"),
        details: call.flag("details"),
        is_raw: has_tty,
    };
    if !format.stdout && !format.stderr {
        return Err(ApiError::invalid("Bad parameters: you must choose at least one stream"));
    }
    let tail = match call.query.get("tail").unwrap_or_default() {
        "" | "all" => None,
        text => {
            let invalid = |_| ApiError::invalid(format!("tail: {text:.80?} is neither a number nor all"));
            u64::try_from(text.parse::<i64>().map_err(invalid)?).ok()
        }
    };
    let since_ns = call.time_ns("since")?.unwrap_or(0);
    let mut options = LogOptions::default();
    options.follow = call.flag("follow");
    options.tail = tail;
    options.since_ns = since_ns;
    Ok((format, options))
}

/// Who did not answer while a log was read.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SilentSource {
    /// A node, by its name.
    Node(String),
    Manager,
}

impl std::fmt::Display for SilentSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(name) => write!(f, "node {name}"),
            Self::Manager => f.write_str("the manager"),
        }
    }
}

fn copy(logs: Logs, mut client: Client, format: &Format, until: Until, sink: &Sink<'_>) -> io::Result<()> {
    let mut is_last_round = false;
    let mut batch = Vec::new();
    let mut details = BTreeMap::new();
    let mut problems = BTreeMap::new();
    for event in logs {
        match event {
            Ok(LogEvent::Line { line, .. }) if until.time_ns.is_some_and(|ns| line.time_ns > ns) => {}
            Ok(LogEvent::CaughtUp) if is_last_round => break,
            Ok(LogEvent::Line { line, .. }) if !format.details => format.append(&line, "", &mut batch),
            // The CLI looks up the task of each line, and stops if it is gone.
            Ok(LogEvent::Line { task, line, .. }) => {
                if let Some(details) = details.entry(task).or_insert_with(|| details_of(&mut client, task)) {
                    format.append(&line, details, &mut batch);
                }
            }
            Ok(LogEvent::NodeUnavailable { node_name, reason }) => {
                problems.insert(SilentSource::Node(node_name), reason);
            }
            Ok(LogEvent::CaughtUp) => {
                sink.send(&std::mem::take(&mut batch))?;
                sink.check_open(Duration::ZERO)?;
                is_last_round = until.is_reached(&mut client);
            }
            Ok(_) => {}
            Err(error) => {
                problems.insert(SilentSource::Manager, error.to_string());
                break;
            }
        }
        if batch.len() >= BATCH_BYTES {
            sink.send(&std::mem::take(&mut batch))?;
        }
    }
    // An error frame ends the stream for the client, so it comes last.
    if !problems.is_empty() {
        let causes: Vec<String> = problems.iter().map(|(who, why)| format!("{who} did not answer: {why}")).collect();
        format.frame(Stream::Error, format!("incomplete log stream: {}\n", causes.join("; ")).into_bytes(), &mut batch);
    }
    sink.send(&batch)
}

fn details_of(client: &mut Client, id: ObjectId) -> Option<String> {
    let task = client.task(&id.to_string(), true, TIMEOUT).ok()?.task;
    let node = task.node_id?;
    let service = task.service_id?;
    Some(format!(
        "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={id} "
    ))
}

struct Format {
    stdout: bool,
    stderr: bool,
    timestamps: bool,
    details: bool,
    /// The output of a task with a terminal has no frames.
    is_raw: bool,
}

impl Format {
    const fn content_type(&self) -> &'static str {
        if self.is_raw { "application/vnd.docker.raw-stream" } else { "application/vnd.docker.multiplexed-stream" }
    }

    fn append(&self, line: &LogLine, details: &str, out: &mut Vec<u8>) {
        let stream = match line.stream {
            LogStream::Stdout if self.stdout => Stream::Stdout,
            LogStream::Stderr if self.stderr => Stream::Stderr,
            _ => return,
        };
        let timestamp = if self.timestamps { rfc3339_nanos(line.time_ns) + " " } else { String::new() };
        let bytes = [timestamp.as_bytes(), details.as_bytes(), &line.text, line.line_break()].concat();
        if self.details && !self.is_raw {
            // The docker command expects the details in each frame, so a line that needs several frames repeats them.
            let (head, text) = bytes.split_at(timestamp.len() + details.len());
            for part in text.chunks(MAX_FRAME_TEXT_BYTES) {
                self.frame(stream, [head, part].concat(), out);
            }
        } else {
            self.frame(stream, bytes, out);
        }
    }

    fn frame(&self, stream: Stream, payload: Vec<u8>, out: &mut Vec<u8>) {
        if self.is_raw { out.extend(payload) } else { Frame { stream, payload }.encode(out) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_one_frame_with_its_time_and_details_unless_its_stream_is_left_out() {
        let format = Format { stdout: false, stderr: true, timestamps: true, details: true, is_raw: false };
        let mut out = Vec::new();
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            format.append(&LogLine::new(1_000_000_500, stream, b"\xffx".to_vec()), "a=b ", &mut out);
        }
        assert_eq!(out, b"\x02\0\0\0\0\0\0\x261970-01-01T00:00:01.000000500Z a=b \xffx\n");
    }
}

//! Runs one health check in a container, by exec. The engine's own checks are off, because Podman without systemd runs none.

use std::io;
use std::time::Duration;

use serde_json::{Value, json};

use super::engine::{Engine, EngineError, PING_TIMEOUT, text};
use super::health::CheckResult;
use super::record::Record;
use super::task::Step;
use crate::executor::health::HealthCheck;
use crate::executor::health::{CheckFailure, one_line};
use crate::shim::{Call, ContainerProcess, ShimHandle};
use skep_base::http::{Frame, Request};
use skep_base::sys::queue::Latest;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::ObjectId;

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Ran(CheckResult),
    /// The engine did not answer, which says nothing about the container.
    Unknown,
}

/// Queues a check. The task is woken when the outcome is there.
pub fn submit(step: &Step<'_>, task: ObjectId, record: &Record, check: HealthCheck) -> Latest<Outcome> {
    let outcome = Latest::default();
    let container = record.container.clone();
    let shared = step.shared.clone();
    let engine = step.engine.clone();
    let sender = outcome.clone();
    step.shared.probes.submit(record.group(), move || {
        let start_ms = wall_ms();
        let ran = |exit_code, output| Outcome::Ran(CheckResult { start_ms, end_ms: wall_ms(), exit_code, output });
        sender.put(match run(&engine, &shared.shim, &container, &check) {
            Ok((exit_code, output)) => ran(exit_code, output),
            // As in Docker, a paused container is not checked.
            Err(EngineError::Refused { message, .. }) if message.contains("is paused") => Outcome::Unknown,
            Err(EngineError::Refused { message, .. }) => ran(-1, message),
            Err(EngineError::Unreachable(_)) => Outcome::Unknown,
        });
        shared.wake(task);
    });
    outcome
}

/// The end of a failed check's output on one line, for the task's status.
pub fn summary(result: &CheckResult) -> CheckFailure {
    match one_line(&result.output) {
        _ if result.exit_code == -1 => CheckFailure::Explained(result.output.clone()),
        line if line.is_empty() => CheckFailure::Silent(format!("non-zero exit ({})", result.exit_code)),
        line => CheckFailure::Explained(line),
    }
}

/// Returns the exit code and the output.
fn run(engine: &Engine, shim: &ShimHandle, container: &str, check: &HealthCheck) -> Result<(i64, String), EngineError> {
    let config = json!({ "Cmd": check.argv, "AttachStdout": true, "AttachStderr": true });
    let exec = text(&engine.call("POST", &format!("/containers/{container}/exec"), Some(&config))?["Id"]);
    let (output, deadline) = read_output(engine, &exec, check.timeout)?;
    loop {
        let state: Value = engine.call("GET", &format!("/exec/{exec}/json"), None)?;
        let exit_code = if state["Running"] == true { None } else { state["ExitCode"].as_i64() };
        match exit_code {
            Some(code) => return Ok((code, output)),
            // The engine notes the exit a moment after the end of the output.
            None if monotonic() < deadline => std::thread::sleep(EXIT_POLL),
            None => {
                let pid = state["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
                if let Some(pid) = pid {
                    shim.notify(Call::Kill(ContainerProcess { container_id: container.to_owned(), pid }));
                }
                let line = Some(one_line(&output)).filter(|line| !line.is_empty());
                return Ok((-1, format!("the health check timed out: {}", line.as_deref().unwrap_or("no output"))));
            }
        }
    }
}

/// Starts the exec. Returns the end of its output, and when its time is over.
fn read_output(engine: &Engine, exec: &str, timeout: Duration) -> Result<(String, Instant), EngineError> {
    let request = Request::new("POST", format!("/exec/{exec}/start"));
    let (mut stream, socket) = engine.open(request, Some(&json!({ "Detach": false })), PING_TIMEOUT)?;
    let deadline = monotonic() + timeout;
    let mut output = Vec::new();
    while let Some(left) = Some(deadline.since(monotonic())).filter(|left| !left.is_zero()) {
        socket.set_read_timeout(Some(left))?;
        match Frame::read(&mut stream) {
            Ok(Some(frame)) => output.extend(frame.payload),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(error.into()),
            // The state of the exec decides.
            Ok(None) | Err(_) => break,
        }
        output = output.split_off(output.len().saturating_sub(OUTPUT_BYTES));
    }
    Ok((String::from_utf8_lossy(&output).into_owned(), deadline))
}

const EXIT_POLL: Duration = Duration::from_millis(50);
/// Docker keeps as much.
const OUTPUT_BYTES: usize = 4096;

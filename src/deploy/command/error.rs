//! The error of a command that waits for services, and the helpers that say what was attempted.
//!
//! A service that fails gives exit code 7. That code lives here, because [`Exit`] is
//! a released, exhaustive enum and cannot get another variant.

use serde_json::{Value, json};

use super::exit::{Exit, Failure};
use super::ui::{Text, Ui};
use skep_base::types::{Code, ObjectId};
use skep_transport::client::ClientError;

/// Why a command failed.
#[derive(Debug)]
pub enum CommandError {
    /// The command has failed with one of the exit codes 1 to 6.
    Failure(Failure),
    /// The change was written, but the service has failed. Either the swarm has given up on it, or `--fail-fast` has.
    ServiceFailed(ServiceFailure),
}

/// Says how a service has failed: its update was paused or rolled back, a task or job is not tried again, or a task has
/// failed.
#[derive(Debug)]
pub struct ServiceFailure {
    pub service: String,
    pub reason: String,
    /// The task that failed.
    pub task: Option<ObjectId>,
    /// The last lines that this task has printed, without control characters.
    pub log: Vec<String>,
    /// The hint for the user. With `None`, the hint names `skep service ps` and `skep service logs`.
    pub hint: Option<String>,
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

impl CommandError {
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::Failure(failure) => failure.exit as u8,
            Self::ServiceFailed(_) => 7,
        }
    }

    /// Returns the error as text for people.
    pub fn text(&self) -> String {
        let failure = match self {
            Self::Failure(failure) => return failure.text(),
            Self::ServiceFailed(failure) => failure,
        };
        let mut text = Text::of([format!("skep: {}", failure.message())]);
        text.append(&failure.last_output());
        text.line(format!("hint: {}", failure.hint()));
        text.to_string()
    }

    /// Describes the error in one clause.
    pub fn clause(&self) -> String {
        match self {
            Self::Failure(failure) if failure.attempted.is_empty() => failure.message.clone(),
            Self::Failure(failure) => format!("{}: {}", failure.attempted, failure.message),
            Self::ServiceFailed(failure) => format!("{}: {}", failure.service, failure.reason),
        }
    }

    pub fn failed_service(&self) -> Option<&str> {
        match self {
            Self::Failure(_) => None,
            Self::ServiceFailed(failure) => Some(&failure.service),
        }
    }

    /// Adds a `note` to the hint, which says what runs after a failed deploy.
    pub fn add_to_hint(&mut self, note: String) {
        match self {
            Self::ServiceFailed(failure) => {
                let remedy = failure.hint.take().map(|hint| format!("; {hint}")).unwrap_or_default();
                failure.hint = Some(format!("{note}{remedy}"));
            }
            // The hint of a refusal stays first, because it says how to fix the files.
            Self::Failure(failure) if failure.exit == Exit::Refused && !failure.hint.is_empty() => {
                failure.hint = format!("{}; {note}", failure.hint);
            }
            Self::Failure(failure) => failure.hint = note,
        }
    }

    /// Returns the error as the object that `--json` prints.
    pub fn json(&self) -> Value {
        match self {
            Self::Failure(failure) => failure.json(),
            Self::ServiceFailed(failure) => json!({
                "code": "ServiceFailed",
                "message": failure.message(),
                "hint": failure.hint(),
                "task": failure.task,
                "log": failure.log,
            }),
        }
    }
}

impl Ui {
    /// Reports the error that ends the command.
    pub fn error(&self, error: &CommandError) {
        self.fail(&error.json(), &error.text());
    }
}

impl ServiceFailure {
    /// Returns the last lines of the failed task under a heading, or nothing if the task printed nothing.
    pub fn last_output(&self) -> Text {
        let mut text = Text::new();
        if let Some(task) = self.task
            && !self.log.is_empty()
        {
            text.line(format!("last output of task {task}:"));
            text.quote(&self.log);
        }
        text
    }

    fn message(&self) -> String {
        format!("service {} did not converge: {}", self.service, self.reason)
    }

    fn hint(&self) -> String {
        let service = &self.service;
        self.hint.clone().unwrap_or_else(|| {
            format!(
                "`skep service ps {service}` lists its tasks, and `skep service logs {service}` prints their output"
            )
        })
    }
}

/// Returns a function that puts `cannot ACTION NAME` before an error, for use with `map_err`.
pub fn cannot<E: Into<Failure>>(action: &str, name: &str) -> impl FnOnce(E) -> Failure {
    move |error| error.into().while_attempting(|| format!("cannot {action} {name}"))
}

/// Converts the error of a command that can safely be run again, because a second run does only what is left. Such a
/// command has no `--change-id`, so the hint for an unknown outcome says to repeat it.
pub fn repeatable(error: ClientError) -> Failure {
    match error {
        ClientError::OutcomeUnknown { status, .. } => {
            Failure::refused(Code::Unknown, format!("the outcome is not known: {}", status.message))
                .with_hint("run the command again; it does only what is left")
        }
        other => other.into(),
    }
}

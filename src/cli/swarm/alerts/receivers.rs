//! `skep alert add`, `test` and `rm`: manage the receivers of alerts.

use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use serde_json::{Value, json};

use super::print_result;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::finding::Impact;
use skep_base::types::object::Sensitive;
use skep_base::types::receiver::{Delivery, Format, Receiver};
use skep_base::types::workload::backup::Standby;
use skep_base::types::{Code, Expect, ObjectId, Status};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::parse;
use skep_deploy::command::several::at_name;
use skep_deploy::command::text::read_as;
use skep_deploy::command::ui::Ui;
use skep_manager::notify::endpoint::{Endpoint, MAX_URL_BYTES};
use skep_manager::notify::rules::{MAX_ROOTS_BYTES, check_name, check_receiver};

#[derive(Clone, Debug, Args)]
pub struct AddArgs {
    /// A name for the receiver
    name: String,
    /// It is never shown again; - reads it from standard input, which keeps it out of the shell's history
    #[arg(value_parser = parse::token)]
    url: Sensitive,
    /// What the receiver expects [default: guessed from the URL, or else json]
    #[arg(long = "type", value_name = "TYPE", value_parser = formats())]
    format: Option<Format>,
    /// Send only alerts of this impact or a graver one [default: notice, which is all]
    #[arg(long, value_parser = impacts())]
    impact: Option<Impact>,
    /// Also send one line for each deploy and rollback of a stack
    #[arg(long)]
    deploys: bool,
    /// A PEM file with a private root to trust for this receiver
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// What the messages to this receiver call the swarm [default: the start of its id]
    #[arg(long, value_name = "TEXT")]
    swarm_name: Option<String>,
}

fn formats() -> impl clap::builder::TypedValueParser<Value = Format> {
    PossibleValuesParser::new(Format::ALL.map(Format::name)).map(|name| Format::named(&name).unwrap_or_default())
}

fn impacts() -> impl clap::builder::TypedValueParser<Value = Impact> {
    PossibleValuesParser::new(Impact::ALL.map(Impact::name))
        .map(|name| Impact::ALL.into_iter().find(|impact| impact.name() == name).unwrap_or_default())
}

impl AddArgs {
    /// Builds and checks the receiver. This reads the file of `--ca`, and standard input if the URL is `-`.
    pub fn to_receiver(&self, ui: &Ui) -> Result<Receiver, Failure> {
        check_name(&self.name).map_err(usage)?;
        let url = if self.url.0 == b"-" { read_url(ui)? } else { self.url.clone() };
        let guessed = Endpoint::parse(&url).map_err(usage)?.guess_format();
        let roots = match &self.ca {
            Some(path) => Some(read_as(skep_base::text::pem, path, MAX_ROOTS_BYTES)?.to_string()),
            None => None,
        };
        let receiver = Receiver {
            name: self.name.clone(),
            id: ObjectId(OsEntropy.next_u128()),
            format: self.format.unwrap_or(guessed),
            url,
            roots,
            swarm_name: self.swarm_name.clone(),
            tests: 0,
            least_impact: self.impact,
            wants_deploys: self.deploys,
        };
        check_receiver(&receiver).map_err(usage)?;
        Ok(receiver)
    }
}

/// Reads the URL from the first line of standard input.
fn read_url(ui: &Ui) -> Result<Sensitive, Failure> {
    let input = std::io::stdin().lock();
    let mut line = Sensitive::default();
    if input.is_terminal() {
        ui.tell("Paste the URL, and press Enter:");
    }
    let read = input.take(2 * MAX_URL_BYTES as u64).read_until(b'\n', &mut line.0);
    read.map_err(|error| Failure::internal(format!("cannot read standard input: {error}")))?;
    match line.0.trim_ascii() {
        [] => Err(Failure::usage("the first line of standard input is empty")),
        url => Ok(Sensitive(url.to_vec())),
    }
}

/// Runs `skep alert add`, with the receiver that `args` describe.
pub fn add(context: &mut CommandContext, args: &AddArgs, receiver: &Receiver) -> Ended {
    let name = &receiver.name;
    match context.client.put_record(receiver, Some(Expect::Absent), context.timeout) {
        Ok(_) => {}
        Err(error) if error.status().code == Code::AlreadyExists => {
            return Err(Failure::from(error).with_hint(format!("`skep alert rm {name}` makes room")));
        }
        Err(error) => return Err(error.into()),
    }
    if is_on_standby(context) {
        context.ui.warn(STANDBY);
    }

    let format = receiver.format.name();
    let origin = match (args.format, receiver.format) {
        (Some(_), _) => "",
        (None, Format::Json) => " (assumed, because the URL is of no known service; --type sets another)",
        (None, _) => " (assumed from the URL)",
    };
    let line = format!("added {name}, of type {format}{origin}; `skep alert test {name}` tries it");
    let document = json!({
        "name": name,
        "type": format,
        "type_assumed": args.format.is_none(),
        "impact": args.impact,
        "deploys": args.deploys,
    });
    print_result(context, &document, &[line])
}

/// Runs `skep alert rm`. It stops at the first failure, but still prints the names that it has removed until then.
pub fn remove(context: &mut CommandContext, names: &[String]) -> Ended {
    for name in names {
        check_name(name).map_err(usage)?;
    }

    let mut removed = Vec::new();
    let mut result = DONE;
    for (index, name) in names.iter().enumerate() {
        if let Err(error) = context.client.remove_record::<Receiver>(name, None, context.timeout) {
            let failure = if error.status().code == Code::NotFound { not_found(name) } else { error.into() };
            result = Err(at_name(failure, names, index).while_attempting(|| format!("cannot remove receiver {name}")));
            break;
        }
        removed.push(name.clone());
    }

    let document: Value = removed.iter().map(|name| json!({ "name": name })).collect();
    print_result(context, &document, &removed)?;
    result
}

/// Runs `skep alert test` for the receiver `name`, or for all receivers.
pub fn test(context: &mut CommandContext, name: Option<&str>) -> Ended {
    let receivers = request_tests(context, name)?;
    let began = monotonic();

    let mut rows = Vec::new();
    let mut failed = Vec::new();
    for receiver in &receivers {
        let longest_wait = if context.is_limited { context.timeout } else { TEST_WAIT };
        let mut outcome = wait_for_test(context, receiver, began + longest_wait)?;
        if outcome.is_none() && receiver.format == Format::Email && !context.is_limited {
            let name = &receiver.name;
            context
                .ui
                .note(format!("{name}: still waiting for the mail server; a port that begins with TLS needs smtps://"));
            outcome = wait_for_test(context, receiver, began + MAIL_TEST_WAIT)?;
        }
        let error =
            outcome.map_or_else(|| Some("the leader has no outcome yet".to_owned()), |ended| ended.test_failure);
        let format = receiver.format.name();
        let result = error.as_deref().unwrap_or("delivered");
        context.ui.print(format!("{}: {result} (as type {format})", receiver.name))?;
        if error.is_some() {
            failed.push(receiver.name.as_str());
        }
        rows.push(json!({ "name": receiver.name, "type": format, "delivered": error.is_none(), "error": error }));
    }

    print_result(context, &Value::Array(rows), &[])?;
    if failed.is_empty() {
        return DONE;
    }
    Err(Failure::internal(format!("the test did not reach {}", failed.join(", ")))
        .with_hint("the leader sends it, from its own network; to correct a URL, use `skep alert rm` and add it again"))
}

/// Asks the leader to test the receiver `name`, or all receivers. Returns their records from before the request.
///
/// It requests all tests without waiting for any outcome, so a receiver that hangs does not delay the other tests.
fn request_tests(context: &mut CommandContext, name: Option<&str>) -> Result<Vec<Receiver>, Failure> {
    if let Some(name) = name {
        check_name(name).map_err(usage)?;
    }
    let mut records = context.client.records::<Receiver>("", false, context.timeout)?;
    records.retain(|record| name.is_none_or(|name| record.value.name == name));
    if records.is_empty() {
        return Err(match name {
            Some(name) => not_found(name),
            None => Failure::refused(Code::NotFound, "there is no receiver").with_hint("`skep alert add` adds one"),
        });
    }
    if is_on_standby(context) {
        return Err(Failure::refused(Code::FailedPrecondition, STANDBY));
    }

    let mut receivers = Vec::new();
    for record in records {
        receivers.push(record.value.clone());
        context.client.update_record(record, |receiver| receiver.tests += 1, context.timeout)?;
    }
    Ok(receivers)
}

/// Polls until the leader has stored the outcome of the test. Returns the record with it, or `None` at the deadline.
fn wait_for_test(
    context: &mut CommandContext,
    receiver: &Receiver,
    deadline: Instant,
) -> Result<Option<Delivery>, Failure> {
    loop {
        if let Some(delivery) = context.client.record::<Delivery>(&receiver.name, false, context.timeout)?
            && delivery.value.receiver_id == receiver.id
            && delivery.value.tested > receiver.tests
        {
            return Ok(Some(delivery.value));
        }
        if monotonic() >= deadline {
            return Ok(None);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns whether the swarm was restored from a backup and has not been resumed. Returns false if the read fails.
pub fn is_on_standby(context: &mut CommandContext) -> bool {
    matches!(context.client.record::<Standby>(Standby::KEY, context.stale, context.timeout), Ok(Some(_)))
}

fn not_found(name: &str) -> Failure {
    Failure::refused(Code::NotFound, format!("no receiver has the name {name}")).with_hint("`skep alert ls` lists them")
}

/// Turns a failed check of an argument into a usage error.
fn usage(status: Status) -> Failure {
    Failure::usage(status.message).with_hint(status.hint)
}

pub const STANDBY: &str = "the swarm was restored, and sends no alert and no heartbeat until `skep backup resume`";
/// How long to wait for the outcome of a test. An earlier message may have to time out first, and then the test may
/// time out too, so this is longer than two timeouts.
const TEST_WAIT: Duration = Duration::from_secs(45);
/// A mail server may take five minutes for its greeting, and ten to confirm a message.
const MAIL_TEST_WAIT: Duration = Duration::from_secs(16 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

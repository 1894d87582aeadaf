//! `skep cert`: manages the certificates of sites.

mod account;
mod add;
mod changes;
mod list;
mod root;

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use serde_json::json;

use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::Code;
use skep_base::types::record::Versioned;
use skep_base::types::workload::https::certificate::{Certificate, Order};
use skep_base::types::workload::https::dns::wildcard_over;
use skep_base::types::workload::https::renewal::FormerCertificates;
use skep_base::types::workload::https::route;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::format::FormatArg;
use skep_deploy::command::several::at_name;
use skep_deploy::command::ui::{Text, Ui};
use skep_transport::client::ClientError;

#[derive(Clone, Debug, Subcommand)]
pub enum CertCommand {
    /// List the certificates, and those that are being ordered
    #[command(visible_alias = "list")]
    Ls {
        /// Print names only
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        format: FormatArg,
    },
    /// Add or replace a certificate of your own; it serves the routes that it covers, and skep does not renew it
    Add {
        /// A certificate of this name is replaced [default: its first host, with _ for *]
        #[arg(long)]
        name: Option<String>,
        /// The certificate, its intermediates and its key, in PEM or DER and in any order; - is standard input
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Serve it only for hosts with tls=front; `--front=false` serves it for all [default: true for an untrusted certificate that only such hosts need]
        #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        front: Option<bool>,
        /// Do not ask before a trusted certificate gives way to one that browsers refuse
        #[arg(short, long)]
        yes: bool,
    },
    /// Remove certificates; a route that needs one gets a new one
    #[command(visible_alias = "remove")]
    Rm {
        /// As `ls` shows them
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Print the root that signs private names such as shop.internal, for clients to trust
    Root(root::RootArgs),
    /// Show the swarm's account with the ACME server
    Account {
        /// Replace the account's key; the account and the certificates stay
        #[arg(long)]
        rotate: bool,
    },
    /// Repeat a host's failed order now, and wait for the result
    Retry {
        /// The host of a route
        host: String,
    },
}

pub fn cert(common: &Common, command: &CertCommand, ui: &Ui) -> Ended {
    let open = || CommandContext::open(common, ui);
    match command {
        CertCommand::Ls { quiet, format } => list::run(&mut open()?, *quiet, format),
        CertCommand::Add { name, files, front, yes } => {
            // The files are read before connecting, so that a bad file is reported even without a swarm.
            let certificate = add::read(files, ui);
            let added =
                certificate.and_then(|certificate| add::run(&mut open()?, certificate, name.as_deref(), *front, *yes));
            added.map_err(cannot("add", "the certificate"))
        }
        CertCommand::Rm { names } => remove(&mut open()?, names),
        CertCommand::Root(args) => root::run(&mut open()?, args),
        CertCommand::Account { rotate } => account::run(&mut open()?, *rotate),
        CertCommand::Retry { host } => retry(&mut open()?, host).map_err(cannot("get a certificate for", host)),
    }
}

/// Removes certificates in order, and stops at the first failure. Prints the removed names, even after a failure.
fn remove(context: &mut CommandContext, names: &[String]) -> Ended {
    let mut removed = Vec::new();
    let mut ended = DONE;
    for (index, name) in names.iter().enumerate() {
        if let Err(error) = remove_one(context, name) {
            let failure = match error.status().code {
                Code::NotFound => not_found("there is no such certificate", "`skep cert ls` lists their names"),
                _ => error.into(),
            };
            let failure = at_name(failure, names, index);
            let describe_attempt = cannot("remove certificate", name);
            ended = Err(describe_attempt(failure));
            break;
        }
        removed.push(name);
    }

    let document = removed.iter().map(|name| json!({ "name": name })).collect();
    context.ui.report(&document, Text::of(removed))?;
    ended
}

/// Removes a certificate, and those that its host has from former authorities. A change of the authority would otherwise
/// bring back a key that the user wants to be rid of. Either kind may be missing, but not both.
fn remove_one(context: &mut CommandContext, name: &str) -> Result<(), ClientError> {
    // The former certificates go first, because the leader may put one of them in the place of a missing certificate.
    let mut had_former = false;
    if let Some(host) = name.strip_prefix("auto:") {
        match context.client.remove_record::<FormerCertificates>(host, None, context.timeout) {
            Ok(_) => had_former = true,
            Err(error) if error.status().code == Code::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    match context.client.remove_record::<Certificate>(name, None, context.timeout) {
        Err(error) if had_former && error.status().code == Code::NotFound => Ok(()),
        removed => removed.map(drop),
    }
}

/// Ends the back-off of a host's order, and waits until the order has succeeded or failed again.
fn retry(context: &mut CommandContext, host: &str) -> Ended {
    // The user may give the certificate's name, `auto:HOST`, in place of the host.
    let host = route::syntax::host(host.strip_prefix("auto:").unwrap_or(host)).map_err(Failure::usage)?;
    // A host under a wildcard has no order of its own.
    let has_order = context.client.record::<Order>(&host, false, context.timeout)?.is_some();
    let host = if has_order { host } else { wildcard_over(&host).unwrap_or(host) };
    let read_order = |context: &mut CommandContext| context.client.record::<Order>(&host, false, context.timeout);
    let no_order = || not_found("it has no order", "`skep cert ls` and `skep route ls` show its state");

    // End the back-off.
    let stored_order = read_order(context)?.ok_or_else(no_order)?;
    let earlier_failures = stored_order.value.failures;
    if stored_order.value.retry_at.is_some() {
        context.client.update_record(stored_order, |order| order.retry_at = None, context.timeout)?;
    }

    // Wait until the order is gone. The leader removes the order when it stores the certificate.
    let deadline = wait_deadline(context);
    while let Some(Versioned { value: order, .. }) = read_order(context)? {
        if order.failures > earlier_failures
            && let Some(failure) = order.failure
        {
            let hint = "`skep https status` says what to do; the leader goes on trying";
            return Err(Failure::refused(Code::FailedPrecondition, failure.detail).with_hint(hint));
        }
        if monotonic() >= deadline {
            let hint = "the leader goes on; `skep cert ls` shows the result";
            return Err(Failure::refused(Code::DeadlineExceeded, "the order has not ended yet").with_hint(hint));
        }
        std::thread::sleep(POLL);
    }

    let certificate_name = Certificate::managed_name(&host);
    let stored = context.client.record::<Certificate>(&certificate_name, false, context.timeout)?;
    let certificate = stored.ok_or_else(no_order)?.value;
    let is_changed = true;
    show(context, &certificate, is_changed)
}

/// Prints the result of `add` and `retry`: the certificate's name, or with `--json` a summary.
fn show(context: &mut CommandContext, certificate: &Certificate, is_changed: bool) -> Ended {
    let Certificate { name, hosts, issuer, not_after, .. } = certificate;
    context.ui.report(
        &json!({ "name": name, "hosts": hosts, "issuer": issuer, "expires_at": not_after, "changed": is_changed }),
        name,
    )?;
    DONE
}

/// Returns the time at which a command stops waiting for the leader's work.
fn wait_deadline(context: &CommandContext) -> Instant {
    monotonic() + if context.is_limited { context.timeout } else { WAIT }
}

/// Converts the error of a rotation request into a failure. If the outcome is unknown, the failure gets `hint`. The
/// usual hint would recommend `--change-id`, which these commands do not take.
fn request_failed(error: ClientError, hint: &str) -> Failure {
    match error {
        ClientError::OutcomeUnknown { status, .. } => {
            let why = format!("the request may or may not have been stored: {}", status.message);
            Failure::refused(Code::Unknown, why).with_hint(hint)
        }
        error => error.into(),
    }
}

fn not_found(message: &str, hint: &str) -> Failure {
    Failure::refused(Code::NotFound, message).with_hint(hint)
}

const WAIT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(200);

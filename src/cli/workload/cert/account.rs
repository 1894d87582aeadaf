//! `skep cert account`: shows the swarm's ACME account, and replaces its key.

use serde_json::json;

use super::{POLL, cannot, not_found, request_failed, wait_deadline};
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_base::types::record::Versioned;
use skep_base::types::workload::https::certificate::AcmeAccount;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::ui::Text;

pub fn run(context: &mut CommandContext, is_rotating: bool) -> Ended {
    let account = if is_rotating {
        rotate(context).map_err(cannot("replace", "the key of the ACME account"))?
    } else {
        read(context)?.value
    };
    let registration = account.registration.as_ref();
    let document = json!({
        "url": registration.map(|registration| &registration.account_url),
        "email": registration.map(|registration| &registration.email).filter(|email| !email.is_empty()),
        "thumbprint": account.thumbprint,
        "rotating": account.rotation.is_some(),
        "rotated_at": account.rotated_at,
        "rotation_error": account.rotation_failure.as_ref().map(|failure| &failure.detail),
    });
    context.ui.report(&document, Text::tree(&document))?;
    DONE
}

fn read(context: &mut CommandContext) -> Result<Versioned<AcmeAccount>, Failure> {
    let found = context.client.record::<AcmeAccount>(AcmeAccount::KEY, context.stale, context.timeout)?;
    let hint = "it is made when HTTPS is on with --email, and a route has a public name";
    found.ok_or_else(|| not_found("the swarm has no ACME account yet", hint))
}

/// Asks for a new key, unless a rotation is under way, and waits for the result.
fn rotate(context: &mut CommandContext) -> Result<AcmeAccount, Failure> {
    // Read from the leader, because an outdated record could look like a finished rotation.
    context.stale = false;
    let old = read(context)?;
    let earlier_failure = old.value.rotation_failure.clone();
    if old.value.rotation.is_none() {
        let requested = context.client.update_record(old, AcmeAccount::request_rotation, context.timeout);
        requested.map_err(|error| request_failed(error, "`skep cert account` shows whether the key has changed"))?;
    }

    let deadline = wait_deadline(context);
    loop {
        let account = read(context)?.value;
        let failure = &account.rotation_failure;

        // The leader clears `rotation` when the key is replaced, and also when it gives up.
        if account.rotation.is_none() {
            let Some(failure) = failure else { return Ok(account) };
            return Err(Failure::refused(Code::FailedPrecondition, &failure.detail)
                .with_hint("the account keeps its old key, and orders go on; run the command again later"));
        }

        // The command stops waiting at a new outage of the authority, which may last long. After any other failure it
        // keeps waiting, because the leader decides within seconds.
        let is_outage = failure.as_ref().is_some_and(|failure| failure.cause.is_outage());
        let is_new_outage = is_outage && *failure != earlier_failure;
        if is_new_outage || monotonic() >= deadline {
            let why = match failure {
                Some(failure) => failure.detail.as_str(),
                None => "the rotation has not ended yet",
            };
            return Err(Failure::refused(Code::DeadlineExceeded, why)
                .with_hint("the leader goes on, and orders wait; `skep cert account` shows the result"));
        }
        std::thread::sleep(POLL);
    }
}

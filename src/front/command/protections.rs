//! Tells the user that a route is about to lose a protection, and has that confirmed.
//!
//! A person is asked. A script only gets a warning about `auth=` and `allow=`, because scripts depend on dropping them.
//! It cannot drop `forward-auth=` unless it says so.

use std::io::{IsTerminal as _, stderr, stdin};

use super::escape::clean;
use super::output::warn;
use super::question::ask;
use skep_base::types::workload::https::route::protection::{Loss, describe};
use skep_base::types::{Code, Status};

/// How far the command line has agreed to the losses.
#[derive(Clone, Copy)]
pub(crate) enum Consent<'a> {
    /// Nobody is asked, as with `--yes` or in a dry run.
    Given,
    /// The flags name the change. A person is still asked, and a script goes on.
    Implied,
    /// The hint tells a script how to drop a login on purpose.
    Missing { hint: &'a str },
}

impl Consent<'_> {
    /// Returns the consent of a command that has `--yes`.
    pub(crate) const fn of_flag(assumes_yes: bool) -> Self {
        if assumes_yes {
            return Self::Given;
        }
        Self::Missing { hint: "to keep the site private, keep that option in its route; to open it, add --yes" }
    }
}

/// Warns of each loss, and returns whether the command may go on. `question` is put to a person.
pub(crate) fn confirm(json: bool, losses: &[Loss], question: &str, consent: Consent<'_>) -> Result<(), Status> {
    if losses.is_empty() {
        return Ok(());
    }
    let is_person = !json && stdin().is_terminal() && stderr().is_terminal();
    if let Consent::Missing { hint } = consent
        && !is_person
        && losses.iter().any(Loss::is_of_login)
    {
        return Err(unconfirmed(losses).with_hint(hint));
    }
    for loss in losses {
        warn(json, &clean(&format!("with this change, {loss}")));
    }
    let is_assumed = !is_person || matches!(consent, Consent::Given);
    ask(question, is_assumed, json, stdin().lock())
        .map_err(|_| unconfirmed(losses).with_hint("nothing was changed, because the answer was not `yes`"))
}

fn unconfirmed(losses: &[Loss]) -> Status {
    Status::new(Code::FailedPrecondition, format!("it was not confirmed that {}", describe(losses)))
}

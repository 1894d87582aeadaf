//! Decides what follows a failed attempt of a write. The client and the embedding library both run this machine.
//!
//! It reads no clock and does no I/O. Invariants: a write changes its id only if no attempt can take effect any more;
//! it ends with an error other than [`ClientError::OutcomeUnknown`] only under that same condition.

use std::time::Duration;

use super::attempt::Retries;
use super::{ClientError, WriteId};
use skep_base::sys::entropy::Entropy;
use skep_base::types::{Code, Status};

/// The retries of one write.
#[derive(Debug)]
pub struct WriteRetries {
    may_change_id: bool,
    repeats_conflicts: bool,
    /// An attempt under the present id may have taken effect, or may still do so.
    is_in_doubt: bool,
    pauses: Retries,
}

/// An attempt that has failed.
#[derive(Debug)]
pub struct FailedAttempt {
    /// The id under which it was sent.
    pub id: WriteId,
    /// How it has failed.
    pub error: ClientError,
    /// Whether a definite refusal also holds for the earlier attempts under this id. It does not if its sender knows
    /// nothing of them, or if its reason can pass while one of them is still on its way.
    pub covers_earlier: bool,
}

/// What the caller must do next.
#[derive(Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Send the write again under the same id, after this pause.
    Resend(Duration),
    /// Send the write under a new id and with a fresh revision, after this pause.
    Renew(Duration),
    /// Give up with this error.
    Fail(ClientError),
}

impl WriteRetries {
    /// For a write whose id the caller can replace.
    pub fn with_own_ids() -> Self {
        Self { may_change_id: true, ..Self::with_given_id() }
    }

    /// For a write that must keep its id.
    pub fn with_given_id() -> Self {
        Self { may_change_id: false, repeats_conflicts: false, is_in_doubt: false, pauses: Retries::default() }
    }

    /// For a write that has ended with an unknown outcome before.
    pub fn in_doubt() -> Self {
        Self { is_in_doubt: true, ..Self::with_given_id() }
    }

    /// Also repeats a write that other writers have kept overtaking.
    #[must_use]
    pub fn repeating_conflicts(self) -> Self {
        Self { repeats_conflicts: true, ..self }
    }

    /// Whether an attempt may have taken effect.
    pub const fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Takes a failed attempt. `time_left` is the time until the write's deadline.
    pub fn next(&mut self, attempt: FailedAttempt, time_left: Duration, entropy: &mut impl Entropy) -> NextStep {
        let FailedAttempt { id, error, covers_earlier } = attempt;
        let pause = Some(self.pauses.next_with(entropy)).filter(|pause| *pause < time_left);
        if error.is_definite() && (covers_earlier || !self.is_in_doubt) {
            self.is_in_doubt = false;
            let repeats = self.repeats_conflicts && self.may_change_id && error.status().code == Code::Aborted;
            return match pause {
                Some(pause) if repeats => NextStep::Renew(pause),
                _ => NextStep::Fail(error),
            };
        }
        // The id's revision comes from a manager that lags, and the leader cannot tell whether it has seen the id.
        let is_forgotten = matches!(&error, ClientError::Refused(status) if status.is_forgotten_write());
        if is_forgotten && self.may_change_id && !self.is_in_doubt {
            return pause.map_or_else(|| NextStep::Fail(not_caught_up()), NextStep::Renew);
        }
        self.is_in_doubt |= is_forgotten || error.leaves_doubt();
        match pause {
            Some(pause) if error.is_transient() && !is_forgotten => NextStep::Resend(pause),
            _ if self.is_in_doubt => NextStep::Fail(ClientError::OutcomeUnknown { id, status: error.into_status() }),
            _ => NextStep::Fail(error),
        }
    }
}

fn not_caught_up() -> ClientError {
    let status = Status::new(Code::Unavailable, "this manager has not caught up with the others yet");
    ClientError::Refused(status.with_hint("nothing was written: try again, or ask another manager"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::types::api::FORGOTTEN;
    use skep_base::types::{ChangeId, Revision};

    /// What has happened to an attempt.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Fate {
        NotSent,
        Busy,
        NoMajority,
        Lost,
        Forgotten,
        Conflict,
        Refused,
        /// The refusal says nothing about earlier attempts.
        RefusedForNow,
    }

    impl Fate {
        fn attempt(self) -> FailedAttempt {
            let refused = |code, hopeless| ClientError::Refused(Status { hopeless, ..Status::new(code, "x") });
            let error = match self {
                Self::NotSent => ClientError::Unreachable(Status::new(Code::Unavailable, "x")),
                Self::Busy => refused(Code::ResourceExhausted, false),
                Self::NoMajority => refused(Code::Unavailable, true),
                Self::Lost => ClientError::Lost(Status::new(Code::Unavailable, "x")),
                Self::Forgotten => {
                    ClientError::Refused(Status { hopeless: true, ..Status::new(Code::Unknown, FORGOTTEN) })
                }
                Self::Conflict => refused(Code::Aborted, false),
                Self::Refused | Self::RefusedForNow => refused(Code::FailedPrecondition, false),
            };
            let id = WriteId { change: ChangeId(1), after: Revision(1) };
            FailedAttempt { id, error, covers_earlier: self != Self::RefusedForNow }
        }
    }

    /// Returns the step after each attempt, until the write ends.
    fn steps(mut retries: WriteRetries, fates: &[Fate], last_time_left: Duration) -> Vec<&'static str> {
        let mut steps = Vec::new();
        for (index, fate) in fates.iter().enumerate() {
            let time_left = if index + 1 == fates.len() { last_time_left } else { Duration::MAX };
            let step = retries.next(fate.attempt(), time_left, &mut SeededEntropy::new(1));
            steps.push(match step {
                NextStep::Resend(_) => "resend",
                NextStep::Renew(_) => "renew",
                NextStep::Fail(ClientError::OutcomeUnknown { .. }) => "unknown",
                NextStep::Fail(_) => "not written",
            });
            if matches!(step, NextStep::Fail(_)) {
                break;
            }
        }
        steps
    }

    #[test]
    fn a_write_is_repeated_while_that_can_help() {
        use Fate::*;
        let check = |retries, fates: &[Fate], expected: &[&str]| {
            assert_eq!(steps(retries, fates, Duration::MAX), expected, "{fates:?}");
        };
        let own = WriteRetries::with_own_ids;
        check(own(), &[NotSent, Busy, Forgotten, NoMajority], &["resend", "resend", "renew", "not written"]);
        check(own(), &[Lost, Refused], &["resend", "not written"]);
        check(own(), &[Conflict], &["not written"]);
        check(own().repeating_conflicts(), &[Lost, Conflict, NoMajority], &["resend", "renew", "not written"]);
        check(WriteRetries::with_given_id(), &[Forgotten], &["unknown"]);
        check(WriteRetries::in_doubt(), &[Busy, NoMajority], &["resend", "unknown"]);
    }

    #[test]
    fn a_write_whose_attempt_may_still_take_effect_keeps_its_id_and_ends_as_unknown() {
        use Fate::*;
        let all = [NotSent, Busy, NoMajority, Lost, Forgotten, Conflict, Refused, RefusedForNow];
        for number in 0..all.len().pow(4) {
            let fates = [0, 1, 2, 3].map(|place| all[number / all.len().pow(place) % all.len()]);
            let steps = steps(WriteRetries::with_own_ids().repeating_conflicts(), &fates, Duration::ZERO);
            let mut is_open = false;
            for (fate, step) in fates.iter().zip(&steps) {
                is_open = *fate == Lost || is_open && !matches!(fate, Conflict | Refused);
                let allowed: &[&str] =
                    if is_open { &["resend", "unknown"] } else { &["resend", "renew", "not written"] };
                assert!(allowed.contains(step), "{fates:?}: {steps:?}");
            }
            assert!(matches!(steps.last(), Some(&("unknown" | "not written"))), "it outlives its deadline: {fates:?}");
        }
    }
}

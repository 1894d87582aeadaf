//! Replaces the private root or the key of the ACME account. An admin asks for that by changing the record.
//!
//! Entry nodes answer challenges with one thumbprint, so no validation may span a change of the account's key:
//!
//! 1. No new order is placed, and those in flight get a minute to end.
//! 2. The next key is committed. From then on no leader uses the account, because the authority may hold either key.
//! 3. The authority changes the key, or says which one it holds. That key is committed.
//! 4. Orders wait until the entry nodes have had time to learn its thumbprint.

use super::host::{Next, Pass};
use super::{Issuer, JobClass};
use crate::https::certificates::jobs::{Job, JobFailure, KeyChange, Subject};
use crate::records::{self, Writer};
use skep_base::types::Timestamp;
use skep_base::types::workload::https::certificate::{
    AccountKey, AcmeAccount, KeyRotation, Order, OrderFailure, is_private,
};

/// The state of rotations that is kept only in memory. A new leader does not need this state. All times are on the
/// controller's steady clock.
#[derive(Debug, Default)]
pub(super) struct Rotations {
    /// After a failure, no job of the root begins before this time.
    root_retry_ms: u64,
    /// After a failure, no job of the account begins before this time.
    account_retry_ms: u64,
    /// The failure of the account's last job. It is kept here until it is written to the account's record.
    account_failure: Option<JobFailure>,
    /// Orders in flight may use the old key until this time.
    drain_until_ms: Option<u64>,
}

impl Rotations {
    /// Records that a job of the root or the account has ended. A failure delays the next job.
    pub fn note_outcome(&mut self, subject: &Subject, failure: Option<&JobFailure>, now_ms: u64) {
        let retry_ms = match failure {
            Some(failure) => {
                let pause_ms = failure.retry_after_ms.unwrap_or(0).max(RETRY_MS);
                now_ms.saturating_add(pause_ms)
            }
            // After a success, the next job may start at once.
            None => 0,
        };
        if *subject == Subject::Root {
            self.root_retry_ms = retry_ms;
        } else {
            self.account_retry_ms = retry_ms;
            self.account_failure = failure.cloned();
        }
    }
}

impl Issuer {
    /// Starts a rotation of the private root if an admin has asked for one. Also removes the former root when its time
    /// is up. Returns the time of the next call, or `None` if only an event brings more work.
    pub(super) fn rotate_root(&mut self, pass: &mut Pass<'_>) -> Option<u64> {
        let mut root = pass.root.clone()?;
        if self.running.contains_key(&Subject::Root) {
            return None;
        }

        // Start a requested rotation, unless the leader is pausing after a failure.
        if let Some(overlap_ms) = root.requested_overlap_ms {
            if pass.now_ms < self.rotations.root_retry_ms {
                return Some(self.rotations.root_retry_ms);
            }
            self.start(Subject::Root, JobClass::Signing, Job::RotateRoot { root, overlap_ms });
            return None;
        }

        // Remove the former root when the overlap ends. The new epoch makes the leader sign all private names again.
        let former = root.former.take()?;
        if pass.wall < former.until {
            return Some(pass.steady(former.until));
        }
        root.epoch = root.epoch.wrapping_add(1);
        match pass.put(&mut Writer::new(pass.state), &root) {
            Ok(()) => None,
            Err(failure) => {
                warn!("cannot end the overlap of the private roots: {}", failure.detail);
                Some(pass.now_ms + RETRY_MS)
            }
        }
    }

    /// Takes the next step towards a new key of the account. Returns the time at which it must be called again, or
    /// `None` if only an event brings more work.
    pub(super) fn rotate_account(&mut self, pass: &mut Pass<'_>) -> Option<u64> {
        let account = pass.account.clone()?;
        let Some(rotation) = account.rotation.clone() else {
            self.rotations.drain_until_ms = None;
            return None;
        };
        // The first call for a rotation starts the time in which orders in flight may still use the old key.
        let drain_until_ms = *self.rotations.drain_until_ms.get_or_insert(pass.now_ms + DRAIN_MS);

        // Wait for all jobs that use the account.
        let is_talking_to_authority =
            self.running.values().any(|class| matches!(class, JobClass::Authority | JobClass::Lego));
        if is_talking_to_authority || self.running.contains_key(&Subject::Account) {
            return None;
        }

        match rotation.next {
            None => self.create_next_key(drain_until_ms, pass),
            Some(next_key) => self.change_account_key(account, next_key, pass),
        }
    }

    /// Starts the job that generates the account's next key. If the job must wait, returns the time to try again.
    fn create_next_key(&mut self, drain_until_ms: u64, pass: &Pass<'_>) -> Option<u64> {
        // Give the orders in flight time to end.
        if pass.now_ms < drain_until_ms && has_order_in_flight(pass) {
            return Some(drain_until_ms);
        }
        // Pause after a failure.
        if pass.now_ms < self.rotations.account_retry_ms {
            return Some(self.rotations.account_retry_ms);
        }
        // A time in the past stops all orders from using the old key.
        self.rotations.drain_until_ms = Some(0);
        self.start(Subject::Account, JobClass::Signing, Job::CreateNextKey);
        None
    }

    /// Starts the job that asks the authority to change the key. If the job must wait, returns the time to try again.
    fn change_account_key(&mut self, account: AcmeAccount, next_key: AccountKey, pass: &mut Pass<'_>) -> Option<u64> {
        // Store the first failure of this rotation, so that the admin sees it. That write causes the next pass.
        if let Some(failure) = self.rotations.account_failure.take()
            && account.rotation_failure.is_none()
        {
            let rotation_failure = Some(stored(&failure, pass.wall));
            let failed_account = AcmeAccount { rotation_failure, ..account.clone() };
            if pass.put(&mut Writer::new(pass.state), &failed_account).is_ok() {
                return None;
            }
        }
        // Pause after a failure.
        if pass.now_ms < self.rotations.account_retry_ms {
            return Some(self.rotations.account_retry_ms);
        }
        let authority = pass.authority.clone()?;
        self.start(Subject::Account, JobClass::Authority, Job::ChangeKey { authority, account, next: next_key });
        None
    }

    /// Returns how long the order must wait for a change of the account's key, or `None` if it may go on.
    pub(super) fn hold_for_account_key(&self, order: &Order, pass: &Pass<'_>) -> Option<Next> {
        if is_private(&order.host) {
            return None;
        }
        let account = pass.account.as_ref()?;

        // During a rotation, an order waits. The exception is a placed order, which gets a short time to finish before
        // the next key is generated.
        if let Some(rotation) = &account.rotation {
            let has_time_left = self.rotations.drain_until_ms.is_some_and(|until_ms| pass.now_ms < until_ms);
            let may_finish = order.placed.is_some() && rotation.next.is_none() && has_time_left;
            return if may_finish { None } else { Some(Next::After(Subject::Account)) };
        }

        // Just after a rotation, an order waits until the entry nodes have learned the new thumbprint.
        let rotated_at = account.rotated_at?;
        let learned_at = Timestamp(rotated_at.0 + THUMBPRINT_DELAY_MS);
        let is_just_rotated = rotated_at <= pass.wall && pass.wall < learned_at;
        if is_just_rotated { Some(Next::At(pass.steady(learned_at))) } else { None }
    }
}

/// Writes the key that will replace the account's key.
pub(super) fn store_next_key(next: &AccountKey, pass: &mut Pass<'_>) -> Result<(), JobFailure> {
    let Some(mut account) = pass.account.clone() else { return Ok(()) };
    account.rotation = Some(KeyRotation { next: Some(next.clone()) });
    pass.put(&mut Writer::new(pass.state), &account)
}

/// Ends a rotation, and writes the key that the authority now holds.
pub(super) fn store_key_change(change: &KeyChange, pass: &mut Pass<'_>) -> Result<(), JobFailure> {
    let Some(mut account) = pass.account.clone() else { return Ok(()) };
    // Taking the rotation out of the account ends the rotation.
    let Some(KeyRotation { next: Some(next_key) }) = account.rotation.take() else { return Ok(()) };
    if let KeyChange::Refused(failure) = change {
        account.rotation_failure = Some(stored(failure, pass.wall));
    } else {
        account.thumbprint = next_key.thumbprint;
        account.private_key = next_key.private_key;
        account.rotation_failure = None;
        account.rotated_at = Some(pass.wall);
    }
    // If the authority knows neither key, the new key must be registered as a new account.
    if matches!(change, KeyChange::NoAccount) {
        account.registration = None;
    }
    pass.put(&mut Writer::new(pass.state), &account)
}

/// Whether some order has been placed at the authority and is not waiting for a retry. A key change need not wait for
/// the orders that wait for a retry, because they can continue with the new key.
fn has_order_in_flight(pass: &Pass<'_>) -> bool {
    records::list::<Order>(pass.state).any(|order| {
        let waits_for_retry = order.retry_at.is_some_and(|retry_at| retry_at > pass.wall);
        order.placed.is_some() && !waits_for_retry
    })
}

fn stored(failure: &JobFailure, at: Timestamp) -> OrderFailure {
    OrderFailure { cause: failure.cause, detail: failure.detail.clone(), at }
}

/// How long orders in flight get to end before the key is changed.
const DRAIN_MS: u64 = 60_000;
const RETRY_MS: u64 = 10_000;
/// How long orders wait after a change of the account's key, so that the entry nodes can learn the new thumbprint. An
/// entry node with the old thumbprint would fail the validation. The leader would not notice such a node first, because
/// it does not check the host again for a placed order.
const THUMBPRINT_DELAY_MS: u64 = 5000;

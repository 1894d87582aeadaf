//! Reads and writes of maps through the node's own manager, which forwards them to the leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::core::Core;
use super::error::Error;
use crate::manager::Manager;
use skep_base::codec::{digest128, envelope};
use skep_base::sys::backoff::Backoff;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::queue::Received;
use skep_base::sys::time::{Instant, monotonic, wall_ms};
use skep_base::types::api::{Answer, Call};
use skep_base::types::map::{self, MapWrite};
use skep_base::types::object::Sensitive;
use skep_base::types::record::Versioned;
use skep_base::types::workload::wire::{
    WorkloadAnswer, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::{ChangeId, Code, Revision, Status};
use skep_transport::client::retry::{FailedAttempt, NextStep, WriteRetries};
use skep_transport::client::{ClientError, GRACE, WriteId};
use skep_transport::net::requests::may_overtake_refusal;

impl Core {
    /// A linearizable read. Afterwards this manager's store has every write that was acknowledged before the call.
    pub fn read_entry(&self, map: &str, key: &str, deadline: Instant) -> Result<Option<Versioned<Sensitive>>, Error> {
        self.read_entry_unless(map, key, deadline, &|| false)
    }

    /// Reads like [`Self::read_entry`], but fails early once `is_abandoned` holds.
    fn read_entry_unless(
        &self,
        map: &str,
        key: &str,
        deadline: Instant,
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<Option<Versioned<Sensitive>>, Error> {
        let what = WorkloadRead::MapEntry { map: map.to_owned(), key: key.to_owned() };
        let body = Bytes::from(envelope::encode_v2(&WorkloadQuery::Read { stale: false, what }));
        let mut pause = Duration::ZERO;
        loop {
            let manager = self.await_manager(deadline)?;
            let answer = self.ask(&manager, Call::Query, body.clone(), deadline, is_abandoned);
            match answer.map(|answer| envelope::decode_v2(&answer)) {
                Ok(Ok(WorkloadAnswer::MapEntry(entry))) => return Ok(entry),
                Ok(_) => return Err(Error::Unavailable(UNREADABLE.to_owned())),
                Err(error) if error.is_transient() && !is_abandoned() && self.pause(&mut pause, deadline) => {}
                Err(error) => return Err(self.error_of(error)),
            }
        }
    }

    /// Waits until a majority has confirmed the leader, and this manager has caught up with it.
    pub fn barrier(&self, deadline: Instant) -> Result<(), Error> {
        self.read_entry("", "", deadline).map(drop)
    }

    /// Waits like [`Self::barrier`], but fails early once `is_abandoned` holds.
    pub fn barrier_unless(&self, deadline: Instant, is_abandoned: &dyn Fn() -> bool) -> Result<(), Error> {
        self.read_entry_unless("", "", deadline, is_abandoned).map(drop)
    }

    /// Applies the write at most once. Returns its version, or `None` if a condition does not hold.
    pub fn write(&self, write: MapWrite, deadline: Instant) -> Result<Option<u64>, Error> {
        write.check().map_err(|status| Error::Invalid(status.message))?;
        let is_fenced = write.fence.is_some();
        let mut request =
            WorkloadWriteRequest { change: ChangeId(0), after: Revision(0), write: WorkloadWrite::Map(write) };
        let mut retries = WriteRetries::with_own_ids().repeating_conflicts();
        let mut kept_id = None;
        loop {
            let manager = self.await_manager(deadline).map_err(|error| unless_in_doubt(&retries, error))?;
            let id = *kept_id
                .get_or_insert_with(|| WriteId { change: self.change_ids.next(), after: manager.store.revision() });
            request.change = id.change;
            request.after = id.after;
            let body = Bytes::from(envelope::encode_v2(&request));
            let error = match self.ask(&manager, Call::Write, body.clone(), deadline, &|| false) {
                Ok(answer) => match envelope::decode(&answer, answer.len()) {
                    Ok(Answer::Written { revision, .. }) => return Ok(Some(revision.0)),
                    _ => return Err(Error::OutcomeUnknown(UNREADABLE.to_owned())),
                },
                Err(error) => error,
            };
            // Any other refusal may come from a manager that knows nothing of this id, such as one that is being demoted.
            let is_about_keys = matches!(error.status().code, map::CONDITION_FAILED | Code::Aborted);
            let covers_earlier = is_about_keys && !may_overtake_refusal(Call::Write, &body, error.status());
            let attempt = FailedAttempt { id, error, covers_earlier };
            let pause = match retries.next(attempt, deadline.since(monotonic()), &mut OsEntropy) {
                NextStep::Resend(pause) => pause,
                NextStep::Renew(pause) => {
                    kept_id = None;
                    pause
                }
                NextStep::Fail(error) => return self.end_of_write(&manager, error, is_fenced),
            };
            // If the node ends meanwhile, `await_manager` says so.
            self.monitors.progress.sleep(pause);
        }
    }

    /// Converts the last error of a write into its result.
    fn end_of_write(&self, manager: &Manager, error: ClientError, is_fenced: bool) -> Result<Option<u64>, Error> {
        let ClientError::Refused(status) = &error else { return Err(self.error_of(error)) };
        match (status.code, manager.raft.lags().own) {
            (map::CONDITION_FAILED, _) => Ok(None),
            (map::FULL, _) => Err(Error::Full(error.into_status().message)),
            (map::DEPOSED, _) if is_fenced => Err(Error::Deposed),
            (Code::Unavailable, Some(cause)) => {
                Err(Error::Unavailable(format!("{}; {}", status.message, cause.summary("this node"))))
            }
            _ => Err(self.error_of(error)),
        }
    }

    /// Converts the error of a call. Its hint is left out, because that is for the command line.
    pub fn error_of(&self, error: ClientError) -> Error {
        match error {
            ClientError::OutcomeUnknown { status, .. } => Error::OutcomeUnknown(status.message),
            _ if self.end().is_some() => self.check_running().expect_err("an end is final"),
            error if error.is_definite() && error.status().code != Code::Aborted => {
                Error::Invalid(error.into_status().message)
            }
            error => Error::Unavailable(error.into_status().message),
        }
    }

    fn ask(
        &self,
        manager: &Manager,
        call: Call,
        body: Bytes,
        deadline: Instant,
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<Bytes, ClientError> {
        let Some(replies) = manager.ask(call, body, deadline) else {
            return Err(ClientError::Unreachable(Status::new(Code::Unavailable, "the node is overloaded")));
        };
        // A request that is still queued when the manager stops is never answered.
        while monotonic() < deadline + GRACE && !manager.stop.is_stopped() {
            match replies.recv_until(monotonic() + STOP_POLL_INTERVAL) {
                Received::Item(result) => return result.map_err(ClientError::Refused),
                Received::Closed => break,
                Received::TimedOut if is_abandoned() => break,
                Received::TimedOut => {}
            }
        }
        Err(ClientError::Lost(Status::new(Code::Unavailable, "the node has stopped, or has not answered in time")))
    }

    /// Sleeps before the retry of a read. Returns false if the deadline would pass, or the node has ended.
    fn pause(&self, pause: &mut Duration, deadline: Instant) -> bool {
        *pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(*pause);
        monotonic() + *pause < deadline && self.monitors.progress.sleep(*pause)
    }
}

/// Returns the error of a write that cannot be attempted again.
fn unless_in_doubt(retries: &WriteRetries, error: Error) -> Error {
    if retries.is_in_doubt() { Error::OutcomeUnknown(error.to_string()) } else { error }
}

/// Makes the ids of a node's writes, which nobody can guess, without a system call for each.
#[derive(Debug)]
pub struct ChangeIds {
    salt: u128,
    count: AtomicU64,
}

impl ChangeIds {
    pub fn new() -> Self {
        Self { salt: OsEntropy.next_u128(), count: AtomicU64::new(0) }
    }

    fn next(&self) -> ChangeId {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        ChangeId::ordered(wall_ms(), digest128(&[&self.salt.to_le_bytes(), &number.to_le_bytes()]))
    }
}

const UNREADABLE: &str = "the leader's answer cannot be read";
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(250);

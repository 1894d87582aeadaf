//! Reads and writes of maps through the node's own manager, which forwards them to the leader.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::core::{Core, read};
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
use skep_consensus::store::State;
use skep_transport::client::{ClientError, GRACE};

impl Core {
    /// A linearizable read. Afterwards this manager's store has every write that was acknowledged before the call.
    pub fn read_entry(&self, map: &str, key: &str, deadline: Instant) -> Result<Option<Versioned<Sensitive>>, Error> {
        let what = WorkloadRead::MapEntry { map: map.to_owned(), key: key.to_owned() };
        let body = Bytes::from(envelope::encode_v2(&WorkloadQuery::Read { stale: false, what }));
        let mut pause = Duration::ZERO;
        loop {
            let manager = self.await_manager(deadline)?;
            match self.ask(&manager, Call::Query, body.clone(), deadline).map(|answer| envelope::decode_v2(&answer)) {
                Ok(Ok(WorkloadAnswer::MapEntry(entry))) => return Ok(entry),
                Ok(_) => return Err(Error::Unavailable(UNREADABLE.to_owned())),
                Err(error) if error.is_transient() && self.pause(&mut pause, deadline) => {}
                Err(error) => return Err(self.error_of(error)),
            }
        }
    }

    /// Waits until a majority has confirmed the leader, and this manager has caught up with it.
    pub fn barrier(&self, deadline: Instant) -> Result<(), Error> {
        self.read_entry("", "", deadline).map(drop)
    }

    /// Applies the write at most once. Returns its version, or `None` if a condition does not hold.
    pub fn write(&self, write: MapWrite, deadline: Instant) -> Result<Option<u64>, Error> {
        write.check().map_err(|status| Error::Invalid(status.message))?;
        let is_fenced = write.fence.is_some();
        // An older leader could not even decode the write.
        let level = read(&self.await_manager(deadline)?.store, |store| store.view(State::feature_level))?;
        map::check_level(level).map_err(|status| Error::Unavailable(status.message))?;
        let mut request =
            WorkloadWriteRequest { change: ChangeId(0), after: Revision(0), write: WorkloadWrite::Map(write) };
        // While an attempt may have taken effect, the write keeps its id, and only an answer about that id ends the doubt.
        let mut doubt: Option<String> = None;
        let mut pause = Duration::ZERO;
        loop {
            let manager =
                self.await_manager(deadline).map_err(|error| doubt.clone().map_or(error, Error::OutcomeUnknown))?;
            if doubt.is_none() {
                request.change = self.change_ids.next();
                request.after = manager.store.revision();
            }
            let error = match self.ask(&manager, Call::Write, envelope::encode_v2(&request).into(), deadline) {
                Ok(answer) => match envelope::decode(&answer, answer.len()) {
                    Ok(Answer::Written { revision, .. }) => return Ok(Some(revision.0)),
                    _ => return Err(Error::OutcomeUnknown(UNREADABLE.to_owned())),
                },
                Err(error) => error,
            };
            let status = error.status();
            let may_be_overtaken =
                matches!(&request.write, WorkloadWrite::Map(write) if write.may_overtake_refusal(status.code));
            let may_repeat = match status.code {
                _ if doubt.is_some() && may_be_overtaken => false,
                map::CONDITION_FAILED => return Ok(None),
                map::FULL => return Err(Error::Full(status.message.clone())),
                map::DEPOSED if is_fenced && doubt.is_none() => return Err(Error::Deposed),
                // Other writers have kept overtaking a transaction.
                Code::Aborted => {
                    doubt = None;
                    true
                }
                // This manager lags so far that the leader cannot tell whether it has seen the id.
                _ if status.is_forgotten_write() => doubt.is_none(),
                _ => {
                    if error.leaves_doubt() || doubt.is_some() {
                        doubt = Some(status.message.clone());
                    }
                    error.is_transient()
                }
            };
            if !(may_repeat && self.pause(&mut pause, deadline)) {
                return Err(doubt.map_or_else(|| self.error_of(error), Error::OutcomeUnknown));
            }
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

    fn ask(&self, manager: &Manager, call: Call, body: Bytes, deadline: Instant) -> Result<Bytes, ClientError> {
        let Some(replies) = manager.ask(call, body, deadline) else {
            return Err(ClientError::Unreachable(Status::new(Code::Unavailable, "the node is overloaded")));
        };
        // A request that is still queued when the manager stops is never answered.
        while monotonic() < deadline + GRACE && !manager.stop.is_stopped() {
            match replies.recv_until(monotonic() + STOP_POLL_INTERVAL) {
                Received::Item(result) => return result.map_err(ClientError::Refused),
                Received::Closed => break,
                Received::TimedOut => {}
            }
        }
        Err(ClientError::Lost(Status::new(Code::Unavailable, "the node has stopped, or has not answered in time")))
    }

    /// Sleeps before a retry. Returns false if the deadline would pass, or the node has ended.
    fn pause(&self, pause: &mut Duration, deadline: Instant) -> bool {
        *pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).after(*pause);
        monotonic() + *pause < deadline && self.monitors.progress.sleep(*pause)
    }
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

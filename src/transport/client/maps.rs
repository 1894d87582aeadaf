//! The calls of `skep map` and of a task's socket, and a node's other calls for its tasks.

use std::time::Duration;

use super::retry::WriteRetries;
use super::{Client, ClientError, Watch, WriteId};
use skep_base::codec::envelope;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Call, WatchItem};
use skep_base::types::map::watch::{Follower, Line, Lines};
use skep_base::types::map::{self, ListRequest, Listing, MapWrite, StoredEntry};
use skep_base::types::object::Sensitive;
use skep_base::types::record::Versioned;
use skep_base::types::workload::exclusive::Permit;
use skep_base::types::workload::wire::{
    LEAN_READS_LEVEL, MapRead, NodeCall, NodeReport, WorkloadAnswer, WorkloadRead, WorkloadWrite,
};
use skep_base::types::{Code, Object, ObjectId, Revision};

impl Client {
    /// Makes the following calls about maps those of a task of the calling node, with that task's rights.
    #[doc(hidden)]
    pub const fn act_for_task(&mut self, task: ObjectId) {
        self.task = Some(task);
    }

    /// Asks the leader once for the permits of these tasks of the calling node.
    #[doc(hidden)]
    pub fn renew_permits(&mut self, tasks: Vec<ObjectId>, deadline: Instant) -> Result<Vec<Permit>, ClientError> {
        let body = envelope::encode_v2(&NodeReport::Permits(tasks));
        self.attempt_with(Call::Report, &body, deadline, envelope::decode_v2)
    }

    #[doc(hidden)]
    pub fn map_entry(
        &mut self,
        map: &str,
        key: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Option<Versioned<Sensitive>>, ClientError> {
        map::check_name(map).and_then(|()| map::check_key(key)).map_err(ClientError::Refused)?;
        let key = key.to_owned();
        let answer = match self.task {
            Some(task) => self.read_for_task(task, map, stale, MapRead::Entry { key }, timeout),
            None => self.read_workload(WorkloadRead::MapEntry { map: map.to_owned(), key }, stale, timeout),
        };
        match answer? {
            WorkloadAnswer::MapEntry(entry) => Ok(entry),
            _ => Err(self.unexpected()),
        }
    }

    /// A listing that does not fit into one answer is made from a watch's snapshot, which has any size.
    #[doc(hidden)]
    pub fn map_listing(
        &mut self,
        request: &ListRequest,
        stale: bool,
        timeout: Duration,
    ) -> Result<Listing, ClientError> {
        request.map().map_or(Ok(()), map::check_name).map_err(ClientError::Refused)?;
        let answer = match (self.task, request) {
            (Some(task), ListRequest::Keys { map, prefix, .. }) => {
                self.read_for_task(task, map, stale, MapRead::Listing { prefix: prefix.clone() }, timeout)?
            }
            _ if self.hello.feature_level < LEAN_READS_LEVEL => {
                self.catch_up(request.map().unwrap_or(ANY_NAME), stale, timeout)?;
                WorkloadAnswer::MapListing(None)
            }
            _ => self.read_workload(WorkloadRead::MapListing(request.clone()), stale, timeout)?,
        };
        let WorkloadAnswer::MapListing(listing) = answer else { return Err(self.unexpected()) };
        if let Some(listing) = listing {
            return Ok(listing);
        }
        let mut listing = Listing::default();
        for entry in snapshot(&mut self.watch_entries(request.map(), timeout)?)?.iter().filter_map(StoredEntry::of) {
            listing.add(request, entry);
        }
        Ok(listing)
    }

    /// Returns the version of the keys that were written.
    #[doc(hidden)]
    pub fn write_map(&mut self, write: MapWrite, timeout: Duration) -> Result<Revision, ClientError> {
        write.check().map_err(ClientError::Refused)?;
        let Some(task) = self.task else {
            return Ok(self.write_workload(WorkloadWrite::Map(write), None, timeout)?.revision);
        };
        let encode = |WriteId { change, after }| {
            envelope::encode_v2(&NodeReport::WriteMap { task, change, after, write: write.clone() })
        };
        let retries = WriteRetries::with_own_ids().repeating_conflicts();
        Ok(self.send_write_by(Call::Report, None, retries, encode, timeout)?.revision)
    }

    /// Watches the keys of a map that begin with `prefix`. Unless it is `stale`, it begins with every acknowledged write.
    #[doc(hidden)]
    pub fn watch_map(
        &mut self,
        map: &str,
        prefix: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<MapWatch, ClientError> {
        self.catch_up(map, stale, timeout)?;
        let mut watch = MapWatch {
            watch: self.watch_entries(Some(map), timeout)?,
            follower: Follower::new(map, prefix),
            lines: Lines::default(),
            confirmed_at: monotonic(),
        };
        watch.read_snapshot()?;
        Ok(watch)
    }

    /// Fails unless the manager reaches the majority and has all its changes. It is the probe of [`MapWatch::next_lines`].
    #[doc(hidden)]
    pub fn check_is_current(&mut self, map: &str) -> Result<(), ClientError> {
        self.catch_up(map, false, PROBE_PERIOD)
    }

    /// After this read the manager has every acknowledged write, unless the read is `stale`.
    fn catch_up(&mut self, map: &str, stale: bool, timeout: Duration) -> Result<(), ClientError> {
        self.map_entry(map, ANY_NAME, stale, timeout).map(drop)
    }

    /// Watches the entries of one map or of all, as resources. It begins with a snapshot of the manager's own copy.
    fn watch_entries(&self, map: Option<&str>, timeout: Duration) -> Result<Watch, ClientError> {
        let request = map::watch_request(map, None);
        match self.task.zip(map) {
            Some((task, map)) => Watch::begin(
                Self::connect(self.target.clone(), timeout)?,
                request,
                Some((task, map.to_owned())),
                timeout,
            ),
            None => self.watch(request, timeout),
        }
    }

    fn read_for_task(
        &mut self,
        task: ObjectId,
        map: &str,
        stale: bool,
        what: MapRead,
        timeout: Duration,
    ) -> Result<WorkloadAnswer, ClientError> {
        let body = envelope::encode_v2(&NodeCall::ReadMap { task, map: map.to_owned(), stale, what });
        self.read(timeout, |client, deadline| client.attempt_with(Call::Session, &body, deadline, envelope::decode_v2))
    }
}

/// Drives a [`Follower`] from a manager's stream.
#[derive(Debug)]
pub struct MapWatch {
    watch: Watch,
    follower: Follower,
    lines: Lines,
    /// When the manager was last known to be current.
    confirmed_at: Instant,
}

impl MapWatch {
    /// Returns the next lines, or none if the map has been quiet until `deadline`.
    ///
    /// A manager without a majority is as quiet as a map without changes. So a quiet watch calls `is_current` once a second.
    pub fn next_lines(
        &mut self,
        deadline: Instant,
        is_current: impl FnOnce() -> bool,
    ) -> Result<Vec<Line>, ClientError> {
        if !self.follower.has_events() {
            match self.watch.next_until(Some(deadline)) {
                Ok(Some(WatchItem::Change { events, .. })) => {
                    for event in &events {
                        self.follower.change(event.action, &event.object);
                    }
                    // The manager is catching up or up to date, and a probe must not hold back its changes.
                    self.confirmed_at = monotonic();
                }
                Ok(_) => self.probe(is_current),
                // The manager has caught up by a snapshot, and so has not seen each change.
                Err(error) if error.status().code == Code::OutOfRange => {
                    self.watch.begin_anew();
                    self.read_snapshot()?;
                }
                Err(error) => return Err(error),
            }
        }
        let position = self.watch.position().map_or(Revision(0), |(_, revision)| revision);
        let mut lines = Vec::new();
        while let Some(event) = self.follower.take_event() {
            lines.extend(self.lines.of(event, position));
        }
        Ok(lines)
    }

    fn probe(&mut self, is_current: impl FnOnce() -> bool) {
        let due_at = self.confirmed_at + PROBE_PERIOD;
        if monotonic() < due_at {
            return;
        }
        let lost_since = if is_current() { None } else { Some(due_at) };
        if lost_since.is_none() {
            self.confirmed_at = monotonic();
        }
        self.follower.note_contact(lost_since, monotonic());
    }

    fn read_snapshot(&mut self) -> Result<(), ClientError> {
        self.follower.begin(snapshot(&mut self.watch)?.iter().filter_map(StoredEntry::of));
        Ok(())
    }
}

/// Reads the entries with which a watch begins. They are all of one moment.
fn snapshot(watch: &mut Watch) -> Result<Vec<Object>, ClientError> {
    let mut all = Vec::new();
    while let Some(WatchItem::Snapshot { objects }) = watch.next_until(None)? {
        all.extend(objects);
    }
    Ok(all)
}

const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// The key or map of a read whose answer does not matter.
const ANY_NAME: &str = " ";

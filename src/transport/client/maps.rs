//! The calls of `skep map`.

use std::time::Duration;

use super::{Client, ClientError, Watch};
use skep_base::types::api::WatchRequest;
use skep_base::types::map::{self, ListRequest, Listing, MapWrite};
use skep_base::types::object::Sensitive;
use skep_base::types::record::Versioned;
use skep_base::types::workload::wire::{LEAN_READS_LEVEL, WorkloadAnswer, WorkloadRead, WorkloadWrite};
use skep_base::types::{Kind, Revision};

impl Client {
    #[doc(hidden)]
    pub fn map_entry(
        &mut self,
        map: &str,
        key: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Option<Versioned<Sensitive>>, ClientError> {
        map::check_name(map).and_then(|()| map::check_key(key)).map_err(ClientError::Refused)?;
        match self.read_workload(WorkloadRead::MapEntry { map: map.to_owned(), key: key.to_owned() }, stale, timeout)? {
            WorkloadAnswer::MapEntry(entry) => Ok(entry),
            _ => Err(self.unexpected()),
        }
    }

    /// Returns `None` if the manager cannot give the listing in one answer. A watch's snapshot has any size.
    #[doc(hidden)]
    pub fn map_listing(
        &mut self,
        request: ListRequest,
        stale: bool,
        timeout: Duration,
    ) -> Result<Option<Listing>, ClientError> {
        request.map().map_or(Ok(()), map::check_name).map_err(ClientError::Refused)?;
        if self.hello.feature_level < LEAN_READS_LEVEL {
            return Ok(None);
        }
        match self.read_workload(WorkloadRead::MapListing(request), stale, timeout)? {
            WorkloadAnswer::MapListing(listing) => Ok(listing),
            _ => Err(self.unexpected()),
        }
    }

    /// Returns the version of the keys that were written.
    #[doc(hidden)]
    pub fn write_map(&mut self, write: MapWrite, timeout: Duration) -> Result<Revision, ClientError> {
        write.check().map_err(ClientError::Refused)?;
        Ok(self.write_workload(WorkloadWrite::Map(write), None, timeout)?.revision)
    }

    /// Watches the entries of one map or of all, as resources. It begins with a snapshot of the manager's own copy.
    #[doc(hidden)]
    pub fn watch_map(&self, map: Option<&str>, timeout: Duration) -> Result<Watch, ClientError> {
        self.watch(
            WatchRequest { kinds: vec![Kind::Resource], filter: map::filter(map), ..Default::default() },
            timeout,
        )
    }
}

//! Keys and values that all managers of a swarm share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::core::{self, Core};
use super::node::deadline_after;
use super::{Error, Lead, Watch};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::monotonic;
use skep_base::types::map::{self, MapWrite, StoredEntry};
use skep_base::types::object::Sensitive;
use skep_base::types::record::Versioned;
use skep_base::types::{Revision, Status};
use skep_consensus::store::State;
use skep_manager::maps;

/// Keys and values that all managers share. All calls but the local reads are linearizable, and need a majority.
///
/// Keys are exact, and have 1 to 512 bytes. A value has up to 256 KiB. All maps together hold 64 MiB, or 16 MiB with the profile
/// `sdcard`, where each entry counts about 128 bytes more. Maps of under 256 KiB share another 1 MiB.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// let settings = node.map("settings");
/// settings.put("mode", "eco")?;
/// assert_eq!(settings.get("mode")?.map(|entry| entry.value), Some(b"eco".to_vec()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Map {
    core: Arc<Core>,
    name: Arc<str>,
    timeout: Duration,
    fence: Fence,
}

/// The lead with which a map's writes end.
#[derive(Clone, Debug)]
enum Fence {
    /// That of the closure which the writing thread is in, if it is in one.
    OfThread,
    Given(Lead),
    None,
}

/// The value of a key.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// let version = node.map("settings").put("mode", "eco")?;
/// let entry = node.map("settings").get("mode")?.ok_or("it was just written")?;
/// assert_eq!((&entry.value[..], entry.version), (&b"eco"[..], version));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The bytes that were put.
    pub value: Vec<u8>,
    /// Identifies the write. Every later write, to any key, has a higher version.
    pub version: u64,
}

impl Entry {
    pub(super) fn of(mut found: Versioned<Sensitive>) -> Self {
        Self { value: std::mem::take(&mut found.value.0), version: found.version.0 }
    }
}

impl Map {
    pub(super) fn new(core: Arc<Core>, name: &str) -> Self {
        Self { core, name: name.into(), timeout: DEFAULT_TIMEOUT, fence: Fence::OfThread }
    }

    /// Reads a key. It sees every write that was acknowledged before, on any node.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// assert_eq!(node.map("settings").get("mode")?, None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.check_key(key)?;
        let found = self.core.read_entry(&self.name, key, deadline_after(self.timeout))?;
        Ok(found.map(Entry::of))
    }

    /// Reads a key from this node's own copy, which may be old. It needs no majority, and never waits.
    ///
    /// # Errors
    /// [`Error::Unavailable`] on a box that has no copy yet, so that a missing copy is not taken for a missing key.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let mode = node.map("settings").get_local("mode")?.map_or(b"normal".to_vec(), |entry| entry.value);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn get_local(&self, key: &str) -> Result<Option<Entry>, Error> {
        self.check_key(key)?;
        Ok(maps::get(&self.core.local_state()?, &self.name, key).map(entry_of))
    }

    /// Reads all keys that begin with `prefix`, as they were at one moment. It takes time in proportion to the whole map.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let sensors = node.map("sensors");
    /// sensors.put("kitchen/temperature", "21")?;
    /// sensors.put("cellar/temperature", "12")?;
    /// assert_eq!(sensors.list("kitchen/")?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list(&self, prefix: &str) -> Result<BTreeMap<String, Entry>, Error> {
        map::check_name(&self.name).map_err(invalid)?;
        self.core.barrier(deadline_after(self.timeout))?;
        self.list_local(prefix)
    }

    /// As [`Self::list`], from this node's own copy as in [`Self::get_local`].
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// assert!(node.map("sensors").list_local("")?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list_local(&self, prefix: &str) -> Result<BTreeMap<String, Entry>, Error> {
        map::check_name(&self.name).map_err(invalid)?;
        Ok(entries(&self.core.local_state()?, &self.name, prefix))
    }

    /// As [`Self::list`], but reads only the first `limit` keys that follow `after`. Keys are ordered by their bytes.
    ///
    /// A page takes time in proportion to its size. Only the first one reads all keys of the map, which this node then keeps in
    /// memory. They are read again if the swarm has written more than about a megabyte since the last page.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let orders = node.map("orders");
    /// orders.transaction().put("1", "tea").put("2", "cake").put("3", "soup").commit()?;
    /// let first = orders.list_after("", None, 2)?;
    /// let second = orders.list_after("", first.keys().last().map(String::as_str), 2)?;
    /// assert_eq!((first.len(), second.len()), (2, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn list_after(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<BTreeMap<String, Entry>, Error> {
        map::check_name(&self.name).map_err(invalid)?;
        self.core.barrier(deadline_after(self.timeout))?;
        let manager = self.core.manager()?;
        core::read(&manager.store, |store| lock(&self.core.pages).read(store, &self.name, prefix, after, limit))
    }

    /// Sets a key, and returns its new version. The write is then on the disks of a majority.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let settings = node.map("settings");
    /// assert!(settings.put("mode", "eco")? < settings.put("mode", "boost")?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        let version = self.transaction().put(key, value).commit()?;
        version.ok_or_else(|| Error::Invalid("the swarm has refused the write".to_owned()))
    }

    /// Sets a key if it has this version, or for `None` if it is absent. Returns the new version, or `None` if somebody else was
    /// first.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let tables = node.map("tables");
    /// assert!(tables.swap("7", None, "Ada")?.is_some());
    /// assert!(tables.swap("7", None, "Bob")?.is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn swap(&self, key: &str, version: Option<u64>, value: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        self.transaction().require(key, version).put(key, value).commit()
    }

    /// Sets a key to what `next` makes of its value, and returns the new version. If somebody else writes the key meanwhile, it
    /// reads again and calls `next` again, until it wins or the timeout has passed.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if others have always been first. After [`Error::OutcomeUnknown`] it does not try again, because the
    /// change might then count twice.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// node.map("counters").update("boots", |old| [old.map_or(0, |count| count[0]) + 1])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn update<V: AsRef<[u8]>>(&self, key: &str, mut next: impl FnMut(Option<&[u8]>) -> V) -> Result<u64, Error> {
        let deadline = deadline_after(self.timeout);
        // A write that is given up has an unknown outcome, so even the last one gets time for an answer.
        let in_time = || self.with_timeout(deadline.since(monotonic()).max(self.timeout.min(SHORTEST_ATTEMPT)));
        loop {
            let old = in_time().get(key)?;
            let value = next(old.as_ref().map(|entry| &entry.value[..]));
            if let Some(version) = in_time().swap(key, old.map(|entry| entry.version), value)? {
                return Ok(version);
            }
            if monotonic() >= deadline {
                return Err(Error::Unavailable(format!("others have kept writing {key:?} for {:?}", self.timeout)));
            }
        }
    }

    /// Removes a key. It is no error if the key is absent.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// node.map("settings").remove("mode")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn remove(&self, key: &str) -> Result<(), Error> {
        self.transaction().remove(key).commit().map(drop)
    }

    /// Begins a write of several keys.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// node.map("settings").transaction().put("low", "18").put("high", "24").commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transaction(&self) -> Transaction {
        let write = MapWrite { map: self.name.to_string(), is_by_program: true, ..MapWrite::default() };
        Transaction { map: self.clone(), write }
    }

    /// Follows this node's copy of the map. It needs no majority.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let mut watch = node.map("settings").watch()?;
    /// assert!(matches!(watch.next(), Some(skep_embed::Event::All(_))));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn watch(&self) -> Result<Watch, Error> {
        map::check_name(&self.name).map_err(invalid)?;
        match self.core.manager() {
            Ok(_) | Err(Error::Unavailable(_)) => Ok(Watch::new(self.core.clone(), &self.name)),
            Err(error) => Err(error),
        }
    }

    /// The same map, whose writes fail with [`Error::Deposed`] once `lead` is over. The swarm itself checks that.
    ///
    /// The thread that is in the closure of [`Node::while_leading`](super::Node::while_leading) needs no such call. Any other
    /// thread does, even with a map that it has got from that closure.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let lead = node.lead().ok_or("the node has ended")?;
    /// node.map("meter").fenced(&lead).put("last", "42")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn fenced(&self, lead: &Lead) -> Self {
        Self { fence: Fence::Given(lead.clone()), ..self.clone() }
    }

    /// The same map, whose writes also take effect after the lead is over. Use it to record what the closure has already done.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// node.map("orders").unfenced().remove("sent")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn unfenced(&self) -> Self {
        Self { fence: Fence::None, ..self.clone() }
    }

    /// The same map, whose calls give up after `timeout` instead of 10 s. They fail sooner if the node knows that it has no majority.
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// node.map("settings").with_timeout(std::time::Duration::from_secs(30)).put("mode", "eco")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    fn check_key(&self, key: &str) -> Result<(), Error> {
        map::check_name(&self.name).and_then(|()| map::check_key(key)).map_err(invalid)
    }
}

/// A write of up to 128 keys and 1 MiB, which takes effect whole or not at all.
///
/// ```
/// # use skep_node as skep_embed;
/// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
/// # let node = &swarm[0];
/// let accounts = node.map("accounts");
/// let version = accounts.put("old", "100")?;
/// let moved = accounts.transaction().require("old", Some(version)).require("new", None);
/// assert!(moved.remove("old").put("new", "100").commit()?.is_some());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    map: Map,
    write: MapWrite,
}

impl Transaction {
    /// Adds the condition that the key has this version, or for `None` that it is absent. [`Transaction`] has an example.
    pub fn require(mut self, key: &str, version: Option<u64>) -> Self {
        self.write.conditions.push((key.to_owned(), version.map(Revision)));
        self
    }

    /// Sets a key. The last edit of a key counts.
    pub fn put(mut self, key: &str, value: impl AsRef<[u8]>) -> Self {
        self.write.edits.insert(key.to_owned(), Some(Sensitive(value.as_ref().to_vec())));
        self
    }

    /// Removes a key, if it exists.
    pub fn remove(mut self, key: &str) -> Self {
        self.write.edits.insert(key.to_owned(), None);
        self
    }

    /// Returns the version of all keys that were set, or `None` if a condition does not hold.
    pub fn commit(self) -> Result<Option<u64>, Error> {
        let Map { core, timeout, fence, .. } = &self.map;
        let lead = match fence {
            Fence::OfThread => Lead::of_this_thread(core),
            Fence::Given(lead) => Some(lead.clone()),
            Fence::None => None,
        };
        let write = MapWrite { fence: lead.as_ref().map(Lead::term), ..self.write };
        let is_deposed = || lead.as_ref().is_some_and(|lead| !lead.is_held());
        if is_deposed() {
            return Err(Error::Deposed);
        }
        match core.write(write, deadline_after(*timeout)) {
            Err(Error::Unavailable(_)) if is_deposed() => Err(Error::Deposed),
            result => result,
        }
    }
}

pub(super) fn entries(state: &State, map: &str, prefix: &str) -> BTreeMap<String, Entry> {
    let mut entries = BTreeMap::new();
    maps::visit(state, map, |entry| {
        if entry.key.starts_with(prefix) {
            entries.insert(entry.key.to_owned(), entry_of(entry));
        }
    });
    entries
}

pub(super) fn entry_of(stored: StoredEntry<'_>) -> Entry {
    Entry { value: stored.value.to_vec(), version: stored.version.0 }
}

fn invalid(status: Status) -> Error {
    Error::Invalid(status.message)
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const SHORTEST_ATTEMPT: Duration = Duration::from_secs(2);

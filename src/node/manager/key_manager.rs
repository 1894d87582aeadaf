//! Keeps the key file in line with the swarm's autolock setting, and rotates the data key.
//!
//! Each manager reads the autolock setting and the unlock key from the cluster object in its own store. It adopts the
//! setting if that is newer than the one in the key file (`pki::keyfile`). After a new unlock key, the data key and the
//! private key must be replaced, because a copy of the old key file may exist.
//!
//! The data key is rotated while the manager runs. Each step is durable before the next begins:
//!
//! 1. The new key is added to the key file, ahead of the old keys.
//! 2. New segments and snapshots are sealed with the new key.
//! 3. Raft writes a snapshot and compacts the log up to it, even if followers lag.
//! 4. An old key is removed from the key file once no log file refers to it and no thread uses it.
//!
//! Progress is not recorded. It is derived from the key file and the key ids in the log's files, so a rotation resumes
//! after a crash at any point. One rotation runs at a time; a further request sets a flag in the key file and runs
//! afterwards. The key of a log that was moved aside (`raft.before-…`) is kept while that log exists, and does not
//! block rotations.
//!
//! [`KeyManager`] decides; [`spawn`] gives it a thread, the store and the files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use super::snapshots::Job;
use crate::datadir::RETIRED_WITHIN;
use crate::datadir::keys::{KeyStore, autolock_setting};
use skep_base::pki::KeyFile;
use skep_base::pki::keyfile::{Lock, LockVerdict};
use skep_base::pki::seal::DataKey;
use skep_base::sys::backoff::Backoff;
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::files::Disk;
use skep_base::sys::metrics::Metrics;
use skep_base::sys::queue::{Received, Sender, bounded};
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::{Index, Revision};
use skep_consensus::raft::Event;
use skep_consensus::raft::run::{Handle, Input};
use skep_consensus::store::Store;
use skep_consensus::wal::{self, LogReader};

/// How often the store is checked, and during a rotation also the files.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often the files are checked when only logs that were moved aside need an old key.
const ASIDE_SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before raft is asked again to compact files with old keys. Doubles up to [`ASK_AGAIN_MAX`].
const ASK_AGAIN: Duration = Duration::from_secs(10);
const ASK_AGAIN_MAX: Duration = Duration::from_secs(600);

/// A request to the key manager's thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    RotateDataKey,
}

/// The ids of the data keys that are still in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needed {
    /// Keys used by the log, its snapshots, or a thread of this process.
    pub live: BTreeSet<u64>,
    /// Keys used by logs that were moved aside.
    pub aside: BTreeSet<u64>,
    /// The key of some file could not be determined.
    pub unknown: bool,
}

/// The key manager's next action. Each is carried out before the next is chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do.
    Idle,
    /// Adopt the swarm's autolock setting.
    Observer(Lock),
    /// Log that this version of the cluster object has appeared with two different unlock keys.
    Contradiction(Revision),
    /// Make a new data key.
    NewDataKey,
    /// Ask raft to snapshot and compact the log that is sealed with old keys.
    Retire,
    /// Remove the snapshots that the log no longer depends on.
    Tidy,
    /// Delete all old data keys except these.
    Forget(BTreeSet<u64>),
}

/// Decides how the key file must change. Does no I/O.
#[derive(Debug, Default)]
pub struct KeyManager {
    /// When raft was last asked to compact, and the pause before the next request.
    asked: Option<(Instant, Duration)>,
    /// No file scan is needed until this time, because only logs that were moved aside use old keys.
    next_scan_at: Option<Instant>,
    /// The version of the cluster object that was last logged as having two different unlock keys.
    contradiction: Option<Revision>,
}

impl KeyManager {
    /// Whether the caller should scan for keys in use before it calls [`Self::step`].
    pub fn wants_needed(&self, now: Instant, file: &KeyFile) -> bool {
        file.data_keys.len() > 1 && self.next_scan_at.is_none_or(|until| now >= until || file.rotate)
    }

    /// Chooses the next action from the key file, the swarm's autolock setting, and the keys in use, if known.
    pub fn step(&mut self, now: Instant, file: &KeyFile, setting: Option<&Lock>, needed: Option<&Needed>) -> Step {
        match setting.map(|setting| (setting, file.lock.judge(setting))) {
            Some((setting, LockVerdict::New)) => return Step::Observer(setting.clone()),
            Some((setting, LockVerdict::Contradiction)) if self.contradiction != Some(setting.version) => {
                self.contradiction = Some(setting.version);
                return Step::Contradiction(setting.version);
            }
            _ => {}
        }
        let old: BTreeSet<u64> = file.data_keys.iter().skip(1).map(DataKey::id).collect();
        if old.is_empty() {
            self.asked = None;
            return if file.rotate { Step::NewDataKey } else { Step::Idle };
        }
        let Some(needed) = needed else { return Step::Idle };
        if !old.is_disjoint(&needed.live) {
            self.next_scan_at = None;
            let (at, pause) = self.asked.unwrap_or((now, Duration::ZERO));
            if now < at + pause {
                return Step::Tidy;
            }
            self.asked = Some((now, Backoff::new(ASK_AGAIN, ASK_AGAIN_MAX).after(pause)));
            return Step::Retire;
        }
        if needed.unknown {
            return Step::Idle;
        }
        self.asked = None;
        if !old.is_subset(&needed.aside) {
            return Step::Forget(old.intersection(&needed.aside).copied().collect());
        }
        self.next_scan_at = Some(now + ASIDE_SCAN_INTERVAL);
        if file.rotate { Step::NewDataKey } else { Step::Idle }
    }
}

/// The resources that the key manager's thread uses.
#[derive(Debug)]
pub struct Environment {
    pub keys: KeyStore,
    /// The source of the autolock setting.
    pub store: Arc<Store>,
    pub disk: Arc<dyn Disk>,
    /// The data directory.
    pub dir: PathBuf,
    /// Supplies the log's last index.
    pub log: LogReader,
    /// Compacts the log.
    pub raft: Handle,
    /// Removes old snapshots.
    pub snapshots: Sender<Job>,
}

/// Starts the key manager's thread, whose name in logs and metrics is `locksmith`. It ends when all senders are gone.
pub fn spawn(environment: Environment, metrics: &Metrics) -> io::Result<(Sender<Order>, Thread)> {
    let (sender, inbox) = bounded(4, metrics.queue("locksmith"));
    let thread = thread::spawn("locksmith", move || {
        let mut key_manager = KeyManager::default();
        let mut told = None;
        loop {
            match environment.poll(&mut key_manager) {
                Ok(()) => told = None,
                Err(error) => {
                    // Log each distinct error once, because retries are frequent.
                    let error = error.to_string();
                    if told.as_ref() != Some(&error) {
                        error!("cannot update the key file: {error}; trying again");
                        told = Some(error);
                    }
                }
            }
            match inbox.recv_until(monotonic() + POLL_INTERVAL) {
                Received::Item(Order::RotateDataKey) => {
                    if let Err(error) = environment.keys.change(|file| file.rotate = true) {
                        error!("the data key cannot be replaced: the key file cannot be written: {error}");
                    }
                }
                Received::TimedOut => {}
                Received::Closed => return,
            }
        }
    })?;
    Ok((sender, thread))
}

impl Environment {
    /// Carries out the key manager's steps until it has to wait.
    fn poll(&self, key_manager: &mut KeyManager) -> Result<(), UpdateError> {
        let setting = self.store.view(|state| state.cluster().and_then(autolock_setting));
        loop {
            let now = monotonic();
            let file = self.keys.file();
            // If the scan fails, keep the old keys, but still apply the autolock setting.
            let (needed, unseen) = match key_manager.wants_needed(now, &file).then(|| self.needed(&file)).transpose() {
                Ok(needed) => (needed, None),
                Err(error) => (None, Some(error)),
            };
            match key_manager.step(now, &file, setting.as_ref(), needed.as_ref()) {
                Step::Idle => return unseen.map_or(Ok(()), Err),
                Step::Observer(setting) => {
                    self.keys.change(|file| file.follow(setting.clone()))?;
                    match setting.key {
                        Some(_) => {
                            info!("the keys of this manager are locked from its next start")
                        }
                        None => info!("the keys of this manager are not locked any more"),
                    }
                }
                Step::Contradiction(version) => error!(
                    "ignoring the swarm's settings of version {version}: they name a different unlock key than the \
                     same version did before"
                ),
                Step::NewDataKey => {
                    let key = DataKey::generate(&mut OsEntropy);
                    let id = key.id();
                    self.keys.change(|file| {
                        file.data_keys.insert(0, key);
                        file.rotate = false;
                    })?;
                    info!(
                        "new data is encrypted with data key {id:016x}; the previous key is deleted when no file \
                         needs it"
                    );
                    // A file that is being written may still use the previous key. The next scan will see it.
                    return Ok(());
                }
                Step::Tidy => {
                    // The queue may be full while a snapshot is written. The next check retries.
                    let _ = self.snapshots.try_send(Job::Tidy);
                    return Ok(());
                }
                Step::Retire => {
                    self.raft.internal(Input::Event(Event::Retire { upto: self.log.last().index.max(Index(1)) }));
                    return Ok(());
                }
                Step::Forget(kept) => {
                    // Sync the deletions first, so that a crash cannot bring back a file whose key is gone.
                    self.disk.sync_dir(&self.dir.join("raft"))?;
                    self.keys.change(|file| forget(file, &kept))?;
                    info!("deleted the previous data keys: no file is encrypted with them any more");
                }
            }
        }
    }

    fn needed(&self, file: &KeyFile) -> Result<Needed, UpdateError> {
        needed(self.disk.as_ref(), Some(&self.dir.join("raft")), &asides(&self.dir)?, &self.keys, file)
    }
}

/// [`needed`] for a node that is about to join, and so has no key manager and perhaps no log.
pub fn needed_in(disk: &dyn Disk, dir: &Path, keys: &KeyStore) -> Result<Needed, UpdateError> {
    let raft = Some(dir.join("raft")).filter(|raft| raft.is_dir());
    needed(disk, raft.as_deref(), &asides(dir)?, keys, &keys.file())
}

/// Finds the data keys that threads, the log and the logs in `asides` still use.
pub fn needed(
    disk: &dyn Disk,
    raft: Option<&Path>,
    asides: &[PathBuf],
    keys: &KeyStore,
    file: &KeyFile,
) -> Result<Needed, UpdateError> {
    let keyring = keys.keyring();
    // Check which old keys threads hold before scanning the files. No thread acquires an old key, so if none holds a
    // key now, all files sealed with that key already exist and the scan finds them.
    let held = file.data_keys.iter().skip(1).map(DataKey::id).filter(|id| keyring.is_held(*id));
    let mut needed = Needed { live: held.collect(), ..Needed::default() };
    if let Some(raft) = raft {
        let named = wal::named_keys(disk, raft)?;
        needed.unknown = named.unknown.is_some();
        needed.live.extend(named.ids);
    }
    for aside in asides {
        let named = wal::named_keys(disk, aside)?;
        needed.aside.extend(named.ids);
    }
    Ok(needed)
}

/// Removes all data keys from `file` except the newest and those in `kept`.
pub fn forget(file: &mut KeyFile, kept: &BTreeSet<u64>) {
    let newest = file.data_keys[0].id();
    file.data_keys.retain(|key| key.id() == newest || kept.contains(&key.id()));
}

/// Lists the logs that were moved aside. Errors must propagate: an empty list would cause their keys to be deleted.
fn asides(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for (dir, beginning) in [(dir, "raft."), (&dir.join("raft"), RETIRED_WITHIN)] {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(beginning) && fs::metadata(entry.path())?.is_dir() {
                found.push(entry.path());
            }
        }
    }
    Ok(found)
}

/// Why the key file could not be updated.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    /// A file could not be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The log's files could not be scanned.
    #[error(transparent)]
    Log(#[from] wal::WalError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::pki::UnlockKey;
    use skep_base::pki::generate_key;
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::testing::TestDisk;
    use skep_base::types::Lineage;
    use skep_base::types::log::Configuration;
    use skep_base::types::{Position, RaftId, Term};
    use skep_consensus::wal::{HardState, Options, Persist, SnapshotMark, SnapshotWriter, Wal};

    fn key(byte: u8) -> DataKey {
        DataKey::from_bytes([byte; 32])
    }

    fn file(keys: &[u8], rotate: bool) -> KeyFile {
        let new = KeyFile::new(generate_key(&mut SeededEntropy::new(1)), key(1));
        KeyFile { data_keys: keys.iter().map(|byte| key(*byte)).collect(), rotate, ..new }
    }

    fn needed(live: &[u8], aside: &[u8]) -> Needed {
        let ids = |keys: &[u8]| keys.iter().map(|byte| key(*byte).id()).collect();
        Needed { live: ids(live), aside: ids(aside), unknown: false }
    }

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(1) + Duration::from_millis(ms)
    }

    fn setting(byte: Option<u8>, version: u64) -> Lock {
        Lock { key: byte.map(|byte| UnlockKey::from_bytes(&[byte; 32]).unwrap()), version: Revision(version) }
    }

    #[test]
    fn the_swarms_lock_setting_is_applied_first_and_a_conflict_is_reported_once() {
        let mut key_manager = KeyManager::default();
        let mut now = file(&[1], false);
        assert_eq!(key_manager.step(at(0), &now, None, None), Step::Idle);
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(None, 9)), None), Step::Idle);
        assert_eq!(
            key_manager.step(at(0), &now, Some(&setting(Some(5), 9)), None),
            Step::Observer(setting(Some(5), 9))
        );
        now.follow(setting(Some(5), 9));
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(Some(5), 11)), None), Step::NewDataKey);
        now.rotate = false;
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(Some(6), 9)), None), Step::Contradiction(Revision(9)));
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(Some(6), 9)), None), Step::Idle);
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(Some(6), 8)), None), Step::Idle);
        assert_eq!(key_manager.step(at(0), &now, Some(&setting(None, 10)), None), Step::Observer(setting(None, 10)));
    }

    #[test]
    fn an_old_key_is_forgotten_when_nothing_needs_it_and_raft_is_asked_until_then() {
        let mut key_manager = KeyManager::default();
        let now = file(&[2, 1], false);
        assert!(key_manager.wants_needed(at(0), &now));
        let step =
            |key_manager: &mut KeyManager, ms, needed: &Needed| key_manager.step(at(ms), &now, None, Some(needed));
        assert_eq!(step(&mut key_manager, 0, &needed(&[1, 2], &[])), Step::Retire);
        assert_eq!(step(&mut key_manager, 1, &needed(&[1, 2], &[])), Step::Tidy);
        assert_eq!(step(&mut key_manager, 10_000, &needed(&[1], &[])), Step::Retire);
        assert_eq!(step(&mut key_manager, 20_000, &needed(&[1], &[])), Step::Tidy);
        assert_eq!(step(&mut key_manager, 30_000, &needed(&[1], &[])), Step::Retire);
        let unknown = Needed { unknown: true, ..needed(&[2], &[]) };
        assert_eq!(step(&mut key_manager, 31_000, &unknown), Step::Idle);
        assert_eq!(step(&mut key_manager, 31_000, &needed(&[2], &[])), Step::Forget(BTreeSet::new()));
        let mut file = now.clone();
        forget(&mut file, &BTreeSet::new());
        assert_eq!(file.data_keys, [key(2)]);
        assert!(!key_manager.wants_needed(at(0), &file));
    }

    #[test]
    fn one_key_is_replaced_at_a_time_and_a_log_kept_aside_holds_up_nothing() {
        let mut key_manager = KeyManager::default();
        let asked_again = file(&[2, 1], true);
        let mut step = |ms, file: &KeyFile, needed: &Needed| key_manager.step(at(ms), file, None, Some(needed));
        assert_eq!(step(0, &asked_again, &needed(&[1, 2], &[])), Step::Retire);
        assert_eq!(step(1, &asked_again, &needed(&[2], &[1])), Step::NewDataKey);
        let third = file(&[3, 2, 1], false);
        assert_eq!(step(2, &third, &needed(&[2], &[1])), Step::Retire);
        let kept: BTreeSet<u64> = [key(1).id()].into();
        assert_eq!(step(3, &third, &needed(&[3], &[1])), Step::Forget(kept.clone()));
        let mut left = third;
        forget(&mut left, &kept);
        assert_eq!(left.data_keys, [key(3), key(1)]);
        assert_eq!(step(4, &left, &needed(&[3], &[1])), Step::Idle);
        assert!(!key_manager.wants_needed(at(5), &left) && key_manager.wants_needed(at(70_000), &left));
        let mut step = |ms, file: &KeyFile, needed: &Needed| key_manager.step(at(ms), file, None, Some(needed));
        assert_eq!(step(70_000, &left, &needed(&[3], &[])), Step::Forget(BTreeSet::new()));
    }

    const LINEAGE: Lineage = Lineage(0x5ee9);

    fn dir() -> &'static Path {
        Path::new("skep")
    }

    /// The key file on a disk, as the next start reads it.
    fn stored(disk: &TestDisk, unlock: &UnlockKey) -> KeyFile {
        use skep_base::pki::keyfile::{Read, read};
        let text = skep_base::sys::files::read(disk, &dir().join(crate::datadir::keys::KEY_FILE)).unwrap();
        match read(std::str::from_utf8(&text).unwrap()).unwrap() {
            Read::Open(file) => file,
            Read::Locked(locked) => locked.unlock(unlock).unwrap(),
        }
    }

    /// Simulates one run of a manager that appends entries, adopts an autolock setting and rotates its data key, until
    /// it is done or the power fails. Returns the number of acknowledged entries.
    fn run_manager(disk: &TestDisk, setting: &Lock, seed: u64) -> (u64, Result<(), UpdateError>) {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let unlock = UnlockKey::from_bytes(&[5; 32]).unwrap();
        let keys = KeyStore::new(shared.clone(), dir(), stored(disk, &unlock));
        let raft = dir().join("raft");
        let options = Options { segment_bytes: 4096, lineage: LINEAGE };
        let entropy = Box::new(SeededEntropy::new(seed));
        let mut acknowledged = 0;
        let run = || -> Result<(), UpdateError> {
            // A start does this first (`make_room`).
            wal::remove_unfinished_snapshots(shared.as_ref(), &raft)?;
            let (mut wal, recovered) = Wal::open_with(shared.clone(), &raft, keys.keyring(), options, entropy, false)?;
            let mut last = recovered.last.index.0;
            acknowledged = last;
            let mut key_manager = KeyManager::default();
            for turn in 0..60 {
                last += 1;
                let mut entry = ::raft::eraftpb::Entry::default();
                entry.term = 1;
                entry.index = last;
                entry.data = vec![7; 300].into();
                let hard_state = HardState { term: Term(1), vote: RaftId(1), commit: Index(last) };
                let persist = Persist {
                    number: last,
                    entries: vec![entry],
                    hard_state: Some(hard_state),
                    snapshot: None,
                    must_sync: true,
                };
                wal.write(&[persist])?;
                acknowledged = last;
                let file = keys.file();
                let needed = key_manager
                    .wants_needed(at(turn * 500), &file)
                    .then(|| super::needed(shared.as_ref(), Some(&raft), &[], &keys, &file));
                match key_manager.step(at(turn * 500), &file, Some(setting), needed.transpose()?.as_ref()) {
                    Step::Idle if file.data_keys.len() == 1 && !file.rotate => return Ok(()),
                    Step::Idle | Step::Contradiction(_) => {}
                    Step::Observer(setting) => keys.change(|file| file.follow(setting))?,
                    Step::NewDataKey => keys.change(|file| {
                        file.data_keys.insert(0, key(100 + (seed % 100) as u8));
                        file.rotate = false;
                    })?,
                    Step::Retire | Step::Tidy => {
                        // Stand in for raft and the snapshot thread.
                        let position = Position { term: Term(1), index: Index(last) };
                        let members = Configuration { voters: vec![RaftId(1)], learners: Vec::new() };
                        let ring = keys.keyring();
                        let mut writer =
                            SnapshotWriter::create(shared.clone(), &raft, &ring, LINEAGE, position, &members)?;
                        writer.write_chunk(b"the state")?;
                        writer.finish()?;
                        let snapshot = Some(SnapshotMark::Created(position));
                        wal.write(&[Persist { number: last, snapshot, must_sync: true, ..Persist::default() }])?;
                        wal.compact(Index(last + 1))?;
                        wal::remove_snapshots_before(shared.as_ref(), &raft, position.index)?;
                    }
                    Step::Forget(kept) => {
                        shared.sync_dir(&raft)?;
                        keys.change(|file| forget(file, &kept))?;
                    }
                }
            }
            Ok(())
        };
        let ended = run();
        (acknowledged, ended)
    }

    #[test]
    fn a_power_cut_at_any_call_of_locking_and_rotation_loses_nothing_and_the_next_start_ends_it() {
        let unlock = UnlockKey::from_bytes(&[5; 32]).unwrap();
        let mut random = SeededEntropy::new(3);
        let mut interrupted = 0;
        for budget in 0.. {
            let mut disk = TestDisk::new();
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            shared.create_dir(dir()).unwrap();
            KeyStore::create(shared, dir(), file(&[1], false)).unwrap();
            // A first run without autolock, so that there is data to lose.
            let (before, ended) = run_manager(&disk, &setting(None, 0), 1);
            ended.unwrap();
            assert!(before > 0);
            disk.set_budget(budget);
            let (mut acknowledged, ended) = run_manager(&disk, &setting(Some(5), 9), 2);
            acknowledged = acknowledged.max(before);
            let done = ended.is_ok();
            interrupted += u64::from(!done);
            disk = disk.crash_at_random(&mut random);
            // Cut the power again during the next run.
            if !done {
                disk.set_budget(random.below(40));
                let (again, _) = run_manager(&disk, &setting(Some(5), 9), 3);
                acknowledged = acknowledged.max(again);
                disk = disk.crash_at_random(&mut random);
            }
            let (found, ended) = run_manager(&disk, &setting(Some(5), 9), 4);
            ended.unwrap_or_else(|error| panic!("after {budget} operations: {error}"));
            assert!(found > acknowledged, "{budget}: {found} of {acknowledged}");
            let last = stored(&disk, &unlock);
            assert_eq!(
                (last.data_keys.len(), last.rotate, &last.lock),
                (1, false, &setting(Some(5), 9)),
                "{budget}: {:?}",
                disk.paths()
            );
            assert!(last.renew && last.data_keys[0] != key(1), "{budget}");
            let named = wal::named_keys(&disk, &dir().join("raft")).unwrap();
            assert_eq!(named.ids, [last.data_keys[0].id()].into(), "{budget}");
            if done {
                break;
            }
        }
        assert!(interrupted > 30, "{interrupted}");
    }
}

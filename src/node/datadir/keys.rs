//! The key file: reading it, and the one function that writes it.
//!
//! `pki/node.key` holds the node's private key and its data keys, in plaintext or sealed (`pki::keyfile` defines the
//! format). It is read at startup into a [`KeyStore`]. Two threads change it: `key_manager` changes the data keys and
//! the autolock setting, and the agent changes the private key. [`KeyStore::change`] serializes their changes and
//! replaces the whole file atomically.
//!
//! Invariant: the key file on disk has the keys of all files on disk. A new data key is written before anything is
//! sealed with it. An old key is removed only when no file refers to it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::DataDir;
use crate::common::{StartError, StartFailure};
use skep_base::pki::keyfile::{self, KeyFileError, Lock, Locked, Read};
use skep_base::pki::seal::DataKey;
use skep_base::pki::{KeyFile, Keyring, NodeIdentity, PrivateKey, UnlockKey};
use skep_base::sys::entropy::OsEntropy;
use skep_base::sys::files::{self, Disk};
use skep_base::types::object::Cluster;
use skep_consensus::wal;

/// The key file, in the data directory.
pub const KEY_FILE: &str = "pki/node.key";

/// A node's identity and its encryption keys.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Certificate and key.
    pub identity: NodeIdentity,
    /// The swarm's root, PEM.
    pub root_pem: String,
    /// The key file, whose data keys seal the log and snapshots.
    pub store: KeyStore,
}

/// The contents of the key file. Clones share them.
#[derive(Clone, Debug)]
pub struct KeyStore(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Mutex<KeyFile>,
    keyring: Keyring,
}

impl KeyStore {
    /// Wraps `file`, which was read from the data directory `dir`.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, file: KeyFile) -> Self {
        let keyring = Keyring::new(file.data_keys.iter().cloned());
        Self(Arc::new(Inner { disk, dir: dir.to_owned(), file: Mutex::new(file), keyring }))
    }

    /// Writes a new key file.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path, file: KeyFile) -> io::Result<Self> {
        let store = Self::new(disk, dir, file);
        store.change(|_| {})?;
        Ok(store)
    }

    /// Returns a copy of the current contents.
    pub fn file(&self) -> KeyFile {
        self.lock().clone()
    }

    /// Returns a shared keyring that tracks every change to the data keys.
    pub fn keyring(&self) -> Keyring {
        self.0.keyring.clone()
    }

    /// Whether the private key and its certificate must be replaced, because the key was once stored in plaintext or
    /// under another unlock key. [`Self::replace_node_key`] clears the flag.
    pub fn wants_new_certificate(&self) -> bool {
        self.lock().renew
    }

    /// Returns the id of the unlock key that seals the file on disk, or `None` if the file is not sealed.
    pub fn unlock_key_id(&self) -> Option<u64> {
        self.lock().lock.key.as_ref().map(UnlockKey::id)
    }

    /// Replaces the private key durably. The file keeps no copy of the old key.
    pub fn replace_node_key(&self, key: PrivateKey) -> io::Result<()> {
        self.change(|file| {
            file.node_key = key;
            file.renew = false;
        })
    }

    /// Turns autolock off in a former manager's key file, because a worker must start without an unlock key. With
    /// `forget`, also replaces all data keys, so that the old logs on disk cannot be decrypted.
    pub fn unseal(&self, forget: bool) -> io::Result<()> {
        if self.file().lock.key.is_none() {
            return Ok(());
        }
        self.change(|file| {
            // Reset the autolock setting's version too, so that the node adopts the swarm's setting if it is promoted
            // again.
            file.lock = Lock::default();
            if forget {
                file.data_keys = vec![DataKey::generate(&mut OsEntropy)];
            }
        })?;
        if forget {
            info!(
                "this node's keys are stored unencrypted again, and its logs from when it was a manager can no \
                 longer be opened"
            );
        }
        Ok(())
    }

    /// Changes the key file atomically and durably. After an error the copy in memory is unchanged, and the file has
    /// either the old or the new contents.
    pub fn change(&self, change: impl FnOnce(&mut KeyFile)) -> io::Result<()> {
        let mut file = self.lock();
        let mut changed = file.clone();
        change(&mut changed);
        let path = self.0.dir.join(KEY_FILE);
        let disk = self.0.disk.as_ref();
        disk.create_dir(&self.0.dir.join("pki"))?;
        let text = changed.encode(&mut OsEntropy);
        // On a full disk, use the space reserved for the Raft log: a manager must still be able to apply autolock and
        // to restart.
        let raft = self.0.dir.join("raft");
        wal::with_reserve(disk, &raft, || files::replace(disk, &path, text.as_bytes()))?;
        let newest = &changed.data_keys[0];
        if self.0.keyring.newest().id() != newest.id() {
            self.0.keyring.add(newest.clone());
        }
        self.0.keyring.retain(|id| changed.data_keys.iter().any(|key| key.id() == id));
        *file = changed;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, KeyFile> {
        self.0.file.lock().expect("no code panics while it holds this lock")
    }
}

/// Reads the key file of the data directory `dir`; `None` when there is none.
pub fn read(dir: &Path) -> Result<Option<Read>, StartError> {
    let path = dir.join(KEY_FILE);
    let what = || format!("cannot use {}", path.display());
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => zeroize::Zeroizing::new(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Err(damaged(what(), KeyFileError::Damaged("it is not text")));
        }
        Err(error) => {
            let hint = "run as the owner of the data directory";
            return Err(StartError::new(StartFailure::Internal, what(), error, hint));
        }
    };
    keyfile::read(&text).map(Some).map_err(|error| damaged(what(), error))
}

/// Opens the key file in `dir`, with `key` if it is locked. Returns `None` if there is no key file.
pub fn open(dir: &Path, key: Option<&UnlockKey>) -> Result<Option<KeyFile>, StartError> {
    match (read(dir)?, key) {
        (None, _) => Ok(None),
        (Some(Read::Open(file)), _) => Ok(Some(file)),
        (Some(Read::Locked(locked)), Some(key)) => unlock(dir, &locked, key).map(Some),
        (Some(Read::Locked(_)), None) => {
            let what = format!("cannot use {}", dir.join(KEY_FILE).display());
            let hint = "give the unlock key with --unlock-key-file FILE, or with --unlock-key-file - on standard \
                 input; `skep unlock-key show` prints it on any running manager";
            Err(StartError::refused(what, "the keys of this manager are locked", hint))
        }
    }
}

/// Opens a sealed key file.
pub fn unlock(dir: &Path, locked: &Locked, key: &UnlockKey) -> Result<KeyFile, StartError> {
    let what = format!("cannot unlock {}", dir.join(KEY_FILE).display());
    locked.unlock(key).map_err(|error| match error {
        KeyFileError::WrongKey => StartError::refused(what, error, WRONG_KEY_HINT),
        _ => damaged(what, error),
    })
}

/// What to do about a wrong unlock key.
pub const WRONG_KEY_HINT: &str = "`skep unlock-key show` prints the unlock key on a running manager; if the key was \
     rotated while this manager was down, use the previous key";

fn damaged(what: String, error: KeyFileError) -> StartError {
    let hint = "restore the file from a backup; without it this node's log cannot be read";
    match error {
        KeyFileError::Newer { .. } => StartError::refused(what, error, "install the newer skep again"),
        _ => StartError::new(StartFailure::Damaged, what, error, hint),
    }
}

/// [`KeyStore::unseal`], with the error converted to a [`StartError`].
pub fn unseal(keys: &KeyStore, dir: &DataDir, forget: bool) -> Result<(), StartError> {
    keys.unseal(forget).map_err(|error| {
        let what = format!("cannot write {}", dir.path().join(KEY_FILE).display());
        StartError::new(StartFailure::Internal, what, error, "")
    })
}

/// The autolock setting of the cluster object. `None` if its unlock key is malformed.
pub fn autolock_setting(cluster: &Cluster) -> Option<Lock> {
    let key = match cluster.unlock_key() {
        Some(key) => Some(UnlockKey::from_bytes(&key.0)?),
        None => None,
    };
    Some(Lock { key, version: cluster.meta.version })
}

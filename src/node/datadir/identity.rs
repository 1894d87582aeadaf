//! Writes the node's key and certificate in `pki/`, and replaces them so that a crash leaves a matching pair.

use std::io;

use super::keys::{self, KEY_FILE, KeyStore};
use super::{DataDir, IO_HINT};
use crate::common::{StartError, StartFailure};
use skep_base::pki::{KeyFile, NodeIdentity, UnlockKey};
use skep_consensus::wal;
use skep_worker::agent;

impl DataDir {
    /// Writes a new key file.
    pub fn create_keys(&self, file: KeyFile) -> Result<KeyStore, StartError> {
        KeyStore::create(self.disk.clone(), &self.path, file).map_err(|error| {
            let what = format!("cannot write {}", self.path.join(KEY_FILE).display());
            StartError::new(StartFailure::Internal, what, error, IO_HINT)
        })
    }

    /// Opens the key file, with `key` if it is locked. Returns `None` if there is no key file.
    pub fn open_keys(&self, key: Option<&UnlockKey>) -> Result<Option<KeyStore>, StartError> {
        Ok(keys::open(&self.path, key)?.map(|file| self.keys(file)))
    }

    /// Wraps `file`, which was read from this directory, in a key store.
    pub fn keys(&self, file: KeyFile) -> KeyStore {
        KeyStore::new(self.disk.clone(), &self.path, file)
    }

    /// Writes the node's chain and the swarm's root. Write the private key first: a chain is useless without it.
    pub fn write_certificate(&self, identity: &NodeIdentity, root_pem: &str) -> Result<(), StartError> {
        self.replace("pki/node.crt", identity.chain_pem().as_bytes())?;
        self.replace("pki/root.crt", root_pem.as_bytes())
    }

    /// Replaces the node's private key and chain. After a crash, both are old or both are new. The rest of the key file
    /// is kept.
    pub fn renew_identity(&self, identity: &NodeIdentity, keys: &KeyStore) -> Result<(), StartError> {
        let pki = self.path.join("pki");
        let what = || format!("cannot write {}", pki.join("node.crt").display());
        let internal = |error: io::Error| StartError::new(StartFailure::Internal, what(), error, IO_HINT);
        let write_key = || keys.replace_node_key(identity.key().clone());
        self.finish_renewal(keys).map_err(internal)?;
        let replace = || agent::files::replace(self.disk.as_ref(), &pki, identity.chain_pem(), write_key);
        wal::with_reserve(self.disk.as_ref(), &self.raft(), replace).map_err(internal)
    }

    /// Finishes or rolls back a failed renewal, depending on which chain matches the key in `keys`. Otherwise the next
    /// renewal could overwrite the only chain for that key.
    fn finish_renewal(&self, keys: &KeyStore) -> io::Result<()> {
        let belongs = |chain: &str| {
            keys.change(|_| {})?;
            Ok::<_, io::Error>(NodeIdentity::new(chain, keys.file().node_key).is_ok())
        };
        agent::files::recover(self.disk.as_ref(), &self.path.join("pki"), belongs).map(drop)
    }

    /// Finishes or rolls back a renewal of key and chain that a crash interrupted. `unlock` opens a locked key file.
    pub fn recover_identity(&self, unlock: Option<&UnlockKey>) -> Result<(), StartError> {
        let belongs = |chain: &str| -> Result<bool, RenewalError> {
            let file = keys::open(&self.path, unlock).map_err(RenewalError::Key)?;
            Ok(file.is_some_and(|file| NodeIdentity::new(chain, file.node_key).is_ok()))
        };
        match agent::files::recover(self.disk.as_ref(), &self.path.join("pki"), belongs) {
            Ok(true) => {
                info!("finished installing a new certificate, which the last stop had interrupted")
            }
            Ok(false) => {}
            Err(RenewalError::Key(error)) => return Err(error),
            Err(RenewalError::Io(error)) => {
                let what = format!("cannot look for a new certificate in {}", self.path.join("pki").display());
                return Err(StartError::new(StartFailure::Internal, what, error, IO_HINT));
            }
        }
        Ok(())
    }
}

/// Why an interrupted renewal could be neither finished nor rolled back.
enum RenewalError {
    Key(StartError),
    Io(io::Error),
}

impl From<io::Error> for RenewalError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::datadir::{NodeFile, Phase};
    use skep_base::pki::generate_key;
    use skep_base::pki::seal::DataKey;
    use skep_base::pki::testing::{self, CLUSTER, NODE, NOW_MS};
    use skep_base::sys::entropy::SeededEntropy;
    use skep_base::sys::files::RealDisk;
    use skep_base::sys::testing::{FAULTS, FaultyDisk};
    use skep_base::types::object::Profile;

    #[test]
    fn whichever_call_of_a_renewal_fails_the_next_attempt_may_be_cut_off_too() {
        let root_ca = testing::root(1);
        let identity = |seed| {
            let key = generate_key(&mut SeededEntropy::new(seed));
            testing::member(&root_ca, key, NODE, CLUSTER, NOW_MS)
        };
        let first = identity(1);
        let second = identity(2);
        let third = identity(3);
        // Returns the number of disk calls.
        let check = |fault| {
            let root = tempfile::tempdir().unwrap();
            let dir = DataDir::open(root.path()).unwrap();
            dir.write(&NodeFile::new(Phase::Member, Profile::Lan)).unwrap();
            let data_key = DataKey::generate(&mut SeededEntropy::new(4));
            drop(dir.create_keys(KeyFile::new(first.key().clone(), data_key)).unwrap());
            dir.write_certificate(&first, root_ca.certificate_pem()).unwrap();
            drop(dir);
            let disk = FaultyDisk::new(RealDisk, fault);
            // A failed open leaves the key and chain unchanged.
            let Ok(dir) = DataDir::open_on(Arc::new(disk.clone()), root.path()) else { return disk.calls() };
            let keys = dir.open_keys(None).unwrap().unwrap();
            let _ = dir.renew_identity(&second, &keys);
            // Interrupt the next renewal after it writes its chain and before it writes its key.
            if dir.finish_renewal(&keys).is_ok() {
                std::fs::write(root.path().join("pki/node.crt.next"), third.chain_pem()).unwrap();
            }
            drop(dir);
            let dir = DataDir::open(root.path()).unwrap();
            dir.recover_identity(None).unwrap();
            let key = dir.open_keys(None).unwrap().unwrap().file().node_key;
            let chain = dir.read_text("pki/node.crt").unwrap().unwrap();
            assert!(NodeIdentity::new(&chain, key).is_ok(), "{fault:?}: the key is of another chain");
            disk.calls()
        };
        for at in 1..=check(None) {
            for fault in FAULTS {
                check(Some((at, fault)));
            }
        }
    }
}

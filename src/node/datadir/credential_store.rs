//! Persists the certificates and keys that the agent obtains.

use std::io;
use std::sync::Arc;

use super::DataDir;
use super::keys::KeyStore;
use crate::common::StartError;
use skep_base::pki::NodeIdentity;
use skep_worker::agent::reserve;
use skep_worker::agent::run::IdentityStore;

/// The agent's write access to the data directory. Keeps the directory locked while the agent runs.
#[derive(Debug)]
pub struct CredentialStore {
    dir: Arc<DataDir>,
    keys: KeyStore,
    has_reserve: bool,
}

impl CredentialStore {
    /// Writes certificates to `dir`, and the private key to `keys`.
    pub fn new(dir: Arc<DataDir>, keys: KeyStore) -> Self {
        Self { dir, keys, has_reserve: false }
    }

    /// Reserves disk space for the next certificate. Only workers need this: on a full disk, a manager uses the space
    /// reserved for its Raft log.
    pub fn with_reserve(self) -> Self {
        reserve::fill(self.dir.disk().as_ref(), &self.dir.path().join("pki"));
        Self { has_reserve: true, ..self }
    }

    fn write(&self, write: impl Fn() -> Result<(), StartError>) -> io::Result<()> {
        let written = match self.has_reserve {
            true => reserve::use_if_needed(self.dir.disk().as_ref(), &self.dir.path().join("pki"), write),
            false => write(),
        };
        written.map_err(io::Error::other)
    }
}

impl IdentityStore for CredentialStore {
    fn renew(&self, identity: &NodeIdentity) -> io::Result<()> {
        self.write(|| self.dir.renew_identity(identity, &self.keys))
    }

    fn trust(&self, roots: &str) -> io::Result<()> {
        self.write(|| self.dir.replace("pki/root.crt", roots.as_bytes()))
    }
}

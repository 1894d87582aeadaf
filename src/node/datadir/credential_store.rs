//! Writes down what the agent has got.

use std::sync::Arc;

use super::DataDir;
use super::keys::KeyStore;
use crate::agent::run::Keep;
use crate::pki::NodeIdentity;

/// The directory, as far as the agent may write to it. It stays locked as long as the agent runs.
#[derive(Debug)]
pub struct CredentialStore {
    dir: Arc<DataDir>,
    keys: KeyStore,
}

impl CredentialStore {
    /// Writes certificates to `dir`, and the private key to `keys`.
    pub fn new(dir: Arc<DataDir>, keys: KeyStore) -> Self {
        Self { dir, keys }
    }
}

impl Keep for CredentialStore {
    fn renew(&self, identity: &NodeIdentity) -> Result<(), String> {
        self.dir.renew_identity(identity, &self.keys).map_err(|error| error.to_string())
    }

    fn trust(&self, roots: &str) -> Result<(), String> {
        self.dir.replace("pki/root.crt", roots.as_bytes()).map_err(|error| error.to_string())
    }
}

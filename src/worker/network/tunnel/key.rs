//! The node's key pair. `wg` makes it.

use std::fmt;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::linux::programs::run;
use skep_base::types::workload::tunnel::is_key;

#[derive(Serialize, Deserialize)]
pub struct Key {
    pub generation: u64,
    pub public: String,
    pub private: String,
    #[serde(skip)]
    is_unsaved: bool,
}

impl Key {
    /// `None` also for a file that a power cut has damaged. The node then makes a new key.
    pub fn load(path: &Path) -> Option<Self> {
        super::load::<Self>(path).filter(|key| is_key(&key.public) && is_key(&key.private))
    }

    /// Does nothing once it has succeeded. The shim's umask keeps the file from other users.
    pub fn save(&mut self, path: &Path) {
        self.is_unsaved = self.is_unsaved && !super::save(path, self);
    }

    pub fn generate(generation: u64) -> io::Result<Self> {
        let private = run("wg", &["genkey"], "")?.trim().to_owned();
        let key =
            Self { generation, public: run("wg", &["pubkey"], &private)?.trim().to_owned(), private, is_unsaved: true };
        info!("made a key for the tunnel, whose public half is {}", key.public);
        Ok(key)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("public", &self.public).finish_non_exhaustive()
    }
}

//! The files in which the network's parts keep their state for the next shim.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::Serialize;

#[derive(Clone, Debug)]
pub struct StateFiles {
    /// The shim's directory.
    pub root: PathBuf,
}

impl StateFiles {
    pub fn firewall(&self) -> PathBuf {
        self.root.join("firewall")
    }

    pub fn firewall_error(&self) -> PathBuf {
        self.root.join("firewall.error")
    }

    pub fn forwarding(&self) -> PathBuf {
        self.root.join("forwarding")
    }

    pub fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    pub fn networks_journal(&self) -> PathBuf {
        self.root.join("networks.journal")
    }

    pub fn node_list(&self) -> PathBuf {
        self.root.join("nodes")
    }

    pub fn tunnel(&self) -> PathBuf {
        self.root.join("tunnel")
    }

    pub fn tunnel_key(&self) -> PathBuf {
        self.root.join("tunnel-key")
    }

    pub fn tunnel_report(&self) -> PathBuf {
        self.root.join("tunnel-report")
    }

    pub fn networks_socket(&self) -> PathBuf {
        self.root.join("networks.socket")
    }
}

/// Replaces a file in one step.
pub fn save(path: &Path, value: &impl Serialize) -> io::Result<()> {
    replace(path, &serde_json::to_vec(value)?)
}

/// The same with bytes.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    fs::write(&temporary, bytes)?;
    fs::rename(&temporary, path)
}

/// For a file that the next shim must not find as it is, after [`save`] has failed. A value that is no longer than the file
/// needs no free space. A file system that copies on write may refuse it all the same, and the file is then deleted.
pub fn overwrite_or_delete(path: &Path, value: &impl Serialize) {
    let overwrite = || {
        let mut file = File::options().write(true).open(path)?;
        let mut bytes = serde_json::to_vec(value)?;
        bytes.resize(bytes.len().max(file.metadata()?.len() as usize), b' ');
        file.write_all(&bytes)
    };
    if let Err(error) = overwrite().or_else(|_| fs::remove_file(path)) {
        error!("cannot change or delete {}, which is out of date: {error}", path.display());
    }
}

//! The files in which the network's parts keep their state for the next shim.

use std::path::PathBuf;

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

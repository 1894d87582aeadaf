//! Which other nodes this node reaches, judged on the paths that its traffic takes.
//!
//! The overlays probe with ICMP through VXLAN (`networks::probes`), and the proxy with TCP to task ports (`proxy::probes`).
//! The peer's kernel answers both. A verdict therefore needs no manager, no daemon and no further port, and holds for a peer
//! of any version. [`Reachability`] decides from the answers, and [`Report`] tells the operator.
//!
//! Not here: replacing the tasks of a lost node (the managers).

use skep_base::types::workload::wording::reports::IN_TUNNEL;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

mod machine;

pub use machine::{Reachability, TICK, Verdict};

/// A peer that does not answer on one path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Silence {
    /// Its address, or the host name that it advertises.
    pub host: String,
    pub path: Path,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Path {
    /// With the name of the network.
    Overlay(String),
    EncryptedOverlay(String),
    TaskPorts,
    /// Its published ports inside the tunnel.
    Tunnel,
    /// The node's own address, which is where its processes are.
    Host,
}

/// Logs changes, and keeps a line for each [`Silence`] in a file for `skep doctor`.
#[derive(Debug)]
pub struct Report {
    file: PathBuf,
    silences: BTreeSet<Silence>,
}

impl std::fmt::Display for Path {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Overlay(name) => write!(f, "on the network {} (4789/udp)", name.escape_debug()),
            Self::EncryptedOverlay(name) => write!(f, "on the network {} {IN_TUNNEL}", name.escape_debug()),
            Self::Tunnel => write!(f, "to the proxy {IN_TUNNEL}"),
            Self::TaskPorts => f.write_str("on its task ports"),
            Self::Host => f.write_str("to ICMP"),
        }
    }
}

impl std::fmt::Display for Silence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} does not answer {}", self.host.escape_debug(), self.path)
    }
}

impl Report {
    pub fn new(file: PathBuf) -> Self {
        // An earlier shim's verdicts. Usually there is no file.
        let _ = fs::remove_file(&file);
        Self { file, silences: BTreeSet::new() }
    }

    pub fn update(&mut self, silences: BTreeSet<Silence>) {
        if silences == self.silences {
            return;
        }
        for silence in silences.difference(&self.silences) {
            warn!("{silence}; other tasks get the traffic of its tasks, where there are any");
        }
        for Silence { host, path } in self.silences.difference(&silences) {
            info!("node {} is no longer left out {path}: it answers, or has no task", host.escape_debug());
        }
        let lines: String = silences.iter().map(|silence| format!("{silence}\n")).collect();
        if let Err(error) = fs::write(&self.file, lines) {
            warn!("cannot record which nodes do not answer: {error}");
        }
        self.silences = silences;
    }

    /// The peers that do not answer on some path.
    pub fn count(&self) -> usize {
        self.silences.iter().map(|silence| &silence.host).collect::<BTreeSet<_>>().len()
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        // There may be no file.
        let _ = fs::remove_file(&self.file);
    }
}

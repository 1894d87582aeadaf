//! `managers.json`: the addresses of the managers, for a node that has no log to read them from.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::DataDir;
use skep_base::sys::time::wall_ms;
use skep_base::types::{Lineage, NodeId};
use skep_consensus::store::Store;
use skep_worker::agent::outside::LEFT_OUT;

const MANAGERS_FILE: &str = "managers.json";
/// The format of `managers.json`.
const FORMAT: u32 = 1;

/// `managers.json`.
#[derive(Debug, Serialize, Deserialize)]
struct ManagersFile {
    format: u32,
    /// The oldest format a reader must understand.
    min_reader: u32,
    /// When the file was written, in Unix milliseconds. A lower bound for the time on a machine whose clock is unset.
    time_ms: u64,
    managers: Vec<(NodeId, String)>,
    /// The lineage that the managers belong to.
    #[serde(default)]
    lineage: Option<Lineage>,
}

/// Saves the managers' addresses. A failure is only logged: the next manager sends the list again.
pub fn remember(dir: &DataDir, managers: &[(NodeId, String)], lineage: Option<Lineage>) {
    let time_ms = wall_ms();
    let managers = managers.to_vec();
    let file = ManagersFile { format: FORMAT, min_reader: FORMAT, time_ms, managers, lineage };
    let bytes = serde_json::to_vec_pretty(&file).expect("plain data");
    if let Err(error) = dir.replace(MANAGERS_FILE, &bytes) {
        warn!("{error}");
    }
}

fn read(dir: &Path) -> io::Result<ManagersFile> {
    let bytes = std::fs::read(dir.join(MANAGERS_FILE))?;
    serde_json::from_slice(&bytes).map_err(io::Error::other)
}

/// The saved managers. Empty if the file is damaged or too new; the node then relies on `--join` and `--peer`.
pub fn remembered(dir: &DataDir) -> Vec<(NodeId, String)> {
    known_managers(dir.path())
}

/// Returns the managers that the node of a data directory knows. That node may be running.
pub fn known_managers(dir: &Path) -> Vec<(NodeId, String)> {
    let mut managers = all_remembered(dir);
    // Skip the managers that a sole manager dropped from its list, as after `skep recover`. They may still run the old
    // lineage, and would let this node join that one.
    managers.retain(|(node, _)| *node != LEFT_OUT);
    managers
}

/// Like [`remembered`], but includes former managers that the swarm's only manager no longer lists. Their id is
/// [`LEFT_OUT`].
pub fn all_remembered(dir: &Path) -> Vec<(NodeId, String)> {
    match read(dir) {
        Ok(file) if file.min_reader <= FORMAT => file.managers,
        Ok(_) => Vec::new(),
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                warn!("{MANAGERS_FILE} cannot be read: {error}");
            }
            Vec::new()
        }
    }
}

/// The lineage of the saved managers, if recorded.
pub fn remembered_lineage(dir: &DataDir) -> Option<Lineage> {
    read(dir.path()).ok().filter(|file| file.min_reader <= FORMAT)?.lineage
}

/// When the file was written; 0 if it cannot be read.
pub fn remembered_ms(dir: &DataDir) -> u64 {
    read(dir.path()).map_or(0, |file| file.time_ms)
}

/// The managers in `store`, except `own`.
pub fn managers_of(store: &Store, own: NodeId) -> Vec<(NodeId, String)> {
    store.view(|state| {
        let others = state.members().values().filter(|member| member.node_id != own);
        others.map(|member| (member.node_id, member.addr.clone())).collect()
    })
}

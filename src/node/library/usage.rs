//! How full the maps are.

use super::{Error, Node};
use skep_manager::maps;

/// How full all maps together are. [`Node::map_usage`] has an example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapUsage {
    /// The stored size of all entries, which is about 128 bytes more for each than its map's name, its key and its value.
    pub used_bytes: u64,
    /// A write that would take `used_bytes` past this limit fails with [`Error::Full`].
    pub limit_bytes: u64,
}

impl Node {
    /// Says how full the maps are in this node's copy of the store. It needs no majority.
    ///
    /// # Errors
    /// As [`Map::get_local`](super::Map::get_local).
    ///
    /// ```
    /// # use skep_node as skep_embed;
    /// # let swarm = skep_embed::testing::Swarm::start(1, |builder| builder)?;
    /// # let node = &swarm[0];
    /// let usage = node.map_usage()?;
    /// if usage.used_bytes < usage.limit_bytes / 2 {
    ///     node.map("readings").put("12:00", "21.5")?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn map_usage(&self) -> Result<MapUsage, Error> {
        let state = self.core().local_state()?;
        Ok(MapUsage { used_bytes: maps::used_bytes(&state), limit_bytes: maps::limit_bytes(&state) })
    }
}

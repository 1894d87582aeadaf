//! The managers of the swarm, as one of them sees them.

use super::Error;
use super::core::Core;
use skep_base::types::lag::LagReport;
use skep_base::types::{Kind, Member};
use skep_manager::records;

/// A manager of the swarm, from [`Node::members`](super::Node::members), which has an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// The node's name. It is the node's id until the swarm has stored the name.
    pub name: String,
    /// Whether it leads, as far as the asking node knows.
    pub is_leader: bool,
    /// Whether the asking node has a live connection to it, or is that node.
    pub is_reachable: bool,
    /// Whether it does not keep up with the leader, as when its disk is full. It then does not help to make a majority.
    pub is_behind: bool,
}

pub(super) fn members(core: &Core) -> Result<Vec<Peer>, Error> {
    let manager = core.manager()?;
    let report = manager.raft.report();
    let is_self_behind = manager.raft.lags().own.is_some();
    let state = core.local_state()?;
    let leader = core.monitors.changes.leadership().leader;
    let peer = |member: &Member| {
        let name = state.get(Kind::Node, member.node_id.into()).and_then(|stored| stored.object.name());
        Peer {
            name: name.map_or_else(|| member.node_id.to_string(), str::to_owned),
            is_leader: leader == Some(member.node_id),
            is_reachable: member.raft_id == report.raft_id || report.reachable.contains(&member.node_id),
            // A member that is behind may not have got the leader's record of that.
            is_behind: (member.raft_id == report.raft_id && is_self_behind)
                || records::exists::<LagReport>(&state, &member.node_id.to_string()),
        }
    };
    let mut peers: Vec<Peer> = report.members.iter().map(peer).collect();
    peers.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(peers)
}

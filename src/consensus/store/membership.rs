//! The Raft group's membership. It is replicated state, and each change to it is accepted or refused when its entry is
//! applied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::revoked::Revocations;
use skep_base::sys::faults::{Fault, planted};
use skep_base::types::log::Configuration;
use skep_base::types::{Index, Member, MemberChange, MemberRole, NodeId, RaftId};

/// The members, the id counter, the voters' known log positions, and the revoked nodes. Nothing here grows with the
/// total number of former members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub members: BTreeMap<RaftId, Member>,
    /// The next id to assign. All lower ids have been used.
    pub next_raft_id: RaftId,
    /// Each member's floor: the highest log index that a `Mark` entry has recorded as on that member's disk.
    pub floors: BTreeMap<RaftId, Index>,
    /// Nodes that must not be accepted as managers, even with a valid certificate.
    pub revoked: Revocations,
}

impl Membership {
    pub fn bootstrap(node_id: NodeId, addr: String) -> Self {
        let first = RaftId(1);
        let member = Member { raft_id: first, node_id, addr, role: MemberRole::Voter };
        Self { members: BTreeMap::from([(first, member)]), next_raft_id: first.next(), ..Self::default() }
    }

    /// The single-member group that starts a new lineage. All former Raft ids count as removed, including this node's.
    /// The members' recorded log indexes (`floors`) are cleared, because the logs that they describe are gone.
    pub fn for_new_lineage(&self, node_id: NodeId, addr: String) -> Self {
        let raft_id = self.next_raft_id;
        let member = Member { raft_id, node_id, addr, role: MemberRole::Voter };
        let members = BTreeMap::from([(raft_id, member)]);
        let mut revoked = self.revoked.clone();
        // This node may have been removed before the other managers were lost.
        revoked.unrevoke(node_id);
        Self { members, next_raft_id: raft_id.next(), floors: BTreeMap::new(), revoked }
    }

    pub fn of_node(&self, node_id: NodeId) -> Option<&Member> {
        self.members.values().find(|member| member.node_id == node_id)
    }

    /// Whether the id belonged to a member that has been removed.
    pub fn is_removed(&self, raft_id: RaftId) -> bool {
        raft_id.0 > 0 && raft_id < self.next_raft_id && !self.members.contains_key(&raft_id)
    }

    pub fn configuration(&self) -> Configuration {
        let of = |role| self.members.values().filter(move |member| member.role == role).map(|member| member.raft_id);
        Configuration { voters: of(MemberRole::Voter).collect(), learners: of(MemberRole::Learner).collect() }
    }

    /// Whether the change may be made.
    pub fn allows(&self, change: &MemberChange) -> bool {
        match change {
            MemberChange::AddLearner { raft_id, node_id, .. } => {
                *raft_id == self.next_raft_id && self.of_node(*node_id).is_none() && !self.revoked.contains(*node_id)
            }
            MemberChange::Promote { raft_id } => self.role(*raft_id) == Some(MemberRole::Learner),
            MemberChange::Remove { raft_id } | MemberChange::Leave { raft_id } => match self.role(*raft_id) {
                Some(MemberRole::Voter) => self.configuration().voters.len() > 1,
                Some(MemberRole::Learner) => true,
                None => false,
            },
        }
    }

    fn role(&self, raft_id: RaftId) -> Option<MemberRole> {
        self.members.get(&raft_id).map(|member| member.role)
    }

    /// Makes a change that [`Self::allows`] allowed.
    pub fn apply(&mut self, change: &MemberChange) {
        match change {
            MemberChange::AddLearner { raft_id, node_id, addr } => {
                let role = MemberRole::Learner;
                let member = Member { raft_id: *raft_id, node_id: *node_id, addr: addr.clone(), role };
                self.members.insert(*raft_id, member);
                self.next_raft_id = raft_id.next();
            }
            MemberChange::Promote { raft_id } => {
                if let Some(member) = self.members.get_mut(raft_id) {
                    member.role = MemberRole::Voter;
                }
            }
            MemberChange::Remove { raft_id } | MemberChange::Leave { raft_id } => {
                self.members.remove(raft_id);
                self.floors.remove(raft_id);
                if planted(Fault::RaftIdReused) {
                    self.next_raft_id = self.members.keys().next_back().map_or(RaftId(1), |last| last.next());
                }
            }
        }
    }

    pub fn set_address(&mut self, raft_id: RaftId, node_id: NodeId, addr: &str) -> bool {
        match self.members.get_mut(&raft_id) {
            Some(member) if member.node_id == node_id => {
                addr.clone_into(&mut member.addr);
                true
            }
            _ => false,
        }
    }

    /// Records the highest log index that each member has had on disk (its floor). Lower values are ignored, because a
    /// new leader reports zero for a member that it has not heard from.
    pub fn raise_floors(&mut self, floors: &[(RaftId, Index)]) {
        for (raft_id, index) in floors {
            if self.members.contains_key(raft_id) {
                let floor = self.floors.entry(*raft_id).or_default();
                *floor = (*floor).max(*index);
            }
        }
    }
}

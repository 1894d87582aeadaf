//! What nodes and managers ask of each other: a certificate, a place in the Raft group, a session.

use serde::{Deserialize, Serialize};

use crate::types::object::{Availability, NodeDescription, Profile, Sensitive};
use crate::types::{ChangeId, Lineage, Member, NodeId, RaftId, Revision, Role};

/// Asks where a member listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolveAddress {
    /// The member.
    pub raft_id: RaftId,
}

/// Asks to become a member. The caller's certificate says who.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Where the joiner listens; an unspecified IP is replaced by the one observed.
    pub advertise: String,
    /// The newest format of replicated bytes it understands.
    pub feature_level: u32,
}

/// The joiner's place in the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinAnswer {
    /// Its Raft id.
    pub raft_id: RaftId,
    /// The address it was given, with the IP observed if it named none.
    pub advertise: String,
    /// The swarm's history.
    pub lineage: Lineage,
    /// The swarm's timing.
    pub profile: Profile,
    /// Everybody, itself included.
    pub members: Vec<Member>,
}

/// Asks to be taken out of the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveRequest {
    /// Who.
    pub node_id: NodeId,
    /// Even if quorum would be at risk.
    pub force: bool,
}

/// Says where the caller listens now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAddressRequest {
    /// `host:port`.
    pub addr: String,
}

/// Asks the CA for a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssueRequest {
    /// Fixed before the first attempt, so that a repeated request gives the same node.
    pub change: ChangeId,
    /// A revision known before the first attempt.
    pub after: Revision,
    /// The signing request, PEM.
    pub csr: String,
    /// The join token.
    pub token: Sensitive,
    /// The role that the node means to take: a token for another one is refused before a node is made.
    pub role: Option<Role>,
    /// What the node says of itself.
    pub description: NodeDescription,
    /// Whether it takes tasks.
    pub availability: Availability,
}

/// What a node says of itself once it is up, and again when any of it changes. The caller's certificate says who.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRequest {
    /// Fixed before the first attempt.
    pub change: ChangeId,
    /// A revision known before the first attempt.
    pub after: Revision,
    /// Its machine.
    pub description: NodeDescription,
    /// The root that its certificate leads to, as [`SessionRequest::issuer`].
    pub issuer: String,
    /// Where others reach it, `host:port`; empty for a node that listens nowhere: then it is where it was seen.
    pub addr: String,
}

/// Begins a session: a stream of what the swarm wants of the calling node, the first item at once, the others when
/// something in it changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRequest {
    /// The caller's machine.
    pub description: NodeDescription,
    /// The digest of the public key of the root that the caller's certificate leads to, base36; empty if that is not
    /// known.
    pub issuer: String,
}

/// What the swarm wants of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionItem {
    /// The role it has now: its certificate should name it.
    pub role: Role,
    /// The role it is to have.
    pub desired_role: Role,
    /// It has a place in the Raft group.
    pub member: bool,
    /// It should ask for a new certificate now.
    pub renew: bool,
    /// The roots to trust, PEM.
    pub roots: String,
    /// The managers and where they listen.
    pub managers: Vec<(NodeId, String)>,
}

//! Writes, and what acts on the manager that is asked.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::object::{Availability, JoinTokens, Kind, Sensitive};
use crate::types::workload::wording::refusals::RefusalCause;
use crate::types::{ChangeId, Revision, Role, Status};

/// The message for a write that is too old for the managers to remember its outcome. This attempt had no effect. If the
/// first attempt under a new id gets this message, the client's revision came from a manager that lags.
pub const FORGOTTEN: &str =
    "the outcome of this change is no longer known: too many changes came after it; it was not applied now";

impl Status {
    /// Whether a manager refused a write with [`FORGOTTEN`]. The wire has no field for this cause, and released
    /// versions compare the message, so its words never change.
    #[doc(hidden)]
    pub fn is_forgotten_write(&self) -> bool {
        RefusalCause::of(self) == Some(RefusalCause::ForgottenWrite)
    }
}

/// A write, to be retried with the same `change` and `after` until it has a definite answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteRequest {
    /// Fixed before the first attempt.
    pub change: ChangeId,
    /// A revision known before the first attempt (the connection's hello tells one).
    pub after: Revision,
    /// What to write.
    pub write: Write,
}

/// What a [`WriteRequest`] writes. An object argument is a name, an id or an unambiguous id prefix.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Write {
    /// Makes a config.
    CreateConfig {
        /// Its name.
        name: String,
        /// Its labels.
        labels: BTreeMap<String, String>,
        /// Its data.
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// Makes a secret.
    CreateSecret {
        /// Its name.
        name: String,
        /// Its labels.
        labels: BTreeMap<String, String>,
        /// The secret.
        data: Sensitive,
    },
    /// Changes the labels of a config or secret.
    UpdateLabels {
        /// Config or secret.
        kind: Kind,
        /// Which.
        object: String,
        /// Set these.
        set: BTreeMap<String, String>,
        /// Remove these.
        remove: Vec<String>,
        /// Only if the object still has this version.
        if_version: Option<Revision>,
    },
    /// Registers a kind of resource.
    CreateExtension {
        /// Its name.
        name: String,
        /// For people.
        description: String,
        /// Its labels.
        labels: BTreeMap<String, String>,
    },
    /// Makes an object of a registered kind.
    CreateResource {
        /// Its name.
        name: String,
        /// The extension's name.
        kind: String,
        /// Its labels.
        labels: BTreeMap<String, String>,
        /// Its custom indices.
        indices: BTreeMap<String, String>,
        /// Its bytes.
        #[serde(with = "serde_bytes")]
        payload: Vec<u8>,
    },
    /// Replaces the payload (and, if given, labels and indices) of a resource.
    UpdateResource {
        /// Which.
        object: String,
        /// Its new bytes; `None` keeps them.
        payload: Option<Sensitive>,
        /// Its new labels; `None` keeps them.
        labels: Option<BTreeMap<String, String>>,
        /// Its new indices; `None` keeps them.
        indices: Option<BTreeMap<String, String>>,
        /// Only if the object still has this version.
        if_version: Option<Revision>,
    },
    /// Removes an object.
    Remove {
        /// Config, secret, extension or resource.
        kind: Kind,
        /// Which.
        object: String,
        /// Only if the object still has this version.
        if_version: Option<Revision>,
    },
    /// Changes the swarm's settings; `None` keeps a setting.
    UpdateCluster {
        /// Log bytes between snapshots.
        snapshot_bytes: Option<u64>,
        /// Log bytes kept for followers that lag.
        keep_bytes: Option<u64>,
        /// Validity of node certificates, milliseconds.
        node_certificate_expiry_ms: Option<u64>,
        /// For so long after its end a certificate still gets its node a new one, milliseconds.
        expired_grace_ms: Option<u64>,
        /// Nodes that join wait until a person approves them.
        approve_joins: Option<bool>,
        /// Only if the cluster object still has this version.
        if_version: Option<Revision>,
        /// Whether managers seal their keys under an unlock key.
        autolock: Option<Autolock>,
    },
    /// Replaces the swarm's join token for a role. Nodes that have joined keep their certificates.
    RotateToken {
        /// The role that it admits to.
        role: Role,
        /// The new token, made by the caller for the swarm's root, so that a repeated request makes no other.
        token: Sensitive,
    },
    /// Makes a join token with conditions.
    CreateToken {
        /// The role that it admits to.
        role: Role,
        /// Labels of the nodes that it admits.
        labels: BTreeMap<String, String>,
        /// It ends so long after it was made, milliseconds.
        ttl_ms: Option<u64>,
        /// It admits so many nodes.
        uses: Option<u32>,
        /// Its text, made by the caller for the swarm's root. The swarm keeps a digest of it.
        token: Sensitive,
    },
    /// Removes a join token with conditions.
    RemoveToken {
        /// Its id.
        token: String,
    },
    /// Lets a node in that waits for it, or back in, once, when its certificate expired longer ago than the grace.
    ApproveNode {
        /// Name, id or prefix.
        node: String,
    },
    /// Asks something else of a node; `None` leaves it.
    UpdateNode {
        /// Which.
        node: String,
        /// The role it should have.
        role: Option<Role>,
        /// Whether it takes tasks.
        availability: Option<Availability>,
        /// Set these labels.
        set: BTreeMap<String, String>,
        /// Remove these.
        remove: Vec<String>,
        /// Only if the object still has this version.
        if_version: Option<Revision>,
    },
    /// Removes a node: one that is down and no manager, or with `force` any. A manager is demoted first, by the leader,
    /// and is gone when that is done.
    RemoveNode {
        /// Which.
        node: String,
        /// Also one that is up, or a manager.
        force: bool,
    },
    /// Replaces the root certificate: begins a rotation, gives the one under way another target, or ends it when the
    /// certificate is the present one.
    RotateRoot {
        /// The root to rotate to.
        root: NewRoot,
        /// Nodes that the rotation does not wait for. They have to join again when it has ended.
        skip: Vec<String>,
        /// A rotation that is under way goes on to its own target, and only `skip` counts; refused when there is none.
        resume: bool,
    },
    /// Replaces the unlock key; refused while managers do not lock.
    RotateUnlockKey {
        /// The new key, 32 bytes.
        key: Sensitive,
    },
}

/// Whether managers seal their keys under an unlock key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Autolock {
    /// They do not.
    Off,
    /// They do.
    On {
        /// The key, 32 bytes, if the swarm has none yet: that one stays.
        key: Sensitive,
    },
}

/// A root certificate to rotate to, with all that takes randomness: it comes from whoever asks, so that a repeated
/// request asks for the same. `client::own_root` makes one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRoot {
    /// The certificate, PEM, without any text around it.
    pub certificate: String,
    /// Its key, PKCS#8 PEM.
    pub key: Sensitive,
    /// The swarm's join tokens once the rotation has ended, made for this certificate.
    pub join_tokens: JoinTokens,
}

/// Acts on the manager that is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admin {
    /// Hands leadership to a voter, or to the best one. Forwarded to the leader.
    Transfer {
        /// Name, node id or prefix.
        to: Option<String>,
    },
    /// Writes a snapshot on this manager now and compacts its log.
    Snapshot,
    /// Takes this manager out of the Raft group and stops it.
    Leave {
        /// Even if quorum would be lost or no leader can be asked.
        force: bool,
    },
    /// Seals what this manager writes from now on with a new data key, and lets go of the one before.
    RotateDataKey,
}

/// Gives a locked manager its unlock key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlockRequest {
    /// The key, 32 bytes.
    pub key: Sensitive,
}

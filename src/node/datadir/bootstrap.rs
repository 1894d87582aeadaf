//! Creates a new swarm: the root certificate, the first manager's certificate, and the cluster and node objects.

use std::sync::Arc;

use super::keys::Keys;
use super::open::ring_bytes;
use super::{DataDir, NodeFile, Phase};
use crate::common::{StartError, StartFailure};
use skep_base::pki::KeyFile;
use skep_base::pki::seal::DataKey;
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::files::RealDisk;
use skep_base::sys::time::wall_ms;
use skep_base::types::founding::Founding;
use skep_base::types::object::{CaSettings, Cluster, NodeDescription, NodeState, Profile};
use skep_base::types::workload::failover::FailoverSettings;
use skep_base::types::workload::network::PoolStart;
use skep_base::types::workload::tunnel::{Encryption, TunnelSettings};
use skep_base::types::{
    Change, ChangeId, ClusterId, Lineage, NodeId, Object, Operation, Outcome, RaftId, Revision, Term, Timestamp,
};
use skep_consensus::raft::recover::{self, Recovery, Snapshots};
use skep_consensus::store::State;
use skep_consensus::wal::{self, Wal};
use skep_manager::{ca, records};

/// 2026-01-01, before this program was written. A clock that shows an earlier time was never set.
const OLDEST_MS: u64 = 1_767_225_600_000;

/// The Raft id of the first manager.
const FIRST: RaftId = RaftId(1);

/// The time at which to sign the first certificate of a new, recovered or restored swarm. Fails if the clock is unset,
/// because no other manager can supply the time.
pub fn time(what: impl std::fmt::Display) -> Result<u64, StartError> {
    let now_ms = wall_ms();
    if now_ms >= OLDEST_MS {
        return Ok(now_ms);
    }
    // Only the day is named, because a founder that waits for its clock logs each change of this text.
    let why = format!("this machine's clock says {:.10}, which cannot be right", Timestamp(now_ms).to_string());
    let hint = "set the clock first (`date -s`, or NTP); otherwise all certificates expire as soon as it is set";
    Err(StartError::new(StartFailure::Unavailable, what, why, hint))
}

/// Creates a swarm in an empty directory. Sets `file` to phase `member`; the caller must write it.
///
/// `founders` is the number of boxes that form the swarm, this one included, or zero without `--founders`.
pub fn create_swarm(
    dir: &DataDir,
    file: &mut NodeFile,
    description: NodeDescription,
    advertise: &str,
    segment_bytes: u64,
    founders: usize,
) -> Result<(Keys, Wal, Recovery), StartError> {
    let what = "cannot make a new swarm";
    let internal = |error: &dyn std::fmt::Display| StartError::new(StartFailure::Internal, what, error, "");
    let now_ms = time(what)?;
    dir.wipe_unfinished()?;
    let mut entropy = OsEntropy;
    let cluster_id = ClusterId(entropy.next_u128());
    let node_id = NodeId(entropy.next_u128());
    let lineage = Lineage(entropy.next_u128());
    let founding = ca::found(cluster_id, node_id, description, CaSettings::VALIDITY, now_ms, &mut entropy)
        .map_err(|error| internal(&error))?;
    let contents = KeyFile::new(founding.identity.key().clone(), DataKey::generate(&mut entropy));
    let store = dir.create_keys(contents)?;
    let keys = Keys { identity: founding.identity, root_pem: founding.root_ca.certificate.clone(), store };
    dir.write_certificate(&keys.identity, &keys.root_pem)?;

    let mut state = State::bootstrap(lineage, node_id, advertise);
    let mut node = founding.node;
    node.status.state = NodeState::Ready;
    node.status.addr = advertise.to_owned();
    let mut cluster = Cluster::new(cluster_id, founding.root_ca, file.profile);
    TunnelSettings { encryption: Encryption::On, ..TunnelSettings::default() }.write_to(&mut cluster);
    if founders > 0 || file.profile == Profile::Sdcard {
        // Such boxes may lie in a warehouse for years, and nobody is there to approve them afterwards.
        cluster.spec.ca.expired_grace_ms = CaSettings::UNLIMITED_GRACE.as_millis() as u64;
    }
    let mut operations =
        vec![Operation::Create(Object::Cluster(Box::new(cluster))), Operation::Create(Object::Node(Box::new(node)))];
    operations.extend(records::put_admitted(&state, &FailoverSettings { early_successors: true }));
    operations.extend(records::put_admitted(&state, &PoolStart::OF_NEW_SWARM));
    if founders > 1 {
        operations.extend(records::put_admitted(&state, &Founding { founders }));
    }
    let id = ChangeId(entropy.next_u128());
    let change = Change { id, after: Revision(0), time: Timestamp(now_ms), term: None, operations };
    let (outcome, _) = state.apply_change(change, Term(1));
    assert!(matches!(outcome, Outcome::Committed(_)), "nothing stands against the first objects: {outcome:?}");

    let options = wal::Options { segment_bytes, lineage };
    let disk = Arc::new(RealDisk);
    let (mut wal, _) =
        Wal::open(disk.clone(), &dir.raft(), keys.store.keyring(), options).map_err(|error| internal(&error))?;
    let snapshots = Snapshots { disk, dir: dir.raft(), keys: keys.store.keyring(), lineage };
    let recovered = recover::bootstrap(&mut wal, &snapshots, state, &mut entropy).map_err(|error| internal(&error))?;
    let recovery = recover::recover(&wal.reader(), &recovered, &snapshots, ring_bytes(file.profile))
        .map_err(|error| internal(&error))?;
    file.phase = Phase::Member;
    file.node_id = Some(node_id);
    file.cluster_id = Some(cluster_id);
    file.raft_id = Some(FIRST);
    file.lineage = Some(lineage);
    Ok((keys, wal, recovery))
}

//! `skep recover`: turns the directory of a manager that lost its majority into a single-manager swarm.
//!
//! Recovery runs offline and holds the directory's lock. It applies the whole log, including entries not known to be
//! committed, because the lost members may have acknowledged them. Keeping an unacknowledged entry is safe; dropping an
//! acknowledged one is not.
//!
//! If no part of the log is usable, recovery can start from the newest intact snapshot ([`Basis::Snapshot`]). That
//! loses the entries after the snapshot, so it is done only on request.
//!
//! The old log is only read, and is kept beside the new one. The directory is unchanged until the commit point of
//! `rebuild::replace_log`.
//!
//! The recovered swarm has a new lineage, so messages from the old managers are never processed. An old manager that
//! contacts the recovered one logs an error. It stops only after minutes without a leader, so that a recovery on the
//! minority side of a partition cannot stop a healthy swarm. Join tokens, the root certificate and the swarm's id are
//! kept.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, StatxAttributes, StatxFlags};

use super::rebuild::{self, NEXT_LOG, ReplaceError, Successor};
use crate::common::description::describe;
use crate::common::{StartError, StartFailure};
use crate::datadir::keys::{Keys, autolock_setting};
use crate::datadir::open;
use crate::datadir::{DataDir, Issued, NodeFile, Phase};
use skep_base::pki::{self, UnlockKey};
use skep_base::sys::entropy::{Entropy, OsEntropy};
use skep_base::sys::files::{Disk, RealDisk};
use skep_base::sys::time::wall_ms;
use skep_base::types::object::{Node, Sensitive};
use skep_base::types::{
    ClusterId, Index, Kind, Lineage, Member, NodeId, Object, Position, RaftId, Revision, Role, Term, Timestamp,
};
use skep_consensus::raft::recover::{RecoverError, Snapshots};
use skep_consensus::store::State;
use skep_consensus::wal::{self, WalError};
use skep_manager::ca;

/// The data that a recovery starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// The snapshot and the whole log.
    Log,
    /// Only the newest intact snapshot.
    Snapshot,
}

/// A prepared recovery. The directory has been locked and read, but not changed.
#[derive(Debug)]
pub struct Recovery {
    dir: DataDir,
    file: NodeFile,
    keys: Keys,
    state: State,
    voted: Term,
    known: Revision,
    found: Found,
}

/// A summary of the data found in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The manager's node id.
    pub node_id: NodeId,
    /// The swarm's id.
    pub cluster_id: ClusterId,
    /// The lineage of the existing log.
    pub lineage: Lineage,
    /// The last entry of the log.
    pub last: Position,
    /// The number of entries that this manager did not know to be committed. They are recovered too.
    pub uncommitted: u64,
    /// The log ends in a torn write, which was never acknowledged and is discarded.
    pub unfinished: bool,
    /// Only a snapshot is recovered, and `last` is its position.
    pub from_snapshot: bool,
    /// Set if entries after the snapshot are discarded. The log reached at least this index.
    pub left_out: Option<Index>,
    /// The revision of the state with all of the log applied.
    pub revision: Revision,
    /// The members and their host names, including this manager if it was still a member.
    pub members: Vec<(Member, String)>,
    /// The number of objects of each kind, omitting kinds with none.
    pub objects: Vec<(Kind, u64)>,
    /// Where this manager listened.
    pub addr: String,
}

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The new lineage.
    pub lineage: Lineage,
    /// The previous lineage.
    pub parent: Lineage,
    /// The manager's new Raft id.
    pub raft_id: RaftId,
    /// The manager's advertised address.
    pub addr: String,
    /// The first revision of the new lineage.
    pub revision: Revision,
    /// Where the old log is now.
    pub aside: PathBuf,
    /// The recovered state has a newer autolock setting than the manager's key file. The state's setting will apply.
    pub relocked: bool,
    /// The recovered state predates the swarm's current root certificate. Nodes cannot reconnect with certificates
    /// issued by that root.
    pub rerooted: bool,
}

impl Recovery {
    /// Locks and reads the directory, after finishing any committed recovery that was interrupted. `unlock` opens a
    /// locked key file. The certificate may have expired.
    pub fn open(path: &Path, basis: Basis, unlock: Option<&UnlockKey>) -> Result<Self, StartError> {
        Self::open_on(Arc::new(RealDisk), path, basis, unlock)
    }

    fn open_on(disk: Arc<dyn Disk>, path: &Path, basis: Basis, unlock: Option<&UnlockKey>) -> Result<Self, StartError> {
        let what = || format!("cannot recover {}", path.display());
        let nothing =
            |why: &str| StartError::refused(what(), why, "give the data directory of a manager with --data-dir");
        // Check first, because `DataDir::rescue` would create a missing directory.
        if !path.is_dir() {
            return Err(nothing("there is no such directory"));
        }
        let (dir, file) = DataDir::rescue(disk.clone(), path)?;
        let Some(mut file) = file else { return Err(nothing("it holds no manager's data")) };
        if file.phase != Phase::Member {
            if let Some(aside) = dir.retired() {
                let why = format!("its manager was demoted to a worker; its log is in {aside} and cannot be recovered");
                let hint = format!(
                    "give the data directory of a manager with --data-dir, or restore a backup with `skep backup \
                     restore FILE`; keep this directory until one of these has worked: `skep wal inspect {}` shows \
                     where its log ends",
                    path.join(aside).display()
                );
                return Err(StartError::refused(what(), why, hint));
            }
            let hint = match file.phase {
                Phase::Restoring => "finish the interrupted restore: `skep backup restore FILE`",
                Phase::Worker => return Err(nothing("its node is a worker")),
                _ => "start it with `skep run`, or remove the directory",
            };
            return Err(StartError::refused(what(), "its manager never became a member of a swarm", hint));
        }
        let attempted = |error| StartError { what: what(), ..error };
        let keys = open::member_keys(&dir, &file, unlock).map_err(attempted)?;
        let lineage = open::lineage(&dir, &file).map_err(attempted)?;
        let snapshots = Snapshots { disk, dir: dir.raft(), keys: keys.store.keyring(), lineage };
        let read = match basis {
            Basis::Log => read_log(&dir, &snapshots, dir.segment_bytes(file.profile))?,
            Basis::Snapshot => read_snapshot(&dir, &snapshots)?,
        };
        let Read { state, known, voted, last, uncommitted, unfinished, left_out } = read;
        let certificate = *keys.identity.identity();
        let Some(cluster) = state.cluster() else {
            let hint = "stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole directory aside \
                 (keep it: it holds the node's volumes) and join again with --join and a token";
            let why = "the swarm's data has not reached this manager yet: there is nothing to recover";
            return Err(StartError::refused(what(), why, hint));
        };
        file.profile = cluster.spec.raft.profile;
        let named = |member: &Member| (member.clone(), name(&state, member.node_id));
        let own = state.member_of(certificate.node_id);
        let found = Found {
            node_id: certificate.node_id,
            cluster_id: certificate.cluster_id,
            lineage,
            last,
            uncommitted,
            unfinished,
            from_snapshot: basis == Basis::Snapshot,
            left_out,
            revision: state.revision(),
            members: state.members().values().map(named).collect(),
            objects: objects(&state),
            // This manager may have been removed from the member list before the others were lost.
            addr: own.map(|member| member.addr.clone()).or_else(|| file.advertise.clone()).unwrap_or_default(),
        };
        Ok(Self { dir, file, keys, state, voted, known, found })
    }

    /// A summary of the data found in the directory.
    pub const fn found(&self) -> &Found {
        &self.found
    }

    #[cfg(test)]
    pub(super) fn into_state(self) -> State {
        self.state
    }

    /// Creates the new swarm. `advertise` is the manager's new address; `None` keeps the old one.
    pub fn carry_out(self, advertise: Option<String>) -> Result<Recovered, StartError> {
        let segment_bytes = self.dir.segment_bytes(self.file.profile);
        self.carry_out_with(segment_bytes, advertise)
    }

    fn carry_out_with(self, segment_bytes: u64, advertise: Option<String>) -> Result<Recovered, StartError> {
        let what = format!("cannot recover {}", self.dir.path().display());
        let failed = |why: &dyn std::fmt::Display| {
            let hint = "nothing was lost: make room or repair the disk, and run the same command again";
            StartError::new(StartFailure::Internal, &what, why, hint)
        };
        let Self { dir, file, keys, state, voted, known, found } = self;
        let log = dir.raft();
        if is_mount_point(&log) {
            let why = format!("{} is a mount point, so the new log cannot replace it", log.display());
            let hint = "copy its contents to a directory beside it, unmount it, remove it from /etc/fstab (a later \
                 mount would hide the new log), and give the copy the original name";
            return Err(StartError::refused(what, why, hint));
        }
        let mut entropy = OsEntropy;
        let Renewed { node, certificate, rerooted } =
            renew(&keys, &state, &mut entropy).map_err(|error| StartError { what: what.clone(), ..error })?;
        // A snapshot may predate the last autolock change, and hold an unlock key that has been discarded. The key that
        // opens this manager then becomes the swarm's unlock key.
        let held = keys.store.file().lock;
        let setting = state.cluster().and_then(autolock_setting).filter(|setting| setting.key != held.key);
        let relocked = setting.as_ref().is_some_and(|setting| setting.version > held.version);
        let lock = (setting.is_some() && !relocked).then(|| held.key.map(|key| Sensitive(key.expose().to_vec())));
        let lineage = Lineage(entropy.next_u128());
        let now_ms = wall_ms();
        let addr = advertise.unwrap_or(found.addr);
        let successor = Successor { node_id: found.node_id, addr: addr.clone(), node, lock, voted, known };
        let (state, raft_id) = rebuild::succeed(state, lineage, successor, now_ms, &mut entropy);
        let revision = state.revision();
        let disk = dir.disk();
        let random: &dyn Fn() -> Box<dyn Entropy> = &|| Box::new(OsEntropy);
        let next = dir.path().join(NEXT_LOG);
        let give_up = |why: &dyn std::fmt::Display| {
            // The next attempt removes any leftovers.
            let _ = skep_base::sys::tree::remove(&next);
            failed(why)
        };
        rebuild::write_next(&disk, dir.path(), &keys.store.keyring(), &state, segment_bytes, random)
            .map_err(|error| give_up(&error))?;
        // Reset the other fields: flags such as `repaired` and `fenced` apply only to the old log.
        let file = NodeFile {
            node_id: Some(found.node_id),
            cluster_id: Some(found.cluster_id),
            raft_id: Some(raft_id),
            lineage: Some(lineage),
            parent_lineage: Some(found.lineage),
            advertise: Some(addr.clone()),
            boot: file.boot,
            replaced_certificate: certificate,
            ..NodeFile::new(Phase::Member, file.profile)
        };
        let aside = aside(now_ms);
        rebuild::replace_log(disk.as_ref(), dir.path(), &file, &aside).map_err(|error| match error {
            ReplaceError::Undecided(error) => give_up(&error),
            ReplaceError::Decided(error) => {
                let what = format!("cannot finish the recovery of {}", dir.path().display());
                let hint = "nothing is lost, and the recovery is committed: make room or repair the disk, and start \
                     the manager with `skep run`, which finishes the recovery; do not recover it a second time";
                StartError::new(StartFailure::Internal, what, error, hint)
            }
        })?;
        let aside = dir.path().join(aside);
        Ok(Recovered { lineage, parent: found.lineage, raft_id, addr, revision, aside, relocked, rerooted })
    }
}

/// Whether `path` is a mount point, which cannot be renamed. Always false before Linux 5.8.
fn is_mount_point(path: &Path) -> bool {
    let found = rustix::fs::statx(rustix::fs::CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// The data read from the log or from a snapshot.
struct Read {
    state: State,
    /// The newest revision known to be committed.
    known: Revision,
    /// The newest term that this manager may have voted in.
    voted: Term,
    last: Position,
    uncommitted: u64,
    unfinished: bool,
    left_out: Option<Index>,
}

/// Reads and replays the whole log.
fn read_log(dir: &DataDir, snapshots: &Snapshots, segment_bytes: u64) -> Result<Read, StartError> {
    let options = wal::Options { segment_bytes, lineage: snapshots.lineage };
    let (reader, recovered) = wal::look(snapshots.disk.as_ref(), &dir.raft(), snapshots.keys.clone(), &options)
        .map_err(|error| with_repair_hint(open::log_error(dir, &error)))?;
    let (state, known) =
        rebuild::read_all(&reader, &recovered, snapshots).map_err(|error| open::recover_error(dir, &error))?;
    Ok(Read {
        known,
        voted: recovered.hard_state.term,
        last: recovered.last.max(state.applied()),
        uncommitted: recovered
            .last
            .index
            .0
            .saturating_sub(recovered.hard_state.commit.max(snapshot_index(&recovered)).0),
        unfinished: recovered.cut.is_some(),
        left_out: None,
        state,
    })
}

/// Added to the newest term found if part of the log is unreadable, because that part may hold a later term. The margin
/// covers one election per second for more than a century.
const UNREAD_TERMS: u64 = 1 << 32;

/// Loads the newest intact snapshot. The log is scanned only for its last index and newest term.
fn read_snapshot(dir: &DataDir, snapshots: &Snapshots) -> Result<Read, StartError> {
    let error = |error: &WalError| open::log_error(dir, error);
    let disk = snapshots.disk.as_ref();
    let mut whole = None;
    for index in wal::list_snapshots(disk, &dir.raft()).map_err(|found| error(&found))?.into_iter().rev() {
        match snapshots.load(index) {
            Ok(state) => {
                whole = Some(state);
                break;
            }
            // After an I/O error the snapshot may still be intact, and falling back to an older one would lose data.
            Err(RecoverError::Wal(found @ WalError::Io { .. })) => return Err(error(&found)),
            Err(_) => {}
        }
    }
    let Some(state) = whole else {
        let what = format!("cannot recover {}", dir.path().display());
        let hint = "check each with `skep snapshot inspect FILE`, and the other managers with `skep recover \
             --dry-run`; or restore a backup with `skep backup restore FILE`";
        return Err(StartError::new(StartFailure::Damaged, what, "it holds no intact snapshot", hint));
    };
    let mut voted = Term(0);
    let mut end = Index(0);
    let mut unread = 0;
    let mut inspecting = wal::inspect(disk, &dir.raft(), Some(&snapshots.keys)).map_err(|found| error(&found))?;
    for found in inspecting.by_ref() {
        match found {
            wal::Found::Segment { header, .. } => {
                voted = voted.max(header.hard_state.term);
                end = end.max(header.last.index);
            }
            wal::Found::Batch { header, records, .. } => {
                if header.entries > 0 {
                    end = end.max(Index(header.first.saturating_add(u64::from(header.entries)).saturating_sub(1)));
                }
                let terms = records.iter().flatten().filter_map(|record| match record {
                    wal::Record::HardState(hard_state) => Some(hard_state.term),
                    _ => None,
                });
                voted = terms.fold(voted, Term::max);
            }
            wal::Found::Problem { file, harmless: false, .. } if !file.starts_with("snap-") => unread = UNREAD_TERMS,
            _ => {}
        }
    }
    if let Some(found) = inspecting.failure() {
        return Err(error(&found));
    }
    Ok(Read {
        known: state.revision(),
        voted: Term(voted.max(state.applied().term).0 + unread),
        last: state.applied(),
        uncommitted: 0,
        unfinished: false,
        left_out: Some(end).filter(|end| *end > state.applied().index),
        state,
    })
}

/// The certificate changes that a recovery needs.
#[derive(Debug, Default)]
struct Renewed {
    /// The node object with the new certificate, if one was issued.
    node: Option<Node>,
    /// The certificates to install in `pki/`.
    certificate: Option<Issued>,
    /// See [`Recovered::rerooted`].
    rerooted: bool,
}

/// Issues a manager certificate for the existing key if the current one is a worker's, is not valid now, or has a root
/// that the state lacks. No other manager is left to issue it. The certificate is installed only with the new log,
/// because until then the node may need the old certificate to return to its peers.
fn renew(keys: &Keys, state: &State, entropy: &mut dyn Entropy) -> Result<Renewed, StartError> {
    let now_ms = wall_ms();
    let Some(cluster) = state.cluster() else { return Ok(Renewed::default()) };
    let root = &cluster.root_ca.certificate;
    // A manager that was demoted while offline may already have a worker certificate.
    let is_manager = keys.identity.identity().role == Role::Manager;
    let in_force = is_manager && keys.identity.verify(&keys.root_pem, now_ms).is_ok();
    if in_force && keys.root_pem == *root {
        return Ok(Renewed::default());
    }
    let is_signed_by = |root: &str| keys.identity.verify_signed_by(root, now_ms).is_ok();
    let signed = is_signed_by(root);
    // During a root rotation the state has both roots, and will move all nodes to the new one.
    let rotation = cluster.root_ca.rotation.as_ref();
    let rerooted = !signed
        && is_older(state, keys.identity.identity())
        && !rotation.is_some_and(|rotation| is_signed_by(&rotation.certificate));
    if in_force && signed {
        let certificate = Issued { chain: keys.identity.chain_pem().to_owned(), root: root.clone() };
        return Ok(Renewed { node: None, certificate: Some(certificate), rerooted });
    }
    crate::datadir::bootstrap::time("")?;
    let node_id = keys.identity.identity().node_id;
    let description = match state.get(Kind::Node, node_id.into()).map(|stored| &stored.object) {
        Some(Object::Node(node)) => node.description.clone(),
        _ => describe(None),
    };
    let key = keys.store.file().node_key;
    let (node, identity) = match ca::succeed_with(cluster, node_id, key, description, now_ms, entropy) {
        Ok(signed) => signed,
        // No certificate can be issued, but the current one is still valid. Recover anyway: the data stays readable,
        // although no node can join.
        Err(status) if in_force => {
            warn!(
                "the recovered swarm cannot issue a certificate for this node, which \
                 keeps its current one: {status}"
            );
            return Ok(Renewed { rerooted, ..Renewed::default() });
        }
        Err(status) => {
            let why = format!("its certificate is not valid, and a new one cannot be issued: {}", status.message);
            let hint = "set this machine's clock, or restore a backup: `skep backup restore FILE`";
            return Err(StartError::refused("", why, hint));
        }
    };
    warn!("issuing a new certificate for this node: the old one is not valid, or has another root");
    let certificate = Issued { chain: identity.chain_pem().to_owned(), root: root.clone() };
    Ok(Renewed { node: Some(node), certificate: Some(certificate), rerooted })
}

/// Whether `state` predates the certificate `own`.
fn is_older(state: &State, own: &pki::Identity) -> bool {
    let Some(Object::Node(node)) = state.get(Kind::Node, own.node_id.into()).map(|stored| &stored.object) else {
        return true;
    };
    pki::identity_of_pem(&node.certificate.certificate).is_ok_and(|known| known.not_before_ms < own.not_before_ms)
}

/// Gives an error about a damaged log a hint to repair it, because that log may be all that is left of the swarm.
fn with_repair_hint(error: StartError) -> StartError {
    if error.failure != StartFailure::Damaged {
        return error;
    }
    let hint = "inspect the log with `skep wal inspect DIR`, and the other surviving managers with `skep recover \
         --dry-run`; if neither they nor a backup (`skep backup restore FILE`) have more, cut the log with `skep \
         wal repair DIR` and run this command again";
    StartError { hint: hint.to_owned(), ..error }
}

/// The index of the log's snapshot. Entries up to it are committed, regardless of the hard state.
fn snapshot_index(recovered: &wal::Recovered) -> Index {
    recovered.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.position.index)
}

/// The name under which the old log is kept, such as `raft.before-recover-20260131T235959123Z`.
fn aside(now_ms: u64) -> String {
    let time = Timestamp(now_ms).to_string();
    format!("raft.before-recover-{}", time.replace(['-', ':', '.'], ""))
}

/// A node's host name, or empty if the node is unknown.
fn name(state: &State, node_id: NodeId) -> String {
    match state.get(Kind::Node, node_id.into()).map(|stored| &stored.object) {
        Some(Object::Node(node)) => node.description.hostname.clone(),
        _ => String::new(),
    }
}

fn objects(state: &State) -> Vec<(Kind, u64)> {
    Kind::ALL.into_iter().map(|kind| (kind, state.count(kind) as u64)).filter(|(_, count)| *count > 0).collect()
}

#[cfg(test)]
mod tests;

//! Opens an existing node's certificate, keys and log, and turns failures into errors with hints.

use std::path::Path;
use std::sync::Arc;

use super::keys::Keys;
use super::{DataDir, NodeFile, Phase};
use crate::common::{StartError, StartFailure};
use skep_base::pki::{self, NodeIdentity, UnlockKey};
use skep_base::sys::files::RealDisk;
use skep_base::sys::time::{monotonic, wall_ms};
use skep_base::types::Lineage;
use skep_base::types::limits::{WATCH_RING_BYTES, WATCH_RING_BYTES_SDCARD};
use skep_base::types::object::Profile;
use skep_consensus::raft::recover::{self, RecoverError, Recovery, Snapshots};
use skep_consensus::wal::{self, Wal, WalError};

/// The keys and log that a manager or worker starts with.
pub(crate) struct Opened {
    pub keys: Keys,
    /// `None` for a worker, and for a joining manager, whose lineage is not known yet.
    pub log: Option<(Wal, Recovery)>,
}

pub(crate) fn ring_bytes(profile: Profile) -> usize {
    if profile == Profile::Sdcard { WATCH_RING_BYTES_SDCARD } else { WATCH_RING_BYTES }
}

/// Reads the certificate, root and keys; `None` if no certificate was issued yet. `unlock` opens a locked key file.
pub(crate) fn read_keys(
    dir: &DataDir,
    file: &NodeFile,
    unlock: Option<&UnlockKey>,
) -> Result<Option<Keys>, StartError> {
    let what = || format!("cannot use the certificate in {}", dir.path().display());
    dir.recover_identity(unlock)?;
    let (Some(root_pem), Some(chain)) = (dir.read_text("pki/root.crt")?, dir.read_text("pki/node.crt")?) else {
        return Ok(None);
    };
    let Some(store) = dir.open_keys(unlock)? else { return Ok(None) };
    let damaged = |error: pki::PkiError| StartError::new(StartFailure::Damaged, what(), &error, error.hint());
    let identity = NodeIdentity::new(&chain, store.file().node_key).map_err(damaged)?;
    if file.node_id.is_some_and(|node_id| node_id != identity.identity().node_id) {
        let hint = "restore the files of pki/ that belong to this node.json";
        return Err(StartError::new(StartFailure::Damaged, what(), "it names another node than node.json", hint));
    }
    // Accept a certificate that has expired or is not yet valid by the local clock: the agent renews it.
    match identity.verify_at_its_time(&root_pem, wall_ms()) {
        Ok(()) => {}
        Err(error @ pki::PkiError::Tls(_)) => return Err(StartError::refused(what(), &error, error.hint())),
        Err(error) => {
            let what = format!("cannot use {}", dir.path().join("pki/root.crt").display());
            return Err(StartError::new(StartFailure::Damaged, what, &error, ROOT_HINT));
        }
    }
    Ok(Some(Keys { identity, root_pem, store }))
}

/// The hint for a missing or unusable `pki/root.crt`.
const ROOT_HINT: &str = "copy the file from any other manager; it is the same on all";

/// The certificate and keys of a node that is part of a swarm.
pub(crate) fn node_keys(dir: &DataDir, file: &NodeFile, unlock: Option<&UnlockKey>) -> Result<Keys, StartError> {
    let what = || format!("cannot start from {}", dir.path().display());
    read_keys(dir, file, unlock)?.ok_or_else(|| {
        if !dir.path().join("pki/root.crt").exists() {
            return StartError::new(StartFailure::Damaged, what(), "pki/root.crt is missing", ROOT_HINT);
        }
        let hint = "restore the missing files of pki/ from a backup, but never overwrite node.key with an older \
             copy: only the current one opens the log; or stop the node's tasks (`skep shim --stop --data-dir \
             DIR`), move the whole directory aside (keep it: it holds the node's volumes) and join again";
        StartError::new(StartFailure::Damaged, what(), "its certificate or key is missing", hint)
    })
}

/// Reads the keys for a member's log, even if its certificate has expired. Fails if the log is missing. Both startup
/// and recovery pass this check before they open an existing log.
pub(crate) fn member_keys(dir: &DataDir, file: &NodeFile, unlock: Option<&UnlockKey>) -> Result<Keys, StartError> {
    let what = || format!("cannot start from {}", dir.path().display());
    let keys = node_keys(dir, file, unlock)?;
    if !has_log(dir) {
        if let Some(aside) = dir.retired() {
            let why = format!("this node left the swarm or was removed from it; its log was moved to {aside}");
            let hint = format!(
                "to join again, move the whole directory aside (keep it: it holds the node's volumes) and start with \
                 --join HOST:PORT and a token; run `skep shim --stop --data-dir DIR` before the move; if no other \
                 manager is left, move {aside} back to raft and run `skep recover`"
            );
            return Err(StartError::refused(what(), why, hint));
        }
        let why = "its log is gone (raft/ is missing or empty): a member that lost acknowledged writes must not vote";
        let hint = "check that its disk is mounted, or restore raft/; or remove this member on another manager \
             (`skep node rm --force NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the \
             whole directory aside (keep it: it holds the node's volumes) and join again with `skep run --join`";
        return Err(StartError::refused(what(), why, hint));
    }
    Ok(keys)
}

/// Opens a member's keys and log. A node that was removed from the Raft group gets only its keys.
pub(crate) fn reopen(dir: &DataDir, file: &NodeFile, unlock: Option<&UnlockKey>) -> Result<Opened, StartError> {
    if !has_log(dir) && dir.retired().is_some() && !file.left {
        return Ok(Opened { keys: node_keys(dir, file, unlock)?, log: None });
    }
    let keys = member_keys(dir, file, unlock)?;
    let lineage = lineage(dir, file)?;
    let log = open_log(dir, &keys, file.profile, lineage)?;
    Ok(Opened { log: Some(log), keys })
}

/// Removes unfinished snapshots, because a start on a full disk needs the space. Each may be as large as the state, and
/// none is resumed after a restart.
pub(crate) fn make_room(dir: &DataDir) {
    if has_log(dir)
        && let Err(error) = wal::remove_unfinished_snapshots(&RealDisk, &dir.raft())
    {
        warn!("cannot remove an unfinished snapshot: {error}");
    }
}

pub(crate) fn has_log(dir: &DataDir) -> bool {
    has_raft_log(dir.path())
}

/// Empties a directory whose first start failed before the node had an identity, so that the next start can use
/// different options.
pub fn forget_failed_start(path: &Path) -> Result<(), StartError> {
    if matches!(super::phase(path), Some(Phase::Founding | Phase::Joining)) && !super::is_member(path) {
        DataDir::open(path)?.forget_first_start()?;
    }
    Ok(())
}

pub fn has_raft_log(data_dir: &Path) -> bool {
    let names = std::fs::read_dir(data_dir.join("raft")).into_iter().flatten().flatten();
    names.into_iter().any(|entry| entry.file_name().to_string_lossy().starts_with("wal-"))
}

pub(crate) fn lineage(dir: &DataDir, file: &NodeFile) -> Result<Lineage, StartError> {
    file.lineage.ok_or_else(|| {
        let what = format!("cannot start from {}", dir.path().display());
        StartError::new(StartFailure::Damaged, what, "node.json names no lineage", "restore the file from a backup")
    })
}

/// Opens the log and replays it.
pub(crate) fn open_log(
    dir: &DataDir,
    keys: &Keys,
    profile: Profile,
    lineage: Lineage,
) -> Result<(Wal, Recovery), StartError> {
    let begin = monotonic();
    let snapshots = Snapshots { disk: Arc::new(RealDisk), dir: dir.raft(), keys: keys.store.keyring(), lineage };
    let (wal, recovery) = recover::open(&snapshots, dir.segment_bytes(profile), ring_bytes(profile))
        .map_err(|error| recover_error(dir, &error))?;
    info!("replayed the log up to index {} in {:?}", recovery.applied, monotonic().since(begin));
    Ok((wal, recovery))
}

pub(crate) fn log_error(dir: &DataDir, error: &WalError) -> StartError {
    let what = format!("cannot open the log in {}", dir.raft().display());
    let failure = match error {
        WalError::Damaged { .. } => StartFailure::Damaged,
        WalError::Io { .. } => StartFailure::Internal,
        _ => StartFailure::Refused,
    };
    StartError::new(failure, what, error, error.hint())
}

pub(crate) fn recover_error(dir: &DataDir, error: &RecoverError) -> StartError {
    match error {
        RecoverError::Wal(error) => log_error(dir, error),
        _ => {
            let what = format!("cannot replay the log in {}", dir.raft().display());
            let hint = "stop the node's tasks (`skep shim --stop --data-dir DIR`), move the whole directory aside \
                 (keep it: it holds the node's volumes) and join again with --join and a token";
            StartError::new(StartFailure::Damaged, what, error, hint)
        }
    }
}

//! Repairs the log of a stopped manager, as a last resort: see `wal::repair`.
//!
//! The entries that are cut off may have been acknowledged. The directory is therefore first marked as `repaired` in
//! `node.json`, and can no longer start as a member; `skep recover` can still use it. No mark is needed if a snapshot
//! covers all removed entries.

use std::path::Path;
use std::sync::Arc;

use crate::common::{StartError, StartFailure};
use crate::datadir::keys;
use crate::datadir::open::{lineage, log_error};
use crate::datadir::{DataDir, NodeFile, Phase};
use skep_base::pki::{Keyring, UnlockKey};
use skep_base::sys::files::RealDisk;
use skep_consensus::wal::Options;
use skep_consensus::wal::repair::{self, Plan, RepairError};

/// A planned repair of a damaged log. Holds the directory's lock.
#[derive(Debug)]
pub struct Repair {
    dir: DataDir,
    file: NodeFile,
    keys: Keyring,
    options: Options,
    plan: Plan,
}

impl Repair {
    /// Plans a repair of the log in the data directory `path`, without changing it. Returns `None` if the log needs no
    /// repair. `unlock` opens a locked key file.
    pub fn plan(path: &Path, unlock: Option<&UnlockKey>) -> Result<Option<Self>, StartError> {
        let what = || format!("cannot repair the log in {}", path.display());
        if !path.join("node.json").exists() && !path.join("raft").exists() {
            let hint = "name a manager's data directory, such as /var/lib/skep";
            return Err(StartError::refused(
                what(),
                "it holds no node.json: it is not a manager's data directory",
                hint,
            ));
        }
        let (dir, file) = DataDir::rescue(Arc::new(RealDisk), path)?;
        let Some(file) = file.filter(|file| file.phase == Phase::Member) else {
            return Err(StartError::refused(what(), "it does not belong to a member of a swarm", ""));
        };
        let keys = dir.open_keys(unlock)?.map(|store| store.keyring()).ok_or_else(|| {
            let hint = "restore pki/node.key from a backup; without it this node's log cannot be read";
            StartError::new(StartFailure::Damaged, what(), "its key is missing", hint)
        })?;
        let options = Options { segment_bytes: dir.segment_bytes(file.profile), lineage: lineage(&dir, &file)? };
        let plan = repair::plan(&RealDisk, &dir.raft(), &keys, options).map_err(|error| match error {
            RepairError::Wal(error) => log_error(&dir, &error),
            error @ RepairError::Hopeless { .. } => {
                let hint = "with a majority of the other managers alive: remove this member there (`skep node rm \
                     --force NODE`), stop the node's tasks (`skep shim --stop --data-dir DIR`), move the directory \
                     aside (keep it: it holds the node's volumes) and join again with `skep run --join`; without \
                     one: check the others with `skep recover --dry-run` and this manager's newest intact snapshot \
                     with `skep recover --from-snapshot --dry-run`, or restore a backup with `skep backup restore \
                     FILE`";
                StartError::new(StartFailure::Damaged, what(), error, hint)
            }
        })?;
        Ok(plan.map(|plan| Self { dir, file, keys, options, plan }))
    }

    /// What would be cut off.
    pub const fn what(&self) -> &Plan {
        &self.plan
    }

    /// Marks the directory as repaired if necessary, and truncates the log.
    pub fn carry_out(mut self) -> Result<(), StartError> {
        // Plan again: a read that failed a moment ago may succeed now.
        match repair::plan(&RealDisk, &self.dir.raft(), &self.keys, self.options) {
            Ok(Some(plan)) if plan == self.plan => {}
            Err(RepairError::Wal(error)) => return Err(log_error(&self.dir, &error)),
            _ => {
                let dir = self.dir.path().display();
                let hint = format!("check again: `skep wal repair {dir} --dry-run`");
                return Err(StartError::refused(
                    format!("cannot repair the log in {dir}"),
                    "the log has changed since the repair was planned; nothing was repaired",
                    hint,
                ));
            }
        }
        let Plan { file, offset, last, covered, .. } = &self.plan;
        // A node that lost `node.json`, and with it its Raft id, cannot continue as a member either.
        if !covered || self.file.raft_id.is_none() {
            let left = match last.0 {
                0 => "no entries are left".to_owned(),
                last => format!("entries up to {last} are left"),
            };
            self.file.repaired = Some(format!("{file} was damaged at byte {offset}; {left}"));
            self.dir.write(&self.file)?;
        }
        repair::carry_out(&RealDisk, &self.dir.raft(), &self.keys, self.options, &self.plan)
            .map_err(|error| log_error(&self.dir, &error))
    }
}

/// Reads the data keys in the data directory `path`; `None` if there is no key file. `unlock` opens a locked key file.
/// Needs no directory lock, because the key file is replaced atomically.
pub fn data_keys(path: &Path, unlock: Option<&UnlockKey>) -> Result<Option<Keyring>, StartError> {
    Ok(keys::open(path, unlock)?.map(|file| Keyring::new(file.data_keys)))
}

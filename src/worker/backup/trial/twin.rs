//! What a twin is made from, and what it reports, whichever program runs it.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use super::scratch::Scratch;
use crate::executor::health::HealthCheck;
use skep_base::types::workload::backup::Method;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::trial::{TwinMount, TwinOrder};

/// With this score the kernel kills a twin first when memory runs out (proc_pid_oom_score_adj(5)).
pub const OOM_SCORE: i64 = 1000;

/// A copy in the scratch directory.
pub struct Restored<'a> {
    pub copy: &'a GoodCopy,
    /// The copy's top directory or file, or its dump.
    pub path: PathBuf,
}

/// How a twin differs from its original.
pub struct Setting<'a> {
    pub scratch: &'a Scratch,
    pub order: &'a TwinOrder,
    pub restored: &'a BTreeMap<Part, Restored<'a>>,
    /// The most memory that the twin may get. Its original's limit applies too.
    pub memory_bytes: u64,
    /// The most processor time that the twin may get, in billionths of a processor. Its original's limit applies too.
    pub nano_cpus: u64,
}

/// A twin that was started. Its [`Scratch`] removes it.
pub trait Twin {
    fn health_check(&self) -> Option<&HealthCheck>;

    /// Returns the directories outside the scratch directory that the twin writes to.
    fn directories(&self) -> Vec<PathBuf>;

    fn was_out_of_memory(&self) -> bool;

    /// Returns the end of what the twin's program has printed.
    fn last_output(&self) -> Vec<u8>;
}

impl Setting<'_> {
    /// Returns the restored files for a mount, or `None` if the mount is a new volume.
    pub fn files(&self, mount: &TwinMount) -> Option<&Path> {
        let restored = self.restored.get(mount.part.as_ref()?)?;
        (restored.copy.method != Method::Dump).then_some(restored.path.as_path())
    }

    /// Gives the new volume for a dump the owner and the mode that the saved volume had, as a restore does.
    pub fn set_owner(&self, mount: &TwinMount, volume: &Path) -> io::Result<()> {
        let restored = mount.part.as_ref().and_then(|part| self.restored.get(part));
        if let Some(top) = restored.and_then(|restored| restored.copy.top)
            && rustix::process::geteuid().is_root()
        {
            chown(volume, Some(top.uid), Some(top.gid))?;
            fs::set_permissions(volume, Permissions::from_mode(top.mode))?;
        }
        Ok(())
    }
}

//! Chooses the user of a process that names none, on a node that runs as root.
//!
//! That is the user which the swarm has given to its service, or `nobody` for an older service. But a volume admits only its
//! owner, so the process becomes the owner of a volume that another such user has had first. That keeps a stack working
//! which is deployed again on the volumes of `nobody`, and a service that mounts the volume of another stack.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::linux::user::{Accounts, Credentials};
use crate::oci::volumes::Volumes;
use skep_base::types::object::Mount;
use skep_base::types::workload::defaults::PROCESS_UIDS;

/// The users that a process without `user` can be.
#[derive(Clone, Copy, Debug)]
pub struct DefaultUsers {
    /// The user of the process's service.
    own: u32,
    nobody: u32,
}

/// The root directory of a volume that a process mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedVolume {
    pub name: String,
    pub uid: u32,
    has_files: bool,
}

impl DefaultUsers {
    /// `given_uid` is the uid that the swarm has given to the service.
    pub fn new(accounts: &Accounts, given_uid: Option<u32>) -> Self {
        let nobody = accounts.nobody();
        Self { own: given_uid.unwrap_or(nobody), nobody }
    }

    /// Returns the volume whose owner the process must become. The working directory is the shim's.
    pub fn find_volume(self, mounts: &[Mount]) -> Option<OwnedVolume> {
        self.choose(mounts.iter().filter_map(look_at).collect())
    }

    /// Returns the credentials of the owner of `volume`, or else of the service's own user.
    pub fn credentials(
        self,
        accounts: &Accounts,
        volume: Option<&OwnedVolume>,
        groups: &[String],
    ) -> io::Result<Credentials> {
        match volume.map_or(self.own, |volume| volume.uid) {
            uid if uid == self.nobody => accounts.credentials("", groups),
            uid => accounts.given_credentials(uid, groups),
        }
    }

    /// Returns whether `uid` is the user of other processes, from which an empty volume must not be taken.
    pub fn is_other(self, uid: u32) -> bool {
        uid != self.own && (uid == self.nobody || PROCESS_UIDS.contains(&uid))
    }

    /// Files count first, and the service's own files most.
    fn choose(self, mut volumes: Vec<OwnedVolume>) -> Option<OwnedVolume> {
        if volumes.iter().any(|volume| volume.has_files && volume.uid == self.own) {
            return None;
        }
        volumes.retain(|volume| self.is_other(volume.uid));
        volumes.into_iter().min_by_key(|volume| !volume.has_files)
    }
}

/// Returns `None` for a volume that does not exist, and for one that is mounted read-only and that everybody may read.
fn look_at(mount: &Mount) -> Option<OwnedVolume> {
    let contents = Volumes::of(Path::new("..")).contents(&mount.source)?;
    let root = fs::metadata(&contents).ok()?;
    if mount.read_only && root.mode() & libc::S_IROTH != 0 {
        return None;
    }
    let has_files = fs::read_dir(&contents).ok()?.next().is_some();
    Some(OwnedVolume { name: mount.source.clone(), uid: root.uid(), has_files })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u32 = 55_001;
    const OTHER: u32 = 55_002;
    const NOBODY: u32 = 65_534;

    /// Each volume is its owner, and whether it has files.
    fn check(own: u32, volumes: &[(u32, bool)]) -> u32 {
        let volume = |&(uid, has_files)| OwnedVolume { name: String::new(), uid, has_files };
        let users = DefaultUsers { own, nobody: NOBODY };
        users.choose(volumes.iter().map(volume).collect()).map_or(own, |volume| volume.uid)
    }

    #[test]
    fn a_process_becomes_the_default_user_that_has_had_its_volume_first() {
        assert_eq!(check(OWN, &[(NOBODY, true)]), NOBODY);
        assert_eq!(check(OWN, &[(OWN, false), (OTHER, false)]), OTHER);
        assert_eq!(check(OWN, &[(OTHER, false), (NOBODY, true)]), NOBODY);
        assert_eq!(check(NOBODY, &[(OTHER, true)]), OTHER);
    }

    #[test]
    fn a_process_never_becomes_root_or_an_account_and_never_leaves_its_own_files() {
        assert_eq!(check(OWN, &[]), OWN);
        assert_eq!(check(OWN, &[(0, true), (1000, true), (65_529, true)]), OWN);
        assert_eq!(check(OWN, &[(NOBODY, true), (OWN, true)]), OWN);
    }
}

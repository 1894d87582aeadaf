//! The layout of backups in the user's storage. The layout must never change, because the manual describes it to users
//! who restore with restic alone.
//!
//! Each [`Part`] is a restic repository of its own, one level below the address that the user has given. A password
//! opens a whole repository, so each part has its own password, which is derived from the recovery key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Method;
use super::census::Census;
use super::database::Uncounted;
use super::loss::{Loss, Serial};
use crate::types::Timestamp;
use crate::types::object::Sensitive;
use crate::types::workload::volumes::path_of;
use crate::types::workload::volumes::transfer::{Owners, Settings};

/// Where the repositories are, and what restic needs to reach them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Location {
    /// The address, in the form that restic's `--repo` takes. It may contain a login.
    pub address: Sensitive,
    /// The address without a login, which is safe to show.
    pub shown: String,
    /// The environment variables for restic, by name. Most are credentials.
    pub environment: BTreeMap<String, Sensitive>,
    /// Maps each variable that names a file, such as `GOOGLE_APPLICATION_CREDENTIALS`, to the contents of that file.
    pub files: BTreeMap<String, Sensitive>,
    /// The values for restic's `--option`, each as `KEY=VALUE`.
    pub options: Vec<String>,
}

impl Location {
    /// Replaces the credentials with those in `given`. The variables and files are replaced together, if `given` has a
    /// variable or a file. The options are replaced if `given` has an option.
    pub fn take_credentials(&mut self, given: Self) {
        if !given.environment.is_empty() || !given.files.is_empty() {
            self.environment = given.environment;
            self.files = given.files;
        }
        if !given.options.is_empty() {
            self.options = given.options;
        }
    }
}

/// The name of one repository: `swarm`, `probe`, `volume-NAME`, or `path-…`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Part(String);

impl Part {
    /// Returns the part that holds the swarm's state and its pushed images.
    pub fn swarm() -> Self {
        Self("swarm".to_owned())
    }

    /// Returns the name of the test repository, which holds no data. Every node may open it, to show that the node
    /// reaches the same storage as the other nodes.
    pub fn probe() -> Self {
        Self("probe".to_owned())
    }

    /// Returns the part for the claim with this name. A part's name must be a valid file name, so a long or unusual
    /// name is simplified, and gets a hash that keeps it unique.
    pub fn of_claim(name: &str) -> Self {
        let kind = if path_of(name).is_some() { "path" } else { "volume" };
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        if name.len() <= 200 && name.chars().all(is_plain) {
            return Self(format!("{kind}-{name}"));
        }

        // Replace each run of unusual characters with one dash, shorten the result, and append a hash of the full name.
        let words: Vec<_> = name.split(|c| !is_plain(c)).filter(|word| !word.is_empty()).collect();
        let simplified_name = words.join("-");
        let hash = sha256_hex(&[name.as_bytes()]);
        Self(format!("{kind}-{simplified_name:.190}-{hash:.16}"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The secret from which all repository passwords are derived. It consists of the visible ASCII characters of the
/// user's key file, so that an editor's line endings or byte order mark do not change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecoveryKey(pub Sensitive);

impl RecoveryKey {
    pub fn of_file(contents: &[u8]) -> Self {
        Self(Sensitive(contents.iter().copied().filter(u8::is_ascii_graphic).collect()))
    }

    /// Derives the password of a part's repository, as `(echo PART; tr -cd '!-~' <KEY_FILE) | sha256sum | cut -c-64`
    /// does. The key comes last, so that a length extension of one part's hash cannot give another part's password.
    pub fn password(&self, part: &Part) -> Sensitive {
        Sensitive(sha256_hex(&[part.0.as_bytes(), b"\n", &self.0.0]).into_bytes())
    }
}

/// Describes a copy whose data is completely stored.
///
/// After restic has written the data, skep adds a marker, which is a second, tiny restic snapshot. The marker has the
/// tag `good`, and another tag that holds the fields of this struct. Skep does not tag the data snapshot itself,
/// because that needs an exclusive lock. A stale lock of a lost node would block an exclusive lock for half an hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GoodCopy {
    /// The id of the snapshot with the data.
    pub snapshot: String,
    /// The id of the restic snapshot with the pushed images. It is set only in a copy of the swarm, and only if the
    /// swarm has pushed images.
    pub images: Option<String>,
    /// The point in time whose data the copy holds.
    pub time: Timestamp,
    /// The id of the job that made the copy. The copies of volumes that were paused together share it.
    pub run: String,
    /// The lineage of the swarm that made the copy. A restored swarm has a new lineage, and removes only its own
    /// copies.
    pub lineage: String,
    /// The lineages that `lineage` was restored or recovered from, newest first, as far as they are known.
    pub ancestors: Vec<String>,
    /// The name of the claim. It is empty in a copy of the swarm.
    pub name: String,
    pub hostname: String,
    pub method: Method,
    pub size_bytes: u64,
    /// The bytes that the copy has added to the repository.
    pub added_bytes: u64,
    pub pause_ms: u64,
    pub is_empty: bool,
    /// The path inside the restic snapshot at which the volume's top directory is found. If a single file was saved,
    /// this is the path of that file.
    pub root: String,
    pub is_file: bool,
    pub settings: Settings,
    pub owners: Owners,
    /// The owner and mode of the volume's top directory. They are stored here because a dump does not contain them.
    /// Without them, the database could not write to its directory after a restore on a new node.
    pub top: Option<Ownership>,
    /// Whether data may have been lost between the previous copy and this copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_follow_loss: bool,
    /// The largest loss of data that was noticed in the 30 days up to this copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<Loss>,
    /// The node's number for this copy of a volume. A node before 0.6.0 gives none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<Serial>,
    /// The time of the newest good copy that the repository had before this one, or 0 if it had none. It is `None` if
    /// the node could not list all snapshots, or the copy is from before 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<Timestamp>,
    /// The size of the volume's files. Only 0.6.0 has measured it, for a dump that was the volume's first backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files_bytes: Option<u64>,
    /// Whether the snapshot has a new id because a person has changed it with restic. Such a change may have removed
    /// files. The marker does not store this flag: the node sets it when it lists the copies.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_new_id: bool,
    /// The path of the first symbolic link that was saved with a wrong target. restic before 0.16 garbles targets that
    /// are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub garbled_link: Option<String>,
    /// The anonymous volumes that held data but were not saved. They belong to the services that write to this volume.
    /// Each tuple has a service's name and the target of the mount.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub anonymous: BTreeSet<(String, String)>,
    /// The revision of the volume's stack when the copy was made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The tables and rows that the volume's database had during the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub census: Option<Box<Census>>,
    /// How many more backups must find the steady rows of the `census`, before they are known not to be a queue's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confirmations_due: Option<u8>,
    /// Why the database's recipe could not flush or count it. The copy is then as good as one without a recipe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recipe_failure: Option<String>,
    /// Whether that failure was the flush's, so that the files may lack what the database had only in memory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unflushed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncounted: Option<Uncounted>,
}

impl GoodCopy {
    /// Returns the copy with only the fields that a restore needs.
    pub fn without_remarks(&self) -> Self {
        Self {
            may_follow_loss: false,
            loss: None,
            serial: None,
            follows: None,
            files_bytes: None,
            has_new_id: false,
            garbled_link: None,
            anonymous: BTreeSet::new(),
            revision: None,
            census: None,
            confirmations_due: None,
            recipe_failure: None,
            is_unflushed: false,
            uncounted: None,
            ..self.clone()
        }
    }

    /// Returns a warning if restic has stored a wrong target for a symbolic link in this copy.
    pub fn link_warning(&self) -> Option<String> {
        let Self { name, hostname, .. } = self;
        let link = self.garbled_link.as_ref()?;
        Some(format!(
            "the backup of {name} has wrong targets for links that are not UTF-8, such as {link}; restic 0.16 or later on \
             {hostname} saves them"
        ))
    }

    /// Returns a warning if Redis has not written its keys to disk for this copy.
    pub fn flush_warning(&self) -> Option<String> {
        if !self.is_unflushed {
            return None;
        }
        let why = self.recipe_failure.as_ref()?;
        Some(format!(
            "keys may be missing from the backup of {}, because Redis has not saved them first: {why}",
            self.name
        ))
    }

    /// Whether the copy is dated in the future, by a clock that was wrong. Such a copy must not count as newer than all
    /// the copies that follow it.
    pub const fn is_ahead(&self, now: Timestamp) -> bool {
        const TOLERANCE_MS: u64 = 10 * 60_000;
        self.time.0 > now.0 + TOLERANCE_MS
    }
}

/// The owner, the group and the mode of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    pub uid: u32,
    pub gid: u32,
    /// The permission bits, without the bits of the file's type.
    pub mode: u32,
}

fn sha256_hex(parts: &[&[u8]]) -> String {
    let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
    for part in parts {
        hash.update(part);
    }
    hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

//! Defines the requests of an export, an import, a move and a restore. A client sends an [`Action`] to a node that has
//! the data, and a [`Step`] to the leader, which has the claims.
//!
//! Replacing a volume's data takes these steps. Wherever they are interrupted, the claimed node has complete data.
//!
//! 1. [`Step::Hold`]: the leader stops the tasks that mount the volume, and starts none while the client renews the
//!    hold.
//! 2. [`Action::Write`] stages an archive on the target node, where no task sees it. An import does this before step 1.
//!    So does a restore, which stages the data with a backup job.
//! 3. [`Step::Install`] notes that the target's copy must not be used yet. The target then puts the staged data in
//!    place.
//! 4. [`Step::Commit`] binds the claims to the target, notes that the former node's copy is outdated, and ends the
//!    hold.
//! 5. [`Action::Retire`] sets the outdated copy aside under another name, and [`Step::Retired`] removes the note.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{Claim, path_of};
use crate::types::NodeId;
use crate::types::workload::backup::coverage::Commands;
use crate::types::workload::survey::WritingContainer;

/// The time after which the leader ends a hold that was not renewed.
pub const LEASE_MS: u64 = 15_000;

/// The most volumes in one move. Each volume keeps a stream open until the move ends.
pub const MAX_VOLUMES: usize = 64;

/// The directory for staged and replaced copies inside an engine's `volumes`. It is used only if `volumes` is a file
/// system of its own. Docker lists this directory as an unused volume, but cannot delete it.
pub const COPIES_AS_VOLUME: &str = ".skep-copies";

/// A lease on a claim, which keeps tasks off the volume while a transfer or a backup works on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hold {
    /// A random number that the client has chosen. All claims of one transfer have the same id.
    pub id: u64,
    /// How often the hold was renewed.
    pub renewals: u64,
    /// The generation that the new copy gets. No other transfer has the same one. It is 0 in the hold of a backup.
    pub generation: u64,
    /// Whether the claim was made only for this hold. Such a claim ends with the hold, unless the transfer is
    /// committed.
    pub is_provisional: bool,
}

/// A transfer that a client is about to make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The claim name of the volume or path.
    pub name: String,
    /// The node that has the volume. It is used only if the volume has no claim.
    pub from: NodeId,
    /// The node that gets the data.
    pub to: NodeId,
    /// Whether the other volumes of the same services change their node too, as in a move. An import sets it to false,
    /// and covers only `name` and the claimed paths above or below it.
    pub is_move: bool,
    /// All names that a restore restores, including `name`. The set is empty for a move or an import. If a restore sets
    /// `is_move`, it also takes what their writers write to, and what must follow them to `to`, even from a lost node.
    pub restored: BTreeSet<String>,
}

impl Intent {
    pub fn import(name: &str, from: NodeId, to: NodeId) -> Self {
        Self { name: name.to_owned(), from, to, is_move: false, restored: BTreeSet::new() }
    }

    /// Returns the intent to restore `name` on the node `to`. A name without a claim gets a claim on that node.
    pub fn restore(name: &str, to: NodeId, takes_tied: bool) -> Self {
        Self { is_move: takes_tied, restored: [name.to_owned()].into(), ..Self::import(name, to, to) }
    }
}

/// The leader's description of what a transfer would affect. It answers an acceptable [`Intent`], and is sent as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// The claims to hold, in order of name. Some may not be stored yet.
    pub claims: Vec<Claim>,
    /// The names of the `claims` that the transfer does not take. Each is either a path that overlaps a taken one, so
    /// that its tasks see the new data, or data without backups beside a restored volume. A leader before 0.8.0 names
    /// none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub bystanders: BTreeSet<String>,
    /// The services that now have tasks on these claims.
    pub services: BTreeSet<String>,
    /// All services that mount these claims, except jobs. Some of these services may have no tasks.
    pub users: BTreeSet<String>,
    /// The commands that dump and load a database, by the name of its volume. Only a restore uses them.
    pub loaders: BTreeMap<String, Commands>,
    /// Whether a container has no network while it loads a dump.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub isolates_loads: bool,
    /// The volumes that are mounted by processes rather than containers.
    pub of_processes: BTreeSet<String>,
    /// The names of the tasks that may still use these claims. Tasks on nodes that are down are left out.
    pub tasks: BTreeSet<String>,
}

/// One step of a transfer, which a client sends to the leader together with the id of its hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Begins the hold. `claims` has the node and the generation of each claim in the plan. The step is refused if the
    /// plan has changed since.
    Hold { intent: Intent, claims: BTreeMap<String, (NodeId, u64)> },
    /// Renews the hold of these claims.
    Renew { names: BTreeSet<String> },
    /// Notes that the node `to` is about to install copies that must not be used before the commit. It also renews the
    /// hold.
    Install { names: BTreeSet<String>, to: NodeId },
    /// Ends the hold, and binds the claims in `rebound` to the node `to`. The value in `rebound` says whether the
    /// volume exists there. The other `names` stay on their nodes. A slot whose task has failed, or was lost with its
    /// node, gets a new task whatever its restart policy is.
    Commit { names: BTreeSet<String>, to: NodeId, rebound: BTreeMap<String, bool> },
    /// Ends the hold, and leaves each claim on its node.
    Abort { names: BTreeSet<String> },
    /// Notes that the node no longer has its outdated copy. The step needs no hold, and has no effect if the volume's
    /// generation has changed.
    Retired { name: String, node: NodeId, generation: u64 },
}

/// A request to a node about its data under one name. The capitalised words below are variants of a stream's `Message`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Describes the node's copies, with their sizes if `measures` is set. The answer is the `Json` of an
    /// [`Inspection`].
    Inspect { subject: Subject, measures: bool },
    /// Reads a copy. The answer is `Accepted`, the `Data` of a tar archive, `End`, and the `Json` of a [`Summary`].
    Read { subject: Subject, origin: Origin },
    /// Replaces the node's copy, in these steps:
    ///
    /// 1. The node answers `Accepted`.
    /// 2. The client sends the `Data` of a tar archive, and `End`.
    /// 3. The node stages and syncs the data, and sends the `Json` of a [`Summary`].
    /// 4. The client sends the `Json` of the new generation.
    /// 5. The node installs the data, and sends the `Json` of the replaced copy's path, or `null`.
    ///
    /// If the stream ends before step 4, the node deletes the staged data.
    Write { subject: Subject, staging: Staging },
    /// Sets the copy aside under another name, unless its generation has changed. The answer is the `Json` of
    /// [`Retired`].
    Retire { subject: Subject, generation: u64 },
    /// Lists all replaced copies on the node. The answer is the `Json` of a list of [`Replaced`].
    ListReplaced,
    /// Deletes the replaced copies of one name. The answer is the `Json` of their number.
    DeleteReplaced { name: String },
    /// Reads the replaced copy with this [`Replaced::path`], and answers as `Read` does.
    ReadCopy { subject: Subject, path: String },
    /// Deletes the replaced copy with this path, and answers as `DeleteReplaced` does.
    DeleteCopy { name: String, path: String },
    /// Makes the replaced copy with this path the node's copy again, with this generation. The answer is that of step 5
    /// of `Write`.
    Reinstate { subject: Subject, path: String, generation: u64 },
}

/// The volume or path to which an [`Action`] applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The name of a volume, or the claim name of a path.
    pub name: String,
    /// Whether the volume's tasks are processes. They use the node's own store, also on a node whose containers use an
    /// engine.
    pub is_of_process: bool,
    /// The labels and options with which the volume is created, if the node does not have it yet.
    pub settings: Settings,
}

impl Subject {
    /// Returns the directory that the volume's options bind, or else the path in the claim name. Returns `None` for a
    /// plain volume.
    pub fn path(&self) -> Option<&Path> {
        match self.settings.options.get(DEVICE_OPTION) {
            Some(device) => Some(Path::new(device)),
            None => path_of(&self.name).map(Path::new),
        }
    }

    /// Points the subject at the target of a symbolic link, if the path of `claim` is such a link and leads out of a
    /// path in `others`. Copying that outer path copies the link, so the data must be put at the link's target.
    pub fn follow_link<'c>(&mut self, claim: &Claim, mut others: impl Iterator<Item = &'c Claim>) {
        if let Some(real) = &claim.real_path
            && others.any(|outer| contains(&outer.name, &claim.name) && !claim.lies_in(outer))
        {
            self.settings.options.insert(DEVICE_OPTION.to_owned(), real.clone());
        }
    }
}

/// Which of a node's copies to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The copy in the store that the node's tasks use.
    Mounted,
    /// The copy in the node's other store.
    OtherStore,
    /// The newest replaced copy.
    Replaced,
}

/// The conditions under which a node stages new data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staging {
    /// The free space that the node must have before any data is sent.
    pub expected_bytes: u64,
    /// Whether data that the node already has under this name may be replaced.
    pub may_replace: bool,
    /// Whether the archive comes from a node and not from a user. Only then are device files and `trusted.` attributes
    /// kept.
    pub is_move: bool,
}

/// The labels and the driver's options of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

/// What a node has under one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    /// The copy in the store that the node's tasks use.
    pub mounted: Option<CopyDetails>,
    /// The copy in the node's other store.
    pub other_store: Option<CopyDetails>,
    /// The generation of the last copy that was installed on the node, or 0.
    pub generation: u64,
    /// How file owners are mapped in the store that the node's tasks use.
    pub owners: Owners,
}

/// How the user and group ids of files on the node relate to the ids that a task sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owners {
    /// The ids are the same on the node and in the task.
    #[default]
    Same,
    /// Docker's `userns-remap` shifts the ids. The fields are the uid and the gid of a container's root on the node.
    Remapped(u32, u32),
    /// The node runs without root, so its user owns all files.
    NodeUser,
}

/// The description of a volume's copy in one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyDetails {
    pub is_empty: bool,
    /// The space that the copy takes on disk. It is 0 unless the request asked to measure it.
    pub size_bytes: u64,
    /// Whether a running container or task has mounted the copy for writing.
    pub is_in_use: bool,
    /// The running containers that are not tasks, and that can write to the copy.
    pub writers: Vec<WritingContainer>,
    /// A mount point inside the copy, if there is one.
    pub inner_mount: Option<String>,
    pub owners: Owners,
    pub settings: Settings,
}

impl Inspection {
    /// Returns the copy that has the volume's data. It prefers the copy that tasks use. It returns the copy in the
    /// other store if the tasks' copy is missing, or if only the other store has data.
    pub fn data(&self) -> Option<(Origin, &CopyDetails)> {
        let origins = [Origin::Mounted, Origin::OtherStore];
        let copies = origins.into_iter().filter_map(|origin| Some((origin, self.of(origin)?)));
        copies.min_by_key(|(_, copy)| copy.is_empty)
    }

    pub const fn of(&self, origin: Origin) -> Option<&CopyDetails> {
        match origin {
            Origin::Mounted => self.mounted.as_ref(),
            Origin::OtherStore => self.other_store.as_ref(),
            Origin::Replaced => None,
        }
    }

    pub fn has_data(&self) -> bool {
        self.data().is_some_and(|(_, contents)| !contents.is_empty)
    }
}

/// A node's report on one archive that it has packed or unpacked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The XXH3-128 hash of the archive's bytes, in hexadecimal.
    pub digest: String,
    pub entries: u64,
    /// The number of files that changed or vanished while they were read.
    pub changed_files: u64,
    pub skipped_devices: u64,
    /// The number of extended attributes that were not allowed, or that the file system cannot store.
    pub skipped_attributes: u64,
}

impl Summary {
    pub fn with_digest(self, digest: u128) -> Self {
        Self { digest: format!("{digest:032x}"), ..self }
    }
}

/// What a node has done with its outdated copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retired {
    /// The path at which the node now keeps the data.
    pub kept_at: Option<String>,
    /// The host path that still has the outdated data. skep does not rename or delete such a path.
    pub left_at: Option<String>,
    /// Whether the emptied volume still exists, because the engine keeps it for a stopped container.
    pub is_left_empty: bool,
}

/// A copy that a move, an import or a restore has replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replaced {
    pub name: String,
    pub path: String,
    pub replaced_ms: u64,
    pub size_bytes: u64,
    /// Whether this is the staged data of an interrupted transfer rather than a copy that was replaced.
    pub is_unfinished: bool,
}

impl Replaced {
    /// Returns the short id by which a user chooses the copy: the last 8 characters of its directory's random name.
    pub fn id(&self) -> &str {
        let (dir, _) = self.path.rsplit_once('/').unwrap_or_default();
        dir.get(dir.len().saturating_sub(8)..).unwrap_or(dir)
    }
}

/// Returns whether the path `inner` equals the path `outer` or lies below it. Both arguments are claim names. Returns
/// false if either is the name of a volume.
pub fn contains(outer: &str, inner: &str) -> bool {
    let Some(outer) = path_of(outer) else { return false };
    let Some(inner) = path_of(inner) else { return false };
    Path::new(inner).starts_with(outer)
}

/// The option of Docker's `local` volume driver that names the directory to bind.
const DEVICE_OPTION: &str = "device";

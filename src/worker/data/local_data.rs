//! Finds what a node has under one name, for a transfer or a backup: the stores that have it, the containers that use
//! it, and the location in which a copy of it can be made.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags};

use super::containers::text;
use super::copies::{self, Area, Copies, records_dir};
use super::stores::{Backing, Store, StoreKind, Stores};
use super::unlisted::is_mounted_writable;
use crate::oci::bundle::VOLUMES_DIR;
use crate::oci::host_paths::{INNER_COPY_PREFIX, Resolved, UNFINISHED_EXCHANGE, is_empty};
use crate::oci::volumes::{Volumes, usage};
use crate::shim;
use skep_base::http::encode_path;
use skep_base::sys::error::Context as _;
use skep_base::sys::order::Order as _;
use skep_base::types::workload::survey::WritingContainer;
use skep_base::types::workload::volumes::path_of;
use skep_base::types::workload::volumes::paths::link_refusal;
use skep_base::types::workload::volumes::transfer::{COPIES_AS_VOLUME, CopyDetails, Owners, Settings, Subject};

/// All of a node's copies of one volume or path.
pub struct LocalData<'a> {
    stores: &'a Stores,
    subject: &'a Subject,
    /// The copy that the node's tasks mount.
    pub mounted: Option<LocalCopy<'a>>,
    /// The copies in other stores. Those with data come first.
    pub others: Vec<LocalCopy<'a>>,
}

/// One copy of a volume or path on this node.
pub struct LocalCopy<'a> {
    /// The directory or the file that has the data.
    pub path: PathBuf,
    /// The store that owns the data. It is `None` for a host path, even if a volume binds that path.
    store: Option<&'a Store>,
    settings: Settings,
    writers: Vec<WritingContainer>,
}

impl<'a> LocalData<'a> {
    /// Looks for the subject in all stores. Fails if its data is not in a local directory or file.
    pub fn find(stores: &'a Stores, subject: &'a Subject) -> io::Result<Self> {
        copies::protect_all(&stores.data_dir);
        let mut found = Self { stores, subject, mounted: None, others: Vec::new() };
        let used = stores.of_tasks(subject.is_of_process);
        for store in &stores.all {
            let Some(copy) = store.find(&subject.name)? else { continue };
            let labels = copy.labels.clone();
            let writers = stores.writers_of_volume(&copy);
            let local = match copy.backing {
                Backing::Directory(path) => {
                    let settings = Settings { labels, ..Settings::default() };
                    Some(LocalCopy { path, store: Some(store), settings, writers })
                }
                Backing::Bound(device) => {
                    let settings = Settings { labels, options: copy.options };
                    found.at_path(&device)?.map(|at_device| LocalCopy { settings, writers, ..at_device })
                }
                Backing::Mounted => bail!("its options name a file system of its own; copy that by hand"),
                Backing::Remote => bail!("its data is on a file server, or in the care of a plugin"),
            };
            if std::ptr::eq(store, used) {
                found.mounted = local;
            } else {
                found.others.extend(local);
            }
        }

        // If the tasks' store has no such volume, look at the subject's host path.
        if found.mounted.is_none()
            && let Some(path) = subject.path()
        {
            found.mounted = found.at_path(path)?;
        }

        // Volumes in two stores may bind the same directory, which is only one copy.
        let mounted = found.mounted.as_ref().map(|copy| &copy.path);
        found.others.retain(|other| Some(&other.path) != mounted);
        found.others.order_by_key(|other| is_empty(&other.path));
        Ok(found)
    }

    pub fn all(&self) -> impl Iterator<Item = &LocalCopy<'a>> {
        self.mounted.iter().chain(&self.others)
    }

    /// Describes one of the copies. Its size is measured only if `measures` is set, because that reads the whole tree.
    pub fn describe(&self, local: &LocalCopy<'_>, measures: bool) -> io::Result<CopyDetails> {
        let inner_mount = self.inner_mount(local);
        let mut size_bytes = 0;
        if measures {
            // If nothing is mounted inside, a directory on another device is a subvolume, and counts as data.
            let measured = usage(&local.path, inner_mount.is_none());
            size_bytes = measured.context(format!("cannot measure {}", local.path.display()))?;
        }
        let is_own = local.store.is_some_and(|store| matches!(store.kind, StoreKind::Own(_)));
        let has_process = is_own && !shim::processes_with_volume(&self.stores.data_dir, &self.subject.name).is_empty();
        Ok(CopyDetails {
            is_empty: is_empty(&local.path),
            size_bytes,
            is_in_use: has_process || !local.writers.is_empty() || is_mounted_writable(&local.path),
            writers: local.writers.clone(),
            settings: local.settings.clone(),
            inner_mount,
            owners: match local.store {
                Some(store) => owners_in(store)?,
                None => self.owners()?,
            },
        })
    }

    /// Returns how file owners are mapped in the store that the subject's tasks use.
    pub fn owners(&self) -> io::Result<Owners> {
        owners_in(self.stores.of_tasks(self.subject.is_of_process))
    }

    /// Fails if a file system is mounted inside one of the copies. A rename would carry that mount into the replaced
    /// copy.
    pub fn check_no_inner_mount(&self) -> io::Result<()> {
        match self.all().find_map(|local| self.inner_mount(local)) {
            Some(point) => bail!("a file system is mounted at {point}; unmount it first"),
            None => Ok(()),
        }
    }

    /// Returns a mount point inside a copy, if there is one.
    fn inner_mount(&self, local: &LocalCopy<'_>) -> Option<String> {
        let real_path = local.path.canonicalize().ok()?;
        let point = self.stores.mounts.point_below(&real_path)?;
        Some(point.to_string_lossy().into_owned())
    }

    /// Fails if a running container or task can write to one of the copies. After the data is replaced, such a writer
    /// would go on writing to the old directory.
    pub fn check_unused(&self) -> io::Result<()> {
        for local in self.all() {
            if self.describe(local, false)?.is_in_use {
                bail!("a running container or task can write to it");
            }
        }
        Ok(())
    }

    /// Returns the location in which to stage the data that will replace [`Self::mounted`]. It creates nothing.
    pub fn area(&self) -> io::Result<Area> {
        if let Some(local) = &self.mounted {
            if local.path.is_dir() && is_mount_point(&local.path) {
                return Ok(Area { dir: local.path.clone(), prefix: INNER_COPY_PREFIX.to_owned() });
            }
            return self.area_of(local);
        }
        if let Some(path) = self.subject.path() {
            return beside(path);
        }
        let store = self.stores.of_tasks(self.subject.is_of_process);
        let volumes = root_of(store)?.join(VOLUMES_DIR);
        in_store(store, &volumes, &volumes)
    }

    /// Creates the volume if the tasks' store does not have it. Returns the path at which its data belongs.
    pub fn create(&self) -> io::Result<PathBuf> {
        let Subject { name, is_of_process, settings } = self.subject;
        let existing = self.mounted.as_ref().map(|mounted| mounted.path.clone());
        if path_of(name).is_some()
            && let Some(path) = self.subject.path()
        {
            return Ok(existing.unwrap_or_else(|| path.into()));
        }
        let volume = self.stores.of_tasks(*is_of_process).find_or_create(name, settings, &self.stores.data_dir)?;
        match volume.backing {
            Backing::Directory(path) | Backing::Bound(path) => Ok(existing.unwrap_or(path)),
            Backing::Mounted | Backing::Remote => bail!("the new volume is no directory of the node"),
        }
    }

    /// Keeps the data of a volume as a replaced copy, and removes the volume. Returns the path of the replaced copy, if
    /// there was data. If `local` is a host path, this does nothing.
    pub fn set_aside(&self, local: &LocalCopy<'_>, copies: &Copies) -> io::Result<Option<PathBuf>> {
        let Some(store) = local.store else { return Ok(None) };
        let path = &local.path;
        let name = &self.subject.name;
        let failed = format!("cannot set {} aside", path.display());
        let kept = copies.set_aside(path, &self.area_of(local)?).context(&failed)?;
        match &store.kind {
            StoreKind::Own(data_dir) => {
                let all = Volumes::of(data_dir);
                all.discard(name).and_then(|()| all.delete_discarded())?;
            }
            StoreKind::Engine(engine) => {
                fs::create_dir(path).context(&failed)?;
                // An engine refuses to delete a volume that a stopped container uses. The volume then stays, and is
                // empty.
                let _ = engine.call("DELETE", &format!("/volumes/{}", encode_path(name)), None);
            }
            StoreKind::Directory(_) => {
                // The removal fails if other files remain. That is harmless: without `_data` the directory is no
                // volume.
                if let Some(volume_dir) = path.parent() {
                    let _ = fs::remove_dir(volume_dir);
                }
            }
        }
        Ok(kept)
    }

    /// Returns a location for staged and replaced data on the same file system as this copy, so that a rename works.
    fn area_of(&self, LocalCopy { path, store, .. }: &LocalCopy<'_>) -> io::Result<Area> {
        if is_mount_point(path) {
            bail!(
                "{} is a mount point, which cannot be replaced; mount the disk above it, or put the data into a new volume \
                 (with --as in a restore) and copy it by hand",
                path.display()
            );
        }
        // The data of a volume is in `volumes/NAME/_data`.
        match (store, path.ancestors().nth(2)) {
            (Some(store), Some(volumes)) => in_store(store, volumes, path),
            _ => beside(path),
        }
    }

    /// Returns the copy at a user's path, or `None` if the path does not exist.
    fn at_path(&self, path: &Path) -> io::Result<Option<LocalCopy<'a>>> {
        if self.stores.mounts.has_forbidden_link(path) {
            return Err(io::Error::other(link_refusal(&path.to_string_lossy())));
        }
        match self.stores.mounts.follow(path)? {
            Resolved::Missing => Ok(None),
            Resolved::Remote => bail!("{} is on a network file system", path.display()),
            Resolved::Local(path, file) if file.is_dir() || file.is_file() => {
                let writers = self.stores.writers_of_path(&path);
                Ok(Some(LocalCopy { path, store: None, settings: Settings::default(), writers }))
            }
            Resolved::Local(..) => bail!("{} is neither a directory nor a file", path.display()),
        }
    }
}

impl LocalCopy<'_> {
    /// Returns whether the data is at a host path that the user has chosen, rather than in a store of volumes.
    pub const fn is_user_path(&self) -> bool {
        self.store.is_none()
    }
}

/// The data that a backup reads for one volume or path.
pub struct BackupSource {
    /// The directory or the file, with all symbolic links resolved.
    pub path: PathBuf,
    pub contents: CopyDetails,
    /// The generation of the last copy that was installed on the node. Use it only to compare: if it changes during the
    /// backup, the data was replaced meanwhile.
    pub generation: u64,
    /// The location for a temporary copy on the same file system, if there is one.
    pub area: Option<Area>,
}

impl BackupSource {
    /// Finds the data to back up. Returns `None` if it is missing, or if a crash has left it incomplete.
    ///
    /// It prefers a copy that has data. A task may have created an empty volume in one store, while the data is in the
    /// node's other store.
    pub fn find(stores: &Stores, subject: &Subject) -> io::Result<Option<Self>> {
        let found = LocalData::find(stores, subject)?;
        let Some(local) = found.all().min_by_key(|it| is_empty(&it.path)) else { return Ok(None) };
        let path = match local.path.canonicalize() {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            path => path.context(format!("cannot read {}", local.path.display()))?,
        };
        if path.join(UNFINISHED_EXCHANGE).exists() {
            return Ok(None);
        }
        let is_mounted = found.mounted.as_ref().is_some_and(|mounted| mounted.path == local.path);
        Ok(Some(Self {
            path,
            contents: found.describe(local, false)?,
            generation: copies::generation(&stores.data_dir, &subject.name),
            area: if is_mounted { found.area().ok() } else { None },
        }))
    }
}

/// Returns the directory that contains the store's directory `volumes`.
fn root_of(store: &Store) -> io::Result<PathBuf> {
    match &store.kind {
        StoreKind::Own(root) | StoreKind::Directory(root) => Ok(root.clone()),
        StoreKind::Engine(engine) => {
            let info = engine.call("GET", "/info", None)?;
            Ok(text(&info["DockerRootDir"]).into())
        }
    }
}

/// Returns how file owners are mapped in a store. With `userns-remap`, Docker names its data directory after the uid
/// and the gid of a container's root user, such as `100000.100000` (`setupDaemonRoot` in moby).
fn owners_in(store: &Store) -> io::Result<Owners> {
    if let StoreKind::Own(_) = store.kind {
        return Ok(if rustix::process::geteuid().is_root() { Owners::Same } else { Owners::NodeUser });
    }
    let remapped = |root: PathBuf| {
        let (uid, gid) = root.file_name()?.to_str()?.split_once('.')?;
        Some(Owners::Remapped(uid.parse().ok()?, gid.parse().ok()?))
    };
    Ok(remapped(root_of(store)?).unwrap_or_default())
}

fn is_mount_point(path: &Path) -> bool {
    path.parent().is_none_or(|parent| MountAndDevice::of(parent).mount_id != MountAndDevice::of(path).mount_id)
}

/// Returns a location for copies next to `path`. For `/srv/data`, a copy goes into `/srv/.data.skep-ID`.
pub fn beside(path: &Path) -> io::Result<Area> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        bail!("{} has no name", path.display());
    };
    Ok(Area { dir: dir.to_owned(), prefix: format!(".{:.50}.skep-", name.to_string_lossy()) })
}

/// Returns the store's directory for copies, which must be on the same file system as `contents`.
///
/// Docker treats every directory in `volumes` as a volume (`New` in moby's `volume/local/local.go`). So an engine's
/// copies go next to `volumes`. They go inside `volumes` only if that directory is a file system of its own.
fn in_store(store: &Store, volumes: &Path, contents: &Path) -> io::Result<Area> {
    let candidates = match &store.kind {
        StoreKind::Own(data_dir) => vec![records_dir(data_dir)],
        _ => vec![volumes.with_file_name("skep-copies"), volumes.join(COPIES_AS_VOLUME)],
    };
    for dir in candidates {
        if dir.is_absolute() && MountAndDevice::of(&dir) == MountAndDevice::of(contents) {
            return Ok(Area { dir, prefix: String::new() });
        }
    }
    bail!("{} is on another file system than its store", contents.display())
}

/// The mount and the device of a path. A rename works only between paths with the same mount and the same device.
#[derive(Default, PartialEq, Eq)]
struct MountAndDevice {
    mount_id: u64,
    /// The major and the minor number.
    device: (u32, u32),
}

impl MountAndDevice {
    /// Looks at `path`, or at its nearest ancestor that exists.
    fn of(path: &Path) -> Self {
        for ancestor in path.ancestors() {
            if let Ok(found) = rustix::fs::statx(CWD, ancestor, AtFlags::empty(), StatxFlags::MNT_ID) {
                return Self { mount_id: found.stx_mnt_id, device: (found.stx_dev_major, found.stx_dev_minor) };
            }
        }
        Self::default()
    }
}

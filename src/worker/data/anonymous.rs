//! Lists anonymous volumes, and lets a named volume adopt the data of one.
//!
//! One rename puts the data at the named volume's `_data`. The rename fails unless `_data` is empty (rename(2)), so no
//! data is overwritten. For a task, skep renames the anonymous volume's own directory. The task's mount follows the
//! directory, so its last writes arrive too. For a Compose container, skep renames a copy and leaves the original.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::containers::{Container, PROJECT_LABEL};
use super::stores::{Backing, Located, Store, StoreKind, Stores};
use crate::executor::container::NODE_ID_LABEL;
use crate::executor::volumes::STACK_LABEL;
use crate::oci::bundle::{ANONYMOUS_VOLUMES, Bundle, Plan, VOLUMES_DIR};
use crate::oci::copy_up::copy_volume;
use crate::oci::host_paths::is_empty;
use crate::shim::layout::Layout;
use crate::shim::{self, Record};
use skep_base::sys::error::Context as _;
use skep_base::sys::files::{RealDisk, replace};
use skep_base::sys::tree;
use skep_base::types::labels::DISPOSABLE_VOLUMES;
use skep_base::types::object::{Annotations, MountKind};
use skep_base::types::workload::survey::{Adoption, AnonymousVolume, SlotToName};
use skep_base::types::workload::volumes::given;
use skep_base::types::workload::volumes::transfer::Settings;

/// An anonymous volume on this node.
pub struct Anonymous<'a> {
    pub volume: AnonymousVolume,
    /// The stack or the Compose project of the volume's container. It is empty for a service without a stack.
    pub owner: String,
    source: Storage<'a>,
}

/// Where the data of an anonymous volume is.
enum Storage<'a> {
    /// The data is in this directory, in the bundle of a built-in container.
    Directory(PathBuf),
    /// The data is in an engine's store, in the volume with this generated name.
    Volume(&'a Store, &'a str),
}

/// Returns the anonymous volumes of running tasks, and those of all containers of Compose, running or not.
pub fn list(stores: &Stores) -> Vec<Anonymous<'_>> {
    let mut all = Vec::new();

    // A built-in container keeps its anonymous volumes in its bundle.
    for (dir, plan) in builtin_tasks(&stores.data_dir) {
        let Some((owner, volume)) = of_task(&plan.container_id, &plan.description.labels) else { continue };
        for (index, mount) in plan.description.mounts.iter().enumerate() {
            if !mount.source.is_empty() {
                continue;
            }
            let MountKind::Volume(options) = &mount.kind else { continue };
            let contents = dir.join(ANONYMOUS_VOLUMES).join(index.to_string());
            if contents.is_dir() && options.driver.as_ref().is_none_or(|driver| driver.options.is_empty()) {
                let volume = AnonymousVolume { target: mount.target.clone(), ..volume.clone() };
                all.push(Anonymous { volume, owner: owner.clone(), source: Storage::Directory(contents) });
            }
        }
    }

    // An engine keeps anonymous volumes in its store, under generated names.
    for (store, container) in stores.containers() {
        let described = if !stores.is_own_task(container) {
            of_compose(container)
        } else if container.is_running && std::ptr::eq(store, stores.of_tasks(false)) {
            of_task(&container.id, &container.labels)
        } else {
            None
        };
        let Some((owner, volume)) = described else { continue };
        for mount in &container.mounts {
            let Some(name) = mount.volume.as_deref().filter(|name| is_generated(name)) else { continue };
            let volume = AnonymousVolume { target: mount.target.clone(), ..volume.clone() };
            all.push(Anonymous { volume, owner: owner.clone(), source: Storage::Volume(store, name) });
        }
    }
    all
}

/// Returns those anonymous volumes of running tasks that have data.
pub fn anonymous_data(stores: &Stores) -> Vec<AnonymousVolume> {
    let all = list(stores).into_iter();
    all.filter(|found| found.volume.is_task && has_data(&found.source)).map(|found| found.volume).collect()
}

/// Gives names to the anonymous volumes of the tasks that run in `slots`. Returns the volumes that have one now.
pub fn name_all(stores: &Stores, slots: &BTreeSet<SlotToName>) -> Vec<AnonymousVolume> {
    let mut named = Vec::new();
    for Anonymous { mut volume, source, .. } in list(stores) {
        let is_own = |slot: &&SlotToName| volume.is_task && slot.service == volume.service && slot.slot == volume.slot;
        let Some(slot) = slots.iter().find(is_own) else { continue };
        let labels = slot.disposable.iter().map(|list| (DISPOSABLE_VOLUMES.key.to_owned(), list.clone())).collect();
        let service = Annotations { name: slot.service.clone(), labels, ..Annotations::default() };
        if !given::holds_data(&service, &volume.target) {
            continue;
        }
        let name = given::name_in_slot(&slot.service, slot.slot, &volume.target);
        match adopt(stores, &Adoption { volume: volume.clone(), name, labels: BTreeMap::new() }) {
            Ok(()) => {
                // The volume must stay in the list, so that a repeated request gets the same answer.
                if let Storage::Directory(dir) = source
                    && let Err(error) = fs::create_dir_all(&dir)
                {
                    warn!("cannot create {}: {error}", dir.display());
                }
                volume.target.truncate(volume.target.trim_end_matches('/').len());
                named.push(volume);
            }
            Err(why) => warn!("the data of {} at {} will end with its task: {why}", slot.service, volume.target),
        }
    }
    named
}

/// Returns whether [`name_all`] has given the data of a task's volume to a named one. The task still lists the volume.
pub fn is_named(stores: &Stores, volume: &AnonymousVolume) -> bool {
    let name = given::name_in_slot(&volume.service, volume.slot, &volume.target);
    let Ok(Some(named)) = stores.of_tasks(false).find(&name) else { return false };
    volume.is_task && directory(&named).is_ok_and(|dir| has_adopted(dir, volume))
}

fn has_data(source: &Storage<'_>) -> bool {
    match source {
        Storage::Directory(dir) => !is_empty(dir),
        Storage::Volume(store, name) => {
            let Ok(Some(volume)) = store.find(name) else { return false };
            directory(&volume).is_ok_and(|dir| !is_empty(dir))
        }
    }
}

/// Gives the data of an anonymous volume to a named volume, and creates that volume if necessary.
///
/// Does nothing if the named volume has already adopted this data. Fails if it has other data, or is in use.
pub fn adopt(stores: &Stores, adoption: &Adoption) -> io::Result<()> {
    let Adoption { volume: wanted, name, .. } = adoption;
    let store = stores.of_tasks(false);
    let _lock = lock(&stores.data_dir).context(failed(adoption))?;
    if let Some(existing) = store.find(name)? {
        let dir = directory(&existing)?;
        if has_adopted(dir, wanted) {
            return Ok(());
        }
        if !is_empty(dir) {
            bail!("volume {name} already has data, which is kept");
        }
        if let Some(user) = user_of(stores, store, name) {
            bail!("{user} uses volume {name}");
        }
    }

    let is_wanted =
        |found: &Anonymous| found.volume.container == wanted.container && found.volume.target == wanted.target;
    let found = list(stores).into_iter().find(is_wanted).context(format!(
        "container {:.12} is gone, or has no volume without a name at {}",
        wanted.container, wanted.target
    ))?;
    let (from, generated_name) = match found.source {
        Storage::Directory(dir) => return create_with(stores, adoption, &dir),
        Storage::Volume(from, generated_name) => (from, generated_name),
    };
    let source = from.find(generated_name)?.context(format!("volume {generated_name} is gone"))?;
    if !found.volume.is_task {
        return adopt_copy(stores, adoption, &source);
    }
    let dir = directory(&source)?;
    create_with(stores, adoption, dir)?;
    // The engine deletes this directory with the container, and expects it to be there.
    fs::create_dir(dir).context(failed(adoption))
}

/// Copies the volume of a Compose container, and gives the copy to the named volume. Fails if the container runs before
/// or after the copying.
fn adopt_copy(stores: &Stores, adoption: &Adoption, source: &Located<'_>) -> io::Result<()> {
    let dir = directory(source)?;
    let check_stopped = |store: &Store| match user_of(stores, store, &source.name) {
        Some(user) => {
            let target = &adoption.volume.target;
            bail!("{user} runs, and a copy of its data at {target} could be corrupt; stop it first")
        }
        None => Ok(()),
    };
    check_stopped(source.store)?;

    let staging = match &stores.of_tasks(false).kind {
        StoreKind::Own(data_dir) => data_dir.join(VOLUMES_DIR).join(STAGING),
        StoreKind::Engine(_) | StoreKind::Directory(_) => dir.with_file_name(STAGING),
    };
    let copy = || {
        tree::remove(&staging).context(failed(adoption))?;
        copy_volume(dir, &staging).context(failed(adoption))?;
        // Opening the store again lists its containers as they are now.
        check_stopped(&Store::open(source.store.kind.clone())?)?;
        // The named volume is created last. Otherwise an interrupted copy would leave an empty volume that looks new.
        create_with(stores, adoption, &staging)
    };
    copy().inspect_err(|_| drop(tree::remove(&staging)))
}

/// Creates the named volume if it does not exist, and makes the directory `source` its data.
fn create_with(stores: &Stores, adoption: &Adoption, source: &Path) -> io::Result<()> {
    let settings = Settings { labels: adoption.labels.clone(), ..Settings::default() };
    let volume = stores.of_tasks(false).find_or_create(&adoption.name, &settings, &stores.data_dir)?;
    install(source, directory(&volume)?, &adoption.volume).context(failed(adoption))
}

/// Renames `source` to `target`. It first writes a receipt: a file beside `target` that says where the data came from.
/// The receipt has the inode of `source`, so it matches `target` from the very moment of the rename.
fn install(source: &Path, target: &Path, volume: &AnonymousVolume) -> io::Result<()> {
    replace(&RealDisk, &target.with_file_name(RECEIPT), receipt(volume, source)?.as_bytes())?;
    fs::rename(source, target).map_err(|error| match error.kind() {
        io::ErrorKind::CrossesDevices => io::Error::other("the two volumes are on different file systems"),
        _ => error,
    })?;
    // Sync the volume's directory and the store's, because both may have a new entry.
    for dir in target.ancestors().skip(1).take(2) {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Returns whether `dir` has the data of the anonymous `volume`, according to the file `RECEIPT` beside `dir`.
fn has_adopted(dir: &Path, volume: &AnonymousVolume) -> bool {
    let Ok(saved) = fs::read_to_string(dir.with_file_name(RECEIPT)) else { return false };
    receipt(volume, dir).is_ok_and(|expected| expected == saved)
}

/// Returns the start of the message of a failed adoption.
fn failed(adoption: &Adoption) -> String {
    format!("cannot give the data at {} to volume {}", adoption.volume.target, adoption.name)
}

/// Returns the contents of the file `RECEIPT`, which records that `dir` has the data of `volume`.
fn receipt(volume: &AnonymousVolume, dir: &Path) -> io::Result<String> {
    Ok(format!("{} {} {}\n", fs::metadata(dir)?.ino(), volume.container, volume.target))
}

/// Takes the lock that allows one adoption at a time. All adoptions use the same [`STAGING`] directory.
fn lock(data_dir: &Path) -> io::Result<File> {
    let dir = data_dir.join(VOLUMES_DIR);
    let file = fs::create_dir_all(&dir).and_then(|()| File::open(&dir))?;
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive)?;
    Ok(file)
}

/// Returns the data directory of a plain volume, and fails for any other volume.
fn directory<'a>(volume: &'a Located<'_>) -> io::Result<&'a Path> {
    match &volume.backing {
        Backing::Directory(dir) => Ok(dir),
        _ => bail!("volume {} has a driver or options, so its data must be copied by hand", volume.name),
    }
}

/// Returns the description of a running container or task that mounts the volume `name`, if there is one.
fn user_of(stores: &Stores, store: &Store, name: &str) -> Option<String> {
    if !matches!(store.kind, StoreKind::Own(_)) {
        let mut running = store.containers.iter().filter(|container| container.is_running);
        let container = running.find(|it| it.mounts.iter().any(|mount| mount.volume.as_deref() == Some(name)))?;
        return Some(format!("container {}", container.name));
    }
    for (_, plan) in builtin_tasks(&stores.data_dir) {
        if plan.description.mounts.iter().any(|mount| mount.source == name) {
            return Some(format!("task {}", plan.task));
        }
    }
    let task = shim::processes_with_volume(&stores.data_dir, name).pop()?;
    Some(format!("task {task}"))
}

/// Returns the bundle's directory and the plan of each built-in container that has not ended.
fn builtin_tasks(data_dir: &Path) -> Vec<(PathBuf, Plan)> {
    let layout = Layout::of(data_dir);
    let dirs = layout.task_ids().unwrap_or_default().into_iter().map(|id| layout.task(id));
    let containers = dirs.filter(|dir| Bundle(dir).exists());
    let live = containers.filter(|dir| Record::load(dir).is_some_and(|record| !record.status.state.is_terminal()));
    live.filter_map(|dir| Bundle(&dir).plan().ok().map(|plan| (dir, plan))).collect()
}

/// Returns a task's stack, and a template for the task's anonymous volumes. The caller fills in `target`.
fn of_task(container: &str, labels: &BTreeMap<String, String>) -> Option<(String, AnonymousVolume)> {
    // A one-off task has an empty service id. Its anonymous volumes are not the service's data.
    if labels.get("com.docker.swarm.service.id").is_some_and(String::is_empty) {
        return None;
    }
    // A task's name is `SERVICE.SLOT.ID`. In a global service the node's id takes the place of the slot.
    let slot = labels.get("com.docker.swarm.task.name")?.rsplit('.').nth(1)?;
    let is_global = labels.get(NODE_ID_LABEL).is_some_and(|node| node == slot);
    let volume = AnonymousVolume {
        container: container.to_owned(),
        is_task: true,
        service: labels.get("com.docker.swarm.service.name")?.clone(),
        slot: if is_global { 0 } else { slot.parse().unwrap_or(0) },
        target: String::new(),
    };
    Some((labels.get(STACK_LABEL).cloned().unwrap_or_default(), volume))
}

/// Returns a Compose container's project, and a template for its anonymous volumes. The caller fills in `target`.
/// Returns `None` for any other container, and for one of `docker compose run`.
fn of_compose(container: &Container) -> Option<(String, AnonymousVolume)> {
    let is_one_off = container.label("com.docker.compose.oneoff").is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if is_one_off {
        return None;
    }
    let volume = AnonymousVolume {
        container: container.id.clone(),
        service: container.label("com.docker.compose.service")?.to_owned(),
        slot: container.label("com.docker.compose.container-number").and_then(|it| it.parse().ok()).unwrap_or(1),
        ..AnonymousVolume::default()
    };
    Some((container.label(PROJECT_LABEL)?.to_owned(), volume))
}

/// Returns whether a name was generated: it is 64 hexadecimal digits. podman-compose puts `PROJECT_SERVICE_` in front
/// of the digits (`fix_mount_dict` in its source).
pub fn is_generated(name: &str) -> bool {
    let name = name.rsplit('_').next().unwrap_or(name);
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The file beside a named volume's `_data` that records which anonymous volume the data came from.
const RECEIPT: &str = "adopted";
/// The directory into which a volume is copied. It cannot collide with a volume, because no volume's name begins with a
/// dot.
const STAGING: &str = ".adopting";

//! Locates a volume in the node's own store and in that of an engine, and knows which of them the tasks use.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::containers::{self, Container, ContainerMount, PROJECT_LABEL, labels, text};
use crate::docker::{Engine, Records, if_found};
use crate::executor::choice::ContainerKind;
use crate::executor::container::{DATA_DIR_LABEL, TASK_ID_LABEL};
use crate::executor::stores::{Containers, StoreSetup, docker_roots, podman_root, remember_root};
use crate::executor::volumes::STACK_LABEL;
use crate::linux::procfs;
use crate::oci::emptied;
use crate::oci::host_paths::{MountTable, Resolved, is_network_file_system};
use crate::oci::volumes::{DATA, Volumes};
use skep_base::http::encode_path;
use skep_base::sys::error::Context as _;
use skep_base::types::object::{Driver, VolumeOptions};
use skep_base::types::workload::survey::{Found, SourceKind, WritingContainer};
use skep_base::types::workload::volumes::is_name;
use skep_base::types::workload::volumes::system::is_bind;
use skep_base::types::workload::volumes::transfer::Settings;
use skep_transport::client::connect_unix;

/// All stores of one node. Their containers are listed once, when the stores are opened.
pub struct Stores {
    /// The node's data directory, as an absolute path without symbolic links.
    pub data_dir: PathBuf,
    /// The stores, beginning with the node's own.
    pub(super) all: Vec<Store>,
    /// The index in `all` of the store that the node's containers use.
    pub(super) of_containers: usize,
    pub(super) mounts: MountTable,
}

/// A store of volumes: either the node's own directory, or a Docker or Podman engine.
pub struct Store {
    pub kind: StoreKind,
    /// The engine's containers. The list is empty for the node's own store, because all of its containers are tasks.
    pub(super) containers: Vec<Container>,
}

#[derive(Clone)]
pub enum StoreKind {
    /// The node's own store, which is `volumes/` in this data directory.
    Own(PathBuf),
    /// An engine that runs.
    Engine(Engine),
    /// The data directory of an engine that does not run.
    Directory(PathBuf),
}

/// A volume as it was found in one store.
pub struct Located<'a> {
    pub store: &'a Store,
    pub name: String,
    pub backing: Backing,
    /// The volume's labels. The map is empty if the engine does not run, because the labels cannot be read then.
    pub labels: BTreeMap<String, String>,
    /// The options of the volume's driver.
    pub options: BTreeMap<String, String>,
}

/// Where the data of a volume is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backing {
    /// The data is in this `_data` directory, as for any volume without options. The parent belongs to this volume
    /// alone.
    Directory(PathBuf),
    /// The data is in this directory of the user's, which the volume binds with the option `o=bind`.
    Bound(PathBuf),
    /// The data is on a local file system that is mounted only while a container runs.
    Mounted,
    /// The data is on a file server, or is managed by a plugin.
    Remote,
}

impl Stores {
    /// Opens the node's stores. Fails if an engine should answer and does not.
    pub fn open(data_dir: &Path, setup: &StoreSetup) -> io::Result<Self> {
        let data_dir = data_dir.canonicalize().context("cannot find the data directory")?;
        let mut all = vec![Store { kind: StoreKind::Own(data_dir.clone()), containers: Vec::new() }];
        let engine = engine_of_tasks(&data_dir, setup)?;
        let of_containers = usize::from(engine.is_some());
        let engines = match engine {
            Some(engine) => vec![StoreKind::Engine(engine)],
            None => other_engines(&data_dir, setup)?,
        };
        for kind in engines {
            all.push(Store::open(kind)?);
        }
        Ok(Self { data_dir, all, of_containers, mounts: MountTable::load() })
    }

    /// Returns the store in which a task creates and mounts its volumes. A process always uses the node's own store.
    pub fn of_tasks(&self, is_process: bool) -> &Store {
        &self.all[if is_process { 0 } else { self.of_containers }]
    }

    /// Returns the copy of a volume that has its data. A copy with data is preferred to an empty copy. Otherwise the
    /// copy in the store that the tasks use is preferred.
    pub fn locate(&self, name: &str, is_process: bool) -> io::Result<Option<Located<'_>>> {
        let used = self.of_tasks(is_process);
        let mut ranked = Vec::new();
        for store in &self.all {
            if let Some(copy) = store.find(name)? {
                let is_empty = self.describe(&copy)?.is_empty;
                let is_in_other_store = !std::ptr::eq(store, used);
                ranked.push(((is_empty, is_in_other_store), copy));
            }
        }
        let best = ranked.into_iter().min_by_key(|(rank, _)| *rank);
        Ok(best.map(|(_, copy)| copy))
    }

    /// Returns what a survey reports about a volume, or `None` if no store has it.
    pub fn survey_volume(&self, name: &str, is_process: bool) -> io::Result<Option<Found>> {
        let Some(copy) = self.locate(name, is_process)? else { return Ok(None) };
        if let (StoreKind::Engine(_), Backing::Directory(dir)) = (&copy.store.kind, &copy.backing) {
            remember_root(&self.data_dir, dir);
        }
        let (is_emptied, mount_point) = match &copy.backing {
            Backing::Directory(dir) => (emptied::is_emptied(dir), None),
            Backing::Bound(dir) => (super::emptied::is_emptied(&self.data_dir, dir), self.mounts.point_of(dir)?),
            Backing::Mounted | Backing::Remote => (false, None),
        };
        Ok(Some(Found {
            is_in_other_store: !std::ptr::eq(copy.store, self.of_tasks(is_process)),
            is_emptied,
            mount_point,
            writers: self.writers_of_volume(&copy),
            project: [PROJECT_LABEL, STACK_LABEL].iter().find_map(|key| copy.labels.get(*key).cloned()),
            ..self.describe(&copy)?
        }))
    }

    /// Returns what a survey reports about a path, or `None` if the path is missing.
    pub fn survey_path(&self, path: &Path) -> io::Result<Option<Found>> {
        let Some(found) = self.mounts.survey(path)? else { return Ok(None) };
        let writers = self.writers_of_path(found.real_path.as_deref().map_or(path, Path::new));
        Ok(Some(Found { writers, is_emptied: super::emptied::is_emptied(&self.data_dir, path), ..found }))
    }

    /// Returns the running containers, other than tasks, that can write to a volume by its name or by a path.
    pub fn writers_of_volume(&self, copy: &Located<'_>) -> Vec<WritingContainer> {
        let mut writers = match &copy.backing {
            Backing::Directory(path) | Backing::Bound(path) => self.writers_of_path(&self.resolved(path)),
            Backing::Mounted | Backing::Remote => Vec::new(),
        };
        for (_, container) in self.foreign().filter(|(store, _)| std::ptr::eq(*store, copy.store)) {
            let writes =
                container.mounts.iter().any(|mount| mount.is_writable && mount.volume.as_ref() == Some(&copy.name));
            let writer = container.as_writer();
            if writes && !writers.contains(&writer) {
                writers.push(writer);
            }
        }
        writers
    }

    /// Returns the running containers, other than tasks, that mount `path` or something below it for writing. The path
    /// must not contain symbolic links.
    pub(super) fn writers_of_path(&self, path: &Path) -> Vec<WritingContainer> {
        let mut writers = Vec::new();
        for (store, container) in self.foreign() {
            let writable = container.mounts.iter().filter(|mount| mount.is_writable);
            let mut sources = writable.filter_map(|mount| store.bound_path(mount));
            if sources.any(|source| self.resolved(&source).starts_with(path)) {
                writers.push(container.as_writer());
            }
        }
        writers
    }

    /// Returns the running containers that the managers do not know of, each with its store. These include this node's
    /// old tasks on an engine that the node no longer uses.
    pub(super) fn foreign(&self) -> impl Iterator<Item = (&Store, &Container)> {
        let running = self.containers().filter(|(_, container)| container.is_running);
        running.filter(|(store, container)| {
            if self.is_own_task(container) {
                !std::ptr::eq(*store, self.of_tasks(false))
            } else {
                // A container with this label is a task of another node on this machine.
                container.label(DATA_DIR_LABEL).is_none()
            }
        })
    }

    /// Returns the containers of all stores, each with its store.
    pub(super) fn containers(&self) -> impl Iterator<Item = (&Store, &Container)> {
        self.all.iter().flat_map(|store| store.containers.iter().map(move |container| (store, container)))
    }

    /// Returns whether a container is a task of this node. Having a task id is not enough, because the tasks of Docker
    /// Swarm have that label too. The node must have a record of the task, or a label must name its data directory.
    pub(super) fn is_own_task(&self, container: &Container) -> bool {
        let task = container.label(TASK_ID_LABEL).and_then(|id| id.parse().ok());
        task.is_some_and(|task| Records::of(&self.data_dir).peek(task).is_some())
            || container.label(DATA_DIR_LABEL).is_some_and(|dir| self.resolved(Path::new(dir)) == self.data_dir)
    }

    /// Returns the kind of a copy and whether it is empty, as a survey reports them.
    fn describe(&self, copy: &Located<'_>) -> io::Result<Found> {
        let resolved = match &copy.backing {
            // Do not call `follow`. The store itself may be on a file server, and its volumes still count as local.
            Backing::Directory(dir) => {
                fs::metadata(dir).map_or(Resolved::Missing, |file| Resolved::Local(dir.clone(), file))
            }
            Backing::Bound(device) => self.mounts.follow(device)?,
            Backing::Mounted => Resolved::Missing,
            Backing::Remote => return Ok(Found { kind: SourceKind::Remote, ..Found::default() }),
        };
        // In the node's own store, a directory that cannot be found counts as empty. An engine's directory may have
        // data even so: this process may lack the permission or the mount to see it.
        let is_own = matches!((&copy.store.kind, &copy.backing), (StoreKind::Own(_), Backing::Directory(_)));
        Ok(resolved.describe().unwrap_or_else(|| Found { is_empty: is_own, ..Found::default() }))
    }

    /// Returns `path` with its links resolved, or unchanged if it does not lead to a local file.
    fn resolved(&self, path: &Path) -> PathBuf {
        match self.mounts.follow(path) {
            Ok(Resolved::Local(real_path, _)) => real_path,
            _ => path.to_owned(),
        }
    }
}

impl Store {
    /// Opens a store, and lists its containers.
    pub(super) fn open(kind: StoreKind) -> io::Result<Self> {
        let containers = match &kind {
            StoreKind::Own(_) => Vec::new(),
            StoreKind::Engine(engine) => containers::of_engine(engine)?,
            StoreKind::Directory(root) => containers::of_directory(root),
        };
        Ok(Self { kind, containers })
    }

    /// Looks for a volume in this store.
    pub fn find(&self, name: &str) -> io::Result<Option<Located<'_>>> {
        if !is_name(name) {
            return Ok(None);
        }
        match &self.kind {
            StoreKind::Own(data_dir) => self.find_own(data_dir, name),
            StoreKind::Engine(engine) => self.find_in_engine(engine, name),
            StoreKind::Directory(root) => Ok(self.find_in_directory(root, name)),
        }
    }

    fn find_own(&self, data_dir: &Path, name: &str) -> io::Result<Option<Located<'_>>> {
        let all = Volumes::of(data_dir);
        let data = all.dir(name)?.join(DATA);
        let is_whole = all.is_whole(name)?;
        match all.find(name)? {
            Some(volume) if is_whole => Ok(Some(self.local_volume(name, data, volume.labels, volume.options))),
            _ => Ok(None),
        }
    }

    fn find_in_engine(&self, engine: &Engine, name: &str) -> io::Result<Option<Located<'_>>> {
        let answer = if_found(engine.call("GET", &format!("/volumes/{}", encode_path(name)), None));
        let answer = answer.context(format!("cannot ask {} for volume {name}", engine.name))?;
        let Some(volume) = answer else { return Ok(None) };
        let own_labels = labels(&volume["Labels"]);
        let is_of_plugin = !matches!(volume["Driver"].as_str(), None | Some("" | "local"));
        if is_of_plugin {
            let name = name.to_owned();
            let options = BTreeMap::new();
            return Ok(Some(Located { store: self, name, backing: Backing::Remote, labels: own_labels, options }));
        }
        let data = PathBuf::from(text(&volume["Mountpoint"]));
        Ok(Some(self.local_volume(name, data, own_labels, labels(&volume["Options"]))))
    }

    fn find_in_directory(&self, root: &Path, name: &str) -> Option<Located<'_>> {
        let dir = root.join("volumes").join(name);
        if !dir.join(DATA).is_dir() {
            return None;
        }
        Some(self.local_volume(name, dir.join(DATA), BTreeMap::new(), saved_options(&dir)))
    }

    /// Describes a volume of the `local` driver. `data` is its directory `_data`.
    fn local_volume(
        &self,
        name: &str,
        data: PathBuf,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> Located<'_> {
        Located { store: self, name: name.to_owned(), backing: Backing::of(data, &options), labels, options }
    }

    /// Returns the host path that a container's mount exposes: the source of a bind mount, or the directory that a
    /// volume binds with `o=bind`. Returns `None` for any other volume.
    fn bound_path(&self, mount: &ContainerMount) -> Option<PathBuf> {
        let Some(name) = &mount.volume else { return Some(mount.source.clone()) };
        match self.find(name) {
            Ok(Some(Located { backing: Backing::Bound(device), .. })) => Some(device),
            _ => None,
        }
    }

    /// Returns the volume, and creates it first if it does not exist. A volume that exists keeps its labels and
    /// options.
    pub fn find_or_create(
        &self,
        name: &str,
        Settings { labels, options }: &Settings,
        data_dir: &Path,
    ) -> io::Result<Located<'_>> {
        // This call only checks the name.
        Volumes::of(data_dir).dir(name)?;
        if let Some(found) = self.find(name)? {
            return Ok(found);
        }
        let mut labels = labels.clone();
        match &self.kind {
            StoreKind::Own(data_dir) => {
                let all = Volumes::of(data_dir);
                let driver = Some(Driver { name: String::new(), options: options.clone() });
                labels.remove(DATA_DIR_LABEL);
                all.open(name, &VolumeOptions { labels, driver, ..VolumeOptions::default() })?;
                fs::create_dir_all(all.dir(name)?.join(DATA)).context(format!("cannot create volume {name}"))?;
            }
            StoreKind::Engine(engine) => {
                // `skep uninstall --purge` recognises skep's volumes in the engine by this label.
                labels.insert(DATA_DIR_LABEL.to_owned(), data_dir.to_string_lossy().into_owned());
                let volume = json!({ "Name": name, "Labels": labels, "DriverOpts": options });
                let created = engine.call("POST", "/volumes/create", Some(&volume));
                created.context(format!("cannot create volume {name}"))?;
            }
            StoreKind::Directory(root) => bail!("the engine of {} does not run", root.display()),
        }
        self.find(name)?.context(format!("volume {name} was removed right after its creation"))
    }
}

impl Backing {
    /// Decides from the options of the `local` driver where the data is. `dir` is the volume's directory `_data`.
    pub(super) fn of(dir: PathBuf, options: &BTreeMap<String, String>) -> Self {
        let kind = options.get("type").map_or("", String::as_str);
        let device = options.get("device").map_or("", String::as_str);
        if kind.is_empty() && device.is_empty() {
            Self::Directory(dir)
        } else if is_bind(options) && device.starts_with('/') {
            Self::Bound(device.into())
        } else if is_network_file_system(kind) {
            Self::Remote
        } else {
            Self::Mounted
        }
    }
}

/// Connects to the engine that runs the node's containers. Returns `None` if they use no engine.
fn engine_of_tasks(data_dir: &Path, setup: &StoreSetup) -> io::Result<Option<Engine>> {
    let is_required = match setup.containers {
        Containers::NoEngine => return Ok(None),
        Containers::Engine => true,
        Containers::OptionalEngine => ContainerKind::load(data_dir) == Some(ContainerKind::Engine),
    };
    match setup.sockets.iter().find(|socket| listens(socket)) {
        Some(socket) => connect(socket).map(Some),
        None if is_required => bail!("the node's engine does not run, so its volumes are unknown"),
        None => Ok(None),
    }
}

/// Returns the stores of the engines that the node's tasks do not use. A running engine is reached through its socket,
/// and a stopped engine through its data directory.
fn other_engines(data_dir: &Path, setup: &StoreSetup) -> io::Result<Vec<StoreKind>> {
    // Connecting would make systemd start a stopped Docker, and with it the containers of Compose.
    let would_start = |socket: &Path| socket == Path::new("/run/docker.sock") && !is_dockerd_running();
    let sockets = setup.sockets.iter().filter(|socket| !would_start(socket) && listens(socket));
    let mut sockets: Vec<_> = sockets.filter_map(|socket| socket.canonicalize().ok()).collect();
    sockets.dedup();
    let engines = sockets.iter().map(|socket| connect(socket)).collect::<Result<Vec<_>, _>>()?;

    let docker_runs = engines.iter().any(|engine| !engine.is_podman);
    let podman_runs = engines.iter().any(|engine| engine.is_podman);
    let mut stores: Vec<StoreKind> = engines.into_iter().map(StoreKind::Engine).collect();
    if !docker_runs {
        for root in docker_roots(data_dir) {
            stores.push(StoreKind::Directory(root));
        }
    }
    if !podman_runs {
        stores.push(StoreKind::Directory(podman_root()));
    }
    Ok(stores)
}

/// Returns whether an engine listens on a socket. A timeout counts as listening: the engine runs, but hangs with a full
/// backlog.
fn listens(socket: &Path) -> bool {
    match connect_unix(socket, Duration::from_secs(1)) {
        Ok(_) => true,
        Err(error) => matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut),
    }
}

fn connect(socket: &Path) -> io::Result<Engine> {
    Engine::connect(socket).context(socket.display().to_string())
}

fn is_dockerd_running() -> bool {
    let name = |pid: i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    procfs::processes().any(|process| !process.is_zombie && name(process.id.pid).starts_with("dockerd"))
}

/// Reads the driver's options from `opts.json`, which Docker keeps beside a volume's `_data`. They are empty if the
/// file is missing.
fn saved_options(dir: &Path) -> BTreeMap<String, String> {
    let json = fs::read(dir.join("opts.json")).unwrap_or_default();
    let saved: Value = serde_json::from_slice(&json).unwrap_or_default();
    let keys = [("type", "MountType"), ("device", "MountDevice"), ("o", "MountOpts")];
    keys.into_iter().map(|(key, field)| (key.to_owned(), text(&saved[field]))).collect()
}

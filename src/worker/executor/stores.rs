//! What the daemon knows of the places where its node keeps volumes. `worker::data` looks into them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use skep_base::types::object::{MountKind, Task};
use skep_base::types::workload::volumes::{existing_names, is_disposable, is_name, watched};

/// Goes to a helper of the shim with each job on volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreSetup {
    pub containers: Containers,
    /// Where an engine may listen. A node that runs its containers on an engine uses the first that does.
    pub sockets: Vec<PathBuf>,
}

/// What runs the node's containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Containers {
    /// The built-in executor, or nothing.
    #[default]
    NoEngine,
    Engine,
    /// An engine, if the machine has one.
    OptionalEngine,
}

/// Gives the node's present [`StoreSetup`]. Clones share it.
#[derive(Clone, Default)]
pub struct StoreSlot(Arc<OnceLock<Box<dyn Fn() -> StoreSetup + Send + Sync>>>);

impl StoreSlot {
    /// The first call counts.
    pub fn set(&self, setup: impl Fn() -> StoreSetup + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(setup));
    }

    pub fn get(&self) -> StoreSetup {
        self.0.get().map(|setup| setup()).unwrap_or_default()
    }
}

impl std::fmt::Debug for StoreSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StoreSlot").finish_non_exhaustive()
    }
}

/// Notes the directory of an engine by the `Mountpoint` of one of its volumes. Only a flag of the engine may name it.
pub fn remember_root(data_dir: &Path, mountpoint: &Path) {
    let link = data_dir.join(ENGINE_ROOT_FILE);
    let is_usual = mountpoint.is_absolute() && mountpoint.ends_with("_data");
    let root = mountpoint.ancestors().nth(2).filter(|dir| is_usual && dir.ends_with("volumes")).and_then(Path::parent);
    if let Some(root) = root.filter(|root| fs::read_link(&link).ok().as_deref() != Some(*root)) {
        // After a failure the next volume tries again.
        let _ = (fs::remove_file(&link), std::os::unix::fs::symlink(root, &link));
    }
}

/// The data directories that a Docker which does not run may have. One that is configured hides the default.
pub fn docker_roots(data_dir: &Path) -> Vec<PathBuf> {
    let configured = DOCKER.iter().map(configured_root);
    let mut roots: Vec<_> = configured.flat_map(|root| remapped(&root).into_iter().chain([root])).collect();
    let remembered = fs::read_link(data_dir.join(ENGINE_ROOT_FILE)).ok();
    if let Some(root) = remembered.filter(|root| !roots.contains(root) && *root != podman_root()) {
        roots.insert(0, root);
    }
    roots
}

/// The same for Podman.
pub fn podman_root() -> PathBuf {
    let settings = fs::read_to_string("/etc/containers/storage.conf").unwrap_or_default();
    path_setting(&settings, "graphroot").unwrap_or("/var/lib/containers/storage").into()
}

/// Where the engine of the node's tasks may keep its data. It touches none of these directories.
pub fn engine_roots(data_dir: &Path) -> Vec<PathBuf> {
    let usual = |_| DOCKER.iter().map(configured_root).chain([podman_root()]).collect();
    let mut roots: Vec<_> = fs::read_link(data_dir.join(ENGINE_ROOT_FILE)).map_or_else(usual, |root| vec![root]);
    if roots != [podman_root()] {
        roots.push(containerd_root());
    }
    roots
}

/// From version 29 on, a new Docker keeps its images and the containers' layers here, whatever its `data-root` says
/// (docker/cli issue 6645).
fn containerd_root() -> PathBuf {
    let settings = fs::read_to_string("/etc/containerd/config.toml").unwrap_or_default();
    // Plugins have a `root` too, in tables of their own.
    let top_level: Vec<&str> = settings.lines().take_while(|line| !line.trim_start().starts_with('[')).collect();
    path_setting(&top_level.join("\n"), "root").unwrap_or("/var/lib/containerd").into()
}

fn configured_root((settings, default): &(&str, &str)) -> PathBuf {
    let settings: serde_json::Value =
        fs::read(settings).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let named = ["data-root", "graph"].iter().find_map(|key| settings[key].as_str().filter(|it| it.starts_with('/')));
    PathBuf::from(named.unwrap_or(default))
}

/// Refuses a volume that the node has only in the store which the task does not use, because the task would get an empty
/// one. A disposable volume passes, and so does a claim that says that the volume is yet to be created.
pub fn check_other_store<E: From<io::Error>>(
    task: &Task,
    hostname: &str,
    mut is_only_there: impl FnMut(&str) -> Result<bool, E>,
) -> Result<(), E> {
    let claimed = watched(task);
    for mount in task.spec.container().into_iter().flat_map(|container| container.local_volumes()) {
        let name = &mount.source;
        // The files of a volume with options are in no store.
        let driver = if let MountKind::Volume(volume) = &mount.kind { volume.driver.as_ref() } else { None };
        let has_options = driver.is_some_and(|driver| !driver.options.is_empty());
        let is_new = (has_options || claimed.contains_key(name)) && !existing_names(task).any(|it| it == name);
        if is_name(name) && !is_new && !is_disposable(&task.service_annotations.labels, mount) && is_only_there(name)? {
            return Err(E::from(io::Error::other(format!(
                "volume {name} is in this node's other store (an engine's volumes and skep's own are apart); `skep volume \
                 move {name} {hostname}` brings it over, and the label skep.volumes.disposable={} starts without it",
                mount.target
            ))));
        }
    }
    Ok(())
}

/// With `userns-remap` Docker keeps everything in a directory such as `100000.100000`.
fn remapped(root: &Path) -> Vec<PathBuf> {
    let is_ids =
        |name: &str| name.split_once('.').is_some_and(|ids| [ids.0, ids.1].iter().all(|id| id.parse::<u32>().is_ok()));
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_ids)).map(|entry| entry.path()).collect()
}

/// Returns the absolute path that a key of a TOML file has.
fn path_setting<'a>(settings: &'a str, key: &str) -> Option<&'a str> {
    let value = settings.lines().find_map(|line| line.trim().strip_prefix(key)?.trim().strip_prefix('='))?;
    value.split(['"', '\'']).nth(1).filter(|path| path.starts_with('/'))
}

/// In the data directory. It is a symbolic link, which no loss of power leaves empty.
pub const ENGINE_ROOT_FILE: &str = "engine-directory";
/// The settings and the default directory of a package, and of the snap.
const DOCKER: [(&str, &str); 2] = [
    ("/etc/docker/daemon.json", "/var/lib/docker"),
    ("/var/snap/docker/current/config/daemon.json", "/var/snap/docker/common/var-lib-docker"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, Mount, Runtime};
    use skep_base::types::workload::volumes::{EXISTING_LABEL, WATCHED_LABEL};

    #[test]
    fn a_volume_in_the_other_store_rejects_a_task_unless_it_may_start_empty() {
        let mount = |name: &str| Mount {
            kind: MountKind::Volume(Default::default()),
            source: name.to_owned(),
            target: format!("/{name}"),
            read_only: false,
            consistency: Default::default(),
        };
        let mut task = Task::default();
        let container = ContainerSpec { mounts: vec![mount("db"), mount("new")], ..ContainerSpec::default() };
        task.spec.runtime = Runtime::Container(container.into());
        let check = |task: &Task| {
            check_other_store(task, "n1", |name| io::Result::Ok(name == "db")).map_err(|error| error.to_string())
        };
        let is_refused = |task: &Task| check(task).is_err_and(|error| error.contains("`skep volume move db n1`"));
        assert!(is_refused(&task));
        let mut disposable = task.clone();
        disposable.service_annotations.labels.insert("skep.volumes.disposable".to_owned(), "/db".to_owned());
        assert_eq!(check(&disposable), Ok(()));
        task.annotations.labels.insert(WATCHED_LABEL.to_owned(), r#"{"db": false}"#.to_owned());
        assert_eq!(check(&task), Ok(()));
        task.annotations.labels.insert(EXISTING_LABEL.to_owned(), "new,db".to_owned());
        assert!(is_refused(&task));
    }

    #[test]
    fn podmans_directory_is_not_read_from_a_comment() {
        assert_eq!(
            path_setting("[storage]\n# graphroot = \"/old\"\n graphroot = \"/srv/a b\" # x\n", "graphroot"),
            Some("/srv/a b")
        );
        assert_eq!(path_setting("[storage]\n#graphroot = \"/old\"\n", "graphroot"), None);
    }
}

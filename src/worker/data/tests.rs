use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::path::Path;

use serde_json::json;
use tempfile::TempDir;

use super::stores::{Store, StoreKind};
use super::*;
use crate::executor::container::DATA_DIR_LABEL;
use crate::executor::stores::{Containers, StoreSetup};
use crate::oci::host_paths::MountTable;
use skep_base::types::workload::survey::{Adoption, Query, SourceKind, Survey};

/// A node with built-in containers in `skep/`, and the directory `docker/` of an engine that does not run.
struct Fixture(TempDir);

impl Fixture {
    fn new(files: &[&str]) -> Self {
        let node = Self(tempfile::tempdir().unwrap());
        for name in files.iter().chain(&["skep/"]) {
            let (dir, file) = name.rsplit_once('/').unwrap();
            fs::create_dir_all(node.path(dir)).unwrap();
            if !file.is_empty() {
                fs::write(node.path(name), name).unwrap();
            }
        }
        node
    }

    fn path(&self, name: &str) -> String {
        self.0.path().canonicalize().unwrap().join(name).to_str().unwrap().to_owned()
    }

    /// A container of the project `app`. Each mount is a volume's name or a path, and ends with `:ro` if it is
    /// read-only.
    fn container(&self, name: &str, mounts: &[&str]) {
        let mount = |text: &&str| {
            let source = text.trim_end_matches(":ro");
            let kind = if source.starts_with('/') { "bind" } else { "volume" };
            let it = json!({ "Type": kind, "Name": source, "Source": source, "Destination": "/data", "RW": source == *text });
            ((*text).to_owned(), it)
        };
        let labels = json!({ "com.docker.compose.project": "app", "com.docker.compose.service": name });
        let mounts: serde_json::Map<_, _> = mounts.iter().map(mount).collect();
        let config =
            json!({ "ID": name, "Name": format!("/{name}"), "Config": { "Labels": labels }, "MountPoints": mounts });
        fs::create_dir_all(self.path(&format!("docker/containers/{name}"))).unwrap();
        fs::write(self.path(&format!("docker/containers/{name}/config.v2.json")), config.to_string()).unwrap();
    }

    fn stores(&self, running: &[&str]) -> Stores {
        let own = Store::open(StoreKind::Own(self.path("skep").into())).unwrap();
        let mut docker = Store::open(StoreKind::Directory(self.path("docker").into())).unwrap();
        docker.containers.sort_by_key(|it| it.name.clone());
        for container in &mut docker.containers {
            container.is_running = running.contains(&container.name.as_str());
        }
        let mounts = MountTable::parse(&format!("/dev/a / ext4 rw\nnas:/ {} nfs4 rw", self.path("nas")));
        Stores { data_dir: self.path("skep").into(), all: vec![own, docker], of_containers: 0, mounts }
    }
}

fn check(stores: &Stores, sources: &[&str]) -> Survey {
    let sources = sources.iter().map(|it| (*it).to_owned()).collect();
    survey::answer(stores, &Query { sources, project: Some("app".to_owned()), ..Query::default() }).unwrap()
}

#[test]
fn the_copy_that_tasks_use_counts_unless_only_the_other_has_data() {
    let node = Fixture::new(&[
        "skep/volumes/both/_data/f",
        "docker/volumes/both/_data/f",
        "skep/volumes/new/_data/",
        "docker/volumes/new/_data/f",
        "skep/volumes/empty/_data/",
        "docker/volumes/empty/_data/",
        "docker/volumes/old/_data/f",
    ]);
    let found = check(&node.stores(&[]), &["both", "new", "empty", "old", "none", "../skep"]).found;
    let found: Vec<_> = found.iter().map(|(name, it)| (name.as_str(), it.is_in_other_store, it.is_empty)).collect();
    assert_eq!(found, [("both", false, false), ("empty", false, true), ("new", true, false), ("old", true, false)]);
}

#[test]
fn a_path_is_followed_through_links_but_not_into_a_network_file_system() {
    let node = Fixture::new(&["srv/file", "srv/empty/"]);
    for (link, target) in [("share", "../nas/missing"), ("up", "../srv/./empty/"), ("loop", "loop")] {
        symlink(target, node.path(&format!("srv/{link}"))).unwrap();
    }
    let kind = |name: &str| {
        let claim = format!("app:{}", node.path(name));
        check(&node.stores(&[]), &[&claim]).found.remove(&claim).map(|it| (it.kind, it.is_empty))
    };
    assert_eq!(kind("srv/file"), Some((SourceKind::File, false)));
    assert_eq!(kind("srv/up"), Some((SourceKind::Directory, true)));
    assert_eq!(kind("srv/share/below"), Some((SourceKind::Remote, false)));
    assert_eq!(["srv/loop", "srv/file/below", "srv/none"].map(kind), [None; 3]);
}

#[test]
fn a_writer_runs_and_mounts_the_source_or_a_part_of_it_for_writing() {
    let node = Fixture::new(&["srv/data/sub/", "docker/volumes/db/_data/f", "docker/volumes/bound/_data/"]);
    let data = node.path("srv/data");
    let options = json!({ "MountType": "none", "MountOpts": "bind", "MountDevice": data });
    fs::write(node.path("docker/volumes/bound/opts.json"), options.to_string()).unwrap();
    symlink("data/sub", node.path("srv/link")).unwrap();
    node.container("above", &[&node.path("srv")]);
    node.container("below", &[&node.path("srv/link"), "db"]);
    node.container("bound", &["bound"]);
    node.container("reader", &[&format!("{data}:ro"), "db:ro"]);
    node.container("stopped", &[&data, "db"]);
    let mut stores = node.stores(&["above", "below", "bound", "reader"]);
    let writers = |stores: &Stores, source: &str| {
        check(stores, &[source]).found[source].writers.iter().map(|it| it.container.clone()).collect::<Vec<_>>()
    };
    assert_eq!(writers(&stores, &data), ["below", "bound"]);
    assert_eq!(writers(&stores, "db"), ["below"]);
    assert_eq!(check(&stores, &[]).project_containers.len(), 4);
    stores.all[1].containers[1].labels.insert(DATA_DIR_LABEL.to_owned(), node.path("skep"));
    assert_eq!(writers(&stores, "db"), ["below"], "a task on an engine that the node has given up");
    stores.of_containers = 1;
    assert_eq!(writers(&stores, "db"), [""; 0], "a task that the managers know");
}

#[test]
fn an_engine_that_should_run_and_does_not_is_an_error() {
    let node = Fixture::new(&[]);
    let setup = StoreSetup { containers: Containers::Engine, sockets: vec![node.path("socket").into()] };
    let error = survey(Path::new(&node.path("skep")), setup, Query::default()).unwrap_err().to_string();
    assert!(error.contains("engine does not run"), "{error}");
}

#[test]
fn an_anonymous_volume_of_compose_is_copied_once_and_replaces_no_data() {
    let made_up = format!("app_db_{}", "ab".repeat(32));
    let old = format!("docker/volumes/{made_up}/_data");
    let node = Fixture::new(&[&format!("{old}/dir/file"), "skep/volumes/taken/_data/f"]);
    let old = node.path(&old);
    let new = node.path("skep/volumes/new/_data");
    let sparse = File::create(format!("{old}/sparse")).unwrap();
    sparse.write_all_at(b"middle", 4 << 20).and_then(|()| sparse.set_len(8 << 20)).unwrap();
    fs::hard_link(format!("{old}/sparse"), format!("{old}/dir/same")).unwrap();
    symlink("dir/file", format!("{old}/link")).unwrap();
    fs::set_permissions(&old, fs::Permissions::from_mode(0o750)).unwrap();
    node.container("db", &[&made_up, "named"]);
    let [volume] = check(&node.stores(&[]), &[]).anonymous.try_into().unwrap();
    assert_eq!((volume.service.as_str(), volume.slot, volume.target.as_str()), ("db", 1, "/data"));
    let adopt = |name: &str, running| {
        adopt(&node.stores(running), &Adoption { volume: volume.clone(), name: name.to_owned(), ..Adoption::default() })
    };
    assert!(adopt("new", &["db"]).unwrap_err().to_string().contains("container db runs") && !Path::new(&new).exists());
    assert!(adopt("taken", &[]).unwrap_err().to_string().contains("already has data"));
    adopt("new", &[]).unwrap();
    let copied = fs::metadata(format!("{new}/sparse")).unwrap();
    assert!(copied.nlink() == 2 && copied.blocks() < 1024, "{copied:?}");
    assert!(fs::read(format!("{new}/sparse")).unwrap() == fs::read(format!("{old}/sparse")).unwrap());
    assert_eq!(fs::metadata(&new).unwrap().mode() & 0o777, 0o750);
    File::create(format!("{new}/link")).unwrap().write_all(b"newer").unwrap();
    adopt("new", &[]).unwrap();
    assert_eq!(fs::read(format!("{new}/dir/file")).unwrap(), b"newer");
    assert_ne!(fs::read(format!("{old}/dir/file")).unwrap(), b"newer");
}

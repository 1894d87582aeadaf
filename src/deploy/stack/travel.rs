//! Turns the small, read-only bind mounts of a Compose project into secrets, so that any node has their files.
//!
//! Such a mount is said to travel with its service. A file becomes one secret. A directory becomes an [`Archive`].
//! A file also becomes an archive if it is empty or too large for one secret. When the data changes, the plan creates
//! a new version of the secret, and the service's tasks are replaced.
//!
//! The module `storage` handles the mounts that stay bind mounts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::node::{Node, Warnings};
use super::plan::{DeployPlan, Existing};
use super::step::Step;
use super::travel_advice::Unsent;
use super::travel_read::{Obstacle, Owner, read};
use super::{DataDefinition, DataSpec, NAMESPACE_LABEL, ServiceDefinition, Stack};
use skep_base::types::Kind;
use skep_base::types::labels::{FILES_OWNER, SECRET_ARCHIVES};
use skep_base::types::limits::MAX_SECRET_BYTES;
use skep_base::types::object::{
    Annotations, FileTarget, Mount, MountKind, MountPropagation, Runtime, SecretReference, Sensitive, Service,
    ServiceSpec,
};
use skep_base::types::workload::archive::{self, Archive, Contents, Entry};
use skep_base::types::workload::docker_socket::clean;
use skep_base::types::workload::volumes::is_shared;
use skep_base::types::workload::volumes::system::is_bind;

/// Returns the sources of the writable bind mounts in `root`. Call it before the services of inactive profiles are
/// removed, because those services write to their mounts when they run later.
pub(super) fn written_sources(root: &Node) -> Vec<PathBuf> {
    let mut written = Vec::new();
    for (_, service) in root.entries_of("services") {
        for mount in service.items_of("volumes") {
            if let Some(source) = writable_bind_source(mount) {
                written.push(PathBuf::from(source));
            }
        }
    }
    written
}

/// Returns the source of one item of a service's `volumes`, if the item is a writable bind mount.
fn writable_bind_source(mount: &Node) -> Option<&str> {
    let mount_type = mount.get("type")?.text().ok()?;
    let is_read_only = mount.get("read_only").is_some_and(|node| node.boolean().unwrap_or(false));
    if mount_type != "bind" || is_read_only {
        return None;
    }
    mount.get("source")?.text().ok()
}

/// Replaces each small, read-only bind mount of the project by secrets that hold the mount's files. Each replaced
/// mount is recorded in the field `travelled` of its service. Returns the read-only mounts that stay.
///
/// `services` lists all services of the swarm.
pub(super) fn pack(stack: &mut Stack, services: &[Service], warnings: &mut Warnings) -> Vec<Unsent> {
    let Some(given_directory) = stack.directory.as_deref().map(Path::new) else { return Vec::new() };
    let real_directory = real_path(given_directory);
    let written = written_paths(stack, given_directory, &real_directory, services);
    let mut packer = Packer {
        stack: &stack.name,
        directory: real_directory,
        written,
        packed: BTreeMap::new(),
        data: &mut stack.data,
        unsent: Vec::new(),
    };
    for service in &mut stack.services {
        let name = &service.spec.annotations.name;
        let old = services.iter().map(|deployed| &deployed.spec).find(|spec| spec.annotations.name == *name);
        packer.pack_mounts(service, old, warnings);
    }
    packer.unsent
}

/// Adds steps that remove the unused secrets which earlier deploys have made from mounts. A secret is still in use if
/// the plan has a step for it, or if a service's current or previous spec refers to it.
pub(super) fn remove_unused(stack: &Stack, existing: &Existing, plan: &mut DeployPlan) {
    let mut in_use: BTreeSet<_> = plan.steps.iter().filter_map(|step| step.id).collect();
    for service in &existing.services {
        in_use.extend(secret_references(&service.spec).iter().map(|reference| reference.secret_id));
        if let Some(previous_spec) = &service.previous_spec {
            in_use.extend(secret_references(previous_spec).iter().map(|reference| reference.secret_id));
        }
    }

    for stored in existing.data.iter().filter(|stored| stored.kind == Kind::Secret) {
        let Annotations { name, labels, .. } = &stored.annotations;
        let is_from_mount = labels.contains_key(SOURCE_LABEL) && labels.get(NAMESPACE_LABEL) == Some(&stack.name);
        if is_from_mount && !in_use.contains(&stored.id) {
            plan.steps.push(Step::removal(Kind::Secret, name, stored.id));
        }
    }
}

/// Reads the sources of mounts, and declares secrets for them.
struct Packer<'a> {
    stack: &'a str,
    /// The project's directory, with symbolic links resolved.
    directory: PathBuf,
    /// The paths to which some service writes, with symbolic links resolved.
    written: Vec<PathBuf>,
    /// The result of packing each source path for each owner. It is kept so that all services get the same data.
    packed: BTreeMap<(PathBuf, Option<Owner>), Result<Packed, Obstacle>>,
    /// The stack's secrets and configs, to which the new secrets are added.
    data: &'a mut Vec<DataDefinition>,
    unsent: Vec<Unsent>,
}

/// The data of a mount's source, in a form that secrets can hold.
#[derive(Clone)]
enum Packed {
    /// A single file: its owner and mode, and its bytes.
    File(FileTarget, Vec<u8>),
    /// An archive, split into chunks. Each chunk becomes one secret.
    Archive(Vec<Vec<u8>>),
}

impl Packed {
    /// Returns `Packed::File` if the archive holds just one file, and that file fits into a secret and is not empty.
    /// Any other archive is split into chunks.
    fn of(archive: Archive) -> Self {
        if let [only_entry] = archive.0.as_slice()
            && let Contents::File(bytes) = &only_entry.contents
            && !bytes.is_empty()
            && bytes.len() < MAX_SECRET_BYTES
        {
            let Entry { mode, uid, gid, .. } = only_entry;
            // `secret_files` fills in the name, which differs from mount to mount.
            let target = FileTarget { name: String::new(), uid: uid.to_string(), gid: gid.to_string(), mode: *mode };
            return Self::File(target, bytes.clone());
        }
        Self::Archive(archive.parts())
    }

    /// Returns whether some file or directory is closed to other users.
    fn has_private_entry(&self) -> bool {
        let is_private = |mode: u32| mode & 0o004 == 0;
        match self {
            Self::File(target, _) => is_private(target.mode),
            Self::Archive(chunks) => {
                let archive = Archive::decode(&chunks.concat()).unwrap_or_default();
                archive.0.iter().any(|entry| is_private(entry.mode))
            }
        }
    }

    /// Returns the target and the bytes of each secret that is needed to replace `mount`.
    fn secret_files(&self, mount: &Mount) -> Vec<(FileTarget, &Vec<u8>)> {
        let path = clean(&mount.target).display().to_string();
        match self {
            Self::File(target, bytes) => vec![(FileTarget { name: path, ..target.clone() }, bytes)],
            Self::Archive(chunks) => {
                let mut files = Vec::new();
                for (number, bytes) in (0..).zip(chunks) {
                    let name = archive::part_target(&path, number);
                    files.push((FileTarget { name, uid: "0".to_owned(), gid: "0".to_owned(), mode: 0o400 }, bytes));
                }
                files
            }
        }
    }
}

impl Packer<'_> {
    /// Replaces each eligible mount of one service by secrets. `old` is the service's deployed spec.
    fn pack_mounts(&mut self, service: &mut ServiceDefinition, old: Option<&ServiceSpec>, warnings: &mut Warnings) {
        let owner = FILES_OWNER.of(&service.spec.annotations.labels);

        for mount in mounts(&service.spec).to_vec() {
            if !is_plain_read_only_bind(&mount) || is_shared(&service.spec.annotations.labels, &mount) {
                continue;
            }
            let source = real_path(Path::new(&mount.source));
            let is_deployed_as_bind = old.is_some_and(|old| has_bind_at(old, &mount));
            let packed = match self.pack_source(&source, owner) {
                Ok(_) if is_deployed_as_bind => Err(Obstacle::Deployed),
                packed => packed,
            };
            match packed {
                Ok(packed) => {
                    // Docker Desktop lets every user of a container read a mounted file, and Linux does not.
                    if !cfg!(node) && owner.is_none() && packed.has_private_entry() {
                        let what = format!("{} has files that only root and their owner can read", mount.source);
                        let remedy = format!("the label {} gives them to the container's user", FILES_OWNER.key);
                        warnings.remark(&service.location, format!("{what}; {remedy}"));
                    }
                    self.replace(service, mount, &source, &packed);
                }
                Err(obstacle) => {
                    // Nobody expects data, such as a database, to become secrets, unless an earlier deploy did that.
                    let was_secrets_before = old.is_some_and(|old| has_travelled(old, &mount));
                    self.unsent.push(Unsent {
                        service: service.key.clone(),
                        is_unexpected: was_secrets_before || !(is_deployed_as_bind || obstacle.suggests_data()),
                        is_written: self.written.iter().any(|path| source.starts_with(path)),
                        mount,
                        obstacle,
                    });
                }
            }
        }
    }

    /// Reads `source` into a form that secrets can hold, or returns the reason why it must stay a bind mount.
    fn pack_source(&mut self, source: &Path, owner: Option<Owner>) -> Result<Packed, Obstacle> {
        // If the project's directory is `/`, no mount is eligible. Every path is inside such a project, so even
        // `/etc/localtime` would be copied from the client's machine.
        if self.directory.parent().is_none() || !source.starts_with(&self.directory) {
            return Err(Obstacle::Outside);
        }
        if let Some(path) = self.written.iter().find(|path| path.starts_with(source) || source.starts_with(path)) {
            return Err(Obstacle::Written(path.clone()));
        }
        // Each source is read only once, so that all services get the same data.
        let cached =
            self.packed.entry((source.to_owned(), owner)).or_insert_with(|| read(source, owner).map(Packed::of));
        cached.clone()
    }

    /// Replaces `mount` in the service's spec by secrets that hold `packed`, and declares those secrets in the stack.
    fn replace(&mut self, service: &mut ServiceDefinition, mount: Mount, source: &Path, packed: &Packed) {
        let Runtime::Container(container) = &mut service.spec.task.runtime else { return };
        if matches!(packed, Packed::Archive(_)) {
            service.spec.annotations.labels.insert(SECRET_ARCHIVES.key.to_owned(), true.to_string());
        }

        // The secret is named after the relative path, so that a deploy from another checkout changes nothing.
        let path_in_project = source.strip_prefix(&self.directory).unwrap_or(source);
        let relative = Path::new(".").join(path_in_project);
        let owner = FILES_OWNER.of(&service.spec.annotations.labels);
        let secret_files = packed.secret_files(&mount);
        for (number, (target, bytes)) in secret_files.into_iter().enumerate() {
            let name = secret_name(self.stack, &relative, owner, number);
            // Another mount of the same source may have declared the secret already.
            let is_declared = self.data.iter().any(|data| data.kind == Kind::Secret && data.name == name);
            if !is_declared {
                let spec = Some(secret_spec(self.stack, &name, &relative, bytes));
                let location = service.location.clone();
                self.data.push(DataDefinition { location, kind: Kind::Secret, name: name.clone(), spec });
            }
            let reference = SecretReference { secret_name: name, target: Some(target), ..SecretReference::default() };
            container.secrets.push(reference);
        }

        container.mounts.retain(|other| *other != mount);
        service.travelled.push(mount);
    }
}

/// Returns whether `mount` is a read-only bind mount with default propagation. Its source and target must be absolute
/// paths, and its target must also be valid as the target of a secret.
fn is_plain_read_only_bind(mount: &Mount) -> bool {
    let MountKind::Bind(bind) = &mount.kind else { return false };
    if !mount.read_only || bind.propagation != MountPropagation::default() {
        return false;
    }
    if !mount.source.starts_with('/') || !mount.target.starts_with('/') {
        return false;
    }
    // The target of a secret must end in a file name, and cannot be a template.
    let has_file_name = clean(&mount.target).file_name().is_some();
    let is_template = mount.target.contains("{{");
    has_file_name && !is_template && !mount.target.contains(char::is_control)
}

/// Returns the spec of a secret of `stack` that holds `bytes`, which come from the path `relative` in the project.
fn secret_spec(stack: &str, name: &str, relative: &Path, bytes: &[u8]) -> DataSpec {
    let mut annotations = Annotations { name: name.to_owned(), ..Annotations::default() };
    annotations.labels.insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
    annotations.labels.insert(SOURCE_LABEL.to_owned(), relative.display().to_string());
    DataSpec { annotations, templating: None, data: Sensitive(bytes.to_vec()) }
}

/// Returns the real paths to which some service writes. `given_directory` is the project's directory as the user gave
/// it, and `real_directory` is the same directory with symbolic links resolved.
///
/// A deployed service that the stack's files do not declare contributes only its paths inside the project. Such a
/// service might mount `/` or `/home`, but then it is usually a tool, such as a backup program.
fn written_paths(stack: &Stack, given_directory: &Path, real_directory: &Path, services: &[Service]) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = stack.services.iter().flat_map(|service| writable_paths(&service.spec)).collect();
    paths.extend(stack.written_sources.iter().cloned());

    let declared: BTreeSet<_> = stack.services.iter().map(|service| &service.spec.annotations.name).collect();
    let is_in_project = |path: &PathBuf| path.starts_with(given_directory) || path.starts_with(real_directory);
    for deployed in services {
        if !declared.contains(&deployed.spec.annotations.name) {
            let deployed_paths = writable_paths(&deployed.spec);
            paths.extend(deployed_paths.into_iter().filter(is_in_project));
        }
    }

    paths.retain(|path| path.is_absolute());
    paths.iter().map(|path| real_path(path)).collect()
}

/// Returns the paths that a spec mounts for writing, as bind mounts or through volumes that bind a directory.
fn writable_paths(spec: &ServiceSpec) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for mount in mounts(spec).iter().filter(|mount| !mount.read_only) {
        match &mount.kind {
            MountKind::Bind(_) => paths.push(PathBuf::from(&mount.source)),
            MountKind::Volume(volume) => {
                if let Some(driver) = &volume.driver
                    && is_bind(&driver.options)
                    && let Some(device) = driver.options.get("device")
                {
                    paths.push(PathBuf::from(device));
                }
            }
            _ => {}
        }
    }
    paths
}

/// Resolves the symbolic links in `path`, even if its last components do not exist. Those components stay unchanged.
fn real_path(path: &Path) -> PathBuf {
    for ancestor in path.ancestors() {
        if let Ok(real) = ancestor.canonicalize()
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            return real.join(rest).components().collect();
        }
    }
    path.to_owned()
}

fn mounts(spec: &ServiceSpec) -> &[Mount] {
    spec.task.container().map_or(&[], |container| &container.mounts)
}

fn secret_references(spec: &ServiceSpec) -> &[SecretReference] {
    spec.task.container().map_or(&[], |container| &container.secrets)
}

/// Returns whether the deployed spec `old` has a bind mount at the target of `mount`.
fn has_bind_at(old: &ServiceSpec, mount: &Mount) -> bool {
    let target = clean(&mount.target);
    mounts(old).iter().any(|other| matches!(other.kind, MountKind::Bind(_)) && clean(&other.target) == target)
}

/// Returns whether the deployed spec `old` gets secrets at the target of `mount`.
fn has_travelled(old: &ServiceSpec, mount: &Mount) -> bool {
    for secret in secret_references(old) {
        let Some(target) = &secret.target else { continue };
        // The secrets of an archive have targets inside the mounted directory, such as `/conf/.skep-archive-0`.
        let mounted_path = match archive::split_target(&target.name) {
            Some((directory, _)) => directory,
            None => target.name.as_str(),
        };
        if Path::new(mounted_path) == clean(&mount.target) {
            return true;
        }
    }
    false
}

/// Returns the name of the secret that holds chunk number `part` of the mount whose path in the project is `relative`.
///
/// The name is short enough to take a version suffix, such as `.v2`. The name ends in a hash, because two paths can
/// look equal once they are shortened and their special characters are replaced.
fn secret_name(stack: &str, relative: &Path, owner: Option<Owner>, part: usize) -> String {
    let file_name = match relative.file_name() {
        Some(name) => name.to_string_lossy().into_owned(),
        None => "project".to_owned(),
    };
    let is_special = |character: char| !character.is_ascii_alphanumeric() && !"._-".contains(character);
    let safe_name = file_name.replace(is_special, "-");

    // Two services may get the same path with different owners, and an archive holds its owners.
    let owner_suffix = owner.map(|(uid, gid)| format!("\0{uid}:{gid}")).unwrap_or_default();
    let identity = format!("{stack}\0{}\0{part}{owner_suffix}", relative.display());
    // The upper 48 bits of the hash give 12 hexadecimal digits.
    let short_hash = xxhash_rust::xxh3::xxh3_64(identity.as_bytes()) >> 16;
    format!("{stack:.24}_{safe_name:.20}-{short_hash:012x}")
}

/// The label that marks a secret which was made from a mount. Its value is the mount's path within the project.
const SOURCE_LABEL: &str = skep_manager::revisions::rollback::MOUNTED_FROM_LABEL;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use tempfile::TempDir;

    use super::*;
    use crate::stack::plan::StoredData;
    use crate::stack::tests::Directory;
    use crate::stack::{Dialect, Input, Project, Source, travel_advice};
    use skep_base::types::ObjectId;
    use skep_base::types::workload::archive::MAX_BYTES;

    /// Creates the project `app`, and beside it the file `outside`.
    fn files() -> TempDir {
        let top = tempfile::tempdir().unwrap();
        let app = top.path().join("app");
        for dir in ["conf/sub", "pipes"] {
            fs::create_dir_all(app.join(dir)).unwrap();
        }
        for (name, bytes) in [
            ("file", 1),
            ("conf/a", 1),
            ("empty", 0),
            ("limit", MAX_BYTES),
            ("large", MAX_BYTES + 1),
            ("../outside", 1),
        ] {
            fs::write(app.join(name), vec![b'x'; bytes]).unwrap();
        }
        for (to, name) in [("conf", "alias"), ("../outside", "escape")] {
            symlink(to, app.join(name)).unwrap();
        }
        // rustix has no `mkfifoat` on macOS.
        assert!(std::process::Command::new("mkfifo").arg(app.join("pipes/pipe")).status().unwrap().success());
        top
    }

    fn load(top: &TempDir, services: &str) -> Stack {
        let input = Input {
            files: vec![Source { name: "1".to_owned(), text: format!("services: {{{services}}}") }],
            env_files: Vec::new(),
            swarm_variables: BTreeMap::new(),
            searched_from: None,
            environment: BTreeMap::new(),
            profiles: Vec::new(),
            directory: top.path().join("app"),
            name: None,
            dialect: Dialect::Compose,
        };
        let warnings = &mut Warnings::default();
        Project::load(input, &Directory, warnings).unwrap().stack("app", &Directory, warnings).unwrap()
    }

    fn deployed(stack: &Stack) -> Vec<Service> {
        stack.services.iter().map(|service| Service { spec: service.spec.clone(), ..Service::default() }).collect()
    }

    /// Packs the stack, and returns the targets of the first service's secrets, followed by the warnings.
    fn check(mut stack: Stack, existing: &[Service]) -> Vec<String> {
        let mut warnings = Warnings::default();
        let unsent = pack(&mut stack, existing, &mut warnings);
        travel_advice::warn(&stack, &unsent, |_| false, &mut warnings);
        let secrets = &stack.services[0].spec.task.container().unwrap().secrets;
        secrets.iter().map(|it| it.target.clone().unwrap().name).chain(warnings.messages()).collect()
    }

    fn service(source: &str) -> String {
        format!("a: {{image: i, volumes: ['{source}:/t:ro']}}")
    }

    #[test]
    fn only_small_sources_inside_the_project_travel() {
        let top = files();
        let check = |source: &str| check(load(&top, &service(source)), &[]);
        assert_eq!(check("./file"), ["/t"]);
        assert_eq!(["./conf", "./alias", "./empty"].map(check), [["/t/.skep-archive-0"]; 3]);
        assert_eq!(check("./limit"), ["/t/.skep-archive-0", "/t/.skep-archive-1"]);
        assert_eq!(["./large", "./missing", "../outside", "./escape"].map(check), [[""; 0]; 4]);
        assert!(check("./pipes").concat().contains("pipes/pipe is a socket, a pipe or a device"));
    }

    #[test]
    fn each_deploy_from_another_machine_says_how_to_build_in_what_does_not_travel() {
        let top = files();
        let said = |services: &str| {
            let mut stack = load(&top, services);
            let existing = deployed(&stack);
            let mut warnings = Warnings::default();
            let unsent = pack(&mut stack, &existing, &mut warnings);
            travel_advice::warn(&stack, &unsent, |_| true, &mut warnings);
            warnings.messages().join("\n")
        };
        for (keys, expected) in [
            ("image: i, volumes: ['./large:/t:ro']", "./large is not deployed, because it has more than 512000"),
            ("image: i, volumes: ['./conf:/t:ro']", r#"{context: "./conf", dockerfile_inline: "FROM i\nCOPY . /t"}"#),
            ("image: i, volumes: ['./conf:/t:ro', '../outside:/u:ro']", r#"COPY app/conf /t\nCOPY outside /u"}"#),
            ("image: i, volumes: ['./large:/a b:ro']", r#"COPY [\"large\",\"/a b\"]"#),
            ("build: ., volumes: ['./large:/t:ro']", "add `COPY large /t` to its Dockerfile"),
        ] {
            let said = said(&format!("a: {{{keys}}}"));
            assert!(said.contains(expected), "{said}");
        }
        assert_eq!(said(&format!("{}, b: {{image: i, volumes: ['./conf:/t']}}", service("./conf"))), "");
        assert_eq!(said("a: {image: i, volumes: ['./large:/t:ro'], deploy: {labels: {skep.volumes.shared: /t}}}"), "");
    }

    #[test]
    fn with_an_owner_neither_the_umask_nor_finder_changes_the_files() {
        let top = files();
        let conf = top.path().join("app/conf");
        let chmod = |mode| fs::set_permissions(conf.join("a"), fs::Permissions::from_mode(mode)).unwrap();
        chmod(0o644);
        let before = read(&conf, Some((70, 71))).unwrap();
        assert!(before.0.iter().all(|entry| entry.uid == 70 && entry.gid == 71));
        chmod(0o664);
        fs::write(conf.join(".DS_Store"), "view").unwrap();
        assert_eq!(read(&conf, Some((70, 71))).unwrap(), before);

        // Without an owner, a node's build sends what released versions send.
        let has_view = read(&conf, None).unwrap().0.iter().any(|entry| entry.name == b".DS_Store");
        assert_eq!(has_view, cfg!(node));
    }

    #[test]
    fn two_services_get_one_directory_with_their_own_owners() {
        let top = files();
        let other = "b: {image: i, volumes: ['./conf:/t:ro'], deploy: {labels: {skep.files.owner: '70:71'}}}";
        let mut stack = load(&top, &format!("{}, {other}", service("./conf")));
        pack(&mut stack, &[], &mut Warnings::default());
        let owner_in = |data: &DataDefinition| Archive::decode(&data.spec.as_ref().unwrap().data.0).unwrap().0[0].uid;
        let owners: BTreeSet<u32> = stack.data.iter().map(owner_in).collect();
        assert_eq!(owners, BTreeSet::from([top.path().metadata().unwrap().uid(), 70]));
    }

    #[test]
    fn a_source_stays_if_any_service_writes_to_an_overlapping_path() {
        let top = files();
        let travels = |other: &str| {
            !check(load(&top, &format!("{}, b: {{image: i, {other}}}", service("./conf"))), &[]).is_empty()
        };
        assert!(travels("volumes: ['./conf:/t:ro', './config:/u']"));
        for other in ["volumes: ['.:/t']", "volumes: ['./alias/new:/t']", "profiles: [x], volumes: ['./conf:/t']"] {
            assert!(!travels(other), "{other}");
        }
        let beside = |source: &str| {
            let others = deployed(&load(&top, &format!("b: {{image: i, volumes: ['{source}:/t']}}")));
            check(load(&top, &service("./conf")), &others).len()
        };
        assert_eq!(["./conf/sub", "/"].map(beside), [0, 1]);
    }

    #[test]
    fn a_bind_mount_stays_if_it_is_deployed_or_shared() {
        let top = files();
        let file = || load(&top, &service("./file"));
        let dir = || load(&top, &service("./conf"));
        assert_eq!(check(file(), &deployed(&file())), [""; 0]);
        let shared = "a: {image: i, volumes: ['./file:/t:ro'], deploy: {labels: {skep.volumes.shared: /t}}}";
        assert_eq!(check(load(&top, shared), &[]), [""; 0]);
        assert_eq!(check(file(), &[]), ["/t"]);
        let mut earlier = dir();
        pack(&mut earlier, &[], &mut Warnings::default());
        assert_eq!(check(dir(), &deployed(&earlier)), ["/t/.skep-archive-0"]);
        fs::rename(top.path().join("app/large"), top.path().join("app/conf/large")).unwrap();
        assert!(check(dir(), &deployed(&earlier)).concat().contains("more than 512000 bytes"));
    }

    #[test]
    fn the_secret_of_a_mount_is_removed_once_no_spec_needs_it() {
        let top = files();
        let mut earlier = load(&top, &service("./file"));
        pack(&mut earlier, &[], &mut Warnings::default());
        let annotations = earlier.data[0].spec.clone().unwrap().annotations;
        let stored =
            |id, annotations| StoredData { kind: Kind::Secret, id: ObjectId(id), annotations, is_current: false };
        let data = vec![stored(0, annotations), stored(1, Annotations::default())];
        let stack = load(&top, "a: {image: i}");
        let mut existing = Existing { services: deployed(&stack), data, ..Existing::default() };
        let removed = |existing: &Existing| {
            let mut plan = DeployPlan::default();
            remove_unused(&stack, existing, &mut plan);
            plan.steps.into_iter().map(|step| step.name).collect::<Vec<_>>()
        };
        assert_eq!(removed(&existing), [earlier.data[0].name.clone()]);
        existing.services[0].previous_spec = Some(earlier.services[0].spec.clone().into());
        assert_eq!(removed(&existing), [""; 0]);
    }
}

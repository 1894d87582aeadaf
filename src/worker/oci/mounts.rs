//! Mounts the root file system of a container, and prepares what the runtime mounts into it.
//!
//! The caller is a launcher, whose working directory is the bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags};

use super::bundle::{ANONYMOUS_VOLUMES, DATA_DIR, IMAGES_DIR, Plan, ROOTFS, WRITABLE};
use super::copy_up::copy_up;
use super::paths::{create_below, open_below, open_without_links, path_of};
use super::volumes::{self, Volumes};
use super::{config, fstab, targets};
use crate::executor::container::{is_docker_socket, tmpfs_options};
use crate::image::layer_dir;
use crate::linux::procfs::kernel_version;
use crate::linux::{spawn, user};
use skep_base::sys::error::{Context as _, describe};
use skep_base::types::object::{BindOptions, Mount, MountKind, MountPropagation, TmpfsOptions, VolumeOptions};
use skep_base::types::workload::volumes::given;
use skep_base::types::workload::volumes::paths::split_managed;

/// Enters a new mount namespace, mounts [`ROOTFS`] there, and returns the runtime's form of `mounts`.
pub fn prepare(plan: &Plan, mounts: &[Mount]) -> io::Result<Vec<config::Mount>> {
    let named = |mount: &Mount| format!("mount {}", mount.target);
    for mount in mounts {
        let source = match &mount.kind {
            MountKind::Bind(_) => Some(mount.source.clone()),
            MountKind::Volume(options) => volumes::options_of(options).ok().and_then(|mut it| it.remove("device")),
            _ => None,
        };
        let source = source.filter(|source| source.starts_with('/') && !source.starts_with("//"));
        source.map_or(Ok(()), |source| fstab::wait_for(Path::new(&source))).context(named(mount))?;
    }
    // A copy that is made now stays a peer of the host's mount, when all others stop propagating.
    let mut shared = BTreeMap::new();
    for (index, mount) in
        mounts.iter().enumerate().filter(|(_, it)| !(is_docker_socket(it) && plan.api_socket.is_some()))
    {
        if let MountKind::Bind(options) = &mount.kind {
            shared.extend(open_source(&mount.source, options).context(named(mount))?.map(|tree| (index, tree)));
        }
    }
    spawn::unshare_mounts().context("cannot create a mount namespace")?;
    rustix::mount::mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)
        .context("cannot create a mount namespace")?;
    mount_root(plan).map_err(|error| {
        let is_unsupported = matches!(Errno::from_io_error(&error), Some(Errno::INVAL | Errno::NODEV));
        let hint = "; it needs overlayfs, and a data directory on a local file system such as ext4, XFS or Btrfs";
        io::Error::other(format!(
            "cannot mount the image: {}{}",
            describe(&error),
            if is_unsupported { hint } else { "" }
        ))
    })?;
    complete_root(plan).context("cannot prepare the image's /proc, /sys and /dev")?;
    let mut convert = |index: usize, mount: &Mount| match (&mount.kind, &plan.api_socket) {
        (_, Some(socket)) if is_docker_socket(mount) => Ok(config::Mount::bind(socket, &mount.target, mount.read_only)),
        (MountKind::Bind(options), _) => bind(index, mount, options, shared.remove(&index)).context("cannot bind it"),
        (MountKind::Volume(options), _) => {
            Ok(config::Mount::bind(volume(index, mount, options)?, &mount.target, mount.read_only))
        }
        (MountKind::Tmpfs(options), _) => Ok(tmpfs(mount, options, mounts)),
        (MountKind::Npipe | MountKind::Cluster, _) => bail!("its type is not supported"),
    };
    // The image's volumes come last. Through a link, one would cover another mount, or copy the same files again.
    let mut taken = BTreeSet::new();
    let mut converted = Vec::new();
    for (index, mount) in mounts.iter().enumerate() {
        let resolved = targets::resolve(Path::new(ROOTFS), &[], Path::new(&mount.target));
        let is_distinct = resolved.ok().is_none_or(|path| taken.insert(path));
        let is_anonymous = mount.source.is_empty() && matches!(mount.kind, MountKind::Volume(_));
        match &mount.kind {
            // It is not mounted, but it must exist, because it gets a claim.
            MountKind::Volume(options) if !is_distinct && given::is_of_image(mount) => {
                Volumes::of(Path::new(DATA_DIR)).open(&mount.source, options).context(named(mount))?;
            }
            _ if !is_distinct && is_anonymous => {}
            _ => converted.push(convert(index, mount).context(named(mount))?),
        }
    }
    Ok(converted)
}

/// A bind mount propagates no further than the container's root does.
pub fn root_propagation(mounts: &[config::Mount]) -> Option<&'static str> {
    let is_used = |word: &&str| mounts.iter().flat_map(|mount| &mount.options).any(|it| it == word || *it == word[1..]);
    ["rshared", "rslave"].into_iter().find(is_used)
}

fn mount_root(plan: &Plan) -> io::Result<()> {
    let upper = format!("{WRITABLE}/upper");
    let work = format!("{WRITABLE}/work");
    let empty = format!("{WRITABLE}/empty");
    [&upper, &work, &empty, ROOTFS].into_iter().try_for_each(fs::create_dir_all)?;
    // Mount options end at 4 KiB, which 128 layers fit into only as descriptors.
    let layers = plan.layers.iter().rev().map(|layer| layer_dir(&Path::new(DATA_DIR).join(IMAGES_DIR), layer));
    let layers =
        layers.chain(plan.layers.is_empty().then(|| empty.into())).map(|dir| File::open(dir).map(OwnedFd::from));
    let layers = layers.collect::<io::Result<Vec<_>>>()?;
    // The upper directory is the container's `/`.
    let top = fs::metadata(path_of(&layers[0]))?;
    std::os::unix::fs::chown(&upper, Some(top.uid()), Some(top.gid()))?;
    fs::set_permissions(&upper, top.permissions())?;
    // Many programs look for this file to learn that they are in a container.
    File::create(Path::new(&upper).join(".dockerenv"))?;
    let lower = layers.iter().map(|layer| path_of(layer).display().to_string()).collect::<Vec<_>>().join(":");
    // Without `volatile`, the end of each container would sync the whole disk.
    let volatile = if kernel_version() >= (5, 10) { ",volatile" } else { "" };
    // There the layers mark their opaque directories with `user.` attributes.
    let attributes = if user::is_in_user_namespace() { ",userxattr" } else { "" };
    let options =
        CString::new(format!("lowerdir={lower},upperdir={upper},workdir={work},index=off{volatile}{attributes}"))?;
    Ok(rustix::mount::mount("overlay", ROOTFS, "overlay", MountFlags::empty(), options.as_c_str())?)
}

/// Adds what Docker adds to every image, and what not every runtime would.
fn complete_root(plan: &Plan) -> io::Result<()> {
    let root = Path::new(ROOTFS);
    // Runtimes have followed such a link while they filled the directory.
    for point in ["proc", "sys", "dev"].map(|name| root.join(name)) {
        if point.symlink_metadata().is_ok_and(|found| !found.is_dir()) {
            fs::remove_file(&point).and_then(|()| fs::create_dir(&point))?;
        }
    }
    if let Ok(etc) = open_below(root, Path::new("/etc")) {
        // A link would choose where the container's own file is mounted.
        let files = ["hosts", "hostname", "resolv.conf"].map(|name| path_of(&etc).join(name));
        files.iter().filter(|file| file.is_symlink()).try_for_each(fs::remove_file)?;
        // Few programs need the link.
        let _ =
            (rustix::fs::unlinkat(&etc, "mtab", AtFlags::empty()), rustix::fs::symlinkat("/proc/mounts", &etc, "mtab"));
    }
    // If this fails, a mount may still provide the directory. Else the runtime names it.
    let _ = create_below(root, &Path::new("/").join(&plan.description.dir));
    Ok(())
}

/// Without a mode of its own it has that of the image's directory. Only runc sees to that by itself.
fn tmpfs(mount: &Mount, options: &TmpfsOptions, all: &[Mount]) -> config::Mount {
    let options = final_options(&format!("noexec,nosuid,nodev,{}", tmpfs_options(mount, options)));
    let mut tmpfs = config::Mount::new("tmpfs", &mount.target, &options);
    let mut others = all.iter().map(|it| it.target.as_str()).filter(|it| *it != mount.target).chain(["/dev", "/sys"]);
    let is_in_image = !others.any(|other| Path::new(&mount.target).starts_with(other));
    if is_in_image && !tmpfs.options.iter().any(|option| option.starts_with("mode=")) {
        let covered =
            open_below(Path::new(ROOTFS), Path::new(&mount.target)).and_then(|dir| fs::metadata(path_of(&dir)));
        tmpfs.options.extend(covered.map(|dir| format!("mode={:o}", dir.mode() & 0o7777)));
    }
    tmpfs
}

/// Drops each option that a later one negates. runc lets the last option win, but crun never clears a flag that it has set.
fn final_options(options: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    for option in options.split(',') {
        if let Some(alternatives) = ALTERNATIVE_OPTIONS.iter().find(|alternatives| alternatives.contains(&option)) {
            kept.retain(|earlier| !alternatives.contains(earlier));
        }
        kept.push(option);
    }
    kept.join(",")
}

/// Checks or creates the source of a bind mount. Returns a copy of its mounts if they must propagate back to the host,
/// or if the path is a managed one, in which another task could put a link before the runtime mounts it.
fn open_source(source: &str, options: &BindOptions) -> io::Result<Option<OwnedFd>> {
    if let Some((directory, rest)) = split_managed(Path::new(source)) {
        let opened = open_without_links(&directory, rest, options.create_mountpoint);
        let tree = opened.and_then(|opened| copy_tree(&path_of(&opened).to_string_lossy()));
        return tree.map(Some).context(format!("cannot use {source}"));
    }
    match fs::metadata(source) {
        _ if !source.starts_with('/') => bail!("the source {source:?} is not an absolute path"),
        Err(_) if options.create_mountpoint => fs::create_dir_all(source).context(format!("cannot create {source}"))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("bind source path does not exist: {source}");
        }
        Err(error) => return Err(error).context(format!("cannot use {source}")),
        Ok(_) => {}
    }
    let is_shared = matches!(options.propagation, MountPropagation::Shared | MountPropagation::Rshared)
        && Path::new(source).is_dir();
    is_shared.then(|| copy_tree(source)).transpose().context("cannot share it")
}

/// A copy of the mounts at and below a directory, attached nowhere.
fn copy_tree(dir: &str) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    Ok(rustix::mount::open_tree(CWD, dir, flags)?)
}

fn bind(index: usize, mount: &Mount, options: &BindOptions, shared: Option<OwnedFd>) -> io::Result<config::Mount> {
    let mut source = PathBuf::from(&mount.source);
    // The runtimes' own option `rro` is missing in some versions, and fails for a file in others.
    let is_deeply_read_only = mount.read_only
        && source.is_dir()
        && (options.read_only_force_recursive || !options.read_only_non_recursive && kernel_version() >= (5, 12));
    // A private copy of the host's root would keep every file system and namespace that the host unmounts later.
    let holds_host_mounts = ["/", "/run", "/var/run"].iter().any(|path| source == Path::new(path));
    let propagation = match options.propagation {
        MountPropagation::Rprivate if holds_host_mounts => "rslave",
        MountPropagation::Rprivate => "rprivate",
        MountPropagation::Private => "private",
        MountPropagation::Rshared => "rshared",
        MountPropagation::Shared => "shared",
        MountPropagation::Rslave => "rslave",
        MountPropagation::Slave => "slave",
    };
    // crun binds recursively if any option is recursive, even the propagation.
    let propagation = if options.non_recursive { propagation.trim_start_matches('r') } else { propagation };
    let tree = shared.map(Ok).or_else(|| is_deeply_read_only.then(|| copy_tree(&mount.source))).transpose()?;
    if let Some(tree) = tree {
        if is_deeply_read_only {
            spawn::make_tree_read_only(tree.as_fd())?;
        }
        source = own_directory("mounts", index)?;
        if !path_of(&tree).is_dir() {
            source.push("file");
            File::create(&source)?;
        }
        rustix::mount::move_mount(tree, "", CWD, &source, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
    }
    let access = if mount.read_only { ",ro" } else { "" };
    let kind = if options.non_recursive { "bind" } else { "rbind" };
    Ok(config::Mount { source, ..config::Mount::new("bind", &mount.target, &format!("{kind},{propagation}{access}")) })
}

/// Returns the path that has the volume's contents.
fn volume(index: usize, mount: &Mount, wanted: &VolumeOptions) -> io::Result<PathBuf> {
    let all = Volumes::of(Path::new(DATA_DIR));
    let name = &mount.source;
    let named = (!name.is_empty()).then(|| all.open(name, wanted)).transpose()?;
    let options =
        named.as_ref().map_or_else(|| volumes::options_of(wanted), |(volume, _)| Ok(volume.options.clone()))?;
    let (contents, staging) = match (&named, options.is_empty()) {
        (Some(_), true) => {
            let dir = all.dir(name)?;
            (
                fs::create_dir_all(dir.join(volumes::DATA)).and_then(|()| dir.join(volumes::DATA).canonicalize()),
                Some(dir.join("_copy")),
            )
        }
        _ => (own_directory(ANONYMOUS_VOLUMES, index), None),
    };
    let contents = contents.context("cannot create the volume")?;
    if !options.is_empty() {
        volumes::mount(&options, &contents)?;
    }
    if !wanted.subpath.is_empty() {
        return subpath(index, &contents, &wanted.subpath)
            .context(format!("cannot use the subpath {}", wanted.subpath));
    }
    // No process runs in the image yet, so the path stays what it was resolved to.
    if !wanted.no_copy
        && let Ok(source) = open_below(Path::new(ROOTFS), Path::new(&mount.target))
    {
        let copied = fs::read_link(path_of(&source))
            .and_then(|source| copy_up(&source, &contents, staging.as_deref(), options.is_empty()));
        copied.context("cannot copy the image's files into the empty volume (volume-nocopy skips that)")?;
    }
    Ok(contents)
}

/// Mounts it by its descriptor, because another container may change the volume's links at any time.
fn subpath(index: usize, volume: &Path, path: &str) -> io::Result<PathBuf> {
    let found = open_below(volume, Path::new(path))?;
    let mut point = own_directory("mounts", index)?;
    if !path_of(&found).is_dir() {
        point.push("file");
        File::create(&point)?;
    }
    rustix::mount::mount_bind_recursive(path_of(&found), &point)?;
    Ok(point)
}

fn own_directory(parent: &str, index: usize) -> io::Result<PathBuf> {
    let dir = std::path::absolute(format!("{parent}/{index}"))?;
    fs::create_dir_all(&dir).map(|()| dir)
}

/// The options of mount(8) that set and clear one flag.
const ALTERNATIVE_OPTIONS: [[&str; 2]; 10] = [
    ["ro", "rw"],
    ["noexec", "exec"],
    ["nosuid", "suid"],
    ["nodev", "dev"],
    ["sync", "async"],
    ["mand", "nomand"],
    ["noatime", "atime"],
    ["nodiratime", "diratime"],
    ["relatime", "norelatime"],
    ["strictatime", "nostrictatime"],
];

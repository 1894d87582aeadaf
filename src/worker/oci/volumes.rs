//! The named volumes of built-in containers and of processes.
//!
//! ```text
//! <data-dir>/volumes/NAME/  volume.json  labels and options
//!                           _data/       the contents, unless the options name another file system
//! ```
//!
//! Only [`Volumes::discard`] leads to the deletion of a volume's contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use rustix::mount::MountFlags;
use serde::{Deserialize, Serialize};

use super::bundle::VOLUMES_DIR;
use crate::executor::volumes::{check_device, difference};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::Context as _;
use skep_base::sys::lookup;
use skep_base::sys::time::wall_ms;
use skep_base::sys::{tree, walk};
use skep_base::types::object::VolumeOptions;
use skep_base::types::workload::volumes::is_name;

/// The file of a volume. A new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    pub created_ms: u64,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

/// The directory of the volumes.
#[derive(Clone, Debug)]
pub struct Volumes(PathBuf);

impl Volumes {
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(VOLUMES_DIR))
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.retain(|name| self.dir(name).is_ok());
        names.sort();
        names
    }

    /// Takes the names that Docker takes, so no name is a path.
    pub fn dir(&self, name: &str) -> io::Result<PathBuf> {
        let hint = "use letters, digits and `_.-`, or `type=bind` for a path";
        is_name(name).then(|| self.0.join(name)).context(format!("{name:.80?} is no name for a volume: {hint}"))
    }

    /// Where the contents of a volume without options are.
    pub fn contents(&self, name: &str) -> Option<PathBuf> {
        self.dir(name).ok().map(|dir| dir.join(DATA))
    }

    /// `None` if there is no such volume. A directory that an operator has put there is a volume without options.
    pub fn find(&self, name: &str) -> io::Result<Option<Volume>> {
        let dir = self.dir(name)?;
        match fs::read(dir.join(FILE)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(dir.join(DATA).exists().then(Volume::default)),
            read => read.context(format!("cannot read {}", dir.join(FILE).display())),
        }
    }

    /// Whether the volume is there, with its contents.
    pub fn is_whole(&self, name: &str) -> io::Result<bool> {
        let has_contents = self.dir(name)?.join(DATA).exists();
        Ok(self.find(name)?.is_some_and(|volume| has_contents || !volume.options.is_empty()))
    }

    /// Finds or creates a volume. Other launchers wait for it until the returned file is dropped.
    pub fn open(&self, name: &str, wanted: &VolumeOptions) -> io::Result<(Volume, File)> {
        let dir = self.dir(name)?;
        let failed = format!("cannot create volume {name}");
        let lock = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
            let lock = File::open(&dir)?;
            rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
            io::Result::Ok(lock)
        };
        let lock = lock().context(&failed)?;
        let options = options_of(wanted)?;
        let volume = match self.find(name)? {
            Some(found) if options.is_empty() || options == found.options => found,
            Some(found) => {
                let (has, wants) = difference(&found.options, &options);
                bail!(
                    "volume {name} exists on the node with {has}, and the service asks for {wants}; give the volume a \
                     new name, or delete the directory {VOLUMES_DIR}/{name} in the node's data directory, with any data in it"
                );
            }
            None => {
                let volume = Volume { created_ms: wall_ms(), labels: wanted.labels.clone(), options };
                self.create(&dir, &volume).context(&failed)?;
                volume
            }
        };
        Ok((volume, lock))
    }

    /// Takes a volume's name away, which needs no capabilities. [`Self::delete_discarded`] then deletes it.
    pub fn discard(&self, name: &str) -> io::Result<()> {
        let discarded = self.0.join(format!("{DISCARDED}{:016x}", OsEntropy.next_u64()));
        fs::rename(self.dir(name)?, discarded).context(format!("cannot remove volume {name}"))
    }

    pub fn delete_discarded(&self) -> io::Result<()> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut discarded = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(DISCARDED));
        discarded.try_for_each(|entry| tree::remove(&entry.path()).map(drop)).context("cannot delete the volume's data")
    }

    /// Durable, because a database that syncs its files does not sync the directories above them.
    fn create(&self, dir: &Path, volume: &Volume) -> io::Result<()> {
        let temporary = dir.join(FILE).with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(volume)?)?;
        file.sync_all()?;
        fs::rename(temporary, dir.join(FILE))?;
        fs::create_dir(dir.join(DATA))?;
        [dir, &self.0, &self.0.join("..")].iter().try_for_each(|dir| File::open(dir)?.sync_all())
    }
}

/// As `du -x` counts it. Files may come and go meanwhile.
pub fn disk_usage(dir: &Path) -> io::Result<u64> {
    usage(dir, false)
}

/// With `crosses_devices` it also counts subvolumes of btrfs, and whatever is mounted below `dir`.
pub fn usage(dir: &Path, crosses_devices: bool) -> io::Result<u64> {
    let root = fs::metadata(dir)?;
    let mut linked = BTreeSet::new();
    let mut blocks = root.blocks();
    // A directory that cannot be read does not count.
    let _ = walk::scan(dir, |walker, name| {
        let Ok(file) = walker.status(name) else { return Ok(()) };
        if file.device != root.dev() && !crosses_devices {
            return Ok(());
        }
        let is_dir = file.kind == FileType::Directory;
        if is_dir {
            walker.postpone(name);
        }
        if is_dir || file.links == 1 || linked.insert((file.device, file.inode)) {
            blocks += file.blocks;
        }
        Ok(())
    });
    Ok(blocks * 512)
}

/// The options of the `local` driver, which is the only one.
pub fn options_of(volume: &VolumeOptions) -> io::Result<BTreeMap<String, String>> {
    let driver = volume.driver.clone().unwrap_or_default();
    if !["", "local"].contains(&driver.name.as_str()) {
        bail!("the volume driver {:.80} is a plugin, which needs a node with Docker", driver.name);
    }
    if let Some(key) = driver.options.keys().find(|key| !["type", "device", "o"].contains(&key.as_str())) {
        bail!("the local volume driver has no option {key:.40?}; it takes type, device and o");
    }
    match ["type", "device"].into_iter().find(|key| !driver.options.is_empty() && !driver.options.contains_key(*key)) {
        Some(key) => bail!("the options of a volume need `{key}` too"),
        None => check_device(&driver.options).map(|()| driver.options),
    }
}

/// Mounts the file system that a volume's options name. An error leaves out `o`, which may hold a password.
///
/// `target` is absolute, and this process has only one thread.
pub fn mount(options: &BTreeMap<String, String>, target: &Path) -> io::Result<()> {
    check_device(options)?;
    let [kind, device, words] = ["type", "device", "o"].map(|key| options.get(key).map_or("", String::as_str));
    let (flags, data) = mount_arguments(kind, device, words, |host| {
        let addresses = lookup::host(host.trim_matches(['[', ']'])).context(format!("cannot resolve {host:.80}"))?;
        addresses.first().map(ToString::to_string).context(format!("{host:.80} has no address"))
    })?;
    let mount = || {
        // Any option may be a path, and none may be relative to the bundle. An engine resolves them from `/` too.
        let bundle = File::open(".")?;
        let data = CString::new(data)?;
        std::env::set_current_dir("/")?;
        let mounted = rustix::mount::mount(device, target, kind, flags, data.as_c_str());
        rustix::process::fchdir(bundle).and(mounted)?;
        // A new bind mount ignores all other flags.
        if flags.contains(MountFlags::BIND) && !(flags - MountFlags::BIND - MountFlags::REC).is_empty() {
            rustix::mount::mount_remount(target, flags, "")?;
        }
        io::Result::Ok(())
    };
    mount().context(format!("cannot mount {device:.200} as {kind:.40}"))
}

/// Splits `o` into flags and data. The kernel resolves no host names, so `addr` must become an address.
fn mount_arguments(
    kind: &str,
    device: &str,
    words: &str,
    resolve: impl Fn(&str) -> io::Result<String>,
) -> io::Result<(MountFlags, String)> {
    let mut flags = MountFlags::empty();
    let mut data = Vec::new();
    let mut server = match kind {
        "nfs" | "nfs4" => device.split_once(":/").map(|(host, _)| host),
        "cifs" | "smb3" => device.strip_prefix("//").and_then(|rest| rest.split('/').next()),
        _ => None,
    };
    // An empty word stays: CIFS writes a comma in a password as two.
    for word in words.split_terminator(',').filter(|word| !DEFAULT_WORDS.contains(word)) {
        match (FLAGS.iter().find(|(name, _)| *name == word), word.strip_prefix("addr=")) {
            (Some((_, flag)), _) => flags |= *flag,
            (None, Some(host)) => server = Some(host),
            (None, None) => data.push(word.to_owned()),
        }
    }
    data.extend(
        server.filter(|host| !host.is_empty()).map(resolve).transpose()?.map(|address| format!("addr={address}")),
    );
    Ok((flags, data.join(",")))
}

pub const DATA: &str = "_data";
/// No volume's name begins with a dot.
const DISCARDED: &str = ".discarded-";
const FILE: &str = "volume.json";
const DEFAULT_WORDS: [&str; 8] = ["defaults", "rw", "suid", "dev", "exec", "async", "atime", "diratime"];
const FLAGS: [(&str, MountFlags); 12] = [
    ("bind", MountFlags::BIND),
    ("rbind", MountFlags::BIND.union(MountFlags::REC)),
    ("ro", MountFlags::RDONLY),
    ("nosuid", MountFlags::NOSUID),
    ("nodev", MountFlags::NODEV),
    ("noexec", MountFlags::NOEXEC),
    ("sync", MountFlags::SYNCHRONOUS),
    ("dirsync", MountFlags::DIRSYNC),
    ("noatime", MountFlags::NOATIME),
    ("nodiratime", MountFlags::NODIRATIME),
    ("relatime", MountFlags::RELATIME),
    ("strictatime", MountFlags::STRICTATIME),
];

/// Whether a tree has anything but directories. Some databases keep their files in a subdirectory of the volume. A tree
/// that is too large for a quick look, or that cannot be read, counts as having files.
pub(crate) fn has_files(top: &Path) -> bool {
    let mut pending = vec![top.to_owned()];
    let mut seen = 0;
    while let Some(directory) = pending.pop() {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(_) => return true,
        };
        for entry in entries {
            let Ok(entry) = entry else { return true };
            seen += 1;
            if seen > MAX_DIRECTORIES || !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                return true;
            }
            pending.push(entry.path());
        }
    }
    false
}

/// The shim looks on its loop, so the number of directories that it reads must be small.
const MAX_DIRECTORIES: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Driver;

    #[test]
    fn the_server_of_a_network_file_system_becomes_an_address() {
        let check = |kind, device, words| mount_arguments(kind, device, words, |host| Ok(format!("<{host}>"))).unwrap();
        assert_eq!(
            check("nfs", ":/export", "addr=nas,ro,nfsvers=4"),
            (MountFlags::RDONLY, "nfsvers=4,addr=<nas>".to_owned())
        );
        assert_eq!(check("nfs4", "nas:/export", "").1, "addr=<nas>");
        assert_eq!(check("cifs", "//nas/share", "rw,password=a,,b").1, "password=a,,b,addr=<nas>");
        assert_eq!(check("none", "/srv", "bind"), (MountFlags::BIND, String::new()));
    }

    #[test]
    fn a_volume_keeps_its_options_and_refuses_others_without_showing_a_password() {
        let dir = tempfile::tempdir().unwrap();
        let open = |name: &str, options: &[(&str, &str)]| {
            let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let wanted =
                VolumeOptions { driver: Some(Driver { name: String::new(), options }), ..VolumeOptions::default() };
            Volumes::of(dir.path()).open(name, &wanted).map(|(volume, _)| volume.options.len())
        };
        assert_eq!(open("db", &[("type", "cifs"), ("device", "//a/b"), ("o", "password=one")]).unwrap(), 3);
        assert_eq!(open("db", &[]).unwrap(), 3);
        let error =
            open("db", &[("type", "cifs"), ("device", "//a/b"), ("o", "password=two")]).unwrap_err().to_string();
        assert!(error.contains("o=password=***") && !error.contains("two"), "{error}");
        assert!(open("../db", &[]).is_err());
        let error = open("db", &[("type", "none"), ("device", "."), ("o", "ro,rbind")]).unwrap_err().to_string();
        assert!(error.contains("not an absolute path"), "{error}");
        assert_eq!(Volumes::of(dir.path()).names(), ["db"]);
    }
}

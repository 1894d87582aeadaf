//! Writes a volume as a tar archive in the PAX format, as GNU tar does with `--xattrs --sparse --numeric-owner`.
//!
//! A task may change the tree meanwhile, so every file is reached through `sys::walk`. Memory grows only with the files
//! whose other hard links have not been met yet.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read as _, Seek as _, Write};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{self, FileType, Mode, OFlags, SeekFrom};
use rustix::io::Errno;
use tar::{EntryType, Header};

use super::layer::at_path;
use skep_base::image::archive::{BLOCK_BYTES, MAX_PATH_BYTES, MAX_REGIONS, invalid};
use skep_base::sys::walk::{Step, Walker, path_in_proc};
use skep_base::types::workload::stream::CHUNK_BYTES;
use skep_base::types::workload::volumes::transfer::Summary;

/// A directory becomes `./` and what is below it, and a single file the entry `file_name`. Sockets are left out. The
/// summary has no digest.
pub fn pack_volume(root: &Path, file_name: &OsStr, output: impl Write) -> io::Result<Summary> {
    let root = File::from(fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
    let mut packer = Packer {
        output: BufWriter::with_capacity(CHUNK_BYTES, output),
        path: if root.metadata()?.is_dir() { b".".to_vec() } else { file_name.as_bytes().to_vec() },
        linked: BTreeMap::new(),
        scratch: vec![0; 2 * MAX_XATTR_BYTES],
        summary: Summary::default(),
    };
    packer.add_tree(&root).map_err(|error| at_path(&packer.path, &error))?;
    packer.output.write_all(&[0; 2 * BLOCK_BYTES as usize])?;
    packer.output.flush()?;
    Ok(packer.summary)
}

struct Packer<W: Write> {
    output: BufWriter<W>,
    /// The name of the current entry in the archive.
    path: Vec<u8>,
    /// By device and inode: the first name of a file, and how many others are still to come.
    linked: BTreeMap<(u64, u64), (Vec<u8>, u64)>,
    /// For the names and the values of attributes.
    scratch: Vec<u8>,
    summary: Summary,
}

impl<W: Write> Packer<W> {
    /// Adds `root` and everything below it, and each directory before its contents.
    fn add_tree(&mut self, root: &File) -> io::Result<()> {
        let found = root.metadata()?;
        self.add(root, &found)?;
        if !found.is_dir() {
            return Ok(());
        }
        let mut walker = Walker::inside(root.as_fd())?;
        while let Some(step) = walker.step()? {
            match step {
                Step::Entry(name) => self.add_entry(&mut walker, &name)?,
                Step::Unreadable(errno) => {
                    self.set_path(walker.path());
                    return Err(errno.into());
                }
                Step::Postponed(_) | Step::Left(_) => {}
            }
        }
        Ok(())
    }

    /// Adds an entry of the walker's current directory, and enters it if it is a directory.
    fn add_entry(&mut self, walker: &mut Walker, name: &CStr) -> io::Result<()> {
        self.set_path(&walker.path_of(name));
        let handle = match walker.open(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.summary.changed_files += 1;
                return Ok(());
            }
            opened => File::from(opened?),
        };
        let found = handle.metadata()?;
        self.add(&handle, &found)?;
        if found.is_dir() {
            walker.enter(name, handle.into())?;
        }
        Ok(())
    }

    /// Makes `relative`, a path below the root, the current entry.
    fn set_path(&mut self, relative: &Path) {
        self.path = b".".to_vec();
        if !relative.as_os_str().is_empty() {
            self.path.push(b'/');
            self.path.extend(relative.as_os_str().as_bytes());
        }
    }

    /// Writes the current entry, without the contents of a directory. `handle` only names the file, so no device or
    /// FIFO is opened.
    fn add(&mut self, handle: &File, found: &Metadata) -> io::Result<()> {
        let path = path_in_proc(handle.as_fd());
        let kind = match FileType::from_raw_mode(found.mode()) {
            FileType::RegularFile => EntryType::Regular,
            FileType::Directory => EntryType::Directory,
            FileType::Symlink => EntryType::Symlink,
            FileType::Fifo => EntryType::Fifo,
            FileType::CharacterDevice => EntryType::Char,
            FileType::BlockDevice => EntryType::Block,
            FileType::Socket | FileType::Unknown => return Ok(()),
        };
        if self.path.len() >= MAX_PATH_BYTES {
            return Err(invalid("the path is too long for an archive"));
        }
        self.summary.entries += 1;
        let mut head = Head::new(found, kind, &self.path);
        if let Some(first) = self.earlier_name(found) {
            head.header.set_entry_type(EntryType::Link);
            head.set_link(&first);
            return head.write(0, &mut self.output);
        }
        self.add_xattrs(&path, &mut head)?;
        match kind {
            EntryType::Regular => return self.add_file(&File::open(path)?, found, head),
            EntryType::Symlink => head.set_link(fs::readlinkat(handle, "", Vec::new())?.as_bytes()),
            _ => {}
        }
        head.write(0, &mut self.output)
    }

    fn add_file(&mut self, mut file: &File, found: &Metadata, mut head: Head) -> io::Result<()> {
        let regions = regions(file, found);
        let mut map = String::new();
        let data_bytes: u64 = regions.iter().map(|(_, length)| length).sum();
        if data_bytes < found.len() {
            head.make_sparse(&self.path, found.len());
            map = format!("{}\n", regions.len());
            map.extend(regions.iter().map(|(offset, length)| format!("{offset}\n{length}\n")));
        }
        head.write((map.len() as u64).next_multiple_of(BLOCK_BYTES) + data_bytes, &mut self.output)?;
        self.output.write_all(map.as_bytes())?;
        pad(map.len() as u64, &mut self.output)?;
        for (offset, length) in regions {
            file.seek(io::SeekFrom::Start(offset))?;
            let copied_bytes = io::copy(&mut file.take(length), &mut self.output)?;
            // The header has promised this length, also if the file has shrunk since.
            io::copy(&mut io::repeat(0).take(length - copied_bytes), &mut self.output)?;
        }
        let version = |it: &Metadata| (it.len(), it.mtime(), it.mtime_nsec());
        self.summary.changed_files += u64::from(version(&file.metadata()?) != version(found));
        pad(data_bytes, &mut self.output)
    }

    fn earlier_name(&mut self, found: &Metadata) -> Option<Vec<u8>> {
        if found.is_dir() || found.nlink() < 2 {
            return None;
        }
        let key = (found.dev(), found.ino());
        let earlier = self.linked.remove(&key);
        let (first, left) = earlier.clone().unwrap_or_else(|| (self.path.clone(), found.nlink()));
        self.linked.extend((left > 1).then(|| (key, (first, left - 1))));
        earlier.map(|(first, _)| first)
    }

    fn add_xattrs(&mut self, path: &str, head: &mut Head) -> io::Result<()> {
        let (names, value) = self.scratch.split_at_mut(MAX_XATTR_BYTES);
        let length = match fs::listxattr(path, &mut *names) {
            Err(Errno::OPNOTSUPP) => 0,
            listed => listed?,
        };
        // The label of SELinux belongs to this host.
        let is_wanted = |name: &&[u8]| !name.is_empty() && *name != b"security.selinux";
        for name in names[..length].split(|byte| *byte == 0).filter(is_wanted) {
            match (str::from_utf8(name), fs::getxattr(path, name, &mut *value)) {
                (_, Err(Errno::NODATA)) => {}
                (Err(_), _) => self.summary.skipped_attributes += 1,
                (Ok(name), length) => {
                    let key = format!("SCHILY.xattr.{}", name.replace('%', "%25").replace('=', "%3D"));
                    head.record(&key, &value[..length?]);
                }
            }
        }
        Ok(())
    }
}

/// The header of an entry, and the records for what does not fit into it.
struct Head {
    header: Header,
    records: Vec<u8>,
    path: Vec<u8>,
}

impl Head {
    fn new(found: &Metadata, kind: EntryType, path: &[u8]) -> Self {
        let path = [path, if found.is_dir() { b"/".as_slice() } else { b"" }].concat();
        let mut head = Self { header: Header::new_ustar(), records: Vec::new(), path };
        head.header.set_entry_type(kind);
        head.header.set_mode(found.mode() & 0o7777);
        let uid = head.number("uid", found.uid().into(), MAX_SHORT_FIELD);
        let gid = head.number("gid", found.gid().into(), MAX_SHORT_FIELD);
        head.header.set_uid(uid);
        head.header.set_gid(gid);
        head.header.set_mtime(u64::try_from(found.mtime()).unwrap_or(0).min(MAX_LONG_FIELD));
        // Readers disagree on the sign of a fraction before 1970.
        let nanoseconds = if found.mtime() < 0 { 0 } else { found.mtime_nsec() };
        head.record("mtime", format!("{}.{nanoseconds:09}", found.mtime()).as_bytes());
        // A header in this format has both fields.
        let _ = head.header.set_device_major(fs::major(found.rdev()));
        let _ = head.header.set_device_minor(fs::minor(found.rdev()));
        head
    }

    fn set_link(&mut self, target: &[u8]) {
        if !fill(&mut self.header.as_old_mut().linkname, target) {
            self.record("linkpath", target);
        }
    }

    /// A reader that does not know the format then gives the map and the data another name than the file's.
    fn make_sparse(&mut self, path: &[u8], size_bytes: u64) {
        self.record("GNU.sparse.major", b"1");
        self.record("GNU.sparse.minor", b"0");
        self.record("GNU.sparse.name", path);
        self.record("GNU.sparse.realsize", size_bytes.to_string().as_bytes());
        self.path = [b"./GNUSparseFile.0/".as_slice(), path].concat();
        self.path.truncate(self.header.as_old().name.len());
    }

    /// Returns the value for the header's field.
    fn number(&mut self, key: &str, number: u64, max: u64) -> u64 {
        if number > max {
            self.record(key, number.to_string().as_bytes());
        }
        number.min(max)
    }

    /// The length of a record counts its own digits.
    fn record(&mut self, key: &str, value: &[u8]) {
        let rest = key.len() + value.len() + 3;
        let digits = |number: usize| number.ilog10() as usize + 1;
        self.records.extend(format!("{} {key}=", rest + digits(rest + digits(rest))).bytes());
        self.records.extend(value.iter().chain(b"\n"));
    }

    /// busybox tar reads no record `size`, so a large one is also in the field, in GNU's binary form.
    fn write(mut self, size_bytes: u64, output: &mut impl Write) -> io::Result<()> {
        let path = std::mem::take(&mut self.path);
        if !fill(&mut self.header.as_old_mut().name, &path) {
            self.record("path", &path);
        }
        self.number("size", size_bytes, MAX_LONG_FIELD);
        self.header.set_size(size_bytes);
        self.header.set_cksum();
        let mut extension = Header::new_ustar();
        fill(&mut extension.as_old_mut().name, b"./PaxHeaders/entry");
        extension.set_entry_type(EntryType::XHeader);
        extension.set_mode(0o644);
        extension.set_uid(0);
        extension.set_gid(0);
        extension.set_size(self.records.len() as u64);
        extension.set_cksum();
        output.write_all(extension.as_bytes())?;
        output.write_all(&self.records)?;
        pad(self.records.len() as u64, output)?;
        output.write_all(self.header.as_bytes())
    }
}

/// The offset and the length of each part that is no hole. The last one ends where the file does.
fn regions(file: &File, found: &Metadata) -> Vec<(u64, u64)> {
    let size = found.len();
    let mut regions = Vec::new();
    let mut end = 0;
    while end < size {
        let may_have_holes = size > BLOCK_BYTES * 8 && regions.len() + 1 < MAX_REGIONS;
        let start = match may_have_holes.then(|| fs::seek(file, SeekFrom::Data(end))) {
            Some(Ok(start)) => start.min(size),
            Some(Err(Errno::NXIO)) => size,
            None | Some(Err(_)) => end,
        };
        let hole = may_have_holes.then(|| fs::seek(file, SeekFrom::Hole(start)).ok()).flatten();
        end = hole.filter(|hole| *hole > start).map_or(size, |hole| hole.min(size));
        regions.push((start, end - start));
    }
    regions
}

/// Returns whether all of `text` fits.
fn fill(field: &mut [u8], text: &[u8]) -> bool {
    let length = text.len().min(field.len());
    field[..length].copy_from_slice(&text[..length]);
    length == text.len()
}

fn pad(written_bytes: u64, output: &mut impl Write) -> io::Result<()> {
    output.write_all(&[0; BLOCK_BYTES as usize][..(written_bytes.wrapping_neg() % BLOCK_BYTES) as usize])
}

/// What 7 and 11 octal digits hold.
const MAX_SHORT_FIELD: u64 = (1 << 21) - 1;
const MAX_LONG_FIELD: u64 = (1 << 33) - 1;
/// The kernel's limit, for a value and for the list of names.
const MAX_XATTR_BYTES: usize = 64 << 10;

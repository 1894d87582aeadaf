//! Copies a file or a directory over a stream, for `skep cp`. Both ends run this code.
//!
//! Each entry is a `Json` message. A file's `Data` or a directory's entries follow it, and then an `End`. The receiver
//! answers the first entry with `Accepted`, and the last `End` with `Done`.
//!
//! The receiver does not trust the sender. The user's two paths alone decide where the copy goes. Below that, each name
//! is one component that is resolved in an open directory, and no link is followed. A file appears only once it is whole.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Mode, OFlags, mkdirat, openat, readlinkat, renameat, statat, symlinkat, unlinkat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::{Stream, unexpected};
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::error::describe;
use skep_base::types::workload::stream::Message;
use skep_base::types::{Code, Status};

/// What a copy has carried.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Copied {
    pub files: u64,
    pub bytes: u64,
    /// The number of sockets, pipes and devices, which are left out.
    pub skipped: u64,
}

/// Sends `source`. If that is a link, it is followed, unlike the links below it.
pub fn send(stream: &Stream, source: &Path) -> Result<Copied, Status> {
    let resolved = fs::canonicalize(source).map_err(cannot("read", source))?;
    let mut transfer = Transfer { stream, owner: None, copied: Copied::default() };
    transfer.send(CWD, resolved.as_os_str(), source, 0)?;
    expect(stream, &Message::Done)?;
    Ok(transfer.copied)
}

/// Receives what the other end has at `source`, by the rules of `cp -R`. `owner` is the user and group of new files.
pub fn receive(stream: &Stream, source: &str, destination: &Path, owner: Option<(u32, u32)>) -> Result<Copied, Status> {
    let entry = next_entry(stream)?.ok_or_else(unexpected)?;
    let target = target_of(source, destination, &entry.kind)?;
    let (parent, name) = target.parent().zip(target.file_name()).unwrap_or((target.as_path(), OsStr::new(".")));
    let directory = rustix::fs::open(Path::new(".").join(parent), OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let directory = directory.map_err(cannot("open the directory", parent))?;
    stream.send(&Message::Accepted)?;
    let mut transfer = Transfer { stream, owner, copied: Copied::default() };
    transfer.receive(directory.as_fd(), name, &entry, &target, 0)?;
    stream.send(&Message::Done)?;
    Ok(transfer.copied)
}

#[derive(Serialize, Deserialize)]
struct Entry {
    /// The receiver ignores the name of the first entry.
    name: Vec<u8>,
    kind: Kind,
    mode: u32,
    /// In seconds since 1970.
    modified: u32,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Kind {
    File,
    Directory,
    Link(Vec<u8>),
    Special,
}

/// One end of a copy. The `path` of its methods is only for messages.
struct Transfer<'a> {
    stream: &'a Stream,
    owner: Option<(u32, u32)>,
    copied: Copied,
}

impl Transfer<'_> {
    fn send(&mut self, parent: BorrowedFd<'_>, name: &OsStr, path: &Path, depth: usize) -> Result<(), Status> {
        check_depth(path, depth)?;
        let (entry, file) = examine(parent, name).map_err(cannot("read", path))?;
        self.stream.send(&Message::Json(serde_json::json!(entry).to_string()))?;
        if depth == 0 {
            expect(self.stream, &Message::Accepted)?;
        }
        self.count(&entry.kind);
        let Some(file) = file else { return Ok(()) };
        if entry.kind == Kind::File {
            self.stream.send_all(&file, |count| self.copied.bytes += count as u64)?.map_err(cannot("read", path))?;
        } else if depth == 0 || !is_of_kernel(path) {
            for child in Dir::read_from(&file).map_err(cannot("list", path))? {
                let child = child.map_err(cannot("list", path))?;
                if let Some(name) = plain_name(child.file_name().to_bytes()) {
                    self.send(file.as_fd(), name, &path.join(name), depth + 1)?;
                }
            }
        }
        self.stream.send(&Message::End)
    }

    fn receive(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        entry: &Entry,
        path: &Path,
        depth: usize,
    ) -> Result<(), Status> {
        check_depth(path, depth)?;
        self.count(&entry.kind);
        let temporary = format!(".skep-cp-{:032x}", OsEntropy.next_u128());
        let written = match &entry.kind {
            Kind::Special => return Ok(()),
            Kind::Directory => return self.receive_directory(parent, name, entry, path, depth),
            Kind::Link(target) => symlinkat(target.as_slice(), parent, &temporary).map_err(cannot("create", path)),
            Kind::File => self.receive_file(parent, &temporary, entry, path).and_then(|file| {
                inherit_access(&file, parent, name).map_err(cannot("keep the owner and mode of", path))
            }),
        };
        let result = written.and_then(|()| match renameat(parent, &temporary, parent, name) {
            Err(Errno::BUSY) => Err(invalid(format!("{} is a mounted file, so change its source", path.display()))),
            renamed => renamed.map_err(cannot("replace", path)),
        });
        if result.is_err() {
            // It may not have been created.
            let _ = unlinkat(parent, &temporary, AtFlags::empty());
        }
        result
    }

    fn receive_directory(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        entry: &Entry,
        path: &Path,
        depth: usize,
    ) -> Result<(), Status> {
        let is_new = match mkdirat(parent, name, Mode::RWXU) {
            Err(Errno::EXIST) => false,
            made => made.map(|()| true).map_err(cannot("create", path))?,
        };
        let directory = openat(parent, name, OPEN | OFlags::DIRECTORY, Mode::empty());
        let directory = File::from(directory.map_err(cannot("copy a directory over", path))?);
        let result = self.receive_children(&directory, path, depth);
        // This is done after a failure too, because a second copy would leave the directory as it finds it.
        if is_new {
            self.set_attributes(&directory, entry).map_err(cannot("set the mode of", path))?;
        }
        result
    }

    fn receive_children(&mut self, directory: &File, path: &Path, depth: usize) -> Result<(), Status> {
        while let Some(child) = next_entry(self.stream)? {
            let name = plain_name(&child.name).ok_or_else(unexpected)?;
            self.receive(directory.as_fd(), name, &child, &path.join(name), depth + 1)?;
        }
        Ok(())
    }

    fn receive_file(&mut self, parent: BorrowedFd<'_>, name: &str, entry: &Entry, path: &Path) -> Result<File, Status> {
        let file = openat(parent, name, OPEN | OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, Mode::RUSR);
        let mut file = File::from(file.map_err(cannot("create", path))?);
        loop {
            match self.stream.receive()? {
                Message::Data(bytes) => {
                    file.write_all(&bytes).map_err(cannot("write", path))?;
                    self.copied.bytes += bytes.len() as u64;
                }
                Message::End => {
                    self.set_attributes(&file, entry).map_err(cannot("set the mode of", path))?;
                    return Ok(file);
                }
                _ => return Err(unexpected()),
            }
        }
    }

    /// The set-user-ID and set-group-ID bits are dropped, because the copy has another owner.
    fn set_attributes(&self, file: &File, entry: &Entry) -> io::Result<()> {
        if let Some((user, group)) = self.owner {
            fchown(file, Some(user), Some(group))?;
        }
        file.set_modified(UNIX_EPOCH + Duration::from_secs(entry.modified.into()))?;
        file.set_permissions(Permissions::from_mode(entry.mode & 0o777))
    }

    const fn count(&mut self, kind: &Kind) {
        match kind {
            Kind::File | Kind::Link(_) => self.copied.files += 1,
            Kind::Special => self.copied.skipped += 1,
            Kind::Directory => {}
        }
    }
}

/// Gives `file` the owner and the mode of the regular file `name` that it is about to replace, if there is one.
fn inherit_access(file: &File, parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<()> {
    let Ok(old) = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
    if FileType::from_raw_mode(old.st_mode) == FileType::RegularFile {
        rustix::fs::fchmod(file, Mode::from_raw_mode(old.st_mode & 0o777))?;
        fchown(file, Some(old.st_uid), Some(old.st_gid))?;
    }
    Ok(())
}

/// Describes an entry, and opens it if it is a file or a directory.
fn examine(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<(Entry, Option<File>)> {
    let entry = Entry { name: name.as_bytes().to_vec(), kind: Kind::Special, mode: 0, modified: 0 };
    match FileType::from_raw_mode(statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_mode) {
        FileType::RegularFile | FileType::Directory => {}
        FileType::Symlink => {
            let kind = Kind::Link(readlinkat(parent, name, Vec::new())?.into_bytes());
            return Ok((Entry { kind, ..entry }, None));
        }
        _ => return Ok((entry, None)),
    }
    // A task may have replaced the file meanwhile, so the open file decides.
    let file = File::from(openat(parent, name, OPEN | OFlags::NONBLOCK | OFlags::NOCTTY, Mode::empty())?);
    let metadata = file.metadata()?;
    if !metadata.is_dir() && !metadata.is_file() {
        return Ok((entry, None));
    }
    let kind = if metadata.is_dir() { Kind::Directory } else { Kind::File };
    let modified = metadata.mtime().try_into().unwrap_or(0);
    Ok((Entry { kind, mode: metadata.mode(), modified, ..entry }, Some(file)))
}

/// Returns whether a directory shows the state of the kernel. Many of its files cannot be read, and none is worth a copy.
fn is_of_kernel(directory: &Path) -> bool {
    directory == Path::new("/proc") || directory == Path::new("/sys")
}

/// Returns the path of the copy. Links in `destination` are followed, because the user has chosen that path.
fn target_of(source: &str, destination: &Path, kind: &Kind) -> Result<PathBuf, Status> {
    if !matches!(kind, Kind::File | Kind::Directory) {
        return Err(invalid(format!("{source} is neither a file nor a directory")));
    }
    let Ok(metadata) = fs::metadata(destination) else {
        if *kind == Kind::File && destination.as_os_str().as_bytes().ends_with(b"/") {
            return Err(Status::new(Code::NotFound, format!("there is no directory {}", destination.display())));
        }
        return Ok(destination.to_owned());
    };
    if !metadata.is_dir() && !metadata.is_file() {
        return Err(invalid(format!("{} is neither a file nor a directory", destination.display())));
    }
    let mut target = fs::canonicalize(destination).map_err(cannot("find", destination))?;
    if metadata.is_dir() {
        // A source that ends in `/.` has no name, so its contents are copied.
        target.extend(source.rsplit('/').find(|part| !part.is_empty()).and_then(|last| plain_name(last.as_bytes())));
    }
    Ok(target)
}

fn plain_name(name: &[u8]) -> Option<&OsStr> {
    let is_plain = !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/');
    is_plain.then_some(OsStr::from_bytes(name))
}

/// Returns `None` at the end of a directory.
fn next_entry(stream: &Stream) -> Result<Option<Entry>, Status> {
    match stream.receive()? {
        Message::Json(text) => serde_json::from_slice(text.as_bytes()).map(Some).map_err(|_| unexpected()),
        Message::End => Ok(None),
        _ => Err(unexpected()),
    }
}

fn expect(stream: &Stream, message: &Message) -> Result<(), Status> {
    if stream.receive()? == *message { Ok(()) } else { Err(unexpected()) }
}

fn check_depth(path: &Path, depth: usize) -> Result<(), Status> {
    if depth > MAX_DEPTH {
        return Err(invalid(format!("{:.200} is more than {MAX_DEPTH} directories deep", path.to_string_lossy())));
    }
    Ok(())
}

fn cannot<E: Into<io::Error>>(verb: &str, path: &Path) -> impl FnOnce(E) -> Status {
    move |error| {
        let error: io::Error = error.into();
        let code = if error.kind() == io::ErrorKind::NotFound { Code::NotFound } else { Code::FailedPrecondition };
        Status::new(code, format!("cannot {verb} {}: {}", path.display(), describe(&error)))
    }
}

fn invalid(why: String) -> Status {
    Status::new(Code::InvalidArgument, why)
}

const OPEN: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);
/// The sender holds two descriptors for each level, and macOS allows 256 by default.
const MAX_DEPTH: usize = 100;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn pair() -> [Stream; 2] {
        <[UnixStream; 2]>::from(UnixStream::pair().unwrap()).map(|socket| Stream::new(socket, None, Vec::new()))
    }

    fn copy(root: &Path, source: &str, destination: &str) -> Result<Copied, Status> {
        let [near, far] = pair();
        let path = root.join(source);
        std::thread::spawn(move || far.finish(send(&far, &path).map(drop)));
        receive(&near, source, &root.join(destination), None)
    }

    #[test]
    fn a_copy_goes_where_cp_would_put_it() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        fs::create_dir_all(root.join("site/deep")).unwrap();
        fs::write(root.join("site/deep/page"), "text").unwrap();
        fs::set_permissions(root.join("site/deep/page"), Permissions::from_mode(0o4750)).unwrap();
        symlink("deep/page", root.join("site/link")).unwrap();
        for (source, destination, result) in [
            ("site", "new", "new/link"),
            ("site/", "new", "new/site/deep/page"),
            ("site/deep/.", "new", "new/page"),
            ("site/link", "renamed", "renamed"),
            ("renamed", "new/", "new/renamed"),
        ] {
            assert_eq!(copy(root, source, destination).unwrap().bytes, 4);
            assert_eq!(fs::read_to_string(root.join(result)).unwrap(), "text", "{result}");
            assert_eq!(fs::metadata(root.join(result)).unwrap().mode() & 0o7777, 0o750);
        }
        fs::set_permissions(root.join("renamed"), Permissions::from_mode(0o600)).unwrap();
        copy(root, "site/deep/page", "renamed").unwrap();
        assert_eq!(fs::metadata(root.join("renamed")).unwrap().mode() & 0o7777, 0o600);
        assert!(root.join("new/link").is_symlink() && !root.join("renamed").is_symlink());
        for (source, destination) in [("missing", "a"), ("renamed", "missing/"), ("site", "renamed"), ("site", "a/b")] {
            assert!(copy(root, source, destination).is_err(), "{source} {destination}");
        }
    }

    #[test]
    fn a_sender_writes_nothing_outside_the_target_and_leaves_no_half_file() {
        let entry = |name: &str, kind| {
            Message::Json(serde_json::json!(Entry { name: name.into(), kind, mode: 0o755, modified: 0 }).to_string())
        };
        let link = |target: &str| entry("a", Kind::Link(target.into()));
        for (messages, names_in_target) in [
            (vec![entry("../out", Kind::File), Message::End], 0),
            (vec![entry("..", Kind::Directory), entry("out", Kind::File), Message::End], 0),
            (vec![link(".."), entry("a", Kind::Directory), entry("out", Kind::File), Message::End], 1),
            (vec![link("../out"), entry("a", Kind::File), Message::End], 1),
            (vec![entry("half", Kind::File), Message::Data(vec![1])], 0),
        ] {
            let root = tempfile::tempdir().unwrap();
            let [near, far] = pair();
            for message in [entry("out", Kind::Directory)].iter().chain(&messages).chain(&[Message::NotHere]) {
                far.send(message).unwrap();
            }
            assert!(receive(&near, "/site", root.path(), None).is_err());
            assert!(!root.path().join("out").exists());
            assert_eq!(fs::read_dir(root.path().join("site")).unwrap().count(), names_in_target);
        }
    }
}

//! A manager's blobs on disk: one file for each, named by its digest. A file has that name only once it is whole and synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use skep_base::image::digest::{Digest, Hasher};
use skep_base::image::space::check_space;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::pushed::Blob;

/// In the data directory.
pub const BLOBS_DIR: &str = "blobs";

#[derive(Debug)]
pub struct Blobs {
    dir: PathBuf,
    ages: Mutex<Ages>,
}

/// Decides when a blob that no image names is deleted. Its keys are digests.
#[derive(Debug, Default)]
struct Ages {
    /// The number of pushes that hold each blob.
    held: BTreeMap<String, usize>,
    /// The blobs that an image has named since they were last held.
    named: BTreeSet<String>,
    /// Since when each other blob has been waiting for a name.
    unnamed: BTreeMap<String, Instant>,
}

/// Keeps blobs from being deleted.
pub struct Hold<'a> {
    blobs: &'a Blobs,
    digests: Vec<String>,
}

/// A blob that is being written. Dropping it deletes what was written.
pub struct Incoming<'a> {
    blobs: &'a Blobs,
    blob: &'a Blob,
    path: PathBuf,
    file: File,
    hasher: Hasher,
    written: u64,
    unsynced: u64,
}

impl Blobs {
    /// Deletes the unfinished files of an earlier start. Creates nothing.
    pub fn open(data_dir: &Path) -> Self {
        let blobs = Self { dir: data_dir.join(BLOBS_DIR), ages: Mutex::default() };
        // One that stays only takes space.
        for name in blobs.names().filter(|name| name.ends_with(PARTIAL)) {
            let _ = fs::remove_file(blobs.dir.join(name));
        }
        blobs
    }

    pub fn has(&self, blob: &Blob) -> bool {
        self.path(&blob.digest).and_then(fs::metadata).is_ok_and(|file| file.len() == blob.size)
    }

    pub fn read(&self, digest: &str) -> io::Result<File> {
        File::open(self.path(digest)?)
    }

    pub fn delete(&self, digest: &str) -> io::Result<()> {
        fs::remove_file(self.path(digest)?)
    }

    pub fn hold(&self, blobs: &[Blob]) -> Hold<'_> {
        let digests: Vec<_> = blobs.iter().map(|blob| blob.digest.clone()).collect();
        let mut ages = lock(&self.ages);
        for digest in &digests {
            ages.hold(digest);
        }
        Hold { blobs: self, digests }
    }

    pub fn is_held(&self, blob: &Blob) -> bool {
        lock(&self.ages).held.contains_key(&blob.digest)
    }

    /// Fails if so many bytes would leave less than the floor of free space.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        match DirBuilder::new().mode(0o700).create(&self.dir) {
            Ok(()) => File::open(self.dir.join(".."))?.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        check_space(&self.dir, bytes)
    }

    pub fn write<'a>(&'a self, blob: &'a Blob) -> io::Result<Incoming<'a>> {
        self.check_space(blob.size)?;
        let path = self.dir.join(format!("{:016x}{PARTIAL}", OsEntropy.next_u64()));
        let file = File::create_new(&path)?;
        Ok(Incoming { blobs: self, blob, path, file, hasher: Hasher::default(), written: 0, unsynced: 0 })
    }

    /// Deletes the blobs that have lost their last name, and those that have waited `patience` for a first one. Returns
    /// whether any still waits.
    pub fn collect(&self, named: &BTreeSet<Blob>, patience: Duration) -> bool {
        let named: BTreeSet<_> = named.iter().map(|blob| blob.digest.as_str()).collect();
        let mut is_waiting = false;
        for digest in self.names().filter_map(|name| Some(Digest::from_hex(&name)?.to_string())) {
            // Locked until the file is gone, so that no push counts on it meanwhile.
            let mut ages = lock(&self.ages);
            if ages.track(&digest, named.contains(&*digest), monotonic(), patience) {
                self.delete(&digest).unwrap_or_else(|error| warn!("cannot delete the blob {digest}: {error}"));
            }
            is_waiting |= ages.held.contains_key(&digest) || ages.unnamed.contains_key(&digest);
        }
        is_waiting
    }

    fn path(&self, digest: &str) -> io::Result<PathBuf> {
        Ok(self.dir.join(Digest::parse(digest).map_err(io::Error::other)?.hex()))
    }

    fn names(&self) -> impl Iterator<Item = String> {
        fs::read_dir(&self.dir).into_iter().flatten().flatten().filter_map(|it| it.file_name().into_string().ok())
    }
}

impl Ages {
    fn hold(&mut self, digest: &str) {
        *self.held.entry(digest.to_owned()).or_default() += 1;
        // The store may be about to lose an older name of the blob, and get the new one later.
        self.named.remove(digest);
        self.unnamed.remove(digest);
    }

    /// Records whether an image names the blob, and returns true if the blob is to be deleted now.
    fn track(&mut self, digest: &str, is_named: bool, now: Instant, patience: Duration) -> bool {
        if self.held.contains_key(digest) {
            return false;
        }
        if is_named {
            self.unnamed.remove(digest);
            self.named.insert(digest.to_owned());
            return false;
        }
        let is_due =
            self.named.remove(digest) || now.since(*self.unnamed.entry(digest.to_owned()).or_insert(now)) >= patience;
        if is_due {
            self.unnamed.remove(digest);
        }
        is_due
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let held = &mut lock(&self.blobs.ages).held;
        for digest in &self.digests {
            if let Some(count) = held.get_mut(digest) {
                *count -= 1;
            }
        }
        held.retain(|_, count| *count > 0);
    }
}

impl Incoming<'_> {
    pub const fn is_whole(&self) -> bool {
        self.written >= self.blob.size
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        self.unsynced += bytes.len() as u64;
        if self.written > self.blob.size {
            return Err(self.mismatch());
        }
        self.hasher.update(bytes);
        self.file.write_all(bytes)?;
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file.sync_data()?;
            check_space(&self.blobs.dir, self.blob.size - self.written)?;
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        if std::mem::take(&mut self.hasher).finish().to_string() != self.blob.digest {
            return Err(self.mismatch());
        }
        self.file.sync_data()?;
        fs::rename(&self.path, self.blobs.path(&self.blob.digest)?)?;
        File::open(&self.blobs.dir)?.sync_all()
    }

    fn mismatch(&self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("the content sent for {} is another", self.blob.digest))
    }
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        // A finished blob has another name.
        let _ = fs::remove_file(&self.path);
    }
}

const PARTIAL: &str = ".partial";
/// Raft's log may share the disk, and each of its syncs can wait for what other files have left unsynced.
const SYNC_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn blob(content: &[u8]) -> Blob {
        Blob { digest: Digest::of(content).to_string(), size: content.len() as u64 }
    }

    fn put(blobs: &Blobs, blob: &Blob, content: &[u8]) -> io::Result<()> {
        let mut incoming = blobs.write(blob)?;
        incoming.append(content).and_then(|()| incoming.finish())
    }

    #[test]
    fn only_the_right_content_gets_the_name_of_a_digest() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = Blobs::open(dir.path());
        let wanted = blob(b"right");
        for content in [&b"wrong"[..], b"righ", b"right!"] {
            assert_eq!(put(&blobs, &wanted, content).unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert_eq!(blobs.names().count(), 0);
        }
        let huge = Blob { size: 1 << 60, ..wanted.clone() };
        assert_eq!(put(&blobs, &huge, b"").unwrap_err().kind(), io::ErrorKind::StorageFull);
        put(&blobs, &wanted, b"right").unwrap();
        assert!(blobs.has(&wanted));
    }

    #[test]
    fn a_blob_goes_with_its_last_name_and_waits_for_its_first() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = Blobs::open(dir.path());
        let one = blob(b"one");
        let hour = Duration::from_secs(3600);
        let named = BTreeSet::from([one.clone()]);
        let none = BTreeSet::new();
        let stays = |names, patience| {
            blobs.collect(names, patience);
            blobs.has(&one)
        };
        put(&blobs, &one, b"one").unwrap();
        assert!(stays(&none, hour) && stays(&named, hour) && !stays(&none, hour));

        // A push holds a blob whose older name is removed meanwhile, and this store learns of the new name late.
        put(&blobs, &one, b"one").unwrap();
        assert!(stays(&named, hour));
        let hold = blobs.hold(std::slice::from_ref(&one));
        assert!(stays(&named, hour) && stays(&none, Duration::ZERO));
        drop(hold);
        assert!(stays(&none, hour) && !stays(&none, Duration::ZERO));
    }
}

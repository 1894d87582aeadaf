//! The work on the store that needs capabilities: unpacking and deleting layers.
//!
//! A job may outlive the daemon that asked for it, and so run beside the same job of the next daemon.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::thread;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::{layer, layout};
use skep_base::image::archive::invalid;
use skep_base::image::compression::decompressed;
use skep_base::image::digest::{Digest, Hasher, chain_id};
use skep_base::image::error::is_full;
use skep_base::image::manifest::MAX_LAYER_BYTES;
use skep_base::sys::error::describe;
use skep_base::sys::files::entries;
use skep_base::sys::tree;

/// Has [`run_job`] called in a process with all capabilities, and waits for its result.
pub trait Layers: Send + Sync {
    fn run(&self, job: &LayerJob) -> io::Result<u64>;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LayerJob {
    /// Makes a layer of a downloaded blob, without syncing it. Answered with the size of its files.
    Unpack {
        blob: Digest,
        /// The digest that the uncompressed archive must have.
        diff_id: Digest,
        /// The chain ids of the layers below, lowest first.
        lowers: Vec<Digest>,
    },
    /// Deletes the layers that the daemon has discarded, and what killed jobs have left. Answered with 0.
    DeleteDiscarded,
}

pub fn run_job(images_dir: &Path, job: &LayerJob) -> io::Result<u64> {
    match job {
        LayerJob::Unpack { blob, diff_id, lowers } => unpack(images_dir, blob, diff_id, lowers),
        LayerJob::DeleteDiscarded => delete_discarded(images_dir).map(|()| 0),
    }
}

/// Prepares the error of a job for a helper's reply. A reply has only words, so they must tell that the disk is full.
pub fn encode_error(error: io::Error) -> io::Error {
    io::Error::other(format!("{}{}", if is_full(&error) { NO_SPACE } else { "" }, describe(&error)))
}

/// Undoes [`encode_error`].
pub fn decode_error(error: io::Error) -> io::Error {
    match error.to_string().strip_prefix(NO_SPACE) {
        Some(why) => io::Error::new(io::ErrorKind::StorageFull, why),
        None => io::Error::other(error),
    }
}

fn unpack(images_dir: &Path, blob: &Digest, diff_id: &Digest, lowers: &[Digest]) -> io::Result<u64> {
    let id = chain_id(lowers.last(), diff_id);
    let blob = File::open(layout::download_path(images_dir, &id, blob))?;
    let lowers: Vec<_> = lowers.iter().map(|lower| layout::layer_dir(images_dir, lower)).collect();
    let staging = layout::new_tmp_path(images_dir);
    let _in_use = {
        let _creating = locked(&images_dir.join(layout::TMP), FlockOperation::LockShared)?;
        DirBuilder::new().recursive(true).mode(0o700).create(staging.join(layout::FILES))?;
        locked(&staging, FlockOperation::LockExclusive)?
    };
    let fill = |archive: &mut Pieces| layer::unpack(archive, &staging.join(layout::FILES), &lowers);
    let result = with_archive(blob, fill).and_then(|(size_bytes, found)| {
        if found != *diff_id {
            return Err(invalid(&format!("its content has the digest {found}, but the image expects {diff_id}")));
        }
        match fs::rename(&staging, layout::layer_home(images_dir, &id)) {
            Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => Err(error),
            _ => Ok(size_bytes),
        }
    });
    // The next collection deletes what stays.
    let _ = tree::remove(&staging);
    result
}

fn delete_discarded(images_dir: &Path) -> io::Result<()> {
    let tmp = images_dir.join(layout::TMP);
    // While this lock is held, no job is between creating its directory and locking it.
    let listed = locked(&tmp, FlockOperation::LockExclusive).map(|_listing| entries(&tmp))?;
    let delete = |path: &Path| match locked(path, FlockOperation::NonBlockingLockExclusive) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        _lock => tree::remove(path),
    };
    // One directory that cannot be deleted does not keep the others. The first error is returned.
    let mut result = Ok(());
    for path in &listed {
        let deleted = delete(path);
        if result.is_ok() {
            result = deleted;
        }
    }
    result
}

fn locked(path: &Path, operation: FlockOperation) -> io::Result<File> {
    let file = File::open(path)?;
    flock(&file, operation)?;
    Ok(file)
}

/// Decompresses and hashes a blob on two further threads, while `consume` reads it. Also returns the archive's digest.
fn with_archive<T>(blob: File, consume: impl FnOnce(&mut Pieces) -> io::Result<T>) -> io::Result<(T, Digest)> {
    thread::scope(|scope| {
        let (to_hash, decompressed) = bounded(QUEUED_PIECES);
        let (to_consume, hashed) = bounded(QUEUED_PIECES);
        thread::Builder::new().name("decompress".to_owned()).spawn_scoped(scope, move || {
            let _ = decompress(blob, &to_hash).map_err(|error| to_hash.send(Err(error)));
        })?;
        let hashing = thread::Builder::new().name("hash".to_owned()).spawn_scoped(scope, move || {
            let mut hasher = Hasher::default();
            let pieces = decompressed.iter().inspect(|piece| hasher.update(piece.as_deref().unwrap_or_default()));
            let _ = { pieces }.try_for_each(|piece| to_consume.send(piece));
            hasher.finish()
        })?;
        let mut pieces = Pieces { queue: hashed, current: io::Cursor::default() };
        let result = consume(&mut pieces)?;
        // The digest also covers what follows the last entry.
        io::copy(&mut pieces, &mut io::sink())?;
        Ok((result, hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))))
    })
}

fn decompress(blob: File, to: &Sender<io::Result<Vec<u8>>>) -> io::Result<()> {
    let mut archive = decompressed(BufReader::with_capacity(PIECE_BYTES, blob))?;
    for _ in 0..=MAX_LAYER_BYTES / PIECE_BYTES as u64 {
        let mut piece = vec![0; PIECE_BYTES];
        let mut length = 0;
        while length < PIECE_BYTES {
            match archive.read(&mut piece[length..])? {
                0 => break,
                read => length += read,
            }
        }
        piece.truncate(length);
        if length == 0 || to.send(Ok(piece)).is_err() {
            return Ok(());
        }
    }
    Err(invalid(&format!("it unpacks to more than {} GiB", MAX_LAYER_BYTES >> 30)))
}

/// Reads the pieces that another thread sends. None of them is empty.
struct Pieces {
    queue: Receiver<io::Result<Vec<u8>>>,
    current: io::Cursor<Vec<u8>>,
}

impl BufRead for Pieces {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.fill_buf()?.is_empty() {
            self.current = io::Cursor::new(self.queue.recv().unwrap_or(Ok(Vec::new()))?);
        }
        self.current.fill_buf()
    }

    fn consume(&mut self, length: usize) {
        self.current.consume(length);
    }
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.current.read(buffer)
    }
}

/// Marks a job's error as one that a collection may cure. No quoted path holds a tab, so an image cannot forge it.
const NO_SPACE: &str = "out of space:\t";
const PIECE_BYTES: usize = 256 << 10;
const QUEUED_PIECES: usize = 8;

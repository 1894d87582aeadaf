//! Backs up the swarm's state and its pushed images. The state goes from the stream straight to restic, and is never
//! written to a file on the node.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use super::context::Context;
use crate::restic::{FaultError, Repository, SnapshotOptions, Summary};
use skep_base::image::digest::Digest;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::order::{Outcome, Phase, Run};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Cause, Fault, Method};
use skep_base::types::workload::stream::Message;
use skep_transport::stream::backup::interrupted;
use skep_transport::stream::{Stream, unexpected};

/// Saves the state that arrives on the stream, and the blobs with these `digests`, as one copy of the swarm.
pub fn save(job: &Context<'_>, run: &Run, digests: &BTreeSet<String>) -> Result<Outcome, Fault> {
    let time = Timestamp(wall_ms());
    let repository = job.restic.repository(&Part::swarm())?;
    let contents = repository.open_or_create()?;
    let options = SnapshotOptions { lineage: run.lineage.clone(), ..SnapshotOptions::default() };
    let input = Incoming { stream: Some(job.stream), chunk: io::Cursor::default() };
    let state = repository.backup_from(STATE_FILE, input, &options, &mut |_, _| {})?;
    let images = if digests.is_empty() {
        None
    } else {
        // The parent is the newest snapshot of images, if that snapshot still exists.
        let newest_images = contents.good().rev().find_map(|marker| marker.copy.images.clone());
        let parent = newest_images.filter(|id| contents.has(id));
        Some(save_images(job, &repository, digests, &SnapshotOptions { parent, ..options })?)
    };

    let copy = GoodCopy {
        size_bytes: state.size_bytes + images.as_ref().map_or(0, |images| images.size_bytes),
        added_bytes: state.added_bytes + images.as_ref().map_or(0, |images| images.added_bytes),
        snapshot: state.snapshot,
        images: images.map(|images| images.snapshot),
        time,
        run: run.id.clone(),
        lineage: run.lineage.clone(),
        ancestors: run.ancestors.clone(),
        hostname: run.hostname.clone(),
        method: Method::Dump,
        root: state.root,
        is_file: true,
        follows: contents.newest_time(time),
        ..GoodCopy::default()
    };
    repository.mark(&copy)?;
    Ok(Outcome::Saved(vec![copy]))
}

/// Makes a restic snapshot of the blobs with these digests.
///
/// restic is given the whole blob directory, with the unneeded blobs excluded. Passing the blobs one by one would bloat
/// the snapshot, because a snapshot lists every path that restic was given.
fn save_images(
    job: &Context<'_>,
    repository: &Repository<'_>,
    digests: &BTreeSet<String>,
    options: &SnapshotOptions,
) -> Result<Summary, Fault> {
    let mut blob_names = BTreeSet::new();
    for text in digests {
        let digest = Digest::parse(text).map_err(|why| Fault::new(Cause::Other, why))?;
        blob_names.insert(digest.hex().to_owned());
    }

    let dir = job.data_dir.join(BLOBS_DIR);
    // Resolve symbolic links first. restic would save only the link, and not the directory behind it (restic's
    // `doc/040_backup.rst`).
    let dir = dir.canonicalize().unwrap_or(dir);
    check_present(&dir, &blob_names)?;
    // The exclude patterns contain the directory's name, so the resolved directory must have that name.
    if !dir.ends_with(BLOBS_DIR) {
        return Err(Fault::new(
            Cause::Other,
            format!("{BLOBS_DIR} links to {}, which has another name", dir.display()),
        ));
    }

    let patterns = exclude_patterns(&dir, &blob_names);
    let mut progress = |done, total| job.progress(Phase::Copying, done, total);
    let summary = repository.backup(&dir, &patterns, options, &mut progress)?;
    // Check again, because a blob may have been deleted while restic was running.
    check_present(&dir, &blob_names)?;
    Ok(summary)
}

/// Returns restic's exclude patterns for the blobs in `dir` that are unfinished, or are not in `needed_names`.
fn exclude_patterns(dir: &Path, needed_names: &BTreeSet<String>) -> Vec<String> {
    let mut patterns = Vec::new();
    let readable_entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in readable_entries {
        let Ok(name) = entry.file_name().into_string() else { continue };
        let is_finished_blob = Digest::from_hex(&name).is_some();
        if is_finished_blob && !needed_names.contains(&name) {
            patterns.push(format!("{BLOBS_DIR}/{name}"));
        }
        if patterns.len() == MAX_PATTERNS {
            break;
        }
    }
    // Only the names of unfinished blobs have a suffix.
    patterns.push(format!("{BLOBS_DIR}/*.*"));
    patterns
}

/// Fails if one of the blobs with these file names is missing from `dir`.
fn check_present(dir: &Path, names: &BTreeSet<String>) -> Result<(), Fault> {
    let Some(name) = names.iter().find(|name| !dir.join(name).is_file()) else { return Ok(()) };
    Err(Fault::new(Cause::Incomplete, format!("this manager lacks the blob {name:.12} of a pushed image"))
        .with_hint("managers fetch such blobs from each other; if none has it, push the image again or remove it"))
}

/// A reader of the bytes in a stream's `Data` messages. It reports the end of the data only at [`Message::End`]. A
/// stream that breaks off gives an error, so a truncated state is never saved.
struct Incoming<'a> {
    /// The stream, or `None` after its end.
    stream: Option<&'a Stream>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Read for Incoming<'_> {
    /// Reads from the current chunk. If that chunk is used up, receives the next chunk from the stream.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.chunk.read(buffer)?;
            if count > 0 {
                return Ok(count);
            }
            let Some(stream) = self.stream else { return Ok(0) };
            match stream.receive() {
                Ok(Message::Data(bytes)) => self.chunk = io::Cursor::new(bytes),
                Ok(Message::End) => self.stream = None,
                Ok(_) => return Err(io::Error::other(FaultError(interrupted(unexpected())))),
                Err(status) => return Err(io::Error::other(FaultError(interrupted(status)))),
            }
        }
    }
}

const STATE_FILE: &str = "swarm.skep";
/// The directory with the blobs of pushed images, inside a manager's data directory.
pub const BLOBS_DIR: &str = "blobs";
/// The largest number of unneeded blobs that a backup excludes by name. Unneeded blobs beyond that number are saved
/// too.
const MAX_PATTERNS: usize = 1000;

//! Opens the swarm's own backup as a restore would. It holds the swarm's secrets, so none of it is written to a file.

use std::io;

use crate::backup::context::Context;
use crate::backup::swarm::BLOBS_DIR;
use skep_base::sys::error::describe;
use skep_base::sys::thread;
use skep_base::types::workload::backup::order::Phase;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Cause, Fault};
use skep_consensus::backup::{Reader, load};

/// Decodes the state and compares it with its hash, and then reads the pushed images.
pub fn open(job: &Context<'_>, copy: &GoodCopy) -> Result<(), Fault> {
    let repository = job.restic.repository(&Part::swarm())?;
    let mut progress = |done, total| job.progress(Phase::Restoring, done, total);
    let failed = |error: io::Error| Fault::new(Cause::Interrupted, format!("cannot begin: {}", describe(&error)));

    let (mut input, output) = io::pipe().map_err(failed)?;
    let (sender, decoded) = crossbeam_channel::bounded(1);
    let decode = move || {
        let result = Reader::open(&mut input, None).and_then(|mut reader| load(&mut reader)).map(drop);
        // restic must be able to finish, so that an error of restic is always its own.
        let _ = io::copy(&mut input, &mut io::sink());
        let _ = sender.send(result);
    };
    thread::spawn("backup-decode", decode).map_err(failed)?;
    repository.dump(copy, output, &mut progress)?;
    let result = decoded.recv().map_err(|error| failed(io::Error::other(error)))?;
    result.map_err(|error| Fault::new(Cause::Other, format!("the saved state cannot be opened: {error}")))?;

    let Some(snapshot) = copy.images.clone() else { return Ok(()) };
    // restic verifies each blob that it reads, and writes a directory as an archive (its `doc/050_restore.rst`).
    let images = GoodCopy { snapshot, root: BLOBS_DIR.to_owned(), ..copy.clone() };
    repository.dump(&images, io::sink(), &mut progress)
}

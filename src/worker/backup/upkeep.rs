//! The jobs that need only a repository, and no volume or task.

use std::collections::BTreeSet;

use super::context::Context;
use super::retention;
use crate::restic::Marker;
use skep_base::sys::time::wall_ms;
use skep_base::types::Timestamp;
use skep_base::types::workload::backup::order::{Outcome, Phase};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{Cause, Fault, Retention};
use skep_base::types::workload::stream::{CHUNK_BYTES, Message};
use skep_transport::stream::backup::interrupted;

/// Runs `Job::Probe`: tests that this node can write to the empty test repository [`Part::probe`]. If `creates` is
/// true, a missing repository is created first.
pub fn probe(job: &Context<'_>, creates: bool) -> Result<Outcome, Fault> {
    let repository = job.restic.repository(&Part::probe())?;
    let id = match repository.id_with_write_test() {
        Ok(id) => id,
        Err(fault) if creates && fault.cause == Cause::NoRepository => {
            repository.create()?;
            repository.id_with_write_test()?
        }
        Err(fault) => return Err(fault),
    };
    Ok(Outcome::Probed { version: job.restic.version(), repository: id })
}

/// Runs `Job::Find`: tests whether the swarm's repository or the test repository exists. Fails if a repository exists
/// but the key does not open it.
pub fn find(job: &Context<'_>) -> Result<Outcome, Fault> {
    for part in [Part::swarm(), Part::probe()] {
        match job.restic.repository(&part)?.id() {
            Ok(_) => return Ok(Outcome::Found(true)),
            Err(fault) if fault.cause == Cause::NoRepository => {}
            Err(fault) => return Err(fault),
        }
    }
    Ok(Outcome::Found(false))
}

/// Runs `Job::List`: sends the good copies of a part as JSON.
pub fn list(job: &Context<'_>, part: &Part) -> Result<Outcome, Fault> {
    let repository = job.restic.repository(part)?;
    let contents = match repository.contents() {
        Ok(contents) => contents,
        Err(fault) => {
            // If the whole storage is missing, report that instead of the missing repository.
            if fault.cause == Cause::NoRepository {
                repository.check_storage()?;
            }
            return Err(fault);
        }
    };
    let copies = contents.copies();
    // If some snapshots are unreadable, still list the readable copies. Fail only if there is none.
    let outcome = match contents.read_fault {
        Some(read_fault) if copies.is_empty() => return Err(read_fault),
        Some(read_fault) => Outcome::ListedInPart(read_fault),
        None => Outcome::Listed,
    };
    let json = serde_json::to_vec(&copies).expect("its keys are strings");
    for chunk in json.chunks(CHUNK_BYTES) {
        job.stream.send(&Message::Data(chunk.to_vec())).map_err(interrupted)?;
    }
    Ok(outcome)
}

/// Runs `Job::Forget`: removes the snapshots that `retention` chooses.
pub fn forget(
    job: &Context<'_>,
    part: &Part,
    lineage: &str,
    keep: &Retention,
    spared: &BTreeSet<String>,
) -> Result<Outcome, Fault> {
    job.progress(Phase::Forgetting, 0, 0);
    let repository = job.restic.repository(part)?;
    let contents = repository.contents()?;
    // Remove nothing if a snapshot is unreadable. If that snapshot is the marker of a good copy, the copy's data would
    // look like the leftover of a failed backup.
    if let Some(read_fault) = contents.read_fault {
        return Err(read_fault);
    }
    let removal = retention::choose(&contents, lineage, keep, spared, Timestamp(wall_ms()));
    repository.forget(&removal.markers)?;
    repository.forget(&removal.data)?;
    if removal.prunes {
        repository.prune()?;
    }
    Ok(Outcome::Done)
}

/// Runs `Job::Check`: runs `restic check`, and then verifies that the data snapshots of each good copy still exist.
pub fn check(job: &Context<'_>, part: &Part, percent: u8) -> Result<Outcome, Fault> {
    job.progress(Phase::Checking, 0, 0);
    let repository = job.restic.repository(part)?;
    let contents = repository.contents()?;
    if let Some(read_fault) = contents.read_fault {
        return Err(read_fault);
    }
    repository.check(percent, &mut |done, total| job.progress(Phase::Checking, done, total))?;

    let lacks_data = |marker: &&Marker| marker.is_readable && !marker.named().all(|id| contents.has(id));
    let Some(marker) = contents.markers.iter().find(lacks_data) else { return Ok(Outcome::Done) };
    let why = format!("a snapshot of the backup of {part} from {} is gone", marker.copy.time);
    let hint = format!("if it was removed on purpose, remove its marker too: restic forget {:.8}", marker.snapshot.id);
    Err(Fault::new(Cause::Damaged, why).with_hint(hint))
}

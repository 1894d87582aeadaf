//! The job `Trial`, which restores copies into a scratch directory, and may start a twin of their service on them.
//!
//! A twin is no task. Neither the daemon nor a manager knows it, so it has no address, name or port.
//!
//! Not here: which service may have a twin, and what it mounts (`manager::backup::twin`).
//!
//! Invariants: a twin's settings are copied one by one, and none of its mounts has a source that the order or the
//! service names. Whatever a trial creates can be found from its scratch directory.
//!
//! | part | charter |
//! |---|---|
//! | `scratch` | the directory of a trial, and the removal of all that a trial has left |
//! | `twin` | what both kinds of twin are made from, and what they report |
//! | `builtin` | starts the twin of a built-in container |
//! | `engine` | starts the twin of an engine's container |
//! | `exam` | waits for a twin, loads its dump, counts its rows, and runs its test |
//! | `swarm` | opens the swarm's own backup |

mod builtin;
mod engine;
mod exam;
mod scratch;
mod swarm;
mod twin;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::scratch::Scratch;
pub use self::scratch::{check_room, sweep};
use self::twin::Restored;
use super::context::Context;
use super::restore;
use skep_base::types::workload::backup::order::{Outcome, Phase};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::trial::{TrialOrder, TrialResult, Verdict};
use skep_base::types::workload::backup::{Cause, Fault, Method};

/// Returns the verdict on the swarm's own backup, which is the order's only copy.
pub fn run_for_swarm(job: &Context<'_>, order: &TrialOrder) -> Outcome {
    let (part, copy) = &order.copies[0];
    let opened = with_current_id(job, part, copy, |copy| swarm::open(job, copy));
    let verdict = opened.map_or_else(Verdict::of_fault, |()| Verdict::reached(TrialResult::Restored));
    Outcome::Tried(vec![verdict])
}

/// Returns a verdict for each of the order's copies of a service's data. An error means that nothing was tried.
pub fn run(job: &Context<'_>, order: &TrialOrder) -> Result<Outcome, Fault> {
    let scratch = Scratch::create()?;
    check_room(&scratch.dir, order.copies.iter().map(|(_, copy)| copy.size_bytes).sum())?;
    let mut restored = BTreeMap::new();
    let mut faults = BTreeMap::new();
    for (index, (part, copy)) in order.copies.iter().enumerate() {
        let dir = scratch.dir.join(format!("restored-{index}"));
        match with_current_id(job, part, copy, |copy| download(job, part, copy, &dir)) {
            Ok(path) => {
                restored.insert(part.clone(), Restored { copy, path });
            }
            Err(fault) => {
                faults.insert(part.clone(), fault);
            }
        }
    }

    // This verdict is for the parts that have no fault of their own.
    let mut common = Verdict::reached(TrialResult::Restored);
    if let Some(twin) = &order.twin
        && faults.is_empty()
    {
        match exam::run(job, &scratch, twin, &restored) {
            Ok(evidence) => common = Verdict { result: TrialResult::Started, reason: None, evidence },
            Err(fault) => match fault.part.clone() {
                Some(part) => {
                    faults.insert(part, fault);
                }
                None => common = Verdict::of_fault(fault),
            },
        }
    }
    if let Some((_, copy)) = order.copies.iter().find(|(part, _)| faults.contains_key(part)) {
        common.reason = Some(Fault::new(Cause::Untestable, format!("its service also needs {}", copy.name)));
    }
    job.check()?;
    let mut verdicts = Vec::new();
    for (part, copy) in &order.copies {
        let mut verdict = faults.remove(part).map_or_else(|| common.clone(), Verdict::of_fault);
        // The twin's other volumes have neither its rows nor its dump.
        verdict.evidence.counted.take_if(|_| copy.census.is_none());
        verdict.evidence.passes_without_dump &= copy.method == Method::Dump;
        verdicts.push(verdict);
    }
    Ok(Outcome::Tried(verdicts))
}

/// Restores a copy into `dir`, and returns the path of its top directory or file.
fn download(job: &Context<'_>, part: &Part, copy: &GoodCopy, dir: &Path) -> Result<PathBuf, Fault> {
    let repository = job.restic.repository(part)?;
    let top = repository.restore(copy, dir, &mut |done, total| job.progress(Phase::Restoring, done, total))?;
    let expected_bytes = if copy.has_new_id { 0 } else { copy.size_bytes };
    restore::check(&top, dir, expected_bytes).map_err(|fault| Fault { hint: None, ..fault })?;
    Ok(top)
}

/// Calls `read` with the copy. If that fails because a person has tagged the snapshot, which changes its id, calls
/// `read` again with the new id.
fn with_current_id<T>(
    job: &Context<'_>,
    part: &Part,
    copy: &GoodCopy,
    read: impl Fn(&GoodCopy) -> Result<T, Fault>,
) -> Result<T, Fault> {
    read(copy).or_else(|fault| {
        let repository = job.restic.repository(part)?;
        if fault.cause == Cause::NoRepository {
            // A disk that is not mounted says nothing about the backup.
            repository.check_storage()?;
        }
        let listed = repository.contents().unwrap_or_default().copies();
        match listed.iter().find(|listed| listed.run == copy.run && listed.has_new_id) {
            Some(renamed) => read(renamed),
            None => Err(fault),
        }
    })
}

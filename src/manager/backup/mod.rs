//! Decides what is backed up and when, and orders the nodes to do it. `base::types::workload::backup` explains the
//! terms.
//!
//! ```text
//! claims, labels, settings -> the leader's controller -> an order, on a stream -> daemon -> helper of the shim -> restic
//! ```
//!
//! A job lasts only while its stream is open. So whatever dies, restic ends and the leader tries again. A copy is marked as good by a
//! second, tiny snapshot. A restore is an import whose data comes from restic.
//!
//! What callers may rely on:
//!
//! - A copy of volumes is marked as good only if their claims are unchanged, and no task has begun to write to them
//!   during the pause.
//! - Each node runs at most one job at a time. Each part is in at most one job at a time.
//! - After a part's first backup was cancelled, no other node gets the part while its repository may still be created.
//! - No job runs on standby. No job saves a volume while a move, an import or a restore works on it.
//! - No dump runs beside a job of its stack's deploy.
//! - All jobs end with the leader's term. The next leader reads from the `BackupState` records what is due. It also
//!   lets the services start again that an unfinished backup had stopped.
//! - While backups are off, there is no thread, timer or write.
//!
//! Not here: restic, the pause itself (`worker/backup`), and restores, which clients direct.
//!
//! | file | job |
//! |---|---|
//! | `coverage` | what is saved how, and why the rest is not |
//! | `rules` | the kinds of record |
//! | `validate` | what clients may write |
//! | `standby` | a swarm that was restored from a repository |
//! | `deploys` | the backup of a stack's data before a deploy |
//! | `dumps` | keeps a stack's dumps apart from the jobs of its deploys |
//! | `judge` | what is wrong with the backups, for `backup ls`, `doctor` and the metrics |
//! | `machine` | the controller: runs passes, and acts once they are committed |
//! | `pass` | keeps a state for each part, and writes what has changed |
//! | `schedule` | when a backup or a check is due |
//! | `queue` | which jobs begin, and their orders |
//! | `databases` | which commands of a recipe run around a backup |
//! | `jobs` | follows the jobs, and stores their outcomes |
//! | `evidence` | keeps what jobs have learned about damage and losses |
//! | `twin` | which service may run on the restored data of a trial, and what it mounts |
//! | `trials` | when backups are tried, and what the results mean |
//! | `writers` | the pause, the holds of `stop`, and the confirmation |
//! | `run` | a thread for each job |

mod coverage;
mod databases;
pub mod deploys;
mod dumps;
mod evidence;
mod jobs;
pub mod judge;
mod machine;
mod pass;
mod queue;
mod rules;
mod run;
mod schedule;
pub mod standby;
#[cfg(test)]
mod tests;
mod trials;
mod twin;
mod validate;
mod writers;

pub use self::coverage::{coverage, dump_commands, wants_backup};
pub use self::machine::Backups;
pub use self::run::{BackupRunner, Conversation, Link};
use crate::records;
use skep_base::types::object::Sensitive;
use skep_base::types::workload::backup::order::{Access, Job, Order};
use skep_base::types::workload::backup::{BackupSettings, Standby};
use skep_base::types::{Code, Status};
use skep_consensus::store::State;

/// Returns the backup settings, or `None` while backups are off.
pub fn settings(state: &State) -> Option<BackupSettings> {
    records::get(state, BackupSettings::KEY)
}

/// Whether the swarm was restored from a repository, and `skep backup resume` has not ended yet.
pub fn is_on_standby(state: &State) -> bool {
    records::may_exist(state) && records::get::<Standby>(state, Standby::KEY).is_some()
}

/// Returns the location, passwords and limits that a node needs for this job. The passwords open only the job's own
/// repositories.
pub fn access(settings: &BackupSettings, job: &Job) -> Access {
    let passwords = job.parts().into_iter().map(|part| (part.clone(), settings.key.password(&part))).collect();
    Access { location: settings.location.clone(), passwords, limits: settings.limits }
}

/// Completes a client's order with the repositories' location and passwords, taken from the swarm's settings. The order
/// is taken and returned as JSON.
///
/// An order that already has passwords is returned unchanged. An order may also have an `Access` without passwords. The
/// client then wants to try new credentials and limits, so they are used instead of the stored ones.
pub fn with_access(state: &State, json: &Sensitive) -> Result<Sensitive, Status> {
    let order = Order::from_json(json).ok_or_else(|| Status::new(Code::InvalidArgument, "the order cannot be read"))?;
    if order.access.as_ref().is_some_and(|given| !given.passwords.is_empty()) {
        return Ok(json.clone());
    }
    let mut settings = settings(state).ok_or_else(not_enabled)?;
    let Order { job, access: given } = order;
    if let Some(Access { location, limits, .. }) = given {
        settings.location.take_credentials(location);
        settings.limits = limits;
    }
    Ok(Order { access: Some(access(&settings, &job)), job }.to_json())
}

/// Returns the refusal of a request that needs backups to be enabled.
pub fn not_enabled() -> Status {
    Status::new(Code::FailedPrecondition, "backups are not enabled")
        .with_hint("`skep backup enable REPOSITORY --key-file FILE` enables them")
}

//! Starts the backup jobs of a restore on their node, and shows their progress.

use std::sync::{Arc, Mutex, PoisonError};

use super::super::nodes::Peer;
use super::super::session::{Session, StagedData};
use skep_base::types::Status;
use skep_base::types::workload::backup::order::{Event, Job, Outcome, Progress, Reply};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, Cause, Fault};
use skep_deploy::command::backup_jobs::{OpenJob, describe_progress, failure_on};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_transport::stream::unexpected;

/// Runs a [`Job::Restore`] until the node has staged the backup. Dropping the result makes the node delete the staged
/// data.
pub fn stage(session: &mut Session<'_>, name: &str, peer: &Peer, job: Job) -> Result<StagedData, Failure> {
    let parts = job.parts();
    let open = peer.runner(session.context).open(job, None)?;
    match follow(session, name, &open)? {
        Ok(Event::Staged) => {}
        Ok(_) => return Err(unexpected().into()),
        Err(fault) => {
            if fault.cause == Cause::Damaged {
                // Even without the mark, the user learns of the damage from this failure.
                let _ = mark_damaged(session.context, &parts[0], &fault);
            }
            let message = format!("{}; nothing was replaced", fault.message);
            return Err(failure_on(&peer.hostname, Fault { message, ..fault }));
        }
    }
    let install = move |generation: u64| -> Result<Option<String>, Status> {
        open.reply(&Reply::Install { generation })?;
        match open.finish(|_| {})? {
            Outcome::Installed(kept) => Ok(kept),
            _ => Err(unexpected()),
        }
    };
    Ok(StagedData { name: name.to_owned(), peer: peer.clone(), install: Box::new(install) })
}

/// Tells the swarm that a restore has met damage, which opens an alert and keeps the older backups.
fn mark_damaged(context: &mut CommandContext, part: &Part, fault: &Fault) -> Result<(), Failure> {
    if let Some(stored) = context.client.record::<BackupState>(part.as_str(), false, context.timeout)? {
        context.client.update_record(stored, |state| state.note_damage(fault), context.timeout)?;
    }
    Ok(())
}

/// Shows a job's progress until the job sends another kind of event, and returns that event. The inner error is the
/// job's own failure.
pub fn follow(session: &mut Session<'_>, name: &str, open: &OpenJob) -> Result<Result<Event, Fault>, Failure> {
    let shown = Arc::new(Mutex::new(Progress::default()));
    let reported = shown.clone();
    let open = open.clone();
    let next = move || {
        loop {
            match open.next() {
                Ok(Event::Progress(progress)) => *reported.lock().unwrap_or_else(PoisonError::into_inner) = progress,
                Ok(Event::Ended(Err(fault))) => return Ok(Err(fault)),
                other => return Ok(other),
            }
        }
    };
    let state = || format!("{name}: {}", describe_progress(&shown.lock().unwrap_or_else(PoisonError::into_inner)));
    session.during(state, next)
}

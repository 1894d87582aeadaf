//! Keeps a stack's dumps away from the jobs of a deploy. The leader's side is `manager::backup::dumps`.

use std::collections::BTreeSet;

use super::lease::Lease;
use super::options::RolloutOptions;
use super::saving::{Patience, note};
use crate::command::context::CommandContext;
use crate::command::escape::clean;
use crate::command::exit::Failure;
use crate::command::heartbeat;
use crate::command::output::warn;
use crate::stack::{DeployPlan, name_list};

/// If the plan runs a job, waits until no dump of the stack runs. None begins from then on, until the lease ends.
/// Returns whether it has waited for a dump.
pub fn keep_away(
    context: &mut CommandContext,
    lease: &Lease,
    plan: &DeployPlan,
    options: &RolloutOptions,
) -> Result<bool, Failure> {
    let Some(job) = plan.awaited_job() else { return Ok(false) };
    if !lease.is_held() {
        return Ok(false);
    }
    let mut patience = Patience::new(context, options);
    let mut awaited = BTreeSet::new();
    let mut activity = "waiting for the leader to end the stack's dumps".to_owned();
    loop {
        if let Some(hold) = patience.answer(lease.hold_dumps(context))?.filter(|hold| hold.is_answered) {
            if hold.running.is_empty() {
                if !hold.ended.is_empty() {
                    let ended = name_list(&hold.ended);
                    note(context, options, &format!("ended the dump of {ended}, which is repeated after the deploy"));
                }
                return Ok(!awaited.is_empty());
            }
            activity = format!("waiting for the dump of {}", name_list(&hold.running));
            heartbeat::set_activity(&activity);
            if !hold.running.is_subset(&awaited) {
                let why = format!("its locks could block the job {job}, and the database's clients behind that");
                warn(context.out.json, &clean(&format!("{activity}, because {why}")));
                awaited.extend(hold.running);
            }
        }
        patience.pause(context, "the dump has not ended, and nothing was changed", &activity)?;
    }
}

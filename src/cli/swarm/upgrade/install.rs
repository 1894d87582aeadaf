//! The steps of one node's upgrade: copy, wait until the swarm can spare it, install, wait until it is back.

use std::time::Duration;

use super::plan::{self, Progress, unready};
use super::run::{Before, Run};
use super::target::Target;
use super::view::{Seat, Swarm, tasks_on};
use skep_base::types::NodeId;
use skep_deploy::command::exit::{Exit, Failure, refusal};

pub struct Upgrade<'a> {
    pub version: &'a str,
    pub unlock_key: Option<&'a str>,
}

impl Upgrade<'_> {
    pub fn node(
        &self,
        run: &mut Run<'_>,
        target: &Target<'_>,
        id: NodeId,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        // Repeated, because the shared login may have ended, and a firewall may limit new ones.
        let place = target.host.destination;
        let found = run.wait(place, true, |_| target.look())?;
        let binary = target.binary.as_ref().expect("each machine of an upgrade has a binary");
        let copied = run.wait(place, true, |_| match binary.copy_to(&target.host) {
            Err(failure) if failure.exit == Exit::Unavailable => Err(failure),
            copied => Ok(copied),
        })??;
        let before = run.await_clearance(target, id, self.version).inspect_err(|_| copied.remove(&target.host))?;
        *progress = Progress::Failed;
        let unlock_key = if before.member.seat == Seat::Worker { None } else { self.unlock_key };
        if let Err(failure) = target.install(&copied, found.is_daemon_new, unlock_key) {
            await_end_of_install(run, target, failure).inspect_err(|_| copied.remove(&target.host))?;
        }
        let kept = self.await_return(run, target, &before)?;
        *progress = Progress::Done;
        target.host.say(&format!("upgraded; tasks that kept running: {kept}"));
        Ok(())
    }

    /// Returns how many tasks have kept running.
    fn await_return(&self, run: &mut Run<'_>, target: &Target<'_>, before: &Before) -> Result<usize, Failure> {
        let place = target.host.destination;
        run.wait(place, false, |context| {
            let swarm = Swarm::read(context)?;
            plan::check_return(&swarm, &before.member, self.version)?;
            plan::check_machine(&before.member, &target.look()?, swarm.commit)?;
            before.check_heard(context)
        })?;
        if before.tasks.running.is_empty() {
            return Ok(0);
        }
        std::thread::sleep(REPORT_DELAY);
        let now = run.wait(place, false, |context| tasks_on(context, before.member.id))?;
        let lost = before.tasks.lost_by(&now);
        let Some((task, name)) = lost.first() else {
            return Ok(before.tasks.running.keys().filter(|id| now.running.contains_key(*id)).count());
        };
        let why = format!("it runs the new version, but {} of its tasks ended meanwhile, such as {name}", lost.len());
        Err(refusal(why, format!("see whether the upgrade is the cause, with `skep task inspect {task}`")))
    }
}

/// The connection may be lost, or the daemon slow or locked, while the installation succeeds. The machine says which.
fn await_end_of_install(run: &mut Run<'_>, target: &Target<'_>, failure: Failure) -> Result<(), Failure> {
    if failure.exit != Exit::Unavailable && run.check_interrupt().is_ok() {
        return Err(failure);
    }
    let found = run.wait(target.host.destination, false, |_| match target.look()? {
        found if found.is_installing => Err(unready("the installation has not ended")),
        found => Ok(found),
    })?;
    if found.is_daemon_new { Ok(()) } else { run.check_interrupt().and(Err(failure)) }
}

/// A daemon that has its assignments reports a task that it has lost at once. This allows for the way into the store.
const REPORT_DELAY: Duration = Duration::from_secs(2);

//! `skep cluster reboot`: reboots the named machines, and waits for each one's node and for the services before it takes the next.
//!
//! The machine that runs the command comes last, because the command ends with it and cannot wait for its return.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use super::lock::Lock;
use super::plan::{self, Candidate, Plan, Progress, unready};
use super::run::{Before, Run};
use super::target::{Boot, Target};
use super::view::{Seat, Swarm, activity, tasks_on};
use super::{COLUMNS, conclude, rows};
use crate::swarm::add::destination;
use crate::swarm::baseline::{Baseline, Services, Settling};
use crate::swarm::unlock;
use skep_base::types::NodeId;
use skep_base::types::api::ReportedState;
use skep_deploy::command::args::Freshness;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_deploy::command::pinned;
use skep_deploy::command::several;
use skep_deploy::command::ui::{Text, Ui};

#[derive(Clone, Debug, Args)]
pub struct RebootArgs {
    /// Check the machines and print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The machines, as destinations for ssh, or `self` for this one; the user is root, or may use sudo
    #[arg(value_name = "USER@HOST", value_parser = destination, required = true)]
    hosts: Vec<String>,
}

/// `skep cluster reboot`.
pub fn reboot(context: &mut CommandContext, args: &RebootArgs) -> Ended {
    let attempted = || "cannot reboot the machines".to_owned();
    check_and_run(context, args).map_err(|failure| failure.while_attempting(attempted))
}

fn check_and_run(context: &mut CommandContext, args: &RebootArgs) -> Ended {
    let lock = Lock::of_machine(context)?;
    Swarm::read(context)?;
    lock.check(context)?;
    let (targets, candidates, mut problems) = look_at_machines(args, &context.ui);
    // Again, because the machines may have taken minutes.
    let swarm = Swarm::read(context)?;
    let mut plan = match plan::plan_reboot(&swarm, &candidates) {
        Ok(plan) if problems.is_empty() => plan,
        planned => {
            problems.extend(planned.err().into_iter().flatten());
            return Err(several::refuse(problems, &context.ui));
        }
    };
    let has_manager = plan.steps.iter().any(|step| step.member.seat != Seat::Worker);
    let key = if has_manager { unlock::current(context, Freshness::Current)?.0.map(|key| key.to_text()) } else { None };
    let key = key.as_ref().map(|text| text.as_str());
    if key.is_some() && plan.steps.iter().any(|step| step.is_last && step.member.seat != Seat::Worker) {
        plan.warnings.push("this machine will be locked after its reboot; run `skep unlock` on it then".to_owned());
    }
    for warning in &plan.warnings {
        context.ui.warn(warning);
    }
    let pending = plan.pending();
    pinned::report(context, |volume| pending.contains(&volume.claim.node), "its tasks wait while that machine reboots");
    context.ui.print(Text::table(&COLUMNS, &rows(&plan, DONE_STATE)))?;
    if args.dry_run {
        let report = json!({ "nodes": rows(&plan, DONE_STATE) });
        return conclude(context, &report, "dry run: all checks have passed; nothing was changed");
    }

    let own = plan.steps.iter().find(|step| step.is_last).map(|step| step.member.id);
    let mut run = Run::new(context, &lock, PATIENCE);
    let outcome = run.each("reboot", &mut plan, &targets, |run, target, id, progress| {
        if Some(id) == own {
            await_idle(run, target)?;
            run.await_clearance(target, id, "")?;
            *progress = Progress::Begun;
            return Ok(());
        }
        reboot_node(run, target, id, progress, key)
    });
    run.last_look(&mut plan, false);
    context.ui.report(&json!({ "nodes": rows(&plan, DONE_STATE) }), Text::table(&COLUMNS, &rows(&plan, DONE_STATE)))?;
    outcome.map_err(|failure| with_rest(failure, &plan, &candidates))?;
    let Some((index, _)) = plan.steps.iter().find(|step| step.is_last).and_then(|step| step.host.as_ref()) else {
        context.ui.note("the machines are back, and the services run");
        return DONE;
    };
    context.ui.note("this machine reboots now, and nothing waits for it; when it is back, run `skep status`");
    targets[*index].reboot()?;
    DONE
}

/// The two lists have the same order, and lack the machines that are among the problems.
fn look_at_machines<'a>(args: &'a RebootArgs, ui: &Ui) -> (Vec<Target<'a>>, Vec<Candidate>, Vec<Failure>) {
    let own_boot = Boot::of_this_machine();
    let mut targets = Vec::new();
    let mut candidates = Vec::new();
    let mut problems = Vec::new();
    for host in &args.hosts {
        let opened = Target::open(Some(host.as_str()).filter(|host| *host != "self"), ui);
        match opened.and_then(|target| Ok((target.look()?, target))) {
            Ok((found, target)) => {
                let is_local = host == "self" || found.boot == own_boot;
                candidates.push(Candidate { host: host.clone(), is_local, found });
                targets.push(target);
            }
            Err(failure) => problems.push(failure.while_attempting(|| format!("cannot reboot {host}"))),
        }
    }
    (targets, candidates, problems)
}

fn reboot_node(
    run: &mut Run<'_>,
    target: &Target<'_>,
    id: NodeId,
    progress: &mut Progress,
    unlock_key: Option<&str>,
) -> Result<(), Failure> {
    let place = target.host.destination;
    let former_boot = await_idle(run, target)?;
    let before = run.await_clearance(target, id, "")?;
    let baseline = run.wait(place, true, Baseline::read)?;
    let was_entry = run.wait(place, true, |context| Ok(serves_sites(context, id)))?;
    *progress = Progress::Failed;
    target.host.say("rebooting");
    target.reboot()?;
    // This asks no manager, because the swarm may have no majority without this machine.
    run.wait(place, false, |_| {
        let found = target.look()?;
        if found.boot.id.is_empty() || found.boot.id == former_boot.id {
            return Err(unready("it has not rebooted yet"));
        }
        if let Some(key) = unlock_key
            && found.status.as_ref().is_some_and(|status| status.is_in(ReportedState::Locked))
        {
            target.unlock(key)?;
        }
        plan::check_daemon(&found).map(drop)
    })?;
    run.wait(place, false, |context| check_node(context, target, &before, was_entry))?;
    let mut settling = Settling::default();
    run.wait(place, false, |context| settling.judge(Services::read(context).and_then(|now| baseline.check(&now))))?;
    *progress = Progress::Done;
    target.host.say("rebooted; its node is ready, and the services run");
    Ok(())
}

/// Waits while packages are being installed, which a reboot would leave half configured. Returns the present boot.
fn await_idle(run: &mut Run<'_>, target: &Target<'_>) -> Result<Boot, Failure> {
    run.wait(target.host.destination, true, |_| {
        let found = target.look()?;
        if found.is_inhibited {
            let why = "a program such as apt blocks its shutdown".to_owned();
            return Err(activity(why, "`systemd-inhibit --list` there names the program"));
        }
        Ok(found.boot)
    })
}

fn check_node(
    context: &mut CommandContext,
    target: &Target<'_>,
    before: &Before,
    was_entry: bool,
) -> Result<(), Failure> {
    let id = before.member.id;
    let swarm = Swarm::read(context)?;
    // A package that was installed earlier may have brought another version.
    plan::check_return(&swarm, &before.member, &swarm.member(id)?.version)?;
    plan::check_caught_up(&before.member, &target.look()?, swarm.commit)?;
    before.check_heard(context)?;
    // Until the node has reported their end, its former tasks would count as running.
    if tasks_on(context, id)?.running.keys().any(|task| before.tasks.running.contains_key(task)) {
        return Err(unready("it has not reported on its tasks"));
    }
    if was_entry && !serves_sites(context, id) {
        return Err(unready("it does not serve the sites"));
    }
    Ok(())
}

fn serves_sites(context: &mut CommandContext, id: NodeId) -> bool {
    let status = context.client.https_status(false, context.timeout).unwrap_or_default();
    status.entry_nodes.iter().any(|entry| entry.id == id && entry.is_serving)
}

/// A second run would reboot every machine that it is given, so the hint names those that are left.
fn with_rest(failure: Failure, plan: &Plan, candidates: &[Candidate]) -> Failure {
    let pending = plan.steps.iter().filter(|step| step.progress == Progress::Pending);
    let hosts: Vec<&str> = pending.filter_map(|step| Some(candidates[step.host.as_ref()?.0].host.as_str())).collect();
    if hosts.is_empty() {
        return failure;
    }
    let first = if failure.hint.is_empty() { String::new() } else { format!("{}; then ", failure.hint) };
    failure.with_hint(format!("{first}run `skep cluster reboot {}` for the rest", hosts.join(" ")))
}

const DONE_STATE: &str = "rebooted";
/// The grace periods of a node's tasks may take this long together.
const PATIENCE: Duration = Duration::from_secs(15 * 60);

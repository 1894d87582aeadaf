//! `skep stack deploy` and `skep stack rm`. Standard output has a line for each object, or with `--json` an array of them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::args::DeployArgs;
use super::files::Disk;
use super::former::Reading;
use super::mounts;
use super::{tasks_of, with_warnings};
use crate::base::types::api::Filter;
use crate::base::types::object::{Runtime, ServiceSpec};
use crate::base::types::workload::https::route;
use crate::base::types::{Code, Kind};
use crate::front::cli::workload::service::spec::{image_volumes, pin, registry};
use crate::front::cli::workload::service::wait::{Goal, Target, Waiter, is_transient};
use crate::front::cli::workload::service::{CommandError, WaitArgs, pinned, sites};
use crate::front::command::context::CommandContext;
use crate::front::command::escape::clean;
use crate::front::command::exit::{Exit, Failure};
use crate::front::command::output::warn;
use crate::front::install::firewall::warn_of_closed_ports;
use crate::front::stack::{
    Action, Condition, DeployOptions, DeployPlan, IMAGE_LABEL, MountRow, Stack, Step, Swarm, Warnings, stack_labels,
};
use crate::transport::client::{ClientError, Written};

/// Converts and checks everything that needs no manager.
pub fn read(args: &DeployArgs, reading: &Reading, warnings: &mut Warnings) -> Result<Stack, Failure> {
    let mut stack = reading.project.stack(&reading.name, &Disk, warnings)?;
    for spec in stack.specs_mut().filter(|_| args.with_registry_auth) {
        let Runtime::Container(container) = &mut spec.task.runtime else { continue };
        if !container.is_host() {
            // A stack mixes private images with public ones, which need no credentials.
            match registry::credentials(&container.image) {
                Ok(credentials) => container.registry_auth = credentials,
                Err(failure) => warnings.push(failure.message),
            }
        }
    }
    Ok(stack)
}

pub fn deploy(context: &mut CommandContext, stack: &mut Stack, args: &DeployArgs) -> Result<(), CommandError> {
    pin_images(context, stack, args)?;
    look_up_image_volumes(context, stack, args)?;
    let waiter = Waiter::new(context, args.wait);
    let json = context.out.json;
    let (name, options) =
        (stack.name.clone(), DeployOptions { prunes: args.prune, skips_silent_nodes: args.skip_silent_nodes });
    let cannot_deploy =
        |error: ClientError| Failure::from(error).while_attempting(|| format!("cannot deploy stack {name}"));
    let mut plan =
        with_warnings(json, |warnings| swarm(context).plan_deploy(stack, options, warnings)).map_err(cannot_deploy)?;
    mounts::review(json, &mut plan.storage, args.dry_run)
        .map_err(|status| cannot_deploy(ClientError::Refused(status)))?;
    let loose = plan.steps.iter().filter(|step| step.created().is_some_and(pinned::is_loose));
    if let names @ [_, ..] = &Vec::from_iter(loose.map(|step| step.name.as_str()))[..] {
        warn(json, &pinned::advice(names, "add `skep.volumes: pin` to deploy.labels, or deploy with --compose"));
    }
    warn_of_closed_ports(context, plan.steps.iter().filter_map(|step| step.created()?.endpoint.as_ref()));
    let mut report = Report { mounts: std::mem::take(&mut plan.storage.rows), ..Report::default() };
    if args.dry_run {
        plan.steps.iter().try_for_each(|step| report.add(context, step))?;
        if !json && !report.mounts.is_empty() {
            context.out.text(&format!("\n{}", mounts::table(&report.mounts)))?;
        }
        return Ok(report.finish(context)?);
    }
    swarm(context).settle_storage(&plan.storage).map_err(cannot_deploy)?;
    let waits = args.detach != Some(true);
    if !waits && plan.steps.iter().any(|step| step.after.values().any(|it| *it > Condition::Started)) {
        warn(json, "with --detach, depends_on only orders the writes, and a failed service stops nothing");
    }
    let (mut targets, mut reached) = (Vec::<(String, Target)>::new(), BTreeMap::new());
    let applied = (0..plan.steps.len()).try_for_each(|index| {
        if waits {
            await_dependencies(context, &waiter, &plan.steps[index], &targets, &mut reached)?;
        }
        let written = apply(context, &mut plan, index)?;
        let step = &plan.steps[index];
        targets.extend(target(step, written).map(|target| (step.name.clone(), target)));
        Ok::<_, CommandError>(report.add(context, step)?)
    });
    report.finish(context)?;
    applied?;
    targets.retain(|(name, _)| reached.get(name).is_none_or(|condition| *condition == Condition::Started));
    let mut targets = Vec::from_iter(targets.into_iter().map(|(_, target)| target));
    // Updates first: they always end, and a new service may wait in vain for one that was rolled back.
    targets.sort_by_key(|target| !matches!(target.goal, Goal::OwnUpdate(_)));
    if waits {
        waiter.wait(context, &targets)?;
    }
    if waits && plan.storage.has_unknown_image {
        // The deploy has succeeded, and the next one warns too.
        let _ = with_warnings(json, |warnings| swarm(context).warn_of_image_volumes(stack, warnings));
    }
    if stack.specs_mut().any(|spec| route::is_routed(&spec.annotations.labels)) {
        let filter = Filter { labels: stack_labels(Some(&stack.name)), ..Filter::default() };
        sites::announce(context, &filter, waits, args.wait.quiet);
    }
    Ok(())
}

/// `written` has the services of the earlier steps, and `reached` what was already waited for.
fn await_dependencies(
    context: &mut CommandContext,
    waiter: &Waiter,
    step: &Step,
    written: &[(String, Target)],
    reached: &mut BTreeMap<String, Condition>,
) -> Result<(), CommandError> {
    for (name, target) in written {
        let Some(condition) = step.after.get(name).filter(|wanted| reached.get(name) < Some(*wanted)) else { continue };
        let goal = if *condition == Condition::Started { Goal::Started } else { target.goal.clone() };
        let target = Target { service: target.service.clone(), goal, written: target.written };
        waiter.wait(context, &[target]).inspect_err(|_| {
            warn(context.out.json, &format!("the deploy stops before {}, which depends on {name}", step.name));
        })?;
        reached.insert(name.clone(), *condition);
    }
    Ok(())
}

/// With `--resolve-image changed`, an image that the last deploy has named too keeps its digest.
fn pin_images(context: &mut CommandContext, stack: &mut Stack, args: &DeployArgs) -> Result<(), Failure> {
    let deployed = match args.resolve_image.as_deref() {
        Some("never") => return Ok(()),
        Some("changed") => {
            let filter = Filter { labels: stack_labels(Some(&stack.name)), ..Filter::default() };
            context.client.services(&filter, false, context.timeout)?
        }
        _ => Vec::new(),
    };
    let key = |spec: &ServiceSpec| (spec.annotations.name.clone(), spec.annotations.labels.get(IMAGE_LABEL).cloned());
    let deployed = BTreeSet::from_iter(deployed.iter().map(|summary| key(&summary.service.spec)));
    let warnings = pin::pin(
        context,
        stack.specs_mut().filter(|spec| !deployed.contains(&key(spec))),
        args.resolve_image.is_some(),
    )?;
    warnings.iter().for_each(|warning| warn(context.out.json, warning));
    Ok(())
}

/// Only for new services: the nodes have the images of the others, and Docker Hub counts each look-up as a pull.
fn look_up_image_volumes(context: &mut CommandContext, stack: &mut Stack, args: &DeployArgs) -> Result<(), Failure> {
    if !stack.is_compose() {
        return Ok(());
    }
    let filter = Filter { labels: stack_labels(Some(&stack.name)), ..Filter::default() };
    let deployed = context.client.services(&filter, false, context.timeout)?;
    let new = stack
        .specs_mut()
        .filter(|spec| !deployed.iter().any(|it| it.service.spec.annotations.name == spec.annotations.name));
    let containers = Vec::from_iter(new.filter_map(|spec| spec.task.container().cloned()));
    stack.image_volumes = image_volumes::image_volumes(context, &containers, args.resolve_image.as_deref())?;
    Ok(())
}

/// The service of a step, and what to wait for.
fn target(step: &Step, written: Option<Written>) -> Option<Target> {
    let goal = match (step.kind, step.action(), written) {
        (Kind::Service, Action::Create, _) => Goal::Tasks,
        (Kind::Service, Action::Update, Some(written)) => Goal::OwnUpdate(written.revision),
        (Kind::Service, Action::Keep, _) => Goal::Update,
        _ => return None,
    };
    let service = step.id.map_or_else(|| step.name.clone(), |id| id.to_string());
    Some(Target { service, goal, written: written.map(|written| written.revision) })
}

/// Goes on after a refusal, such as of a network that another stack uses, and fails at the end.
pub fn remove(context: &mut CommandContext, stacks: &[String], waits: bool) -> Result<(), Failure> {
    let waiter = Waiter::new(context, WaitArgs::default());
    let (mut report, mut refusals) = (Report::default(), Vec::new());
    let removed = stacks.iter().try_for_each(|name| {
        let attempted = || format!("cannot remove stack {}", clean(name));
        let plan = swarm(context).plan_removal(name);
        let mut plan = plan.map_err(|error| Failure::from(error).while_attempting(attempted))?;
        if plan.steps.is_empty() {
            warn(context.out.json, &format!("nothing belongs to the stack {name}"));
        }
        (0..plan.steps.len()).try_for_each(|index| match apply(context, &mut plan, index) {
            Ok(_) => report.add(context, &plan.steps[index]),
            Err(failure) if failure.exit == Exit::Refused => {
                refusals.push(failure);
                Ok(())
            }
            Err(failure) => Err(failure),
        })
    });
    report.finish(context)?;
    refusals.extend(removed.err());
    if let Some(last) = refusals.pop() {
        refusals.iter().for_each(|it| warn(context.out.json, &format!("{}: {}", it.attempted, it.message)));
        return Err(last);
    }
    stacks.iter().filter(|_| waits).try_for_each(|name| wait_for_tasks_to_end(context, &waiter, name))
}

fn wait_for_tasks_to_end(context: &mut CommandContext, waiter: &Waiter, stack: &str) -> Result<(), Failure> {
    let (mut poll, mut progress) = (waiter.poll(), waiter.progress());
    loop {
        let ended = context
            .client
            .tasks_as(&tasks_of(stack), false, poll.read_timeout(), |summary| summary.task.status.state.is_terminal());
        let state = match ended.map(|ended| ended.iter().filter(|has_ended| !**has_ended).count()) {
            Ok(0) => return Ok(()),
            Ok(left) => format!("waiting for {left} of its tasks to stop"),
            Err(error) if is_transient(&error) => format!("waiting for a manager: {}", error.status().message),
            Err(error) => return Err(error.into()),
        };
        progress.show(&format!("{stack}: {state}"), Vec::new);
        if !poll.pause() {
            let failure = waiter.timed_out(&format!("stack {stack} has not stopped"), &state);
            return Err(failure.with_hint(format!("`skep stack ps {stack}` lists them")));
        }
    }
}

fn swarm(context: &mut CommandContext) -> Swarm<'_> {
    Swarm { client: &mut context.client, timeout: context.timeout }
}

fn apply(context: &mut CommandContext, plan: &mut DeployPlan, index: usize) -> Result<Option<Written>, Failure> {
    swarm(context).apply(plan, index).map_err(|error| {
        let step = &plan.steps[index];
        let failure = match error {
            // There is no --change-id: the next run reads what was done.
            ClientError::OutcomeUnknown { status, .. } => {
                Failure::refused(Code::Unknown, format!("the outcome is not known: {}", status.message))
                    .with_hint("run the command again; it does only what is left")
            }
            other => other.into(),
        };
        failure.while_attempting(|| format!("cannot {} {} {}", step.action().name(), step.kind, clean(&step.name)))
    })
}

/// Prints the steps that were taken.
#[derive(Default)]
struct Report {
    rows: Vec<Value>,
    mounts: Vec<MountRow>,
}

impl Report {
    fn add(&mut self, context: &mut CommandContext, step: &Step) -> Result<(), Failure> {
        let Step { kind, name, id, changes, replaces_tasks, .. } = step;
        let action = step.action().name();
        if context.out.json {
            let mut row = json!({
                "action": action,
                "kind": kind.name(),
                "name": name,
                "id": id,
                "changes": changes,
                "replaces_tasks": replaces_tasks,
            });
            let mounts = Vec::from_iter(self.mounts.iter().filter(|it| *kind == Kind::Service && it.service == *name));
            if !mounts.is_empty() {
                row["mounts"] = json!(mounts);
            }
            self.rows.push(row);
            return Ok(());
        }
        let mut line = format!("{action:6} {:7} {name}", kind.name());
        if !changes.is_empty() {
            line += &format!(": {}{}", changes.join(", "), if *replaces_tasks { " (replaces tasks)" } else { "" });
        }
        context.out.line(&clean(&line))?;
        context.out.flush().map(drop)
    }

    fn finish(self, context: &mut CommandContext) -> Result<(), Failure> {
        if context.out.json {
            context.out.document(&Value::Array(self.rows))?;
        }
        context.out.flush().map(drop)
    }
}

//! The commands that change services: `skep service create`, `update`, `scale`, `rollback`, `rebalance` and `rm`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::args::{ChangeArgs, CreateArgs, UpdateArgs};
use super::spec::{Edit, image, networks};
use super::{data, sites};
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::labels::FIREWALL;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::harm::{self, Harm, Remedy, ServiceWrite, outline};
use skep_base::types::workload::https::route;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, ObjectId, Revision};
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::pinned;
use skep_deploy::command::port_warnings::{PortChange, warn_of_ports};
use skep_deploy::command::protections::{self, Consent};
use skep_deploy::command::ui::{Text, Ui};
use skep_deploy::images::pin;
use skep_deploy::sites::SiteCheck;
use skep_deploy::stack::{Loss, NAMESPACE_LABEL};
use skep_deploy::wait::{Goal, Target, Waiter};
use skep_manager::control::workload::login;
use skep_manager::exposure;
use skep_manager::guard;
use skep_manager::settings::gaps::Gaps;
use skep_transport::client::Written;

/// Completes `spec` from the swarm and from its image, creates the service, and waits for its tasks. `warnings` are
/// those about the flags.
pub fn create(
    context: &mut CommandContext,
    mut spec: ServiceSpec,
    warnings: &[String],
    args: &CreateArgs,
) -> Result<(), CommandError> {
    let resolves = !args.flags.settings.container.no_resolve_image;
    let name = spec.annotations.name.clone();
    let asks_registries = !pin::are_lookups_disabled();
    image::note_written_digest(&mut spec);
    let mut unresolved = Vec::new();
    if resolves {
        let _heartbeat = context.ui.heartbeat(args.change.wait.quiet, "looking up the image");
        unresolved = pin::pin(context, [&mut spec], asks_registries, &BTreeSet::new())
            .map_err(cannot("create service", &name))?;
        let followed = image::follow(context, None, &mut spec, asks_registries);
        unresolved.extend(followed.map_err(cannot("create service", &name))?);
    }
    for warning in warnings.iter().chain(&unresolved) {
        context.ui.warn(warning);
    }
    let applied = networks::apply(&mut spec, &[], &args.flags.additions.network, |name| network_id(context, name));
    for warning in applied.map_err(cannot("create service", &name))? {
        context.ui.warn(&warning);
    }
    data::follow(context, None, &mut spec).map_err(cannot("create service", &name))?;
    exposure::complete(None, &mut spec);
    warn_of_ports(context, &[(&spec, PortChange::Publishes)]);
    let is_routed = route::is_routed(&spec.annotations.labels);
    let writes = vec![(name.as_str(), WorkloadWrite::CreateService(Box::new(spec)))];
    let logins = (is_routed && args.change.waits()).then(|| SiteCheck::of_service(context, &name)).transpose()?;
    write_and_wait(context, "create service", writes, &Goal::Tasks, &args.change)?;
    if let Some(logins) = logins {
        logins.finish(context, None)?;
    }
    if is_routed {
        let filter = Filter { names: vec![name], ..Filter::default() };
        let routes = sites::announce(context, &filter, args.change.waits(), args.change.wait.quiet);
        if args.change.waits() {
            sites::check_working(&routes)?;
        }
    }
    Ok(())
}

fn network_id(context: &mut CommandContext, name: &str) -> Result<ObjectId, Failure> {
    Ok(context.client.network(name, false, context.timeout)?.id)
}

/// Applies `edit` to a service, and waits for its update.
pub fn update(context: &mut CommandContext, args: &UpdateArgs, edit: &Edit) -> Result<(), CommandError> {
    let name = &args.service.service;
    args.change.wait.check(args.change.detach)?;
    let waiter = Waiter::new(context, args.change.wait.options());
    let logins = begin_login_check(context, name, &args.change)?;
    let (written, is_routed) = write_edit(context, args, edit).map_err(cannot("update service", name))?;
    show(context, &[written], false)?;
    let target = target(name, written, Goal::OwnUpdate(written.revision));
    if args.change.waits() {
        waiter.judging_sites().wait(context, &[target])?;
    }
    if let Some(logins) = logins {
        logins.finish(context, None)?;
    }
    if is_routed {
        let filter = Filter { id_prefixes: vec![written.id.to_string()], ..Filter::default() };
        let routes = sites::announce(context, &filter, args.change.waits(), args.change.wait.quiet);
        if args.change.waits() {
            sites::check_working(&routes)?;
        }
    }
    Ok(())
}

/// Begins the check of the logins for a command that waits. `service` is a name or an id. If it cannot be read, the write
/// reports why.
fn begin_login_check(
    context: &mut CommandContext,
    service: &str,
    args: &ChangeArgs,
) -> Result<Option<SiteCheck>, Failure> {
    if !args.waits() {
        return Ok(None);
    }
    let Ok(summary) = context.client.service(service, false, context.timeout) else { return Ok(None) };
    SiteCheck::of_service(context, &summary.service.spec.annotations.name).map(Some)
}

/// Reads the facts about the swarm that decide whether an update of this service leaves a gap without a running task.
fn gaps(context: &mut CommandContext, spec: &ServiceSpec) -> Result<Gaps, Failure> {
    let mut gaps = Gaps::default();
    let has_mounts = spec.task.container().is_some_and(|container| !container.mounts.is_empty());
    if has_mounts {
        let volumes = context.client.volumes(false, context.timeout)?;
        gaps.claims = volumes.into_iter().map(|volume| volume.claim.name).collect();
    }
    Ok(gaps)
}

/// Reads the spec, edits it and writes it back. If the service has changed in between, it starts again, unless the user
/// has given `--if-version`. Returns the write, and whether the service has routes.
fn write_edit(context: &mut CommandContext, args: &UpdateArgs, edit: &Edit) -> Result<(Written, bool), Failure> {
    let deadline = monotonic() + context.timeout;
    loop {
        let mut service = context.client.service(&args.service.service, false, context.timeout)?.service;
        let read = service.spec.clone();
        let warnings = edit_spec(context, args, edit, &read, &mut service.spec)?;
        exposure::complete(Some(&read), &mut service.spec);
        let may_harm = guard::may_harm(&read, &service.spec);
        let harms = if may_harm { harms_of(context, ServiceWrite::Put(outline(&service.spec)))? } else { Vec::new() };
        if let Some(refusal) = harm::refusal(harms.iter().filter(|harm| harm.remedy() != Remedy::Confirmation)) {
            return Err(refusal.into());
        }
        confirm(context, &read, &harms, args.yes, "")?;

        let is_firewall_changed =
            FIREWALL.of(&read.annotations.labels) != FIREWALL.of(&service.spec.annotations.labels);
        let has_new_port = !args.flags.additions.publish.is_empty() || is_firewall_changed;
        let published = has_new_port.then(|| service.spec.clone());
        let is_routed = route::is_routed(&service.spec.annotations.labels);
        let if_version = args.version.if_version.or(Some(service.meta.version));
        let spec = Box::new(service.spec);
        let write = if harms.is_empty() {
            WorkloadWrite::UpdateService { service: service.id.to_string(), spec, if_version }
        } else {
            WorkloadWrite::UpdateConfirmed { service: service.id.to_string(), spec, if_version }
        };
        let may_repeat = args.version.if_version.is_none() && monotonic() < deadline;
        let written = match context.write_workload(&args.change.write, write) {
            Ok(written) => written,
            Err(failure) if may_repeat && failure.code == Code::Aborted.name() => continue,
            Err(failure) => return Err(failure),
        };

        for warning in &warnings {
            context.ui.warn(warning);
        }
        if let Some(spec) = &published {
            warn_of_ports(context, &[(spec, PortChange::Publishes)]);
        }
        return Ok((written, is_routed));
    }
}

/// Applies the flags to `spec`, and looks up its secrets, image and networks. `read` is the spec before the
/// edit.
/// Returns warnings.
fn edit_spec(
    context: &mut CommandContext,
    args: &UpdateArgs,
    edit: &Edit,
    read: &ServiceSpec,
    spec: &mut ServiceSpec,
) -> Result<Vec<String>, Failure> {
    let flags = &args.flags;
    let removed_secrets = flags.removals.secret_rm.iter().map(|name| (Kind::Secret, name.clone()));
    let removed_configs = flags.removals.config_rm.iter().map(|name| (Kind::Config, name.clone()));
    let removed: Vec<_> = removed_secrets.chain(removed_configs).collect();
    data::unfollow(context, &removed, spec)?;
    let mut warnings = edit.apply(spec)?;
    data::follow(context, Some(read), spec)?;
    warnings.extend(login::warning(read, spec));

    let resolves = !flags.settings.container.no_resolve_image;
    let asks_registries = resolves && !pin::are_lookups_disabled();
    let heartbeat = context.ui.heartbeat(args.change.wait.quiet, "looking up the image");
    if flags.image.is_some() {
        image::note_written_digest(spec);
    }
    if flags.image.is_some() && resolves {
        warnings.extend(pin::pin_or_keep(context, spec, read, asks_registries)?);
    }
    warnings.extend(image::follow(context, Some(read), spec, asks_registries)?);
    drop(heartbeat);

    let find_network = |name: &str| network_id(context, name);
    warnings.extend(networks::apply(spec, &flags.removals.network_rm, &flags.additions.network, find_network)?);
    warnings.extend(gaps(context, spec)?.warnings(Some(read), spec));
    Ok(warnings)
}

/// Sets the number of replicas of each service in `targets`, and waits for the tasks.
pub fn scale(context: &mut CommandContext, targets: &[(String, u64)], args: &ChangeArgs) -> Result<(), CommandError> {
    let writes = targets.iter().map(|(service, replicas)| {
        (service.as_str(), WorkloadWrite::ScaleService { service: service.clone(), replicas: *replicas })
    });
    write_and_wait(context, "scale service", writes.collect(), &Goal::Tasks, args)
}

/// Returns a service to its previous spec, and waits for that update.
pub fn rollback(
    context: &mut CommandContext,
    service: &str,
    args: &ChangeArgs,
    assumes_yes: bool,
) -> Result<(), CommandError> {
    let write = confirm_rollback(context, service, assumes_yes).map_err(cannot("roll back service", service))?;
    let writes = vec![(service, write)];
    let logins = begin_login_check(context, service, args)?;
    write_and_wait(context, "roll back service", writes, &Goal::Update, args)?;
    if let Some(logins) = logins {
        logins.finish(context, None)?;
    }
    if let Ok(ServiceSummary { service, .. }) = context.client.service(service, true, context.timeout)
        && route::is_routed(&service.spec.annotations.labels)
    {
        let filter = Filter { id_prefixes: vec![service.id.to_string()], ..Filter::default() };
        let routes = sites::announce(context, &filter, args.waits(), args.wait.quiet);
        if args.waits() {
            sites::check_working(&routes)?;
        }
    }
    Ok(())
}

/// Has it confirmed if the previous spec takes something away, and returns the write that rolls back.
fn confirm_rollback(context: &mut CommandContext, name: &str, assumes_yes: bool) -> Result<WorkloadWrite, Failure> {
    let Service { spec, previous_spec, meta, .. } = context.client.service(name, false, context.timeout)?.service;
    let service = name.to_owned();
    let Some(previous) = previous_spec.as_deref() else { return Ok(WorkloadWrite::RollbackService { service }) };
    let is_judged = guard::concerns(&spec) || guard::concerns(previous);
    let harms = if is_judged { harms_of(context, ServiceWrite::Restore(outline(previous)))? } else { Vec::new() };
    if let Some(refusal) = harm::refusal(harms.iter().filter(|harm| harm.remedy() == Remedy::Never)) {
        return Err(refusal.into());
    }
    let hint = "`skep service update` undoes single changes; to roll back all the same, add --yes";
    confirm(context, &spec, &harms, assumes_yes, hint)?;
    if harms.is_empty() {
        return Ok(WorkloadWrite::RollbackService { service });
    }
    Ok(WorkloadWrite::RollbackConfirmed { service, version: meta.version })
}

fn harms_of(context: &mut CommandContext, write: ServiceWrite) -> Result<Vec<Harm>, Failure> {
    Ok(context.client.harms(vec![write], context.timeout)?)
}

/// Has the harms confirmed that the guard has found in a change of the spec `old`. A script that is refused gets `hint`,
/// unless that is empty.
fn confirm(
    context: &mut CommandContext,
    old: &ServiceSpec,
    harms: &[Harm],
    assumes_yes: bool,
    hint: &str,
) -> Result<(), Failure> {
    let losses: Vec<Loss> = harms.iter().map(Loss::from).collect();
    if losses.is_empty() {
        return Ok(());
    }
    let stack = old.annotations.labels.get(NAMESPACE_LABEL).map(String::as_str);
    let consent = Consent::of(context, stack, assumes_yes, Consent::Missing { hint })?;
    Ok(protections::confirm_losses(&context.ui, &losses, "Change the service all the same?", consent)?)
}

/// Moves tasks of a service so that they are spread evenly. With `dry_run` it only lists the moves.
pub fn rebalance(
    context: &mut CommandContext,
    service: &str,
    dry_run: bool,
    args: &ChangeArgs,
) -> Result<(), CommandError> {
    let moves = context
        .client
        .plan_rebalance(service, dry_run && context.stale, context.timeout)
        .map_err(cannot("rebalance service", service))?;
    let name =
        context.client.service(service, true, context.timeout).map(|summary| summary.service.spec.annotations.name);
    let name = name.unwrap_or_else(|_| service.to_owned());
    pinned::report(context, |volume| volume.services.contains(&name), "its tasks stay there");
    if moves.is_empty() && !args.wait.quiet {
        context.ui.note(format!("{service}: no task needs to move"));
    }
    if dry_run {
        let rows: Vec<Value> = moves.iter().map(|planned| json!(planned)).collect();
        context.ui.rows(&[("TASK", "task"), ("NAME", "name"), ("FROM", "from"), ("TO", "to")], &rows)?;
        return Ok(());
    }
    let tasks = moves.iter().map(|planned| planned.task).collect();
    let writes = vec![(service, WorkloadWrite::RebalanceService { service: service.to_owned(), tasks })];
    let goal = Goal::Replaced(moves.iter().map(|planned| planned.task).collect());
    write_and_wait(context, "rebalance service", writes, &goal, args)
}

pub fn remove(
    context: &mut CommandContext,
    services: &[String],
    if_version: Option<Revision>,
    args: &WriteArgs,
    assumes_yes: bool,
) -> Result<(), Failure> {
    if !assumes_yes {
        confirm_removal(context, services)?;
    }
    let writes = services
        .iter()
        .map(|service| (service.as_str(), WorkloadWrite::RemoveService { service: service.clone(), if_version }));
    write_each(context, "remove service", writes.collect(), args).map(drop)
}

/// Asks before services of a protected stack are removed.
fn confirm_removal(context: &mut CommandContext, services: &[String]) -> Result<(), Failure> {
    let protected = protections::protected_stacks(context).map_err(cannot("remove service", &services.join(", ")))?;
    if protected.is_empty() {
        return Ok(());
    }
    let mut specs = Vec::new();
    for service in services {
        match context.client.service(service, false, context.timeout) {
            Ok(summary) => specs.push(summary.service.spec),
            // The write reports that, unless `--change-id` repeats the very removal.
            Err(error) if error.status().code == Code::NotFound => {}
            Err(error) => return Err(cannot("remove service", service)(error)),
        }
    }
    protections::confirm_services(&context.ui, "remove", &specs, &protected)
}

/// Makes the writes, each for the service that is named with it, and waits for `goal` unless the command is detached.
/// `action` names the command in errors.
fn write_and_wait(
    context: &mut CommandContext,
    action: &str,
    writes: Vec<(&str, WorkloadWrite)>,
    goal: &Goal,
    args: &ChangeArgs,
) -> Result<(), CommandError> {
    args.wait.check(args.detach)?;
    let mut waiter = Waiter::new(context, args.wait.options());
    let sets_spec = |write: &WorkloadWrite| {
        matches!(
            write,
            WorkloadWrite::CreateService(_)
                | WorkloadWrite::RollbackService { .. }
                | WorkloadWrite::RollbackConfirmed { .. }
        )
    };
    if writes.iter().any(|(_, write)| sets_spec(write)) {
        waiter = waiter.judging_sites();
    }
    let written = write_each(context, action, writes, &args.write)?;
    let targets: Vec<_> = written.into_iter().map(|(name, written)| target(name, written, goal.clone())).collect();
    if args.waits() { waiter.wait(context, &targets).map(drop) } else { Ok(()) }
}

/// Makes the writes in order up to the first failure, and prints the ids of those that were made.
fn write_each<'a>(
    context: &mut CommandContext,
    action: &str,
    writes: Vec<(&'a str, WorkloadWrite)>,
    args: &WriteArgs,
) -> Result<Vec<(&'a str, Written)>, Failure> {
    let names: Vec<&str> = writes.iter().map(|(name, _)| *name).collect();
    let is_list = names.len() > 1;
    if is_list && args.change_id.is_some() {
        return Err(Failure::usage("--change-id repeats one change; name only the service that it belongs to"));
    }
    let mut done = Vec::new();
    let mut failed = None;
    for (_, write) in writes {
        match context.write_workload(args, write) {
            Ok(written) => done.push(written),
            Err(failure) => {
                failed = Some(failure);
                break;
            }
        }
    }
    show(context, &done, is_list)?;

    if let Some(mut failure) = failed {
        let name = names[done.len()];
        let left = &names[done.len() + 1..];
        if is_list {
            failure = failure.of_part(&format!("the same command for {name} alone"));
        }
        if !left.is_empty() {
            failure.message += &format!("; not tried: {}", left.join(" "));
        }
        return Err(cannot(action, name)(failure));
    }
    Ok(names.into_iter().zip(done).collect())
}

/// Prints the ids of the written services. `is_list` makes the JSON an array. The output is flushed, so that a script
/// has the ids even if the wait is interrupted.
pub(super) fn show(context: &mut CommandContext, done: &[Written], is_list: bool) -> Result<(), Failure> {
    show_as(&context.ui, done, is_list, Text::of(done.iter().map(|written| written.id.to_string())))
}

/// Like [`show`], with another `text` for people.
pub(super) fn show_as(ui: &Ui, done: &[Written], is_list: bool, text: Text) -> Result<(), Failure> {
    let rows: Vec<Value> =
        done.iter().map(|written| json!({ "id": written.id, "version": written.revision })).collect();
    let Some(first) = rows.first() else { return Ok(()) };
    ui.report(&if is_list { json!(rows) } else { first.clone() }, text)
}

/// Returns what to wait for after a write. The service is named by its id, because its name may pass to another
/// service. The name is used only if the answer has no id, as when an old change is repeated.
pub(super) fn target(name: &str, written: Written, goal: Goal) -> Target {
    let service = if written.id == ObjectId(0) { name.to_owned() } else { written.id.to_string() };
    Target { service, goal, written: Some(written.revision) }
}

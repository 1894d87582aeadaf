//! `skep backup resume`, which restores all volumes of a swarm on standby, and then ends the standby.
//!
//! The command derives each step from the swarm's state. So if it is repeated after an interruption, it skips what is
//! done.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::args::ResumeArgs;
use super::drill;
use super::sources::{self, LostVolume, LostVolumes};
use super::successors::{LostNode, ResumePlan, StandbySwarm, tied_node};
use crate::workload::service::sites;
use crate::workload::volume::nodes::resolve_name;
use crate::workload::volume::restore::dump::load_dumps;
use crate::workload::volume::restore::restore_claims;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Filter, Write};
use skep_base::types::object::{Node, NodeState, Service};
use skep_base::types::record::Versioned;
use skep_base::types::workload::backup::labels::loads_dumps;
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupState, Standby};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::{Code, Kind, Object, Role};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::CommandError;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_deploy::command::progress::Progress;
use skep_deploy::command::ui::Text;
use skep_deploy::rewound::Rewound;
use skep_deploy::stack::NODE_CONSTRAINT;
use skep_deploy::wait::{Goal, Target, WaitOptions, Waiter};
use skep_manager::constraint::host;
use skep_manager::https;

/// Runs `skep backup resume`.
pub fn run(context: &mut CommandContext, args: &ResumeArgs) -> Ended {
    resume(context, args).map_err(|failure| failure.while_attempting(|| "cannot resume the swarm".to_owned()))?;
    Ok(Exit::Done)
}

fn resume(context: &mut CommandContext, args: &ResumeArgs) -> Result<(), Failure> {
    let swarm = read(context)?;
    let without = args.without.iter().map(|name| resolve_name(context, name)).collect::<Result<_, _>>()?;
    let args = &ResumeArgs { without, ..args.clone() };
    let plan = swarm.plan(args)?;
    drill::check_nodes(&swarm, args)?;
    let held_back = drill::held_back(&swarm, args);
    let volumes = sources::find(context, &swarm, &plan, &args.without)?;
    let rewound = Rewound::find(context, volumes.iter().filter_map(|(name, volume)| Some((name, volume.copy()?))))?;
    show(context, &plan, &volumes)?;
    for line in rewound.describe().into_iter().chain(drill::describe(&held_back)) {
        context.ui.warn(&line);
    }
    if args.dry_run {
        return Ok(());
    }

    context.ui.confirm(question(&plan, &volumes, args), args.yes)?;
    change(context, |standby| standby.allows_outside = !args.cuts_off())?;
    rebuild(context, &swarm, &plan, &volumes, &args.without).map_err(|failure| {
        let separator = if failure.hint.is_empty() { "" } else { "; " };
        let hint = format!("{}{separator}{AGAIN}", failure.hint);
        failure.with_hint(hint)
    })?;

    let progress = Progress::new(&context.ui, false);
    if args.drill {
        change(context, |standby| standby.is_drill = true)?;
        let reach = if args.cuts_off() { "cut off from the outside" } else { "with a way out" };
        progress.note(&format!(
            "the drill's tasks start, {reach}; certificates, the floating address, backups and alerts stay off"
        ));
    } else {
        context.client.remove_record::<Standby>(Standby::KEY, None, context.timeout)?;
        progress.note("the standby has ended; alerts and heartbeats, which it held, are sent from now on");
        remind_of_dns(context, &swarm.standby)?;
    }
    await_services(context, &swarm, &plan, &held_back)?;
    sites::announce(context, &Filter::default(), true, false);
    rewound.visit_sites(context)
}

/// Reads the standby record. Fails if the swarm is not on standby.
fn standby(context: &mut CommandContext) -> Result<Versioned<Standby>, Failure> {
    context.client.record(Standby::KEY, false, context.timeout)?.ok_or_else(|| {
        Failure::refused(Code::FailedPrecondition, "the swarm is not on standby, so there is nothing to resume")
            .with_hint("`skep service ls` shows what runs, and `skep volume restore NAME` restores one volume")
    })
}

/// Applies a change to the standby record.
fn change(context: &mut CommandContext, change: impl FnOnce(&mut Standby)) -> Result<(), Failure> {
    let read = standby(context)?;
    context.client.update_record(read, change, context.timeout)?;
    Ok(())
}

fn nodes(context: &mut CommandContext) -> Result<Vec<Node>, Failure> {
    let objects = context.client.list(Kind::Node, &Filter::default(), false, context.timeout)?;
    let mut nodes = Vec::new();
    for object in objects {
        if let Object::Node(node) = object {
            nodes.push(*node);
        }
    }
    Ok(nodes)
}

/// Reads everything about the swarm that the plan depends on.
fn read(context: &mut CommandContext) -> Result<StandbySwarm, Failure> {
    let standby = standby(context)?.value;
    let nodes = nodes(context)?;
    let services = context.client.services(&Filter::default(), false, context.timeout)?;
    let services = services.into_iter().map(|summary| summary.service).collect();
    Ok(StandbySwarm { standby, nodes, services, volumes: context.client.volumes(false, context.timeout)? })
}

/// Prints the plan, and warns about the services that will not run.
fn show(context: &mut CommandContext, plan: &ResumePlan, volumes: &LostVolumes) -> Result<(), Failure> {
    let ui = &context.ui;
    ui.report(&plan_json(plan, volumes), Text::of(plan_lines(plan, volumes)))?;
    for name in &plan.unplaced {
        ui.warn(&format!("{name} will not run: no node meets its constraints, or not the one with its volumes"));
    }
    Ok(())
}

fn plan_json(plan: &ResumePlan, volumes: &LostVolumes) -> Value {
    let volume_row = |name: &String| {
        let volume = volumes.get(name);
        let copy = volume.and_then(LostVolume::copy);
        json!({
            "name": name,
            "copy": copy.map(|copy| &copy.snapshot),
            "time": copy.map(|copy| copy.time),
            "successor_has_data": volume.map(|volume| volume.has_data),
        })
    };
    let mut lost_rows = Vec::new();
    for lost in &plan.lost {
        let successor = lost.successor.as_ref().map(|(_, hostname)| hostname);
        let rows: Vec<_> = lost.volumes.iter().map(volume_row).collect();
        lost_rows.push(json!({ "name": lost.name, "successor": successor, "labels": lost.labels, "volumes": rows }));
    }
    let kept: Vec<_> = plan.kept.iter().map(|node| &node.description.hostname).collect();
    json!({ "lost": lost_rows, "kept": kept })
}

fn plan_lines(plan: &ResumePlan, volumes: &LostVolumes) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &plan.kept {
        lines.push(format!("former node {} stays, with its volumes", node.description.hostname));
    }
    for LostNode { name, successor, labels, volumes: names, .. } in &plan.lost {
        let successor = successor.as_ref().map(|(_, new)| format!(", and {new} gets")).unwrap_or_default();
        lines.push(format!("former node {name} is removed{successor}"));
        lines.extend(labels.iter().map(|(key, value)| format!("  label {key}={value}")));
        for (name, volume) in volumes.iter().filter(|(name, _)| names.contains(name)) {
            lines.push(format!("  volume {name}, {}", volume.describe()));
        }
    }
    if lines.is_empty() {
        lines.push("no former node is left, and no volume has to be restored".to_owned());
    }
    lines
}

/// Returns the text that the user must confirm. It names the data that will be replaced, and the volumes that start
/// empty.
fn question(plan: &ResumePlan, volumes: &LostVolumes, args: &ResumeArgs) -> Text {
    let effect = if args.cuts_off() {
        "This starts the tasks. They answer on their ports and routes, and cannot call other systems."
    } else if args.drill {
        "This starts all tasks, with the real secrets. They can send mail and call other systems."
    } else {
        "This starts all tasks, and takes over certificates, the floating address, backups and alerts. If the former \
         swarm still runs, use --drill."
    };
    let mut text = Text::of([effect]);
    for (name, _) in volumes.iter().filter(|(_, volume)| volume.replaces_data()) {
        let name = quoted(name);
        text.line(format!(
            "It REPLACES {name} on its new node, which may be newer than the backup; --without {name} keeps that."
        ));
    }
    let empty: Vec<_> =
        volumes.iter().filter(|(_, volume)| volume.starts_empty()).map(|(name, _)| name.as_str()).collect();
    if !empty.is_empty() {
        text.line(format!("These volumes start empty: {}.", empty.join(", ")));
    }
    if !args.drill && plan.lost.iter().flat_map(|lost| &lost.node).any(|node| node.role == Role::Worker) {
        text.line(
            "A former worker that has survived and cannot reach this swarm has newer data: --keep NODE takes it back.",
        );
    }
    text
}

/// Carries out the plan: gives each lost node's labels, volumes and tied services to its successor, removes the lost
/// nodes, and loads the dumps.
///
/// The labels come first, because the services need them on the nodes that get their volumes.
fn rebuild(
    context: &mut CommandContext,
    swarm: &StandbySwarm,
    plan: &ResumePlan,
    volumes: &LostVolumes,
    without: &[String],
) -> Result<(), Failure> {
    let successors = || plan.lost.iter().filter_map(|lost| Some((lost, lost.successor.as_ref()?.0)));
    change(context, |standby| {
        standby.kept_nodes = plan.kept.iter().map(|node| node.id).collect();
        standby.abandoned_nodes = plan.abandoned.clone();
        standby.successors.extend(successors().map(|(lost, to)| (lost.id, to)));
    })?;
    await_kept(context, plan)?;

    for (lost, to) in successors().filter(|(lost, _)| !lost.labels.is_empty()) {
        let node = to.to_string();
        let set = lost.labels.clone();
        let remove = Vec::new();
        let update = Write::UpdateNode { node, role: None, availability: None, set, remove, if_version: None };
        context.client.write(update, context.timeout)?;
    }

    let mut copies = BTreeMap::new();
    for (name, volume) in volumes {
        if let Some(copy) = volume.copy() {
            copies.insert(name.clone(), copy.clone());
        }
    }
    for (lost, to) in successors() {
        for name in &lost.volumes {
            restore_claims(context, std::slice::from_ref(name), to, &copies)?;
        }
    }

    for (lost, to) in successors() {
        for service in swarm.services.iter().filter(|service| tied_node(service) == Some(lost.id)) {
            let mut spec = service.spec.clone();
            spec.task.placement.get_or_insert_default().constraints = vec![format!("{NODE_CONSTRAINT}{to}")];
            context.client.update_service(&service.id.to_string(), spec, None, context.timeout)?;
        }
    }
    for lost in plan.lost.iter().filter(|lost| lost.node.is_some()) {
        context.client.write(Write::RemoveNode { node: lost.id.to_string(), force: true }, context.timeout)?;
    }
    load_awaited_dumps(context, swarm, without)
}

/// Starts the databases that await a dump, and loads the dumps. The volumes in `without` give up their dumps.
///
/// The other services of their stacks stay on standby meanwhile. An application that found an empty database might
/// create its tables, and the dump would then fail to load. No other stack waits for these dumps.
fn load_awaited_dumps(context: &mut CommandContext, swarm: &StandbySwarm, without: &[String]) -> Result<(), Failure> {
    for state in context.client.records::<BackupState>("", false, context.timeout)? {
        if state.value.awaited_dump.is_some() && without.iter().any(|name| Part::of_claim(name) == state.value.part) {
            // `awaits_load_from` stays set, so that the remains of a failed load are not saved as a good copy.
            context.client.update_record(state, |state| state.awaited_dump = None, context.timeout)?;
        }
    }
    if !admit_services(context, swarm)? {
        return Ok(());
    }
    load_dumps(context).or_else(|failure| {
        admit_services(context, swarm)?;
        Err(failure)
    })
}

/// Lets the databases run that await a dump, and the stacks that have no such database. Returns false, and admits
/// nothing, if no dump is awaited.
fn admit_services(context: &mut CommandContext, swarm: &StandbySwarm) -> Result<bool, Failure> {
    let states = context.client.records::<BackupState>("", false, context.timeout)?;
    let awaiting: BTreeSet<_> =
        states.into_iter().filter(|state| state.value.awaited_dump.is_some()).map(|state| state.value.part).collect();
    if awaiting.is_empty() {
        return Ok(false);
    }

    let volumes = swarm.volumes.iter().filter(|volume| awaiting.contains(&Part::of_claim(&volume.claim.name)));
    let users: BTreeSet<_> = volumes.flat_map(|volume| &volume.services).collect();
    let is_user = |service: &Service| users.contains(&service.spec.annotations.name);
    // The services outside stacks count as one stack.
    let stack_of = |service: &Service| service.spec.annotations.labels.get(STACK_LABEL).cloned();
    let waiting: BTreeSet<_> = swarm.services.iter().filter(|service| is_user(service)).map(stack_of).collect();
    let admitted = swarm.services.iter().filter(|service| {
        !waiting.contains(&stack_of(service)) || (is_user(service) && loads_dumps(&service.spec.annotations.labels))
    });
    change(context, |standby| standby.admitted.extend(admitted.map(|service| service.id)))?;
    Ok(true)
}

/// Waits until each former worker that is kept has reconnected.
fn await_kept(context: &mut CommandContext, plan: &ResumePlan) -> Result<(), Failure> {
    let mut progress = Progress::new(&context.ui, false);
    let deadline = monotonic() + RECONNECT_WAIT;
    for kept in &plan.kept {
        let is_back = |node: &Node| node.id == kept.id && node.status.state == NodeState::Ready;
        let name = &kept.description.hostname;
        while !nodes(context)?.iter().any(is_back) {
            if monotonic() > deadline {
                return Err(Failure::refused(Code::DeadlineExceeded, format!("{name} has not reconnected")).with_hint(
                    "restart its daemon with --peer HOST:PORT of this manager, or repeat the command without --keep",
                ));
            }
            progress.show(&format!("waiting for {name} to reconnect"), Vec::new);
            std::thread::sleep(POLL);
        }
    }
    progress.clear();
    Ok(())
}

/// Warns that the DNS records must change, if an entry node has a new address and there is no floating address.
fn remind_of_dns(context: &mut CommandContext, standby: &Standby) -> Result<(), Failure> {
    let settings = context.client.record::<HttpsSettings>(HttpsSettings::KEY, false, context.timeout)?;
    let Some(settings) = settings.map(|stored| stored.value) else { return Ok(()) };
    if settings.floating_ip.is_some() {
        return Ok(());
    }
    let nodes = nodes(context)?;
    let hosts: BTreeSet<_> = nodes.iter().filter(|node| https::is_entry(&settings, node)).map(host).collect();
    if hosts.iter().any(|host| !standby.former_hosts.contains(*host)) {
        let target = context.client.https_status(false, context.timeout)?.dns_target();
        context.ui.warn(&format!("the entry nodes have new addresses; point the DNS records of the sites to {target}"));
    }
    Ok(())
}

/// Waits until the services run. It skips jobs, and the services that no node suits or that a drill holds back.
fn await_services(
    context: &mut CommandContext,
    swarm: &StandbySwarm,
    plan: &ResumePlan,
    held_back: &drill::HeldBack,
) -> Result<(), Failure> {
    let mut targets = Vec::new();
    for service in &swarm.services {
        let name = &service.spec.annotations.name;
        if !service.spec.mode.is_job() && !plan.unplaced.contains(name) && !held_back.contains_key(name) {
            targets.push(Target { service: name.clone(), goal: Goal::Tasks, written: None });
        }
    }
    let failure = match Waiter::new(context, WaitOptions::default()).wait(context, &targets) {
        Ok(_) => return Ok(()),
        Err(CommandError::Failure(failure)) => failure,
        Err(CommandError::ServiceFailed(failed)) => Failure::refused(Code::FailedPrecondition, failed.reason)
            .with_hint(format!("`skep service why {}` says more", failed.service)),
    };
    Err(failure
        .while_attempting(|| "the volumes are restored and the tasks may start, but a service does not run".to_owned()))
}

const AGAIN: &str =
    "the swarm stays on standby: `skep backup resume` goes on, and its --without VOLUME passes over one";
/// How long a kept worker may take to reconnect. A worker first tries its former managers for a minute.
const RECONNECT_WAIT: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_millis(200);

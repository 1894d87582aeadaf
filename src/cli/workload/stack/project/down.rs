//! `skep down --volumes` and `skep stack rm --volumes`: removes a stack, and deletes the volumes that the user has
//! confirmed. A deployer may do that to its previews.
//!
//! The command takes the stack's lease once the user has confirmed, and holds it until the last volume is deleted. No
//! deploy can therefore start while only some of the volumes are gone.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::ownership::{DataFacts, Inventory};
use crate::workload::volume;
use crate::workload::volume::nodes::Peer;
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::size::binary_size;
use skep_base::types::workload::revision::{DeployOutcome, Purpose};
use skep_base::types::workload::stream::VolumeAction;
use skep_base::types::workload::volumes::{Claim, VolumeSummary};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, NodeId};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::cannot;
use skep_deploy::command::exit::Failure;
use skep_deploy::command::protections;
use skep_deploy::command::ui::Text;
use skep_deploy::lease::Lease;
use skep_deploy::queries::{is_preview, swarm, tasks_of};
use skep_deploy::removal::wait_for_tasks_to_end;
use skep_deploy::wait::{WaitOptions, Waiter};
use skep_deploy::{removal, variables};

/// The stack to remove, and the flags of the command.
pub struct Target<'a> {
    pub stack: &'a str,
    /// The volumes that the Compose files declare as external, if the command reads files.
    pub external: BTreeSet<String>,
    pub is_confirmed: bool,
    pub is_quiet: bool,
}

/// Finds the stack's data, asks the user, and removes the stack with its own volumes.
pub fn run(context: &mut CommandContext, target: &Target<'_>) -> Result<(), Failure> {
    let stack = target.stack;
    let _heartbeat = context.ui.heartbeat(target.is_quiet, &format!("looking for the data of {stack}"));
    if let Some(user) = context.client.restricted_user(context.timeout)? {
        if user.pattern_for(stack).is_none() {
            context.client.report_denial(stack, "--volumes", context.timeout);
            let hint = if user.stacks.contains(stack) {
                format!("`skep stack rm {stack}` removes the stack, and keeps its data")
            } else {
                "a deployer deletes only its previews, and `skep user ls` shows its patterns".to_owned()
            };
            let why = "only an admin deletes volumes; nothing was changed";
            return Err(Failure::refused(Code::PermissionDenied, why).with_hint(hint));
        }
        // A pull request may be closed without ever having had a preview, and a job may run twice.
        if !is_preview(context, stack)? {
            context.ui.warn(&format!("the stack {stack} has nothing to remove"));
            context.ui.print_json(&json!([]))?;
            return Ok(());
        }
    }

    let inventory = read_inventory(context, target)?;
    let mut volumes = context.client.volumes(false, context.timeout)?;
    volumes.retain(|volume| inventory.deleted.get(&volume.claim.name) == Some(&volume.claim.node));
    check_nodes(context, stack, &volumes)?;
    confirm(context, target, &inventory, &volumes)?;
    remove_under_lease(context, target, &inventory, &volumes)
}

/// Asks the user to confirm the removal, unless `--yes` is given. If there is nothing to remove, it warns instead.
fn confirm(
    context: &mut CommandContext,
    target: &Target<'_>,
    inventory: &Inventory,
    volumes: &[VolumeSummary],
) -> Result<(), Failure> {
    let stack = target.stack;
    let has_no_services_or_volumes =
        inventory.services.is_empty() && volumes.is_empty() && inventory.unpinned.is_empty();
    let has_nothing_to_remove = has_no_services_or_volumes
        && inventory.variables.is_empty()
        && swarm(context).plan_removal(stack)?.steps.is_empty();
    if has_nothing_to_remove {
        context.ui.warn(&format!("the stack {stack} has nothing to remove"));
    } else if !target.is_confirmed {
        let mut text = describe(context, stack, inventory, volumes);
        if protections::is_protected(context, stack)? {
            text.line("The stack is PROTECTED.");
        }
        context.ui.confirm(&text, false)?;
    }
    Ok(())
}

/// Takes the stack's lease, and removes the stack and `volumes`. Even after an error, the lease is given back and the
/// results are printed.
fn remove_under_lease(
    context: &mut CommandContext,
    target: &Target<'_>,
    inventory: &Inventory,
    volumes: &[VolumeSummary],
) -> Result<(), Failure> {
    let waiter = Waiter::new(context, WaitOptions { is_quiet: target.is_quiet, ..WaitOptions::default() });
    let lease = Lease::take(context, target.stack, Purpose::Remove, &waiter)?;
    let mut removal = Removal { context, target, lease: &lease, waiter, rows: Vec::new() };
    let result = removal.carry_out(inventory, volumes);
    let rows = removal.rows;
    lease.finish(context, if result.is_ok() { DeployOutcome::Succeeded } else { DeployOutcome::Interrupted });
    context.ui.print_json(&Value::Array(rows))?;
    result
}

/// The removal of a stack and its volumes, while the stack's lease is held.
struct Removal<'a> {
    context: &'a mut CommandContext,
    target: &'a Target<'a>,
    lease: &'a Lease,
    waiter: Waiter,
    /// What was removed or kept so far, for `--json`.
    rows: Vec<Value>,
}

impl Removal<'_> {
    /// Removes the stack and then deletes `volumes`. `confirmed` is the inventory that the user agreed to. If the stack
    /// has changed since then, nothing is removed.
    fn carry_out(&mut self, confirmed: &Inventory, volumes: &[VolumeSummary]) -> Result<(), Failure> {
        if read_inventory(self.context, self.target)? != *confirmed {
            return Err(Failure::refused(Code::Aborted, "it has changed meanwhile; nothing was removed")
                .with_hint("run the command again"));
        }
        self.remove_objects()?;

        // `delete_volumes` takes the volumes from the end of the list, so the list is reversed.
        let mut undeleted: Vec<&Claim> = volumes.iter().rev().map(|volume| &volume.claim).collect();
        if let Err(failure) = self.delete_volumes(&mut undeleted) {
            if undeleted.is_empty() {
                return Err(failure);
            }
            let names: Vec<&str> = undeleted.iter().map(|claim| claim.name.as_str()).collect();
            let hint = format!("the services are removed; `skep volume rm {}` deletes the rest", names.join(" "));
            return Err(failure.with_hint(hint));
        }
        self.delete_leftovers(confirmed)?;
        self.remove_variables(confirmed)?;

        for (name, reason) in &confirmed.kept {
            let kind = if name.starts_with('/') { "path" } else { "volume" };
            self.report("keep", kind, name, Some(&reason.to_string()))?;
        }
        Ok(())
    }

    /// Removes the services, secrets, configs and networks of the stack.
    fn remove_objects(&mut self) -> Result<(), Failure> {
        let mut plan = swarm(self.context).plan_removal(self.target.stack)?;
        for index in 0..plan.steps.len() {
            let applied = removal::write_step(self.context, self.lease, &mut plan, index);
            let step = &plan.steps[index];
            match applied {
                Ok(_) => self.report("remove", step.kind.name(), &step.name, None)?,
                // The leader refuses to remove a network or a secret that another stack uses.
                Err(failure) if step.kind != Kind::Service && failure.is_refusal() => {
                    self.report("keep", step.kind.name(), &step.name, Some(&failure.message))?;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Waits until the stack's tasks have ended, and then deletes the volumes. Each deleted volume is popped from the
    /// end of `undeleted`, so after an error the list holds the volumes that still exist.
    fn delete_volumes(&mut self, undeleted: &mut Vec<&Claim>) -> Result<(), Failure> {
        // Wait only for the tasks on nodes that are up. A node that is down never reports that its tasks have ended,
        // and `check_nodes` has made sure that it holds no volume to delete.
        let mut tasks = tasks_of(self.target.stack);
        tasks.nodes = Peer::up(self.context)?.iter().map(|peer| peer.id.to_string()).collect();
        wait_for_tasks_to_end(self.context, &self.waiter, self.target.stack, &tasks)?;
        while let Some(claim) = undeleted.last() {
            self.context.ui.set_activity(&format!("deleting the volume {}", claim.name));
            self.delete(|context| volume::delete(context, claim)).map_err(cannot("delete volume", &claim.name))?;
            self.report("delete", "volume", &claim.name, None)?;
            undeleted.pop();
        }
        Ok(())
    }

    /// Deletes the volumes of a preview that have no claim, and releases the claims on nodes that have left the swarm.
    fn delete_leftovers(&mut self, inventory: &Inventory) -> Result<(), Failure> {
        for name in &inventory.unpinned {
            for peer in Peer::up(self.context)? {
                let remove = |context: &mut CommandContext| -> Result<(), Failure> {
                    let action = VolumeAction::Remove(name.clone());
                    Ok(context.client.dialer().ask_for_volumes(peer.id, action, context.timeout)?)
                };
                self.delete(remove).map_err(cannot("delete volume", name))?;
            }
            self.report("delete", "volume", name, None)?;
        }
        for name in &inventory.lost {
            let release = WorkloadWrite::ReleaseVolume { name: name.clone(), node: None };
            let written = self.context.client.write_workload(release, None, self.context.timeout);
            written.map_err(cannot("release volume", name))?;
            self.report("remove", "volume", name, Some("its node has left the swarm"))?;
        }
        Ok(())
    }

    /// Removes the stack's variables, unless some of its data stays.
    fn remove_variables(&mut self, inventory: &Inventory) -> Result<(), Failure> {
        if inventory.variables.is_empty() {
            return Ok(());
        }
        let stack = self.target.stack;
        if inventory.keeps_variables {
            return self.report("keep", "env", stack, Some("some data stays; `skep env rm` removes the variables"));
        }
        variables::change(self.context, stack, |stored| {
            stored.retain(|name, _| !inventory.variables.contains(name));
            Ok(())
        })?;
        self.report("delete", "env", stack, None)
    }

    /// Deletes one volume with `attempt`. While a container of an ended task still uses the volume, this retries for a
    /// limited time.
    fn delete(&mut self, attempt: impl Fn(&mut CommandContext) -> Result<(), Failure>) -> Result<(), Failure> {
        let deadline = monotonic() + CONTAINER_REMOVAL;
        let mut poll = self.waiter.poll();
        loop {
            let Err(failure) = attempt(self.context) else { return Ok(()) };
            let is_in_use = failure.code == Code::FailedPrecondition.name();
            if !is_in_use || monotonic() >= deadline {
                return Err(failure);
            }
            let command_has_time_left = poll.pause();
            if !command_has_time_left {
                return Err(failure);
            }
        }
    }

    /// Prints a line about one object, or keeps it for `--json`.
    fn report(&mut self, action: &str, kind: &str, name: &str, reason: Option<&str>) -> Result<(), Failure> {
        self.rows.push(json!({ "action": action, "kind": kind, "name": name, "reason": reason }));
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        self.context.ui.print(format!("{action:6} {kind:7} {name}{reason}"))
    }
}

/// Reads the swarm, and decides which of the stack's data is deleted and which is kept.
fn read_inventory(context: &mut CommandContext, target: &Target<'_>) -> Result<Inventory, Failure> {
    let services = context.client.services(&Filter::default(), false, context.timeout)?;
    let claims = context.client.records::<Claim>("", false, context.timeout)?;
    let volumes = context.client.volumes(false, context.timeout)?;
    let facts = DataFacts {
        services: services.into_iter().map(|summary| summary.service).collect(),
        claims: claims.into_iter().map(|record| record.value).collect(),
        nodes: volumes.iter().filter(|volume| !volume.is_node_removed).map(|volume| volume.claim.node).collect(),
        external: target.external.clone(),
        is_preview: is_preview(context, target.stack)?,
        variables: variables::read(context, target.stack)?.values.into_keys().collect(),
    };
    Ok(Inventory::of(target.stack, &facts))
}

/// Fails if one of the volumes is on a node that is down. Going on would delete only some of the stack's data, for
/// example the uploads but not the database.
fn check_nodes(context: &mut CommandContext, stack: &str, volumes: &[VolumeSummary]) -> Result<(), Failure> {
    let nodes_up: BTreeSet<NodeId> = Peer::up(context)?.iter().map(|peer| peer.id).collect();
    let unreachable_volume = volumes.iter().find(|volume| !nodes_up.contains(&volume.claim.node));
    let Some(VolumeSummary { claim, .. }) = unreachable_volume else { return Ok(()) };
    let why = format!("the volume {} is on {}, which is down; nothing was changed", claim.name, claim.hostname);
    Err(Failure::refused(Code::FailedPrecondition, why)
        .with_hint(format!("start that node; or `skep stack rm {stack}` removes the stack, and keeps its data")))
}

/// Returns the text of the question, which lists what is removed, deleted and kept.
fn describe(context: &CommandContext, stack: &str, inventory: &Inventory, volumes: &[VolumeSummary]) -> Text {
    let mut lines = vec![format!("This removes the stack {stack} with its secrets, networks and history.")];
    if !inventory.services.is_empty() {
        let names: Vec<&str> = inventory.services.iter().map(String::as_str).collect();
        lines.push(format!("It removes the services {}.", names.join(", ")));
    }
    let sizes = volume::measure(context, volumes);
    for VolumeSummary { claim, .. } in volumes {
        let size = match sizes.get(&claim.name) {
            Some(Some(bytes)) => format!(" ({})", binary_size(*bytes)),
            _ => String::new(),
        };
        lines.push(format!("It DELETES the volume {} on {}{size}.", claim.name, claim.hostname));
    }
    for name in &inventory.unpinned {
        lines.push(format!("It DELETES the volume {name} on every node."));
    }
    if !inventory.variables.is_empty() {
        let verb = if inventory.keeps_variables { "keeps" } else { "DELETES" };
        lines.push(format!("It {verb} the variables {:.400}.", inventory.variables.join(", ")));
    }
    for (name, reason) in &inventory.kept {
        lines.push(format!("It keeps {name}: {reason}."));
    }
    Text::of(lines)
}

/// How long the deletion of a volume is retried. A volume is in use until its node has removed the containers of the
/// ended tasks.
const CONTAINER_REMOVAL: Duration = Duration::from_secs(30);

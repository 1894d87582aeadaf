//! `skep node retire`: moves a node's pinned data and its tasks to other nodes, and then removes it.
//!
//! Each run plans from what the node still has, so a second run continues an interrupted one. Only the [`Baseline`] is stored, in
//! a label of the node. Without it, a second run would take a service that the first has broken for one that never ran.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `view` | the node and the swarm around it |
//! | `room` | which other node can take a task, without I/O |
//! | `checks` | the other reasons against a retirement, without I/O |
//! | `data` | where the pinned data goes, and the directory of the backups |
//! | `images` | gives the pushed images to the other managers |
//! | `dns` | the reminder of records that point at the node |
//! | `steps` | the changes, in their order |
//!
//! Invariants: nothing changes before all checks have passed. The node takes tasks until its data has moved, so that a failed move
//! leaves its services running. It is removed only while it has no claim and the services run. Nothing on its disk is deleted.

use std::ops::ControlFlow;

use clap::Args;
use serde_json::{Value, json};

use self::data::Move;
use self::room::Room;
use self::view::View;
use super::baseline::Baseline;
use skep_base::types::api::{Answer, QueryKind};
use skep_base::types::event::{self, Item, Query};
use skep_base::types::object::{MembershipState, Node};
use skep_base::types::size::binary_size;
use skep_base::types::workload::volumes::{Claim, path_of};
use skep_base::types::{Code, Kind, Object};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::exit::{DONE, Ended, Failure, refusal};
use skep_deploy::command::nodes::{member_reports, resolve_self};
use skep_deploy::command::ui::Text;
use skep_deploy::command::{live_data, several};
use skep_manager::control::even_managers;

mod checks;
mod data;
mod dns;
mod images;
mod room;
mod steps;
mod view;

#[derive(Clone, Debug, Args)]
pub struct RetireArgs {
    /// A name, an id, an unambiguous id prefix of at least six characters, or `self`
    node: String,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

/// What a run is about to do.
struct Plan {
    moves: Vec<Move>,
    baseline: Baseline,
}

/// `skep node retire`.
pub fn retire(context: &mut CommandContext, args: &RetireArgs) -> Ended {
    let attempted = || format!("cannot retire node {}", args.node);
    check_and_run(context, args).map_err(|failure| failure.while_attempting(attempted))
}

fn check_and_run(context: &mut CommandContext, args: &RetireArgs) -> Ended {
    context.stale = false;
    let node = match find(context, &args.node) {
        Err(failure) if failure.code == Code::NotFound.name() => return report_gone(context, &args.node, failure),
        found => found?,
    };
    let other_managers = member_reports(context)?.iter().filter(|member| member.node_id != node.id).count();
    let mut moves = Vec::new();
    let mut left_paths = Vec::new();
    let mut reminders = Vec::new();
    if node.spec.membership != MembershipState::Leaving {
        let view = View::read(context, node.id)?;
        let plan = plan(context, &view)?;
        reminders.extend(dns::reminder(&view));
        if view.member().is_some() {
            reminders.extend(even_managers(other_managers));
        }
        context.ui.note(describe(&view, &plan, &reminders));
        for warning in checks::warnings(&view, &plan.baseline) {
            context.ui.warn(&warning);
        }
        context.ui.confirm("A node that was removed can return only as a new one.", args.yes)?;
        moves = steps::empty(context, &view, plan.moves, &plan.baseline, args.yes).map_err(repeatable)?;
        left_paths = paths_left_on(context, &node).map_err(repeatable)?;
        steps::request_removal(context, &node).map_err(repeatable)?;
    }
    steps::await_removal(context, &node).map_err(repeatable)?;
    if !left_paths.is_empty() {
        let paths = left_paths.join(", ");
        reminders
            .push(format!("the machine keeps outdated copies of {paths}, also after a purge; delete them yourself"));
    }
    for reminder in &reminders {
        context.ui.warn(reminder);
    }
    let name = &node.description.hostname;
    let moves: Vec<Value> = moves.iter().map(|it| json!({ "volumes": it.names, "node": it.to.hostname })).collect();
    context.ui.report(
        &json!({ "id": node.id, "name": name, "changed": true, "moves": moves }),
        format!("node {name} is retired"),
    )?;
    context.ui.hint("its disk still has the former copies of its data; `skep uninstall --purge` there removes skep");
    DONE
}

/// Fails with every reason against the retirement.
fn plan(context: &mut CommandContext, view: &View) -> Result<Plan, Failure> {
    checks::check_up(view).map_err(|failure| several::refuse(vec![failure], &context.ui))?;
    let mut problems = checks::problems(view);
    let mut room = Room::of(view);
    let backups = data::Backups::find(context, view);
    problems.extend(backups.problem(view));
    let (moves, covered) = data::plan(context, view, &mut room, &backups, &mut problems);
    problems.extend(checks::unpinned_data(view, &covered));
    problems.extend(room.place_others(view, &covered));
    if !problems.is_empty() {
        return Err(several::refuse(problems, &context.ui));
    }
    Ok(Plan { moves, baseline: view.baseline() })
}

/// Returns the paths that were moved away from the node, by this run or an earlier one. skep never deletes a path.
fn paths_left_on(context: &mut CommandContext, node: &Node) -> Result<Vec<String>, Failure> {
    let claims = context.client.records::<Claim>("", false, context.timeout)?;
    let left = claims.iter().filter(|claim| claim.value.outdated_on.contains(&node.id));
    Ok(left.filter_map(|claim| path_of(&claim.value.name)).map(str::to_owned).collect())
}

fn describe(view: &View, plan: &Plan, reminders: &[String]) -> Text {
    let name = view.name();
    let mut lines = vec![format!("The plan for node {name}:")];
    for planned in &plan.moves {
        let names = planned.names.join(", ");
        let target = &planned.to.hostname;
        let mut line = format!("  move {names} ({}) to {target}", binary_size(planned.size_bytes));
        if !planned.services.is_empty() {
            line.push_str(&format!("; this stops {} during the copy", planned.services.join(", ")));
        }
        lines.push(line);
        if !planned.replaced.is_empty() {
            let replaced = planned.replaced.join(", ");
            lines.push(format!("    {target} has data in {replaced}; this replaces it, and keeps it as a copy"));
        }
    }
    if plan.moves.iter().filter(|planned| !planned.services.is_empty()).count() > 1 {
        lines.push("    the moves follow each other, so a site that needs several is interrupted for each".to_owned());
    }
    lines.push(format!("  drain {name}, and wait until the services run on the other nodes"));
    let demote = if view.member().is_some() { "demote and " } else { "" };
    lines.push(format!("  {demote}remove {name}"));
    for reminder in reminders {
        lines.push(format!("Note: {reminder}"));
    }
    Text::of(lines)
}

fn find(context: &mut CommandContext, reference: &str) -> Result<Node, Failure> {
    let reference = resolve_self(context, reference)?;
    let answer = context.query(QueryKind::Inspect(Kind::Node, reference.clone()))?;
    let Answer::Object(object) = answer else { return Err(unexpected()) };
    let Object::Node(node) = *object else { return Err(unexpected()) };
    // A read takes any prefix of an id, so a short name that is gone or mistyped could select another node.
    let names = [&node.description.hostname, &node.spec.annotations.name];
    if reference.len() < SHORTEST_PREFIX && !names.iter().any(|name| name.eq_ignore_ascii_case(&reference)) {
        return Err(Failure::refused(Code::NotFound, "no node has this name").with_hint("`skep node ls` lists them"));
    }
    Ok(*node)
}

/// Succeeds if the history knows the node, and no service waits for data that it took along.
fn report_gone(context: &mut CommandContext, reference: &str, not_found: Failure) -> Ended {
    let is_meant = |id: String, name: &str| {
        name.eq_ignore_ascii_case(reference) || reference.len() >= SHORTEST_PREFIX && id.starts_with(reference)
    };
    let mut stranded = context.client.volumes(false, context.timeout)?;
    stranded.retain(|it| it.is_node_removed && is_meant(it.claim.node.to_string(), &it.claim.hostname));
    stranded.retain(|it| it.is_live_on(it.claim.node));
    if let Some(first) = stranded.first() {
        let why = format!("it was removed with data that services need: {}", live_data::describe(&stranded));
        return Err(refusal(why, checks::restore_hint(&first.claim.hostname)));
    }
    let query = Query { kinds: vec![event::Kind::Node], ..Query::default() };
    let mut known = None;
    let read = context.client.events(&query, context.timeout, |item| {
        if let Item::Event(event) = item
            && let Some(id) = event.node_id
            && !event.node.is_empty()
            && is_meant(id.to_string(), &event.node)
        {
            known = Some((id, event.node));
        }
        ControlFlow::Continue(())
    });
    let (Ok(()), Some((id, name))) = (read, known) else { return Err(not_found) };
    context.ui.report(
        &json!({ "id": id, "name": name, "changed": false, "moves": [] }),
        format!("node {name} has left the swarm already; nothing was changed"),
    )?;
    DONE
}

fn repeatable(failure: Failure) -> Failure {
    let first = if failure.hint.is_empty() { String::new() } else { format!("{}; then ", failure.hint) };
    failure.with_hint(format!("{first}repeat this command, which continues the retirement"))
}

const SHORTEST_PREFIX: usize = 6;

#[cfg(test)]
mod tests;

//! The changes of a retirement, in their order. Each can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::data::{self, Backups, Move};
use super::images;
use super::room::Room;
use super::view::{BASELINE_LABEL, View};
use crate::swarm::baseline::{Baseline, Services, Settling};
use crate::workload::service::drain;
use crate::workload::volume::relocate;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{QueryKind, Write};
use skep_base::types::object::{Availability, Node};
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::{Code, Kind, ObjectId};
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::{Exit, Failure};
use skep_deploy::wait::{WaitOptions, Waiter};
use skep_transport::client::ClientError;

/// Takes the data and the tasks off the node, and waits until the services run elsewhere. Returns the moves that it has made.
pub fn empty(
    context: &mut CommandContext,
    view: &View,
    mut moves: Vec<Move>,
    baseline: &Baseline,
    may_replace: bool,
) -> Result<Vec<Move>, Failure> {
    let name = view.name();
    if view.member().is_some() {
        images::hand_over(context, view.node.id)?;
    }
    update(context, &view.node, None, baseline)?;
    for planned in &moves {
        move_data(context, view, planned, may_replace || !planned.replaced.is_empty(), baseline)?;
    }

    context.ui.note(format!("draining {name}"));
    update(context, &view.node, Some(Availability::Drain), baseline)?;
    // A deploy may have pinned new data to the node while it still took tasks.
    let now = View::read(context, view.node.id)?;
    if now.own_volumes().next().is_some() {
        let backups = Backups::find(context, &now);
        let mut problems = Vec::new();
        let (late, _) = data::plan(context, &now, &mut Room::of(&now), &backups, &mut problems);
        if let Some(problem) = problems.pop() {
            return Err(with_way_back(problem, view));
        }
        let baseline = now.baseline();
        update(context, &view.node, None, &baseline)?;
        for planned in late {
            move_data(context, &now, &planned, may_replace, &baseline).map_err(|it| with_way_back(it, view))?;
            moves.push(planned);
        }
    }
    drain::wait(context, &view.node.id.to_string(), name)?;
    await_services(context, baseline).map_err(|failure| with_way_back(failure, view))?;
    Ok(moves)
}

/// One write asks for both the demotion and the removal. The leader finishes them, also if this command loses its manager to them.
pub fn request_removal(context: &mut CommandContext, node: &Node) -> Result<(), Failure> {
    let volumes = context.client.volumes(false, context.timeout)?;
    if let Some(volume) = volumes.iter().find(|volume| volume.claim.node == node.id) {
        return Err(Failure::refused(Code::Aborted, format!("{} was pinned to it meanwhile", volume.claim.name)));
    }
    context.ui.note(format!("removing {}", node.description.hostname));
    context.client.write(Write::RemoveNode { node: node.id.to_string(), force: true }, context.timeout)?;
    Ok(())
}

pub fn await_removal(context: &mut CommandContext, node: &Node) -> Result<(), Failure> {
    let deadline = monotonic() + if context.is_limited { context.timeout } else { REMOVAL_PATIENCE };
    loop {
        let answer = context.client.query(QueryKind::Inspect(Kind::Node, node.id.to_string()), false, READ_TIMEOUT);
        let state = match answer {
            Err(ClientError::Refused(status)) if status.code == Code::NotFound => return Ok(()),
            // A daemon ends when it learns of its removal.
            Err(ClientError::Unreachable(_)) if context.client.hello().node_id == node.id => return Ok(()),
            Err(error) => error.into_status().message,
            Ok(_) => "it is still a member".to_owned(),
        };
        if monotonic() >= deadline {
            let why = format!("its removal was requested, and has not been seen to finish: {state}");
            let hint = "the leader continues it; see `skep status` on another manager";
            return Err(Failure::refused(Code::DeadlineExceeded, why).with_hint(hint));
        }
        std::thread::sleep(POLL);
    }
}

fn update(
    context: &mut CommandContext,
    node: &Node,
    availability: Option<Availability>,
    baseline: &Baseline,
) -> Result<(), Failure> {
    let set = BTreeMap::from([(BASELINE_LABEL.to_owned(), baseline.to_text())]);
    let node = node.id.to_string();
    let write = Write::UpdateNode { node, role: None, availability, set, remove: Vec::new(), if_version: None };
    context.client.write(write, context.timeout)?;
    Ok(())
}

/// Waits for the services of one move, so that a target on which they fail gets no further data.
fn move_data(
    context: &mut CommandContext,
    view: &View,
    planned: &Move,
    may_replace: bool,
    baseline: &Baseline,
) -> Result<(), Failure> {
    let name = &planned.names[0];
    context.ui.note(format!("moving {} to {}", planned.names.join(", "), planned.to.hostname));
    relocate::move_to(context, name, &planned.to, may_replace)
        .map_err(|failure| Failure { message: format!("cannot move {name}: {}", failure.message), ..failure })?;
    let services = view.services.summaries.iter().map(|summary| &summary.service);
    let users = services.filter(|service| planned.services.contains(&service.spec.annotations.name));
    let users: BTreeSet<ObjectId> = users.map(|service| service.id).collect();
    // Their sites may need data that has yet to move, from a node that takes no tasks.
    if users.is_empty() || view.node.spec.availability != Availability::Active {
        return Ok(());
    }
    await_services(context, &baseline.only(&users)).map_err(|failure| {
        let back = format!("`skep volume move {} {}` moves its data back", quoted(name), quoted(view.name()));
        let hint = format!("{} ({back})", failure.hint);
        failure.with_hint(hint)
    })
}

fn await_services(context: &mut CommandContext, baseline: &Baseline) -> Result<(), Failure> {
    if *baseline == Baseline::default() {
        return Ok(());
    }
    let waiter = Waiter::new(context, WaitOptions::default());
    let mut poll = waiter.poll();
    let mut shown = waiter.progress();
    let mut settling = Settling::default();
    let mut hopeful_at = monotonic();
    loop {
        let look = Services::read(context).and_then(|services| baseline.check(&services));
        let Err(failure) = settling.judge(look) else {
            shown.clear();
            return Ok(());
        };
        if failure.exit != Exit::Refused {
            hopeful_at = monotonic();
        }
        shown.show(&format!("waiting: {}", failure.message), Vec::new);
        std::thread::sleep(POLL);
        if !poll.pause() || monotonic().since(hopeful_at) >= FAILURE_PATIENCE {
            shown.clear();
            return Err(Failure { message: format!("{}; the node was not removed", failure.message), ..failure });
        }
    }
}

fn with_way_back(failure: Failure, view: &View) -> Failure {
    let back =
        format!("`skep node update --availability active {}` lets the node take tasks again", quoted(view.name()));
    let hint = format!("{} ({back})", failure.hint);
    failure.with_hint(hint)
}

const POLL: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const REMOVAL_PATIENCE: Duration = Duration::from_secs(120);
/// A slot that the swarm has given up may be opened again by the end of a move.
const FAILURE_PATIENCE: Duration = Duration::from_secs(10);

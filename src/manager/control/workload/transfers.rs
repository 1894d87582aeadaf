//! The leader's part in a move, an import or a restore of volumes: whether it may begin, and the steps of its hold.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup;
use crate::orchestrator::record::{Ending, Record, Succession};
use crate::records::{self, Writer};
use crate::scheduler::{Needs, NodeLoad, holds_resources};
use crate::settings::routes;
use crate::volumes::tied::{TiedVolumes, overlap};
use crate::volumes::{self, holds};
use skep_base::types::object::{Node, NodeState, Task, TaskState};
use skep_base::types::workload::volumes::transfer::{Hold, Intent, MAX_VOLUMES, Plan, Step};
use skep_base::types::workload::volumes::{Claim, is_name, path_of};
use skep_base::types::{Code, NodeId, Operation, Selector, Status};
use skep_consensus::store::State;

/// Refuses what the swarm's state rules out. A claim that is held is the client's to wait for.
pub(super) fn plan(state: &State, intent: &Intent) -> Result<Plan, Status> {
    let name = &intent.name;
    let target = usable(state, intent.to)?;
    let is_restore = !intent.restored.is_empty();
    let stored = volumes::find(state, name).map(Claim::without_backup_hold);
    let from = stored.as_ref().map_or(intent.from, |claim| claim.node);
    let tied = TiedVolumes::of(state, intent, from);
    // A backup outlasts both the claim and the stack.
    let is_known_path = path_of(name).is_some() && (is_restore || stored.is_some() || !tied.tasks.is_empty());
    if !is_name(name) && !is_known_path {
        return Err(Status::new(Code::InvalidArgument, "it is no volume, and no path that a stack mounts")
            .with_hint("`skep volume ls` lists the pinned ones"));
    }
    if tied.names.len() > MAX_VOLUMES {
        return Err(refused(format!("{} volumes are tied to it, and the limit is {MAX_VOLUMES}", tied.names.len())));
    }
    let claim = |name: &String| volumes::find(state, name).unwrap_or_else(|| volumes::new_claim(state, name, from));
    let mut claims: Vec<_> = tied.names.iter().map(claim).map(Claim::without_backup_hold).collect();
    // A client waits for its tasks to stop by planning an import of each claim that it holds. The paths that overlap a
    // bystander are not held, so their tasks keep running, and the answer must leave them out.
    let is_under_way = stored.is_some_and(|claim| claim.hold.is_some());
    if is_under_way {
        claims.retain(|claim| claim.hold.is_some());
    }
    for claim in claims.iter().filter(|claim| claim.hold.is_none()) {
        // An import or a restore is the way back when the node is lost.
        if intent.is_move && !is_restore {
            usable(state, claim.node)?;
            // New data ends a loss, but a move would only take the doubtful data along.
            if let Some(loss) = claim.undecided_loss() {
                return Err(refused(loss.describe(&claim.name)).with_hint(loss.hint(&claim.name)));
            }
        }
        if claim.node != target.id {
            check_not_alive(state, claim)?;
        }
        check_tasks(state, &tied, claim, target)?;
    }
    let arrives = |claim: &Claim| claim.node != target.id || is_restore && volumes::find(state, &claim.name).is_none();
    // A swarm that is rebuilt needs its data also on smaller machines, and with constraints that name the former ones.
    let is_rebuilt = is_restore && backup::is_on_standby(state);
    if (intent.is_move || is_restore) && !is_rebuilt && claims.iter().any(arrives) {
        check_placement(state, &tied, target)?;
    }
    let is_process = |task: &&Task| task.spec.container().is_some_and(|it| it.is_host());
    let samples = tied.tasks.iter().map(|(_, task)| task);
    let tasks: Vec<_> = claims.iter().flat_map(|it| holds::awaited(state, it)).collect();
    let wanted = tasks.iter().filter(|task| task.is_wanted());
    let users = tied.tasks.iter().map(|(service, _)| &service.spec).filter(|spec| !spec.mode.is_job());
    let loader = |claim: &Claim| Some((claim.name.clone(), backup::dump_commands(state, &claim.name)?));
    Ok(Plan {
        users: users.map(|spec| spec.annotations.name.clone()).collect(),
        loaders: if is_restore { claims.iter().filter_map(loader).collect() } else { Default::default() },
        isolates_loads: is_restore,
        services: wanted.map(|task| task.service_annotations.name.clone()).collect(),
        of_processes: samples.filter(is_process).flat_map(volumes::volume_names).collect(),
        tasks: tasks.iter().map(|task| task.full_name()).collect(),
        bystanders: tied.bystanders,
        claims,
    })
}

pub(super) fn write(state: &State, id: u64, step: &Step) -> Result<Vec<Operation>, Status> {
    let held = |names| holds::claims_of(state, id, names);
    match step {
        Step::Hold { intent, claims } => hold(state, id, intent, claims),
        Step::Renew { names } => Ok(holds::renew(state, held(names)?, None)),
        Step::Install { names, to } => Ok(holds::renew(state, held(names)?, Some(*to))),
        Step::Commit { names, to, rebound } => {
            let mut operations = holds::commit(state, held(names)?, *to, rebound)?;
            operations.extend(reopen_slots(state, &rebound.keys().cloned().collect()));
            Ok(operations)
        }
        Step::Abort { names } => Ok(holds::end(state, held(names)?)),
        Step::Retired { name, node, generation } => holds::retired(state, name, *node, *generation),
    }
}

fn hold(
    state: &State,
    id: u64,
    intent: &Intent,
    seen: &BTreeMap<String, (NodeId, u64)>,
) -> Result<Vec<Operation>, Status> {
    let claims = plan(state, intent)?.claims;
    if let Some(claim) = claims.iter().find(|claim| claim.hold.is_some()) {
        return Err(holds::under_way(&claim.name));
    }
    if *seen != claims.iter().map(|it| (it.name.clone(), (it.node, it.generation))).collect::<BTreeMap<_, _>>() {
        return Err(Status::new(Code::Aborted, "its claims have changed meanwhile").with_hint("run the command again"));
    }
    let generation = claims.iter().map(|claim| claim.generation + 1).fold(state.revision().0, u64::max);
    let mut writer = Writer::new(state);
    let mut operations = Vec::new();
    for claim in claims {
        let is_provisional = volumes::find(state, &claim.name).is_none();
        let hold = Some(Hold { id, renewals: 0, generation, is_provisional });
        operations.extend(writer.put(&Claim { hold, ..claim })?);
    }
    Ok(operations)
}

/// Gives the slots of these volumes a new task, also where the restart policy or a wait for a silent node would not. A task
/// on a node that is down is stopped in the same change, so that it never serves the old data when the node returns.
fn reopen_slots(state: &State, names: &BTreeSet<String>) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (service, sample) in TiedVolumes::of_names(state, names).tasks.iter().filter(|(it, _)| !it.spec.mode.is_job()) {
        let tasks = state.tasks(Selector::Slot(service.id, sample.slot));
        let tasks: Vec<_> = tasks.filter(|task| task.desired_state != TaskState::Remove).collect();
        let newest = tasks.iter().map(|task| Record::of(task).sequence).max();
        for task in tasks {
            let before = Record::of(task);
            let has_ended = task.status.state.is_terminal();
            let is_down = |id| state.node(id).is_none_or(|node| node.status.state == NodeState::Down);
            let is_lost = !has_ended && task.node_id.is_some_and(is_down);
            // A program that has done its one run is not run again.
            let has_failed = has_ended && task.status.state != TaskState::Complete && Some(before.sequence) == newest;
            let ending = if is_lost { Ending::Lost } else { before.ending };
            let record = Record { succession: Succession::Stopped, ending, ..before.clone() };
            if (is_lost || has_failed) && (record != before || task.is_wanted()) {
                let mut task = Task { desired_state: TaskState::Shutdown, ..task.clone() };
                task.annotations.labels = record.labels();
                operations.push(Operation::Update(task.into()));
            }
        }
    }
    operations
}

fn usable(state: &State, id: NodeId) -> Result<&Node, Status> {
    let lost = "`skep volume restore NAME` brings a volume back from its backup, and `skep volume import NAME --node NODE` \
                from an archive";
    let node =
        state.node(id).ok_or_else(|| refused("its node was removed from the swarm".to_owned()).with_hint(lost))?;
    let hostname = &node.description.hostname;
    if node.status.state == NodeState::Down {
        return Err(refused(format!("node {hostname} is down")).with_hint("run the command again when it is back"));
    }
    Ok(node)
}

/// Fails if the claim's node counts as down, but is known to have the data still.
fn check_not_alive(state: &State, claim: &Claim) -> Result<(), Status> {
    let Some(node) = state.node(claim.node) else { return Ok(()) };
    if let Some(standby) = backup::standby::get(state) {
        // What the restored state says about a former node's daemon is from before the restore.
        if standby.is_lost(node.id) {
            return backup::standby::check_not_living(&standby, node.id);
        }
    }
    if !node.is_unattended() {
        return Ok(());
    }
    let hostname = &node.description.hostname;
    Err(refused(format!("{} is not lost: only the daemon of {hostname} is down", claim.name)).with_hint(format!(
        "run `systemctl start skep` there, which keeps all writes; to give that node's data up, stop its tasks with `skep shim \
         --stop` there, and run `skep node rm --force {hostname}`"
    )))
}

/// Every task that uses the data must be one that the hold stops, and that can be started again.
fn check_tasks(state: &State, tied: &TiedVolumes<'_>, claim: &Claim, target: &Node) -> Result<(), Status> {
    // No task runs yet, and `skep backup resume` has checked that the paths of the former nodes fit together.
    if backup::standby::get(state).is_some_and(|standby| !standby.is_drill && !standby.kept_nodes.contains(&target.id))
    {
        return Ok(());
    }
    let name = &claim.name;
    if let Some(job) = holds::awaited(state, claim).into_iter().find(|task| task.job_iteration.is_some()) {
        let why = format!("the job's task {} uses {name}", job.full_name());
        return Err(refused(why).with_hint("run the command again when it has ended"));
    }
    let is_elsewhere = |task: &&Task| task.is_wanted() && holds_resources(task) && task.node_id != Some(claim.node);
    let own = tied.tasks.iter().flat_map(|(service, task)| state.tasks(Selector::Slot(service.id, task.slot)));
    if let Some(task) = own.filter(is_elsewhere).find(|task| volumes::names(task).contains(name)) {
        let why = format!("task {} has a volume {name} of its own on another node", task.full_name());
        return Err(
            refused(why).with_hint(format!("`skep service scale {}=0` stops it", task.service_annotations.name))
        );
    }
    if path_of(name).is_none() || tied.bystanders.contains(name) {
        return Ok(());
    }
    let is_up = |id: &NodeId| state.node(*id).is_some_and(|node| node.status.state != NodeState::Down);
    if let Some(task) =
        [claim.node, target.id].into_iter().filter(is_up).find_map(|node| tied.other_writer(state, name, node))
    {
        return Err(refused(format!("task {} also writes to the path of {name}", task.full_name()))
            .with_hint(format!("`skep service scale {}=0` stops it", task.service_annotations.name)));
    }
    let is_in_the_way = |it: &Claim| {
        it.node == target.id && !it.is_place() && !tied.names.contains(&it.name) && overlap(&it.name, name)
    };
    match records::list(state).find(is_in_the_way) {
        Some(other) => Err(refused(format!("{} is pinned to {}, and overlaps {name}", other.name, other.hostname))
            .with_hint("choose another node, or move that path away first")),
        None => Ok(()),
    }
}

/// The tasks must fit on the target together.
fn check_placement(state: &State, tied: &TiedVolumes<'_>, target: &Node) -> Result<(), Status> {
    let is_tied =
        |task: &Task| tied.tasks.iter().any(|(_, it)| (it.service_id, it.slot) == (task.service_id, task.slot));
    let mut load = NodeLoad::default();
    for task in state.tasks(Selector::Node(target.id.into())).filter(|task| holds_resources(task) && !is_tied(task)) {
        load.claim(task, &task.assigned_generic_resources, 1);
    }
    for (service, task) in &tied.tasks {
        let endpoint = routes::task_endpoint(&service.spec);
        let task = Task { endpoint, ..task.clone() };
        if let Some(obstacle) = Needs::without_volumes(state, &task).obstacle(target, &load) {
            let name = &service.spec.annotations.name;
            let hostname = &target.description.hostname;
            return Err(refused(format!("{name} cannot run on {hostname}, which {}", obstacle.predicate(1, 0)))
                .with_hint("choose another node, or change the service first"));
        }
        if !service.spec.mode.is_job() {
            load.claim(&task, &[], 1);
        }
    }
    Ok(())
}

fn refused(why: String) -> Status {
    Status::new(Code::FailedPrecondition, why)
}

//! Keeps a backup of volumes consistent. A *writer* is a task that can write to one of the volumes.
//!
//! The leader tells the node which writers to freeze. For the method `stop`, it instead puts a *hold* on the volumes'
//! claims, which stops the writers until the hold is released. It confirms the copy only if nothing else has touched
//! the data.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{Purpose, unexpected};
use super::machine::Effect;
use super::pass::Pass;
use crate::controller::Batch;
use crate::records;
use crate::volumes::tied::overlap;
use crate::volumes::{self, mounts};
use skep_base::types::duration::short_duration;
use skep_base::types::object::{Task, TaskState, UpdateState};
use skep_base::types::workload::backup::coverage::{Covered, Plan};
use skep_base::types::workload::backup::order::{Event, Reply, Save};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{Cause, Fault, Method};
use skep_base::types::workload::volumes::Claim;
use skep_base::types::workload::volumes::transfer::{Hold, LEASE_MS};
use skep_base::types::{NodeId, ObjectId, Selector};
use skep_consensus::store::State;

/// The leader's view of a running backup of volumes.
#[derive(Clone, Debug)]
pub(super) struct Copying {
    /// Maps the name of each claim to its generation when the job began.
    generations: BTreeMap<String, u64>,
    method: Method,
    /// The task in which the dump command runs.
    dump_task: Option<ObjectId>,
    longest_pause_ms: u64,
    stage: Stage,
    /// The claims that the job holds in order to stop the writers: their names, and when the hold began on the
    /// monotonic clock. It is `None` while the job holds no claim.
    held: Option<(BTreeSet<String>, u64)>,
}

/// The progress of a volume backup through the pause of the tasks that write to the volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Unpaused,
    /// The node is ready to freeze the writers, but the leader waits for a task that is about to start. The value is
    /// when the node became ready, on the monotonic clock.
    Waiting(u64),
    /// The leader has put a hold on the volumes' claims, and waits for the tasks that write to the volumes to stop.
    Stopping,
    /// The writers are paused. The set has the ids of all writers that started before the pause, whether or not they
    /// still run. Any other writer that starts makes the backup fail.
    Paused(BTreeSet<ObjectId>),
    Resumed,
    Confirmed,
}

impl Copying {
    pub fn new(save: &Save) -> Self {
        Self {
            generations: save.volumes.iter().map(|volume| (volume.subject.name.clone(), volume.generation)).collect(),
            method: save.method,
            dump_task: save.dump.as_ref().map(|dump| dump.task),
            longest_pause_ms: save.longest_pause_ms,
            stage: Stage::Unpaused,
            held: None,
        }
    }

    /// Returns the generation that the part's claim had when the job began.
    pub fn generation_of(&self, part: &Part) -> Option<u64> {
        self.generations.iter().find(|(name, _)| Part::of_claim(name) == *part).map(|(_, generation)| *generation)
    }
}

impl Pass<'_> {
    /// Returns `true` while a scheduled backup must wait for the update of a service that writes to its volumes, and
    /// schedules the next look. A pause would prolong the update's gap beyond the time for which requests are held, and a
    /// task that starts would spoil the copy. `due_ms` is when the backup became due, on the wall clock.
    pub fn wait_for_updates(&mut self, node: NodeId, members: &[(&Covered, &Plan)], due_ms: u64) -> bool {
        if members.iter().all(|(_, plan)| plan.method == Method::Live) {
            return false;
        }
        let state = self.state;
        let names: Vec<String> = members.iter().map(|(covered, _)| covered.name.clone()).collect();
        let mut updates =
            of(state, node, &names).filter_map(|task| state.service(task.service_id?)?.update_status.as_ref());
        let is_updating =
            updates.any(|update| matches!(update.state, UpdateState::Updating | UpdateState::RollbackStarted));
        if !is_updating || self.poll_wall_timer(due_ms.saturating_add(LONGEST_UPDATE_MS)) {
            return false;
        }
        self.wake_at(self.clock.now_ms() + UPDATE_POLL_MS);
        true
    }

    /// Advances a running backup of volumes: handles the node's new `events`, and begins the pause when the writers are
    /// ready. An error ends the job.
    pub fn watch_writers(&mut self, id: u64, node: NodeId, job: &mut Copying, events: &[Event]) -> Result<(), Fault> {
        if job.stage == Stage::Confirmed {
            return Ok(());
        }
        let names: Vec<_> = job.generations.keys().cloned().collect();
        let tasks: Vec<_> = of(self.state, node, &names).collect();
        self.check_undisturbed(node, job, &tasks)?;

        for event in events {
            self.handle_event(id, node, job, event, &tasks)?;
        }

        // With the method `freeze`, the pause begins once no writer is about to start, or after a timeout.
        if let Stage::Waiting(since_ms) = job.stage {
            let has_timed_out = self.poll_timer(since_ms + LONGEST_WAIT_MS);
            if has_timed_out || tasks.iter().all(|task| self.poll_steady(task)) {
                self.pause(id, job, &tasks);
            }
        }
        self.watch_stop(id, job, &tasks)
    }

    /// Moves a backup to its next stage after an event from its node. Fails if the event does not fit the current
    /// stage. `tasks` are the tasks that can write to the job's volumes.
    fn handle_event(
        &mut self,
        id: u64,
        node: NodeId,
        job: &mut Copying,
        event: &Event,
        tasks: &[&Task],
    ) -> Result<(), Fault> {
        let volume_names: Vec<_> = job.generations.keys().cloned().collect();
        let now_ms = self.clock.now_ms();
        match (event, &job.stage) {
            (Event::ReadyToPause, Stage::Unpaused) => {
                if job.method == Method::Stop {
                    // Holding the claims makes the tasks stop.
                    let claim_names = self.claims_to_hold(node, &volume_names, tasks)?;
                    job.held = Some((claim_names, now_ms));
                    job.stage = Stage::Stopping;
                } else {
                    job.stage = Stage::Waiting(now_ms);
                }
            }
            (Event::Resumed, Stage::Paused(_)) => {
                job.stage = Stage::Resumed;
                job.held = None;
            }
            (Event::Copied, Stage::Unpaused | Stage::Paused(_) | Stage::Resumed) => {
                let needs_pause = matches!(job.method, Method::Freeze | Method::Stop);
                if needs_pause && job.stage == Stage::Unpaused {
                    return Err(unexpected());
                }
                // Force a write to the store, because the reply is sent only after the pass's writes are committed.
                // A deposed leader would not see new writers, and it cannot commit, so it never confirms a copy.
                self.urgent.extend(volume_names.iter().map(|name| Part::of_claim(name)));
                self.effects.push(Effect::Reply(id, Reply::Confirm));
                job.stage = Stage::Confirmed;
                job.held = None;
            }
            _ => return Err(unexpected()),
        }
        Ok(())
    }

    /// Advances a backup with the method `stop`, while it holds the claims. Lets the node read the files once all
    /// `tasks` have stopped. Fails if the services have been stopped for too long.
    fn watch_stop(&mut self, id: u64, job: &mut Copying, tasks: &[&Task]) -> Result<(), Fault> {
        let Some((held_claims, held_since_ms)) = &job.held else { return Ok(()) };
        if self.poll_timer(held_since_ms + job.longest_pause_ms) {
            let why =
                format!("its services were stopped for {}, which is the limit", short_duration(job.longest_pause_ms));
            return Err(Fault::new(Cause::PauseTooLong, why).with_hint("raise the label skep.backup.max-pause"));
        }

        // The node may read the files once the store has all the job's holds, and no task is left running.
        let are_holds_stored = held_claims.iter().all(|name| self.is_held_by_job(name, id));
        let have_tasks_stopped = !tasks.iter().any(|task| is_live(task));
        if job.stage == Stage::Stopping && are_holds_stored && have_tasks_stopped {
            self.pause(id, job, tasks);
        }
        Ok(())
    }

    /// Whether the stored claim with this name has a hold of the job `id`.
    fn is_held_by_job(&self, claim_name: &str, id: u64) -> bool {
        let Some(claim) = self.claims.get(claim_name) else { return false };
        claim.hold.is_some_and(|hold| hold.id == id)
    }

    /// Writes the holds that the running backups need into the claims. A hold on a claim keeps the tasks that mount it
    /// stopped. This function creates and renews holds. It releases each backup's hold that no job needs, even one from
    /// a former leader.
    pub fn write_holds(&mut self, batch: &mut Batch) {
        // Collect the holds that the jobs need, by the name of the claim. A hold is renewed by raising its `renewals`,
        // which happens once every `RENEWAL_MS`.
        let now_ms = self.clock.now_ms();
        let mut needed_holds = BTreeMap::new();
        let mut next_renewal_ms = u64::MAX;
        for (id, job) in &self.memory.jobs {
            let Purpose::Volumes(copying) = &job.purpose else { continue };
            let Some((claim_names, held_since_ms)) = &copying.held else { continue };
            let renewals = (now_ms - held_since_ms) / RENEWAL_MS;
            for name in claim_names {
                needed_holds.insert(name.clone(), Hold { id: *id, renewals, ..Hold::default() });
            }
            next_renewal_ms = next_renewal_ms.min(held_since_ms + (renewals + 1) * RENEWAL_MS);
        }

        // Write each claim whose hold differs from the needed one, or that this pass has edited.
        for claim in self.claims.values() {
            let needed_hold =
                if is_held_by_transfer(claim) { claim.hold } else { needed_holds.get(&claim.name).copied() };
            if claim.hold == needed_hold && !self.edited_claims.contains(&claim.name) {
                continue;
            }
            for operation in records::put_admitted(self.state, &Claim { hold: needed_hold, ..claim.clone() }) {
                batch.push(operation);
            }
        }

        if !needed_holds.is_empty() {
            self.wake_at(next_renewal_ms);
        }
    }

    /// Returns whether the pause can begin as far as this task is concerned. Returns `false` while the task is about to
    /// start, because the node can freeze only a process that exists. A task is reported as `Starting` a moment before
    /// its process exists, so a pass is scheduled for after that moment.
    fn poll_steady(&mut self, task: &Task) -> bool {
        if task.status.state == TaskState::Starting {
            let process_exists_at_ms = self.clock.entered_ms(task) + LAUNCH_MS;
            return self.poll_timer(process_exists_at_ms);
        }
        let is_about_to_start = task.status.state < TaskState::Starting && task.desired_state == TaskState::Running;
        !is_about_to_start
    }

    /// Tells the node to freeze each of `tasks` that has not ended. Also stores in `job.stage` which tasks have
    /// started.
    fn pause(&mut self, id: u64, job: &mut Copying, tasks: &[&Task]) {
        let started_tasks = tasks.iter().filter(|task| task.status.state >= TaskState::Starting);
        job.stage = Stage::Paused(started_tasks.map(|task| task.id).collect());

        let live_task_ids = tasks.iter().filter(|task| is_live(task)).map(|task| task.id).collect();
        self.effects.push(Effect::Reply(id, Reply::Pause { tasks: live_task_ids }));
    }

    /// Fails if something has made the running backup unreliable, such as a replaced volume or a task that has started
    /// during the pause. `tasks` are the tasks that can write to the job's volumes.
    fn check_undisturbed(&self, node: NodeId, job: &Copying, tasks: &[&Task]) -> Result<(), Fault> {
        // Each volume must still be the same data on the same node.
        for (name, generation) in &job.generations {
            match self.claims.get(name) {
                Some(claim) if claim.node == node && claim.generation == *generation => check_unheld(claim)?,
                _ => {
                    let why = format!("{name} was moved, replaced or released meanwhile");
                    return Err(Fault::new(Cause::Interrupted, why));
                }
            }
        }

        // A backup without a pause is valid only while no service asks for a safer method.
        if job.method == Method::Live {
            let mut job_volumes = self.covered.iter().filter(|covered| job.generations.contains_key(&covered.name));
            if job_volumes.any(needs_safer_method_than_live) {
                return Err(Fault::new(Cause::Interrupted, "a service that needs a pause has begun to use it"));
            }
        }

        // The task that makes a dump must still run.
        if let Some(dump_task) = job.dump_task {
            let is_running = self.state.task(dump_task).is_some_and(|task| task.status.state == TaskState::Running);
            if !is_running {
                return Err(Fault::new(Cause::Writer, "the task that made the dump has ended"));
            }
        }

        // No task may start during the pause.
        if let Stage::Paused(started_before_pause) = &job.stage {
            for task in tasks {
                if may_have_started(task) && !started_before_pause.contains(&task.id) {
                    let why = format!("task {} has begun during the pause", task.full_name());
                    return Err(Fault::new(Cause::Writer, why));
                }
            }
        }
        Ok(())
    }

    /// Returns the claims that must be held to stop all `tasks`. Fails if a hold cannot stop one of the tasks.
    ///
    /// A hold stops only the tasks that mount the held claim itself. So the result has the claims in `names`, and also
    /// the claims of their parent directories and subdirectories.
    fn claims_to_hold(&self, node: NodeId, names: &[String], tasks: &[&Task]) -> Result<BTreeSet<String>, Fault> {
        let mut claims_to_hold = BTreeSet::new();
        for claim in self.claims.values() {
            let shares_files = names.iter().any(|name| *name == claim.name || overlap(name, &claim.name));
            if claim.node == node && shares_files {
                claims_to_hold.insert(claim.name.clone());
            }
        }

        for task in tasks {
            let must_be_stopped = is_live(task) && task.is_wanted();
            if !must_be_stopped {
                continue;
            }
            // A task of a job service cannot be stopped and then started again.
            let is_of_job_service = task.job_iteration.is_some();
            let mounts_held_claim = volumes::names(task).iter().any(|name| claims_to_hold.contains(name));
            if is_of_job_service || !mounts_held_claim {
                let why = format!("task {} writes to it, and a backup cannot stop and start it", task.full_name());
                return Err(Fault::new(Cause::Writer, why).with_hint("with skep.backup=freeze it is frozen instead"));
            }
        }
        Ok(claims_to_hold)
    }
}

/// Returns the tasks on `node` that can write to any of the named volumes or paths. Tasks that have ended are included.
pub(super) fn of<'a>(state: &'a State, node: NodeId, names: &[String]) -> impl Iterator<Item = &'a Task> {
    state.tasks(Selector::Node(node.into())).filter(move |task| names.iter().any(|name| mounts::can_write(task, name)))
}

/// Fails if a move, an import or a restore holds the claim, or if the data on the claim's node is outdated.
pub(super) fn check_unheld(claim: &Claim) -> Result<(), Fault> {
    let name = &claim.name;
    if is_held_by_transfer(claim) {
        return Err(Fault::new(Cause::Held, format!("a move, an import or a restore of {name} is under way")));
    }
    // A backup of the older data would become the one that a restore chooses.
    if let Some(loss) = claim.blocking_loss() {
        return Err(Fault::new(Cause::Held, loss.describe(name)).with_hint(loss.hint(name)));
    }
    if claim.outdated_on.contains(&claim.node) {
        return Err(Fault::new(Cause::Held, format!("the copy of {name} on {} was replaced", claim.hostname)));
    }
    Ok(())
}

/// Whether the claim has a hold that is not a backup's. Such a hold belongs to a move, an import or a restore.
fn is_held_by_transfer(claim: &Claim) -> bool {
    claim.hold != claim.backup_hold()
}

fn needs_safer_method_than_live(covered: &Covered) -> bool {
    covered.plan.as_ref().is_ok_and(|plan| plan.method > Method::Live)
}

/// Whether the task's process may have started, even if it has ended since.
fn may_have_started(task: &Task) -> bool {
    if task.status.state == TaskState::Rejected {
        return false;
    }
    // The node reports a start only after it has happened, so a task that was told to run counts as started.
    let was_told_to_run = is_live(task) && task.desired_state == TaskState::Running;
    task.status.state >= TaskState::Starting || was_told_to_run
}

/// Whether the task is assigned to a node, and has not ended.
fn is_live(task: &Task) -> bool {
    (TaskState::Assigned..=TaskState::Running).contains(&task.status.state)
}

/// How long after a task is reported as `Starting` its process is assumed to exist.
const LAUNCH_MS: u64 = 5000;
/// The longest time for which the leader delays a pause because a task that writes to the volume is about to start.
const LONGEST_WAIT_MS: u64 = 10_000;
/// The longest time for which an update delays a scheduled backup. An update that hangs must not stop the backups.
const LONGEST_UPDATE_MS: u64 = 600_000;
const UPDATE_POLL_MS: u64 = 5000;
const RENEWAL_MS: u64 = LEASE_MS / 3;

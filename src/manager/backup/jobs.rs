//! Follows the jobs that are under way. It handles their events, and stores their outcomes in the parts' states.

use super::machine::{Creation, Effect, NodeDelay};
use super::pass::Pass;
use super::schedule::SECOND_MS;
use super::trials::Trying;
use super::writers::Copying;
use skep_base::types::object::NodeState;
use skep_base::types::workload::backup::coverage::SlowBackups;
use skep_base::types::workload::backup::order::{Event, Outcome, Progress};
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{Attempt, BackupRequest, Cause, Fault, Running, Work};
use skep_base::types::{NodeId, Revision, Timestamp};

/// A job that the leader has started, and that has not ended yet.
#[derive(Clone, Debug)]
pub(super) struct Active {
    pub node: NodeId,
    pub parts: Vec<Part>,
    pub purpose: Purpose,
    /// The requests that this job answers, each with its version when the job began. A request that is written again
    /// meanwhile has a new version, and needs another job.
    pub requests: Vec<(BackupRequest, Revision)>,
    /// The digest of the repository's address and key when the job began.
    pub repository: String,
    pub began: Timestamp,
    /// The node's events that no pass has handled yet.
    pub events: Vec<Event>,
    pub progress: Progress,
    /// The progress that was last written to the states.
    pub shown: Progress,
    /// When `shown` was written, on the monotonic clock.
    pub shown_ms: u64,
}

/// What a job does.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// Backs up a group of volumes.
    Volumes(Copying),
    /// Backs up the swarm. The string is the digest of the swarm's contents when the job began.
    Swarm(String),
    /// Removes the old copies of a part.
    Forget,
    /// Reads the data of a part back.
    Check,
    /// Restores the newest copies of some parts, to try them.
    Trial(Trying),
    /// Tests that the packs of a part's repository exist, without reading the data.
    Packs,
}

impl Purpose {
    /// Returns the kind of user request that a job with this purpose answers. Returns `None` for the jobs that
    /// users cannot request.
    pub const fn work(&self) -> Option<Work> {
        match self {
            Self::Volumes(_) | Self::Swarm(_) => Some(Work::Save),
            Self::Check => Some(Work::Check),
            Self::Trial(_) => Some(Work::Trial),
            Self::Forget | Self::Packs => None,
        }
    }
}

impl Pass<'_> {
    /// Handles the new events of all jobs, and ends the jobs that have succeeded or failed.
    pub fn follow_jobs(&mut self) {
        // Take all jobs out of the memory, and put back those that are still running.
        for (id, mut job) in std::mem::take(&mut self.memory.jobs) {
            let has_node_ended_it = job.events.iter().any(|event| matches!(event, Event::Ended(_)));
            let result = match self.follow(id, &mut job) {
                Ok(None) => {
                    self.memory.jobs.insert(id, job);
                    continue;
                }
                Ok(Some(outcome)) => Ok(outcome),
                Err(fault) => Err(fault),
            };
            // Cancelling frees the job's stream, so it is needed after a success too.
            self.effects.push(Effect::Cancel(id));
            if !has_node_ended_it && job.purpose.work() == Some(Work::Save) {
                for part in &job.parts {
                    self.note_abandoned_backup(part, job.node);
                }
            }
            match job.purpose {
                Purpose::Trial(_) => self.end_trial(job, result),
                _ => self.end(job, result),
            }
        }
    }

    /// Notes the backups that the store shows as running, but that a former leader has started.
    pub fn note_backups_of_former_leader(&mut self) {
        let mut abandoned = Vec::new();
        for (part, state) in &self.states {
            let Some(Running { work: Work::Save, node, .. }) = state.running else { continue };
            if !self.memory.jobs.values().any(|job| job.parts.contains(part)) {
                abandoned.push((part.clone(), node));
            }
        }
        for (part, node) in abandoned {
            self.note_abandoned_backup(&part, node);
        }
    }

    /// Notes a backup whose end `node` has not reported. If it is the part's first, it may be creating the repository.
    pub fn note_abandoned_backup(&mut self, part: &Part, node: NodeId) {
        let now_ms = self.clock.now_ms();
        self.memory.creations.retain(|_, creation| creation.until_ms > now_ms);
        if self.states.get(part).is_none_or(|state| state.last_good.is_none()) {
            self.memory.creations.insert(part.clone(), Creation { node, until_ms: now_ms + CREATION_MS });
        }
    }

    /// Sets `running` in the `BackupState` of each part that has a job. The progress in it is refreshed only while a
    /// client waits for the job, because each refresh is a write to the store.
    pub fn show_jobs(&mut self) {
        // The jobs are moved out for the loop, because `poll_timer` borrows all of `self`.
        let mut jobs = std::mem::take(&mut self.memory.jobs);
        for job in jobs.values_mut() {
            let Some(work) = job.purpose.work() else { continue };
            let has_waiting_client = self.requests.keys().any(|(part, _)| job.parts.contains(part));
            let has_new_progress = job.shown != job.progress;
            if has_waiting_client && has_new_progress && self.poll_timer(job.shown_ms + PROGRESS_MS) {
                job.shown = job.progress.clone();
                job.shown_ms = self.clock.now_ms();
            }
            let running = Running { work, node: job.node, began: job.began, progress: job.shown.clone() };
            for part in &job.parts {
                match self.states.get_mut(part) {
                    Some(state) if work == Work::Trial => state.trials.running = Some(job.shown.clone()),
                    Some(state) => state.running = Some(running.clone()),
                    None => {}
                }
            }
        }
        self.memory.jobs = jobs;
    }

    /// Stores the outcome of a backup or check in the part's state. `fault` is `None` if the attempt has succeeded.
    pub fn record(&mut self, part: &Part, work: Work, began: Timestamp, fault: Option<Fault>) {
        let mut attempt = Attempt { began, ended: self.now(), fault: fault.map(shortened), retention_fault: None };
        let Some(state) = self.states.get_mut(part) else { return };
        if work == Work::Check {
            state.last_check = Some(attempt);
            return;
        }
        // Carry `retention_fault` over, so that it is reported until a removal of old copies succeeds.
        attempt.retention_fault = state.last_save.take().and_then(|last| last.retention_fault);
        state.failures = if attempt.fault.is_some() { state.failures.saturating_add(1) } else { 0 };
        state.last_save = Some(attempt);
        state.postponed = None;
    }

    /// Fails if the node is down or was removed.
    pub fn check_up(&self, node: NodeId) -> Result<(), Fault> {
        if self.state.node(node).is_some_and(|node| node.status.state != NodeState::Down) {
            return Ok(());
        }
        Err(Fault::new(Cause::NodeDown, format!("node {} is down", self.hostname(node))))
    }

    /// Returns the node's hostname, or its id if the node was removed.
    pub fn hostname(&self, node: NodeId) -> String {
        self.state.node(node).map_or_else(|| node.to_string(), |node| node.description.hostname.clone())
    }

    /// Handles the new events of one job. Returns the job's outcome if it has ended, and `Ok(None)` while it runs.
    fn follow(&mut self, id: u64, job: &mut Active) -> Result<Option<Outcome>, Fault> {
        // The events about the pause and the confirmation are collected. Only a backup of volumes may send them.
        let mut pause_events = Vec::new();
        for event in job.events.drain(..) {
            match event {
                Event::Ended(result) => return result.map(Some),
                Event::Progress(progress) => job.progress = progress,
                pause_event => pause_events.push(pause_event),
            }
        }
        self.check_up(job.node)?;
        if matches!(job.purpose, Purpose::Trial(_)) {
            job.parts.iter().try_for_each(|part| self.check_left_alone(part))?;
        }
        if let Purpose::Volumes(copying) = &mut job.purpose {
            self.watch_writers(id, job.node, copying, &pause_events)?;
        } else if !pause_events.is_empty() {
            return Err(unexpected());
        }
        Ok(None)
    }

    /// Stores the result of a job that has ended, and removes the requests that the job has answered.
    fn end(&mut self, mut job: Active, result: Result<Outcome, Fault>) {
        let (copies, fault) = match result.and_then(|outcome| job.copies_in(outcome)) {
            Ok(copies) => (copies, None),
            Err(fault) => {
                // A job that will be retried stores nothing.
                let Some(final_fault) = self.retry_or_report(&job, fault) else { return };
                (Vec::new(), Some(final_fault))
            }
        };

        // The result is final, so forget the job's earlier retries.
        self.memory.node_delays.remove(&job.node);
        for part in &job.parts {
            self.memory.passed_over.remove(part);
            self.memory.unready_at_ms.remove(part);
        }

        self.note_soundness(&job, fault.clone().map(shortened).as_ref());
        let Some(work) = job.purpose.work() else {
            if matches!(job.purpose, Purpose::Forget) {
                self.record_removal(&job.parts[0], fault);
            }
            return;
        };

        // If the fault names one volume, only that volume's backup fails. The job's other volumes stay due, and the
        // next job saves them without the faulty volume.
        if let Some(Fault { part: Some(faulty_part), .. }) = &fault
            && job.parts.contains(faulty_part)
        {
            job.parts.retain(|part| part == faulty_part);
            job.requests.retain(|(request, _)| request.part == *faulty_part);
        }

        // Store the attempt and the new copies, and remove the answered requests.
        for part in &job.parts {
            self.record(part, work, job.began, fault.clone());
        }
        for (part, copy) in job.parts.iter().zip(copies) {
            self.note_copy(&job, part, copy);
            self.note_recipe(part);
        }
        self.requests.retain(|_, request| !job.requests.contains(request));
        self.urgent.extend(job.parts);
    }

    /// Stores the outcome of a job that was to remove the old copies of a part.
    fn record_removal(&mut self, part: &Part, fault: Option<Fault>) {
        self.memory.to_forget.remove(part);
        // The outcome is stored as a field of the part's last backup.
        let Some(state) = self.states.get_mut(part) else { return };
        let Some(last_backup) = &mut state.last_save else { return };
        if last_backup.retention_fault != fault {
            last_backup.retention_fault = fault.map(shortened);
            self.urgent.insert(part.clone());
        }
    }

    /// Decides what follows a job's failure. Returns the fault to store, or `None` if the job is silently retried: soon
    /// on the same node, or at once on another node.
    pub fn retry_or_report(&mut self, job: &Active, fault: Fault) -> Option<Fault> {
        let now_ms = self.clock.now_ms();
        // A busy or disconnected node gets a few more attempts.
        if matches!(fault.cause, Cause::Busy | Cause::NodeDown) {
            let delay = self.memory.node_delays.entry(job.node).or_default();
            delay.until_ms = now_ms + RETRY_DELAY_MS;
            delay.count += 1;
            if delay.count <= MAX_RETRIES {
                return None;
            }
        }

        // Retry a scheduled backup once if a starting task has made it fail. That is common after a boot, when a missed
        // backup runs while the node's tasks start.
        let is_scheduled = job.requests.is_empty();
        let is_due_to_starting_task = fault.cause == Cause::Writer && fault.part.is_none();
        let was_retried = self.memory.node_delays.contains_key(&job.node);
        if is_scheduled && is_due_to_starting_task && !was_retried {
            self.memory.node_delays.insert(job.node, NodeDelay { until_ms: now_ms + TASK_START_MS, count: 1 });
            return None;
        }

        // A new database refuses logins while it runs its init scripts.
        if is_scheduled && fault.cause == Cause::NoLogin && self.poll_settling(&job.parts[0]) {
            self.memory.unready_at_ms.insert(job.parts[0].clone(), now_ms);
            return None;
        }

        // Any manager can save the swarm or run a check, so another node is tried if the problem lies with this node.
        let may_work_elsewhere = match job.purpose {
            Purpose::Swarm(_) => {
                matches!(fault.cause, Cause::NoRestic | Cause::NodeDown | Cause::Incomplete | Cause::Vanished)
            }
            Purpose::Check | Purpose::Packs => matches!(fault.cause, Cause::NoRestic | Cause::NodeDown),
            Purpose::Trial(_) => job.parts[0] == Part::swarm() && fault.cause == Cause::NoRestic,
            Purpose::Volumes(_) | Purpose::Forget => false,
        };
        if !may_work_elsewhere {
            return Some(fault);
        }
        let part = &job.parts[0];
        let failed_nodes = self.memory.passed_over.entry(part.clone()).or_default();
        failed_nodes.add(job.node, fault);
        let fault_to_report = failed_nodes.fault.clone();
        let has_untried_node = self.node_for(part).is_some();
        if has_untried_node { None } else { Some(fault_to_report) }
    }

    /// Stores a new good copy in the part's state, and queues the removal of old copies.
    fn note_copy(&mut self, job: &Active, part: &Part, copy: GoodCopy) {
        self.note_evidence_of_copy(job, part, &copy);
        if self.may_forget(part) {
            self.memory.to_forget.insert(part.clone(), job.node);
        }
        let now = self.now();
        let Some(state) = self.states.get_mut(part) else { return };
        let is_first_copy = state.last_good.is_none();
        let pause_ms = copy.pause_ms;
        state.last_good = Some(copy);
        state.former = None;
        state.replaced_at = None;
        match &job.purpose {
            Purpose::Swarm(contents) => {
                state.contents = Some(contents.clone());
                self.memory.differs_since_ms = None;
            }
            Purpose::Volumes(copying) => {
                state.slow = SlowBackups::after(state.slow, job.began, now, pause_ms);
                // Stop waiting for the dump. A volume that waits for a dump is saved only with `--force`, so the user
                // has accepted the volume's current contents.
                if let Some(emptied_generation) = state.awaits_load_from
                    && let Some(saved_generation) = copying.generation_of(part)
                    && saved_generation >= emptied_generation
                {
                    state.awaits_load_from = None;
                    state.awaited_dump = None;
                }
                // After a volume's first copy, make the swarm's backup due, so that the swarm's copy lists the volume.
                if is_first_copy && let Some(swarm) = self.states.get_mut(&Part::swarm()) {
                    swarm.contents = None;
                    self.urgent.insert(Part::swarm());
                }
            }
            Purpose::Forget | Purpose::Check | Purpose::Packs | Purpose::Trial(_) => {}
        }
    }
}

impl Active {
    /// Returns the copies that the job has made. Fails if the outcome does not fit the job's purpose.
    fn copies_in(&self, outcome: Outcome) -> Result<Vec<GoodCopy>, Fault> {
        match (&self.purpose, outcome) {
            // A backup must report one copy for each of its parts.
            (Purpose::Volumes(_) | Purpose::Swarm(_), Outcome::Saved(copies)) if copies.len() == self.parts.len() => {
                Ok(copies)
            }
            (Purpose::Forget | Purpose::Check | Purpose::Packs, Outcome::Done) => Ok(Vec::new()),
            _ => Err(unexpected()),
        }
    }
}

pub(super) fn unexpected() -> Fault {
    Fault::new(Cause::Other, "the node has sent an unexpected message")
        .with_hint("use the same version of skep on all machines")
}

/// Truncates a fault's message and hint so that they fit into a record. Both can be long, because they can contain the
/// output of a user's command.
pub(super) fn shortened(fault: Fault) -> Fault {
    let hint = fault.hint.map(|hint| format!("{hint:.1000}"));
    Fault { message: format!("{:.2000}", fault.message), hint, ..fault }
}

/// The shortest time between two writes of a job's progress.
const PROGRESS_MS: u64 = 2 * SECOND_MS;
/// The delay before a job is retried on a node that was busy or not connected. With [`MAX_RETRIES`] retries, the total
/// is long enough for a cancelled job to end, and for the node to find a new leader.
const RETRY_DELAY_MS: u64 = 3 * SECOND_MS;
const MAX_RETRIES: u32 = 10;
/// How long a node may go on creating a repository. It gives up after 30 s without progress, and restic then has 5 s to end.
const CREATION_MS: u64 = 40 * SECOND_MS;
/// The delay before a backup is retried after it has failed because a task was starting.
const TASK_START_MS: u64 = 20 * SECOND_MS;

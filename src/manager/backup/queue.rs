//! Decides which jobs begin now and on which nodes, and builds their orders.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::are_packs_due;
use super::jobs::{Active, Purpose};
use super::machine::Effect;
use super::pass::{Pass, repository};
use super::schedule::{Calendar, HOUR_MS, MINUTE_MS, SECOND_MS};
use super::writers::{self, Copying};
use crate::constraint::is_described;
use crate::records;
use skep_base::codec::digest128;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Node, NodeState, Task, TaskState};
use skep_base::types::record::Record as _;
use skep_base::types::workload::backup::coverage::{Cost, Covered, Plan};
use skep_base::types::workload::backup::loss::Continuity;
use skep_base::types::workload::backup::order::{Dump, Job, Order, Progress, Run, Save, Volume};
use skep_base::types::workload::backup::repository::Part;
use skep_base::types::workload::backup::{BackupSettings, BackupState, Cause, Fault, Method, Work};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::Certificate;
use skep_base::types::workload::pushed::PushedImage;
use skep_base::types::workload::volumes::transfer::Subject;
use skep_base::types::{Kind, NodeId, Role};

/// A job that is due. It starts only if no running job uses its node or one of its parts.
pub(super) struct Candidate<'a> {
    pub rank: Rank,
    /// The time on the wall clock at which the job became due. Within a rank, the earliest job goes first.
    pub due_ms: u64,
    pub node: NodeId,
    pub parts: Vec<Part>,
    pub job: CandidateJob<'a>,
}

/// The priority of a job. Earlier variants go first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Requested,
    Forget,
    Save,
    Check,
    Trial,
}

/// What a candidate would do.
pub(super) enum CandidateJob<'a> {
    /// Backs up a group of volumes. If the method is a dump, the second field has the command and its task.
    Volumes(Vec<(&'a Covered, &'a Plan)>, Option<Dump>),
    Swarm,
    Forget,
    Check,
    Packs,
    Trial,
}

impl<'a> Pass<'a> {
    /// Starts the jobs that are due, in order of priority. The jobs' ids are derived from `seed`, which must be
    /// different in each Raft term.
    pub fn start_jobs(&mut self, settings: &BackupSettings, seed: u128) {
        let calendar = Calendar::new(settings, self.covered, self.clock.wall_ms(), self.memory.settings_changed_ms);
        let mut candidates = self.volumes_to_save(&calendar);
        let swarm = self.swarm_to_save(&calendar, &candidates);
        candidates.extend(swarm);
        candidates.extend(self.parts_to_forget());
        candidates.extend(self.parts_to_check(&calendar));
        candidates.extend(self.parts_to_try(settings, &calendar));
        candidates.extend(self.packs_to_check());
        if self.wait_for_more_requests() {
            return;
        }

        candidates.order_by_key(|candidate| (candidate.rank, candidate.due_ms));
        for candidate in candidates {
            self.yield_trials(&candidate);
            if !self.has_room_for(&candidate) {
                continue;
            }
            if self.poll_timer(self.earliest_start_ms(&candidate)) {
                self.start(settings, seed, candidate);
            }
        }
    }

    /// Returns the time on the monotonic clock before which a candidate must not start.
    fn earliest_start_ms(&self, candidate: &Candidate<'_>) -> u64 {
        // A node whose last job hit a temporary problem gets no job until its delay is over.
        let mut earliest_ms = self.memory.node_delays.get(&candidate.node).map_or(0, |delay| delay.until_ms);
        // The jobs of one node take turns at creating a repository, but those of two nodes cannot.
        for part in &candidate.parts {
            if let Some(creation) = self.memory.creations.get(part)
                && creation.node != candidate.node
            {
                earliest_ms = earliest_ms.max(creation.until_ms);
            }
        }
        earliest_ms
    }

    /// Whether a candidate can start now: the limit on jobs is not reached, and no job uses its node or its parts.
    fn has_room_for(&self, candidate: &Candidate<'_>) -> bool {
        if self.memory.jobs.len() >= MAX_JOBS {
            return false;
        }
        for job in self.memory.jobs.values() {
            let shares_part = candidate.parts.iter().any(|part| job.parts.contains(part));
            if job.node == candidate.node || shares_part {
                return false;
            }
        }
        true
    }

    /// Returns the next node to try for a job that any node can run, such as a check. The claim's node comes first,
    /// then the leader, and then the other managers.
    pub fn node_for(&self, part: &Part) -> Option<NodeId> {
        let mut nodes_by_preference = Vec::new();
        if let Some(covered) = self.covered.iter().find(|covered| covered.part == *part) {
            nodes_by_preference.extend(covered.node);
        }
        nodes_by_preference.push(self.here);
        let managers = self.state.nodes().filter(|node| node.role == Role::Manager);
        nodes_by_preference.extend(managers.map(|node| node.id));

        // Skip the nodes that cannot run a job, and the nodes on which this job has already failed.
        let failures = self.memory.passed_over.get(part);
        for id in nodes_by_preference {
            let can_run_job = self.state.node(id).is_some_and(is_usable);
            let has_failed = failures.is_some_and(|failures| failures.nodes.contains(&id));
            if can_run_job && !has_failed {
                return Some(id);
            }
        }
        None
    }

    /// Returns `true` while the newest request is less than [`GATHERING_MS`] old, and schedules a pass for the end of
    /// that time. No job starts meanwhile. A client writes one request for each volume, and starting after the first
    /// request would pause a group of volumes twice.
    fn wait_for_more_requests(&mut self) -> bool {
        let request_versions = self.requests.values().map(|(_, version)| *version);
        let Some(newest_version) = request_versions.max() else { return false };
        if newest_version > self.memory.newest_request {
            self.memory.newest_request = newest_version;
            self.memory.newest_request_seen_ms = self.clock.now_ms();
        }
        let is_wait_over = self.poll_timer(self.memory.newest_request_seen_ms + GATHERING_MS);
        !is_wait_over
    }

    /// Returns a candidate for each group of volumes that is due or requested. Refuses the requests for parts that have
    /// no plan.
    fn volumes_to_save(&mut self, calendar: &Calendar<'_>) -> Vec<Candidate<'a>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for covered in self.covered {
            match &covered.plan {
                Ok(plan) => {
                    if let Some(node) = covered.node {
                        groups.entry((node, &plan.group)).or_default().push((covered, plan));
                    }
                }
                Err(gap) => {
                    // If a job for the part is still running, that job answers the request.
                    if self.is_requested(&covered.part, Work::Save) && !self.has_job(&covered.part) {
                        let fault = Fault {
                            cause: Cause::Other,
                            message: gap.message.clone(),
                            hint: gap.hint.clone(),
                            part: None,
                        };
                        self.refuse(&covered.part, Work::Save, &fault);
                    }
                }
            }
        }

        let mut candidates = Vec::new();
        for ((node, _), members) in groups {
            let is_busy = members.iter().any(|(covered, _)| self.has_job(&covered.part));
            if !is_busy {
                candidates.extend(self.group_to_save(calendar, node, members));
            }
        }
        candidates
    }

    /// Returns a candidate for one group of volumes, if any member is due or requested. If the group cannot be saved
    /// now, stores the reason in each member's `blocked` field, and returns `None`.
    fn group_to_save(
        &mut self,
        calendar: &Calendar<'_>,
        node: NodeId,
        group: Vec<(&'a Covered, &'a Plan)>,
    ) -> Option<Candidate<'a>> {
        // Choose the members. The group is due as soon as its earliest member is.
        let mut due_ms = u64::MAX;
        let mut members = Vec::new();
        for (covered, plan) in group {
            let state = &self.states[&covered.part];
            let own_due_ms = volume_due_ms(calendar, state, plan);
            due_ms = due_ms.min(own_due_ms);
            // A volume that made the group's last backup fail is skipped, until it is requested or its retry is due.
            let is_skipped = has_caused_last_failure(state)
                && !self.is_requested(&covered.part, Work::Save)
                && !self.poll_wall_timer(own_due_ms);
            if !is_skipped {
                members.push((covered, plan));
            }
        }
        if members.is_empty() {
            return None;
        }

        // Go on only if the group is requested or due, and can be saved now.
        let parts: Vec<Part> = members.iter().map(|(covered, _)| covered.part.clone()).collect();
        let is_requested = parts.iter().any(|part| self.is_requested(part, Work::Save));
        if !is_requested && !self.poll_wall_timer(due_ms) {
            return None;
        }
        if members.iter().any(|(covered, _)| self.wait_for_deploy(covered)) {
            return None;
        }
        let dump = match self.prepare(node, &members) {
            Ok(dump) => dump,
            Err(fault) => {
                for part in &parts {
                    self.block(part, &fault);
                }
                return None;
            }
        };
        // A scheduled first backup waits until the tasks have created their files.
        if !is_requested && !members.iter().all(|(covered, _)| self.poll_settled(node, covered)) {
            return None;
        }
        if !is_requested && self.wait_for_updates(node, &members, due_ms) {
            return None;
        }
        let rank = if is_requested { Rank::Requested } else { Rank::Save };
        Some(Candidate { rank, due_ms, node, parts, job: CandidateJob::Volumes(members, dump) })
    }

    /// Checks that a group can be saved now. If its method is a dump, returns the command and the task to run it in.
    fn prepare(&self, node: NodeId, members: &[(&Covered, &Plan)]) -> Result<Option<Dump>, Fault> {
        self.check_up(node)?;
        for (Covered { name, part, .. }, _) in members {
            let claim = &self.claims[name];
            writers::check_unheld(claim)?;
            let awaits_dump = self.states[part]
                .awaits_load_from
                .is_some_and(|emptied_generation| claim.generation >= emptied_generation);
            if awaits_dump && !self.is_forced(part) {
                let why = format!("{name} was emptied for a dump, which has not been loaded");
                let hint = "run the restore again; `skep backup now --force` saves the volume as it is";
                return Err(Fault::new(Cause::AwaitsLoad, why).with_hint(hint));
            }
        }

        // A volume that is saved as a dump is the only member of its group.
        let (covered, plan) = members[0];
        let Some(commands) = &plan.dump else { return Ok(None) };
        let service = &commands.service;
        let mut writing_tasks = writers::of(self.state, node, std::slice::from_ref(&covered.name));
        let Some(task) = writing_tasks.find(|task| is_running_replica(task, service)) else {
            return Err(Fault::new(Cause::DumpFailed, format!("{service} has no running task for the dump"))
                .with_hint(format!("see `skep service why {service}`")));
        };
        Ok(Some(Dump { task: task.id, command: commands.dump.clone() }))
    }

    /// Returns whether a volume's first backup may begin, because the tasks that write to it have run long enough. If
    /// they have not, schedules a later pass. A new database creates its files in its first seconds, and the first copy
    /// should contain those files. Always returns `true` for a volume that already has a copy.
    fn poll_settled(&mut self, node: NodeId, covered: &Covered) -> bool {
        if !self.poll_settling(&covered.part) {
            return true;
        }
        if let Some(&unready_at_ms) = self.memory.unready_at_ms.get(&covered.part)
            && !self.poll_timer(unready_at_ms + SETTLING_MS)
        {
            return false;
        }

        for task in writers::of(self.state, node, std::slice::from_ref(&covered.name)) {
            let settled_at_ms = match task.status.state {
                TaskState::Starting => self.clock.now_ms() + SETTLING_MS,
                TaskState::Running => self.clock.entered_ms(task) + SETTLING_MS,
                _ => continue,
            };
            if !self.poll_timer(settled_at_ms) {
                return false;
            }
        }
        true
    }

    /// Returns whether the first backup of a part may still wait for its tasks, and schedules a pass for the end of that
    /// time. It has an end because a task that keeps restarting never runs long enough.
    pub fn poll_settling(&mut self, part: &Part) -> bool {
        let Some(state) = self.states.get(part) else { return false };
        state.last_good.is_none() && !self.poll_wall_timer(state.since.0 + LONGEST_SETTLING_MS)
    }

    /// Returns a candidate for the swarm's own backup, if that backup is due or requested. `volumes` has the volume
    /// backups that are due. The swarm's backup waits for them, so that the swarm's copy lists the new volume copies.
    fn swarm_to_save(&mut self, calendar: &Calendar<'_>, volumes: &[Candidate<'_>]) -> Option<Candidate<'a>> {
        let part = Part::swarm();
        if self.has_job(&part) {
            return None;
        }
        let is_requested = self.is_requested(&part, Work::Save);
        let mut due_ms = calendar.save_due_ms(&self.states[&part], [calendar.saves].into_iter());
        // A change of the swarm makes the backup due now, unless a failed backup is waiting for its retry.
        let is_failing = self.states[&part].failures > 0;
        if !is_failing && self.poll_swarm_changes() {
            due_ms = due_ms.min(self.clock.wall_ms());
        }
        if !is_requested && !self.poll_wall_timer(due_ms) {
            return None;
        }

        let must_wait_for_volumes = self.poll_pending_volumes(is_requested, due_ms, volumes);
        if must_wait_for_volumes {
            return None;
        }

        let node = match self.chosen_node(&part) {
            Ok(node) => node,
            Err(fault) => {
                self.block(&part, &fault);
                return None;
            }
        };
        let rank = if is_requested { Rank::Requested } else { Rank::Save };
        Some(Candidate { rank, due_ms, node, parts: vec![part], job: CandidateJob::Swarm })
    }

    /// Returns whether the swarm's backup must wait for volume backups that are running or `queued`.
    ///
    /// If a user has requested the swarm's backup, it waits only for requested volume backups. A scheduled backup of
    /// the swarm waits for all volume backups, but at most [`LONGEST_ROUND_MS`] beyond `due_ms`.
    fn poll_pending_volumes(&mut self, is_requested: bool, due_ms: u64, queued: &[Candidate<'_>]) -> bool {
        let mut running_backups = self.memory.jobs.values().filter(|job| matches!(job.purpose, Purpose::Volumes(_)));
        if is_requested {
            let has_running_request = running_backups.any(|job| !job.requests.is_empty());
            let has_queued_request = queued.iter().any(|job| job.rank == Rank::Requested);
            return has_running_request || has_queued_request;
        }

        if running_backups.count() == 0 && queued.is_empty() {
            return false;
        }
        let has_waited_long_enough = self.poll_wall_timer(due_ms + LONGEST_ROUND_MS);
        !has_waited_long_enough
    }

    /// Returns whether the swarm needs an extra backup outside its schedule. It needs one after a volume's first
    /// backup, and when the swarm has differed from its last copy for [`DEBOUNCE_MS`].
    ///
    /// A controller gets no events about secrets. So this function finds changes by comparing digests once a minute,
    /// and schedules a pass for the next comparison.
    fn poll_swarm_changes(&mut self) -> bool {
        // `contents` is cleared after a volume's first backup, in order to ask for a backup of the swarm.
        let Some(saved_digest) = self.states[&Part::swarm()].contents.clone() else { return true };

        // Once a minute, compare the swarm with its last copy, and note when they began to differ.
        let now_ms = self.clock.now_ms();
        if self.poll_timer(self.memory.compare_at_ms) {
            let current_digest = self.contents();
            if current_digest == saved_digest {
                self.memory.differs_since_ms = None;
            } else if self.memory.differs_since_ms.is_none() {
                self.memory.differs_since_ms = Some(now_ms);
            }
            self.memory.compare_at_ms = now_ms + MINUTE_MS;
            self.wake_at(self.memory.compare_at_ms);
        }

        let Some(differs_since_ms) = self.memory.differs_since_ms else { return false };
        self.poll_timer(differs_since_ms + DEBOUNCE_MS)
    }

    /// Returns a digest of what users have stored in the swarm. Tasks and statuses do not change it.
    fn contents(&self) -> String {
        let mut items = Vec::new();
        for service in self.state.services() {
            items.push(format!("{} {:?}", service.id, service.spec_version));
        }
        for kind in [Kind::Secret, Kind::Config, Kind::Network] {
            items.extend(self.state.iter(kind).map(|stored| stored.object.id().to_string()));
        }
        for kind in [Certificate::KIND, HttpsSettings::KIND, PushedImage::KIND, BackupSettings::KIND] {
            for record in records::of_kind(self.state, kind) {
                items.push(format!("{} {}", record.id(), record.version()));
            }
        }
        for claim in self.claims.values() {
            items.push(format!("{} {} {} {}", claim.name, claim.node, claim.generation, claim.exists));
        }
        format!("{:032x}", digest128(&[items.join("\n").as_bytes()]))
    }

    /// Returns a candidate job that removes old copies, for each part in `to_forget`. First drops the entries whose
    /// part is gone, or whose node cannot run a job.
    fn parts_to_forget(&mut self) -> Vec<Candidate<'a>> {
        self.memory.to_forget.retain(|part, node| {
            let can_run_job = self.state.node(*node).is_some_and(is_usable);
            self.states.contains_key(part) && can_run_job
        });

        let mut candidates = Vec::new();
        for (part, node) in &self.memory.to_forget {
            candidates.push(Candidate {
                rank: Rank::Forget,
                due_ms: 0,
                node: *node,
                parts: vec![part.clone()],
                job: CandidateJob::Forget,
            });
        }
        candidates
    }

    /// Returns a candidate for each part whose check is due or requested.
    fn parts_to_check(&mut self, calendar: &Calendar<'_>) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        let idle_parts: Vec<_> = self.states.keys().filter(|part| !self.has_job(part)).cloned().collect();
        for part in idle_parts {
            let state = &self.states[&part];
            let is_requested = self.is_requested(&part, Work::Check);
            let has_copy = state.last_good.is_some();
            // A part without a copy, or one that the user has excluded, is never due by the schedule.
            let is_scheduled = has_copy && !state.is_left_out;
            let due_ms = if is_scheduled { calendar.check_due_ms(state) } else { u64::MAX };
            if !is_requested && !self.poll_wall_timer(due_ms) {
                continue;
            }

            if !has_copy {
                self.refuse(&part, Work::Check, &Fault::new(Cause::NoRepository, "it has no good backup yet"));
                continue;
            }
            let node = match self.chosen_node(&part) {
                Ok(node) => node,
                Err(fault) => {
                    self.refuse(&part, Work::Check, &fault);
                    continue;
                }
            };
            let rank = if is_requested { Rank::Requested } else { Rank::Check };
            candidates.push(Candidate { rank, due_ms, node, parts: vec![part], job: CandidateJob::Check });
        }
        candidates
    }

    /// Returns a candidate for each part whose packs are due for their daily test.
    fn packs_to_check(&self) -> Vec<Candidate<'a>> {
        let mut candidates = Vec::new();
        for (part, state) in &self.states {
            if are_packs_due(state)
                && let Some(node) = self.node_for(part)
            {
                // A check that is due goes first, and makes this test needless.
                let parts = vec![part.clone()];
                candidates.push(Candidate {
                    rank: Rank::Check,
                    due_ms: u64::MAX,
                    node,
                    parts,
                    job: CandidateJob::Packs,
                });
            }
        }
        candidates
    }

    /// Chooses the node for a check or for the swarm's backup, which any node can run. If the job has already failed on
    /// every node, forgets those failures and starts over.
    pub fn chosen_node(&mut self, part: &Part) -> Result<NodeId, Fault> {
        if self.node_for(part).is_none() {
            self.memory.passed_over.remove(part);
        }
        self.node_for(part).ok_or_else(|| Fault::new(Cause::NodeDown, "the node of every manager is down"))
    }

    /// Starts a job: builds its order, and remembers it as active.
    fn start(&mut self, settings: &BackupSettings, seed: u128, candidate: Candidate<'_>) {
        self.memory.jobs_begun += 1;
        let id = digest128(&[&seed.to_le_bytes(), &self.memory.jobs_begun.to_le_bytes()]) as u64;
        let (job, purpose) = self.build_job(settings, id, &candidate);
        let node = candidate.node;
        let parts = if let Purpose::Trial(trying) = &purpose { trying.parts.clone() } else { candidate.parts };

        // A backup or check answers the requests that exist now. Its parts must be written in this pass, so that the
        // store shows the job before it starts.
        let mut requests = Vec::new();
        if let Some(work) = purpose.work() {
            for part in &parts {
                if let Some(request) = self.requests.get(&(part.clone(), work)) {
                    requests.push(request.clone());
                }
                self.urgent.insert(part.clone());
            }
        }

        let access = Some(super::access(settings, &job));
        self.effects.push(Effect::Start(id, node, Box::new(Order { job, access })));
        let active_job = Active {
            node,
            parts,
            purpose,
            requests,
            repository: repository(settings),
            began: self.now(),
            events: Vec::new(),
            progress: Progress::default(),
            shown: Progress::default(),
            shown_ms: 0,
        };
        self.memory.jobs.insert(id, active_job);
    }

    /// Returns the `Job` that is sent to the candidate's node, and the `Purpose` that the leader remembers of it.
    fn build_job(&self, settings: &BackupSettings, id: u64, candidate: &Candidate<'_>) -> (Job, Purpose) {
        // The list has the swarm's current lineage first, and then its ancestors.
        let lineages = &self.states[&Part::swarm()].lineages;
        let lineage = lineages[0].clone();
        let ancestors = lineages[1..].to_vec();
        let run = Run { id: format!("{id:016x}"), lineage, ancestors, hostname: self.hostname(candidate.node) };
        // Only a backup of volumes can have more than one part.
        let part = candidate.parts[0].clone();

        match &candidate.job {
            CandidateJob::Volumes(members, dump) => {
                // All members of a group have the same method and the same limit for the pause.
                let (_, plan) = members[0];
                let volumes = members.iter().map(|(covered, _)| self.volume(settings, covered)).collect();
                let save = Save {
                    run,
                    volumes,
                    method: plan.method,
                    dump: dump.clone(),
                    longest_pause_ms: plan.longest_pause_ms,
                };
                let copying = Copying::new(&save);
                (Job::Save(save), Purpose::Volumes(copying))
            }
            // The runner fills in the digests of the images, from the same state that it sends to the node.
            CandidateJob::Swarm => (Job::SaveSwarm { run, digests: BTreeSet::new() }, Purpose::Swarm(self.contents())),
            CandidateJob::Forget => {
                let keep = self.states[&part].keep.unwrap_or(settings.keep);
                let mut spared = super::deploys::spared(self.state, &part, self.now());
                let trials = &self.states[&part].trials;
                if settings.trial_limit_bytes.is_some() || trials.failed.is_some() {
                    spared.extend(trials.last_passed().map(str::to_owned));
                }
                (Job::Forget { part, lineage: run.lineage, keep, spared }, Purpose::Forget)
            }
            CandidateJob::Packs => (Job::Check { part, percent: 0 }, Purpose::Packs),
            CandidateJob::Trial => {
                let (order, trying) = self.build_trial(settings, candidate);
                (Job::Trial(order), Purpose::Trial(trying))
            }
            CandidateJob::Check => {
                let percent = if candidate.rank == Rank::Requested { 100 } else { CHECKED_PERCENT };
                (Job::Check { part, percent }, Purpose::Check)
            }
        }
    }

    /// Whether any service that mounts the volume runs as a process on the host, instead of in a container.
    fn is_mounted_by_host_process(&self, covered: &Covered) -> bool {
        self.state
            .services()
            .filter(|service| covered.services.contains(&service.spec.annotations.name))
            .filter_map(|service| service.spec.task.container())
            .any(|container| container.is_host())
    }

    /// Describes one volume for the order of a backup.
    fn volume(&self, settings: &BackupSettings, covered: &Covered) -> Volume {
        let is_of_process = self.is_mounted_by_host_process(covered);
        let state = &self.states[&covered.part];

        let has_copy_of_current_data = state.last_good.is_some() && state.replaced_at.is_none();
        let was_deleted = state.former.is_some();
        let continuity = if has_copy_of_current_data {
            Continuity::Continues
        } else if was_deleted {
            Continuity::BegunAnew
        } else {
            Continuity::Unknown
        };
        Volume {
            subject: Subject { name: covered.name.clone(), is_of_process, ..Subject::default() },
            node: covered.node,
            generation: self.claims[&covered.name].generation,
            may_be_empty: true,
            may_shrink: self.claims[&covered.name].may_shrink,
            revision: super::deploys::revision_of(self.state, covered),
            recipe: self.recipe_order(settings, covered),
            writers: covered.plan.as_ref().map(|plan| plan.writers.clone()).unwrap_or_default(),
            continuity,
        }
    }

    /// Notes why a part's backup cannot begin, and fails its request if there is one.
    fn block(&mut self, part: &Part, fault: &Fault) {
        self.refuse(part, Work::Save, fault);
        if let Some(state) = self.states.get_mut(part) {
            state.blocked = Some(fault.clone());
        }
    }

    /// Fails the request for this part and work with `fault`. Does nothing if there is no such request.
    fn refuse(&mut self, part: &Part, work: Work, fault: &Fault) {
        if self.requests.remove(&(part.clone(), work)).is_some() {
            self.record(part, work, self.now(), Some(fault.clone()));
        }
    }

    /// Whether a backup or check of the part is under way. A removal of old copies and a trial do not count.
    fn has_job(&self, part: &Part) -> bool {
        self.memory
            .jobs
            .values()
            .any(|job| job.parts.contains(part) && matches!(job.purpose.work(), Some(Work::Save | Work::Check)))
    }

    pub fn is_requested(&self, part: &Part, work: Work) -> bool {
        self.requests.contains_key(&(part.clone(), work))
    }

    fn is_forced(&self, part: &Part) -> bool {
        self.requests.get(&(part.clone(), Work::Save)).is_some_and(|(request, _)| request.is_forced)
    }
}

/// Returns the time on the wall clock at which the next backup of a volume is due.
fn volume_due_ms(calendar: &Calendar<'_>, state: &BackupState, plan: &Plan) -> u64 {
    let mut due_ms = calendar.save_due_ms(state, plan.schedules.iter().map(String::as_str));
    // A daily backup may be slow only because it has the changes of a day to save. A second backup, an hour later, shows
    // whether hourly backups are quick again.
    if let Some(slow) = state.slow
        && slow.follows_gap
        && state.failures == 0
        && plan.daily_because.is_some_and(Cost::is_measured)
    {
        due_ms = due_ms.min(slow.ended.0 + HOUR_MS);
    }
    // Save a volume soon after its data was replaced, because its newest copy may hold the data that the user has just
    // discarded. Do not do so with the method `stop`, because nobody expects a service to stop outside the schedule.
    if let Some(replaced_at) = state.replaced_at
        && state.failures == 0
        && plan.method != Method::Stop
    {
        return due_ms.min(replaced_at.0 + AFTER_REPLACEMENT_MS);
    }
    due_ms
}

/// Whether the last backup of a volume's group has failed because of this volume.
fn has_caused_last_failure(state: &BackupState) -> bool {
    let Some(attempt) = &state.last_save else { return false };
    // A fault that names a volume is stored only in the state of that volume.
    attempt.fault.as_ref().is_some_and(|fault| fault.part.is_some())
}

/// Whether the task is a regular task of the named service, runs, and is meant to keep running.
pub(super) fn is_running_replica(task: &Task, service: &str) -> bool {
    let is_running = task.is_wanted() && task.status.state == TaskState::Running;
    is_running && task.service_annotations.name == service && !task.is_one_off()
}

/// Whether a node is up, and has described itself.
fn is_usable(node: &Node) -> bool {
    node.status.state != NodeState::Down && is_described(node)
}

/// The most jobs that run at a time in the swarm. Each job has a thread on the leader.
pub(super) const MAX_JOBS: usize = 16;
/// How long the leader waits for more backup requests after it has seen a new request.
const GATHERING_MS: u64 = 300;
/// How long the tasks that write to a new volume must have run before the volume's first backup.
const SETTLING_MS: u64 = 30 * SECOND_MS;
/// The longest delay of a first backup. Without it, a task that keeps restarting or never becomes healthy would prevent
/// the backup.
const LONGEST_SETTLING_MS: u64 = 10 * MINUTE_MS;
/// How long a scheduled backup of the swarm waits for the backups of the volumes.
const LONGEST_ROUND_MS: u64 = HOUR_MS;
/// How long the swarm must have differed from its last copy before it is saved out of schedule.
const DEBOUNCE_MS: u64 = 4 * MINUTE_MS;
/// The share of the data that a scheduled check reads back.
const CHECKED_PERCENT: u8 = 10;
/// The delay between the replacement of a volume's data and its next backup. It gives a person who has restored the
/// wrong copy time to restore another copy.
const AFTER_REPLACEMENT_MS: u64 = 5 * MINUTE_MS;

//! Finds the trials that are due, builds their orders, ends them for the sake of backups, and stores their results.

use std::collections::{BTreeMap, BTreeSet};

use super::jobs::{Active, Purpose, shortened, unexpected};
use super::machine::Effect;
use super::pass::Pass;
use super::queue::{Candidate, CandidateJob, Rank, is_running_replica};
use super::schedule::{Calendar, MINUTE_MS};
use super::{twin, writers};
use crate::volumes::mounts;
use skep_base::codec::digest128;
use skep_base::types::object::{Service, Task};
use skep_base::types::size::binary_size;
use skep_base::types::workload::backup::coverage::Covered;
use skep_base::types::workload::backup::database::Uncounted;
use skep_base::types::workload::backup::order::Outcome;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::trial::{Trial, TrialOrder, TrialResult, TwinOrder, Verdict};
use skep_base::types::workload::backup::{BackupSettings, Cause, Fault, Work};
use skep_base::types::{NodeId, Selector, Timestamp};

/// What the leader remembers of a trial that is under way.
#[derive(Clone, Debug)]
pub(super) struct Trying {
    /// The parts that the trial judges. They are the first of the order's copies. The other copies only feed the twin.
    pub parts: Vec<Part>,
    /// Why the order has no twin, although the labels ask for one.
    obstacle: Option<Fault>,
}

impl<'a> Pass<'a> {
    /// Returns a candidate for each part whose trial is due or requested, or stores why the part is not tried.
    pub fn parts_to_try(&mut self, settings: &BackupSettings, calendar: &Calendar<'_>) -> Vec<Candidate<'a>> {
        let saved = self.covered.iter().filter(|covered| covered.plan.is_ok());
        let saved: BTreeSet<Part> = saved.map(|covered| covered.part.clone()).chain([Part::swarm()]).collect();
        let mut candidates = Vec::new();
        for part in self.states.keys().cloned().collect::<Vec<_>>() {
            let is_requested = self.is_requested(&part, Work::Trial);
            let own_job = self.memory.jobs.values().find(|job| job.parts.contains(&part));
            if own_job.is_some_and(|job| !(is_requested && is_scheduled_trial(job))) {
                continue;
            }
            let is_scheduled = settings.trial_limit_bytes.is_some() && saved.contains(&part);
            let due_ms = if is_scheduled { calendar.trial_due_ms(&self.states[&part]) } else { u64::MAX };
            if !is_requested && !self.poll_wall_timer(due_ms) {
                continue;
            }
            let rank = if is_requested { Rank::Requested } else { Rank::Trial };
            match self.check_size(settings, rank, &part).and_then(|()| self.node_for_trial(&part)) {
                Ok(node) => {
                    candidates.push(Candidate { rank, due_ms, node, parts: vec![part], job: CandidateJob::Trial })
                }
                Err(fault) => {
                    self.requests.remove(&(part.clone(), Work::Trial));
                    self.record_trial(&part, self.now(), Verdict::because(TrialResult::NotTried, fault));
                }
            }
        }
        candidates
    }

    /// Builds the order for a candidate of `parts_to_try`.
    pub fn build_trial(&self, settings: &BackupSettings, candidate: &Candidate<'_>) -> (TrialOrder, Trying) {
        let part = &candidate.parts[0];
        let tester = self.tester(part);
        let (twin, obstacle) = match tester.map(|service| self.twin(settings, candidate, service)) {
            // A service has only just asked for dumps if its twin has nothing to do.
            Some(Ok(twin)) if twin.load.is_some() || twin.test.is_some() || twin.count.is_some() => (Some(twin), None),
            Some(Err(obstacle)) => (None, Some(obstacle)),
            _ => (None, self.missing_count(part)),
        };

        // The twin judges each part that it mounts, unless another service's twin does.
        let mounted = twin.iter().flat_map(|twin| &twin.mounts).filter_map(|mount| mount.part.as_ref());
        let mut parts = vec![part.clone()];
        let mut companions = Vec::new();
        for other in mounted.filter(|other| *other != part).collect::<BTreeSet<_>>() {
            if self.tester(other).is_none_or(|service| tester.is_some_and(|own| own.id == service.id)) {
                parts.push(other.clone());
            } else {
                companions.push(other.clone());
            }
        }
        let with_copy = |part: &Part| Some((part.clone(), self.newest_copy(part)?.clone()));
        let copies = parts.iter().chain(&companions).filter_map(with_copy).collect();
        (TrialOrder { copies, twin }, Trying { parts, obstacle })
    }

    /// Returns why restored files prove too little, if they are those of a known database and were not counted. Such a
    /// database may have been broken during its backup.
    fn missing_count(&self, part: &Part) -> Option<Fault> {
        let covered = self.covered_of(part)?;
        let copy = self.newest_copy(part)?;
        // A server that has stopped answering must not end the alert of a failed trial.
        let has_failed = self.states.get(part)?.trials.failed.is_some();
        match copy.uncounted {
            Some(Uncounted::Standby) => return None,
            Some(Uncounted::NoServer) if !has_failed => return None,
            Some(Uncounted::NoServer) | None => {}
        }
        let is_counted = true;
        if covered.plan.as_ref().ok()?.dump.is_some() || twin::tester(self.state, covered, is_counted).is_none() {
            return None;
        }
        let cause = copy.recipe_failure.as_ref().map(|failure| format!(": {failure}")).unwrap_or_default();
        let hint = "once the database runs, make a backup with `skep backup now`, and try that";
        Some(Fault::new(Cause::NoLogin, format!("its rows were not counted for this backup{cause}")).with_hint(hint))
    }

    /// Cancels the trials that must give way to a candidate.
    ///
    /// A scheduled trial gives way to each request, and to a scheduled backup that has waited for a while. A requested
    /// trial gives way only to a requested backup, because a large part could otherwise never be tried.
    pub fn yield_trials(&mut self, candidate: &Candidate<'_>) {
        let is_backup = matches!(candidate.job, CandidateJob::Volumes(..) | CandidateJob::Swarm);
        let is_requested = candidate.rank == Rank::Requested;
        for (id, job) in std::mem::take(&mut self.memory.jobs) {
            let is_in_way = job.node == candidate.node || job.parts.iter().any(|part| candidate.parts.contains(part));
            let yields = match &job.purpose {
                Purpose::Trial(_) if is_in_way && is_scheduled_trial(&job) => {
                    is_requested || is_backup && self.poll_wall_timer(candidate.due_ms.saturating_add(BACKUP_WAIT_MS))
                }
                Purpose::Trial(_) => is_in_way && is_requested && is_backup,
                _ => false,
            };
            if !yields {
                self.memory.jobs.insert(id, job);
                continue;
            }
            self.effects.push(Effect::Cancel(id));
            // After a request the trial simply begins again. A schedule would interrupt it every time.
            if !is_requested {
                let fault = Fault::new(Cause::Interrupted, "it has not finished before the node's next backup");
                self.end_trial(job, Err(fault.with_hint("`skep backup test` lets scheduled backups wait")));
            }
        }
    }

    /// Fails while a move, an import or a restore works on the part. Those need the disk, and replace the task.
    pub fn check_left_alone(&self, part: &Part) -> Result<(), Fault> {
        let claim = self.covered_of(part).and_then(|covered| self.claims.get(&covered.name));
        claim.map_or(Ok(()), writers::check_unheld)
    }

    /// Stores the results of a trial that has ended, and removes the requests that it has answered.
    pub fn end_trial(&mut self, job: Active, result: Result<Outcome, Fault>) {
        let Purpose::Trial(Trying { obstacle, .. }) = &job.purpose else { return };
        let verdicts = match result {
            Ok(Outcome::Tried(verdicts)) if verdicts.len() >= job.parts.len() => verdicts,
            other => {
                let Some(fault) = self.retry_or_report(&job, other.err().unwrap_or_else(unexpected)) else { return };
                vec![Verdict::because(TrialResult::NotTried, fault); job.parts.len()]
            }
        };
        self.memory.node_delays.remove(&job.node);
        for (part, verdict) in job.parts.iter().zip(verdicts) {
            self.memory.passed_over.remove(part);
            self.record_trial(
                part,
                job.began,
                Verdict { reason: verdict.reason.or_else(|| obstacle.clone()), ..verdict },
            );
        }
        self.requests.retain(|_, request| !job.requests.contains(request));
        self.urgent.extend(job.parts);
    }

    /// Notes the method and the commands of a new copy. If they have changed, that copy is tried.
    pub fn note_recipe(&mut self, part: &Part) {
        if super::settings(self.state).is_none_or(|settings| settings.trial_limit_bytes.is_none()) {
            return;
        }
        let plan = self.covered_of(part).and_then(|covered| covered.plan.as_ref().ok());
        let method = self.newest_copy(part).map(|copy| copy.method);
        let test = self.tester(part).map(|service| twin::test_of(service).unwrap_or_default());
        let mut text = serde_json::json!([method, plan.map(|plan| &plan.dump), test]).to_string();
        if self.newest_copy(part).is_some_and(|copy| copy.census.is_some()) {
            text += "counted";
        }
        let recipe = format!("{:032x}", digest128(&[text.as_bytes()]));
        if let Some(state) = self.states.get_mut(part) {
            state.trials.has_new_recipe |= state.trials.recipe != recipe;
            state.trials.recipe = recipe;
        }
    }

    fn record_trial(&mut self, part: &Part, began: Timestamp, Verdict { result, reason, evidence }: Verdict) {
        let ended = self.now();
        // No backup of a part runs during its trial, so the newest copy is still the one that was tried.
        let snapshot = self.newest_copy(part).map(|copy| copy.snapshot.clone()).unwrap_or_default();
        let why = reason.as_ref().map(|reason| format!(": {:.2000}", reason.message)).unwrap_or_default();
        let text = format!("the trial of {part} has ended as \"{}\"{why}", result.text());
        self.effects.push(Effect::Log { is_fault: result == TrialResult::Failed, text });
        let Some(state) = self.states.get_mut(part) else { return };
        let reason = reason.map(shortened);
        if let Some(fault) = &reason {
            state.note_damage(fault);
        }
        state.trials.add(Trial { result, reason, snapshot, began, ended, evidence });
    }

    /// Describes the twin of `service` for a candidate, or says why there can be none.
    fn twin(
        &self,
        settings: &BackupSettings,
        candidate: &Candidate<'_>,
        service: &Service,
    ) -> Result<TwinOrder, Fault> {
        let name = &service.spec.annotations.name;
        let is_original = |task: &&Task| {
            is_running_replica(task, name)
                && mounts::of(task).any(|(data, _)| Part::of_claim(&data) == candidate.parts[0])
        };
        let Some(task) = self.state.tasks(Selector::Node(candidate.node.into())).find(is_original) else {
            return Err(Fault::new(Cause::Interrupted, format!("{name} has no running task")));
        };
        let mut saved = BTreeMap::new();
        for covered in self.covered.iter().filter(|it| it.plan.is_ok() && it.node == Some(candidate.node)) {
            saved.insert(covered.name.as_str(), (covered, self.newest_copy(&covered.part)));
        }
        let twin = twin::order(service, task, &saved)?;
        for part in twin.mounts.iter().filter_map(|mount| mount.part.as_ref()) {
            self.check_size(settings, candidate.rank, part)?;
        }
        Ok(twin)
    }

    /// Fails if the part has no copy, or one that is too large for a trial that nobody has requested.
    fn check_size(&self, settings: &BackupSettings, rank: Rank, part: &Part) -> Result<(), Fault> {
        let copy = self.newest_copy(part).ok_or_else(|| Fault::new(Cause::Untestable, "it has no good backup yet"))?;
        let limit_bytes = settings.trial_limit_bytes.unwrap_or(0);
        if rank == Rank::Requested || copy.size_bytes <= limit_bytes {
            return Ok(());
        }
        let name = self.covered_of(part).map_or("the swarm", |covered| &covered.name);
        let why = format!("the backup of {name} is larger than {}", binary_size(limit_bytes));
        Err(Fault::new(Cause::Untestable, why)
            .with_hint("`skep backup test` tries it once, and `skep backup enable --test-up-to SIZE` raises the limit"))
    }

    /// A volume is tried on its own node, and the swarm on any manager.
    fn node_for_trial(&mut self, part: &Part) -> Result<NodeId, Fault> {
        let Some(node) = self.covered_of(part).and_then(|covered| covered.node) else { return self.chosen_node(part) };
        self.check_up(node)?;
        self.check_left_alone(part)?;
        Ok(node)
    }

    fn tester(&self, part: &Part) -> Option<&'a Service> {
        let copy = self.newest_copy(part);
        let is_counted = copy.is_some_and(|copy| copy.census.is_some());
        let service = twin::tester(self.state, self.covered_of(part)?, is_counted)?;
        // A standby is started only for the user's own test.
        let is_standby = copy.is_some_and(|copy| copy.uncounted == Some(Uncounted::Standby));
        if is_standby && twin::test_of(service).is_none() { None } else { Some(service) }
    }

    fn covered_of(&self, part: &Part) -> Option<&'a Covered> {
        self.covered.iter().find(|covered| covered.part == *part)
    }

    fn newest_copy(&self, part: &Part) -> Option<&GoodCopy> {
        self.states.get(part)?.last_good.as_ref()
    }
}

const fn is_scheduled_trial(job: &Active) -> bool {
    matches!(job.purpose, Purpose::Trial(_)) && job.requests.is_empty()
}

/// How long a scheduled backup waits for a scheduled trial. It is well within the grace of `judge`.
const BACKUP_WAIT_MS: u64 = 5 * MINUTE_MS;

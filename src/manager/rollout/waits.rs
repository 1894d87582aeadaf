//! Waits for the verdicts on a plan's services, sites, images and jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::Look;
use super::prepare::BASELINE_WAIT_MS;
use super::run::{Break, Run, Setback};
use crate::control::scope::Scope;
use crate::control::workload;
use crate::revisions::migrations;
use crate::revisions::plan::Scrutiny;
use crate::verdict::narration::Narrator;
use crate::verdict::procedure::{Phase, Situation};
use crate::verdict::{
    self, Comparison, Criterion, Fault, Goal, Rules, ServiceFacts, Services, SiteFacts, Sites, Target, Verdict,
};
use crate::volumes::Question;
use crate::volumes::written::image_of;
use skep_base::sys::order::Order as _;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, ServiceSpec, Task};
use skep_base::types::workload::rollout::{Condition, Entry, PlanStep, StepWrite, Trouble};
use skep_base::types::workload::wire::{WorkloadAnswer, WorkloadRead};
use skep_base::types::{Kind, ObjectId, Selector};

/// What a leader remembers from one look to the next, and does not store. A new leader begins these waits again.
#[derive(Default)]
pub(super) struct Memory {
    services: Option<ServicesWait>,
    sites: Option<Sites>,
    /// When the present stage has asked for a round of visits.
    visits_asked_ms: Option<u64>,
    /// The strongest condition that has been waited for, by the index of the dependency's step.
    reached: BTreeMap<usize, Condition>,
    /// The tasks that were migrating their data when the undo was due.
    pub migrating_tasks: Option<BTreeSet<ObjectId>>,
    pub awaited_schedules: BTreeSet<String>,
    pub has_explained: bool,
    pub has_resumed: bool,
    pub rollback_began_ms: Option<u64>,
}

/// One wait for some services.
struct ServicesWait {
    /// The services, each with its id. The wait begins again if somebody removes one.
    targets: Vec<(Target, ObjectId)>,
    services: Services,
    narrator: Narrator,
    began_ms: u64,
    next_reasons_ms: u64,
}

/// How a wait for services differs from the others.
#[derive(Clone, Copy)]
enum WaitFor {
    /// The last wait of a phase, with the monitor period of all services together.
    All,
    Dependency,
    /// A dependency that the deploy leaves alone gets a short wait at most, which cannot fail the deploy.
    UnchangedDependency,
}

impl Memory {
    /// Forgets all that belongs to the stage or the step that has just ended.
    pub fn forget_waits(&mut self) {
        *self = Self { reached: std::mem::take(&mut self.reached), ..Self::default() };
    }
}

impl Run {
    /// Waits until each service that `step` depends on meets its condition.
    pub(super) fn await_dependencies(&mut self, look: &mut Look<'_>, step: &PlanStep) -> Result<(), Break> {
        let mut dependencies: Vec<(usize, Condition)> =
            step.after.iter().filter_map(|(name, condition)| Some((self.last_step_of(name)?, *condition))).collect();
        dependencies.order_by_key(|(index, _)| *index);
        for (index, condition) in dependencies {
            // After Ctrl-C, a service that crashes must not keep the stack busy. A stop always ends.
            let is_waived = look.lease.is_hurried && self.steps[index].write != StepWrite::Stop;
            if is_waived || self.memory.reached.get(&index).is_some_and(|reached| *reached >= condition) {
                continue;
            }
            let result = self.await_dependency(look, index, condition);
            if matches!(result, Err(Break::Worsened(_) | Break::Refused(_))) && !self.plan.is_restart {
                self.progress.attempt.stop = Some(describe_stop(look, step, &self.steps[index].name));
            }
            result?;
            self.memory.reached.insert(index, condition);
        }
        Ok(())
    }

    /// Returns the index of the last step of the service `name` that is done.
    fn last_step_of(&self, name: &str) -> Option<usize> {
        let done = &self.steps[..self.progress.attempt.next_step];
        done.iter().rposition(|step| step.kind == Kind::Service && step.name == name)
    }

    fn await_dependency(&mut self, look: &mut Look<'_>, index: usize, condition: Condition) -> Result<(), Break> {
        let step = &self.steps[index];
        let attempt = &self.progress.attempt;
        let is_missed = attempt.skipped.contains(&step.name) || look.service(&step.name).is_none();
        if is_missed && condition == Condition::Completed && !attempt.comparison.is_lost(&step.name) {
            // What waits for a migration must not start without it.
            let reason = "somebody has changed, stopped or removed the job before it completed".to_owned();
            let fault = Fault { service: step.name.clone(), reason, task: None, hint: None };
            return Err(Break::Refused(Trouble::Service(fault)));
        }
        let Some(mut target) = self.target_of(look, step) else { return Ok(()) };
        if condition == Condition::Started {
            target.goal = Goal::Started;
        }
        // A dependency that must complete, such as a migration, is waited for even if an earlier deploy has started it.
        if condition == Condition::Completed || !attempt.left_alone.contains(&step.name) {
            return self.await_services(look, vec![target], WaitFor::Dependency);
        }
        let has_run = attempt.comparison.before.unchanged_services.contains_key(&step.name)
            || look.service(&step.name).is_some_and(|service| look.summary(service).running > 0);
        if has_run {
            self.memory.services = None;
            return Ok(());
        }
        self.await_services(look, vec![target], WaitFor::UnchangedDependency)
    }

    /// Returns the state that the service of a step must reach, or `None` if it is not waited for.
    fn target_of(&self, look: &Look<'_>, step: &PlanStep) -> Option<Target> {
        let attempt = &self.progress.attempt;
        if step.kind != Kind::Service || !step.is_awaited || attempt.skipped.contains(&step.name) {
            return None;
        }
        let written = attempt.written.get(&step.name).copied();
        let goal = match (step.write, written) {
            (StepWrite::Remove, _) => return None,
            (StepWrite::Put(_) | StepWrite::Restore, Some(written)) if step.id.is_some() => Goal::OwnUpdate(written),
            // The swarm may already be rolling a service back, because of its `failure_action`. In a rollback,
            // `Goal::Update` would report that as a failed update.
            (StepWrite::None, _) if !Self::is_rollback(look) => Goal::Update,
            _ => Goal::Tasks,
        };
        // Only the tasks that fail after this revision count against the plan.
        let written = written.or(attempt.never_worked.get(&step.name).copied());
        Some(Target { service: step.name.clone(), goal, written })
    }

    /// Returns the services to wait for after the last step. The unchanged ones are only watched, and only if they ran.
    fn last_targets(&self, look: &Look<'_>) -> Vec<Target> {
        let attempt = &self.progress.attempt;
        let mut targets = Vec::new();
        for (index, step) in self.steps[..attempt.next_step].iter().enumerate() {
            let has_converged = self.memory.reached.get(&index).is_some_and(|reached| *reached != Condition::Started);
            // Even a service that has converged must be watched for its monitor period, or answer its routes.
            let is_pending = self.compares() || self.plan.is_restart || !has_converged;
            if is_pending && step.write != StepWrite::Stop && !attempt.left_alone.contains(&step.name) {
                targets.extend(self.target_of(look, step));
            }
        }
        // An updated service is named first. A new service may fail only because it needs one whose update has failed.
        targets.order_by_key(|target| if matches!(target.goal, Goal::OwnUpdate(_)) { 0 } else { 1 });
        targets.extend(attempt.comparison.unchanged_targets());
        targets
    }

    /// Waits until the written services have converged, and have stayed up for their monitor period.
    pub(super) fn judge_services(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let is_failed_restart = self.plan.is_restart && !self.progress.troubles.is_empty();
        if self.plan.scrutiny == Scrutiny::None || is_failed_restart || look.lease.is_hurried {
            return Ok(());
        }
        self.await_services(look, self.last_targets(look), WaitFor::All)
    }

    fn rules(&self, wait: WaitFor) -> Rules {
        let plain = Rules { criterion: Criterion::Tasks, fails_fast: false, monitors: true };
        match (self.plan.scrutiny, wait) {
            (Scrutiny::None, _) | (_, WaitFor::UnchangedDependency) => plain,
            (Scrutiny::Convergence { fails_fast }, WaitFor::Dependency) if self.plan.is_restart => {
                Rules { fails_fast, ..plain }
            }
            (Scrutiny::Convergence { fails_fast }, _) => Rules { criterion: Criterion::Site, fails_fast, ..plain },
            (Scrutiny::Comparison, WaitFor::Dependency) => Rules { monitors: false, ..Rules::UP },
            (Scrutiny::Comparison, WaitFor::All) => Rules::UP,
        }
    }

    fn await_services(&mut self, look: &mut Look<'_>, targets: Vec<Target>, kind: WaitFor) -> Result<(), Break> {
        let now_ms = look.clock.now_ms();
        let rules = self.rules(kind);
        let (targets, facts) = read_facts(look, targets, rules.criterion);
        let identified: Vec<_> = targets.iter().cloned().zip(facts.iter().map(|it| it.summary.service.id)).collect();
        let former = self.memory.services.take().filter(|wait| wait.targets == identified);
        let mut wait = former.unwrap_or_else(|| ServicesWait {
            targets: identified,
            services: Services::new(rules),
            narrator: Narrator::new(rules, targets.len()),
            began_ms: now_ms,
            next_reasons_ms: now_ms + REASONS_EVERY_MS,
        });

        let is_brief = matches!(kind, WaitFor::UnchangedDependency);
        let is_overdue = self.is_overdue(look) || (is_brief && now_ms >= wait.began_ms + UNCHANGED_DEPENDENCY_MS);
        let mut unused = Comparison::default();
        let comparison = if is_brief { &mut unused } else { &mut self.progress.attempt.comparison };
        let verdict = wait.services.judge(now_ms, &targets, &facts, comparison);
        if let Verdict::Failed(fault) = verdict {
            return if is_brief { Ok(()) } else { Err(Break::Worsened(Trouble::Service(fault))) };
        }

        let has_ended = verdict == Verdict::Good || is_overdue;
        let waiting = wait.narrator.tell(&targets, &facts, &wait.services, &verdict);
        if has_ended || now_ms >= wait.next_reasons_ms {
            // Frequent explanations of large services would slow the leader down.
            wait.next_reasons_ms = now_ms + REASONS_EVERY_MS;
            explain(look, &mut wait, &facts, has_ended);
        }
        let result = match verdict {
            Verdict::Waiting { service, obstacle } if is_overdue && !is_brief => {
                let is_worse = wait.services.time_out(comparison) || !comparison.is_lost(&service);
                let state = waiting.services.iter().find(|it| it.name == service).map_or(&obstacle, |it| &it.state);
                let hint = format!(
                    "the swarm keeps trying: see `skep service why {service}`, or `skep service wait {service}`"
                );
                let timeout = self.timed_out(&format!("service {service} has not converged"), state).with_hint(hint);
                if is_worse { Err(Break::Worsened(timeout.into())) } else { Ok(()) }
            }
            _ if has_ended => Ok(()),
            _ => Err(Break::Pending),
        };
        for notice in std::mem::take(&mut wait.narrator.notices) {
            self.tell(notice);
        }
        if !has_ended {
            if let Some(at_ms) = wait.services.next_deadline(now_ms) {
                look.look_again_at(at_ms);
            }
            self.rollout.waiting = waiting;
            self.memory.services = Some(wait);
        }
        result
    }

    /// Begins a new round of visits, once in each stage. Returns when it has, as soon as that is in the store.
    pub(super) fn ask_for_visits(&mut self, look: &mut Look<'_>) -> Result<u64, Break> {
        if let Some(asked_ms) = self.memory.visits_asked_ms {
            return Ok(asked_ms);
        }
        self.memory.visits_asked_ms = Some(look.clock.now_ms());
        if !self.compares() {
            return Ok(look.clock.now_ms());
        }
        look.lease.visit_round = look.state.revision().0;
        Err(Break::Pending)
    }

    /// Returns the sites. `are_tests_fresh` says whether the entry nodes' regular tests have run since the last write.
    pub(super) fn site_facts(&self, look: &Look<'_>, are_tests_fresh: bool) -> SiteFacts {
        // A deployer must learn nothing about the routes of other stacks.
        let sees_all_stacks = Scope::of(look.state, self.author()).is_ok_and(|scope| scope.is_none());
        let mut facts = look.site_facts(sees_all_stacks);
        // `stack deploy` judges only its own services and their logins.
        if !self.compares() {
            facts.stack.clear();
            facts.outages.clear();
        }
        verdict::infer_visits(&mut facts, are_tests_fresh);
        facts
    }

    /// Waits for the verdict on the sites.
    pub(super) fn judge_sites(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        if self.progress.attempt.comparison.changed.is_empty() {
            return Ok(());
        }
        let began_ms = self.ask_for_visits(look)?;
        let now_ms = look.clock.now_ms();
        let facts = self.site_facts(look, now_ms >= began_ms + REGULAR_REPORT_MS);
        look.read_tasks += READ_TASKS_FOR_SITES;
        // Services that have converged at the last moment still get their visit.
        let is_overdue = self.is_overdue(look) && now_ms > began_ms + REGULAR_REPORT_MS + BASELINE_WAIT_MS;

        let sites = self.memory.sites.get_or_insert_with(|| Sites::new(began_ms));
        let comparison = &mut self.progress.attempt.comparison;
        match sites.judge(now_ms, &facts, comparison) {
            Verdict::Good => {}
            Verdict::Failed(fault) => return Err(Break::Worsened(Trouble::Service(fault))),
            Verdict::Watching => return Err(Break::Pending),
            Verdict::Waiting { obstacle, .. } if !is_overdue => return Err(self.wait_for(obstacle)),
            Verdict::Waiting { obstacle, .. } => {
                // This is the verdict that any longer wait would end with, if the sites stayed as they are.
                if sites.judge(u64::MAX, &facts, comparison) != Verdict::Good {
                    return Err(Break::Worsened(self.timed_out("a site does not work", &obstacle).into()));
                }
            }
        }
        for warning in std::mem::take(&mut sites.warnings) {
            self.warn(warning);
        }
        Ok(())
    }

    /// Fails if a task has failed while the sites were judged, or if a new image turns out to leave its data behind.
    pub(super) fn look_again(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        if self.compares() {
            let (targets, facts) = read_facts(look, self.last_targets(look), Criterion::Up);
            if let Verdict::Failed(fault) = verdict::last_look(&targets, &facts, &mut self.progress.attempt.comparison)
            {
                return Err(Break::Worsened(Trouble::Service(fault)));
            }
        }
        if self.phase() == Phase::Deploy && self.plan.scrutiny != Scrutiny::None {
            self.check_pulled_images(look)?;
        }
        Ok(())
    }

    /// Checks the volumes of the images that the command could not read. The nodes have pulled them by now.
    fn check_pulled_images(&mut self, look: &mut Look<'_>) -> Result<(), Break> {
        let plan = self.plan.clone();
        let mut question = Question::default();
        let mut checks = Vec::new();
        for change in &plan.unread_images {
            let name = &change.old.annotations.name;
            let Some(new) = plan.specs.iter().find(|spec| spec.annotations.name == *name) else { continue };
            let Some(service) = look.service(name) else { continue };
            if self.progress.attempt.written.contains_key(name) {
                let serving = look.state.tasks(Selector::Service(service.id)).filter(|task| task.is_wanted());
                question.nodes.extend(serving.filter_map(|task| task.node_id).take(MAX_ASKED_NODES));
                question.images.insert(image_of(new).to_owned());
                checks.push((change, new));
            }
        }
        if question.nodes.is_empty() {
            return Ok(());
        }
        let inquiry = ObjectId(u128::from(look.lease.id));
        let Some(answers) = look.inquiries.answers(look.clock.now_ms(), inquiry, question).cloned() else {
            return Err(self.wait_for("asking the nodes for the volumes of the new images".to_owned()));
        };
        look.inquiries.forget(inquiry);

        // A check that could not be made does not fail a deploy whose tasks already run.
        if answers.values().all(Option::is_none) {
            self.warn("cannot read the volumes of the new images: their nodes do not answer".to_owned());
        }
        for (change, new) in checks {
            let Some(paths) = answers.values().flatten().find_map(|it| it.image_volumes.get(image_of(new))) else {
                continue;
            };
            let attempted = format!("cannot deploy stack {}", look.lease.stack);
            change.check(new, paths).map_err(|status| Break::Refused(Trouble::Error { attempted, status }))?;
        }
        Ok(())
    }

    /// Waits for the jobs of a deploy that has failed, and returns what the choice between staying and undoing depends on.
    pub(super) fn await_own_jobs(&mut self, look: &mut Look<'_>) -> Result<Situation, Break> {
        let services: Vec<Service> = look.services().into_iter().cloned().collect();
        let stack: Vec<ServiceSpec> = services.iter().map(|service| service.spec.clone()).collect();
        let jobs = migrations::endangered_jobs(&stack, &self.progress.attempt.written.keys().cloned().collect());
        self.await_jobs(look, &jobs).map_err(|failure| match failure {
            Some(timeout) => Break::Stopped(Setback {
                why: format!("{}; {}; `skep up` waits again", timeout.message, timeout.hint),
                finding: timeout.message,
                needs_deploy: true,
            }),
            None => Break::Pending,
        })?;

        let attempt = &self.progress.attempt;
        let mut migrations = attempt.written.clone();
        migrations.retain(|name, _| attempt.migrations.contains(name));
        let migrating = services.iter().filter(|job| migrations.contains_key(&job.spec.annotations.name));
        let tasks: Vec<Task> = migrating.flat_map(|job| look.state.tasks(Selector::Service(job.id))).cloned().collect();
        let completed_job = migrations::completed_job(&services, &tasks, &migrations);

        let mut unwritten = Vec::new();
        if !look.lease.is_abandoned {
            unwritten
                .extend(self.steps[attempt.next_step..].iter().filter_map(|step| self.plan.spec_of(step)).cloned());
        }
        self.progress.completed_job.clone_from(&completed_job);
        Ok(Situation { stack, unwritten, completed_job })
    }

    /// Shows the services that the deploy has not changed, and warns of those that lack tasks.
    pub(super) fn report_left_alone(&mut self, look: &Look<'_>) {
        let steps = self.steps.clone();
        for step in steps[..self.progress.attempt.next_step].iter().filter(|step| step.is_awaited) {
            let Some(service) = look.service(&step.name) else { continue };
            if step.kind != Kind::Service || !self.progress.attempt.left_alone.contains(&step.name) {
                continue;
            }
            self.rollout.journal.push(Entry::LeftAlone(step.name.clone()));
            if let Some(warning) = describe_lack(look, service) {
                self.warn(warning);
            }
        }
    }
}

/// Returns the `targets` whose services still exist, and the facts about each.
fn read_facts(look: &mut Look<'_>, mut targets: Vec<Target>, criterion: Criterion) -> (Vec<Target>, Vec<ServiceFacts>) {
    let mut facts = Vec::new();
    targets.retain(|target| {
        let service = look.service(&target.service);
        facts.extend(service.map(|service| look.facts_of(service, &target.goal, criterion)));
        service.is_some()
    });
    (targets, facts)
}

/// Gives the narrator the reasons why the services have not converged.
fn explain(look: &Look<'_>, wait: &mut ServicesWait, facts: &[ServiceFacts], has_ended: bool) {
    for (index, (standing, facts)) in wait.services.standings().zip(facts).enumerate() {
        if standing.is_silent {
            continue;
        }
        let what = WorkloadRead::Reasons(facts.summary.service.id.to_string());
        if let Ok(WorkloadAnswer::Reasons(reasons)) = workload::read(look.state, look.clock.wall_ms(), &what) {
            wait.narrator.note_reasons(look.clock.now_ms(), index, facts, reasons, has_ended);
        }
    }
}

/// Says that `step` is not written, because the wait for its `dependency` has failed.
fn describe_stop(look: &Look<'_>, step: &PlanStep, dependency: &str) -> String {
    let name = &step.name;
    if Run::is_rollback(look) {
        format!("the rollback stops before {name}, which waits for {dependency}")
    } else if step.write == StepWrite::Remove {
        format!("the deploy stops before it replaces {name}, whose successor depends on {dependency}")
    } else {
        format!("the deploy stops before {name}, which depends on {dependency}")
    }
}

/// Returns a warning if a service that the deploy has left alone runs fewer tasks than it should.
fn describe_lack(look: &Look<'_>, service: &Service) -> Option<String> {
    use skep_base::types::workload::Convergence::{Converging, Failed};
    let summary = look.summary(service);
    let (Failed { reason: detail, .. } | Converging { obstacle: detail }) = &summary.tasks else { return None };
    if summary.running >= summary.desired || STOPPED.of(&service.spec.annotations.labels) {
        return None;
    }
    let name = &service.spec.annotations.name;
    let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
    let state = format!("runs {} of {} tasks{detail}", summary.running, summary.desired);
    Some(format!("{name}, which this deploy has not changed, {state}; see `skep service why {name}`"))
}

/// How long a deploy waits for an unchanged dependency that has no running task.
const UNCHANGED_DEPENDENCY_MS: u64 = 15_000;
const REASONS_EVERY_MS: u64 = 1000;
/// The regular tests of an entry node show a failing site within about this time.
const REGULAR_REPORT_MS: u64 = 15_000;
/// Judging the sites reads all routes of the swarm, which costs about as much as reading this many tasks.
const READ_TASKS_FOR_SITES: u64 = 500;
/// Each node that runs a service has its image, so a few suffice.
const MAX_ASKED_NODES: usize = 3;

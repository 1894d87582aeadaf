//! Promise 23 for all combinations of what works before and after a deploy. The judges see only what visitors get,
//! whether the worker stays up, and which specs and tasks the stack ends with.

mod command;
mod interruptions;
mod schedules;
mod small_shop;
mod undoing;

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use self::command::{Command, TIME_LIMIT_MS, history, lease};
use super::visits::{report_visits, swarm_with_entry_nodes};
use super::*;
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::workload::revision::{DeployOutcome, LeaseAction, comparable};
use skep_base::types::workload::rollout::Entry;
use skep_base::types::workload::volumes::STACK_LABEL;

#[derive(Clone, Copy, Debug)]
struct Case {
    before: Health,
    after: Health,
    migration: Migration,
    extra: Extra,
    has_data: bool,
    has_check: bool,
    has_second_site: bool,
    disturbance: Disturbance,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    None,
    /// The command is killed as soon as its plan is stored, and another manager leads after each step of the plan.
    KillAndElections,
    /// The user presses Ctrl-C once the leader has written all that it can.
    Interruption,
}

#[derive(Debug, PartialEq, Eq)]
enum Exit {
    /// The exit code is 0, or the leader has recorded a success for a command that has gone.
    Succeeded,
    Failed,
}

/// What a deploy has come to.
#[derive(Debug, PartialEq)]
struct Outcome {
    revisions: Vec<DeployOutcome>,
    specs: BTreeMap<String, TaskSpec>,
    working: Working,
}

#[derive(Clone, Copy, Debug)]
struct Health {
    site: bool,
    worker: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Migration {
    None,
    Compatible,
    /// Once the job has completed, the old version of each site answers 500.
    Breaking,
    /// The same happens as soon as a new task of `web` runs. No job shows that.
    BreakingAtStart,
}

/// What else is special about a deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extra {
    None,
    /// `web` depends on `cache`, which changes too. No visit shows whether their versions fit.
    DependencyChanges,
    DependencyCrashes,
    /// The deploy changes only `web`, and runs the job.
    Hotfix,
    /// The job `seed` follows the migration, and fails. The worker depends on it, and is written before the sites.
    SecondJobFails,
    /// The same job fails, and the last site depends on it.
    SecondJobOfSiteFails,
}

/// A swarm with the stack of one case.
struct Shop {
    world: World,
    case: Case,
    /// Whether the first version has met the data that makes `web` fail before the deploy.
    has_bad_data: bool,
    is_migrated: bool,
    has_written_web: bool,
    /// What worked at the last moment before an undo began, once one has.
    found_by_undo: Option<Working>,
    last_seen: Working,
    /// Whether a site that the undo found working has answered with an error since.
    has_served_errors: bool,
}

/// Says of each site, by its service, whether its visitors get a page.
type Working = BTreeMap<&'static str, bool>;

impl Case {
    fn all() -> Vec<Self> {
        let migrations = [Migration::None, Migration::Compatible, Migration::Breaking, Migration::BreakingAtStart];
        let extras = [
            Extra::None,
            Extra::DependencyChanges,
            Extra::DependencyCrashes,
            Extra::Hotfix,
            Extra::SecondJobFails,
            Extra::SecondJobOfSiteFails,
        ];
        let disturbances = [Disturbance::None, Disturbance::KillAndElections, Disturbance::Interruption];
        let mut cases = Vec::new();
        for extra in extras {
            for migration in migrations {
                for bits in 0..128 * disturbances.len() {
                    let bit = |index: u32| bits >> index & 1 == 1;
                    cases.push(Self {
                        before: Health { site: bit(0), worker: bit(1) },
                        after: Health { site: bit(2), worker: bit(3) },
                        migration,
                        extra,
                        has_data: bit(4),
                        has_check: bit(5),
                        has_second_site: bit(6),
                        disturbance: disturbances[bits >> 7],
                    });
                }
            }
        }
        cases.retain(|case| case.has_job() || !case.has_second_job());
        cases.retain(|case| case.extra != Extra::Hotfix || case.before.worker == case.after.worker);
        cases
    }

    const fn has_job(self) -> bool {
        matches!(self.migration, Migration::Compatible | Migration::Breaking)
    }

    const fn has_second_job(self) -> bool {
        matches!(self.extra, Extra::SecondJobFails | Extra::SecondJobOfSiteFails)
    }

    const fn has_cache(self) -> bool {
        matches!(self.extra, Extra::DependencyChanges | Extra::DependencyCrashes)
    }

    /// Returns whether a site gets worse, or its service, or a service that this depends on.
    const fn harms_site(self) -> bool {
        // `web` has always passed its health check before, also if its site failed.
        let harms_web = !self.after.site && (self.has_check || self.before.site);
        let is_breaking = matches!(self.migration, Migration::Breaking | Migration::BreakingAtStart);
        let leaves_admin_behind = matches!(self.extra, Extra::Hotfix) && self.has_second_site && is_breaking;
        harms_web || leaves_admin_behind || matches!(self.extra, Extra::DependencyCrashes | Extra::SecondJobOfSiteFails)
    }

    const fn gets_worse(self) -> bool {
        self.harms_site() || self.has_second_job() || (self.before.worker && !self.after.worker)
    }

    const fn is_mending(self) -> bool {
        !self.before.site && self.after.site
    }

    /// Returns whether the worker counts for the exit code. One that has failed before, and does not change, does not.
    fn judges_worker(self) -> bool {
        self.extra != Extra::Hotfix || self.before.worker
    }

    fn sites(self) -> &'static [&'static str] {
        if self.has_second_site { &["web", "admin"] } else { &["web"] }
    }

    /// Returns the specs that version 1 or 2 writes, in order.
    fn specs(self, version: u8) -> Vec<Spec> {
        let is_first = version == 1;
        let health = if is_first { Health { site: true, worker: true } } else { self.after };
        let mut specs = Vec::new();
        if self.has_cache() {
            let crashes = !is_first && self.extra == Extra::DependencyCrashes;
            specs.push(server("cache", !crashes));
        }
        if self.has_job() {
            specs.push(job("migrate", 0));
        }
        if self.has_second_job() {
            specs.push(job("seed", i32::from(!is_first)));
        }
        let is_whole = is_first || self.extra != Extra::Hotfix;
        if is_whole {
            specs.push(server("worker", health.worker));
        }
        specs.push(self.site("web", health.site));
        if is_whole && self.has_second_site {
            specs.push(self.site("admin", true));
        }
        specs.into_iter().map(|spec| self.with_dependencies(spec).env(&format!("V={version}"))).collect()
    }

    fn with_dependencies(self, spec: Spec) -> Spec {
        let name = spec.0.annotations.name.as_str();
        let mut dependencies = Vec::new();
        if self.has_cache() && name == "web" {
            dependencies.push("cache");
        }
        if self.has_job() && name != "migrate" && name != "cache" {
            dependencies.push("migrate");
        }
        let needs_seed = match self.extra {
            Extra::SecondJobFails => name == "worker",
            Extra::SecondJobOfSiteFails => self.sites().last() == Some(&name),
            _ => false,
        };
        if needs_seed {
            dependencies.push("seed");
        }
        if dependencies.is_empty() { spec } else { spec.label("skep.depends-on", &dependencies.join(",")) }
    }

    /// Returns a site. With a health check, a version that does not work fails that too.
    fn site(self, name: &str, works: bool) -> Spec {
        let program = match (self.has_check, works) {
            (false, _) => SERVE,
            (true, true) => Program::Healthy { after_ms: 3000 },
            (true, false) => Program::NeverHealthy { after_ms: 10_000 },
        };
        let spec = in_shop(Spec::replicated(name, 1)).runs(program).label("skep.route", &format!("{name}.test:80"));
        let spec = spec.container(|container| {
            if let Some(check) = &mut container.healthcheck {
                check.start_period_ms = 5000;
                check.interval_ms = 2000;
            }
        });
        if self.has_data && name == "web" {
            spec.volume_of_shop("uploads").updates(UpdateOrder::StopFirst, 1, FailureAction::Pause)
        } else {
            spec.updates(UpdateOrder::StartFirst, 1, FailureAction::Pause)
        }
    }

    /// Returns what a task answers.
    fn status(self, task: &Task, has_bad_data: bool, is_migrated: bool) -> u16 {
        let is_web = task.service_annotations.name == "web";
        let works = if is_new(task) { self.after.site || !is_web } else { !(is_migrated || (has_bad_data && is_web)) };
        if works { 200 } else { 500 }
    }
}

fn in_shop(spec: Spec) -> Spec {
    spec.label(STACK_LABEL, "shop").label("skep.unhealthy", "keep").constraint("node.hostname==n3")
}

fn server(name: &str, works: bool) -> Spec {
    let spec = in_shop(Spec::replicated(name, 1)).runs(if works { SERVE } else { CRASH });
    spec.updates(UpdateOrder::StopFirst, 1, FailureAction::Pause)
}

fn job(name: &str, code: i32) -> Spec {
    in_shop(Spec::job(name, 1, 1)).runs(Program::Exit { after_ms: 2500, code }).restart(RestartCondition::None, 0, 0)
}

fn is_new(task: &Task) -> bool {
    task.spec.container().unwrap().env.contains(&"V=2".to_owned())
}

impl Shop {
    /// Deploys the first version, and breaks what fails before the second.
    fn open(case: Case) -> Self {
        let mut shop = Self {
            world: swarm_with_entry_nodes(),
            case,
            has_bad_data: false,
            is_migrated: false,
            has_written_web: false,
            found_by_undo: None,
            last_seen: Working::new(),
            has_served_errors: false,
        };
        assert_eq!(shop.deploy(1, Disturbance::None), Exit::Succeeded, "{case:?}");
        shop.has_bad_data = !case.before.site;
        if !case.before.worker {
            shop.world.update(&server("worker", false).env("V=1"));
        }
        shop.run(3000);
        shop
    }

    /// Deploys version 1 or 2, and runs until the leader has finished.
    fn deploy(&mut self, version: u8, disturbance: Disturbance) -> Exit {
        let command = Command::new(version.into()).up(&mut self.world, &self.case.specs(version));
        let revisions_before = history(&self.world).revisions.len();
        let deadline_ms = self.world.now_ms + TIME_LIMIT_MS;
        let mut last_step = None;
        let mut seen_writes = 0;
        while lease(&self.world).is_some() {
            assert!(self.world.now_ms < deadline_ms, "{:?}: {:?}", command.rollout(&self.world).waiting, self.case);
            self.run_watching(STEP_MS, |world| {
                if std::mem::replace(&mut seen_writes, world.writes) != world.writes {
                    disturb(world, command, disturbance, &mut last_step);
                }
            });
        }
        let outcome = history(&self.world).revisions[revisions_before].outcome;
        if disturbance != Disturbance::Interruption {
            assert_eq!(
                command.end(&self.world).trouble.is_none(),
                outcome == DeployOutcome::Succeeded,
                "{:?}",
                self.case
            );
        }
        if outcome == DeployOutcome::Succeeded { Exit::Succeeded } else { Exit::Failed }
    }

    fn run(&mut self, span_ms: u64) {
        self.run_watching(span_ms, |_| {});
    }

    fn run_watching(&mut self, span_ms: u64, mut watch: impl FnMut(&mut World)) {
        for _ in 0..span_ms / STEP_MS {
            self.world.run_watching(STEP_MS, &mut watch);
            self.is_migrated |= match self.case.migration {
                Migration::None | Migration::Compatible => false,
                Migration::Breaking => self.has_new_task("migrate", TaskState::Complete),
                Migration::BreakingAtStart => self.has_new_task("web", TaskState::Running),
            };
            self.has_written_web |= self.world.tasks("web").iter().any(is_new);
            report_visits(&mut self.world, |task| self.case.status(task, self.has_bad_data, self.is_migrated));
            self.watch_undo();
        }
    }

    fn has_new_task(&self, service: &str, state: TaskState) -> bool {
        self.world.tasks(service).iter().any(|task| is_new(task) && task.status.state == state)
    }

    fn watch_undo(&mut self) {
        if lease(&self.world).is_some_and(|lease| lease.purpose.restores().is_some()) {
            let found = self.found_by_undo.get_or_insert_with(|| self.last_seen.clone()).clone();
            self.has_served_errors |= found.iter().any(|(site, worked)| *worked && self.answer(site) == Some(500));
        }
        self.last_seen = self.working();
    }

    /// Returns the best answer of the site's tasks, because the entry nodes prefer a task that works.
    fn answer(&self, service: &str) -> Option<u16> {
        let serving = self.world.serving(service);
        let tasks = self.world.tasks(service).into_iter().filter(|task| serving.contains(&task.id));
        tasks.map(|task| self.case.status(&task, self.has_bad_data, self.is_migrated)).min()
    }

    fn working(&self) -> Working {
        self.case.sites().iter().map(|site| (*site, self.answer(site) == Some(200))).collect()
    }

    /// Returns what each service runs. A rollback may restart a service or hold a job, which makes no other version.
    fn specs(&self) -> BTreeMap<String, TaskSpec> {
        let state = self.world.state();
        state
            .services()
            .map(|service| (service.spec.annotations.name.clone(), comparable(&service.spec).task))
            .collect()
    }

    /// Watches the worker for longer than a restart takes.
    fn worker_stays_up(&mut self) -> bool {
        let serving = self.world.serving("worker");
        self.run(6000);
        !serving.is_empty() && self.world.serving("worker") == serving
    }
}

/// Does to a running deploy what `disturbance` says. `last_step` is what the leader had stored at the last call.
fn disturb(world: &mut World, command: Command, disturbance: Disturbance, last_step: &mut Option<serde_json::Value>) {
    let Some(lease) = lease(world) else { return };
    match disturbance {
        Disturbance::None => {
            let has_failed = command.rollout(world).journal.iter().any(|entry| matches!(entry, Entry::Failed(_)));
            if has_failed && !lease.has_read_output {
                command.send(world, LeaseAction::Renew);
            }
        }
        Disturbance::KillAndElections => {
            let mut step = command.rollout(world).progress;
            step["time_left_ms"].take();
            if last_step.replace(step.clone()) != Some(step) {
                world.change_leader(0);
            }
        }
        Disturbance::Interruption => {
            if command.is_applied(world) && !lease.is_abandoned {
                command.interrupt(world);
            }
        }
    }
}

fn check(case: Case) {
    let outcome = play(case);
    if case.disturbance == Disturbance::KillAndElections {
        assert_eq!(outcome, play(Case { disturbance: Disturbance::None, ..case }), "{case:?}");
    }
}

/// Plays one case and judges it.
fn play(case: Case) -> Outcome {
    let mut shop = Shop::open(case);
    let former_specs = shop.specs();
    let exit = shop.deploy(2, case.disturbance);
    let worker_works = shop.worker_stays_up();
    let working = shop.working();

    // The first rule: an undo takes no working site down, unless it is taken back.
    for (site, worked) in shop.found_by_undo.iter().flatten() {
        assert!(working[site] || !worked, "the undo has left {site} worse than it found it: {case:?}");
    }
    assert!(shop.is_migrated || !shop.has_served_errors, "the undo has taken a site down for a while: {case:?}");

    // The second rule: exit code 0 means that all works, and only what has got worse is undone.
    if exit == Exit::Succeeded {
        let does_all_work = working.values().all(|works| *works) && (worker_works || !case.judges_worker());
        assert!(does_all_work, "exit code 0 hides a failure: {case:?}");
    }
    let is_good = !case.gets_worse() && case.after.site && (case.after.worker || !case.judges_worker());
    assert_eq!(exit == Exit::Succeeded, is_good, "{case:?}");
    let was_undone = shop.found_by_undo.is_some();
    assert!(case.gets_worse() || !was_undone, "a deploy that has made nothing worse was undone: {case:?}");

    // The third rule: the stack ends with the specs of exactly one deploy. An interrupted one may not be written whole.
    let is_former = shop.specs() == former_specs;
    let is_deployed = |spec: &Spec| {
        let task = &shop.specs()[&spec.0.annotations.name];
        task.container().map(|container| &container.env) == spec.0.task.container().map(|container| &container.env)
    };
    let is_interrupted = case.disturbance == Disturbance::Interruption;
    let is_cut_short = is_interrupted && (case.has_second_job() || case.extra == Extra::DependencyCrashes);
    assert!(is_former || case.specs(2).iter().all(is_deployed) || is_cut_short, "two versions are mixed: {case:?}");
    let state = shop.world.state();
    let runs_new_task = state.all_tasks().any(|task| is_new(task) && task.is_wanted() && task.is_serving());
    assert!(!is_former || !runs_new_task, "a task of the undone deploy still serves: {case:?}");
    let is_job = |task: &&Task| task.job_iteration.is_some();
    assert!(state.all_tasks().filter(is_job).all(|task| task.status.state != TaskState::Shutdown), "{case:?}");

    if case.gets_worse() && !is_cut_short {
        check_choice(case, was_undone);
    }
    // What has got worse is mended, if the old code can still do that.
    if !shop.is_migrated {
        assert!(working["web"] || !case.before.site, "the site stays broken: {case:?}");
        assert!(worker_works || !case.before.worker || !was_undone, "the worker stays broken: {case:?}");
    } else if case.after.site && shop.has_written_web {
        assert!(working["web"], "the only version that works on the migrated data does not run: {case:?}");
    }
    let revisions = history(&shop.world).revisions.iter().map(|revision| revision.outcome).collect();
    Outcome { revisions, specs: shop.specs(), working }
}

/// Judges whether a deploy that has made something worse was rightly undone, or rightly left.
fn check_choice(case: Case, was_undone: bool) {
    let has_reason_to_stay = case.has_job() || case.is_mending();
    if has_reason_to_stay && !case.harms_site() {
        assert!(!was_undone, "a deploy was undone although the old code may not work: {case:?}");
    } else if !case.is_mending() {
        assert!(was_undone, "a harmful deploy stays: {case:?}");
    }
}

fn check_each(cases: impl Iterator<Item = Case>) {
    let failed = cases.filter(|case| catch_unwind(|| check(*case)).is_err()).count();
    assert_eq!(failed, 0, "the panics above name the cases");
}

/// The step is a prime, so the sample has each value of each condition with many values of the others.
fn sample() -> impl Iterator<Item = Case> {
    Case::all().into_iter().step_by(79)
}

#[test]
fn in_a_sample_of_the_combinations_only_what_has_got_worse_is_undone() {
    check_each(sample());
}

#[test]
fn a_wrong_order_of_steps_in_the_procedure_is_found() {
    for flaw in [Flaw::UndoBeforeJobsEnd, Flaw::EndBeforeLastWrite, Flaw::SitesBeforeServices] {
        // The later cases have the most steps.
        let mut cases = sample().collect::<Vec<_>>().into_iter().rev();
        let is_found = flaws::with(flaw, || cases.any(|case| catch_unwind(|| check(case)).is_err()));
        assert!(is_found, "{flaw:?}");
    }
}

#[test]
#[ignore = "takes minutes"]
fn in_all_combinations_only_what_has_got_worse_is_undone() {
    check_each(Case::all().into_iter());
}

const STEP_MS: u64 = 1000;

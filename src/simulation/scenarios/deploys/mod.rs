//! Promise 23 for all combinations of what works before and after a deploy. The judges see only what visitors get, and
//! whether the worker stays up.

mod command;

use std::collections::BTreeMap;
use std::panic::catch_unwind;

use self::command::{Command, Ending};
use super::visits::{report_visits, swarm_with_entry_nodes};
use super::*;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_manager::records;

#[derive(Clone, Copy, Debug)]
struct Case {
    before: Health,
    after: Health,
    migration: Migration,
    has_data: bool,
    has_check: bool,
    has_second_site: bool,
    is_killed: bool,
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

/// A swarm with the stack of one case.
struct Shop {
    world: World,
    case: Case,
    /// Whether the first version has met the data that makes `web` fail before the deploy.
    has_bad_data: bool,
    is_migrated: bool,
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
        let mut cases = Vec::new();
        for migration in migrations {
            for bits in 0..256 {
                let bit = |index: u32| bits >> index & 1 == 1;
                cases.push(Self {
                    before: Health { site: bit(0), worker: bit(1) },
                    after: Health { site: bit(2), worker: bit(3) },
                    migration,
                    has_data: bit(4),
                    has_check: bit(5),
                    has_second_site: bit(6),
                    is_killed: bit(7),
                });
            }
        }
        cases
    }

    const fn has_job(self) -> bool {
        matches!(self.migration, Migration::Compatible | Migration::Breaking)
    }

    const fn gets_worse(self) -> bool {
        // `web` has always passed its health check before, also if its site failed.
        let stops_running = self.has_check && !self.after.site;
        stops_running || (self.before.site && !self.after.site) || (self.before.worker && !self.after.worker)
    }

    fn sites(self) -> &'static [&'static str] {
        if self.has_second_site { &["web", "admin"] } else { &["web"] }
    }

    /// Returns the specs of version 1 or 2, with the job first.
    fn specs(self, version: u8) -> Vec<Spec> {
        let health = if version == 1 { Health { site: true, worker: true } } else { self.after };
        let mut servers = vec![self.site("web", health.site), worker(health.worker)];
        if self.has_second_site {
            servers.push(self.site("admin", true));
        }
        let mut specs = Vec::new();
        if self.has_job() {
            specs.push(in_shop(Spec::job("migrate", 1, 1)).restart(RestartCondition::None, 0, 0));
        }
        for spec in servers {
            specs.push(if self.has_job() { spec.label("skep.depends-on", "migrate") } else { spec });
        }
        specs.into_iter().map(|spec| spec.env(&format!("V={version}"))).collect()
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

fn worker(works: bool) -> Spec {
    let spec = in_shop(Spec::replicated("worker", 1)).runs(if works { SERVE } else { CRASH });
    spec.updates(UpdateOrder::StopFirst, 1, FailureAction::Pause)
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
            found_by_undo: None,
            last_seen: Working::new(),
            has_served_errors: false,
        };
        assert_eq!(Command::new(&mut shop, 1).up(&case.specs(1), false), Ending::Succeeded, "{case:?}");
        shop.has_bad_data = !case.before.site;
        if !case.before.worker {
            shop.world.update(&worker(false).env("V=1"));
        }
        shop.run(3000);
        shop
    }

    fn run(&mut self, span_ms: u64) {
        for _ in 0..span_ms / STEP_MS {
            self.world.run(STEP_MS);
            self.is_migrated |= match self.case.migration {
                Migration::None | Migration::Compatible => false,
                Migration::Breaking => self.has_new_task("migrate", TaskState::Complete),
                Migration::BreakingAtStart => self.has_new_task("web", TaskState::Running),
            };
            report_visits(&mut self.world, |task| self.case.status(task, self.has_bad_data, self.is_migrated));
            self.watch_undo();
        }
    }

    fn has_new_task(&self, service: &str, state: TaskState) -> bool {
        self.world.tasks(service).iter().any(|task| is_new(task) && task.status.state == state)
    }

    fn watch_undo(&mut self) {
        if self.lease().is_some_and(|lease| lease.purpose.restores().is_some()) {
            let found = self.found_by_undo.get_or_insert_with(|| self.last_seen.clone()).clone();
            self.has_served_errors |= found.iter().any(|(site, worked)| *worked && self.answer(site) == Some(500));
        }
        self.last_seen = self.working();
    }

    fn lease(&self) -> Option<StackLease> {
        records::get(&self.world.state(), "shop")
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

    /// Watches the worker for longer than a restart takes.
    fn worker_stays_up(&mut self) -> bool {
        let serving = self.world.serving("worker");
        self.run(6000);
        !serving.is_empty() && self.world.serving("worker") == serving
    }
}

/// Plays one case and judges it.
fn check(case: Case) {
    let mut shop = Shop::open(case);
    let ending = Command::new(&mut shop, 2).up(&case.specs(2), case.is_killed);
    let worker_works = shop.worker_stays_up();
    let working = shop.working();
    let was_undone = shop.found_by_undo.is_some();

    for (site, worked) in shop.found_by_undo.iter().flatten() {
        assert!(working[site] || !worked, "the undo has left {site} worse than it found it: {case:?}");
    }
    if case.migration != Migration::BreakingAtStart {
        assert!(!shop.has_served_errors, "the undo has taken a site down for a while: {case:?}");
    }
    if ending == Ending::Succeeded {
        assert!(working.values().all(|works| *works) && worker_works, "exit code 0 hides a failure: {case:?}");
    }
    assert!(case.gets_worse() || !was_undone, "a deploy that has made nothing worse was undone: {case:?}");
    assert_eq!(ending == Ending::Succeeded, case.after.site && case.after.worker, "{case:?}");

    // What has got worse is mended, if the old code can still do that.
    if !shop.is_migrated {
        assert!(working["web"] || !case.before.site, "the site stays broken: {case:?}");
        assert!(worker_works || !case.before.worker, "the worker stays broken: {case:?}");
    } else if case.after.site {
        assert!(working["web"], "the only version that works on the migrated data does not run: {case:?}");
    }
}

fn check_each(cases: impl Iterator<Item = Case>) {
    let failed = cases.filter(|case| catch_unwind(|| check(*case)).is_err()).count();
    assert_eq!(failed, 0, "the panics above name the cases");
}

/// The step is odd, so the sample has each value of each condition with many values of the others.
#[test]
fn in_a_sample_of_the_combinations_only_what_has_got_worse_is_undone() {
    check_each(Case::all().into_iter().step_by(11));
}

#[test]
#[ignore = "takes minutes"]
fn in_all_combinations_only_what_has_got_worse_is_undone() {
    check_each(Case::all().into_iter());
}

const STEP_MS: u64 = 1000;

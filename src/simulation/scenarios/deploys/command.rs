//! Plays `skep up` with the verdict and the plan of a rollback that the real command uses.

use std::collections::BTreeSet;

use super::{STEP_MS, Shop};
use crate::spec::Spec;
use skep_base::types::Revision;
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::handover::{Baseline, Handover};
use skep_base::types::workload::revision::{
    DeployOutcome, DeployStep, LeaseAction, Purpose, RevisionSpec, StackHistory,
};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_manager::control::workload::task_summary;
use skep_manager::https::judge;
use skep_manager::orchestrator::readiness;
use skep_manager::records;
use skep_manager::revisions::rollback::{RollbackPlan, SwarmSnapshot};
use skep_manager::verdict::{
    self, Comparison, Goal, Rules, ServiceFacts, Services, Site, SiteFacts, Sites, Target, Verdict, undo,
};

pub struct Command<'a> {
    shop: &'a mut Shop,
    lease: u64,
    comparison: Comparison,
    targets: Vec<Target>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// The exit code is 0, or the leader has recorded a success for the dead command.
    Succeeded,
    Failed,
}

impl<'a> Command<'a> {
    pub fn new(shop: &'a mut Shop, lease: u64) -> Self {
        Self { shop, lease, comparison: Comparison::default(), targets: Vec::new() }
    }

    /// Deploys `specs`. A command that `is_killed` dies after its last write, and the leader goes on.
    pub fn up(mut self, specs: &[Spec], is_killed: bool) -> Ending {
        self.send(LeaseAction::Begin(Purpose::Deploy), None);
        let undo_to = self.history().undo_target();
        let specs: Vec<ServiceSpec> = specs.iter().map(|spec| spec.0.clone()).collect();
        self.write(&specs, Handover { undo_to, ..Handover::default() }, Comparison::new);
        if is_killed {
            return self.await_leader();
        }

        let has_converged = self.await_services();
        if has_converged && self.await_sites() {
            return self.finish();
        }
        let written = self.comparison.changed.clone();
        if !has_converged && undo::may_spare(&self.comparison, &specs, &written) {
            let facts = self.site_facts();
            self.comparison.go_on(&facts);
            self.await_services();
            self.await_sites();
        }
        let spared = undo::spared(&self.comparison, &self.site_facts(), &written);
        if !self.roll_back(undo_to.unwrap(), Handover { spared, ..Handover::default() }) {
            let spared = undo::stay_undone(self.comparison.worse_service().unwrap(), &specs);
            let deployed = self.history().current().unwrap();
            self.roll_back(deployed, Handover { spared, is_taking_back: true, ..Handover::default() });
        }
        self.finish();
        Ending::Failed
    }

    /// Notes the baseline, and writes the specs. Each waits for the job before it.
    fn write(&mut self, specs: &[ServiceSpec], mut work: Handover, compare: NewComparison) {
        let names: BTreeSet<String> = specs.iter().map(|spec| spec.annotations.name.clone()).collect();
        self.ask_for_visits();
        self.comparison = compare(verdict::baseline(&self.site_facts(), &BTreeSet::new()), names.clone());
        for spec in self.site_facts().stack {
            let facts = self.service_facts(&spec.annotations.name);
            self.comparison.note_service(&facts, None);
        }
        work.baseline = self.comparison.before.clone();
        work.unwritten = names;
        work.time_limit_ms = TIME_LIMIT_MS;
        self.send(LeaseAction::Renew, Some(work));

        self.targets.clear();
        for spec in specs {
            let world = &mut self.shop.world;
            let written: Revision = world.state().revision();
            if world.try_update(&Spec(spec.clone())).is_err() {
                world.create(&Spec(spec.clone()));
            }
            self.targets.push(Target {
                service: spec.annotations.name.clone(),
                goal: Goal::Update,
                written: Some(written),
            });
            if spec.mode.is_job() {
                assert!(self.await_services());
            }
        }
    }

    /// Returns false if a site has got worse by the rollback.
    fn roll_back(&mut self, to: u64, work: Handover) -> bool {
        let state = self.shop.world.state();
        let history = self.history();
        let keys = history.specs_of(to).map(|kept| RevisionSpec::key_of("shop", &kept.service, kept.first));
        let specs = keys.map(|key| records::get(&state, &key).unwrap()).collect();
        let mut present = SwarmSnapshot { spared: work.spared.clone(), ..SwarmSnapshot::default() };
        for service in state.services() {
            present.services.push(self.shop.world.summary(&service.spec.annotations.name));
        }
        present.tasks.extend(state.all_tasks().cloned());
        let plan = RollbackPlan::new(&history, to, specs, &present).unwrap();
        let writes: Vec<_> =
            plan.restores.iter().filter(|restore| restore.is_write()).map(|it| it.spec.clone()).collect();

        self.send(LeaseAction::RollBack(to), Some(work.clone()));
        self.write(&writes, work, Comparison::of_undo);
        self.await_services() && self.await_sites()
    }

    /// Returns false if a service has got worse.
    fn await_services(&mut self) -> bool {
        let mut services = Services::new(Rules::UP);
        self.poll(|command| {
            let facts: Vec<_> = command.targets.iter().map(|target| command.service_facts(&target.service)).collect();
            services.judge(command.shop.world.now_ms, &command.targets, &facts, &mut command.comparison)
        })
    }

    /// Returns false if a site has got worse.
    fn await_sites(&mut self) -> bool {
        self.ask_for_visits();
        let mut sites = Sites::new(self.shop.world.now_ms);
        self.poll(|command| sites.judge(command.shop.world.now_ms, &command.site_facts(), &mut command.comparison))
    }

    fn poll(&mut self, mut judge: impl FnMut(&mut Self) -> Verdict) -> bool {
        for _ in 0..TIME_LIMIT_MS / STEP_MS {
            match judge(self) {
                Verdict::Good => return true,
                Verdict::Failed(_) => return false,
                Verdict::Waiting { .. } | Verdict::Watching => self.pause(),
            }
        }
        panic!("the verdict stays open: {:?}: {:?}", judge(self), self.shop.case);
    }

    fn finish(&mut self) -> Ending {
        let has_failed = self.comparison.unmended().is_some() || self.comparison.worse_service().is_some();
        self.send(LeaseAction::Finish(if has_failed { DeployOutcome::Failed } else { DeployOutcome::Succeeded }), None);
        if has_failed { Ending::Failed } else { Ending::Succeeded }
    }

    fn await_leader(&mut self) -> Ending {
        let revisions_before = self.history().revisions.len();
        let deadline_ms = self.shop.world.now_ms + TIME_LIMIT_MS;
        while self.shop.lease().is_some() {
            assert!(self.shop.world.now_ms < deadline_ms, "the leader does not finish: {:?}", self.shop.case);
            self.shop.run(STEP_MS);
        }
        let outcome = self.history().revisions[revisions_before].outcome;
        if outcome == DeployOutcome::Succeeded { Ending::Succeeded } else { Ending::Failed }
    }

    fn ask_for_visits(&mut self) {
        self.send(LeaseAction::Visit, None);
        self.shop.run(STEP_MS);
    }

    fn pause(&mut self) {
        self.shop.run(STEP_MS);
        // A renewal at each step would only slow the test down.
        if (self.shop.world.now_ms / STEP_MS).is_multiple_of(4) {
            self.send(LeaseAction::Renew, None);
        }
    }

    fn send(&mut self, action: LeaseAction, handover: Option<Handover>) {
        let step = serde_json::json!(DeployStep { handover, ..DeployStep::new(self.lease, action) }).to_string();
        self.shop.world.try_write(WorkloadWrite::Deploy { stack: "shop".to_owned(), step }).unwrap();
    }

    fn history(&self) -> StackHistory {
        records::get(&self.shop.world.state(), "shop").unwrap_or_default()
    }

    fn service_facts(&self, name: &str) -> ServiceFacts {
        let world = &self.shop.world;
        let summary = world.summary(name);
        let state = world.state();
        let tasks = world.tasks(name).iter().map(|task| task_summary(&state, task)).collect();
        ServiceFacts { readiness: readiness::of(world.wall_ms(), &state, &summary.service), summary, tasks }
    }

    fn site_facts(&self) -> SiteFacts {
        let state = self.shop.world.state();
        let mut routes_of = judge::routes(&state, self.shop.world.wall_ms());
        let mut facts = SiteFacts::default();
        for service in state.services() {
            facts.sites.extend(routes_of(service).into_iter().map(|route| Site::new(route, &service.spec)));
            facts.stack.push(service.spec.clone());
        }
        facts
    }
}

type NewComparison = fn(Baseline, BTreeSet<String>) -> Comparison;

/// No case may need the ten minutes of a slow start.
const TIME_LIMIT_MS: u64 = 240_000;

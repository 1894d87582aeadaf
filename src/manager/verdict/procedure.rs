//! The procedure of a deploy: judging it, going on after a failure, undoing it, and taking the undo back.
//!
//! [`Procedure`] says which [`Step`] is next. Its driver (`rollout`) carries that step out, and reports an [`Event`].
//! The driver stores the procedure after each step, so a new leader makes the same choices.
//!
//! ```text
//! Write -> JudgeServices -> JudgeSites -> LookAgain -> End
//!   ^            ^     something gets worse
//!   |            |              v
//!   |            `--------- AwaitJobs ---> Undo -> Write -> ... -> End
//!   |   the sites must decide   |                  a site gets worse
//!   `------ the deploy stays ---'                  `-> TakeBack -> Write -> ... -> End
//! ```
//!
//! A stack runs one revision, so a failed deploy is undone whole, or stays whole. It stays only for a [`Reason`]. The
//! choice is made again after each further failure, so a deploy that breaks a site as it goes on is undone after all.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Comparison;
use crate::settings::{self, dependencies};
use skep_base::sys::flaws::{self, Flaw};
use skep_base::types::labels::{ASKS_FOR_ROLLBACK, DEPENDS_ON};
use skep_base::types::object::ServiceSpec;
use skep_base::types::workload::https::route;

/// The progress of one deploy. It reads no clock and does no I/O.
#[derive(Debug, Serialize, Deserialize)]
pub struct Procedure {
    phase: Phase,
    step: Step,
    /// Whether there is a revision to which a failed deploy may return.
    may_undo: bool,
    has_failed: bool,
    /// Whether the deploy cannot be finished, so that no reason lets it stay.
    must_undo: bool,
    knowledge: Knowledge,
    /// How many failures the comparison had noted at the last one.
    known_failures: usize,
}

impl Default for Procedure {
    fn default() -> Self {
        Self::new(Phase::Deploy, false)
    }
}

/// Which specs are being written and judged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// They are those that the user has asked for, in a deploy or in a rollback.
    #[default]
    Deploy,
    /// They are those that ran before the failed deploy.
    Undo,
    /// They are those of the failed deploy again.
    TakeBack,
}

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Write those services of the phase that are not written yet, each after its dependencies.
    Write,
    /// Wait for the verdict of [`Services`](super::Services).
    JudgeServices,
    /// Ask for new visits, and wait for the verdict of [`Sites`](super::Sites).
    JudgeSites,
    /// Take the [last look](super::last_look) at the services.
    LookAgain,
    /// Wait until no job of the deploy runs, and report [`Event::JobsEnded`].
    AwaitJobs,
    /// Plan the return to the former revision, and begin a comparison for [`Phase::Undo`].
    Undo,
    /// Plan the return to the failed deploy, and begin a comparison for [`Phase::TakeBack`].
    TakeBack,
    End(Ending),
}

/// How a step has ended.
#[derive(Debug)]
pub enum Event {
    Done,
    /// The verdict has failed, and the comparison has noted what has got worse.
    Worsened,
    /// A spec cannot be deployed, for example because the swarm has refused it.
    Refused,
    JobsEnded(Situation),
    /// The step was given up, for example because a person would have to confirm it.
    Stopped,
}

/// What the choice between staying and undoing needs besides the comparison.
#[derive(Debug)]
pub struct Situation {
    /// The present specs of the stack's services.
    pub stack: Vec<ServiceSpec>,
    /// The specs that the deploy has yet to write.
    pub unwritten: Vec<ServiceSpec>,
    /// A job that may have migrated the data in this deploy, and that has completed.
    pub completed_job: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// All that was judged works.
    Succeeded,
    /// Nothing has got worse, but something fails as it did before.
    Unmended,
    /// Something has got worse, and there is no revision to return to.
    Failed,
    /// Something has got worse, and the deploy stays all the same.
    Stays(Reason),
    /// The former revision runs again, and works.
    Undone,
    /// The former revision runs again, and something still fails.
    UndoneInVain,
    /// A site did not work with the former revision, so the failed deploy runs again.
    TakenBack,
    /// The procedure has stopped in the middle of its [phase](Procedure::phase).
    Stopped,
}

/// Why a failed deploy is not undone. Each reason holds only while no site has got worse.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The site at this address has failed before the deploy, and works now.
    MendedSite(String),
    /// This job has completed, so the former code may fail on the data. No service of a site has got worse either.
    CompletedJob(String),
}

/// How much of the deploy has been judged since its last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Knowledge {
    Nothing,
    Sites,
    Everything,
}

impl Procedure {
    /// Returns a procedure at the first step of `phase`.
    pub const fn new(phase: Phase, may_undo: bool) -> Self {
        Self {
            phase,
            step: Step::Write,
            may_undo,
            has_failed: false,
            must_undo: false,
            knowledge: Knowledge::Nothing,
            known_failures: 0,
        }
    }

    pub const fn phase(&self) -> Phase {
        self.phase
    }

    pub const fn step(&self) -> &Step {
        &self.step
    }

    /// Takes the end of the present step, and chooses the next.
    pub fn advance(&mut self, event: Event, comparison: &mut Comparison) {
        if self.step == Step::JudgeSites {
            self.knowledge = self.knowledge.max(Knowledge::Sites);
        }
        self.step = match event {
            Event::Done => self.after_success(comparison),
            Event::Worsened => {
                // A failure that names nothing new would come again at each round.
                self.must_undo |= comparison.failure_count() == self.known_failures;
                self.known_failures = comparison.failure_count();
                self.after_failure(comparison)
            }
            Event::Refused => {
                self.must_undo = true;
                self.after_failure(comparison)
            }
            Event::JobsEnded(situation) => self.choose(&situation, comparison),
            Event::Stopped => Step::End(Ending::Stopped),
        };
    }

    fn after_success(&mut self, comparison: &Comparison) -> Step {
        match self.step {
            Step::Write if flaws::has(Flaw::SitesBeforeServices) => Step::JudgeSites,
            Step::Write => Step::JudgeServices,
            Step::JudgeServices => Step::JudgeSites,
            Step::JudgeSites if comparison.focus.is_some() => Step::AwaitJobs,
            Step::JudgeSites => Step::LookAgain,
            Step::LookAgain => self.conclude(comparison),
            Step::Undo => self.begin(Phase::Undo),
            Step::TakeBack => self.begin(Phase::TakeBack),
            Step::AwaitJobs | Step::End(_) => self.step.clone(),
        }
    }

    fn begin(&mut self, phase: Phase) -> Step {
        *self = Self::new(phase, false);
        Step::Write
    }

    /// Returns the step after all services of the phase were written and judged.
    fn conclude(&mut self, comparison: &Comparison) -> Step {
        self.knowledge = Knowledge::Everything;
        let is_unmended = comparison.unmended().is_some();
        match self.phase {
            Phase::Deploy if self.has_failed => Step::AwaitJobs,
            Phase::Deploy if is_unmended => Step::End(Ending::Unmended),
            Phase::Deploy => Step::End(Ending::Succeeded),
            Phase::Undo if is_unmended => Step::End(Ending::UndoneInVain),
            Phase::Undo => Step::End(Ending::Undone),
            Phase::TakeBack => Step::End(Ending::TakenBack),
        }
    }

    fn after_failure(&mut self, comparison: &Comparison) -> Step {
        self.has_failed = true;
        match self.phase {
            Phase::Deploy if !self.may_undo => Step::End(Ending::Failed),
            Phase::Deploy if flaws::has(Flaw::UndoBeforeJobsEnd) => Step::Undo,
            Phase::Deploy => Step::AwaitJobs,
            Phase::Undo if comparison.worse_site().is_some() => Step::TakeBack,
            Phase::Undo | Phase::TakeBack => Step::End(Ending::Stopped),
        }
    }

    /// Chooses what becomes of a failed deploy, or first judges what that depends on.
    fn choose(&mut self, situation: &Situation, comparison: &mut Comparison) -> Step {
        comparison.focus = None;
        let reason = if self.must_undo { None } else { reason_to_stay(situation, comparison) };
        if let Some(reason) = reason {
            if self.knowledge == Knowledge::Everything || flaws::has(Flaw::EndBeforeLastWrite) {
                return Step::End(Ending::Stays(reason));
            }
            self.knowledge = Knowledge::Nothing;
            return Step::Write;
        }

        // Only the sites can show that the deploy has mended one. After a job, the undo must know which of them work
        // with the new code, because it is taken back only if it breaks such a site.
        let has_failing_site = !comparison.before.failing_sites.is_empty();
        let needs_sites = has_failing_site || situation.completed_job.is_some();
        if needs_sites && self.knowledge == Knowledge::Nothing && !self.must_undo {
            comparison.focus = Some(behind_undecided_sites(&situation.stack, comparison));
            return Step::JudgeServices;
        }
        Step::Undo
    }
}

/// Writes a clause that can follow "because".
impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MendedSite(address) => write!(formatter, "it has mended {address}, and no site has got worse"),
            Self::CompletedJob(job) => {
                write!(formatter, "the job {job} may have migrated the data, and no site has got worse")
            }
        }
    }
}

fn reason_to_stay(situation: &Situation, comparison: &Comparison) -> Option<Reason> {
    if comparison.worse_site().is_some() {
        return None;
    }
    let mut planned = situation.unwritten.clone();
    let is_replaced = |old: &ServiceSpec| situation.unwritten.iter().any(|new| name(new) == name(old));
    planned.extend(situation.stack.iter().filter(|spec| !is_replaced(spec)).cloned());
    if planned.iter().any(|spec| is_failed_check(spec, &planned, comparison)) {
        return None;
    }
    let waits_for_failure =
        |spec: &&ServiceSpec| dependencies::of(name(spec), &planned).iter().any(|name| comparison.has_got_worse(name));
    let blocked: Vec<&ServiceSpec> = situation.unwritten.iter().filter(waits_for_failure).collect();
    // To go on would run such a job, although it may rely on the one that has failed, as a migration relies on a dump.
    if blocked.iter().any(|spec| spec.mode.is_job() && !spec.runs_only_on_schedule()) {
        return None;
    }

    // If the new code of a site was never written, the deploy is hardly what has mended that site.
    if let Some(address) = comparison.mended_site()
        && !blocked.iter().any(|spec| addresses(spec).contains(address))
    {
        return Some(Reason::MendedSite(address.to_owned()));
    }
    let job = situation.completed_job.clone()?;
    let has_harmed_site = services_of_sites(&planned).iter().any(|name| comparison.has_got_worse(name));
    if has_harmed_site { None } else { Some(Reason::CompletedJob(job)) }
}

/// Returns whether `job` is the user's own check of a site, and has failed. That site has then got worse, unless it had
/// failed before.
fn is_failed_check(job: &ServiceSpec, stack: &[ServiceSpec], comparison: &Comparison) -> bool {
    let labels = &job.annotations.labels;
    if !job.mode.is_job() || !comparison.has_got_worse(name(job)) || ASKS_FOR_ROLLBACK.of(labels) == Some(true) {
        return false;
    }
    let dependencies = DEPENDS_ON.of(labels);
    let mut checked = stack.iter().filter(|spec| dependencies.contains_key(name(spec)) && has_route(spec));
    checked.any(|site| !addresses(site).is_subset(&comparison.before.failing_sites))
}

/// Returns the services that have a site, and those that they depend on. In a stack without routes, a published port
/// counts as a site.
fn services_of_sites(stack: &[ServiceSpec]) -> BTreeSet<String> {
    let has_routes = stack.iter().any(has_route);
    let mut names = BTreeSet::new();
    for spec in stack {
        let has_site = if has_routes { has_route(spec) } else { !settings::ports(spec).is_empty() };
        if has_site {
            names.insert(spec.annotations.name.clone());
            names.extend(dependencies::of(&spec.annotations.name, stack));
        }
    }
    names
}

/// Returns the services that must have converged before the sites are judged. A site that has worked needs none
/// once its own service has failed, or one that this depends on. Its new tasks might otherwise be awaited until their deadline.
fn behind_undecided_sites(stack: &[ServiceSpec], comparison: &Comparison) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for spec in stack.iter().filter(|spec| has_route(spec)) {
        let name = name(spec);
        let may_be_mended = !addresses(spec).is_disjoint(&comparison.before.failing_sites);
        if may_be_mended || !comparison.has_lost_site_of(name, stack) {
            names.extend(dependencies::behind_sites_of(name, stack));
        }
    }
    // The jobs have ended, and start no retry now.
    for job in stack.iter().filter(|spec| spec.mode.is_job()) {
        names.remove(&job.annotations.name);
    }
    names
}

fn has_route(spec: &ServiceSpec) -> bool {
    route::is_routed(&spec.annotations.labels)
}

fn addresses(spec: &ServiceSpec) -> BTreeSet<String> {
    route::of(&spec.annotations.labels).iter().map(|route| route.address()).collect()
}

fn name(spec: &ServiceSpec) -> &str {
    &spec.annotations.name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Fault;
    use skep_base::types::object::ServiceMode;

    /// Returns a spec. A name that begins with `job` is that of a job, and `web` has a site.
    fn spec(name: &str, depends_on: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations.name = name.to_owned();
        if name.starts_with("job") {
            spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        }
        if name == "web" {
            spec.annotations.labels.insert("skep.route".to_owned(), "shop.test:80".to_owned());
        }
        if !depends_on.is_empty() {
            spec.annotations.labels.insert("skep.depends-on".to_owned(), depends_on.to_owned());
        }
        spec
    }

    /// Returns the step after `job2` has failed, once `job1` has completed and the sites are judged.
    fn check(unwritten: Vec<ServiceSpec>, mended_site: Option<&str>) -> Step {
        let mut comparison = Comparison::default();
        comparison.give_up_on(Fault { service: "job2".to_owned(), reason: String::new(), task: None, hint: None });
        comparison.mended_site = mended_site.map(str::to_owned);
        let mut procedure = Procedure { knowledge: Knowledge::Sites, ..Procedure::new(Phase::Deploy, true) };
        procedure.advance(Event::Worsened, &mut comparison);
        let stack = vec![spec("job1", ""), spec("job2", "job1"), spec("web", "job1")];
        let situation = Situation { stack, unwritten, completed_job: Some("job1".to_owned()) };
        procedure.advance(Event::JobsEnded(situation), &mut comparison);
        procedure.step
    }

    #[test]
    fn a_deploy_goes_on_past_a_failed_job_unless_another_job_or_a_site_waits_for_it() {
        for mended_site in [None, Some("shop.test")] {
            assert_eq!(check(vec![spec("worker", "job2"), spec("job3", "job1")], mended_site), Step::Write);
            assert_eq!(check(vec![spec("job3", "job2")], mended_site), Step::Undo);
            assert_eq!(check(vec![spec("worker", "job2"), spec("job3", "worker")], mended_site), Step::Undo);
            assert_eq!(check(vec![spec("web", "job2")], mended_site), Step::Undo);
        }
    }
}

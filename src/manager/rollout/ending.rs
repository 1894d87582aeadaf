//! Ends a run: says what its command prints, records its revision, and leaves a finding if the stack needs a person.

use super::Look;
use super::run::Run;
use super::undo::how_to_inspect;
use crate::revisions;
use crate::revisions::plan::Scrutiny;
use crate::verdict::procedure::{Ending, Phase};
use skep_base::types::names::name_list;
use skep_base::types::record::StoredRecord;
use skep_base::types::workload::revision::{DeployOutcome, LeaseAction, Purpose, StackHistory};
use skep_base::types::workload::rollout::{End, Trouble};
use skep_base::types::{Code, Operation, Status};

/// What the stack's history says of a run.
enum Sequel {
    None,
    /// A person must choose between another deploy and a rollback, for this reason.
    NeedsChoice(String),
    /// No rollback would help, for this reason.
    NeedsDeploy(String),
}

impl Run {
    /// Ends a run whose procedure has ended.
    pub(super) fn conclude(&mut self, look: &mut Look<'_>, ending: &Ending) {
        self.warn_of_stop();
        if matches!(ending, Ending::Succeeded | Ending::Unmended | Ending::Stays(_)) {
            self.report_left_alone(look);
        }
        let unmended = self.progress.attempt.comparison.unmended().cloned().map(Trouble::Service);
        let has_harmed = !self.progress.troubles.is_empty();
        let note = if has_harmed {
            self.describe_failure(look, ending, unmended.as_ref())
        } else if unmended.is_some() && look.lease.purpose == Purpose::Deploy {
            Some("the deploy stays, because nothing has got worse".to_owned())
        } else {
            None
        };
        let left_out = self.progress.attempt.left_out.as_ref().map(|name| {
            let why = format!("{name} was left out, because somebody has changed it meanwhile");
            Trouble::from(Status::new(Code::Aborted, why).with_hint("run the command again to write it"))
        });
        let is_cut_short = left_out.is_some() || (look.lease.is_abandoned && self.first_unwritten().is_some());
        let trouble = self.progress.troubles.first().cloned().or(unmended).or(left_out);

        let sequel = self.sequel(look, ending);
        let outcome = match (ending, &trouble) {
            (Ending::Undone, _) => DeployOutcome::Succeeded,
            (Ending::Succeeded | Ending::Unmended | Ending::Stays(_), _) if is_cut_short => DeployOutcome::Interrupted,
            (_, None) if self.plan.scrutiny == Scrutiny::None && !self.plan.is_restart => DeployOutcome::Detached,
            (_, None) => DeployOutcome::Succeeded,
            (_, Some(_)) if self.plan.is_restart => DeployOutcome::Interrupted,
            (_, Some(_)) => DeployOutcome::Failed,
        };
        self.end(look, outcome, sequel, End { trouble, note, has_harmed, revision: None });
    }

    /// Ends a run that has failed before its first write, or that was halted and leaves nothing to judge.
    pub(super) fn end_unchanged(&mut self, look: &mut Look<'_>) {
        let interrupted = || Status::new(Code::Aborted, "the command was interrupted").into();
        let trouble = match self.progress.troubles.first().cloned().unwrap_or_else(interrupted) {
            Trouble::Error { attempted, status } if attempted.is_empty() && look.lease.purpose == Purpose::Deploy => {
                Trouble::Error { attempted: format!("cannot deploy stack {}", look.lease.stack), status }
            }
            other => other,
        };
        self.end(
            look,
            DeployOutcome::Interrupted,
            self.gap().unwrap_or(Sequel::None),
            End { trouble: Some(trouble), ..End::default() },
        );
    }

    pub(super) fn end_for_rollback(&mut self, look: &mut Look<'_>, user: &str) {
        let sequel = Sequel::NeedsChoice(format!("{user} has ended it for a rollback"));
        let end = End { trouble: Some(revisions::ended(user).into()), ..End::default() };
        self.end(look, DeployOutcome::Interrupted, sequel, end);
    }

    /// Ends a run that cannot go on, wherever it is.
    pub(super) fn abort(&mut self, look: &mut Look<'_>, why: &str) {
        let end = End { trouble: Some(Status::new(Code::Aborted, why).into()), ..End::default() };
        self.end(look, DeployOutcome::Interrupted, Sequel::NeedsChoice(why.to_owned()), end);
    }

    /// Adds the operations that end the lease, which also remove the plan.
    fn end(&mut self, look: &mut Look<'_>, outcome: DeployOutcome, sequel: Sequel, mut end: End) {
        let Look { state, lease, .. } = look;
        let operations = match sequel {
            Sequel::None => revisions::end(state, lease, outcome),
            Sequel::NeedsChoice(why) => revisions::end_unfinished(state, lease, outcome, why),
            Sequel::NeedsDeploy(why) => revisions::end_until_deploy(state, lease, outcome, why),
        };
        let history = operations.iter().find_map(written_history).unwrap_or_else(|| look.history());
        end.revision = history.revisions.last().map(|newest| newest.number);

        let is_timeout =
            matches!(&end.trouble, Some(Trouble::Error { status, .. }) if status.code == Code::DeadlineExceeded);
        let is_refused = !self.progress.troubles.is_empty() && self.progress.attempt.written.is_empty() && !is_timeout;
        let action = match outcome {
            DeployOutcome::Interrupted if is_refused => LeaseAction::FinishRefused,
            outcome => LeaseAction::Finish(outcome),
        };
        look.note_lease_action(action);
        look.operations.extend(operations);
        self.rollout.end = Some(end);
    }

    /// Returns the clause that says what runs after something has got worse.
    fn describe_failure(&self, look: &Look<'_>, ending: &Ending, unmended: Option<&Trouble>) -> Option<String> {
        let stack = &look.lease.stack;
        let stays = |why: &str| format!("nothing was rolled back, and the services stay as they were deployed: {why}");
        let Some(to) = self.progress.undo_to else {
            return self
                .plan
                .rolls_back
                .then(|| stays(&format!("no earlier revision has run; {}", how_to_inspect(stack))));
        };
        let setback = self.progress.setback.as_ref().map(|setback| setback.why.clone());
        let why = setback.or(unmended.map(Trouble::clause)).unwrap_or_default();
        Some(match (ending, self.phase()) {
            (Ending::Stays(reason), _) => format!(
                "the whole deploy stays, because {reason}; deploy a fix, or go back with `skep rollback --to {to} {stack}`"
            ),
            (Ending::Undone, _) => self.describe_undo(to),
            (Ending::UndoneInVain, _) => {
                let mut text = format!("{}, but that has not mended it ({why})", self.describe_undo(to));
                if let Some(job) = &self.progress.completed_job {
                    text += &format!("; {job} has completed, so the old code may not fit the migrated data");
                }
                text
            }
            (Ending::TakenBack, _) => format!(
                "a site does not work with revision {to} any more, so the whole deploy stays; the old code may not fit \
                 the migrated data, so deploy a fix"
            ),
            (_, Phase::Deploy) => stays(&why),
            (_, Phase::Undo | Phase::TakeBack) => format!(
                "the rollback has not completed ({why}); `skep stack ps {stack}` shows what runs, and \
                 `skep stack rollback --to {to} {stack}` returns to the revision before the deploy"
            ),
        })
    }

    fn describe_undo(&self, to: u64) -> String {
        let Run { progress, plan, .. } = self;
        let mut text = format!("the stack was rolled back, and all its services run revision {to} again");
        if !progress.attempt.skipped.is_empty() {
            text += &format!(", except {}, which somebody has changed meanwhile", name_list(&progress.attempt.skipped));
        }
        if !progress.stopped.is_empty() {
            text += &format!("; as before the deploy, these are stopped: {}", name_list(&progress.stopped));
        }
        if !plan.new_volumes.is_empty() {
            text += &format!("; the data in {}, which this deploy has added, stays", name_list(&plan.new_volumes));
        }
        text
    }

    /// Returns whether the stack gets a finding. That is so if it is left between two revisions. After a halt, nobody
    /// has seen the end, so any failure gets one.
    fn sequel(&self, look: &Look<'_>, ending: &Ending) -> Sequel {
        let progress = &self.progress;
        let culprit = progress.troubles.iter().find_map(Trouble::failed_service);
        let has_failed = culprit.map_or_else(|| "it has failed".to_owned(), |name| format!("it has failed at {name}"));
        let unmended = progress.attempt.comparison.unmended().map_or("", |fault| &fault.service);
        let setback = progress.setback.as_ref();
        let obstacle = setback.map_or("", |setback| &setback.finding);
        match (ending, self.phase()) {
            (_, Phase::TakeBack) => Sequel::NeedsDeploy(
                "it has failed, and its rollback was taken back, because a site did not work with it".to_owned(),
            ),
            (Ending::Stopped, _) if setback.is_some_and(|setback| setback.needs_deploy) => {
                Sequel::NeedsDeploy(obstacle.to_owned())
            }
            (Ending::Stopped, Phase::Deploy) => {
                Sequel::NeedsChoice(format!("{has_failed}, and was not rolled back: {obstacle}"))
            }
            (Ending::Stopped, Phase::Undo) => Sequel::NeedsChoice(format!("its rollback has stopped: {obstacle}")),
            (Ending::Undone | Ending::TakenBack, _) => Sequel::None,
            (Ending::UndoneInVain, _) if !look.lease.is_abandoned => Sequel::None,
            _ if !look.lease.is_abandoned => self.gap().unwrap_or(Sequel::None),
            (Ending::UndoneInVain, _) => Sequel::NeedsDeploy(format!("{unmended} still fails after the rollback")),
            (Ending::Failed, _) => Sequel::NeedsChoice(format!(
                "{has_failed}, and was not rolled back: no earlier revision has run, or the command had --no-rollback"
            )),
            (Ending::Succeeded | Ending::Unmended | Ending::Stays(_), _) => match (self.gap(), ending) {
                (Some(gap), _) => gap,
                (None, Ending::Stays(reason)) => {
                    Sequel::NeedsChoice(format!("{has_failed}, and stays, because {reason}"))
                }
                (None, Ending::Unmended) => {
                    Sequel::NeedsChoice(format!("{unmended} still fails after the deploy, which stays"))
                }
                (None, _) => Sequel::None,
            },
        }
    }

    /// Returns the finding for a phase that has written some of its services and not the others.
    fn gap(&self) -> Option<Sequel> {
        let attempt = &self.progress.attempt;
        let why = match (self.first_unwritten(), &attempt.left_out) {
            (Some(service), _) => format!("it has not reached {service}"),
            (None, Some(service)) => format!("it has left out {service}, which somebody has changed meanwhile"),
            (None, None) => return None,
        };
        (!attempt.written.is_empty()).then_some(Sequel::NeedsDeploy(why))
    }

    /// Returns the first service that the present phase has yet to write.
    fn first_unwritten(&self) -> Option<&str> {
        let mut unwritten = self.steps.iter().skip(self.progress.attempt.next_step);
        unwritten.find(|step| step.writes_service()).map(|step| step.name.as_str())
    }
}

/// Returns the history that `operation` stores, if it stores one.
fn written_history(operation: &Operation) -> Option<StackHistory> {
    let (Operation::Create(object) | Operation::Update(object)) = operation else { return None };
    StoredRecord::of(object)?.decode()
}

//! Finishes the deploy of a `skep up` that has died: judges what it has written, and undoes that if it fails.
//!
//! The command has left a `Handover` in its lease, and `revisions` has marked the lease as abandoned. The [`Finisher`]
//! then uses the command's own verdict (`verdict`) and plan of a rollback (`revisions::rollback`).
//!
//! Invariants:
//!
//! - No further step of the deploy is written, because the leader does not have the files.
//! - A deploy is undone once, with its author's present rights, and not if a person would have to confirm that.
//! - Each change rewrites the lease. It is therefore refused once anybody else has changed the stack, which ends the lease.
//! - All progress is in the lease. A new leader only begins the waits again.

mod facts;
mod undo;

use std::collections::{BTreeMap, BTreeSet};

use self::undo::Undo;
use crate::backup::standby;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use crate::verdict::{self, Comparison, Rules, Services, Sites, Verdict};
use crate::{records, revisions};
use skep_base::types::record::{Record as _, StoredRecord};
use skep_base::types::workload::handover::{Handover, StoredHandover};
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackLease};
use skep_base::types::{ChangeId, Kind, ObjectId, Operation};
use skep_consensus::store::State;

/// The controller that works on the abandoned leases.
#[derive(Default)]
pub struct Finisher {
    /// The keys are the ids of the leases' records.
    dirty: Dirty<ObjectId>,
    runs: BTreeMap<ObjectId, Run>,
}

impl Controller for Finisher {
    fn rebuild(&mut self, state: &State) {
        // The runs stay, because they read the state anew at each look. Missed events must not restart their waits.
        self.dirty.extend(records::of_kind(state, StackLease::KIND).map(|record| record.id()));
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        if let Changed::Record { new: Some(record), .. } = change
            && record.is::<StackLease>()
        {
            self.dirty.mark(record.id());
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        self.dirty.drain(clock.now_ms(), batch, |id, batch| {
            let former = self.runs.remove(&id);
            let record = StoredRecord::of(&state.get(Kind::Resource, id)?.object)?;
            let lease = record.decode::<StackLease>().filter(|lease| lease.is_abandoned)?;
            let look = Look {
                clock,
                state,
                lease: &lease,
                handover: lease.handover.as_ref()?,
                change: ChangeId(batch.new_id().0),
            };
            let mut run = former.filter(|run| run.of == (lease.id, lease.purpose)).unwrap_or_else(|| Run::new(&look));
            for operation in run.step(&look) {
                batch.push(operation);
            }
            self.runs.insert(id, run);
            Some(clock.now_ms() + LOOK_EVERY_MS)
        });
    }

    fn retry(&mut self) {
        self.dirty.retry();
    }

    fn next_deadline(&self) -> Option<u64> {
        self.dirty.next_deadline()
    }
}

/// What one look at an abandoned lease works with.
struct Look<'a> {
    clock: &'a Clock,
    state: &'a State,
    lease: &'a StackLease,
    handover: &'a StoredHandover,
    /// The id of a service that this look creates derives from this.
    change: ChangeId,
}

impl Look<'_> {
    const fn work(&self) -> &Handover {
        &self.handover.work
    }

    fn written(&self) -> BTreeSet<String> {
        self.work().written.keys().filter(|name| !self.work().left_alone.contains(*name)).cloned().collect()
    }

    /// Returns the operations that store the lease after `edit`.
    fn edit_lease(&self, edit: impl FnOnce(&mut StackLease)) -> Vec<Operation> {
        let mut lease = self.lease.clone();
        edit(&mut lease);
        records::put_admitted(self.state, &lease)
    }

    /// Returns the operations that end the lease, and leave the stack to a person.
    fn give_up(&self, outcome: DeployOutcome, why: String) -> Vec<Operation> {
        revisions::end_unfinished(self.state, self.lease, outcome, why)
    }
}

/// The leader's work on one deploy, or on its undo.
struct Run {
    /// The id and the purpose of the lease.
    of: (u64, Purpose),
    deadline_ms: u64,
    stage: Stage,
    comparison: Comparison,
    /// The service at which the deploy has failed, while the verdict goes on to find what the undo must spare.
    failed_at: Option<String>,
}

enum Stage {
    /// The services of this revision are being restored.
    Restoring(u64),
    Services(Services),
    /// The lease must get a round of visits later than this one.
    Visits(u64),
    Sites(Sites),
    /// The deploy has failed at this service, and its undo may have to wait for a migration.
    Failed(String, Undo),
}

impl Run {
    fn new(look: &Look<'_>) -> Self {
        let purpose = look.lease.purpose;
        let baseline = look.work().baseline.clone();
        Self {
            comparison: match purpose.restores() {
                Some(_) => Comparison::of_undo(baseline, look.written()),
                None => Comparison::new(baseline, look.written()),
            },
            failed_at: None,
            of: (look.lease.id, purpose),
            deadline_ms: look.clock.now_ms().saturating_add(look.work().time_limit_ms),
            stage: purpose.restores().map_or(Stage::Services(Services::new(Rules::UP)), Stage::Restoring),
        }
    }

    /// Returns the next operations. If they are not committed, the next call returns them again.
    fn step(&mut self, look: &Look<'_>) -> Vec<Operation> {
        if standby::get(look.state).is_some() {
            return look.give_up(DeployOutcome::Interrupted, "the swarm was restored from a backup".to_owned());
        }
        let now_ms = look.clock.now_ms();
        let is_overdue = now_ms >= self.deadline_ms;
        let verdict = match &mut self.stage {
            Stage::Restoring(to) => match undo::restore_next(look, *to, is_overdue) {
                Ok(Some(operations)) => return operations,
                Ok(None) => Verdict::Good,
                Err(why) => return look.give_up(DeployOutcome::Failed, format!("its rollback has stopped: {why}")),
            },
            Stage::Services(services) => {
                let (targets, facts) = facts::of_services(look, &self.comparison);
                match services.judge(now_ms, &targets, &facts, &mut self.comparison) {
                    Verdict::Waiting { service, .. } if is_overdue => {
                        let is_worse = services.time_out(&mut self.comparison) || !self.comparison.is_lost(&service);
                        return if is_worse { self.fail(look, service) } else { self.advance(look) };
                    }
                    verdict => verdict,
                }
            }
            Stage::Visits(former_round) if *former_round == look.lease.visit_round => {
                return look.edit_lease(|lease| lease.visit_round = look.state.revision().0);
            }
            Stage::Visits(_) => Verdict::Good,
            // The sites have their own limits, so a deploy that has converged at the last moment is not undone.
            Stage::Sites(sites) => match sites.judge(now_ms, &facts::of_sites(look), &mut self.comparison) {
                Verdict::Good => {
                    let (targets, facts) = facts::of_services(look, &self.comparison);
                    verdict::last_look(&targets, &facts, &mut self.comparison)
                }
                verdict => verdict,
            },
            Stage::Failed(service, undo) => {
                return undo.begin(look, is_overdue).unwrap_or_else(|why| {
                    let why = format!("it has failed at {service}, and was not rolled back: {why}");
                    look.give_up(DeployOutcome::Failed, why)
                });
            }
        };
        match verdict {
            Verdict::Good => self.advance(look),
            Verdict::Failed(fault) => self.fail(look, fault.service),
            Verdict::Waiting { .. } | Verdict::Watching => Vec::new(),
        }
    }

    /// Goes on after a stage has ended well.
    fn advance(&mut self, look: &Look<'_>) -> Vec<Operation> {
        self.stage = match self.stage {
            Stage::Restoring(_) => {
                self.comparison.changed = look.written();
                Stage::Services(Services::new(Rules::UP))
            }
            Stage::Services(_) => Stage::Visits(look.lease.visit_round),
            Stage::Visits(_) => Stage::Sites(Sites::new(look.clock.now_ms())),
            Stage::Sites(_) | Stage::Failed(..) => match self.failed_at.clone() {
                Some(service) => return self.fail(look, service),
                None => return conclude(look, &self.comparison),
            },
        };
        self.step(look)
    }

    /// Goes on after `service`, or one of its sites, has got worse.
    fn fail(&mut self, look: &Look<'_>, service: String) -> Vec<Operation> {
        if look.lease.is_taking_back() {
            return revisions::end_failed(look.state, look.lease);
        }
        if look.lease.purpose.restores().is_some() {
            return undo::take_back(look, &service).unwrap_or_else(|why| {
                look.give_up(DeployOutcome::Failed, format!("its rollback has broken a site of {service}: {why}"))
            });
        }
        let sites = facts::of_sites(look);
        let culprit = self.failed_at.get_or_insert(service).clone();
        let may_spare = verdict::undo::may_spare(&self.comparison, &sites.stack, &look.written());
        if may_spare && matches!(self.stage, Stage::Services(_)) && !self.comparison.is_lenient() {
            self.comparison.go_on(&sites);
            self.stage = Stage::Services(Services::new(Rules::UP));
        } else {
            let spared = verdict::undo::spared(&self.comparison, &sites, &look.written());
            self.stage = Stage::Failed(culprit, Undo::sparing(spared));
        }
        self.step(look)
    }
}

/// Returns the operations that end the lease once nothing has got worse.
fn conclude(look: &Look<'_>, comparison: &Comparison) -> Vec<Operation> {
    let work = look.work();
    let is_deploy = look.lease.purpose == Purpose::Deploy;
    if look.lease.is_taking_back() {
        revisions::end_failed(look.state, look.lease)
    } else if let Some(fault) = comparison.unmended() {
        let after = if is_deploy { "the deploy, which stays" } else { "the rollback" };
        look.give_up(DeployOutcome::Failed, format!("{} still fails after {after}", fault.service))
    } else if is_deploy && let Some(service) = work.unwritten.first() {
        look.give_up(DeployOutcome::Interrupted, format!("it has not reached {service}"))
    } else if is_deploy && work.has_own_check {
        look.give_up(DeployOutcome::Interrupted, "the volumes of its new images were not checked".to_owned())
    } else {
        revisions::end(look.state, look.lease, DeployOutcome::Succeeded)
    }
}

const LOOK_EVERY_MS: u64 = 500;

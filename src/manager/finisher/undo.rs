//! Returns a stack to the revision that ran before its deploy, one write at a time.
//!
//! The plan is made anew at each look, so it holds only what is left. An error is a clause for people, which says why
//! the leader goes no further.

use std::collections::BTreeSet;

use super::{Look, facts};
use crate::control::workload::operations_for;
use crate::orchestrator::readiness;
use crate::revisions::rollback::{Restore, RollbackPlan, SwarmSnapshot};
use crate::revisions::{self, services};
use crate::users::authentication;
use crate::verdict::procedure::Phase;
use crate::verdict::{self, Comparison, Rules, Services};
use crate::{guard, records};
use skep_base::types::access::Principal;
use skep_base::types::labels::DEPENDS_ON;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::handover::{Baseline, Handover};
use skep_base::types::workload::harm::{ServiceWrite, outline};
use skep_base::types::workload::https::route;
use skep_base::types::workload::revision::{RevisionSpec, StackHistory};
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, ObjectId, Operation, Status};

/// Returns the operations that turn the lease into the undo, or none while a task that may be migrating its data is awaited.
///
/// `awaited` remembers those tasks from the first look. A service in a crash loop always has a new task that is starting,
/// so waiting for later tasks too would never end.
pub(super) fn begin(
    look: &Look<'_>,
    awaited: &mut Option<BTreeSet<ObjectId>>,
    is_overdue: bool,
) -> Result<Vec<Operation>, String> {
    let to = look.work().undo_to.ok_or("no earlier revision has run")?;
    let present = facts::of_swarm(look);
    let plan = plan(look, to, &present)?;
    check_harmless(look, &plan, &present)?;

    let disturbed = plan.disturbed();
    let mut delays = Vec::new();
    for service in services(look.state, &look.lease.stack) {
        if disturbed.contains(&service.spec.annotations.name) {
            delays.extend(readiness::of(look.clock.wall_ms(), look.state, service).migrating);
        }
    }
    let awaited = awaited.get_or_insert_with(|| delays.iter().map(|delay| delay.task).collect());
    if let Some(delay) = delays.into_iter().find(|delay| awaited.contains(&delay.task)) {
        return if is_overdue || delay.is_overdue { Err(delay.text) } else { Ok(Vec::new()) };
    }
    begin_rollback(look, to)
}

/// Returns the operations that begin to take the undo back.
pub(super) fn take_back(look: &Look<'_>) -> Result<Vec<Operation>, String> {
    let history = records::get::<StackHistory>(look.state, &look.lease.stack).unwrap_or_default();
    let failed_deploy = history.current().ok_or("the revision of the deploy was not kept")?;
    begin_rollback(look, failed_deploy)
}

/// Returns the operations that turn the lease into a rollback, which is compared with the stack as it is now.
fn begin_rollback(look: &Look<'_>, to: u64) -> Result<Vec<Operation>, String> {
    let mut comparison = Comparison::default();
    comparison.before = verdict::baseline(&facts::of_sites(look), &BTreeSet::new());
    for service in services(look.state, &look.lease.stack) {
        comparison.note_service(&facts::of_service(look, service), None);
    }
    let is_taking_back = look.lease.purpose.restores().is_some();
    let mut work =
        if is_taking_back { Handover { is_taking_back, ..Handover::default() } } else { look.work().of_undo() };
    work.baseline = Baseline { sites_to_restore: work.baseline.sites_to_restore, ..comparison.before };
    let mut lease = look.lease.clone();
    if let Some(handover) = &mut lease.handover {
        handover.work = work;
    }
    revisions::begin_rollback(look.state, &lease, to, look.clock.wall_ms()).map_err(|status| status.message)
}

/// Returns the operations of the next write, which are empty while that must wait. Returns `None` if no write is left.
pub(super) fn restore_next(look: &Look<'_>, to: u64, is_overdue: bool) -> Result<Option<Vec<Operation>>, String> {
    let present = facts::of_swarm(look);
    let plan = plan(look, to, &present)?;
    let is_left = |restore: &&Restore<'_>| restore.is_write() && !look.work().written.contains_key(restore.name());
    let left: Vec<_> = plan.restores.iter().filter(is_left).collect();
    if left.is_empty() && plan.removed_first.is_empty() && plan.removed_last.is_empty() {
        return Ok(None);
    }
    if is_overdue {
        return Err("the time was up".to_owned());
    }
    // A command of version 0.7.0 has not checked what it risks to undo the services that it meant to spare.
    if !look.work().spared.is_empty() {
        check_harmless(look, &plan, &present)?;
    }

    let starting = starting_services(look);
    let mut candidates: Vec<_> = plan.removed_first.iter().map(|service| removal(service)).collect();
    if candidates.is_empty() {
        for restore in &left {
            let must_wait =
                DEPENDS_ON.of(&restore.spec.annotations.labels).iter().any(|(dependency, must_be_ready)| {
                    left.iter().any(|other| other.name() == dependency)
                        || (*must_be_ready && starting.contains(dependency))
                });
            if !must_wait {
                candidates.push(restoration(restore));
            }
        }
    }
    if left.is_empty() && starting.is_empty() {
        candidates.extend(plan.removed_last.iter().map(|service| removal(service)));
    }

    // A write is refused while a service that is still to be restored holds its port or its route.
    let mut refused = None;
    for (name, write) in candidates {
        let Ok(mut operations) = attempt(look, write) else {
            refused = Some(name);
            continue;
        };
        operations.extend(look.edit_lease(|lease| {
            if let Some(handover) = &mut lease.handover {
                // A lease that 0.7.0 has stored may spare services. The leader completes its undo whole.
                handover.work.spared.clear();
                revisions::mark_written(look.state, &mut handover.work, name);
            }
        }));
        return Ok(Some(operations));
    }
    match refused {
        Some(name) if starting.is_empty() => Err(format!("the swarm has refused the change of {name}")),
        _ => Ok(Some(Vec::new())),
    }
}

fn plan<'a>(look: &Look<'_>, to: u64, present: &'a SwarmSnapshot) -> Result<RollbackPlan<'a>, String> {
    let history = records::get::<StackHistory>(look.state, &look.lease.stack).unwrap_or_default();
    let keys = history.specs_of(to).map(|kept| RevisionSpec::key_of(&history.stack, &kept.service, kept.first));
    let specs: Option<Vec<RevisionSpec>> = keys.map(|key| records::get(look.state, &key)).collect();
    let specs = specs.filter(|specs| !specs.is_empty()).ok_or_else(|| format!("revision {to} was not kept"))?;
    RollbackPlan::new(&history, to, specs, present).map_err(|status| status.message)
}

/// Refuses a rollback that a person would have to confirm, or that its author could carry out only in part.
fn check_harmless(look: &Look<'_>, plan: &RollbackPlan<'_>, present: &SwarmSnapshot) -> Result<(), String> {
    if let Some(risk) = plan.risks.first() {
        return Err(risk.clone());
    }
    let before: Vec<&ServiceSpec> = present.services.iter().map(|summary| &summary.service.spec).collect();
    let after: Vec<&ServiceSpec> = plan.restores.iter().map(|restore| &restore.spec).collect();
    let removed = |service: &&Service| ServiceWrite::Remove(service.spec.annotations.name.clone());
    let mut judged: Vec<ServiceWrite> = plan.removed_first.iter().map(removed).collect();
    judged.extend(after.iter().map(|spec| ServiceWrite::Restore(outline(spec))));
    if let Some(exposure) = guard::exposures(look.state, &judged).first() {
        return Err(format!("with the former specs, {exposure}"));
    }
    if moves_protected_route(&before, &after) {
        return Err("a route could lose a protection".to_owned());
    }

    let mut writes: Vec<_> = plan.restores.iter().filter(|restore| restore.is_write()).map(restoration).collect();
    writes.extend(plan.removed_first.iter().chain(&plan.removed_last).map(|service| removal(service)));
    if writes.is_empty() {
        return Err("it has changed no spec".to_owned());
    }
    for (name, write) in writes {
        let refusal = attempt(look, write).err().map(|status| status.code);
        if matches!(refusal, Some(Code::PermissionDenied | Code::Unauthenticated)) {
            return Err(format!("{} may not restore {name}", look.lease.author));
        }
    }
    Ok(())
}

/// Between the two writes that move a route to another service, an open route could get its requests.
fn moves_protected_route(before: &[&ServiceSpec], after: &[&ServiceSpec]) -> bool {
    let protected = |spec: &ServiceSpec| -> BTreeSet<String> {
        let routes = route::of(&spec.annotations.labels);
        routes.iter().filter(|route| route.is_protected()).map(|route| route.address()).collect()
    };
    after.iter().any(|new| {
        let mut others = before.iter().filter(|old| old.annotations.name != new.annotations.name);
        others.any(|old| !protected(old).is_disjoint(&protected(new)))
    })
}

/// Returns the restored services that have neither converged nor failed yet.
fn starting_services(look: &Look<'_>) -> BTreeSet<String> {
    // In this phase no failure ends the verdict, so each service gets its standing.
    let mut comparison = Comparison::new(Phase::TakeBack, look.work().baseline.clone(), BTreeSet::new());
    let (targets, facts) = facts::of_services(look, &comparison);
    let mut judged = Services::new(Rules::UP);
    judged.judge(look.clock.now_ms(), &targets, &facts, &mut comparison);
    let starting = targets.into_iter().zip(judged.standings()).filter(|(_, standing)| standing.obstacle.is_some());
    starting.map(|(target, _)| target.service).collect()
}

/// Returns the operations of `write`, as if the deploy's author asked for it now.
fn attempt(look: &Look<'_>, write: WorkloadWrite) -> Result<Vec<Operation>, Status> {
    let now_ms = look.clock.wall_ms();
    let author = look.handover.author;
    if let Principal::User(user) = &author {
        authentication::check(look.state, user, now_ms)?;
    }
    operations_for(look.state, write, look.change, author, now_ms)
}

fn restoration<'a>(restore: &'a Restore<'_>) -> (&'a str, WorkloadWrite) {
    let spec = Box::new(restore.spec.clone());
    let write = match restore.deployed {
        Some(deployed) => {
            WorkloadWrite::UpdateService { service: deployed.service.id.to_string(), spec, if_version: None }
        }
        None => WorkloadWrite::CreateService(spec),
    };
    (restore.name(), write)
}

fn removal(service: &Service) -> (&str, WorkloadWrite) {
    let write = WorkloadWrite::RemoveService { service: service.id.to_string(), if_version: None };
    (&service.spec.annotations.name, write)
}

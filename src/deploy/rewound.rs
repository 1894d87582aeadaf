//! Tells what a restore means for the stacks that use the data.
//!
//! A restore takes data back in time, and leaves the code as it is. It runs no job, because a migration may be the very
//! reason for the restore. So its plan names the revision of the data and the jobs whose work is undone, and it ends
//! with a visit of the sites.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lease::Lease;
use super::queries::{read_history, services_of, tasks_of};
use super::wait::{WaitOptions, Waiter};
use crate::command::context::CommandContext;
use crate::command::exit::Failure;
use crate::stack::{NAMESPACE_LABEL, name_list, stack_labels};
use skep_base::sys::time::monotonic;
use skep_base::types::api::Filter;
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::TaskState;
use skep_base::types::workload::ServiceSummary;
use skep_base::types::workload::backup::repository::GoodCopy;
use skep_base::types::workload::https::status::RouteStatus;
use skep_base::types::workload::revision::{DeployOutcome, Purpose, StackLease};
use skep_base::types::{Code, ObjectId, Timestamp};
use skep_manager::volumes;

/// The stacks whose data a restore replaces.
#[derive(Default)]
pub struct Rewound {
    stacks: BTreeMap<String, RewoundStack>,
}

#[derive(Default)]
struct RewoundStack {
    volumes: BTreeSet<String>,
    /// A sentence for each backup that is from another revision than the one that runs.
    mismatches: Vec<String>,
    /// The name and the iteration of each one-shot job that has completed since one of the backups.
    jobs: BTreeMap<ObjectId, (String, u64)>,
}

impl Rewound {
    /// `copies` has each volume or path that is restored, with the backup that it gets.
    pub fn find<'c>(
        context: &mut CommandContext,
        copies: impl Iterator<Item = (&'c String, &'c GoodCopy)>,
    ) -> Result<Self, Failure> {
        let copies: Vec<_> = copies.collect();
        let mut services_by_stack = BTreeMap::<String, Vec<ServiceSummary>>::new();
        for summary in services_of(context, None)? {
            if let Some(stack) = summary.service.spec.annotations.labels.get(NAMESPACE_LABEL) {
                services_by_stack.entry(stack.clone()).or_default().push(summary);
            }
        }

        let mut rewound = Self::default();
        for (stack, services) in services_by_stack {
            let mounted: BTreeSet<String> = services.iter().flat_map(|it| volumes::all_names(&it.service)).collect();
            let own: Vec<_> = copies.iter().filter(|(name, _)| mounted.contains(*name)).collect();
            // No job of this stack has ever worked on the backup of another volume.
            let saved_at =
                |(name, copy): &&(&String, &GoodCopy)| if copy.name == **name { copy.time } else { Timestamp(0) };
            let Some(oldest) = own.iter().map(saved_at).min() else { continue };

            let mut entry =
                RewoundStack { jobs: jobs_since(context, &stack, &services, oldest)?, ..Default::default() };
            let running = read_history(context, &stack)?.revisions.last().map(|newest| newest.number);
            for (name, copy) in own {
                entry.volumes.insert((*name).clone());
                if let (Some(saved), Some(running)) = (copy.revision, running)
                    && saved != running
                    && copy.name == **name
                {
                    let text =
                        format!("The backup of {name} is from revision {saved}, and {stack} has revision {running}.");
                    entry.mismatches.push(text);
                }
            }
            rewound.stacks.insert(stack, entry);
        }
        Ok(rewound)
    }

    /// Returns the lines for the restore's plan.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (stack, RewoundStack { mismatches, jobs, .. }) in &self.stacks {
            lines.extend(mismatches.iter().cloned());
            if !jobs.is_empty() {
                let names = name_list(jobs.values().map(|(name, _)| name).collect::<BTreeSet<_>>());
                let remedy = remedy(stack);
                lines.push(format!("The backup lacks the work of {names}, and a restore runs no job: {remedy}."));
            }
        }
        lines
    }

    /// Returns each volume with the value that its `BackupState::undone_jobs` must gain.
    pub fn undone_jobs(&self) -> Vec<(&String, BTreeMap<ObjectId, u64>)> {
        let mut notes = Vec::new();
        for stack in self.stacks.values().filter(|stack| !stack.jobs.is_empty()) {
            for name in &stack.volumes {
                notes.push((name, stack.jobs.iter().map(|(id, (_, iteration))| (*id, *iteration)).collect()));
            }
        }
        notes
    }

    /// Has the entry nodes visit the sites of the stacks, and fails if one does not work.
    pub fn visit_sites(&self, context: &mut CommandContext) -> Result<(), Failure> {
        for (stack, entry) in &self.stacks {
            let failures = visit(context, stack)?;
            let Some((service, _)) = failures.first() else { continue };
            let hint = if !entry.jobs.is_empty() {
                format!("the data may lack a migration: {}", remedy(stack))
            } else if !entry.mismatches.is_empty() {
                format!("the data is from another revision; `skep stack history {stack}` shows what has changed")
            } else {
                format!("`skep service logs {service}` may say why")
            };
            let why = failures.iter().map(|(_, why)| why.as_str()).collect::<Vec<_>>().join("; ");
            let failure = Failure::refused(Code::FailedPrecondition, why).with_hint(hint);
            return Err(failure.while_attempting(|| "the data is in place, but a site does not work".to_owned()));
        }
        Ok(())
    }
}

/// Says what repeats the jobs that a restore has undone.
fn remedy(stack: &str) -> String {
    format!("the next `skep up` of {stack} does")
}

/// Returns the one-shot jobs among the `services` of a stack that have completed after `time`.
fn jobs_since(
    context: &mut CommandContext,
    stack: &str,
    services: &[ServiceSummary],
    time: Timestamp,
) -> Result<BTreeMap<ObjectId, (String, u64)>, Failure> {
    let filter = tasks_of(stack).with_states(vec![TaskState::Complete]);
    let completed = context.client.tasks(&filter, false, context.timeout)?;
    let mut jobs = BTreeMap::new();
    for ServiceSummary { service, completed: completions, .. } in services {
        let Some(job) = service.job_status else { continue };
        let annotations = &service.spec.annotations;
        let mut tasks = completed.iter().map(|listed| &listed.task).filter(|task| task.service_id == Some(service.id));
        let is_later =
            job.last_execution > Some(time) || tasks.any(|task| !task.is_one_off() && task.status.timestamp > time);
        if *completions > 0 && is_later && !annotations.labels.contains_key(SCHEDULE.key) {
            jobs.insert(service.id, (annotations.name.clone(), job.iteration));
        }
    }
    Ok(jobs)
}

/// Returns the service and the failure of each site of a stack that keeps failing its visits.
fn visit(context: &mut CommandContext, stack: &str) -> Result<Vec<(String, String)>, Failure> {
    let filter = Filter { labels: stack_labels(Some(stack)), ..Filter::default() };
    let has_sites = context.client.http_routes(&filter, false, context.timeout)?.iter().any(|it| it.visit.is_some());
    // A deploy that holds the lease judges the sites itself.
    if !has_sites || context.client.record::<StackLease>(stack, false, context.timeout)?.is_some() {
        return Ok(Vec::new());
    }
    let waiter = Waiter::new(context, WaitOptions::default());
    let lease = Lease::take(context, stack, Purpose::Switch, &waiter)?;
    let routes = await_visits(context, &lease, &filter);
    lease.finish(context, DeployOutcome::Succeeded);

    let failure_of =
        |route: RouteStatus| Some((route.service, format!("{}: {}", route.address, route.visit?.failure?)));
    Ok(routes?.into_iter().filter_map(failure_of).collect())
}

/// Returns the routes once all their visits are good, or after [`VISIT_WAIT`].
fn await_visits(context: &mut CommandContext, lease: &Lease, filter: &Filter) -> Result<Vec<RouteStatus>, Failure> {
    lease.ask_for_visits(context)?;
    let deadline = monotonic() + VISIT_WAIT;
    loop {
        let routes = context.client.http_routes(filter, false, context.timeout)?;
        let mut visits = routes.iter().filter_map(|route| route.visit.as_ref());
        if visits.all(|visit| visit.is_fresh && visit.failure.is_none()) || monotonic() >= deadline {
            return Ok(routes);
        }
        std::thread::sleep(POLL);
    }
}

/// An application has this long to find its database again.
const VISIT_WAIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(250);

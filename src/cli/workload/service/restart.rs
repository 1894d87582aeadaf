//! `skep service restart`: a forced update, which also starts a stopped service.

use super::args::ChangeArgs;
use super::change::{show_as, target};
use skep_base::sys::time::monotonic;
use skep_base::types::Code;
use skep_base::types::labels::{SCHEDULE, STOPPED};
use skep_base::types::object::{Service, ServiceSpec, UpdateState};
use skep_base::types::workload::revision::comparable;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_deploy::command::args::WriteArgs;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::ui::Text;
use skep_deploy::wait::{Goal, Waiter};
use skep_transport::client::Written;

/// Restarts the services, and waits for their updates. All names are checked before the first restart, so that a typing
/// error changes nothing.
pub fn run(context: &mut CommandContext, services: &[String], args: &ChangeArgs) -> Result<(), CommandError> {
    args.wait.check(args.detach)?;
    if services.len() > 1 && args.write.change_id.is_some() {
        return Err(Failure::usage("--change-id repeats one change; name only the service that it belongs to").into());
    }
    let waiter = Waiter::new(context, args.wait.options());
    let mut names = Vec::new();
    for word in services {
        let summary = context.client.service(word, false, context.timeout).map_err(cannot("restart service", word))?;
        // A short word is taken for a mistyped name, and not for the start of an id. Every other write has the same
        // rule.
        if word.len() < SHORTEST_ID && !summary.service.spec.annotations.name.eq_ignore_ascii_case(word) {
            let failure = Failure::refused(Code::NotFound, format!("service {word} not found"));
            return Err(failure
                .with_hint(format!("give a name, or at least {SHORTEST_ID} characters of an id"))
                .into());
        }
        let name = restarted(&summary.service).map_err(cannot("restart service", word))?.annotations.name;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let mut done = Vec::new();
    let mut targets = Vec::new();
    for name in &names {
        match write(context, name, &args.write) {
            Ok(written) => {
                done.push(written);
                targets.push(target(name, written, Goal::OwnUpdate(written.revision)));
            }
            Err(failure) => {
                show_restarted(context, &names, &done, services.len() > 1)?;
                return Err(cannot("restart service", name)(failure).into());
            }
        }
    }
    show_restarted(context, &names, &done, services.len() > 1)?;
    if args.waits() {
        waiter.wait(context, &targets)?;
    }
    Ok(())
}

/// Prints the name of each service whose restart was written. `done` has the writes of the first `names`.
fn show_restarted(
    context: &mut CommandContext,
    names: &[String],
    done: &[Written],
    is_list: bool,
) -> Result<(), Failure> {
    show_as(&context.ui, done, is_list, Text::of(&names[..done.len()]))
}

/// Writes the restart of one service. If somebody else writes the service meanwhile, this reads it again and retries,
/// so that it undoes no other change.
fn write(context: &mut CommandContext, name: &str, args: &WriteArgs) -> Result<Written, Failure> {
    let deadline = monotonic() + context.timeout;
    loop {
        let service = context.client.service(name, false, context.timeout)?.service;
        let write = WorkloadWrite::UpdateService {
            service: service.id.to_string(),
            spec: Box::new(restarted(&service)?),
            if_version: Some(service.meta.version),
        };
        match context.write_workload(args, write) {
            Err(failure) if failure.code == Code::Aborted.name() && monotonic() < deadline => {}
            result => return result,
        }
    }
}

/// Returns the spec that replaces the service's tasks. It refuses a scheduled job, and a service whose last update has
/// failed.
fn restarted(service: &Service) -> Result<ServiceSpec, Failure> {
    let name = &service.spec.annotations.name;
    if SCHEDULE.of(&service.spec.annotations.labels).is_some() {
        return Err(Failure::refused(Code::FailedPrecondition, "it is a scheduled job, and a restart would run it")
            .with_hint(format!("`skep service update --force {name}` runs it now")));
    }
    let is_paused = service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Paused);
    let differs_from_previous = |previous: &ServiceSpec| comparable(previous) != comparable(&service.spec);
    if is_paused && service.previous_spec.as_deref().is_some_and(differs_from_previous) {
        let why = "its last update has failed, and a restart would give that version to the tasks that still run";
        return Err(Failure::refused(Code::FailedPrecondition, why).with_hint(format!(
            "`skep service rollback {name}` undoes the update, and `skep service update --force {name}` tries it again"
        )));
    }
    let mut spec = service.spec.clone();
    spec.annotations.labels.remove(STOPPED.key);
    spec.task.force_update = spec.task.force_update.wrapping_add(1);
    Ok(spec)
}

const SHORTEST_ID: usize = 6;

//! Loads a dump into a database. This is the second half of restoring a dump: the first half has emptied the volume.
//!
//! Until the dump is loaded, the volume's `BackupState` names the dump that it awaits. That note keeps the empty
//! database from being backed up as good, and keeps its task [isolated](isolation) from clients.

use std::time::Duration;

use super::super::nodes::{Peer, claim_of};
use super::super::session::Session;
use super::job;
use skep_base::sys::time::monotonic;
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::TaskFilter;
use skep_base::types::workload::backup::coverage::Commands;
use skep_base::types::workload::backup::database::empty_start_limit_ms;
use skep_base::types::workload::backup::order::Job;
use skep_base::types::workload::backup::repository::{GoodCopy, Part};
use skep_base::types::workload::backup::{BackupState, Cause, Fault, Standby};
use skep_base::types::workload::outside::Unconfinable;
use skep_base::types::workload::volumes::paths::quoted;
use skep_base::types::workload::volumes::transfer::{Intent, Plan};
use skep_base::types::{Code, Expect};
use skep_deploy::command::backup_jobs::failure_on;
use skep_deploy::command::context::CommandContext;
use skep_deploy::command::exit::Failure;
use skep_manager::orchestrator::isolation;
use skep_manager::settings::{self, recipes::Recipe};
use skep_manager::volumes::{self, slots};
use skep_transport::client::{Client, ClientError};

/// Loads each dump that a restored volume still awaits, once the volume's service runs. If one dump fails, the other
/// dumps are still loaded.
pub fn load_dumps(context: &mut CommandContext) -> Result<(), Failure> {
    let mut session = Session::new(context, false);
    let mut first_failure = None;
    let mut loaded = Vec::new();
    for state in session.context.client.records::<BackupState>("", false, session.context.timeout)? {
        let Some(empty_from) = state.value.awaits_load_from else { continue };
        let Some(copy) = state.value.awaited_dump else { continue };
        let Some(claim) = claim_of(session.context, &copy.name)? else { continue };
        if claim.generation < empty_from {
            // The restore was not committed, so the volume still has its former data.
            continue;
        }

        let peer = Peer::of_claim(session.context, &claim);
        let intent = Intent::restore(&claim.name, peer.id, false);
        let plan = session.context.client.plan_transfer(&intent, session.context.timeout)?;
        if is_postponed(session.context, &plan, &claim.name)? {
            session.warn(&format!(
                "{} has no running service, so its dump is not loaded yet; start or deploy that service, and then run \
                 `skep volume restore {} --at {:.8}`",
                claim.name,
                quoted(&claim.name),
                copy.snapshot
            ));
            continue;
        }
        match load(&mut session, &claim.name, &peer) {
            Ok(service) => loaded.push(service),
            Err(failure) => {
                first_failure.get_or_insert(left_empty(session.context, &claim.name, failure));
            }
        }
    }
    if let Some(failure) = first_failure {
        return Err(failure);
    }
    if loaded.is_empty() {
        return Ok(());
    }
    // The caller starts the clients of these databases next, so the databases must be reachable by then.
    session.await_services(&loaded.into_iter().collect())
}

/// Returns whether loading the dump of `name` is postponed. That happens only on a swarm on standby, if the volume's
/// service is stopped, was removed, or is held back by a drill.
///
/// The volume then still awaits the dump. It is therefore not backed up, and its next task gets no clients.
pub(super) fn is_postponed(context: &mut CommandContext, plan: &Plan, name: &str) -> Result<bool, Failure> {
    let Some(standby) = context.client.record::<Standby>(Standby::KEY, false, context.timeout)? else {
        return Ok(false);
    };
    let Some(commands) = plan.loaders.get(name) else { return Ok(plan.users.is_empty()) };
    let loader = context.client.service(&commands.service, false, context.timeout)?.service;
    let is_held_back = !standby.value.allows_outside && Unconfinable::of(&loader.spec.task).is_some();
    Ok(is_held_back || is_stopped(context, &commands.service)?)
}

/// Returns whether a service is stopped by its label, or has no replicas.
fn is_stopped(context: &mut CommandContext, service: &str) -> Result<bool, Failure> {
    let found = context.client.service(service, false, context.timeout)?.service;
    Ok(STOPPED.of(&found.spec.annotations.labels) || slots(&found).is_empty())
}

/// Returns the commands of the service that loads the dump of `name`. Fails if no service knows how to load it.
pub(super) fn loader<'p>(plan: &'p Plan, name: &str) -> Result<&'p Commands, Failure> {
    plan.loaders.get(name).ok_or_else(|| {
        let why =
            format!("the backup of {name} is a dump, and no service that mounts it has the label skep.backup.load");
        Failure::refused(Code::FailedPrecondition, why).with_hint(
            "deploy its service with the labels that made the dump, such as skep.backup=dump, or get the dump as a file with --as",
        )
    })
}

/// Fails if the service is stopped, because it would then have no task in which to load the dump.
pub(super) fn check_startable(context: &mut CommandContext, service: &str) -> Result<(), Failure> {
    if is_stopped(context, service)? {
        let why = format!("a task of {service} has to load the dump, and that service is stopped");
        return Err(
            Failure::refused(Code::FailedPrecondition, why).with_hint("start it first; its clients can stay stopped")
        );
    }
    Ok(())
}

/// Returns the commands with which a service now loads the dump of `name`.
pub(super) fn commands(context: &mut CommandContext, name: &str, peer: &Peer) -> Result<Commands, Failure> {
    let plan = context.client.plan_transfer(&Intent::restore(name, peer.id, false), context.timeout)?;
    loader(&plan, name).cloned()
}

/// Returns what the leader knows of the backups of `name`.
pub(super) fn state_of(context: &mut CommandContext, name: &str) -> Result<BackupState, Failure> {
    let stored = context.client.record::<BackupState>(Part::of_claim(name).as_str(), false, context.timeout)?;
    Ok(stored.map(|stored| stored.value).unwrap_or_default())
}

/// Records that the volume awaits the dump `copy`, which is a backup of the volume `source`. The volume may be empty
/// once its claim has reached `generation`.
pub(super) fn mark(
    session: &mut Session<'_>,
    name: &str,
    source: &str,
    copy: &GoodCopy,
    generation: u64,
) -> Result<(), Failure> {
    // The load is checked against the census.
    let census = &copy.census;
    change(&mut session.context.client, session.context.timeout, name, |state| {
        // An earlier attempt may have emptied the volume already, so the lower generation stays.
        state.awaits_load_from = Some(state.awaits_load_from.map_or(generation, |earlier| earlier.min(generation)));
        state.awaited_dump = Some(GoodCopy { name: name.to_owned(), census: census.clone(), ..copy.without_remarks() });
        state.awaited_source = (source != name).then(|| source.to_owned());
    })
}

/// Removes the note that the volume awaits a dump, because it has complete data again.
pub fn clear(session: &mut Session<'_>, name: &str) -> Result<(), Failure> {
    change(&mut session.context.client, session.context.timeout, name, |state| {
        state.awaits_load_from = None;
        state.awaited_dump = None;
        state.awaited_source = None;
        state.loading_until = None;
    })
}

/// Loads the dump that the volume `name` awaits, and returns the name of the database's service. When it returns, the
/// leader may still be replacing the isolated task with a task that clients can reach.
pub(super) fn load(session: &mut Session<'_>, name: &str, peer: &Peer) -> Result<String, Failure> {
    let state = state_of(session.context, name)?;
    let Some(copy) = &state.awaited_dump else {
        return Err(Failure::refused(Code::Aborted, format!("another command has changed {name} meanwhile")));
    };
    let part = Part::of_claim(state.awaited_source.as_deref().unwrap_or(name));
    session.note(&format!("{name} is empty until its dump is loaded; if this is interrupted, run the command again"));
    let service = feed(session, name, &part, copy, peer)?;
    session.note(&format!("{name}: the dump is loaded"));
    clear(session, name)?;
    await_release(session.context, &service, name)?;
    Ok(service)
}

/// Adds to a failure of [`load`] that the volume has no usable data, and how to get some.
pub(super) fn left_empty(context: &mut CommandContext, name: &str, failure: Failure) -> Failure {
    let again = match state_of(context, name) {
        Ok(state) if state.awaits_load_from.is_none() => return failure,
        Ok(state) => format!("`{}` tries again", state.load_command(name)),
        Err(_) => "run the command again".to_owned(),
    };
    let volume = quoted(name);
    let hint = format!(
        "{}; {again}; `skep volume ls --replaced` lists any former data, and `skep volume export --replaced --id ID \
         {volume}` piped into `skep volume import --yes {volume}` brings it back",
        failure.hint
    );
    let attempted = format!("{name} is EMPTY or partly filled, because its dump was not loaded");
    Failure { attempted, ..failure }.with_hint(hint.trim_start_matches("; "))
}

/// Waits until the leader has stopped the task that was cut off from its clients to load the dump. While that task
/// runs, the service looks ready but is unreachable. Returns at once if the task still awaits another dump.
pub(super) fn await_release(context: &mut CommandContext, service: &str, name: &str) -> Result<(), Failure> {
    let deadline = monotonic() + RELEASE_WAIT;
    while let Some(task) = serving_task(context, service, name)?.filter(isolation::is_isolated) {
        if awaits_dump(context, &task)? {
            break;
        }
        if monotonic() >= deadline {
            let why = format!("{name} has its data, but {service} is still cut off from its clients");
            return Err(Failure::refused(Code::FailedPrecondition, why)
                .with_hint(format!("`skep service why {service}` says more")));
        }
        std::thread::sleep(RELEASE_POLL);
    }
    Ok(())
}

/// Returns whether any volume of the task awaits a dump. A task stays isolated until its last dump is loaded.
fn awaits_dump(context: &mut CommandContext, task: &Task) -> Result<bool, Failure> {
    for name in volumes::names(task) {
        if state_of(context, &name)?.awaits_known_dump_from().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Runs the service's load command with the dump as its input, and returns the name of the service.
///
/// A database may refuse connections for minutes after its task has started, while it runs its init scripts. So the
/// command is repeated until the service's `skep.update.deadline`, unless a recipe has logged in and has then failed.
fn feed(session: &mut Session<'_>, name: &str, part: &Part, copy: &GoodCopy, peer: &Peer) -> Result<String, Failure> {
    let Commands { service, load, is_of_recipe, .. } = &commands(session.context, name, peer)?;
    session.await_services(&[service.clone()].into())?;
    let spec = session.context.client.service(service, false, session.context.timeout)?.service.spec;
    let start_limit = Duration::from_millis(empty_start_limit_ms(&spec.annotations.labels));
    let known = settings::backup::database(&spec).filter(|(_, database)| database.has_recipe);
    let count = known.map(|(_, database)| Recipe::of(database.kind).count());
    let began = monotonic();
    let mut starting_at = began;
    let mut is_first_retry = true;
    loop {
        let outcome = match serving_task(session.context, service, name)?.map(|task| task.id) {
            Some(task) => {
                let part = part.clone();
                let copy = Box::new(copy.clone());
                let job = Job::Load { part, copy, task, command: load.clone(), count: count.clone() };
                let open = peer.runner(session.context).open(job, None)?;
                job::follow(session, name, &open)?.map(drop)
            }
            None => Err(Fault::new(Cause::Other, format!("no task of {service} runs with it"))),
        };
        let Err(fault) = outcome else { return Ok(service.clone()) };
        let is_retried = match fault.cause {
            // A recipe reports a refused login as `NoLogin`, so this one has logged in.
            Cause::DumpFailed if *is_of_recipe => monotonic().since(starting_at) < STARTED_WAIT,
            Cause::DumpFailed | Cause::NoLogin | Cause::Other => {
                starting_at = monotonic();
                starting_at.since(began) < start_limit
            }
            _ => false,
        };
        if !is_retried {
            return Err(failure_on(&peer.hostname, fault));
        }
        if is_first_retry {
            is_first_retry = false;
            let why = &fault.message;
            session
                .note(&format!("{name}: {why}; trying again while {service} starts, until its skep.update.deadline"));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Returns the serving task of `service` that mounts the volume `name`. If there are several, the lowest slot wins.
fn serving_task(context: &mut CommandContext, service: &str, name: &str) -> Result<Option<Task>, Failure> {
    let filter = TaskFilter::of_service(service).with_desired_states(vec![TaskState::Running]);
    let tasks = context.client.tasks(&filter, false, context.timeout)?.into_iter().map(|summary| summary.task);
    let mounting = tasks.filter(|task| task.is_serving() && volumes::names(task).iter().any(|it| it == name));
    Ok(mounting.min_by_key(|task| task.slot))
}

/// Applies `edit` to the volume's `BackupState`, and creates that record if necessary. It retries after a conflict,
/// because the leader writes the same record.
pub(super) fn change(
    client: &mut Client,
    timeout: Duration,
    name: &str,
    edit: impl Fn(&mut BackupState),
) -> Result<(), Failure> {
    let part = Part::of_claim(name);
    let deadline = monotonic() + timeout;
    loop {
        let stored = client.record::<BackupState>(part.as_str(), false, timeout)?;
        let before = match &stored {
            Some(stored) => stored.value.clone(),
            None => BackupState { part: part.clone(), ..BackupState::default() },
        };
        let mut after = before.clone();
        edit(&mut after);
        if after == before {
            return Ok(());
        }
        let written = match stored {
            Some(stored) => client.update_record(stored, &edit, timeout),
            None => client.put_record(&after, Some(Expect::Absent), timeout),
        };
        match written {
            Err(ClientError::Refused(status)) if CONFLICTS.contains(&status.code) && monotonic() < deadline => {}
            written => return Ok(written.map(drop)?),
        }
    }
}

/// How long a recipe's load may keep failing after it has logged in. A health check may be in its way for a moment.
const STARTED_WAIT: Duration = Duration::from_secs(20);
/// How long the leader may take to end the isolation of a database.
const RELEASE_WAIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const RELEASE_POLL: Duration = Duration::from_millis(100);
const CONFLICTS: [Code; 3] = [Code::Aborted, Code::AlreadyExists, Code::NotFound];

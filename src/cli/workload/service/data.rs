//! Gives a secret or config new data, and updates the services that use it. The data is stored as a new version beside
//! the original, and [`versions`] has the rules for that. The original and its versions are called a family here.
//!
//! An update is several writes: the new version, then each service, and then the removal of old versions. Each write is
//! decided from what is stored, so the same command finishes a run that was interrupted.

use std::collections::BTreeSet;

use serde_json::json;

use super::WaitArgs;
use skep_base::sys::order::Order as _;
use skep_base::sys::time::monotonic;
use skep_base::types::api::{Answer, Filter, QueryKind, Write};
use skep_base::types::labels::SCHEDULE;
use skep_base::types::object::{Annotations, ConfigSpec, SecretSpec, Sensitive, Service, ServiceSpec, UpdateState};
use skep_base::types::workload::revision::StackHistory;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Code, Kind, Object};
use skep_deploy::command::context::{CommandContext, unexpected};
use skep_deploy::command::error::{CommandError, cannot};
use skep_deploy::command::exit::Failure;
use skep_deploy::stack::versions::{self, FOLLOWED_LABEL, StoredData, VERSION_OF_LABEL};
use skep_deploy::wait::{Goal, Target, Waiter};
use skep_transport::client::ClientError;

/// Runs `skep secret update NAME FILE` or `skep config update NAME FILE`. If `wait` is `None`, it returns right after
/// the writes.
pub fn update(
    context: &mut CommandContext,
    kind: Kind,
    name: &str,
    data: &[u8],
    wait: Option<WaitArgs>,
) -> Result<(), CommandError> {
    let action = format!("update {kind}");
    let waiter = wait.map(|args| Waiter::new(context, args.options()));
    let (all, is_new) = store(context, kind, name, data).map_err(cannot(&action, name))?;
    let family = family(&all, kind, name).map_err(cannot(&action, name))?;
    let original = family[0];
    let newest = family[family.len() - 1];
    if !original.is_followed()
        && let Some(stack) = original.stack()
    {
        let advice = "change the data there too, or the next deploy will want to bring the file's data back";
        context.ui.warn(&format!("the file of stack {stack} may define {}: {advice}", original.name()));
    }
    let (targets, updated) = update_services(context, &family).map_err(|failure| {
        let hint = format!("{} is stored; the same command updates the remaining services", newest.name());
        let failure = cannot(&action, name)(failure);
        if failure.hint.is_empty() || failure.change.is_some() { failure.with_hint(hint) } else { failure }
    })?;
    let document = json!({ "id": newest.id, "name": newest.name(), "created": is_new, "services": updated });
    context.ui.report(&document, newest.id.to_string())?;
    if !wait.is_some_and(|args| args.quiet) {
        let state = if is_new { "is the new version" } else { "has this data already" };
        let services = if updated.is_empty() { "no service".to_owned() } else { updated.join(", ") };
        context.ui.note(format!("{} {state}; updating {services}", newest.name()));
    }
    if let Some(waiter) = waiter {
        waiter.wait(context, &targets)?;
        if let Err(error) = remove_old(context, &all, &family) {
            context.ui.warn(&format!("old versions stay until the next update: {}", error.status().message));
        }
    }
    Ok(())
}

/// Stores `data` as a new version, unless the newest version has it already. Returns the objects that are stored
/// afterwards, and whether a version was created.
fn store(
    context: &mut CommandContext,
    kind: Kind,
    name: &str,
    data: &[u8],
) -> Result<(Vec<StoredData>, bool), Failure> {
    let deadline = monotonic() + context.timeout;
    let mut taken = BTreeSet::new();
    loop {
        let mut all = read(context, kind, vec![name.to_owned()])?;
        let family = family(&all, kind, name)?;
        let original = family[0];
        let newest = family[family.len() - 1];
        let mut labels = newest.annotations.labels.clone();
        labels.insert(FOLLOWED_LABEL.to_owned(), "true".to_owned());
        labels.insert(VERSION_OF_LABEL.to_owned(), original.name().to_owned());
        let free_name = versions::next_names(original.name(), newest).find(|name| !taken.contains(name));
        let name = free_name.unwrap_or_default();
        let annotations = Annotations { name, labels, ..Annotations::default() };
        let Some(write) = creation(context, newest, annotations.clone(), data)? else {
            // A stack has created this version, so it is now marked as followed. The services that get it from this
            // command must keep it at their next deploy.
            if family.len() > 1 && !newest.is_followed() {
                let object = newest.id.to_string();
                let set = annotations.labels;
                let write = Write::UpdateLabels { kind, object, set, remove: Vec::new(), if_version: None };
                context.client.write(write, context.timeout)?;
            }
            return Ok((all, false));
        };
        match context.client.write_workload(write, None, context.timeout) {
            // The name is taken, by a faster update or by an unrelated object. The next attempt uses another name.
            Err(ClientError::Refused(status)) if status.code == Code::AlreadyExists && monotonic() < deadline => {
                taken.insert(annotations.name);
            }
            Err(error @ ClientError::OutcomeUnknown { .. }) => {
                return Err(Failure::from(error).with_hint("run the same command again; it repeats nothing"));
            }
            // The id is 0 if the write was retried and the leader no longer knows it. The leader then finds the version
            // by its name.
            written => {
                all.push(StoredData { kind, id: written?.id, annotations, is_current: true });
                return Ok((all, true));
            }
        }
    }
}

/// Returns the write that creates a version like `last` with `data`, or `None` if `last` already has that data.
fn creation(
    context: &mut CommandContext,
    last: &StoredData,
    annotations: Annotations,
    data: &[u8],
) -> Result<Option<WorkloadWrite>, Failure> {
    let answer = context.client.query(QueryKind::Inspect(last.kind, last.id.to_string()), false, context.timeout)?;
    let Answer::Object(object) = answer else { return Err(unexpected()) };
    match *object {
        Object::Secret(secret) => {
            let data = Sensitive(data.to_vec());
            let is_same = context.client.secret_equals(last.id, data.clone(), context.timeout)?;
            let spec = SecretSpec { annotations, data, ..secret.spec };
            Ok((!is_same).then(|| WorkloadWrite::CreateSecret(spec.into())))
        }
        Object::Config(config) => {
            let spec = ConfigSpec { annotations, data: data.to_vec(), templating: config.spec.templating.clone() };
            Ok((config.spec.data != data).then(|| WorkloadWrite::CreateConfig(spec.into())))
        }
        _ => Err(unexpected()),
    }
}

/// Gives the newest version to each service that has an older one. Returns what to wait for, and the names of the
/// services that were written.
fn update_services(
    context: &mut CommandContext,
    family: &[&StoredData],
) -> Result<(Vec<Target>, Vec<String>), Failure> {
    let mut targets = Vec::new();
    let mut updated = Vec::new();
    for service in users(context, family)? {
        let name = service.spec.annotations.name.clone();
        let Some(target) = update_service(context, family, service)? else { continue };
        if target.written.is_some() {
            updated.push(name);
        }
        targets.push(target);
    }
    context.stale = false;
    Ok((targets, updated))
}

/// Gives the newest version to one service, and returns what to wait for, if anything. If somebody else writes the
/// service meanwhile, this reads it again and retries.
fn update_service(
    context: &mut CommandContext,
    family: &[&StoredData],
    mut service: Service,
) -> Result<Option<Target>, Failure> {
    let (newest, older) = family.split_last().expect("a family has at least its original");
    let name = service.spec.annotations.name.clone();
    let id = service.id.to_string();
    let deadline = monotonic() + context.timeout;
    loop {
        let mut spec = service.spec.clone();
        versions::replace(&mut spec, |kind, name| {
            let is_older = older.iter().any(|version| is_named(version, kind, name));
            is_older.then(|| (newest.name().to_owned(), newest.id))
        });
        if spec == service.spec {
            // The service has the version already, but an earlier run may have begun an update that has not ended.
            let state = service.update_status.as_ref().map(|status| status.state);
            let is_unfinished = matches!(state, Some(UpdateState::Updating | UpdateState::Paused));
            return Ok(is_unfinished.then_some(Target { service: id, goal: Goal::Update, written: None }));
        }
        if spec.mode.is_job() && SCHEDULE.of(&spec.annotations.labels).is_none() {
            let why = "an update would run it again; its next deploy gives it the new version";
            context.ui.warn(&format!("the job {name} keeps its version, because {why}"));
            return Ok(None);
        }

        match context.client.update_service(&id, spec, Some(service.meta.version), context.timeout) {
            Err(ClientError::Refused(status)) if status.code == Code::NotFound && !exists(context, &id) => {
                return Ok(None);
            }
            Err(ClientError::Refused(status)) if status.code == Code::Aborted && monotonic() < deadline => {
                service = context.client.service(&id, false, context.timeout)?.service;
            }
            written => {
                let revision = written.map_err(cannot("update service", &name))?.revision;
                return Ok(Some(Target { service: id, goal: Goal::OwnUpdate(revision), written: Some(revision) }));
            }
        }
    }
}

/// Returns false only if the manager says that the service does not exist.
fn exists(context: &mut CommandContext, service: &str) -> bool {
    let read = context.client.service(service, false, context.timeout);
    !read.is_err_and(|error| error.status().code == Code::NotFound)
}

/// Removes the versions between the original and the newest, except those that a service or a rollback may need.
fn remove_old(context: &mut CommandContext, all: &[StoredData], family: &[&StoredData]) -> Result<(), ClientError> {
    let [_, old @ .., _] = family else { return Ok(()) };
    let mut needed = versions::needed(all, &services(context)?);
    let histories = context.client.records::<StackHistory>("", false, context.timeout)?;
    needed.extend(histories.iter().flat_map(|history| history.value.kept_data()));
    // A version that a stack has created is left to that stack's deploys, because it may be what the stack's file
    // holds.
    for version in old.iter().filter(|version| version.is_followed() && !needed.contains(&version.id)) {
        remove(context, version)?;
    }
    Ok(())
}

/// Removes the versions of a secret or config, before `skep secret rm NAME` removes the original. It refuses if a
/// service uses one of them.
pub fn remove_versions(context: &mut CommandContext, kind: Kind, name: &str) -> Result<(), Failure> {
    let all = read(context, kind, vec![name.to_owned()])?;
    let Some(original) = versions::find(&all, kind, name) else { return Ok(()) };
    if original.followed(&all).id == original.id {
        return Ok(());
    }
    let family = original.with_versions(&all);
    let names: Vec<_> = users(context, &family)?.into_iter().map(|service| service.spec.annotations.name).collect();
    if !names.is_empty() {
        let message = format!("{kind} '{name}' is in use by the following service(s): {}", names.join(", "));
        return Err(Failure::refused(Code::InvalidArgument, message).with_hint("change or remove the service first"));
    }
    for version in &family[1..] {
        remove(context, version)?;
    }
    Ok(())
}

/// Removes one version. A version that is already gone is no error.
fn remove(context: &mut CommandContext, version: &StoredData) -> Result<(), ClientError> {
    let write = Write::Remove { kind: version.kind, object: version.id.to_string(), if_version: None };
    match context.client.write(write, context.timeout) {
        Err(ClientError::Refused(status)) if status.code == Code::NotFound => Ok(()),
        result => result.map(drop),
    }
}

/// Replaces each secret and config that `spec` has newly named by its present version, if `secret update` has made one.
/// `old` is the spec before the edit.
pub fn follow(context: &mut CommandContext, old: Option<&ServiceSpec>, spec: &mut ServiceSpec) -> Result<(), Failure> {
    let kept = old.map(versions::named).unwrap_or_default();
    let mut added = versions::named(spec);
    added.retain(|reference| !kept.contains(reference));
    let all = read_named(context, &added)?;
    versions::replace(spec, |kind, name| {
        if !added.contains(&(kind, name.to_owned())) {
            return None;
        }
        let named = versions::find(&all, kind, name)?;
        let present = named.followed(&all);
        if present.id == named.id { None } else { Some((present.name().to_owned(), present.id)) }
    });
    Ok(())
}

/// Prepares `spec` for `--secret-rm NAME` and `--config-rm NAME`. Where it uses a version of one of `originals`, the
/// reference gets the original's name, so that the flag matches it.
pub fn unfollow(
    context: &mut CommandContext,
    originals: &[(Kind, String)],
    spec: &mut ServiceSpec,
) -> Result<(), Failure> {
    let all = read_named(context, originals)?;
    let labels = spec.annotations.labels.clone();
    versions::replace(spec, |kind, name| {
        let version = versions::find(&all, kind, name)?;
        let original = (kind, versions::original(&version.annotations).to_owned());
        if version.is_followed() && originals.contains(&original) { Some((original.1, version.id)) } else { None }
    });
    // The labels are restored, because `replace` also renames the secrets of routes, and the flags do not apply to
    // those.
    spec.annotations.labels = labels;
    Ok(())
}

/// Calls [`read`] for the secrets and for the configs among `named`.
fn read_named(context: &mut CommandContext, named: &[(Kind, String)]) -> Result<Vec<StoredData>, ClientError> {
    let mut all = Vec::new();
    for kind in [Kind::Secret, Kind::Config] {
        let of_kind = named.iter().filter(|(own_kind, _)| *own_kind == kind);
        let names: Vec<_> = of_kind.map(|(_, name)| name.clone()).collect();
        if !names.is_empty() {
            all.extend(read(context, kind, names)?);
        }
    }
    Ok(all)
}

/// Reads the objects of `kind` that have one of `names`, and all objects of that kind that are versions of another.
fn read(context: &mut CommandContext, kind: Kind, names: Vec<String>) -> Result<Vec<StoredData>, ClientError> {
    let stored = |object: Object| {
        let name = object.name().unwrap_or_default().to_owned();
        let labels = object.labels().clone();
        let annotations = Annotations { name, labels, ..Annotations::default() };
        StoredData { kind, id: object.id(), annotations, is_current: false }
    };
    let versions = Filter { labels: [(VERSION_OF_LABEL.to_owned(), None)].into(), ..Filter::default() };
    let mut all = context.client.list_as(kind, &versions, false, context.timeout, stored)?;
    let named = context.client.list_as(kind, &Filter { names, ..Filter::default() }, false, context.timeout, stored)?;
    all.extend(named.into_iter().filter(|object| !object.annotations.labels.contains_key(VERSION_OF_LABEL)));
    Ok(all)
}

/// Returns the original with this name, followed by its versions from the oldest to the newest.
fn family<'a>(all: &'a [StoredData], kind: Kind, name: &str) -> Result<Vec<&'a StoredData>, Failure> {
    let Some(found) = versions::find(all, kind, name) else {
        return Err(Failure::refused(Code::NotFound, format!("no {kind} has this name"))
            .with_hint(format!("`skep {kind} ls` lists the names, and `skep {kind} create` makes the first version")));
    };
    if found.version() > 1 {
        let original = versions::original(&found.annotations);
        return Err(Failure::refused(Code::InvalidArgument, format!("it is a version of {original}"))
            .with_hint(format!("update {original} instead")));
    }
    Ok(found.with_versions(all))
}

/// Returns the services that use a member of `family`, sorted by name.
fn users(context: &mut CommandContext, family: &[&StoredData]) -> Result<Vec<Service>, ClientError> {
    let is_member = |(kind, name): &(Kind, String)| family.iter().any(|member| is_named(member, *kind, name));
    let mut services = services(context)?;
    services.retain(|service| versions::named(&service.spec).iter().any(is_member));
    services.order_by(|a, b| a.spec.annotations.name.cmp(&b.spec.annotations.name));
    Ok(services)
}

fn services(context: &mut CommandContext) -> Result<Vec<Service>, ClientError> {
    let summaries = context.client.services(&Filter::default(), false, context.timeout)?;
    Ok(summaries.into_iter().map(|summary| summary.service).collect())
}

fn is_named(stored: &StoredData, kind: Kind, name: &str) -> bool {
    stored.kind == kind && stored.name().eq_ignore_ascii_case(name)
}

//! Records the services of a stack as a revision, and drops old revisions.

use std::collections::{BTreeMap, BTreeSet};

use super::services;
use crate::allocator::networks;
use crate::backup::deploys;
use crate::diagnosis::{Diagnosis, readiness};
use crate::https;
use crate::images::names;
use crate::records::{self, Rules as _};
use crate::settings::changed_fields;
use crate::verdict::is_new_refusal;
use skep_base::codec::{digest128, envelope};
use skep_base::image::login::holds_login;
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::record::{self, Record as _};
use skep_base::types::workload::Convergence;
use skep_base::types::workload::handover::{Baseline, Unfinished};
use skep_base::types::workload::https::route;
use skep_base::types::workload::https::status::{Problem, RouteStatus};
use skep_base::types::workload::one_off::is_run_only;
use skep_base::types::workload::revision::{
    DeployOutcome, KeptSpec, MAX_REVISIONS, Purpose, RevisionSpec, ServiceAction, ServiceChange, StackHistory,
    StackLease, StackRevision, comparable,
};
use skep_base::types::{Kind, Operation};
use skep_consensus::store::State;

/// What follows a recorded outcome.
pub(super) enum Sequel {
    None,
    /// The deploy's automatic rollback is about to begin.
    Rollback,
    /// The stack needs a person.
    Unfinished(Unfinished),
}

/// Adds a revision if the stack's services differ from the newest revision. It never fails: if the history does not fit
/// into a record, the history is dropped.
pub(super) fn record(state: &State, lease: &StackLease, outcome: DeployOutcome, sequel: Sequel) -> Vec<Operation> {
    let stack = &lease.stack;
    let stored =
        records::get(state, stack).unwrap_or_else(|| StackHistory { stack: stack.clone(), ..Default::default() });
    let services_by_name: BTreeMap<_, _> = services(state, stack)
        .filter(|service| !is_run_only(&service.spec))
        .map(|service| (&*service.spec.annotations.name, service))
        .collect();

    let Some(mut updated) = updated_history(state, lease, &stored, &services_by_name, outcome) else {
        // The history does not fit into a record. Drop all of it, because recording a deploy must never fail.
        return forget(state, stack);
    };
    if !updated.revisions.is_empty() && lease.inputs.as_ref().is_some_and(|inputs| inputs.has_built) {
        updated.built_at = Some(lease.began);
    }
    match sequel {
        Sequel::Rollback => updated.rolled_back_at = Some(lease.began),
        Sequel::Unfinished(unfinished) => updated.unfinished = Some(unfinished),
        Sequel::None if clears_rolled_back_at(lease, outcome) => updated.rolled_back_at = None,
        Sequel::None => {}
    }
    if matches!(outcome, DeployOutcome::Succeeded | DeployOutcome::Detached) {
        updated.unfinished = None;
        deploys::resolve(&mut updated, lease.purpose);
    }
    let has_no_undo = lease.handover.as_ref().is_some_and(|handover| handover.work.undo_to.is_none());
    let accepts_refusals = lease.purpose == Purpose::Deploy && has_no_undo;
    if accepts_refusals || updated.revisions.last().is_some_and(StackRevision::is_good) {
        updated.expected_sites.clear();
    } else if let Some(handover) = &lease.handover {
        updated.expected_sites = refusing_sites(state, lease, &handover.work.baseline);
    }

    let mut operations = store_specs(state, &updated, &services_by_name);
    if updated != stored {
        operations.extend(remove_unused_specs(state, &stored, &updated));
        operations.extend(records::put_admitted(state, &updated));
    }
    operations
}

/// Returns the addresses of the stack's sites that refuse their visitors, and showed a page before.
fn refusing_sites(state: &State, lease: &StackLease, before: &Baseline) -> BTreeSet<String> {
    let routes = services(state, &lease.stack).flat_map(https::judge::routes(state, lease.began.0));
    let is_refusing = |route: &RouteStatus| {
        let visit = route.visit.as_ref().filter(|visit| visit.failure.is_none());
        visit.and_then(|visit| visit.status).is_some_and(|status| is_new_refusal(before, &route.address, status))
    };
    routes.filter(is_refusing).map(|route| route.address).collect()
}

/// Returns the operations that keep later rollbacks from choosing revision `number`, which has worked once and fails today.
pub(crate) fn note_failure(state: &State, stack: &str, number: u64) -> Vec<Operation> {
    let Some(mut history) = records::get::<StackHistory>(state, stack) else { return Vec::new() };
    for revision in history.revisions.iter_mut().filter(|revision| revision.number == number) {
        revision.is_still_failing = true;
        revision.has_recovered = false;
    }
    records::put_admitted(state, &history)
}

/// Returns a copy of the `stored` history whose newest revision matches the stack's services. Returns `None` if that
/// history cannot be made to fit into a record.
fn updated_history(
    state: &State,
    lease: &StackLease,
    stored: &StackHistory,
    services_by_name: &BTreeMap<&str, &Service>,
    outcome: DeployOutcome,
) -> Option<StackHistory> {
    let mut extended = stored.clone();
    let changes = add_next_specs(state, &mut extended, services_by_name);
    let services_have_changed = !changes.is_empty();
    if services_have_changed {
        extended.revisions.push(next_revision(state, lease, stored, outcome, changes));
        let fits_in_record = trim(&mut extended, lease.purpose.restores());
        return if fits_in_record { Some(extended) } else { None };
    }

    // No revision is added, so `extended` is discarded. The newest revision may still get a new outcome.
    let mut corrected = stored.clone();
    // The services of a half-deployed stack may all be healthy, so only a command's success clears it.
    let stays_unfinished = stored.unfinished.is_some() && outcome == DeployOutcome::Found;
    if !stays_unfinished && let Some(newest) = corrected.revisions.last_mut() {
        update_outcome(state, lease, newest, outcome);
    }
    Some(corrected)
}

/// Returns whether recording `outcome` under this lease clears `StackHistory::rolled_back_at`.
fn clears_rolled_back_at(lease: &StackLease, outcome: DeployOutcome) -> bool {
    match lease.purpose {
        // A deploy clears the field when it ends without failure.
        Purpose::Deploy => matches!(outcome, DeployOutcome::Succeeded | DeployOutcome::Detached),
        // A user's rollback clears the field when it takes the lease, which is when `Found` is recorded.
        Purpose::Rollback(_) => outcome == DeployOutcome::Found,
        Purpose::Remove | Purpose::Switch => false,
    }
}

/// Returns the operations that remove each spec which the `stored` history uses and the `updated` history does not.
fn remove_unused_specs(state: &State, stored: &StackHistory, updated: &StackHistory) -> Vec<Operation> {
    let used_keys: BTreeSet<_> = spec_keys(updated).collect();
    let mut operations = Vec::new();
    for key in spec_keys(stored) {
        if !used_keys.contains(&key) {
            operations.extend(records::remove::<RevisionSpec>(state, &key));
        }
    }
    operations
}

/// Returns the revision that follows those of `stored`.
fn next_revision(
    state: &State,
    lease: &StackLease,
    stored: &StackHistory,
    outcome: DeployOutcome,
    changes: Vec<ServiceChange>,
) -> StackRevision {
    let mut revision = StackRevision {
        number: newest_revision_number(stored) + 1,
        began: lease.began,
        author: String::new(),
        outcome,
        restores: None,
        spared: BTreeSet::new(),
        has_recovered: false,
        is_still_failing: false,
        changes,
        commit: None,
        inputs: stored.revisions.last().and_then(|last| last.inputs.clone()),
    };
    if outcome == DeployOutcome::Found {
        // These changes were made before the lease was taken, for example by `service update`. The revision therefore
        // gets neither the lease's author nor its commit.
        let follows_failure = stored.revisions.last().is_some_and(|last| !last.is_good());
        revision.is_still_failing = follows_failure && !is_stack_healthy(state, lease);
        return revision;
    }
    revision.author = lease.author.clone();
    revision.restores = lease.purpose.restores();
    if let Some(handover) = &lease.handover {
        revision.spared.clone_from(&handover.work.spared);
    }
    // A rollback gets the commit of the revision that it restores.
    revision.commit = match revision.restores {
        Some(to) => stored.revision(to).and_then(|restored| restored.commit.clone()),
        None => lease.commit.clone(),
    };
    revision.inputs = match revision.restores {
        Some(to) => stored.revision(to).and_then(|restored| restored.inputs.clone()),
        None => lease.inputs.clone(),
    };
    // Taking an undo back also writes what the failed deploy had not reached. The result is that deploy, and no rollback.
    if lease.is_taking_back() && revision.spared.is_empty() {
        revision.restores = None;
    }
    revision
}

/// Returns the operations that remove the history of a stack with all its specs.
pub(super) fn forget(state: &State, stack: &str) -> Vec<Operation> {
    let history = records::get::<StackHistory>(state, stack).unwrap_or_default();
    let mut operations = Vec::new();
    for key in spec_keys(&history) {
        operations.extend(records::remove::<RevisionSpec>(state, &key));
    }
    operations.extend(records::remove::<StackHistory>(state, stack));
    operations
}

/// Adds the specs of the next revision to `history`, and returns how they differ from the newest revision.
/// `services_by_name` holds the services that the stack has now.
fn add_next_specs(
    state: &State,
    history: &mut StackHistory,
    services_by_name: &BTreeMap<&str, &Service>,
) -> Vec<ServiceChange> {
    let newest_number = newest_revision_number(history);
    let next_number = newest_number + 1;
    let newest_specs = history.specs.iter_mut().filter(|kept| kept.last == newest_number);
    let mut unmatched_specs: BTreeMap<_, _> = newest_specs.map(|kept| (kept.service.clone(), kept)).collect();

    // Match each service with its spec in the newest revision.
    let mut changes = Vec::new();
    let mut new_specs = Vec::new();
    for (name, service) in services_by_name {
        let spec = comparable(&service.spec);
        let digest = format!("{:032x}", digest128(&[&envelope::encode(&spec)]));
        let (action, fields) = match unmatched_specs.remove(*name) {
            // The service is unchanged, so its kept spec is extended to the next revision.
            Some(kept) if kept.digest == digest => {
                kept.last = next_number;
                continue;
            }
            Some(kept) => (ServiceAction::Update, fields_changed_since(state, &history.stack, kept, &spec)),
            None => (ServiceAction::Create, Vec::new()),
        };
        changes.push(ServiceChange { service: (*name).to_owned(), action, fields });
        new_specs.push(kept_spec(state, &spec, next_number, digest));
    }

    // A spec that no service has matched belongs to a service that was removed.
    for service in unmatched_specs.into_keys() {
        changes.push(ServiceChange { service, action: ServiceAction::Remove, fields: Vec::new() });
    }
    history.specs.extend(new_specs);
    changes
}

/// Returns the names of the fields in which `new_spec` differs from the spec that `kept` refers to. The list is empty
/// if the record of that older spec is missing.
fn fields_changed_since(state: &State, stack: &str, kept: &KeptSpec, new_spec: &ServiceSpec) -> Vec<String> {
    let key = RevisionSpec::key_of(stack, &kept.service, kept.first);
    match records::get::<RevisionSpec>(state, &key) {
        Some(old_record) => changed_fields(&old_record.spec, new_spec),
        None => Vec::new(),
    }
}

/// Returns the entry of the history for a spec that first appears in revision `number`.
fn kept_spec(state: &State, spec: &ServiceSpec, number: u64, digest: String) -> KeptSpec {
    // `data` gets the ids of all secrets and configs that the spec needs, so that they are kept for a rollback.
    let mut data = BTreeSet::new();
    for (kind, name) in route::data(&spec.annotations.labels) {
        data.extend(state.by_name(kind, &name).map(|stored| stored.object.id()));
    }
    let mut image = String::new();
    if let Some(container) = spec.task.container() {
        data.extend(container.secrets.iter().map(|reference| reference.secret_id));
        data.extend(container.configs.iter().map(|reference| reference.config_id));
        image.clone_from(&container.image);
    }
    KeptSpec { service: spec.annotations.name.clone(), first: number, last: number, digest, image, data }
}

/// Corrects the newest revision when a command finds that the services have not changed since. A revision that failed
/// once may work by now, and a rollback should then no longer skip it. `outcome` is the outcome of the command.
fn update_outcome(state: &State, lease: &StackLease, newest: &mut StackRevision, outcome: DeployOutcome) {
    // The outcome `Found` means that a command has only just taken the lease. That command has not waited for the
    // services, and has no verdict on them. Their present health decides whether a bad revision has recovered.
    if outcome == DeployOutcome::Found {
        if !newest.is_good() {
            newest.has_recovered = is_stack_healthy(state, lease);
        }
        return;
    }
    if outcome != DeployOutcome::Succeeded {
        return;
    }

    // These inputs give the same services, and the next deploy is compared with them.
    if lease.inputs.is_some() {
        newest.inputs.clone_from(&lease.inputs);
    }

    // The command has seen the services of the revision run.
    newest.is_still_failing = false;
    // The outcome `Found` stays, and tells the user that the revision came from a command such as `service update`.
    if newest.outcome != DeployOutcome::Found {
        newest.outcome = DeployOutcome::Succeeded;
        // Only a revision that has not succeeded is shown as recovered.
        newest.has_recovered = false;
    }
}

/// Returns whether all services of the stack have converged, were not restarted lately, and serve their routes and new ports.
/// No login that the stack has or checks may be closed, and no site may fail.
fn is_stack_healthy(state: &State, lease: &StackLease) -> bool {
    let history = records::get::<StackHistory>(state, &lease.stack).unwrap_or_default();
    let mut routes = services(state, &lease.stack).flat_map(https::judge::routes(state, lease.began.0));
    if !history.expected_sites.is_empty()
        || routes.any(|route| route.visit.is_some_and(|visit| visit.failure.is_some()))
    {
        return false;
    }
    let do_services_work = services(state, &lease.stack).all(|service| {
        let diagnosis = Diagnosis::of(lease.began.0, state, service);
        let readiness = readiness::of(lease.began.0, state, service);
        diagnosis.summary.tasks == Convergence::Converged
            && diagnosis.summary.update == Convergence::Converged
            && !diagnosis.has_restarts()
            && readiness.unanswered.is_none()
            && readiness.closed_port.is_none()
    });
    do_services_work && !has_closed_login(state, lease)
}

/// Returns whether a login admits nobody to a route, if the route or its login service belongs to the stack.
fn has_closed_login(state: &State, lease: &StackLease) -> bool {
    let own_names: BTreeSet<String> =
        services(state, &lease.stack).map(|service| service.spec.annotations.name.to_ascii_lowercase()).collect();
    let mut statuses_of = https::judge::routes(state, lease.began.0);
    for service in state.services() {
        let is_own = own_names.contains(&service.spec.annotations.name.to_ascii_lowercase());
        let mut addresses = BTreeSet::new();
        for route in route::of(&service.spec.annotations.labels) {
            if route.login.as_ref().is_some_and(|login| is_own || own_names.contains(&login.service)) {
                addresses.insert(route.address());
            }
        }
        if addresses.is_empty() {
            continue;
        }
        for status in statuses_of(service) {
            if addresses.contains(&status.address) && status.problems.iter().any(Problem::closes_login) {
                return true;
            }
        }
    }
    false
}

/// Drops revisions until the history is within its limits. Returns false if that is not possible.
fn trim(history: &mut StackHistory, restored: Option<u64>) -> bool {
    let spared_numbers = spared_revisions(history, restored);
    while history.revisions.len() > MAX_REVISIONS || history.to_json().0.len() > StackHistory::LIMIT.bytes {
        let Some(number) = next_to_drop(history, &spared_numbers) else { return false };
        drop_revision(history, number);
    }
    true
}

/// Returns the operations that drop the old revisions which alone keep a pushed image. The revision to which
/// `skep rollback` would return stays.
pub(super) fn release_images(state: &State, stored: &StackHistory) -> Vec<Operation> {
    let spared = spared_revisions(stored, stored.previous());
    let needed: BTreeSet<&String> =
        spared.iter().flat_map(|number| stored.specs_of(*number)).map(|kept| &kept.image).collect();
    let is_releasable = |kept: &KeptSpec| !needed.contains(&kept.image) && names::look_up(state, &kept.image).is_some();
    let mut updated = stored.clone();
    for revision in &stored.revisions {
        if stored.specs_of(revision.number).any(is_releasable) {
            drop_revision(&mut updated, revision.number);
        }
    }
    if updated == *stored {
        return Vec::new();
    }
    let mut operations = remove_unused_specs(state, stored, &updated);
    operations.extend(records::put_admitted(state, &updated));
    operations.push(records::require_absent::<StackLease>(&stored.stack));
    operations
}

/// Returns the revisions that are never dropped:
///
/// - the newest revision;
/// - the one before it, to which a failed deploy is rolled back;
/// - the newest good revision;
/// - the newest revision with the outcome `Succeeded` (a good revision may also be one that nobody waited for);
/// - the revision whose data was saved before the deploys that have failed since;
/// - the revision `restored`, which a rollback returns to.
fn spared_revisions(history: &StackHistory, restored: Option<u64>) -> Vec<u64> {
    let newest = history.revisions.last();
    let newest_good = history.revisions.iter().rfind(|revision| revision.is_good());
    let newest_succeeded = history.revisions.iter().rfind(|revision| revision.outcome == DeployOutcome::Succeeded);
    let mut spared_numbers: Vec<u64> = [newest, history.revisions.iter().nth_back(1), newest_good, newest_succeeded]
        .into_iter()
        .flatten()
        .map(|revision| revision.number)
        .collect();
    spared_numbers.extend(history.backup_before_failures().map(|backup| backup.revision));
    if let Some(restored_number) = restored {
        spared_numbers.push(restored_number);
    }
    spared_numbers
}

/// Removes revision `number` from the history, with the specs that no other revision uses.
fn drop_revision(history: &mut StackHistory, number: u64) {
    history.revisions.retain(|revision| revision.number != number);
    history.specs.retain(|spec| {
        let numbers_with_spec = spec.first..=spec.last;
        history.revisions.iter().any(|revision| numbers_with_spec.contains(&revision.number))
    });
}

/// Returns the number of the next revision to drop, which is normally the oldest that is not in `spared`.
fn next_to_drop(history: &StackHistory, spared: &[u64]) -> Option<u64> {
    let droppable: Vec<&StackRevision> =
        history.revisions.iter().filter(|revision| !spared.contains(&revision.number)).collect();

    // A series of failed deploys and their rollbacks (detours) must not push out the revisions that worked. If there
    // are too many detours, the oldest of them goes first.
    let detour_count = history.revisions.iter().filter(|revision| is_detour(history, revision)).count();
    if detour_count > MAX_DETOURS
        && let Some(oldest_detour) = droppable.iter().find(|revision| is_detour(history, revision))
    {
        return Some(oldest_detour.number);
    }
    droppable.first().map(|oldest| oldest.number)
}

/// Returns whether `revision` has failed, or is a rollback to a revision that is still kept.
fn is_detour(history: &StackHistory, revision: &StackRevision) -> bool {
    let repeats_kept_revision = revision.restores.is_some_and(|to| history.revision(to).is_some());
    !revision.is_good() || repeats_kept_revision
}

/// Returns the operations that store those specs of the newest revision that have no record yet. Specs that do not fit
/// into this change are stored the next time a revision is recorded.
fn store_specs(state: &State, history: &StackHistory, services_by_name: &BTreeMap<&str, &Service>) -> Vec<Operation> {
    let mut operations = Vec::new();
    let mut free_bytes = RevisionSpec::LIMIT.bytes;
    for kept in history.specs_of(newest_revision_number(history)) {
        let key = RevisionSpec::key_of(&history.stack, &kept.service, kept.first);
        let has_record = state.get(Kind::Resource, record::id(RevisionSpec::KIND, &key)).is_some();
        if has_record {
            continue;
        }
        let Some(service) = services_by_name.get(kept.service.as_str()) else { continue };

        let new_record = spec_record(state, &history.stack, kept.first, &service.spec);
        let record_bytes = new_record.to_json().0.len();
        if record_bytes <= free_bytes {
            free_bytes -= record_bytes;
            operations.extend(records::put_admitted(state, &new_record));
        }
    }
    operations
}

/// Returns the record that keeps `spec` for a rollback. `first` is the first revision that has this spec.
fn spec_record(state: &State, stack: &str, first: u64, spec: &ServiceSpec) -> RevisionSpec {
    let network_name = |id| networks::get(state, id).map(|network| network.name().to_owned()).unwrap_or_default();
    RevisionSpec {
        stack: stack.to_owned(),
        first,
        spec: comparable(spec),
        networks: spec.task.networks.iter().map(|attachment| network_name(attachment.target)).collect(),
        had_login: spec.task.container().is_some_and(|container| holds_login(&container.registry_auth)),
    }
}

/// Returns the keys of the records that hold the specs of a history.
fn spec_keys(history: &StackHistory) -> impl Iterator<Item = String> {
    history.specs.iter().map(|kept| RevisionSpec::key_of(&history.stack, &kept.service, kept.first))
}

/// Returns the number of the newest revision, or 0 if there is none.
fn newest_revision_number(history: &StackHistory) -> u64 {
    history.revisions.last().map_or(0, |revision| revision.number)
}

/// The number of detours above which they are dropped before other revisions. A detour is a failed revision, or a
/// rollback to a revision that is still kept. The limit keeps a series of failed deploys from pushing out the revisions
/// that worked.
const MAX_DETOURS: usize = 4;

//! Writes of services, and the settings and templates that only services need.

use super::super::write::{Reject, attempt_id, cluster_id, expect_version, object_id, resolve};
use super::super::{encode, refusal, room, validate as validate_data};
use super::{guarded, login, networks, transfers, validate};
use crate::allocator::{allocate_ports, check_fixed_addresses, set_default_pool};
use crate::control::scope::Scope;
use crate::guard::{self, Consent};
use crate::https::{claims, maintenance};
use crate::images::names;
use crate::orchestrator::record::{Rebalance, Record};
use crate::orchestrator::update;
use crate::revisions::plan::StoredPart;
use crate::{defaults, encryption, exposure, maps, records, revisions, settings, volumes};
use skep_base::codec::envelope;
use skep_base::template;
use skep_base::types::access::Principal;
use skep_base::types::api::Answer;
use skep_base::types::object::{
    Annotations, Cluster, Config, Driver, JobStatus, Meta, Runtime, Secret, Service, ServiceMode, ServiceSpec,
};
use skep_base::types::record::Record as _;
use skep_base::types::workload::harm::{ServiceWrite, outline};
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::{Claim, STACK_LABEL};
use skep_base::types::workload::wire::{WorkloadWrite, WorkloadWriteRequest};
use skep_base::types::workload::{MAX_DESIRED_TASKS, pushed};
use skep_base::types::{
    Change, ChangeId, Code, Kind, NodeId, Object, ObjectId, Operation, Outcome, Refusal, Revision, Status, Timestamp,
    record,
};
use skep_consensus::store::State;
use skep_transport::net::requests::Step;

/// Decides one attempt of a write.
pub fn decide<W>(state: &State, request: &WorkloadWriteRequest, by: Principal, attempt: u32, now_ms: u64) -> Step<W> {
    decide_with(state, request, attempt, now_ms, || operations(state, request, by, now_ms))
}

/// Decides one attempt of a write to a map, which `node` makes for its `task`.
pub fn decide_for_task<W>(
    state: &State,
    request: &WorkloadWriteRequest,
    (node, task): (NodeId, ObjectId),
    attempt: u32,
    now_ms: u64,
) -> Step<W> {
    decide_with(state, request, attempt, now_ms, || match &request.write {
        WorkloadWrite::Map(write) => super::task_maps::write(state, node, task, write),
        _ => Err(Reject::Invalid(Status::new(Code::PermissionDenied, "a task writes only maps"))),
    })
}

fn decide_with<W>(
    state: &State,
    request: &WorkloadWriteRequest,
    attempt: u32,
    now_ms: u64,
    operations: impl FnOnce() -> Result<Vec<Operation>, Reject>,
) -> Step<W> {
    let id = attempt_id(request.change, attempt);
    if let Some(outcome) = state.remembered(id) {
        return ended(state, request, None, &outcome);
    }
    if !state.covers(request.after) {
        return Step::Refuse(refusal::forgotten());
    }
    if state.cluster().is_none() {
        let status = Status::new(Code::Unavailable, "this manager has not received the swarm's data yet");
        return Step::RefuseIfConfirmed(status.with_hint("`skep status` shows how far it is"));
    }
    match operations() {
        Ok(own) => {
            let mut operations = revisions::note_write(state, &request.write);
            operations.extend(own);
            let term = if let WorkloadWrite::Map(write) = &request.write { write.fence } else { None };
            Step::Propose(Change { id, after: request.after, time: Timestamp(now_ms), term, operations })
        }
        Err(Reject::Invalid(status)) => Step::Refuse(status),
        Err(Reject::Precondition(status)) => Step::RefuseIfConfirmed(status),
    }
}

/// Turns the outcome of an attempt into the next step. `object` is the id of the written object, if known.
pub fn ended<W>(state: &State, request: &WorkloadWriteRequest, object: Option<ObjectId>, outcome: &Outcome) -> Step<W> {
    match outcome {
        Outcome::Committed(revision) => {
            let id = match object {
                Some(id) if !matches!(request.write, WorkloadWrite::RebalanceService { .. }) => id,
                _ => subject(state, request, *revision),
            };
            Step::Answer(encode(&Answer::Written { id, revision: *revision }))
        }
        // A record's id derives from its key, so a concurrent write of the same key may have created the record. The
        // next attempt sees that record.
        Outcome::Refused(Refusal::Exists { kind: Kind::Resource, .. }) => Step::Rebuild,
        Outcome::Refused(refused @ (Refusal::Invalid(_) | Refusal::Exists { .. })) => {
            Step::Refuse(refusal::other(refused))
        }
        Outcome::Refused(Refusal::TermChanged) => Step::Refuse(maps::deposed()),
        // A concurrent write interfered. The next attempt sees that write, and reports any remaining conflict.
        Outcome::Refused(_) => Step::Rebuild,
        Outcome::Forgotten => Step::Refuse(refusal::forgotten()),
    }
}

/// The id of the write's target, or 0 if that object no longer exists.
fn subject(state: &State, request: &WorkloadWriteRequest, revision: Revision) -> ObjectId {
    use WorkloadWrite::*;
    match &request.write {
        CreateService(_) => object_id(request.change, Kind::Service),
        OneOff { .. } => object_id(request.change, Kind::Task),
        CreateSecret(_) => object_id(request.change, Kind::Secret),
        CreateConfig(_) => object_id(request.change, Kind::Config),
        UpdateCluster { .. } | SetAddressPool { .. } | ChangeEncryption { .. } => cluster_id(state).unwrap_or_default(),
        CreateNetwork(_) => object_id(request.change, Kind::Network),
        WorkloadWrite::Record(write) => record::id(&write.kind, &write.key),
        ClaimVolume { name, .. } => record::id(Claim::KIND, name),
        Transfer { .. } | Deploy { .. } | AcceptPlan { .. } | StorePlan { .. } | Map(_) => ObjectId(0),
        PutImage { name, .. } => pushed::id(name),
        RemoveService { .. } | RemoveNetwork { .. } | RemoveImages { .. } | ReleaseVolume { .. } => ObjectId(0),
        UpdateService { service, .. }
        | UpdateConfirmed { service, .. }
        | RollbackConfirmed { service, .. }
        | ScaleService { service, .. }
        | RollbackService { service }
        | RollbackVersion { service, .. } => {
            let found = state.resolve(Kind::Service, service).ok();
            found.filter(|it| it.object.meta().version >= revision).map_or(ObjectId(0), |it| it.object.id())
        }
        RebalanceService { service, .. } => {
            state.resolve(Kind::Service, service).map_or(ObjectId(0), |it| it.object.id())
        }
    }
}

/// Returns the operations of a write that the leader makes for `by`, after all checks that a request would get.
pub(crate) fn operations_for(
    state: &State,
    write: WorkloadWrite,
    change: ChangeId,
    by: Principal,
    now_ms: u64,
) -> Result<Vec<Operation>, Status> {
    let request = WorkloadWriteRequest { change, after: state.revision(), write };
    operations(state, &request, by, now_ms).map_err(|(Reject::Invalid(status) | Reject::Precondition(status))| status)
}

fn operations(
    state: &State,
    request: &WorkloadWriteRequest,
    by: Principal,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    let scope = Scope::of(state, by).map_err(Reject::Precondition)?;
    let mut admission = Scope::admit(scope, state, &request.write).map_err(Reject::Precondition)?;
    let own = permitted_operations(state, request, by, now_ms)?;
    room::check(state, &own).map_err(Reject::Precondition)?;
    if admission.is_empty() {
        return Ok(own);
    }
    admission.extend(own);
    Ok(admission)
}

/// Returns the operations of a write that the caller is permitted to make.
fn permitted_operations(
    state: &State,
    request: &WorkloadWriteRequest,
    by: Principal,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    match &request.write {
        WorkloadWrite::CreateService(spec) => {
            let consent = guarded::consent_by_lease(state, spec, by);
            create(state, object_id(request.change, Kind::Service), spec, consent, now_ms)
        }
        WorkloadWrite::UpdateService { service, spec, if_version } => {
            let consent = guarded::consent_by_lease(state, spec, by);
            replace_spec(state, find(state, service, *if_version)?, spec, consent, now_ms)
        }
        WorkloadWrite::UpdateConfirmed { service, spec, if_version } => {
            replace_spec(state, find(state, service, *if_version)?, spec, Consent::Change, now_ms)
        }
        WorkloadWrite::ScaleService { service, replicas } => {
            let old = find(state, service, None)?;
            let spec = ServiceSpec {
                mode: scaled(old.spec.mode, *replicas).map_err(Reject::Precondition)?,
                ..old.spec.clone()
            };
            rewrite(state, old, update::begin(state, old, spec, false, now_ms), ServiceWrite::Put, Consent::None)
        }
        WorkloadWrite::RollbackService { service } => {
            roll_back(state, find(state, service, None)?, Consent::None, now_ms)
        }
        WorkloadWrite::RollbackVersion { service, version } => {
            roll_back(state, find(state, service, Some(*version))?, Consent::None, now_ms)
        }
        WorkloadWrite::RollbackConfirmed { service, version } => {
            roll_back(state, find(state, service, Some(*version))?, Consent::Rollback, now_ms)
        }
        WorkloadWrite::AcceptPlan { stack, lease, writes } => {
            guarded::accept_plan(state, stack, *lease, writes, by).map_err(Reject::Precondition)
        }
        WorkloadWrite::StorePlan { stack, lease, index, is_last, json } => {
            let part = StoredPart { stack, lease: *lease, index: *index, is_last: *is_last, json };
            revisions::plan::store(state, &part, by).map_err(Reject::Precondition)
        }
        WorkloadWrite::RebalanceService { service, tasks } => {
            Ok(mark_to_move(state, find(state, service, None)?, tasks))
        }
        WorkloadWrite::OneOff { service, step } => {
            let id = object_id(request.change, Kind::Task);
            super::one_off::write(state, find(state, service, None)?, step, id, now_ms)
        }
        WorkloadWrite::RemoveService { service, if_version } => {
            let service = find(state, service, *if_version)?;
            let removal = ServiceWrite::Remove(service.spec.annotations.name.clone());
            let mut operations = guarded::admit(state, removal, Consent::None).map_err(Reject::Precondition)?;
            operations.extend(maintenance::end_with_stack(state, service));
            operations.push(Operation::Remove { kind: Kind::Service, id: service.id, version: *if_version });
            Ok(operations)
        }
        WorkloadWrite::CreateSecret(spec) => {
            check_data(Kind::Secret, &spec.annotations, spec.templating.as_ref(), &spec.data.0)?;
            if spec.driver.is_some() {
                return Err(Reject::Invalid(Status::new(Code::InvalidArgument, "secret drivers are not supported")));
            }
            let id = object_id(request.change, Kind::Secret);
            create_named(state, Secret { id, meta: Meta::default(), spec: (**spec).clone(), internal: false }.into())
        }
        WorkloadWrite::CreateConfig(spec) => {
            check_data(Kind::Config, &spec.annotations, spec.templating.as_deref(), &spec.data)?;
            let id = object_id(request.change, Kind::Config);
            create_named(state, Config { id, meta: Meta::default(), spec: (**spec).clone() }.into())
        }
        WorkloadWrite::CreateNetwork(spec) => networks::create(state, object_id(request.change, Kind::Network), spec),
        WorkloadWrite::RemoveNetwork { network } => networks::remove(state, network),
        WorkloadWrite::PutImage { name, version } => {
            names::put(state, name, version, now_ms).map_err(Reject::Precondition)
        }
        WorkloadWrite::RemoveImages { images } => names::remove(state, images).map_err(Reject::Precondition),
        WorkloadWrite::Record(write) => records::requests::write(state, write).map_err(Reject::Precondition),
        WorkloadWrite::Map(write) => maps::write(state, write).map_err(Reject::Precondition),
        WorkloadWrite::Transfer { hold, step } => transfers::write(state, *hold, step).map_err(Reject::Precondition),
        WorkloadWrite::Deploy { stack, step } => {
            revisions::write(state, stack, step, by, now_ms).map_err(Reject::Precondition)
        }
        WorkloadWrite::ReleaseVolume { name, node } => {
            let node = node.as_deref().map(|node| resolve(state, Kind::Node, node)).transpose()?;
            let node = node.map(|node| node.object.id().into());
            let mut operations = volumes::writes::release(state, name, node).map_err(Reject::Precondition)?;
            if node.is_none() {
                operations.extend(guard::forget_sharing(state, name));
            }
            Ok(operations)
        }
        WorkloadWrite::ClaimVolume { name, node, found } => {
            let node = resolve(state, Kind::Node, node)?.object.id().into();
            volumes::writes::claim(state, name, node, *found).map_err(Reject::Precondition)
        }
        WorkloadWrite::SetAddressPool { pools, mask_length, if_version } => {
            update_cluster(state, *if_version, |cluster| set_default_pool(cluster, pools, *mask_length))
        }
        WorkloadWrite::ChangeEncryption { change, if_version } => {
            let settings = encryption::changed_settings(state, change).map_err(Reject::Precondition)?;
            update_cluster(state, *if_version, |cluster| {
                settings.write_to(cluster);
                Ok(())
            })
        }
        WorkloadWrite::UpdateCluster { heartbeat_period_ms, task_history_limit, if_version } => {
            heartbeat_period_ms.map_or(Ok(()), validate::heartbeat)?;
            update_cluster(state, *if_version, |Cluster { spec, .. }| {
                spec.heartbeat_period_ms = heartbeat_period_ms.unwrap_or(spec.heartbeat_period_ms);
                spec.task_history_retention_limit = task_history_limit.unwrap_or(spec.task_history_retention_limit);
                Ok(())
            })
        }
    }
}

fn update_cluster(
    state: &State,
    if_version: Option<Revision>,
    edit: impl FnOnce(&mut Cluster) -> Result<(), Status>,
) -> Result<Vec<Operation>, Reject> {
    let stored = resolve(state, Kind::Cluster, &cluster_id(state)?.to_string())?;
    expect_version(&stored, "default", if_version)?;
    let mut object = stored.object.clone();
    if let Object::Cluster(cluster) = &mut object {
        edit(cluster).map_err(Reject::Precondition)?;
    }
    Ok(vec![Operation::Update(object)])
}

fn create(
    state: &State,
    id: ObjectId,
    spec: &ServiceSpec,
    consent: Consent,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    let mut spec = checked_spec(state, None, spec, consent)?;
    let of_user = defaults::give_user(state, None, &mut spec).map_err(Reject::Precondition)?;
    let last_execution = (!settings::Settings::of(&spec).defers_first_run()).then_some(Timestamp(now_ms));
    let job_status = spec.mode.is_job().then_some(JobStatus { iteration: 0, last_execution });
    let mut service = Service { id, spec, spec_version: Some(Revision(0)), job_status, ..Service::default() };
    revisions::hold_job(state, None, &mut service);
    check_name_is_free(state, Kind::Service, &service.spec.annotations.name)?;
    check_task_limit(state, None, &service)?;
    let mut operations = update::require_references(state, &service).map_err(Reject::Precondition)?;
    check_fixed_addresses(state, &service).map_err(Reject::Precondition)?;
    operations.extend(allocate_ports(state, &mut service).map_err(Reject::Precondition)?);
    operations.extend(claims::claim(state, None, &mut service).map_err(Reject::Precondition)?);
    let write = ServiceWrite::Put(outline(&service.spec));
    operations.extend(guarded::admit(state, write, consent).map_err(Reject::Precondition)?);
    operations.extend(volumes::writes::pin(state, &service).map_err(Reject::Precondition)?);
    operations.extend(of_user);
    operations.push(Operation::Create(service.into()));
    Ok(operations)
}

fn replace_spec(
    state: &State,
    old: &Service,
    spec: &ServiceSpec,
    consent: Consent,
    now_ms: u64,
) -> Result<Vec<Operation>, Reject> {
    let mut spec = updated_spec(state, old, spec, consent)?;
    let mut operations = defaults::give_user(state, Some(&old.spec), &mut spec).map_err(Reject::Precondition)?;
    operations.extend(rewrite(state, old, update::begin(state, old, spec, true, now_ms), ServiceWrite::Put, consent)?);
    Ok(operations)
}

fn roll_back(state: &State, old: &Service, consent: Consent, now_ms: u64) -> Result<Vec<Operation>, Reject> {
    rewrite(state, old, update::roll_back(state, old, now_ms), ServiceWrite::Restore, consent)
}

/// Checks the `new` version of a service, and returns the operations that store it. `kind` tells the guard whether this is
/// a rollback.
fn rewrite(
    state: &State,
    old: &Service,
    new: Result<(Service, Vec<Operation>), Status>,
    kind: fn(Box<ServiceSpec>) -> ServiceWrite,
    consent: Consent,
) -> Result<Vec<Operation>, Reject> {
    let (mut service, mut operations) = new.map_err(Reject::Precondition)?;
    revisions::hold_job(state, Some(old), &mut service);
    check_task_limit(state, Some(old), &service)?;
    check_fixed_addresses(state, &service).map_err(Reject::Precondition)?;
    operations.extend(guarded::admit(state, kind(outline(&service.spec)), consent).map_err(Reject::Precondition)?);
    operations.push(Operation::Update(service.into()));
    Ok(operations)
}

fn find<'a>(state: &'a State, reference: &str, if_version: Option<Revision>) -> Result<&'a Service, Reject> {
    let stored = resolve(state, Kind::Service, reference)?;
    expect_version(&stored, reference, if_version)?;
    state.service(stored.object.id()).ok_or_else(|| Reject::Precondition(refusal::not_found(Kind::Service, reference)))
}

/// Adds the swarm's defaults to `spec`, validates it, and resolves the names of its secrets and configs to ids.
fn checked_spec(
    state: &State,
    old: Option<&ServiceSpec>,
    spec: &ServiceSpec,
    consent: Consent,
) -> Result<ServiceSpec, Reject> {
    let mut spec = spec.clone();
    // The allocator owns the indices. A client that reads and edits a spec sends them back, so discard them.
    spec.annotations.indices.clear();
    // As in Docker, the deprecated `spec.networks` applies only if `spec.task.networks` is empty.
    let deprecated = std::mem::take(&mut spec.networks);
    if spec.task.networks.is_empty() {
        spec.task.networks = deprecated;
    }
    defaults::apply(state, old, &mut spec);
    if !is_restored(state, &spec, consent) {
        defaults::protect(state, old, &mut spec);
        exposure::apply(state, old, &mut spec);
    }
    validate::service(&spec)?;
    settings::check_level(&spec.annotations.labels, state.feature_level()).map_err(Reject::Precondition)?;
    let profile = state.cluster().map(|cluster| cluster.spec.raft.profile).unwrap_or_default();
    super::exclusive::check_duration(&spec, profile).map_err(Reject::Precondition)?;
    encryption::check_networks(state, &spec).map_err(Reject::Precondition)?;
    super::devices::check_swarm(state, &spec).map_err(Reject::Precondition)?;
    if let Runtime::Container(container) = &mut spec.task.runtime {
        let secrets = container.secrets.iter_mut().map(|it| (Kind::Secret, &mut it.secret_id, &it.secret_name));
        let configs = container.configs.iter_mut().map(|it| (Kind::Config, &mut it.config_id, &it.config_name));
        for (kind, id, name) in secrets.chain(configs).filter(|(_, id, _)| **id == ObjectId(0)) {
            *id = state.by_name(kind, name).map_or(ObjectId(0), |stored| stored.object.id());
        }
    }
    Ok(spec)
}

/// Whether a rollback or an undo writes this spec, which has therefore run. If an undo is taken back, the deploy goes on with
/// specs that have not.
fn is_restored(state: &State, spec: &ServiceSpec, consent: Consent) -> bool {
    let lease = || records::get::<StackLease>(state, spec.annotations.labels.get(STACK_LABEL)?);
    matches!(consent, Consent::Rollback | Consent::Undo) && lease().is_some_and(|lease| !lease.is_taking_back())
}

fn updated_spec(state: &State, old: &Service, spec: &ServiceSpec, consent: Consent) -> Result<ServiceSpec, Reject> {
    let mut spec = checked_spec(state, Some(&old.spec), spec, consent)?;
    let unchangeable = |what: &str| {
        let status = Status::new(Code::InvalidArgument, format!("the {what} of a service cannot be changed"));
        Err(Reject::Precondition(status.with_hint("create another service, and remove this one")))
    };
    if spec.annotations.name != old.spec.annotations.name {
        return unchangeable("name");
    }
    if std::mem::discriminant(&spec.mode) != std::mem::discriminant(&old.spec.mode) {
        return unchangeable("mode");
    }
    login::carry_over(old, &mut spec);
    Ok(spec)
}

fn scaled(mode: ServiceMode, replicas: u64) -> Result<ServiceMode, Status> {
    match mode {
        ServiceMode::Replicated { .. } => Ok(ServiceMode::Replicated { replicas }),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => {
            let max_concurrent = if max_concurrent == total_completions { replicas } else { max_concurrent };
            Ok(ServiceMode::ReplicatedJob { max_concurrent, total_completions: replicas })
        }
        ServiceMode::Global | ServiceMode::GlobalJob => {
            Err(Status::new(Code::InvalidArgument, format!("a {} service has no replicas to scale", mode.name()))
                .with_hint("it runs on every node that suits it: change its constraints with `skep service update`"))
        }
    }
}

/// Marks `tasks` for a move to another node. Skips tasks that were stopped or replaced since the plan was made.
fn mark_to_move(state: &State, service: &Service, tasks: &[ObjectId]) -> Vec<Operation> {
    let is_movable = matches!(service.spec.mode, ServiceMode::Replicated { .. });
    let tasks = tasks.iter().filter_map(|id| state.task(*id));
    let marked =
        tasks.filter(|task| is_movable && task.service_id == Some(service.id) && task.is_wanted()).map(|task| {
            Operation::Update(
                task.with_labels(Record { rebalance: Rebalance::MustMove, ..Record::of(task) }.labels()).into(),
            )
        });
    let exists = Operation::Require { kind: Kind::Service, id: service.id, expect: skep_base::types::Expect::Present };
    std::iter::once(exists).chain(marked).collect()
}

/// Enforces the swarm's limits on the number and total size of tasks. A write that increases neither is always allowed.
fn check_task_limit(state: &State, old: Option<&Service>, new: &Service) -> Result<(), Reject> {
    let desired = |service: &Service| match service.spec.mode {
        ServiceMode::Replicated { replicas } | ServiceMode::ReplicatedJob { total_completions: replicas, .. } => {
            replicas
        }
        ServiceMode::Global | ServiceMode::GlobalJob => state.count(Kind::Node) as u64,
    };
    // Every task holds a copy of its spec and of the service's labels.
    let bytes = |service: &Service| {
        let each = envelope::encoded_len(&(&service.spec.task, &service.spec.annotations));
        desired(service).saturating_mul(each as u64)
    };
    // Returns the other services' total if this service grows and the sum exceeds `limit`.
    let excess = |measure: &dyn Fn(&Service) -> u64, limit: u64| {
        let others = || state.services().filter(|it| it.id != new.id).map(measure).fold(0, u64::saturating_add);
        (measure(new) > old.map_or(0, measure))
            .then(others)
            .filter(|others| others.saturating_add(measure(new)) > limit)
    };
    let (message, hint) = if desired(new) > MAX_DESIRED_TASKS.max(old.map_or(0, desired)) {
        (format!("replicas: {} tasks exceed the swarm's limit of {MAX_DESIRED_TASKS}", desired(new)), "ask for fewer")
    } else if let Some(others) = excess(&desired, MAX_DESIRED_TASKS) {
        let message = format!(
            "replicas: {} tasks beside the {others} of other services exceed the swarm's limit of {MAX_DESIRED_TASKS}",
            desired(new)
        );
        (message, "ask for fewer, or scale other services down")
    } else if let Some(others) = excess(&bytes, MAX_TASK_SPEC_MIB << 20) {
        let message = format!(
            "replicas: the specs of {} tasks take {} MiB, and with the {} MiB of other services exceed the swarm's limit of \
             {MAX_TASK_SPEC_MIB} MiB",
            desired(new),
            bytes(new) >> 20,
            others >> 20
        );
        (message, "ask for fewer, or move large values from the environment and the labels into a config")
    } else {
        return Ok(());
    };
    Err(Reject::Precondition(Status::new(Code::InvalidArgument, message).with_hint(hint)))
}

/// The limit on the total size of all desired tasks' specs. Every manager keeps them in memory, plus the task history.
const MAX_TASK_SPEC_MIB: u64 = 512;

/// Validates a secret or config, independently of the store.
pub fn check_data(
    kind: Kind,
    annotations: &Annotations,
    templating: Option<&Driver>,
    data: &[u8],
) -> Result<(), Status> {
    if kind == Kind::Secret { validate_data::secret_data(data) } else { validate_data::config_data(data) }?;
    validate_data::data_name(kind, &annotations.name)?;
    validate_data::attributes([&annotations.labels, &annotations.indices])?;
    let invalid = |message: String, hint: &str| Status::new(Code::InvalidArgument, message).with_hint(hint);
    match templating {
        None => Ok(()),
        Some(driver) if driver.name != "golang" => {
            Err(invalid(format!("template driver {:.80} is unknown", driver.name), "use `--template-driver golang`"))
        }
        Some(_) => template::check(data).map_err(|error| {
            // The parser's message may quote the data, so report only the line number for a secret.
            let why = if kind == Kind::Secret { format!("line {}", error.line) } else { error.to_string() };
            invalid(format!("the template is broken: {why}"), "correct it, or leave out --template-driver")
        }),
    }
}

fn create_named(state: &State, object: Object) -> Result<Vec<Operation>, Reject> {
    check_name_is_free(state, object.kind(), object.name().unwrap_or_default())?;
    Ok(vec![Operation::Create(object)])
}

fn check_name_is_free(state: &State, kind: Kind, name: &str) -> Result<(), Reject> {
    state
        .by_name(kind, name)
        .map_or(Ok(()), |holder| Err(Reject::Precondition(refusal::already_exists(kind, name, holder.object.id()))))
}

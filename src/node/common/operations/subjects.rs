//! What the history says of each action: its kind, and the stack, service and node that it is about.
//!
//! A request that has no arm here is about the swarm. A stack comes from a label or a lease, and never from a name.

#![allow(clippy::wildcard_enum_match_arm, reason = "no permission depends on these matches")]

use std::collections::BTreeMap;

use skep_base::types::api::{Admin, Call, Write};
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::object::Availability;
use skep_base::types::record::Record as _;
use skep_base::types::user::User;
use skep_base::types::workload::backup::order::{self, Job};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, Standby};
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, ExternalAccount, Order, PrivateRoot};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::revision::{DeployOutcome, DeployStep, LeaseAction, Purpose, StackLease};
use skep_base::types::workload::stream::{Request, VolumeAction};
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::{STACK_LABEL, transfer};
use skep_base::types::workload::wire::{NodeReport, WorkloadWrite};
use skep_base::types::{self, Object};
use skep_consensus::store::State;
use skep_manager::{records, volumes};
use skep_transport::access::audit::{Action, quoted};
use skep_transport::access::witness::{Subject, Target};

/// For the calls whose body does not matter.
pub(super) fn of_call(call: Call) -> Subject {
    match call {
        Call::Backup => Subject::of(Kind::Backup),
        Call::Leave | Call::SetAddress | Call::Session => Subject::of(Kind::Node),
        Call::Unlock | Call::Query => Subject::of(Kind::Access),
        Call::Join => routine(Kind::Node),
        Call::Issue | Call::GetUnlockKey => routine(Kind::Access),
        _ => Subject::default(),
    }
}

pub(super) fn of_admin(order: &Admin) -> Subject {
    Subject::of(match order {
        Admin::Transfer { .. } => Kind::Leader,
        Admin::Leave { .. } => Kind::Node,
        _ => Kind::Swarm,
    })
}

pub(super) fn of_report(report: &NodeReport) -> Subject {
    match report {
        NodeReport::Leave { .. } | NodeReport::RolledBack { .. } | NodeReport::Mend { .. } => Subject::of(Kind::Node),
        NodeReport::Attachment(_) => Subject::of(Kind::Network),
        _ => routine(Kind::Node),
    }
}

pub(super) fn of_write(write: &Write) -> Subject {
    match write {
        Write::CreateConfig { labels, .. } => created(Kind::Config, labels),
        Write::CreateSecret { labels, .. } => created(Kind::Secret, labels),
        Write::CreateExtension { .. } | Write::CreateResource { .. } | Write::UpdateResource { .. } => {
            Subject::of(Kind::Other)
        }
        Write::UpdateLabels { kind, object: name, .. } | Write::Remove { kind, object: name, .. } => {
            object(*kind, name)
        }
        Write::ApproveNode { node } | Write::RemoveNode { node, .. } => object(types::Kind::Node, node),
        Write::UpdateNode { node, role, availability, set, remove, .. } => {
            let availability = availability.map(|availability| match availability {
                Availability::Active => "availability active",
                Availability::Pause => "availability pause",
                Availability::Drain => "availability drain",
            });
            let changes = [
                role.map(|role| format!("role {}", role.name())),
                availability.map(str::to_owned),
                (!set.is_empty() || !remove.is_empty()).then(|| "labels".to_owned()),
            ];
            let changes = changes.into_iter().flatten().collect::<Vec<_>>().join(", ");
            let note = if changes.is_empty() { changes } else { format!("({changes})") };
            Subject { note, ..object(types::Kind::Node, node) }
        }
        Write::CreateToken { .. }
        | Write::RemoveToken { .. }
        | Write::RotateToken { .. }
        | Write::RotateUnlockKey { .. } => Subject::of(Kind::Access),
        _ => Subject::default(),
    }
}

pub(super) fn of_workload_write(write: &WorkloadWrite) -> Subject {
    let service = |name: &String| Subject { service: name.clone(), ..object(types::Kind::Service, name) };
    match write {
        WorkloadWrite::CreateService(spec) => {
            Subject { service: spec.annotations.name.clone(), ..created(Kind::Service, &spec.annotations.labels) }
        }
        WorkloadWrite::UpdateService { service: name, spec, .. }
        | WorkloadWrite::UpdateConfirmed { service: name, spec, .. } => {
            let stack = stack_of(&spec.annotations.labels);
            Subject { stack, service: spec.annotations.name.clone(), ..service(name) }
        }
        WorkloadWrite::ScaleService { service: name, replicas } => {
            Subject { note: format!("to {replicas}"), ..service(name) }
        }
        WorkloadWrite::RollbackService { service: name }
        | WorkloadWrite::RollbackVersion { service: name, .. }
        | WorkloadWrite::RollbackConfirmed { service: name, .. }
        | WorkloadWrite::RebalanceService { service: name, .. }
        | WorkloadWrite::RemoveService { service: name, .. } => service(name),
        WorkloadWrite::OneOff { service, .. } => Subject::at(Kind::Exec, Target::OneOff(service.clone())),
        WorkloadWrite::CreateSecret(spec) => created(Kind::Secret, &spec.annotations.labels),
        WorkloadWrite::CreateConfig(spec) => created(Kind::Config, &spec.annotations.labels),
        WorkloadWrite::CreateNetwork(spec) => created(Kind::Network, &spec.annotations.labels),
        WorkloadWrite::RemoveNetwork { network } => object(types::Kind::Network, network),
        WorkloadWrite::PutImage { .. } | WorkloadWrite::RemoveImages { .. } => Subject::of(Kind::Image),
        WorkloadWrite::ClaimVolume { name, .. } | WorkloadWrite::ReleaseVolume { name, .. } => volume(name),
        WorkloadWrite::Transfer { step: transfer::Step::Commit { rebound, to, .. }, .. } => {
            let first = rebound.keys().next().cloned().unwrap_or_default();
            Subject { node: Some(*to), ..volume(&first) }
        }
        WorkloadWrite::AcceptPlan { stack, .. } | WorkloadWrite::StorePlan { stack, .. } => {
            Subject { stack: stack.clone(), ..Subject::of(Kind::Stack) }
        }
        WorkloadWrite::Map(_) => Subject::of(Kind::Swarm),
        WorkloadWrite::Transfer { .. } => Subject::of(Kind::Volume),
        WorkloadWrite::Deploy { stack, step } => {
            let target =
                serde_json::from_slice::<DeployStep>(step.as_bytes()).ok().map(|step| Target::Lease(step.action));
            Subject { stack: stack.clone(), target, ..Subject::of(Kind::Stack) }
        }
        WorkloadWrite::Record(write) if write.kind == StackVariables::KIND => {
            Subject { stack: write.key.clone(), ..Subject::of(Kind::Stack) }
        }
        WorkloadWrite::Record(write) => Subject::of(match write.kind.as_str() {
            BackupSettings::KIND | BackupRequest::KIND | Standby::KIND => Kind::Backup,
            Certificate::KIND | Order::KIND | PrivateRoot::KIND | AcmeAccount::KIND => Kind::Certificate,
            DnsSettings::KIND | ExternalAccount::KIND => Kind::Certificate,
            User::KIND => Kind::User,
            kind if kind.starts_with(" skep.alert") => Kind::Alert,
            _ => Kind::Swarm,
        }),
        _ => Subject::default(),
    }
}

pub(super) fn of_stream(request: &Request) -> Subject {
    match request {
        Request::Task { node, task, .. } => {
            Subject { node: Some(*node), ..Subject::at(Kind::Exec, Target::Task(*task)) }
        }
        // The write of the image's name follows.
        Request::Push { .. } => routine(Kind::Image),
        Request::Collect => Subject::of(Kind::Image),
        Request::Volumes { node, action } => {
            let subject = match action {
                VolumeAction::Remove(name) => volume(name),
                VolumeAction::Transfer(action) => match &**action {
                    transfer::Action::Read { subject, .. }
                    | transfer::Action::Write { subject, .. }
                    | transfer::Action::Reinstate { subject, .. }
                    | transfer::Action::Retire { subject, .. } => volume(&subject.name),
                    _ => Subject::of(Kind::Volume),
                },
                _ => Subject::of(Kind::Volume),
            };
            Subject { node: Some(*node), ..subject }
        }
        Request::Backup { node, order } => {
            let target = match order::Order::from_json(order).map(|order| order.job) {
                Some(Job::Restore { subject, .. }) => Some(Target::Volume(subject.name)),
                Some(Job::Load { copy, .. }) => Some(Target::Volume(copy.name)),
                _ => None,
            };
            Subject { node: Some(*node), target, ..Subject::of(Kind::Volume) }
        }
        _ => Subject::default(),
    }
}

/// The event of an action, with the names that the store has now in place of the caller's ids.
pub fn describe(state: &State, action: &Action) -> Event {
    let subject = action.subject();
    let stack = subject.stack.clone();
    let service = subject.service.clone();
    let mut event = Event { stack, service, node_id: subject.node, ..Event::new(subject.kind, action.words(None)) };
    let mut place = String::new();
    match &subject.target {
        Some(Target::Object(kind, reference)) => {
            if let Ok(stored) = state.resolve(*kind, reference) {
                let name = match &stored.object {
                    Object::Node(node) => {
                        event.node_id = Some(node.id);
                        Some(node.description.hostname.as_str())
                    }
                    object => {
                        event.stack = stack_of(object.labels());
                        object.name()
                    }
                };
                event.text = action.words(name.filter(|name| !name.is_empty()));
                if *kind == types::Kind::Service {
                    name.unwrap_or_default().clone_into(&mut event.service);
                }
            }
        }
        Some(Target::OneOff(reference)) => {
            let found = state.resolve(types::Kind::Service, reference).ok();
            event.stack = found.as_ref().map(|it| stack_of(it.object.labels())).unwrap_or_default();
            found.as_ref().and_then(|it| it.object.name()).unwrap_or(reference).clone_into(&mut event.service);
            place = format!(" a new task of service {}", quoted(&event.service));
        }
        Some(Target::Task(id)) => {
            place = format!(" task {}", state.task(*id).map_or_else(|| id.to_string(), |task| task.full_name()));
            if let Some(task) = state.task(*id) {
                event.stack = stack_of(&task.service_annotations.labels);
                event.service.clone_from(&task.service_annotations.name);
                event.node_id = task.node_id;
            }
        }
        Some(Target::Volume(name)) => {
            event.stack = volumes::find(state, name).and_then(|it| it.stack).unwrap_or_default()
        }
        Some(Target::Lease(step)) => describe_step(state, *step, &mut event),
        None => {}
    }
    event.text += &place;
    if let Some(node) = event.node_id.and_then(|id| state.node(id)) {
        event.node.clone_from(&node.description.hostname);
        if event.kind != Kind::Node {
            event.text += &format!(" on {}", event.node);
        }
    }
    if !subject.note.is_empty() {
        event.text += &format!(" {}", subject.note);
    }
    event
}

/// Only the lease knows what a command is at when it finishes.
fn describe_step(state: &State, step: LeaseAction, event: &mut Event) {
    let purpose = records::get::<StackLease>(state, &event.stack).map(|lease| lease.purpose);
    if let (Some(purpose), LeaseAction::Finish(_) | LeaseAction::FinishRefused) = (purpose, step) {
        event.text = format!("finishes {} stack {}", purpose.activity(), quoted(&event.stack));
    }
    match step {
        LeaseAction::RollBack(to) => {
            event.text += &format!(" to revision {to}");
            if purpose == Some(Purpose::Deploy) {
                event.text += ", because the deploy has failed";
                event.level = Level::Warning;
            }
        }
        LeaseAction::FinishRefused => {
            event.level = Level::Warning;
            "refused".clone_into(&mut event.outcome);
        }
        LeaseAction::Finish(outcome) => {
            let (level, word) = match outcome {
                DeployOutcome::Succeeded | DeployOutcome::Found => (Level::Info, "succeeded"),
                DeployOutcome::Detached => (Level::Info, "detached"),
                DeployOutcome::Interrupted => (Level::Warning, "interrupted"),
                DeployOutcome::Failed => (Level::Error, "failed"),
            };
            event.level = level;
            event.outcome = word.to_owned();
        }
        LeaseAction::Begin(_)
        | LeaseAction::Renew
        | LeaseAction::Restart
        | LeaseAction::Visit
        | LeaseAction::BackUp
        | LeaseAction::HoldDumps => {}
    }
}

fn object(kind: types::Kind, reference: &str) -> Subject {
    let of_event = match kind {
        types::Kind::Node => Kind::Node,
        types::Kind::Service => Kind::Service,
        types::Kind::Network => Kind::Network,
        types::Kind::Secret => Kind::Secret,
        types::Kind::Config => Kind::Config,
        types::Kind::Cluster => return Subject::default(),
        types::Kind::Token => return Subject::of(Kind::Access),
        _ => return Subject::of(Kind::Other),
    };
    Subject::at(of_event, Target::Object(kind, reference.to_owned()))
}

fn created(kind: Kind, labels: &BTreeMap<String, String>) -> Subject {
    Subject { stack: stack_of(labels), ..Subject::of(kind) }
}

fn volume(name: &str) -> Subject {
    Subject::at(Kind::Volume, Target::Volume(name.to_owned()))
}

pub(super) fn routine(kind: Kind) -> Subject {
    Subject { is_routine: true, ..Subject::of(kind) }
}

fn stack_of(labels: &BTreeMap<String, String>) -> String {
    labels.get(STACK_LABEL).cloned().unwrap_or_default()
}

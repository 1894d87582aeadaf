//! The rule for each call and stream: the permission that it needs, and its words in the audit log.
//!
//! No match here has a wildcard, so a new request does not compile until it has a rule. An [`Action`] gets names, and never
//! a value: no data, label, variable, argument, token or key.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod subjects;
#[cfg(test)]
mod tests;

use serde::de::DeserializeOwned;

pub use self::subjects::describe;
use skep_base::codec::{DecodeError, envelope};
use skep_base::types::access::Permission::{
    self, Administer, Attach, Deploy, Exec, Manager, Node, Observe, Operate, Pull, Push, Read, ReadKeys, View,
};
use skep_base::types::alert::AlertSettings;
use skep_base::types::api::{Admin, Call, LeaveRequest, Query, QueryKind, WatchRequest, Write, WriteRequest};
use skep_base::types::object::Sensitive;
use skep_base::types::receiver::{Receiver, Silence};
use skep_base::types::record::{Edit, Record as _, RecordRead, RecordWrite};
use skep_base::types::user::User;
use skep_base::types::workload::backup::order::{self, Job};
use skep_base::types::workload::backup::{BackupRequest, BackupSettings, Standby};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::https::certificate::{AcmeAccount, Certificate, Order, PrivateRoot};
use skep_base::types::workload::https::dns::DnsSettings;
use skep_base::types::workload::https::maintenance::Pause;
use skep_base::types::workload::one_off;
use skep_base::types::workload::protected::ProtectedStack;
use skep_base::types::workload::revision::{DeniedDeploy, DeployStep, LeaseAction};
use skep_base::types::workload::stream::{CopyAction, EntryAction, Request, TaskAction, VolumeAction};
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::variables::StackVariables;
use skep_base::types::workload::volumes::transfer::{self, Step};
use skep_base::types::workload::wire::{
    AttachmentAction, NodeCall, NodeReport, WorkloadQuery, WorkloadRead, WorkloadWrite, WorkloadWriteRequest,
};
use skep_base::types::{Code, Kind, Role, Status, event, map};
use skep_manager::records::requests::{read_permission, write_permission};
use skep_manager::rollout::Act;
use skep_transport::access::Operation;
use skep_transport::access::audit::{Action, Logged, quoted};
use skep_transport::access::witness::Subject;
use skep_transport::net::routes;

type Rule = (Permission, Option<Action>);

/// Decodes a call as far as its rule depends on the body. A body that cannot be read has no rule, and is refused.
pub fn of_call(call: Call, body: &[u8]) -> Result<Operation, Status> {
    let (permission, action) = rule_of_call(call, body).map_err(|error| {
        Status::new(Code::InvalidArgument, format!("the request cannot be read: {error}"))
            .with_hint("use the same version of skep as the manager")
    })?;
    let action = action.map(|action| action.about(subjects::of_call(call)));
    // Every user may make some queries, so the denial of another one names it.
    let is_restricted_query = call == Call::Query && !matches!(permission, View | Observe);
    let name = is_restricted_query.then(|| name_of_query(body)).flatten().unwrap_or(routes::name(call));
    Ok(Operation { name: name.into(), permission, action })
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "a name decides no permission, and a new query keeps the name of its call"
)]
fn name_of_query(body: &[u8]) -> Option<&'static str> {
    if !envelope::is_v2(body) {
        return match decode::<Query>(body).ok()?.what {
            QueryKind::Token(_) => Some("reading a join token"),
            QueryKind::UnlockKey => Some("reading the unlock key"),
            QueryKind::Change(..) => Some("reading the outcome of a change"),
            _ => None,
        };
    }
    let what = match envelope::decode_v2(body).ok()? {
        WorkloadQuery::Read { what, .. } => what,
        WorkloadQuery::Logs { .. } | WorkloadQuery::LogWindow { .. } => return Some("reading logs"),
        WorkloadQuery::Raft { .. } => return None,
    };
    match what {
        WorkloadRead::PlanTransfer(_) => Some("copying a volume"),
        WorkloadRead::BackupStatus { .. } => Some("reading the state of backups"),
        WorkloadRead::RecoveryKey => Some("reading the recovery key"),
        WorkloadRead::SecretEquals { .. } => Some("comparing a secret"),
        WorkloadRead::Harms(_) => Some("planning a change of services"),
        WorkloadRead::MapEntry { .. } | WorkloadRead::MapListing(_) => Some("reading a map"),
        WorkloadRead::Records(_) => Some("reading this part of the swarm's state"),
        _ => None,
    }
}

/// The action does not name the task and the node, whose names are in the store.
pub fn of_stream(request: &Request) -> Operation {
    let (name, (permission, action)) = match request {
        Request::Task { action, .. } => ("reaching a task", task_action(action)),
        Request::Usage { .. } => ("reading usage", (Observe, None)),
        Request::DialBack { .. } => ("dialling back", (Node, None)),
        Request::Blob { .. } => ("fetching a blob", (Pull, None)),
        Request::Push { .. } => ("a push", does(Push, "pushes", "an image")),
        Request::Replicate { .. } => ("replicating blobs", (Manager, None)),
        Request::LookUpImages { .. } => ("looking up images", (Deploy, None)),
        Request::Collect => ("deleting blobs", does(Administer, "deletes", "unused blobs")),
        Request::Volumes { action: VolumeAction::Measure(_), .. } => ("measuring volumes", (Observe, None)),
        Request::Volumes { action: VolumeAction::Remove(name), .. } => {
            ("deleting a volume", named(Deploy, "deletes", "the volume", name.clone()))
        }
        Request::Volumes { action: VolumeAction::Transfer(action), .. } => {
            ("copying a volume", transfer_action(action))
        }
        Request::Volumes { action: VolumeAction::Survey(_), .. } => ("looking for volumes", (Deploy, None)),
        Request::Volumes { action: VolumeAction::Adopt(json), .. } => {
            let name = serde_json::from_slice::<Adoption>(json.as_bytes()).unwrap_or_default().name;
            ("naming a volume", named(Deploy, "gives an anonymous volume's data to", "the volume", name))
        }
        Request::Entry { action: EntryAction::Traffic, .. } => ("reading the traffic of routes", (View, None)),
        Request::Entry { action: EntryAction::AccessLog(_), .. } => ("reading the access log", (Read, None)),
        Request::Trend { .. } => ("reading the figures of the last day", (View, None)),
        Request::MachineUsage { .. } => ("reading the usage of a machine", (Administer, None)),
        Request::TestPaths { .. } => ("testing the paths between nodes", (Administer, None)),
        Request::Doctor { .. } => ("checking a node", (Administer, None)),
        Request::Backup { order, .. } => ("a job on backups", backup_job(order)),
        Request::Events(_) => ("reading events", (Observe, None)),
        Request::CopyEvents(_) => ("copying events", (Manager, None)),
        Request::OutageTold { .. } => ("asking who has sent an alert", (Manager, None)),
    };
    Operation { name: name.into(), permission, action: action.map(|it| it.about(subjects::of_stream(request))) }
}

fn backup_job(order: &Sensitive) -> Rule {
    match order::Order::from_json(order).map(|order| order.job) {
        Some(Job::Restore { subject, .. }) => named(Administer, "restores", "the volume", subject.name),
        Some(Job::Load { copy, .. }) => named(Administer, "loads a dump into", "the volume", copy.name),
        _ => (Administer, None),
    }
}

fn rule_of_call(call: Call, body: &[u8]) -> Result<Rule, DecodeError> {
    let is_v2 = envelope::is_v2(body);
    let least = routes::least_permission(call);
    Ok(match call {
        Call::Query if is_v2 => workload_query(&envelope::decode_v2(body)?),
        Call::Query => query(&decode::<Query>(body)?.what),
        Call::Write if is_v2 => {
            about(envelope::decode_v2::<WorkloadWriteRequest>(body)?.write, subjects::of_workload_write, workload_write)
        }
        Call::Write => about(decode::<WriteRequest>(body)?.write, subjects::of_write, write),
        Call::Report if is_v2 => about(envelope::decode_v2(body)?, subjects::of_report, report),
        Call::Session if is_v2 => node_call(&envelope::decode_v2(body)?),
        Call::Report | Call::Session => (Node, None),
        Call::Watch => watch(&decode(body)?),
        Call::Admin => about(decode(body)?, subjects::of_admin, |order| admin(&order)),
        Call::Leave => (least, Some(Action::new("removes", "manager").with(decode::<LeaveRequest>(body)?.node_id))),
        Call::Backup => does(least, "takes", "a backup"),
        Call::Unlock => does(least, "unlocks", "this manager"),
        Call::SetAddress => polled(least, Action::new("changes", "its address")),
        Call::Join => polled(least, Action::new("joins", "the managers")),
        Call::Issue => polled(least, Action::new("asks for", "a certificate")),
        Call::GetUnlockKey => polled(least, Action::new("reads", "the unlock key")),
        Call::Diagnose
        | Call::Snapshot
        | Call::ResolveAddress
        | Call::Health
        | Call::GetRoot
        | Call::CertificateStatus
        | Call::Vouch => (least, None),
    })
}

fn query(query: &QueryKind) -> Rule {
    match query {
        QueryKind::Status | QueryKind::Members => (View, None),
        QueryKind::List(kind, ..) | QueryKind::Inspect(kind, _) => (to_read(*kind), None),
        QueryKind::Raft | QueryKind::RootCa => (Observe, None),
        QueryKind::Change(..) => (Read, None),
        QueryKind::Token(role) => (ReadKeys, Some(Action::new("reads", "the join token").with(for_role(*role)))),
        QueryKind::UnlockKey => does(ReadKeys, "reads", "the unlock key"),
    }
}

fn workload_query(query: &WorkloadQuery) -> Rule {
    let what = match query {
        WorkloadQuery::Read { what, .. } => what,
        WorkloadQuery::Logs { .. } | WorkloadQuery::LogWindow { .. } => return (Read, None),
        WorkloadQuery::Raft { .. } => return (Observe, None),
    };
    match what {
        WorkloadRead::Services { .. }
        | WorkloadRead::Service(_)
        | WorkloadRead::Tasks { .. }
        | WorkloadRead::Task(_)
        | WorkloadRead::Networks { .. }
        | WorkloadRead::Network(_) => (View, None),
        WorkloadRead::ExplainService(_)
        | WorkloadRead::ExplainTask(_)
        | WorkloadRead::Reasons(_)
        | WorkloadRead::Readiness(_)
        | WorkloadRead::PlanRebalance(_)
        | WorkloadRead::Overview
        | WorkloadRead::Findings
        | WorkloadRead::Images { .. }
        | WorkloadRead::FindImages(_)
        | WorkloadRead::TaskOfContainer(_)
        | WorkloadRead::RunningTasks { .. }
        | WorkloadRead::HttpsStatus
        | WorkloadRead::HttpRoutes { .. }
        | WorkloadRead::Volumes { .. } => (Observe, None),
        // The error of a backup may quote the command that dumps a database.
        WorkloadRead::PlanTransfer(_) | WorkloadRead::BackupStatus { .. } => (Read, None),
        WorkloadRead::Harms(_) => (Deploy, None),
        WorkloadRead::ConfigSizes { .. } => (to_read(Kind::Config), None),
        WorkloadRead::MapEntry { .. } | WorkloadRead::MapListing(_) => (Administer, None),
        WorkloadRead::RecoveryKey => does(ReadKeys, "reads", "the recovery key"),
        WorkloadRead::Records(RecordRead { kind, .. }) => {
            let permission = read_permission(kind);
            (permission, (permission == ReadKeys).then(|| Action::new("reads", "records").with(of_kind(kind))))
        }
        // The answer confirms a guess of the secret's data.
        WorkloadRead::SecretEquals { secret, .. } => {
            (Deploy, Some(Action::new("compares", "secret").with(secret).about(subjects::routine(event::Kind::Secret))))
        }
    }
}

/// Docker's events also name secrets and configs. A watch without kinds has all of them.
fn watch(WatchRequest { kinds, filter, .. }: &WatchRequest) -> Rule {
    if map::is_asked_for(filter) {
        return (Administer, None);
    }
    let is_shown = |kind: &Kind| to_read(*kind) == View || [Kind::Secret, Kind::Config].contains(kind);
    (if !kinds.is_empty() && kinds.iter().all(is_shown) { View } else { Observe }, None)
}

/// Returns what the audit log says about a write that the leader makes for the author of a plan.
pub fn action_of(act: Act) -> Option<Action> {
    let (_, action) = match act {
        Act::Workload(request) => about(request, subjects::of_workload_write, workload_write),
        Act::Plain(request) => about(request, subjects::of_write, write),
    };
    action
}

fn write(write: Write) -> Rule {
    match write {
        Write::CreateConfig { name, .. } => object("creates", Kind::Config, name),
        Write::CreateSecret { name, .. } => object("creates", Kind::Secret, name),
        Write::CreateExtension { name, .. } => object("creates", Kind::Extension, name),
        Write::CreateResource { name, .. } => object("creates", Kind::Resource, name),
        Write::UpdateLabels { kind, object: name, .. } => object("labels", kind, name),
        Write::UpdateResource { object: name, .. } => object("updates", Kind::Resource, name),
        Write::Remove { kind, object: name, .. } => object("removes", kind, name),
        Write::ApproveNode { node } => object("approves", Kind::Node, node),
        Write::UpdateNode { node, .. } => object("updates", Kind::Node, node),
        Write::RemoveNode { node, .. } => object("removes", Kind::Node, node),
        Write::CreateToken { role, .. } => (Administer, Some(Action::new("creates", "a token").with(for_role(role)))),
        Write::RemoveToken { token } => object("removes", Kind::Token, token),
        Write::RotateToken { role, .. } => {
            (Administer, Some(Action::new("rotates", "the join token").with(for_role(role))))
        }
        Write::RotateRoot { .. } => does(Administer, "rotates", "the root"),
        Write::RotateUnlockKey { .. } => does(Administer, "rotates", "the unlock key"),
        Write::UpdateCluster { .. } => does(Administer, "updates", "the swarm's settings"),
    }
}

fn workload_write(write: WorkloadWrite) -> Rule {
    match write {
        WorkloadWrite::CreateService(spec) => object("creates", Kind::Service, spec.annotations.name),
        WorkloadWrite::UpdateService { service, spec, .. } | WorkloadWrite::UpdateConfirmed { service, spec, .. } => {
            // Clients name the service by its id here. The leader refuses a spec with another service's name.
            let action = Action::new("updates", "service").named(spec.annotations.name);
            (Deploy, Some(action.aside(format_args!("({})", quoted(&service)))))
        }
        WorkloadWrite::ScaleService { service, .. } => object("scales", Kind::Service, service),
        WorkloadWrite::RollbackService { service }
        | WorkloadWrite::RollbackVersion { service, .. }
        | WorkloadWrite::RollbackConfirmed { service, .. } => object("rolls back", Kind::Service, service),
        WorkloadWrite::RebalanceService { service, .. } => object("rebalances", Kind::Service, service),
        WorkloadWrite::RemoveService { service, .. } => object("removes", Kind::Service, service),
        WorkloadWrite::CreateSecret(spec) => object("creates", Kind::Secret, spec.annotations.name),
        WorkloadWrite::CreateConfig(spec) => object("creates", Kind::Config, spec.annotations.name),
        WorkloadWrite::CreateNetwork(spec) => object("creates", Kind::Network, spec.annotations.name),
        WorkloadWrite::RemoveNetwork { network } => object("removes", Kind::Network, network),
        WorkloadWrite::PutImage { name, .. } => named(Deploy, "stores", "image", name),
        WorkloadWrite::RemoveImages { images } => named(Deploy, "removes", "images", images.join(" ")),
        WorkloadWrite::ClaimVolume { name, .. } => named(Deploy, "claims", "volume", name),
        WorkloadWrite::ReleaseVolume { name, .. } => named(Deploy, "releases", Kind::Volume.name(), name),
        WorkloadWrite::OneOff {
            service,
            step: one_off::Step::Create(overrides) | one_off::Step::CreateDetached(overrides),
        } => {
            let action = Action::exec(&overrides.with_entrypoint(&[]));
            (Exec, Some(action.aside(format_args!("a new task of service {}", quoted(&service)))))
        }
        WorkloadWrite::OneOff { step: one_off::Step::Renew(_) | one_off::Step::Remove(_), .. } => (Exec, None),
        // An entry in the history would double the syncs of a program's writes.
        WorkloadWrite::Map(write) if write.is_by_program => (Manager, None),
        WorkloadWrite::Map(write) => named(Administer, "writes to", "map", write.map),
        WorkloadWrite::Transfer { step, .. } => transfer_step(step),
        WorkloadWrite::Deploy { stack, step } => deploy_step(stack, &step),
        WorkloadWrite::AcceptPlan { .. } | WorkloadWrite::StorePlan { .. } => (Deploy, None),
        WorkloadWrite::Record(RecordWrite { kind, edit, .. }) if kind == HttpsSettings::KIND => match edit {
            Edit::Put(_) => does(write_permission(&kind), "enables", "HTTPS"),
            Edit::Update { .. } => does(write_permission(&kind), "updates", "the settings of HTTPS"),
            Edit::Remove => does(write_permission(&kind), "disables", "HTTPS"),
        },
        WorkloadWrite::Record(RecordWrite { kind, edit, .. }) if kind == BackupSettings::KIND => match edit {
            Edit::Put(_) => does(write_permission(&kind), "enables", "backups"),
            Edit::Update { .. } => does(write_permission(&kind), "updates", "the settings of backups"),
            Edit::Remove => does(write_permission(&kind), "disables", "backups"),
        },
        WorkloadWrite::Record(RecordWrite { kind, key, edit: Edit::Put(_), .. }) if kind == BackupRequest::KIND => {
            let noun = if key.starts_with("check ") { "a check of" } else { "a backup of" };
            named(write_permission(&kind), "asks for", noun, key.split_once(' ').unwrap_or_default().1.to_owned())
        }
        WorkloadWrite::Record(RecordWrite { kind, edit: Edit::Remove, .. }) if kind == Standby::KIND => {
            does(write_permission(&kind), "resumes", "the restored swarm")
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == Certificate::KIND => {
            named(write_permission(&kind), if edit == Edit::Remove { "removes" } else { "adds" }, "certificate", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit: Edit::Update { .. }, .. }) if kind == Order::KIND => {
            named(write_permission(&kind), "retries", "the order for", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, edit: Edit::Update { .. }, .. }) if kind == PrivateRoot::KIND => {
            does(write_permission(&kind), "rotates", "the private root")
        }
        WorkloadWrite::Record(RecordWrite { kind, edit: Edit::Update { .. }, .. }) if kind == AcmeAccount::KIND => {
            does(write_permission(&kind), "rotates", "the key of the ACME account")
        }
        WorkloadWrite::Record(RecordWrite { kind, edit, .. }) if kind == DnsSettings::KIND => {
            let verb = if edit == Edit::Remove { "removes" } else { "sets" };
            does(write_permission(&kind), verb, "the settings of DNS-01")
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == Receiver::KIND => {
            let verb = match edit {
                Edit::Put(_) => "adds",
                Edit::Update { .. } => "asks for a test of",
                Edit::Remove => "removes",
            };
            named(write_permission(&kind), verb, "alert receiver", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == ProtectedStack::KIND => {
            let verb = if edit == Edit::Remove { "ends the protection of" } else { "protects" };
            named(write_permission(&kind), verb, "stack", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == Pause::KIND => {
            named(write_permission(&kind), if edit == Edit::Remove { "resumes" } else { "pauses" }, "host", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == Silence::KIND => {
            named(write_permission(&kind), if edit == Edit::Remove { "ends" } else { "begins" }, "alert silence", key)
        }
        WorkloadWrite::Record(RecordWrite { kind, .. }) if kind == AlertSettings::KIND => {
            does(write_permission(&kind), "updates", "the settings of alerts")
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == StackVariables::KIND => {
            (write_permission(&kind), Some(variables_action(key, &edit)))
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) if kind == User::KIND => {
            (write_permission(&kind), Some(user_action(key, &edit)))
        }
        WorkloadWrite::Record(RecordWrite { kind, key, edit, .. }) => {
            let verb = match edit {
                Edit::Put(_) => "stores",
                Edit::Update { .. } => "updates",
                Edit::Remove => "removes",
            };
            (write_permission(&kind), Some(Action::new(verb, "record").named(key).with(of_kind(&kind))))
        }
        WorkloadWrite::UpdateCluster { .. } => does(Administer, "updates", "the swarm's settings"),
        WorkloadWrite::SetAddressPool { .. } => does(Administer, "updates", "the address pool"),
        WorkloadWrite::ChangeEncryption { .. } => does(Administer, "updates", "the encryption of traffic"),
    }
}

fn user_action(name: String, edit: &Edit) -> Action {
    let user = match edit {
        Edit::Put(json) | Edit::Update { after: json, .. } => User::from_json(&json.0),
        Edit::Remove => None,
    };
    match (user, edit) {
        (Some(user), Edit::Update { .. }) => {
            Action::new("updates", "user").named(name).with(format_args!("to {:.300}", user.rights().to_string()))
        }
        (Some(user), _) if user.generation == 0 => {
            Action::new("adds", "user").named(name).with(format_args!("as {}", user.role))
        }
        (_, Edit::Remove) => Action::new("removes", "user").named(name),
        _ => Action::new("renews", "the key of user").named(name),
    }
}

/// Names the variables that an edit sets or removes, and never a value.
fn variables_action(stack: String, edit: &Edit) -> Action {
    let parse = |json: &Sensitive| StackVariables::from_json(&json.0).unwrap_or_default();
    let (old, new) = match edit {
        Edit::Put(json) => (StackVariables::default(), parse(json)),
        Edit::Update { before, after } => (parse(before), parse(after)),
        Edit::Remove => return Action::new("removes", "the variables of stack").named(stack),
    };
    let set = new.values.keys().filter(|name| old.values.get(*name) != new.values.get(*name));
    let removed = old.values.keys().filter(|name| !new.values.contains_key(*name));
    let names: Vec<String> = set.chain(removed).map(|name| quoted(name)).collect();
    Action::new("changes", "the variables of stack").named(stack).with(format_args!("({:.300})", names.join(", ")))
}

fn transfer_action(action: &transfer::Action) -> Rule {
    use transfer::Action::{DeleteCopy, DeleteReplaced, Inspect, ListReplaced, ReadCopy, Reinstate, Retire, Write};
    let (verb, name) = match action {
        Inspect { .. } | ListReplaced => return (Administer, None),
        transfer::Action::Read { subject, .. } | ReadCopy { subject, .. } => ("exports", &subject.name),
        Write { subject, .. } => ("imports", &subject.name),
        Reinstate { subject, .. } => ("puts back a replaced copy of", &subject.name),
        Retire { subject, .. } => ("sets aside", &subject.name),
        DeleteReplaced { name } => ("deletes the replaced copies of", name),
        DeleteCopy { name, .. } => ("deletes a replaced copy of", name),
    };
    named(Administer, verb, "the volume", name.clone())
}

/// The writes of a deploy have their own lines.
fn deploy_step(stack: String, step: &str) -> Rule {
    if let Ok(DeniedDeploy { denied_key }) = serde_json::from_slice(step.as_bytes()) {
        let mut action = Action::new("changes", "stack").named(stack);
        if !denied_key.is_empty() {
            action = action.with(format_args!("at {}", quoted(&denied_key)));
        }
        return (Deploy, Some(action));
    }
    match serde_json::from_slice::<DeployStep>(step.as_bytes()).map(|step| step.action) {
        Ok(LeaseAction::RollBack(_)) => named(Deploy, "rolls back", "stack", stack),
        Ok(LeaseAction::Begin(purpose)) => {
            (Deploy, Some(Action::new("begins", purpose.activity()).with(format_args!("stack {}", quoted(&stack)))))
        }
        Ok(LeaseAction::Finish(_) | LeaseAction::FinishRefused) => named(Deploy, "finishes with", "stack", stack),
        Ok(
            LeaseAction::Renew
            | LeaseAction::Restart
            | LeaseAction::Visit
            | LeaseAction::BackUp
            | LeaseAction::HoldDumps,
        )
        | Err(_) => (Deploy, None),
    }
}

fn transfer_step(step: Step) -> Rule {
    let of = |verb, names: Vec<String>| named(Administer, verb, "the volumes", names.join(" "));
    match step {
        Step::Hold { claims, .. } => of("stops the tasks of", claims.into_keys().collect()),
        Step::Commit { rebound, to, .. } => {
            let (permission, action) = of("binds", rebound.into_keys().collect());
            (permission, action.map(|action| action.aside(format_args!("to node {to}"))))
        }
        Step::Abort { names } => of("resumes the tasks of", names.into_iter().collect()),
        Step::Retired { name, .. } => named(Administer, "forgets", "an outdated copy of", name),
        Step::Renew { .. } | Step::Install { .. } => (Administer, None),
    }
}

fn admin(order: &Admin) -> Rule {
    match order {
        Admin::Transfer { .. } => does(Operate, "transfers", "the leadership"),
        Admin::Snapshot => does(Operate, "writes", "a snapshot"),
        Admin::Leave { .. } => does(Operate, "removes", "this node"),
        Admin::RotateDataKey => does(Operate, "rotates", "the data key"),
    }
}

fn report(report: NodeReport) -> Rule {
    match report {
        NodeReport::Statuses(_) | NodeReport::Duplicate | NodeReport::Record { .. } | NodeReport::Unattended { .. } => {
            as_node("reports")
        }
        NodeReport::RolledBack { .. } | NodeReport::Mend { .. } => {
            polled(Node, Action::new("gives up", "its role as a manager"))
        }
        NodeReport::Leave { .. } => does(Node, "leaves", "the swarm"),
        NodeReport::Attachment(request) => {
            let (verb, preposition) = match request.action {
                AttachmentAction::Attach { .. } => ("connects", "to"),
                AttachmentAction::Detach { .. } => ("disconnects", "from"),
            };
            let action = Action::new(verb, "container").named(request.container);
            polled(Attach, action.with(format_args!("{preposition} network {}", quoted(&request.network))))
        }
    }
}

fn node_call(call: &NodeCall) -> Rule {
    match call {
        NodeCall::Assignments | NodeCall::AssignmentsOf(_) | NodeCall::Routing(_) => as_node("reads assignments"),
        NodeCall::Shutdown { begins: true } => polled(Node, Action::new("stops", "this node's tasks")),
        NodeCall::StopBootingAlone => polled(Node, Action::new("drops", "this node's boot memo")),
        NodeCall::Shutdown { begins: false }
        | NodeCall::LiveVolumes
        | NodeCall::Heartbeat
        | NodeCall::Logs { .. }
        | NodeCall::Confirm { .. }
        | NodeCall::Usage { .. } => (Node, None),
    }
}

fn task_action(action: &TaskAction) -> Rule {
    match action {
        TaskAction::Exec(spec) => (Exec, Some(Action::exec(spec))),
        TaskAction::Attach(_) => does(Exec, "starts", "the one-off"),
        TaskAction::Copy(CopyAction::Read { path }) => (Exec, Some(Action::new("copies", "").named(path).with("from"))),
        TaskAction::Copy(CopyAction::Write { path, .. }) => {
            (Exec, Some(Action::new("copies files to", "").named(path).with("in")))
        }
        TaskAction::Connect(port) => (Exec, Some(Action::new("connects to", "port").with(format_args!("{port} of")))),
        TaskAction::Inspect | TaskAction::Processes | TaskAction::Usage => (Read, None),
    }
}

const fn to_read(kind: Kind) -> Permission {
    match kind {
        Kind::Node | Kind::Service | Kind::Task | Kind::Network | Kind::Cluster => View,
        Kind::Secret | Kind::Config => Observe,
        Kind::Extension | Kind::Resource | Kind::Volume | Kind::Token => Read,
    }
}

/// The rule of a request, with its subject in the history.
fn about<T>(request: T, subject: fn(&T) -> Subject, rule: fn(T) -> Rule) -> Rule {
    let subject = subject(&request);
    let (permission, action) = rule(request);
    (permission, action.map(|action| action.about(subject)))
}

/// A write of one object.
fn object(verb: &'static str, kind: Kind, name: String) -> Rule {
    let permission = match kind {
        // The caller has given the token itself in place of its id.
        Kind::Token if name.contains('-') => return does(Administer, verb, "a token"),
        Kind::Service | Kind::Task | Kind::Network | Kind::Secret | Kind::Config => Deploy,
        Kind::Node | Kind::Cluster | Kind::Extension | Kind::Resource | Kind::Volume | Kind::Token => Administer,
    };
    named(permission, verb, kind.name(), name)
}

fn does(permission: Permission, verb: &'static str, noun: &'static str) -> Rule {
    (permission, Some(Action::new(verb, noun)))
}

fn named(permission: Permission, verb: &'static str, noun: &'static str, name: String) -> Rule {
    (permission, Some(Action::new(verb, noun).named(name)))
}

fn polled(permission: Permission, action: Action) -> Rule {
    (permission, Some(action.logged(Logged::OnChange)))
}

fn as_node(verb: &'static str) -> Rule {
    (Node, Some(Action::new(verb, "as the node").logged(Logged::ForAccounts)))
}

fn of_kind(kind: &str) -> String {
    format!("of kind {}", quoted(kind.trim_start()))
}

fn for_role(role: Role) -> String {
    format!("for {}s", role.name())
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    envelope::decode(body, body.len())
}

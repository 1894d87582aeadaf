//! The rules of the writes of objects and workloads.

use std::collections::BTreeMap;

use super::{Rule, Ruled, does, named, stack_of, volume};
use skep_base::types::access::Permission::{Administer, Deploy, Exec, Manager};
use skep_base::types::api::Write;
use skep_base::types::event::Kind;
use skep_base::types::object::{Annotations, Availability};
use skep_base::types::workload::one_off;
use skep_base::types::workload::revision::{DeniedDeploy, DeployStep, LeaseAction};
use skep_base::types::workload::volumes::transfer::Step;
use skep_base::types::workload::wire::WorkloadWrite;
use skep_base::types::{Kind as ObjectKind, Role};
use skep_transport::access::audit::{Action, quoted};
use skep_transport::access::witness::{Subject, Target};

impl Ruled for Write {
    fn rule(&self) -> Rule {
        match self {
            Self::CreateConfig { name, labels, .. } => creates(Kind::Config, "config", name, labels),
            Self::CreateSecret { name, labels, .. } => creates(Kind::Secret, "secret", name, labels),
            Self::CreateExtension { name, .. } => changes("creates", ObjectKind::Extension, name),
            Self::CreateResource { name, .. } => changes("creates", ObjectKind::Resource, name),
            Self::UpdateLabels { kind, object, .. } => changes("labels", *kind, object),
            Self::UpdateResource { object, .. } => changes("updates", ObjectKind::Resource, object),
            Self::Remove { kind, object, .. } => changes("removes", *kind, object),
            Self::ApproveNode { node } => changes("approves", ObjectKind::Node, node),
            Self::UpdateNode { node, role, availability, set, remove, .. } => {
                let note = node_changes(*role, *availability, !set.is_empty() || !remove.is_empty());
                let target = Target::Object(ObjectKind::Node, node.clone());
                named(Administer, "updates", "node", node, Subject { note, ..Subject::at(Kind::Node, target) })
            }
            Self::RemoveNode { node, .. } => changes("removes", ObjectKind::Node, node),
            Self::CreateToken { role, .. } => on_token("creates", "a token", *role),
            Self::RemoveToken { token } => changes("removes", ObjectKind::Token, token),
            Self::RotateToken { role, .. } => on_token("rotates", "the join token", *role),
            Self::RotateRoot { .. } => does(Administer, "rotates", "the root", Kind::Swarm),
            Self::RotateUnlockKey { .. } => does(Administer, "rotates", "the unlock key", Kind::Access),
            Self::UpdateCluster { .. } => does(Administer, "updates", "the swarm's settings", Kind::Swarm),
        }
    }
}

impl Ruled for WorkloadWrite {
    fn rule(&self) -> Rule {
        let on_service = |verb, name: &str| named(Deploy, verb, "service", name, service_subject(name));
        let creates_of = |kind, noun, given: &Annotations| creates(kind, noun, &given.name, &given.labels);
        match self {
            Self::CreateService(spec) => {
                let Annotations { name, labels, .. } = &spec.annotations;
                let subject = Subject { stack: stack_of(labels), service: name.clone(), ..Subject::of(Kind::Service) };
                named(Deploy, "creates", "service", name, subject)
            }
            Self::UpdateService { service, spec, .. } | Self::UpdateConfirmed { service, spec, .. } => {
                // Clients name the service by its id here. The leader refuses a spec with another service's name.
                let Annotations { name, labels, .. } = &spec.annotations;
                let action = Action::new("updates", "service").named(name).aside(format_args!("({})", quoted(service)));
                let subject = Subject { stack: stack_of(labels), service: name.clone(), ..service_subject(service) };
                Rule::needs(Deploy).logs(action, subject)
            }
            Self::ScaleService { service, replicas } => {
                let subject = Subject { note: format!("to {replicas}"), ..service_subject(service) };
                named(Deploy, "scales", "service", service, subject)
            }
            Self::RollbackService { service }
            | Self::RollbackVersion { service, .. }
            | Self::RollbackConfirmed { service, .. } => on_service("rolls back", service),
            Self::RebalanceService { service, .. } => on_service("rebalances", service),
            Self::RemoveService { service, .. } => on_service("removes", service),
            Self::CreateSecret(spec) => creates_of(Kind::Secret, "secret", &spec.annotations),
            Self::CreateConfig(spec) => creates_of(Kind::Config, "config", &spec.annotations),
            Self::CreateNetwork(spec) => creates_of(Kind::Network, "network", &spec.annotations),
            Self::RemoveNetwork { network } => changes("removes", ObjectKind::Network, network),
            Self::PutImage { name, .. } => named(Deploy, "stores", "image", name, Subject::of(Kind::Image)),
            Self::RemoveImages { images } => {
                named(Deploy, "removes", "images", &images.join(" "), Subject::of(Kind::Image))
            }
            Self::ClaimVolume { name, .. } => named(Deploy, "claims", "volume", name, volume(name)),
            Self::ReleaseVolume { name, .. } => {
                named(Deploy, "releases", ObjectKind::Volume.name(), name, volume(name))
            }
            Self::OneOff { service, step: one_off::Step::Create(run) | one_off::Step::CreateDetached(run) } => {
                let place = format!("a new task of service {}", quoted(service));
                let action = Action::exec(&run.with_entrypoint(&[])).aside(place);
                Rule::needs(Exec).logs(action, Subject::at(Kind::Exec, Target::OneOff(service.clone())))
            }
            Self::OneOff { step: one_off::Step::Renew(_) | one_off::Step::Remove(_), .. } => Rule::needs(Exec),
            // An entry in the history would double the syncs of a program's writes.
            Self::Map(write) if write.is_by_program => Rule::needs(Manager),
            Self::Map(write) => named(Administer, "writes to", "map", &write.map, Subject::of(Kind::Swarm)),
            Self::Transfer { step, .. } => step.rule(),
            Self::Deploy { stack, step } => deploy_step(stack, step),
            Self::AcceptPlan { .. } | Self::StorePlan { .. } => Rule::needs(Deploy),
            Self::Record(write) => write.rule(),
            Self::UpdateCluster { .. } => does(Administer, "updates", "the swarm's settings", Kind::Swarm),
            Self::SetAddressPool { .. } => does(Administer, "updates", "the address pool", Kind::Swarm),
            Self::ChangeEncryption { .. } => does(Administer, "updates", "the encryption of traffic", Kind::Swarm),
        }
    }
}

impl Ruled for Step {
    fn rule(&self) -> Rule {
        let on_volumes = |verb, names: Vec<&str>| Action::new(verb, "the volumes").named(names.join(" "));
        let rule = Rule::needs(Administer);
        match self {
            Self::Hold { claims, .. } => {
                let action = on_volumes("stops the tasks of", claims.keys().map(String::as_str).collect());
                rule.logs(action, Subject::of(Kind::Volume))
            }
            Self::Commit { rebound, to, .. } => {
                let names: Vec<_> = rebound.keys().map(String::as_str).collect();
                let subject = Subject { node: Some(*to), ..volume(names.first().unwrap_or(&"")) };
                rule.logs(on_volumes("binds", names).aside(format_args!("to node {to}")), subject)
            }
            Self::Abort { names } => {
                let action = on_volumes("resumes the tasks of", names.iter().map(String::as_str).collect());
                rule.logs(action, Subject::of(Kind::Volume))
            }
            Self::Retired { name, .. } => {
                rule.logs(Action::new("forgets", "an outdated copy of").named(name), Subject::of(Kind::Volume))
            }
            Self::Renew { .. } | Self::Install { .. } => rule,
        }
    }
}

/// The writes of a deploy have their own lines.
fn deploy_step(stack: &str, json: &str) -> Rule {
    let rule = Rule::needs(Deploy);
    let step = serde_json::from_slice::<DeployStep>(json.as_bytes()).ok().map(|step| step.action);
    let subject = Subject { stack: stack.to_owned(), target: step.map(Target::Lease), ..Subject::of(Kind::Stack) };
    if let Ok(DeniedDeploy { denied_key }) = serde_json::from_slice(json.as_bytes()) {
        let mut action = Action::new("changes", "stack").named(stack);
        if !denied_key.is_empty() {
            action = action.with(format_args!("at {}", quoted(&denied_key)));
        }
        return rule.logs(action, subject);
    }
    let Some(step) = step else { return rule };
    let action = match step {
        LeaseAction::Begin(purpose) => {
            Action::new("begins", purpose.activity()).with(format_args!("stack {}", quoted(stack)))
        }
        LeaseAction::RollBack(_) => Action::new("rolls back", "stack").named(stack),
        LeaseAction::Finish(_) | LeaseAction::FinishRefused => Action::new("finishes with", "stack").named(stack),
        LeaseAction::Renew
        | LeaseAction::Restart
        | LeaseAction::Visit
        | LeaseAction::BackUp
        | LeaseAction::HoldDumps => {
            return rule;
        }
    };
    rule.logs(action, subject)
}

/// Returns the rule for creating a part of a stack.
fn creates(kind: Kind, noun: &'static str, name: &str, labels: &BTreeMap<String, String>) -> Rule {
    named(Deploy, "creates", noun, name, Subject { stack: stack_of(labels), ..Subject::of(kind) })
}

/// Returns the rule for a write of one object, which depends on the object's kind.
fn changes(verb: &'static str, kind: ObjectKind, name: &str) -> Rule {
    let stored = |event| Subject::at(event, Target::Object(kind, name.to_owned()));
    let (permission, subject) = match kind {
        ObjectKind::Service => (Deploy, stored(Kind::Service)),
        ObjectKind::Task => (Deploy, Subject::of(Kind::Other)),
        ObjectKind::Network => (Deploy, stored(Kind::Network)),
        ObjectKind::Secret => (Deploy, stored(Kind::Secret)),
        ObjectKind::Config => (Deploy, stored(Kind::Config)),
        ObjectKind::Node => (Administer, stored(Kind::Node)),
        ObjectKind::Cluster => (Administer, Subject::of(Kind::Swarm)),
        // The caller has given the token itself in place of its id.
        ObjectKind::Token if name.contains('-') => return does(Administer, verb, "a token", Kind::Access),
        ObjectKind::Token => (Administer, Subject::of(Kind::Access)),
        ObjectKind::Extension | ObjectKind::Resource | ObjectKind::Volume => (Administer, Subject::of(Kind::Other)),
    };
    named(permission, verb, kind.name(), name, subject)
}

fn service_subject(reference: &str) -> Subject {
    let target = Target::Object(ObjectKind::Service, reference.to_owned());
    Subject { service: reference.to_owned(), ..Subject::at(Kind::Service, target) }
}

fn on_token(verb: &'static str, noun: &'static str, role: Role) -> Rule {
    let action = Action::new(verb, noun).with(format_args!("for {}s", role.name()));
    Rule::needs(Administer).logs(action, Subject::of(Kind::Access))
}

/// Says in brackets what an update of a node changes, without a label's key or value.
fn node_changes(role: Option<Role>, availability: Option<Availability>, changes_labels: bool) -> String {
    let availability = availability.map(|availability| match availability {
        Availability::Active => "availability active",
        Availability::Pause => "availability pause",
        Availability::Drain => "availability drain",
    });
    let changes = [
        role.map(|role| format!("role {}", role.name())),
        availability.map(str::to_owned),
        changes_labels.then(|| "labels".to_owned()),
    ];
    let changes = changes.into_iter().flatten().collect::<Vec<_>>().join(", ");
    if changes.is_empty() { changes } else { format!("({changes})") }
}

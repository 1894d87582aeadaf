//! Turns an action into an event of the history.

use super::stack_of;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::workload::revision::{DeployOutcome, LeaseAction, Purpose, StackLease};
use skep_base::types::{self, Object};
use skep_consensus::store::State;
use skep_manager::{records, volumes};
use skep_transport::access::audit::{Action, quoted};
use skep_transport::access::witness::Target;

/// The event of an action, with the names that the store has now in place of the caller's ids.
#[expect(clippy::wildcard_enum_match_arm, reason = "only a node has no name of its own")]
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

//! What changes in services, and how their updates and rollbacks end.

use std::collections::BTreeMap;

use super::report::{Report, of_service};
use crate::settings::changed_fields;
use skep_base::types::event::{Event, Kind, Level};
use skep_base::types::labels::STOPPED;
use skep_base::types::object::{Service, ServiceMode, ServiceSpec, UpdateState};
use skep_base::types::workload::revision::comparable;
use skep_base::types::{ObjectId, Timestamp};
use skep_consensus::store::State;

#[derive(Default)]
pub(super) struct Updates {
    /// When the last update of each service began, and its state.
    seen: BTreeMap<ObjectId, (Option<Timestamp>, UpdateState)>,
}

impl Updates {
    pub fn rebuild(&mut self, state: &State, report: &mut Report) {
        self.seen.retain(|id, _| state.service(*id).is_some());
        for service in state.services() {
            self.changed(None, service, report);
        }
    }

    pub fn removed(&mut self, service: ObjectId) {
        self.seen.remove(&service);
    }

    pub fn changed(&mut self, old: Option<&Service>, service: &Service, report: &mut Report) {
        self.follow(service, report);
        let changes = old.filter(|old| old.spec != service.spec).map(|old| changes(&old.spec, &service.spec));
        if let Some(changes) = changes.filter(|changes| !changes.is_empty()) {
            let text = format!("service {} changes: {}", service.spec.annotations.name, changes.join(", "));
            report.record(Level::Info, of_service(Kind::Update, &service.spec.annotations, text));
        }
    }

    fn follow(&mut self, service: &Service, report: &mut Report) {
        use UpdateState::{Completed, Paused, RollbackCompleted, RollbackPaused, RollbackStarted, Unknown, Updating};
        let Some(status) = &service.update_status else { return };
        let before = self.seen.insert(service.id, (status.started_at, status.state));
        let before = before.filter(|(started_at, _)| *started_at == status.started_at).map(|(_, state)| state);
        if before == Some(status.state) {
            return;
        }
        let name = &service.spec.annotations.name;
        let mut record = |level, outcome: &str, text| {
            let event = of_service(Kind::Update, &service.spec.annotations, text);
            report.record(level, Event { outcome: outcome.to_owned(), ..event });
        };
        let begins_rollback =
            status.state == RollbackStarted || status.state == RollbackCompleted && before != Some(RollbackStarted);
        // An automatic rollback forgets the failed spec.
        let is_requested = begins_rollback && service.previous_spec.is_some();
        if begins_rollback && !is_requested {
            record(Level::Error, "rolled back", format!("the update of service {name} has failed"));
        }
        match status.state {
            Completed => record(Level::Info, "completed", format!("the update of service {name} has ended")),
            Paused => record(Level::Error, "paused", format!("the update of service {name} has failed")),
            RollbackCompleted => record(Level::Info, "completed", format!("the rollback of service {name} has ended")),
            RollbackPaused => record(Level::Error, "paused", format!("the rollback of service {name} has failed")),
            Unknown | Updating | RollbackStarted => {}
        }
        if is_requested {
            report.log(log::Level::Info, format!("service {name}: rolling back to its previous spec, as requested"));
        } else if begins_rollback || matches!(status.state, Paused | RollbackPaused) {
            report.log(log::Level::Warn, format!("service {name}: {}", status.message));
        }
    }
}

/// The names of the fields that differ. Only the image and the number of replicas are shown.
fn changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut changes = changed_fields(&comparable(old), &comparable(new));
    for change in &mut changes {
        match (change.as_str(), old.mode, new.mode) {
            ("image", ..) => *change = format!("image {} -> {}", image(old), image(new)),
            ("mode", ServiceMode::Replicated { replicas: from }, ServiceMode::Replicated { replicas: to }) => {
                *change = format!("replicas {from} -> {to}");
            }
            _ => {}
        }
    }
    match [old, new].map(|spec| STOPPED.of(&spec.annotations.labels)) {
        [false, true] => changes.push("stopped".to_owned()),
        [true, false] => changes.push("started".to_owned()),
        _ => {}
    }
    if new.task.force_update > old.task.force_update {
        changes.push("restarted by force".to_owned());
    }
    changes
}

/// With the beginning of its digest.
fn image(spec: &ServiceSpec) -> String {
    let image = spec.task.container().map_or("", |container| container.image.as_str());
    image.split_once("@sha256:").map_or_else(|| image.to_owned(), |(name, digest)| format!("{name}@{digest:.12}"))
}

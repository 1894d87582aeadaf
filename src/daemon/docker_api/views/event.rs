//! Events of the swarm.

use serde_json::json;

use super::super::filters::Filters;
use crate::docker_model::Labels;
use crate::docker_model::json::Words as _;
use crate::docker_model::network::driver_name;
use skep_base::types::api::{Action, WatchEvent};
use skep_base::types::object::{ServiceMode, UpdateState};
use skep_base::types::{Kind, Object, ObjectId};
use skep_worker::executor::status::ContainerEvent;

/// Docker has no events for tasks.
pub const KINDS: [Kind; 5] = [Kind::Service, Kind::Node, Kind::Secret, Kind::Config, Kind::Network];
/// Each of these filters matches the id or the name of an event's object, whatever its type.
pub const NAME_FILTERS: [&str; 10] =
    ["service", "node", "secret", "config", "network", "container", "image", "volume", "plugin", "daemon"];

pub struct Event {
    kind: Kind,
    action: &'static str,
    id: ObjectId,
    name: String,
    attributes: Labels,
    /// `None` for a removal, of which the store keeps no time.
    pub time_ns: Option<u64>,
    /// When the object was last written.
    pub updated_ns: u64,
}

impl Event {
    /// `None` for a change that clients do not see.
    pub fn new(WatchEvent { action, object, old }: WatchEvent) -> Option<Self> {
        let is_removed = |object: &Object| matches!(object, Object::Network(network) if network.pending_delete);
        let updated_ns = object.meta().updated_at.0.saturating_mul(1_000_000);
        let time_ns = (action != Action::Remove).then_some(updated_ns);
        let (action, object, old) = match (action, old) {
            // A removed network stays in the store, without its name, until its tasks have ended.
            (Action::Update, Some(old)) if is_removed(&object) && !is_removed(&old) => ("remove", old, None),
            _ if is_removed(&object) => return None,
            (Action::Create, _) => ("create", object, None),
            (Action::Update, old) => ("update", object, old),
            (Action::Remove, _) => ("remove", object, None),
        };
        let name = match &object {
            Object::Node(node) => node.description.hostname.clone(),
            _ => object.name().unwrap_or_default().to_owned(),
        };
        let mut attributes = Labels::from([("name".to_owned(), name.clone())]);
        if let Object::Network(network) = &object {
            attributes.insert("type".to_owned(), driver_name(network).to_owned());
        }
        let pairs = old.iter().flat_map(tracked).zip(tracked(&object));
        for ((key, old), (_, new)) in pairs.filter(|(old, new)| old != new) {
            attributes.extend(old.map(|value| (format!("{key}.old"), value)));
            attributes.extend(new.map(|value| (format!("{key}.new"), value)));
        }
        Some(Self { kind: object.kind(), action, id: object.id(), name, attributes, time_ns, updated_ns })
    }

    pub fn matches(&self, filters: &Filters) -> bool {
        let is_named = |prefix: &str| self.name.starts_with(prefix) || self.id.to_string().starts_with(prefix);
        filters.allows_exactly("type", self.kind.name())
            && filters.allows_exactly("event", self.action)
            && filters.allows_labels("label", &self.attributes)
            && NAME_FILTERS.iter().all(|key| filters.allows(key, is_named))
    }

    pub fn to_line(&self) -> String {
        let time_ns = self.time_ns.unwrap_or(self.updated_ns);
        let event = json!({
            "Type": self.kind.name(),
            "Action": self.action,
            "Actor": { "ID": self.id, "Attributes": self.attributes },
            "scope": "swarm",
            "time": time_ns / 1_000_000_000,
            "timeNano": time_ns,
        });
        format!("{event}\n")
    }
}

/// Applies the filters as the engine does to the events of containers.
pub fn matches_container(event: &ContainerEvent, filters: &Filters) -> bool {
    let attribute = |key: &str| event.attributes.get(key).map_or("", String::as_str);
    let is_named = |prefix: &str| attribute("name").starts_with(prefix) || event.container.starts_with(prefix);
    let image = attribute("image");
    let action = event.action.as_str();
    let untagged = image.split('@').next().unwrap_or(image);
    let untagged = untagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(untagged, |(name, _)| name);
    filters.allows_exactly("type", "container")
        && filters.allows("event", |wanted| action.split(':').next() == Some(wanted) || wanted == action)
        && filters.allows("image", |wanted| wanted == image || wanted == untagged)
        && filters.allows_labels("label", &event.all_attributes())
        && NAME_FILTERS.iter().all(|key| *key == "image" || filters.allows(key, is_named))
}

/// The values whose changes an update event names.
fn tracked(object: &Object) -> Vec<(&'static str, Option<String>)> {
    match object {
        Object::Service(service) => {
            let replicas = match service.spec.mode {
                ServiceMode::Replicated { replicas } => Some(replicas.to_string()),
                _ => None,
            };
            let state = service.update_status.as_ref().map(|it| it.state).filter(|it| *it != UpdateState::Unknown);
            vec![
                ("replicas", replicas),
                ("image", service.spec.task.container().map(|container| container.image.clone())),
                ("updatestate", state.map(|state| state.word().to_owned())),
            ]
        }
        Object::Node(node) => [
            ("availability", node.spec.availability.word()),
            ("desiredrole", node.spec.desired_role.word()),
            ("role", node.role.word()),
            ("state", node.status.state.word()),
        ]
        .map(|(key, word)| (key, Some(word.to_owned())))
        .into(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::http::Query;

    #[test]
    fn a_health_event_is_filtered_like_those_of_the_engine() {
        let attributes = [("name", "web.1.x"), ("image", "registry:5000/web:2@sha256:0"), ("team", "a")];
        let event = ContainerEvent {
            number: 1,
            time_ms: 0,
            container: "c0ffee".to_owned(),
            action: "health_status: healthy".to_owned(),
            attributes: std::sync::Arc::new(attributes.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
            detail: None,
        };
        for (key, accepted, refused) in [
            ("type", "container", "service"),
            ("event", "health_status", "start"),
            ("event", "health_status: healthy", "health_status: unhealthy"),
            ("container", "web.1", "db"),
            ("container", "c0f", "ffee"),
            ("image", "registry:5000/web", "registry"),
            ("label", "team=a", "team=b"),
        ] {
            let matches = |value| {
                let filters = Filters::parse_any(&Query::default().with("filters", json!({ key: [value] })));
                filters.is_ok_and(|filters| matches_container(&event, &filters))
            };
            assert!(matches(accepted) && !matches(refused), "{key}");
        }
    }
}

//! What a swarm adds to the specs of new services, whichever client writes them.

use serde::{Deserialize, Serialize};

use super::volumes;
use crate::types::labels::PINNED_BY_SWARM;
use crate::types::object::{Mount, ServiceSpec};
use crate::types::record::Record;

/// A swarm has at most one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceDefaults {
    pub pin_volumes: bool,
}

impl Record for ServiceDefaults {
    const KIND: &'static str = " skep.service-defaults";

    fn key(&self) -> String {
        Self::KEY.to_owned()
    }
}

impl ServiceDefaults {
    pub const KEY: &'static str = "default";

    /// Completes the spec of a service that is created, or that has the spec `old`.
    ///
    /// A pin that the swarm has added stays, also after the setting is turned off. A spec that has only the mark of such a pin
    /// was read and edited, so its author has removed the pin on purpose.
    pub fn apply(&self, old: Option<&ServiceSpec>, new: &mut ServiceSpec) {
        let is_marked = |spec: &ServiceSpec| PINNED_BY_SWARM.of(&spec.annotations.labels);
        if volumes::is_pinned(&new.annotations.labels) {
            return;
        }
        let had_pin = old.is_some_and(is_marked);
        let gains_volume = old.is_none_or(|old| local_volumes(old).next().is_none());
        let pins = if had_pin { !is_marked(new) } else { self.pin_volumes && gains_volume && can_be_pinned(new) };
        let labels = &mut new.annotations.labels;
        labels.remove(PINNED_BY_SWARM.key);
        if pins {
            labels.insert(volumes::LABEL.to_owned(), volumes::PIN.to_owned());
            labels.insert(PINNED_BY_SWARM.key.to_owned(), true.to_string());
        }
    }
}

/// A global service has its volumes on each node, and no claim can name a volume whose name changes with the task or its node.
fn can_be_pinned(spec: &ServiceSpec) -> bool {
    let changes = |mount: &Mount| [".Task.ID", ".Task.Name", ".Node."].iter().any(|it| mount.source.contains(it));
    !spec.mode.is_global() && local_volumes(spec).next().is_some() && !local_volumes(spec).any(changes)
}

fn local_volumes(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task.container().into_iter().flat_map(|container| container.local_volumes())
}

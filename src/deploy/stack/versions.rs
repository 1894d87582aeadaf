//! Versions of secrets and configs. This module does no I/O.
//!
//! The data of a secret or config cannot change. So changed data for `db` becomes a new version, `db.v2`. The label
//! [`VERSION_OF_LABEL`] of `db.v2` holds the name of the first version, `db`. Services then refer to the new version,
//! so their tasks are replaced.
//!
//! An old version stays while a service's current or previous spec refers to it. That keeps a rollback possible.
//! The first version always stays, because someone else may have created it, and other stacks may refer to it.
//!
//! A service that asks for `db` gets the newest version only if the newest version has [`FOLLOWED_LABEL`].
//! `secret update` sets that label, and later versions inherit it. If deploys have created all the versions, none has
//! the label. This rule ensures that an upgrade of skep replaces no task.

use std::collections::BTreeSet;

use super::NAMESPACE_LABEL;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Annotations, Runtime, Service, ServiceSpec};
use skep_base::types::workload::https::route;
use skep_base::types::{Kind, ObjectId};

/// A secret or config that exists in the swarm.
pub struct StoredData {
    pub kind: Kind,
    pub id: ObjectId,
    pub annotations: Annotations,
    /// Whether this object has the data and the template driver that the stack's files declare for it.
    pub is_current: bool,
}

impl StoredData {
    pub fn name(&self) -> &str {
        &self.annotations.name
    }

    pub fn stack(&self) -> Option<&String> {
        self.annotations.labels.get(NAMESPACE_LABEL)
    }

    /// Returns whether this version has [`FOLLOWED_LABEL`]. For example, if `db.v3` has the label and is the newest
    /// version, a service that asks for `db` gets `db.v3`.
    pub fn is_followed(&self) -> bool {
        self.annotations.labels.contains_key(FOLLOWED_LABEL)
    }

    /// Returns whether this is the object `name` itself, or a later version of it such as `name.v2`.
    pub(super) fn is_version_of(&self, kind: Kind, name: &str) -> bool {
        self.kind == kind && original(&self.annotations).eq_ignore_ascii_case(name)
    }

    /// Returns the number of this version: 1 for `db`, and 2 for `db.v2`.
    pub fn version(&self) -> u32 {
        if !self.annotations.labels.contains_key(VERSION_OF_LABEL) {
            return 1;
        }
        let Some((_, number)) = self.annotations.name.rsplit_once(".v") else { return 1 };
        number.parse().unwrap_or(1)
    }

    /// Returns this object, followed by its later versions in `all`, oldest first. An object of another stack never
    /// counts as a version. If it did, one stack could slip its data into another stack's services.
    pub fn with_versions<'a>(&'a self, all: &'a [Self]) -> Vec<&'a Self> {
        let is_later_version = |other: &&Self| {
            other.is_version_of(self.kind, self.name()) && other.version() > 1 && other.stack() == self.stack()
        };
        let mut versions: Vec<_> = all.iter().filter(is_later_version).collect();
        versions.order_by_key(|stored| stored.version());
        versions.insert(0, self);
        versions
    }

    /// Returns the version that a service gets when it asks for this object.
    ///
    /// A service that asks for `db` gets the newest version if that version has [`FOLLOWED_LABEL`], and otherwise `db`.
    /// A service that asks for a later version, such as `db.v2`, always gets exactly that version.
    pub fn followed<'a>(&'a self, all: &'a [Self]) -> &'a Self {
        match self.with_versions(all).pop() {
            Some(newest) if newest.is_followed() => newest,
            _ => self,
        }
    }
}

pub fn find<'a>(all: &'a [StoredData], kind: Kind, name: &str) -> Option<&'a StoredData> {
    all.iter().find(|stored| stored.kind == kind && stored.name().eq_ignore_ascii_case(name))
}

/// Returns the name of the first version of a secret or config: `db` for `db.v2`, and also for `db` itself.
pub fn original(annotations: &Annotations) -> &str {
    annotations.labels.get(VERSION_OF_LABEL).unwrap_or(&annotations.name)
}

/// Returns the candidate names for the version that follows `last`, such as `db.v3`, `db.v4` and so on.
pub fn next_names<'a>(first_name: &'a str, last: &StoredData) -> impl Iterator<Item = String> + use<'a> {
    let first_candidate = u64::from(last.version()) + 1;
    (first_candidate..).map(move |version| {
        let suffix = format!(".v{version}");
        // A long name is cut, so that the suffix fits.
        let room = MAX_DATA_NAME_LENGTH - suffix.len();
        format!("{first_name:.room$}{suffix}")
    })
}

/// Makes a spec refer to other versions of its secrets and configs. Their paths in the task stay the same.
///
/// The callback `version` returns the name and id of the replacement, or `None` to leave a reference unchanged.
pub fn replace(spec: &mut ServiceSpec, mut version: impl FnMut(Kind, &str) -> Option<(String, ObjectId)>) {
    // A route names its secret and its config inside the text of a label.
    for (_, text) in spec.annotations.labels.iter_mut().filter(|(key, _)| route::name_in(key).is_some()) {
        for (kind, old_name) in route::syntax::data(text) {
            if let Some((name, _)) = version(kind, &old_name) {
                *text = route::syntax::with_data(text, kind, &name);
            }
        }
    }

    let Runtime::Container(container) = &mut spec.task.runtime else { return };
    for secret in &mut container.secrets {
        if let Some((name, id)) = version(Kind::Secret, &secret.secret_name) {
            secret.secret_name = name;
            secret.secret_id = id;
        }
    }
    for config in &mut container.configs {
        if let Some((name, id)) = version(Kind::Config, &config.config_name) {
            config.config_name = name;
            config.config_id = id;
        }
    }
}

/// Returns the secrets and configs that a spec names, including those of its routes.
pub fn named(spec: &ServiceSpec) -> Vec<(Kind, String)> {
    let mut named = Vec::new();
    // `replace` is used only to visit each reference. The callback replaces nothing.
    replace(&mut spec.clone(), |kind, name| {
        named.push((kind, name.to_owned()));
        None
    });
    named
}

/// Returns the ids of the secrets and configs to which these services or their previous specs refer.
pub fn needed(all: &[StoredData], services: &[Service]) -> BTreeSet<ObjectId> {
    let current_specs = services.iter().map(|service| &service.spec);
    let previous_specs = services.iter().filter_map(|service| service.previous_spec.as_deref());
    let mut needed = BTreeSet::new();
    for spec in current_specs.chain(previous_specs) {
        // A route refers to its secret and its config by name, and not by id.
        for (kind, name) in route::data(&spec.annotations.labels) {
            needed.extend(find(all, kind, &name).map(|stored| stored.id));
        }
        if let Some(container) = spec.task.container() {
            needed.extend(container.secrets.iter().map(|reference| reference.secret_id));
            needed.extend(container.configs.iter().map(|reference| reference.config_id));
        }
    }
    needed
}

/// The label that a later version has. Its value is the name of the first version: `db` for `db.v2`.
pub const VERSION_OF_LABEL: &str = skep_manager::control::room::VERSION_OF_LABEL;
/// The label that marks a version, such as `db.v3`, as the one to give to services that ask for `db`.
pub const FOLLOWED_LABEL: &str = "skep.stack.followed";
const MAX_DATA_NAME_LENGTH: usize = 64;

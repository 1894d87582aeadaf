//! Finds the volumes that a deploy neither claims nor refuses, because their names may keep Swarm's meaning.
//!
//! That concerns only volumes which no service's author has pinned. `manager::volumes::per_node` decides about them.

use std::collections::{BTreeMap, BTreeSet};

use super::StoragePlanner;
use super::sources::claimable;
use crate::stack::ServiceDefinition;
use skep_base::types::object::Service;
use skep_base::types::workload::volumes;
use skep_manager::volumes::per_node;
use skep_manager::volumes::search::DataLocation;

impl StoragePlanner<'_> {
    pub(super) fn volumes_left_to_manager(&self) -> BTreeSet<String> {
        let mut users = BTreeMap::<String, Vec<&ServiceDefinition>>::new();
        for service in &self.stack.services {
            let names: BTreeSet<String> = claimable(&service.spec).into_iter().map(|mount| mount.name).collect();
            for name in names.into_iter().filter(|name| volumes::is_name(name)) {
                users.entry(name).or_default().push(service);
            }
        }
        users.retain(|name, services| {
            let is_by_author = services.iter().any(|it| volumes::is_pinned_by_author(&it.spec.annotations.labels));
            !is_by_author && (self.adds_service_apart(services) || self.may_be_per_node(name, services))
        });
        users.into_keys().collect()
    }

    /// Returns whether the constraints of a new service exclude those of another. Even a claim may then give way.
    fn adds_service_apart(&self, services: &[&ServiceDefinition]) -> bool {
        let mut new = services.iter().filter(|service| self.deployed_spec(service).is_none());
        new.any(|new| {
            services.iter().any(|it| per_node::exclude_each_other(&new.spec.task, &it.spec.task, &self.facts.nodes))
        })
    }

    fn may_be_per_node(&self, name: &str, services: &[&ServiceDefinition]) -> bool {
        if self.facts.claim(name).is_some() {
            return false;
        }
        let place = self.facts.last_use(name);
        // A service outside the stack may mount an external volume too, and Swarm creates one that is missing.
        let is_external = self.stack.volumes.get(name).is_some_and(|volume| volume.is_external);
        let is_spread = |service: &&ServiceDefinition| {
            per_node::follows_from(&Service { spec: service.spec.clone(), ..Service::default() }, name)
        };
        is_external
            || place.is_some_and(|place| place.is_per_node)
            || services.iter().any(is_spread)
            || matches!(DataLocation::of(self.facts.copies(name), place, None), DataLocation::Several(_))
    }
}

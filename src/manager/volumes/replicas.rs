//! Finds the volumes of a replica set: a service whose slots replicate their data to each other, as etcd and Patroni
//! do.
//!
//! A single member of such a set must never go back in time. A Raft member would forget what it has acknowledged, and a
//! restored primary would be behind its standbys. So a lost slot starts empty, and a restore restores all slots.

use super::{sample, slots, volume_names};
use crate::records::Rules as _;
use skep_base::types::labels::REPLICATED_VOLUMES;
use skep_base::types::object::Service;
use skep_base::types::workload::volumes::Claim;

/// Returns the volumes that only this slot mounts, if the service has the label `skep.volumes.replicated`.
pub fn of_slot(service: &Service, slot: u64) -> Vec<String> {
    if !REPLICATED_VOLUMES.of(&service.spec.annotations.labels) {
        return Vec::new();
    }
    let of_next = volume_names(&sample(service, slot + 1));
    let mut own = volume_names(&sample(service, slot));
    own.retain(|name| !of_next.contains(name));
    own
}

/// Returns the volumes of a replica set that belong to a single slot each. The list is empty for any other service.
pub fn all(service: &Service) -> Vec<String> {
    if !is_set(service) {
        return Vec::new();
    }
    slots(service).take(Claim::LIMIT.count).flat_map(|slot| of_slot(service, slot)).collect()
}

/// Returns whether the service is a replica set. A service with one replica is not, because it has no peer to copy.
pub fn is_set(service: &Service) -> bool {
    slots(service).nth(1).is_some() && !of_slot(service, 1).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, Mount, MountKind, Runtime, ServiceMode};

    fn check(replicas: u64, label: &str) -> Vec<String> {
        let mount = |source: &str| Mount {
            kind: MountKind::Volume(Default::default()),
            source: source.to_owned(),
            target: format!("/{}", source.len()),
            read_only: false,
            consistency: Default::default(),
        };
        let mounts = ["pg-{{.Task.Slot}}", "shared"].map(mount).into();
        let mut service = Service::default();
        service.spec.mode = ServiceMode::Replicated { replicas };
        service.spec.annotations.labels.insert(REPLICATED_VOLUMES.key.to_owned(), label.to_owned());
        service.spec.task.runtime = Runtime::Container(Box::new(ContainerSpec { mounts, ..ContainerSpec::default() }));
        all(&service)
    }

    #[test]
    fn a_set_has_the_own_volumes_of_two_or_more_labelled_slots() {
        assert_eq!(check(2, "true"), ["pg-1", "pg-2"]);
        assert!(check(1, "true").is_empty() && check(2, "false").is_empty());
    }
}

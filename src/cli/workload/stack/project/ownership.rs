//! Decides which data belongs to one stack alone, so that `skep down --volumes` may delete it. In doubt the data is
//! kept.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use skep_base::types::NodeId;
use skep_base::types::object::{MountKind, Service};
use skep_base::types::workload::volumes::{Claim, PLACE_PREFIX, STACK_LABEL, path_of};
use skep_manager::previews;
use skep_manager::volumes::{mounts, sample, slots};

/// The facts from the swarm and the Compose files that decide which volumes of a stack may be deleted.
#[derive(Default)]
pub struct DataFacts {
    /// All services of the swarm, whether or not they belong to a stack.
    pub services: Vec<Service>,
    pub claims: Vec<Claim>,
    /// The nodes that have a claim and are still in the swarm.
    pub nodes: BTreeSet<NodeId>,
    /// The volumes that the Compose files declare as external. The files may be newer than the deployed services.
    pub external: BTreeSet<String>,
    /// Whether the stack is a preview. All volumes with its prefix are then its own, on any node.
    pub is_preview: bool,
    /// The names of the variables that the swarm keeps for the stack.
    pub variables: Vec<String>,
}

/// The services of a stack, and the volumes and paths that the stack owns or mounts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    pub services: BTreeSet<String>,
    /// The names of the volumes to delete, each with its node.
    pub deleted: BTreeMap<String, NodeId>,
    /// The volumes of a preview that have no claim. They are deleted on every node that is up.
    pub unpinned: BTreeSet<String>,
    /// The volumes of a preview whose node has left the swarm. Only their claims are released.
    pub lost: BTreeSet<String>,
    /// The volumes and paths that are kept, each with the reason.
    pub kept: BTreeMap<String, KeepReason>,
    /// The names of the stack's variables.
    pub variables: Vec<String>,
    /// Whether the variables stay, because data stays whose passwords they may hold. A preview's always go.
    pub keeps_variables: bool,
}

/// Says why data is not deleted.
#[derive(Debug, PartialEq, Eq)]
pub enum KeepReason {
    Path { hostname: String },
    External,
    UsedBy { service: String },
    CreatedBy { stack: String },
    NotPinned,
    NodeRemoved,
}

impl Inventory {
    /// Sorts the data of `stack` into what is deleted and what is kept.
    pub fn of(stack: &str, facts: &DataFacts) -> Self {
        let usage = VolumeUsage::of(stack, facts);
        let mut inventory = Self { services: usage.services.clone(), ..Self::default() };
        let mut unclaimed_volumes = usage.mounted.clone();

        for claim in facts.claims.iter().filter(|claim| !claim.is_place()) {
            // A path on a host is never deleted. Its claim has the name `STACK:PATH`.
            if let Some(path) = path_of(&claim.name) {
                if claim.name.starts_with(&format!("{stack}:")) {
                    inventory.kept.insert(path.to_owned(), KeepReason::Path { hostname: claim.hostname.clone() });
                }
                continue;
            }

            let is_mounted_by_stack = unclaimed_volumes.remove(&claim.name);
            let is_of_preview = facts.is_preview && previews::is_claim_of(claim, stack);
            let is_created_by_stack = is_of_preview || claim.stack.as_deref() == Some(stack);
            if !is_mounted_by_stack && !is_created_by_stack {
                continue;
            }
            match usage.reason_to_keep(claim, stack, facts) {
                Some(KeepReason::NodeRemoved) if is_of_preview => {
                    inventory.lost.insert(claim.name.clone());
                }
                Some(reason) => {
                    inventory.kept.insert(claim.name.clone(), reason);
                }
                None => {
                    inventory.deleted.insert(claim.name.clone(), claim.node);
                }
            }
        }

        if facts.is_preview {
            inventory.unpinned = usage.unpinned_of_preview(stack, facts);
            unclaimed_volumes.retain(|volume| !inventory.unpinned.contains(volume));
        }
        // Any other volume without a claim is kept.
        for volume in unclaimed_volumes {
            let reason = if usage.external.contains(&volume) { KeepReason::External } else { KeepReason::NotPinned };
            inventory.kept.insert(volume, reason);
        }
        inventory.variables.clone_from(&facts.variables);
        inventory.keeps_variables = !facts.is_preview && !inventory.kept.is_empty();
        inventory
    }
}

/// The volumes that the services of one stack mount, and those that other services mount.
#[derive(Default)]
struct VolumeUsage {
    /// The names of the stack's services.
    services: BTreeSet<String>,
    /// The volumes that the stack's services mount.
    mounted: BTreeSet<String>,
    /// The volumes that are external or have a driver, according to the Compose files or to the deployed services.
    external: BTreeSet<String>,
    /// The volumes that are mounted outside the stack, each with one service that mounts it.
    outside_users: BTreeMap<String, String>,
}

impl VolumeUsage {
    fn of(stack: &str, facts: &DataFacts) -> Self {
        let mut usage = Self { external: facts.external.clone(), ..Self::default() };
        for service in &facts.services {
            let name = &service.spec.annotations.name;
            let is_in_stack = service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|label| label == stack);
            if is_in_stack {
                usage.services.insert(name.clone());
                for (volume, is_declared) in volumes(service) {
                    if !is_declared {
                        usage.external.insert(volume.clone());
                    }
                    usage.mounted.insert(volume);
                }
            } else {
                for (volume, _) in volumes(service) {
                    usage.outside_users.insert(volume, name.clone());
                }
            }
        }
        usage
    }

    /// Returns the volumes without a claim that the preview `stack` mounts or has mounted, and that nobody else uses.
    fn unpinned_of_preview(&self, stack: &str, facts: &DataFacts) -> BTreeSet<String> {
        let mut names = self.mounted.clone();
        for place in &facts.claims {
            if place.is_place() && place.exists && place.stack.as_deref() == Some(stack) {
                names.insert(place.name.trim_start_matches(PLACE_PREFIX).to_owned());
            }
        }
        let prefix = format!("{stack}_");
        names.retain(|name| {
            let is_claimed = facts.claims.iter().any(|claim| claim.name == *name);
            let is_shared = self.external.contains(name) || self.outside_users.contains_key(name);
            name.starts_with(&prefix) && !is_claimed && !is_shared
        });
        names
    }

    /// Returns why the volume of `claim` is kept when `stack` is removed. Returns `None` if the volume is deleted.
    fn reason_to_keep(&self, claim: &Claim, stack: &str, facts: &DataFacts) -> Option<KeepReason> {
        // A claim names the empty string as its stack if its volume is external, or has a driver or options.
        let is_claimed_as_external = claim.stack.as_deref() == Some("");
        if is_claimed_as_external || self.external.contains(&claim.name) {
            return Some(KeepReason::External);
        }
        if let Some(service) = self.outside_users.get(&claim.name) {
            return Some(KeepReason::UsedBy { service: service.clone() });
        }
        if let Some(creator) = claim.stack.as_deref()
            && creator != stack
        {
            return Some(KeepReason::CreatedBy { stack: creator.to_owned() });
        }
        if !facts.nodes.contains(&claim.node) {
            return Some(KeepReason::NodeRemoved);
        }
        None
    }
}

impl fmt::Display for KeepReason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path { hostname } => write!(formatter, "it is a path on {hostname}, and skep deletes only volumes"),
            Self::External => formatter.write_str("it is external, or has a driver or driver options"),
            Self::UsedBy { service } => write!(formatter, "the service {service} uses it"),
            Self::CreatedBy { stack } => write!(formatter, "it belongs to the stack {stack}"),
            Self::NotPinned => formatter.write_str("it is not pinned, so any node may have a volume of that name"),
            Self::NodeRemoved => {
                formatter.write_str("its node has left the swarm; `skep volume release` frees its name")
            }
        }
    }
}

/// Returns the named volumes that a service mounts, as pairs `(name, is_declared)`. `is_declared` is true if the
/// service's stack declares the volume itself: it is not external, and has no driver.
fn volumes(service: &Service) -> BTreeSet<(String, bool)> {
    let slots = slots(service);
    let mut volumes = BTreeSet::new();
    // Look at the first slot even if the service has no replicas, because such a service still needs its data.
    let first_slot = *slots.start();
    let last_slot = first_slot.max(*slots.end());
    // The name of a volume may be a template that contains the slot number, so each slot may have its own volumes.
    for slot in first_slot..=last_slot {
        let count_before_slot = volumes.len();
        let task = sample(service, slot);
        for (name, mount) in mounts::of(&task) {
            let is_named_volume = matches!(mount.kind, MountKind::Volume(_)) && !mount.source.is_empty();
            if is_named_volume {
                let is_declared = mounts::stack(&service.spec.annotations, mount).is_some();
                volumes.insert((name, is_declared));
            }
        }
        // Stop at the first slot that adds no new name. The names then do not depend on the slot number.
        if volumes.len() == count_before_slot {
            break;
        }
    }
    volumes
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, Mount, MountConsistency, Runtime, ServiceMode, VolumeOptions};

    /// The stack declares each volume except the one with the name `external`.
    fn service(stack: &str, mode: ServiceMode, sources: &[&str]) -> Service {
        let labels = BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())]);
        let mount = |source: &&str| {
            let labels = if *source == "external" { BTreeMap::new() } else { labels.clone() };
            Mount {
                kind: MountKind::Volume(VolumeOptions { labels, ..VolumeOptions::default() }),
                source: (*source).to_owned(),
                target: "/data".to_owned(),
                read_only: false,
                consistency: MountConsistency::default(),
            }
        };
        let container = ContainerSpec { mounts: sources.iter().map(mount).collect(), ..ContainerSpec::default() };
        let mut service = Service::default();
        service.spec.task.runtime = Runtime::Container(container.into());
        service.spec.annotations.name = format!("{stack}_app");
        service.spec.annotations.labels = labels;
        service.spec.mode = mode;
        service
    }

    #[test]
    fn only_the_volumes_of_the_stack_alone_are_deleted() {
        let claims = [
            ("slot-2", None),
            ("former", Some("shop")),
            ("~released", Some("shop")),
            ("external", None),
            ("external-in-file", Some("shop")),
            ("shared", Some("shop")),
            ("shared-with-idle", Some("shop")),
            ("borrowed", Some("blog")),
            ("shop_x_data", Some("shop_x")),
            ("shop:/home/shop/data", None),
            ("shop_x:/data", None),
        ];
        let claim = |(name, stack): (&str, Option<&str>)| Claim {
            name: name.to_owned(),
            stack: stack.map(str::to_owned),
            ..Claim::default()
        };
        let sources = ["slot-{{.Task.Slot}}", "external", "external-in-file", "shared", "borrowed"];
        let facts = DataFacts {
            services: vec![
                service("shop", ServiceMode::Replicated { replicas: 2 }, &sources),
                service("agent", ServiceMode::Global, &["shared"]),
                service("idle", ServiceMode::Replicated { replicas: 0 }, &["shared-with-idle"]),
            ],
            claims: claims.map(claim).into(),
            nodes: [NodeId::default()].into(),
            external: ["external-in-file".to_owned()].into(),
            is_preview: false,
            variables: Vec::new(),
        };
        let inventory = Inventory::of("shop", &facts);
        assert_eq!(inventory.deleted.keys().collect::<Vec<_>>(), ["former", "slot-2"]);
        assert!(inventory.keeps_variables);
        let kept = [
            ("/home/shop/data", KeepReason::Path { hostname: String::new() }),
            ("borrowed", KeepReason::CreatedBy { stack: "blog".to_owned() }),
            ("external", KeepReason::External),
            ("external-in-file", KeepReason::External),
            ("shared", KeepReason::UsedBy { service: "agent_app".to_owned() }),
            ("shared-with-idle", KeepReason::UsedBy { service: "idle_app".to_owned() }),
            ("slot-1", KeepReason::NotPinned),
        ];
        assert_eq!(inventory.kept, kept.map(|(name, reason)| (name.to_owned(), reason)).into());
    }
}

//! Finds the nodes that have the data of a stack, and so decides where its services must run. A deploy decides this
//! before its first write.
//!
//! A plan without refusals guarantees two things. If some node has data in a pinned volume or a mounted path, no task
//! gets an empty copy instead. Services that must run together get one node that suits all their claims, constraints
//! and devices.
//!
//! A checkout is the copy of a project's directory from which a user deploys. Two users can deploy one stack from
//! checkouts with different paths.
//!
//! Not here: choosing a node for services that have only new volumes and could run anywhere. The scheduler chooses
//! that node, because it knows how much room the nodes have.
//!
//! | file | job |
//! |---|---|
//! | `facts` | reads the claims, and asks the nodes which data they have |
//! | `past` | collects what earlier deploys have mounted |
//! | `places` | decides where each relative path lies on the node |
//! | `losses` | lists the pinned data of removed and renamed services that a deploy would leave behind |
//! | `keeping` | runs `past`, `places` and `losses` for a deploy |
//! | `sources` | finds the mounts that pin a service to a node, and groups the services that must run together |
//! | `unnamed` | names an image's volumes, and finds the anonymous volumes whose data must be taken over |
//! | `versions` | keeps the images with which Compose has run the data |
//! | `home` | chooses the node of one group |
//! | `owners` | detects another stack's volume, a renamed volume, and a deploy from another checkout |
//! | `rows` | tells the user what each mount will find |

mod facts;
mod home;
mod keeping;
mod losses;
mod owners;
mod past;
mod per_node;
mod places;
mod rows;
mod sources;
mod unnamed;
mod versions;

pub(super) use facts::Facts;
pub use keeping::Vantage;
pub(super) use keeping::{KeptData, Origin};
pub(super) use owners::DIRECTORY_LABEL;
pub use rows::{MountRow, MountState};
pub(super) use skep_manager::revisions::plan::NewClaim;
use skep_manager::volumes::image_change::ImageChange;
pub(super) use unnamed::{ImageFindings, name_image_volumes};
pub(super) use versions::keep_images;

use std::collections::BTreeMap;

use self::sources::Group;
use super::node::{Location, Warnings};
use super::{Loss, ServiceDefinition, Stack};
use skep_base::types::object::{Service, ServiceSpec};
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::volumes::paths::StackData;
use skep_base::types::{NodeId, Status};

/// What a deploy does about the data of a stack before it writes any service.
#[derive(Default)]
pub struct StoragePlan {
    /// What each mount will find, to show to the user.
    pub rows: Vec<MountRow>,
    /// Whether the rows show something that the user may not expect.
    pub is_notable: bool,
    /// The reasons to refuse the deploy. If there is any, nothing may be written.
    pub refusals: Vec<Status>,
    /// The pinned data that services would no longer get.
    pub losses: Vec<Loss>,
    /// The paths on the nodes that the stack gives up, because its relative paths have moved with the checkout.
    pub(super) moved_paths: Vec<std::path::PathBuf>,
    /// Where each mounted path with a symbolic link leads on its node, by the name of its claim.
    pub(super) real_paths: BTreeMap<String, String>,
    /// The stack's record of its paths, if it must be written.
    pub(super) record: Option<StackData>,
    /// The services whose new images could not be read. The leader checks these once a node has pulled them.
    pub(super) unread_images: Vec<ImageChange>,
    /// The anonymous volumes whose data moves into named volumes, each with its node.
    pub(super) adoptions: Vec<(NodeId, Adoption)>,
    pub(super) claims: Vec<NewClaim>,
}

/// A top-level volume that a service mounts.
pub(super) struct DeclaredVolume {
    pub location: Location,
    pub is_external: bool,
    /// Whether the file gives the volume a `name`. Otherwise its name is made from the stack's name and its key.
    pub is_named: bool,
}

/// The inputs of a [`StoragePlan`]. The files of this folder add their methods to it.
struct StoragePlanner<'a> {
    stack: &'a Stack,
    /// All deployed services, whether or not they belong to a stack.
    services: &'a [Service],
    facts: &'a Facts,
    /// Whether the deploy can claim a volume or path although some node does not answer (`--skip-silent-nodes`).
    skips_silent_nodes: bool,
}

/// The nodes that a plan has chosen for its groups.
#[derive(Default)]
struct ChosenNodes {
    /// Maps the name of each volume or path to its node.
    node_of_source: BTreeMap<String, NodeId>,
    /// Each pair is the index of a service, and the node to which the service must be constrained.
    constrained_services: Vec<(usize, NodeId)>,
}

impl ChosenNodes {
    /// Records `node` for the group's volumes and paths, and for those of its services that need a constraint.
    fn add_group(&mut self, planner: &StoragePlanner<'_>, group: &Group, node: NodeId) {
        for source in group.sources.values() {
            self.node_of_source.insert(source.name.clone(), node);
        }
        for &index in &group.services {
            if planner.needs_constraint(group, index) {
                self.constrained_services.push((index, node));
            }
        }
    }
}

impl StoragePlan {
    pub const fn has_adoptions(&self) -> bool {
        !self.adoptions.is_empty()
    }

    /// Plans the storage of `stack`. If a service must stay on one node and no claim keeps it there, this adds a
    /// constraint to the service's spec.
    pub(super) fn new(
        stack: &mut Stack,
        services: &[Service],
        facts: &Facts,
        skips_silent_nodes: bool,
        warnings: &mut Warnings,
    ) -> Self {
        let planner = StoragePlanner { stack, services, facts, skips_silent_nodes };
        let mut plan = Self::default();
        plan.refusals = planner.foreign_volumes(warnings);

        let mut chosen = ChosenNodes::default();
        for group in planner.groups() {
            if let Some(node) = plan.place_group(&planner, &group, warnings) {
                chosen.add_group(&planner, &group, node);
            }
        }

        plan.rows = planner.rows(&chosen.node_of_source, &plan.adoptions);
        let has_changes = planner.warn_of_changes(warnings);
        plan.is_notable = has_changes || !plan.refusals.is_empty() || !plan.adoptions.is_empty();

        for (index, node) in chosen.constrained_services {
            add_node_constraint(&mut stack.services[index].spec, node);
        }
        plan
    }

    /// Chooses the node of `group`, and plans the writes that bind the group to that node. Returns `None` if the
    /// scheduler chooses, or if the data does not point to one node.
    fn place_group(&mut self, planner: &StoragePlanner<'_>, group: &Group, warnings: &mut Warnings) -> Option<NodeId> {
        let adoptions = planner.adoptions(group);
        let choice = planner.choose_node(group, &adoptions, &self.claims, warnings);
        // A refused group can still have a node, so the planning goes on.
        if let Some(refusal) = choice.refusal {
            self.refusals.push(refusal);
        }
        let node = choice.node?;
        self.bind_group(planner, group, node, adoptions, warnings);
        Some(node)
    }

    /// Plans the adoptions and claims that bind the data of `group` to `node`, and warns of copies that stay unused.
    fn bind_group(
        &mut self,
        planner: &StoragePlanner<'_>,
        group: &Group,
        node: NodeId,
        adoptions: Vec<(NodeId, Adoption)>,
        warnings: &mut Warnings,
    ) {
        for source in group.sources.values() {
            let is_adopted = adoptions.iter().any(|(_, adoption)| adoption.name == source.name);
            if !is_adopted {
                planner.warn_of_unused_copies(source, node, warnings);
            }
            if let Some(real_path) = planner.facts.found(node, &source.name).and_then(|copy| copy.real_path.clone()) {
                self.real_paths.insert(source.name.clone(), real_path);
            }
        }
        self.adoptions.extend(adoptions);
        self.claims.extend(planner.new_claims(group, node));
    }
}

impl StoragePlanner<'_> {
    /// Returns a claim on `node` for each of the group's volumes and paths that has no claim yet.
    fn new_claims(&self, group: &Group, node: NodeId) -> Vec<NewClaim> {
        let mut claims = Vec::new();
        for name in group.sources.keys().filter(|name| self.facts.claim(name).is_none()) {
            // Ignore an empty volume in a store that the node's tasks do not use. An example is a volume of Docker on a
            // node that runs built-in containers.
            let found = match self.facts.found(node, name) {
                Some(copy) if copy.is_empty && copy.is_in_other_store => None,
                Some(copy) => Some(copy.generation),
                None => None,
            };
            claims.push(NewClaim { name: name.clone(), node, found });
        }
        claims
    }

    /// Returns the deployed spec of a service, or `None` if the service is new.
    fn deployed_spec(&self, service: &ServiceDefinition) -> Option<&ServiceSpec> {
        old_spec(self.services, service)
    }
}

/// Returns the spec that `service` has among the deployed `services`, or `None` if it is new.
fn old_spec<'a>(services: &'a [Service], service: &ServiceDefinition) -> Option<&'a ServiceSpec> {
    let name = &service.spec.annotations.name;
    services.iter().map(|deployed| &deployed.spec).find(|spec| spec.annotations.name == *name)
}

/// Constrains a service to `node`, unless the service already has a constraint.
fn add_node_constraint(spec: &mut ServiceSpec, node: NodeId) {
    let placement = spec.task.placement.get_or_insert_default();
    if placement.constraints.is_empty() {
        placement.constraints.push(format!("{NODE_CONSTRAINT}{node}"));
    }
}

fn constraints(spec: &ServiceSpec) -> &[String] {
    spec.task.placement.as_ref().map_or(&[], |placement| &placement.constraints)
}

/// The start of the constraint that a deploy adds to keep a service on one node. The node's id follows.
pub const NODE_CONSTRAINT: &str = "node.id==";

#[cfg(test)]
mod tests;

//! Chooses the node for one group of services. A group runs on the node that has the group's claims and data. This file
//! also checks that the chosen node meets the group's constraints and has the devices that the group needs.

use super::sources::{DataSource, Group, slots_of};
use super::{NODE_CONSTRAINT, NewClaim, StoragePlanner, constraints};
use crate::stack::ServiceDefinition;
use crate::stack::images::volumes::mounts;
use crate::stack::node::Warnings;
use skep_base::types::object::{Node, ServiceSpec};
use skep_base::types::workload::devices::HostAccess;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::survey::Adoption;
use skep_base::types::workload::volumes;
use skep_base::types::workload::volumes::paths::{MANAGED_ROOT, link_refusal};
use skep_base::types::{Code, NodeId, Status};
use skep_manager::constraint::{Constraint, has_platform, platforms};
use skep_manager::scheduler::Obstacle;
use skep_manager::volumes::mounts::host_path;
use skep_manager::volumes::search::{DataLocation, conflicting_writer, is_released, stop_command, takes_tasks};
use skep_manager::volumes::{affinity, names};

/// The result of choosing a node for a group.
pub(super) struct NodeChoice {
    /// The chosen node. It is `None` if the scheduler chooses, or if the data does not point to one node.
    pub node: Option<NodeId>,
    pub refusal: Option<Status>,
}

/// What a group's volumes and paths reveal about the node on which the group must run.
#[derive(Default)]
struct NodeEvidence<'a> {
    /// The volumes and paths that are already bound to a node, each with its node.
    bound: Vec<(NodeId, &'a DataSource)>,
    /// The nodes that have an empty copy of one of the volumes. They are preferred, because the user might have created
    /// the volume there with options.
    with_empty_copy: Vec<NodeId>,
    /// An external volume that is empty everywhere, and the nodes that have it.
    external: Option<(&'a DataSource, Vec<NodeId>)>,
    /// Whether a node that did not answer was skipped.
    has_skipped_a_node: bool,
}

impl StoragePlanner<'_> {
    /// Chooses the node of `group`. `planned` has the claims that this deploy makes for the earlier groups.
    pub(super) fn choose_node(
        &self,
        group: &Group,
        adoptions: &[(NodeId, Adoption)],
        planned: &[NewClaim],
        warnings: &mut Warnings,
    ) -> NodeChoice {
        let suits_group = |node: &&Node| self.members(group).all(|service| self.obstacle(service, node).is_none());
        let allowed_nodes: Vec<&Node> = self.facts.nodes.iter().filter(suits_group).collect();

        let evidence = match self.gather_evidence(group, adoptions, &allowed_nodes, warnings) {
            Ok(evidence) => evidence,
            Err(refusal) => return NodeChoice { node: None, refusal: Some(refusal) },
        };

        // The group follows its data, if it has any.
        let chosen_node = match evidence.bound.first() {
            Some((node, _)) => Some(*node),
            None => self.node_for_new_data(group, &allowed_nodes, &evidence, planned),
        };
        let Some(node) = chosen_node else { return NodeChoice { node: None, refusal: None } };

        let refusal = self.check_node(group, &evidence, node, warnings).err();
        NodeChoice { node: Some(node), refusal }
    }

    /// Finds out where each of the group's volumes and paths already is.
    fn gather_evidence<'g>(
        &self,
        group: &'g Group,
        adoptions: &[(NodeId, Adoption)],
        allowed_nodes: &[&Node],
        warnings: &mut Warnings,
    ) -> Result<NodeEvidence<'g>, Status> {
        let mut evidence = NodeEvidence::default();
        for source in group.sources.values() {
            let adoption = adoptions.iter().find(|(_, adoption)| adoption.name == source.name);
            let adoption_node = adoption.map(|(node, _)| *node);
            match self.settled_node(source).or(adoption_node) {
                Some(node) => evidence.bound.push((node, source)),
                None => self.locate_data(source, allowed_nodes, &mut evidence, warnings)?,
            }
        }
        Ok(evidence)
    }

    /// Checks that the group's services can run on `node`, and can use their data there.
    fn check_node(
        &self,
        group: &Group,
        evidence: &NodeEvidence<'_>,
        node: NodeId,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        if let Err(refusal) = self.check_placement(group, evidence, node) {
            if !self.is_unchanged(group) {
                return Err(refusal);
            }
            // The services are unchanged, so the conflict is older than this deploy. The deploy goes on with a warning.
            warnings.push(refusal.message);
        }
        for source in group.sources.values() {
            self.check_usable(source, node)?;
        }
        Ok(())
    }

    /// Returns the reason why a service can never run on a node, if there is one. A temporary reason, such as a drain
    /// or a lack of memory, does not count.
    pub(super) fn obstacle(&self, service: &ServiceDefinition, node: &Node) -> Option<String> {
        let task = &service.spec.task;
        if let Some(constraint) = Constraint::of(task).iter().find(|constraint| !constraint.holds(node)) {
            return Some(format!("does not meet the constraint {constraint}"));
        }
        let devices = HostAccess::of(&service.spec.annotations.labels).devices;
        if let Some(device) = devices.iter().find(|device| self.lacks_device(node, &device.source)) {
            return Some(format!("lacks the device {}", device.source));
        }
        // The next two reasons are worded as the scheduler words them for a single node.
        if node.description.executor(task.executor()) == ExecutorState::Missing {
            return Some(Obstacle::missing_executor(node, task.executor()).predicate(1, 0));
        }
        if !has_platform(task, node) {
            return Some(Obstacle::Platform(task).predicate(1, 0));
        }
        None
    }

    /// Returns whether `node` is known to lack the device at `path`.
    fn lacks_device(&self, node: &Node, path: &str) -> bool {
        if let Some(has_device) = node.description.has_device(path) {
            return !has_device;
        }
        // The node's description does not tell, so its answer to the survey decides.
        let has_answered = self.facts.was_asked(path) && self.facts.has_answered(node.id);
        has_answered && self.facts.found(node.id, path).is_none()
    }

    fn members<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = &'a ServiceDefinition> + Clone {
        group.services.iter().map(|index| &self.stack.services[*index])
    }

    /// Returns the node to which a volume or path is already bound. These are tried in order:
    ///
    /// 1. The node of the claim.
    /// 2. The node of a task that uses the volume or path.
    /// 3. For a path only, the node to which an earlier deploy has constrained a service that mounts the path.
    fn settled_node(&self, source: &DataSource) -> Option<NodeId> {
        if let Some(claim) = self.facts.claim(&source.name) {
            return Some(claim.node);
        }
        let task = self.facts.tasks.iter().find(|task| names(task).contains(&source.name));
        if let Some(node) = task.and_then(|task| task.node_id) {
            return Some(node);
        }
        let is_path = source.path.is_some();
        if !is_path {
            return None;
        }
        let mut mounting_services = source.mounts.iter().map(|mount| &self.stack.services[mount.service]);
        mounting_services.find_map(|service| self.former_node(service))
    }

    /// Searches the nodes' answers for the data of a volume or path that is not yet bound to a node, and adds the
    /// result to `evidence`. `allowed` has the nodes on which the group can run.
    ///
    /// It fails if a node has not answered, if several nodes have data, or if no node has an external volume.
    fn locate_data<'a>(
        &self,
        source: &'a DataSource,
        allowed: &[&Node],
        evidence: &mut NodeEvidence<'a>,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        let facts = self.facts;
        let name = &source.name;
        let only_allowed_node = if let [node] = allowed { Some(node.id) } else { None };
        let mut location = DataLocation::of(facts.copies(source.sought()), facts.last_use(name), only_allowed_node);
        if let Some(path) = &source.path {
            location = self.narrowed(location, path, allowed);
        }

        // A node that has not answered might have the data. That does not matter for a path that was found on one node.
        let is_path_found = source.path.is_some() && matches!(location, DataLocation::On(_));
        if !is_path_found {
            self.check_silent_nodes(name, evidence, warnings)?;
        }
        self.add_evidence(source, location, evidence)
    }

    /// Adds the `location` of a volume or path to `evidence`. It fails if several nodes have data, or if no node has
    /// an external volume.
    fn add_evidence<'a>(
        &self,
        source: &'a DataSource,
        location: DataLocation,
        evidence: &mut NodeEvidence<'a>,
    ) -> Result<(), Status> {
        let facts = self.facts;
        let name = &source.name;
        let is_external = self.stack.volumes.get(name).is_some_and(|volume| volume.is_external);
        match location {
            DataLocation::On(node) => evidence.bound.push((node, source)),
            DataLocation::Several(nodes) => {
                let hostnames: Vec<_> = nodes.iter().take(10).map(|node| facts.hostname(*node)).collect();
                let why = format!("several nodes have data in {}: {}", describe(source), hostnames.join(", "));
                return Err(self.refuse(source, why, format!("`skep volume claim {name} NODE` chooses one")));
            }
            DataLocation::Empty(nodes) if is_external && nodes.is_empty() => {
                let hint =
                    format!("create it on its node, or start with an empty one after `skep volume claim {name} NODE`");
                let refusal = self.refuse(source, format!("no node has the external volume {name}"), hint);
                return Err(Status { code: Code::NotFound, ..refusal });
            }
            DataLocation::Empty(nodes) if is_external => evidence.external = Some((source, nodes)),
            DataLocation::Empty(nodes) => evidence.with_empty_copy.extend(nodes),
        }
        Ok(())
    }

    /// Fails if a silent node might have the volume or path `name`. A silent node is one that has not answered.
    ///
    /// With `--skip-silent-nodes`, this warns instead of failing, and sets `evidence.has_skipped_a_node`.
    fn check_silent_nodes(
        &self,
        name: &str,
        evidence: &mut NodeEvidence<'_>,
        warnings: &mut Warnings,
    ) -> Result<(), Status> {
        for (node, why) in &self.facts.silent {
            // An operator has released the data from this node. A copy there would be ignored, so no answer is needed.
            if is_released(self.facts.last_use(name), *node) {
                continue;
            }
            let text = format!("node {} cannot be asked which data it has: {why}", self.facts.hostname(*node));
            if !self.skips_silent_nodes {
                let hint =
                    format!("bring the node back; if {name} is not there, --skip-silent-nodes goes on without it");
                return Err(Status::new(Code::FailedPrecondition, text).with_hint(hint));
            }
            evidence.has_skipped_a_node = true;
            warnings.push(text);
        }
        Ok(())
    }

    /// Narrows `location` down to the nodes whose data at `path` probably belongs to this stack. Unrelated hosts often
    /// have the same path. The `allowed` nodes are preferred, and so is the node from which the user deploys.
    fn narrowed(&self, location: DataLocation, path: &str, allowed: &[&Node]) -> DataLocation {
        let holders = match location {
            DataLocation::On(node) => vec![node],
            DataLocation::Several(nodes) => nodes,
            DataLocation::Empty(_) => return location,
        };
        let is_allowed = |id: &NodeId| allowed.iter().any(|node| node.id == *id);
        let allowed_holders: Vec<_> = holders.iter().copied().filter(is_allowed).collect();

        // Only the allowed holders are candidates. If no holder is allowed, all holders are candidates.
        let candidates = if allowed_holders.is_empty() { &holders } else { &allowed_holders };
        // Among the candidates, the node from which the user deploys wins.
        let users_node = self.facts.here;
        if candidates.contains(&users_node) && !self.facts.is_here_arbitrary {
            return DataLocation::On(users_node);
        }

        match allowed_holders[..] {
            [node] => DataLocation::On(node),
            // No allowed node has the path, but the client's host has files there. So the holder's data probably
            // belongs to the project.
            [] if self.facts.own_paths.contains(path) => DataLocation::On(holders[0]),
            // Only nodes that cannot run the services have the path. Their data is taken to be unrelated.
            [] => DataLocation::Empty(Vec::new()),
            _ => DataLocation::Several(allowed_holders),
        }
    }

    /// Chooses a node for a group that has no data yet. Returns `None` if the scheduler can choose just as well.
    fn node_for_new_data(
        &self,
        group: &Group,
        allowed: &[&Node],
        evidence: &NodeEvidence<'_>,
        planned: &[NewClaim],
    ) -> Option<NodeId> {
        let prefers_this_node = self.prefers_this_node(group);
        if !prefers_this_node && self.can_scheduler_choose(group, evidence) {
            return None;
        }

        let mut candidates = allowed.to_vec();
        if let Some((_, nodes_with_volume)) = &evidence.external {
            candidates.retain(|node| nodes_with_volume.contains(&node.id));
        }
        if let Some(best) = self.best_node(group, &candidates, evidence, planned) {
            return Some(best);
        }

        // No node suits the group, so an unsuitable node is returned. `check_placement` then tells the user what is
        // wrong with that node.
        let fallback = match &evidence.external {
            Some((_, nodes_with_volume)) => Some(nodes_with_volume[0]),
            None if prefers_this_node => Some(self.facts.here),
            None => None,
        };
        self.former_node_of_group(group).or(fallback)
    }

    /// Returns whether a group without data is best placed on the node from which the user deploys.
    fn prefers_this_node(&self, group: &Group) -> bool {
        mounts_a_path(group) || self.members(group).any(|service| self.must_stay_on_one_node(service))
    }

    /// Returns whether the scheduler knows enough to choose the node for a group's new volumes.
    fn can_scheduler_choose(&self, group: &Group, evidence: &NodeEvidence<'_>) -> bool {
        let has_external_volume = evidence.external.is_some();
        if has_external_volume || evidence.has_skipped_a_node {
            return false;
        }
        // The scheduler would claim a node for the group's first service, before the swarm knows which devices the
        // other services need. So the scheduler can choose for several services only if none of them needs a device.
        let is_single_service = group.services.len() <= 1;
        let mut accesses = self.members(group).map(|service| HostAccess::of(&service.spec.annotations.labels));
        is_single_service || accesses.all(|access| access.devices.is_empty())
    }

    /// Returns the node to which an earlier deploy has constrained one of the group's services.
    fn former_node_of_group(&self, group: &Group) -> Option<NodeId> {
        self.members(group).find_map(|service| self.former_node(service))
    }

    /// Returns the best of `candidates` for a group without data. `planned` has the claims that this deploy makes.
    fn best_node(
        &self,
        group: &Group,
        candidates: &[&Node],
        evidence: &NodeEvidence<'_>,
        planned: &[NewClaim],
    ) -> Option<NodeId> {
        let former_node = self.former_node_of_group(group);
        let prefers_this_node = self.prefers_this_node(group);
        let most_claimed = affinity::most_claimed(&self.stack.name, self.services, self.facts.claims.values());
        let node_of_stack = most_claimed.or(planned.first().map(|claim| claim.node));

        // The merits are listed in order of importance. The first merit in which two nodes differ decides between them.
        let merits_of = |node: &Node| {
            let is_former_node = former_node == Some(node.id);
            let has_published_address = self.members(group).any(|service| publishes_on_address_of(service, node));
            let is_silent = self.facts.silent.contains_key(&node.id);
            let is_own_machine = node.id == self.facts.here && prefers_this_node;
            let is_surely_own_machine = is_own_machine && !self.facts.is_here_arbitrary;
            let keeps_paths_with_stack = mounts_a_path(group) && node_of_stack == Some(node.id);
            let has_empty_copy = evidence.with_empty_copy.contains(&node.id);
            [
                is_former_node,
                has_published_address,
                !is_silent,
                takes_tasks(node),
                is_surely_own_machine,
                keeps_paths_with_stack,
                is_own_machine,
                has_empty_copy,
            ]
        };
        // The best node has the lowest rank. Among nodes with equal merits, the one with the fewest claims wins.
        let rank = |node: &Node| (std::cmp::Reverse(merits_of(node)), self.claim_count(node.id, planned));
        let best = candidates.iter().min_by_key(|node| rank(node))?;
        Some(best.id)
    }

    /// Returns how many claims a node has, including the `planned` ones.
    fn claim_count(&self, node: NodeId, planned: &[NewClaim]) -> usize {
        let existing_count = self.facts.claims.values().filter(|claim| claim.node == node).count();
        let planned_count = planned.iter().filter(|claim| claim.node == node).count();
        existing_count + planned_count
    }

    /// Checks that all of the group's data is on the node `id`, and that each of the group's services can run there.
    fn check_placement(&self, group: &Group, evidence: &NodeEvidence<'_>, id: NodeId) -> Result<(), Status> {
        let Some(first_of_group) = group.sources.values().next() else { return Ok(()) };
        // A refusal mentions one volume or path: the one that binds the group to the node. If the group has no data
        // yet, the refusal mentions the group's first volume or path.
        let source_in_messages = match evidence.bound.first() {
            Some((_, bound_source)) => *bound_source,
            None => first_of_group,
        };
        let node = self.node_with_all_data(evidence, source_in_messages, id)?;

        for service in self.members(group) {
            // This check always uses the group's first volume or path, even if another one binds the group to the node.
            let has_too_many_replicas = exceeds_replicas_per_node(&service.spec, first_of_group);
            if let Some(why) = self.why_unsuitable(service, node, has_too_many_replicas) {
                // The hint about replicas comes first, because a move to another node would not lift the replica limit.
                let hint = if has_too_many_replicas {
                    "give each replica its own volume, or list the path in the label skep.volumes.shared".to_owned()
                } else {
                    self.hint_for_unsuitable_node(&source_in_messages.name, evidence)
                };
                let hostname = self.facts.hostname(id);
                let what = describe(source_in_messages);
                let error = service.location.error(format!("it must run on {hostname} for {what}, but {why}"));
                return Err(Status { code: Code::FailedPrecondition, ..error }.with_hint(hint));
            }
        }
        Ok(())
    }

    /// Returns the reason why `service` cannot run all its replicas on `node`, or `None` if it can.
    fn why_unsuitable(&self, service: &ServiceDefinition, node: &Node, has_too_many_replicas: bool) -> Option<String> {
        if let Some(obstacle) = self.obstacle(service, node) {
            return Some(format!("{} {obstacle}", self.facts.hostname(node.id)));
        }
        if has_too_many_replicas {
            return Some("max_replicas_per_node is less than its replicas".to_owned());
        }
        None
    }

    /// Returns the node `id`. Fails if the node lacks some of a group's data, or has left the swarm. `source` is the
    /// volume or path for which the node was chosen.
    fn node_with_all_data(
        &self,
        evidence: &NodeEvidence<'_>,
        source: &DataSource,
        id: NodeId,
    ) -> Result<&Node, Status> {
        let hostname = self.facts.hostname(id);
        let name = &source.name;
        let what = describe(source);
        if let Some((elsewhere, other)) = evidence.bound.iter().find(|(node, _)| *node != id) {
            let why = format!(
                "{what} is on {hostname} and {} on {}, but they are needed on one node",
                describe(other),
                self.facts.hostname(*elsewhere)
            );
            let hint = format!("`skep volume move {} {hostname}` brings them together", other.name);
            return Err(self.refuse(other, why, hint));
        }
        if let Some((external, nodes_with_volume)) = &evidence.external
            && !nodes_with_volume.contains(&id)
        {
            let why = format!("{what} is on {hostname}, which lacks the external volume {}", external.name);
            return Err(self.refuse(external, why, "create it there".to_owned()));
        }
        let Some(node) = self.facts.node(id) else {
            let why = format!("{what} is pinned to {hostname}, which was removed from the swarm");
            let hint = format!(
                "`skep volume restore {name}` brings it back if it has a backup; `skep volume release {name} --node NODE` \
                 binds it to another node without its data"
            );
            return Err(self.refuse(source, why, hint));
        };
        Ok(node)
    }

    /// Returns the hint for a service that cannot run on the node of the volume or path `name`.
    fn hint_for_unsuitable_node(&self, name: &str, evidence: &NodeEvidence<'_>) -> String {
        let is_node_decided_by_data = !evidence.bound.is_empty();
        if !is_node_decided_by_data {
            return "no node suits it; `skep node ls` lists them".to_owned();
        }
        let has_unused_claim = self.facts.claim(name).is_some_and(|claim| !claim.exists);
        if has_unused_claim {
            return format!("no task has used it yet; `skep volume release {name}` frees it");
        }
        format!("move the data first, with `skep volume move {name} NODE`")
    }

    /// Checks that a task on `node` can safely use the volume or path: nobody else writes to it, and the data is there.
    fn check_usable(&self, source: &DataSource, node: NodeId) -> Result<(), Status> {
        let name = &source.name;
        let hostname = self.facts.hostname(node);
        let found = self.facts.found(node, source.sought());

        // The path must not lead through a forbidden link, unless a task already uses it.
        if found.is_some_and(|copy| copy.has_forbidden_link) && !self.is_used_by_task(source) {
            let why = format!("on {hostname}, {}", link_refusal(&describe(source)));
            return Err(self.refuse(source, why, String::new()));
        }

        self.check_other_writers(source, node)?;

        // The data must be in the store that the node's tasks use. For example, a built-in container does not see a
        // volume of Docker.
        if found.is_some_and(|copy| copy.is_in_other_store && !copy.is_empty) {
            let why = format!("volume {name} on {hostname} belongs to the other kind of containers");
            return Err(self.refuse(source, why, format!("`skep volume move {name} {hostname}` brings it over")));
        }
        self.check_own_files(source, node)
    }

    /// Returns whether a live task of the stack mounts the volume or path.
    fn is_used_by_task(&self, source: &DataSource) -> bool {
        self.facts.tasks.iter().any(|task| names(task).contains(&source.name))
    }

    /// Refuses a volume or path to which a container outside the swarm writes on `node`.
    fn check_other_writers(&self, source: &DataSource, node: NodeId) -> Result<(), Status> {
        let name = &source.name;
        let hostname = self.facts.hostname(node);
        let belongs_to_stack = self.facts.claim(name).is_some() || self.is_used_by_task(source);

        if let Some(copy) = self.facts.found(node, source.sought())
            && let Some(writer) = conflicting_writer(copy, belongs_to_stack, Some(&self.stack.name))
        {
            let why = format!("the container {:.80} on {hostname} writes to {}", writer.container, describe(source));
            let mut hint = format!("stop it there first: `{}`", stop_command(writer));
            if writer.project.as_ref() != Some(&self.stack.name) {
                hint += &format!("; if both may write at once, run `skep volume claim {name} {hostname}`");
            }
            return Err(self.refuse(source, why, hint));
        }
        Ok(())
    }

    /// Refuses a path whose files are on the client's host, but are missing on `node`.
    fn check_own_files(&self, source: &DataSource, node: NodeId) -> Result<(), Status> {
        let facts = self.facts;
        let Some(path) = &source.path else { return Ok(()) };
        if !facts.own_paths.contains(path) || !self.is_missing_on(node, source) {
            return Ok(());
        }

        let hostname = facts.hostname(node);
        let checkout_path = facts.checkout_paths.get(path).unwrap_or(path);
        let why = format!("this machine has {checkout_path}, and the node {hostname} does not");
        let mut all_mounts = self.stack.services.iter().flat_map(|service| super::owners::mounts(&service.spec));
        let is_written = all_mounts.any(|mount| !mount.read_only && host_path(mount).is_some_and(|it| it == path));
        let hint = if is_written {
            let place = match path.strip_prefix(MANAGED_ROOT) {
                Some(below) if facts.ignores_checkout => {
                    format!(
                        "{hostname}/srv{below} in the local cluster's directory, by default ~/.local/state/skep-local"
                    )
                }
                _ => format!("{path} on {hostname}"),
            };
            format!(
                "copy it to {place}, or mount it with `:ro` so that it is sent with the service, if it has at most 512,000 bytes"
            )
        } else {
            format!("build it into the image; or keep it on {hostname} yourself, and write its absolute path there")
        };
        Err(self.refuse(source, why, hint))
    }

    /// Returns whether `node` is known to lack the data of a path. A path that a task uses never counts as missing.
    fn is_missing_on(&self, node: NodeId, source: &DataSource) -> bool {
        if self.is_used_by_task(source) || !self.facts.has_answered(node) {
            return false;
        }
        let Some(copy) = self.facts.found(node, source.sought()) else { return true };
        // An empty directory is accepted if it has a claim.
        let has_claim = self.facts.claim(&source.name).is_some();
        copy.is_empty && !has_claim
    }

    /// Returns whether all services of the group are deployed already, and still need the same things from their node.
    fn is_unchanged(&self, group: &Group) -> bool {
        for service in self.members(group) {
            let Some(old_spec) = self.deployed_spec(service) else { return false };
            if !has_same_needs(old_spec, &service.spec) {
                return false;
            }
        }
        true
    }

    /// Returns a refusal that points to the first service that mounts `source`.
    fn refuse(&self, source: &DataSource, why: String, hint: String) -> Status {
        let first_service = &self.stack.services[source.mounts[0].service];
        let error = first_service.location.error(why);
        Status { code: Code::FailedPrecondition, ..error }.with_hint(hint)
    }
}

fn mounts_a_path(group: &Group) -> bool {
    group.sources.values().any(|source| source.path.is_some())
}

/// Returns whether the service publishes a port on an address of `node`. Loopback addresses do not count.
fn publishes_on_address_of(service: &ServiceDefinition, node: &Node) -> bool {
    let node_addresses = node.description.facts().link_addresses;
    let ports = HostAccess::of(&service.spec.annotations.labels).port_addresses;
    let mut reachable_ports = ports.iter().filter(|port| !port.ip.is_loopback());
    reachable_ports.any(|port| node_addresses.iter().any(|address| address.addr() == port.ip))
}

/// Returns whether all replicas of `spec` must run on the node of `source`, although `max_replicas_per_node` allows
/// fewer replicas on one node.
fn exceeds_replicas_per_node(spec: &ServiceSpec, source: &DataSource) -> bool {
    // The replicas can spread over several nodes if each slot mounts its own volume or path.
    let has_templated_source = mounts(spec).iter().any(|mount| mount.source.contains("{{"));
    let first_slot = source.mounts[0].slot;
    let has_several_slots = source.mounts.iter().any(|mount| mount.slot != first_slot);
    if has_templated_source || has_several_slots || spec.mode.is_job() {
        return false;
    }

    // A limit of 0 means that there is none.
    let limit = spec.task.placement.as_ref().map_or(0, |placement| placement.max_replicas);
    limit > 0 && limit < slots_of(spec).len() as u64
}

/// Returns whether two specs of a service have the same platforms, constraints, devices and mount sources. A node
/// constraint that an earlier deploy has added to `old` is ignored.
fn has_same_needs(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let devices = |spec: &ServiceSpec| HostAccess::of(&spec.annotations.labels).devices;
    let differs_by_added_constraint =
        constraints(new).is_empty() && constraints(old).iter().all(|text| text.starts_with(NODE_CONSTRAINT));
    let has_same_constraints = constraints(old) == constraints(new) || differs_by_added_constraint;
    let has_same_platforms = platforms::of_spec(&old.task) == platforms::of_spec(&new.task);
    let has_same_sources = mount_sources(old) == mount_sources(new);
    has_same_platforms && has_same_constraints && devices(old) == devices(new) && has_same_sources
}

/// Returns the source of each mount in `spec`, or `None` if `spec` has no container.
fn mount_sources(spec: &ServiceSpec) -> Option<Vec<String>> {
    let container = spec.task.container()?;
    let sources = container.mounts.iter().map(|mount| mount.source.clone()).collect();
    Some(sources)
}

/// Returns how a message refers to a volume or path: `volume NAME`, or the path itself.
fn describe(source: &DataSource) -> String {
    match volumes::path_of(&source.name) {
        Some(path) => path.to_owned(),
        None => format!("volume {}", source.name),
    }
}

//! Reads what the swarm, its nodes and this machine know about the data of a stack.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use super::old_spec;
use super::sources::claimable;
use crate::stack::{Dialect, IMAGE_LABEL, Stack, Swarm, stack_labels};
use skep_base::sys::order::Order as _;
use skep_base::types::NodeId;
use skep_base::types::object::{Node, NodeState, Service, Task, TaskState};
use skep_base::types::workload::survey::{Found, Query, Survey};
use skep_base::types::workload::volumes::paths::{Absence, has_only_placeholders};
use skep_base::types::workload::volumes::{self, Claim, PLACE_PREFIX};
use skep_base::types::workload::{PROCESS_EXECUTOR, TaskFilter};
use skep_manager::volumes::search::may_have_volumes;
use skep_transport::client::{Client, ClientError};

/// The claims of the swarm, and the nodes' answers about the volumes and paths of one stack.
#[derive(Default)]
pub struct Facts {
    /// The node of the manager to which the client is connected.
    pub here: NodeId,
    /// Whether the client's context lists several managers, of which the client has picked one. If so, the node `here`
    /// is not necessarily the host that the project was written for.
    pub is_here_arbitrary: bool,
    /// Whether the client runs on a node of the swarm, so that a task can mount the client's project directory.
    pub is_on_node: bool,
    /// Whether the nodes are taken not to have the project directory, so that nobody asks them about it.
    pub ignores_checkout: bool,
    /// All nodes, sorted by hostname.
    pub nodes: Vec<Node>,
    /// Whether the client acts as a deployer, who is a user with the right to change only certain stacks.
    pub is_of_deployer: bool,
    /// The swarm's claims by name. The map also records where each volume was last used: see `last_use`.
    pub claims: BTreeMap<String, Claim>,
    /// The stack's tasks that are assigned to a node and are meant to run.
    pub tasks: Vec<Task>,
    /// The answer of each node that was asked.
    pub surveys: BTreeMap<NodeId, Survey>,
    /// The nodes that could not be asked, each with the reason.
    pub silent: BTreeMap<NodeId, String>,
    /// The mounted paths at which the client's host has a file, or a directory that is not empty.
    pub own_paths: BTreeSet<String>,
    /// Tells where the client's files for a mount really are. A key is a mounted path from `own_paths`, and its value
    /// is a path in the client's project directory. Key and value differ if the stack keeps the data outside the
    /// project directory.
    pub checkout_paths: BTreeMap<String, String>,
    /// The names of the volumes, paths and devices that the nodes were asked about.
    pub(super) asked: BTreeSet<String>,
}

impl Facts {
    /// Reads the nodes, the claims and the stack's tasks. It skips the reads if the stack does not need them.
    pub fn read(client: &mut Client, stack: &Stack, timeout: Duration) -> Result<Self, ClientError> {
        let has_nothing_to_claim = stack.services.iter().all(|service| claimable(&service.spec).is_empty());
        if stack.dialect != Dialect::Compose && has_nothing_to_claim {
            return Ok(Self::of_client(client));
        }
        Self::read_all(client, stack, timeout)
    }

    fn of_client(client: &Client) -> Self {
        Self { here: client.hello().node_id, is_here_arbitrary: client.has_several_managers(), ..Self::default() }
    }

    /// Reads the nodes, the claims and the stack's tasks, whether or not the stack needs them.
    pub(super) fn read_all(client: &mut Client, stack: &Stack, timeout: Duration) -> Result<Self, ClientError> {
        let mut facts = Self::of_client(client);
        facts.nodes = Swarm { client, timeout }.nodes()?;
        facts.nodes.order_by(|a, b| a.description.hostname.cmp(&b.description.hostname));

        for record in client.records::<Claim>("", false, timeout)? {
            facts.claims.insert(record.value.name.clone(), record.value);
        }

        let filter = TaskFilter::default().with_labels(stack_labels(Some(&stack.name)));
        let listed_tasks = client.tasks_as(&filter, false, timeout, |summary| keep_if_live(summary.task))?;
        facts.tasks = listed_tasks.into_iter().flatten().collect();
        Ok(facts)
    }

    /// Asks the nodes about the stack's volumes and paths, except those that an earlier call has covered. The first
    /// call also asks about the stack's images and containers.
    ///
    /// If the deploy adds no service, volume or path, only the nodes that the stack uses are asked. That way, an
    /// unrelated node cannot delay the deploy by failing to answer.
    pub fn ask(&mut self, client: &Client, stack: &Stack, deployed: &[Service], timeout: Duration) {
        let Some(query) = self.next_query(stack, deployed) else { return };

        // Decide which nodes to ask. Devices, whose names begin with `/`, are left out because they have no claims.
        let volumes_and_paths: Vec<&String> = query.sources.iter().filter(|name| !name.starts_with('/')).collect();
        let has_new_source = volumes_and_paths.iter().any(|name| self.claim(name).is_none());
        let used_nodes = self.used_nodes(volumes_and_paths.into_iter());
        let has_new_service = stack.services.iter().any(|service| old_spec(deployed, service).is_none());
        let asks_all_nodes = has_new_source || has_new_service;

        // Look at the paths on the client's host, and then ask the nodes.
        for name in &query.sources {
            let Some(path) = volumes::path_of(name) else { continue };
            if has_data(path) {
                self.own_paths.insert(path.to_owned());
            }
        }
        self.survey(client, query, |node| asks_all_nodes || used_nodes.contains(&node), timeout);
    }

    /// Builds a query for what the nodes have not been asked yet. Returns `None` if there is nothing to ask.
    fn next_query(&self, stack: &Stack, deployed: &[Service]) -> Option<Query> {
        let all_sources = stack.sources(&self.claims);
        let unasked_sources = all_sources.difference(&self.asked).cloned().collect();
        let mut query = Query { sources: unasked_sources, ..Query::default() };
        let is_first_query = self.surveys.is_empty();
        let asks_about_project = is_first_query && stack.dialect == Dialect::Compose;
        if query.sources.is_empty() && !asks_about_project {
            return None;
        }

        for service in &stack.services {
            if service.spec.task.executor() == PROCESS_EXECUTOR {
                let mounts = claimable(&service.spec);
                query.process_volumes.extend(mounts.into_iter().map(|mount| mount.name));
            }
        }

        // A Compose project with the stack's name might have run on the nodes before.
        if asks_about_project {
            query.project = Some(stack.name.clone());
            query.images.extend(images_to_deploy(stack));
        }
        // The stack's containers and their images are asked about only once.
        if is_first_query {
            query.stack = Some(stack.name.clone());
            query.images.extend(deployed_images(stack, deployed));
        }
        Some(query)
    }

    /// Returns the nodes that run a task of the stack, or that have the claim of one of `sources`.
    fn used_nodes<'a>(&self, sources: impl Iterator<Item = &'a String>) -> BTreeSet<NodeId> {
        let nodes_of_tasks = self.tasks.iter().filter_map(|task| task.node_id);
        let nodes_of_claims = sources.filter_map(|name| self.claim(name)).map(|claim| claim.node);
        nodes_of_tasks.chain(nodes_of_claims).collect()
    }

    /// Asks the nodes what they have at the absolute paths in `sources`. If `is_anywhere` is true, it asks all nodes.
    /// Otherwise it asks only the nodes that the stack uses.
    pub(super) fn ask_for_paths(
        &mut self,
        client: &Client,
        stack: &Stack,
        sources: BTreeSet<String>,
        is_anywhere: bool,
        timeout: Duration,
    ) {
        self.own_paths.extend(stack.relative_sources.iter().filter(|path| has_data(path)).cloned());
        if sources.is_empty() {
            return;
        }
        let mut used_nodes = self.used_nodes(sources.iter());
        if self.is_on_node {
            used_nodes.insert(self.here);
        }
        let query = Query { sources, skips_stores: true, ..Query::default() };
        self.survey(client, query, |node| is_anywhere || used_nodes.contains(&node), timeout);
    }

    /// Sends `query` to each node for which `is_asked` is true, and adds the results to `surveys` and `silent`.
    fn survey(&mut self, client: &Client, query: Query, is_asked: impl Fn(NodeId) -> bool, timeout: Duration) {
        // Choose the nodes. A node that was silent before is not asked again.
        let mut asked_nodes = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| may_have_volumes(node) && is_asked(node.id)) {
            if node.status.state == NodeState::Down {
                self.silent.insert(node.id, "it is down".to_owned());
            } else if !self.silent.contains_key(&node.id) {
                asked_nodes.insert(node.id);
            }
        }

        for (node, answer) in client.dialer().survey(&query, &asked_nodes, timeout.max(SHORTEST_WAIT)) {
            match answer {
                Ok(answer) => {
                    if let Some(earlier) = self.surveys.get_mut(&node) {
                        earlier.found.extend(answer.found);
                    } else {
                        self.surveys.insert(node, answer);
                    }
                }
                Err(why) => {
                    self.silent.insert(node, why);
                }
            }
        }
        self.asked.extend(query.sources);
    }

    pub(super) fn claim(&self, name: &str) -> Option<&Claim> {
        self.claims.get(name)
    }

    /// Returns the record of where a volume was last used.
    pub(super) fn last_use(&self, name: &str) -> Option<&Claim> {
        self.claims.get(&format!("{PLACE_PREFIX}{name}"))
    }

    /// Returns the copy of a volume or path that a node has reported. It ignores an outdated copy, such as the one that
    /// `skep volume move` leaves behind.
    pub(super) fn found(&self, node: NodeId, name: &str) -> Option<&Found> {
        let record = self.claim(name).or(self.last_use(name));
        if record.is_some_and(|record| record.outdated_on.contains(&node)) {
            return None;
        }
        self.surveys.get(&node)?.found.get(name)
    }

    /// Returns the copies of the volume or path `name`, each with the node that has the copy.
    pub(super) fn copies<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (NodeId, &'a Found)> {
        self.nodes.iter().filter_map(move |node| {
            let copy = self.found(node.id, name)?;
            Some((node.id, copy))
        })
    }

    /// Returns whether the node has answered every query that it was sent, and at least one.
    pub(super) fn has_answered(&self, id: NodeId) -> bool {
        self.surveys.contains_key(&id) && !self.silent.contains_key(&id)
    }

    /// Returns `None` unless the data of the claimed path `name` has vanished. If the data has vanished, returns the
    /// reason and the hostname of the claim's node.
    pub(super) fn absence(&self, name: &str) -> Option<(Absence, &str)> {
        let claim = self.claim(name)?;
        let is_used_path = !volumes::is_name(name) && claim.exists;
        let has_node_answered = self.was_asked(name) && self.has_answered(claim.node);
        if !is_used_path || !has_node_answered {
            return None;
        }
        let absence = Absence::of(self.found(claim.node, name), claim.mount_point.as_deref())?;
        Some((absence, self.hostname(claim.node)))
    }

    pub(super) fn was_asked(&self, source: &str) -> bool {
        self.asked.contains(source)
    }

    pub(super) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Returns the hostname of a node for messages. The hostname of a removed node is taken from one of its claims.
    pub(super) fn hostname(&self, id: NodeId) -> &str {
        if let Some(node) = self.node(id) {
            return &node.description.hostname;
        }
        match self.claims.values().find(|claim| claim.node == id) {
            Some(claim) => &claim.hostname,
            None => "a removed node",
        }
    }
}

/// Returns `task` if it is assigned to a node and is meant to run.
fn keep_if_live(task: Task) -> Option<Task> {
    let is_in_live_state = (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    if task.is_wanted() && is_in_live_state { Some(task) } else { None }
}

/// Returns the images that the stack's files ask for. Each image is listed twice: as it was resolved, and as the file
/// names it.
fn images_to_deploy(stack: &Stack) -> Vec<String> {
    let mut images = Vec::new();
    for service in &stack.services {
        if let Some(container) = service.spec.task.container() {
            images.push(container.image.clone());
        }
        if let Some(name_in_file) = service.spec.annotations.labels.get(IMAGE_LABEL) {
            images.push(name_in_file.clone());
        }
    }
    images
}

/// Returns the images with which the stack's services are deployed now.
fn deployed_images(stack: &Stack, deployed: &[Service]) -> Vec<String> {
    let mut images = Vec::new();
    for service in &stack.services {
        let Some(deployed_spec) = old_spec(deployed, service) else { continue };
        let Some(container) = deployed_spec.task.container() else { continue };
        let has_image = !container.is_host();
        if has_image {
            images.push(container.image.clone());
        }
    }
    images
}

/// Returns whether the client's host has data at `path`: a file, or a directory with more than placeholders such as
/// `.keep`. An unreadable directory is assumed to have data.
fn has_data(path: &str) -> bool {
    if has_only_placeholders(path.as_ref()) {
        return false;
    }
    let Ok(metadata) = fs::metadata(path) else { return false };
    if !metadata.is_dir() {
        return metadata.is_file();
    }
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => true,
    }
}

/// The least time to wait for the nodes' answers. A node needs up to 5 s to dial back.
const SHORTEST_WAIT: Duration = Duration::from_secs(10);

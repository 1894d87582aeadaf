//! Chooses for each former node of a restored swarm the new node that takes its place: its *successor*. All volumes of
//! a former node go to its successor, so volumes that must be on one node stay together.

use std::collections::{BTreeMap, BTreeSet};

use super::args::ResumeArgs;
use skep_base::sys::order::Order as _;
use skep_base::types::object::{Availability, MembershipState, Node, NodeState, Service};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::facts::ExecutorState;
use skep_base::types::workload::volumes::VolumeSummary;
use skep_base::types::{Code, NodeId, Role};
use skep_deploy::command::exit::Failure;
use skep_deploy::stack::NODE_CONSTRAINT;
use skep_manager::backup::standby::check_not_living;
use skep_manager::constraint::{Constraint, has_platform};

/// The swarm on standby, as `skep backup resume` has read it.
pub struct StandbySwarm {
    pub standby: Standby,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub volumes: Vec<VolumeSummary>,
}

/// What `skep backup resume` does with each former node.
#[derive(Debug, Default)]
pub struct ResumePlan {
    /// The former workers that have survived, and keep their place.
    pub kept: Vec<Node>,
    pub lost: Vec<LostNode>,
    /// The lost nodes whose data the user gives up even if they are alive.
    pub abandoned: BTreeSet<NodeId>,
    /// The names of the services that will not run, because no node's labels, name or role suits them.
    pub unplaced: BTreeSet<String>,
}

/// A former node that does not come back.
#[derive(Debug, Default)]
pub struct LostNode {
    pub id: NodeId,
    pub name: String,
    /// The node's object, or `None` if the node was already removed from the swarm.
    pub node: Option<Node>,
    /// The names of the node's claims.
    pub volumes: Vec<String>,
    /// The id and the hostname of the successor. It is `None` if the node has nothing to pass on.
    pub successor: Option<(NodeId, String)>,
    /// The node's labels that the successor does not have yet.
    pub labels: BTreeMap<String, String>,
}

impl StandbySwarm {
    /// Decides which former nodes are kept, and chooses a successor for each of the others.
    pub fn plan(&self, args: &ResumeArgs) -> Result<ResumePlan, Failure> {
        let kept = self.kept(&args.keep)?;
        let is_lost = |id: NodeId| self.standby.former_nodes.contains_key(&id) && kept.iter().all(|node| node.id != id);
        let mut lost = self.lost(is_lost);
        let is_mapped = |former: &LostNode| args.map.iter().any(|(old, _)| is_named(former.id, &former.name, old));
        let abandoned: BTreeSet<_> =
            lost.iter().filter(|former| args.drill || is_mapped(former)).map(|former| former.id).collect();
        // The leader would refuse the first of these volumes, when those of other nodes are already restored.
        let standby = Standby {
            kept_nodes: kept.iter().map(|node| node.id).collect(),
            abandoned_nodes: abandoned.clone(),
            ..self.standby.clone()
        };
        for former in lost.iter().filter(|former| former.node.is_some() && !former.volumes.is_empty()) {
            check_not_living(&standby, former.id)?;
        }

        let is_up = |node: &&Node| {
            node.status.state == NodeState::Ready
                && node.spec.membership == MembershipState::Accepted
                && !is_lost(node.id)
        };
        // These copies of the nodes gain the labels of the lost nodes as the plan grows.
        let mut nodes: Vec<_> = self.nodes.iter().filter(is_up).cloned().collect();
        let mut given = self.given_successors(args, &lost, &nodes)?;

        // If two lost nodes bring different values for one label, the first wins. So the nodes with volumes go first,
        // because their services cannot run elsewhere.
        lost.order_by_key(|former| (former.volumes.is_empty(), !given.contains_key(&former.id), former.name.clone()));
        for former in &mut lost {
            if let Some(node) = &former.node {
                former.labels = node.spec.annotations.labels.clone();
            }
            if former.volumes.is_empty() && former.labels.is_empty() && self.users(former).next().is_none() {
                continue;
            }
            let id = match given.get(&former.id) {
                Some(id) => *id,
                None => self.choose(former, &nodes, &given)?,
            };
            given.insert(former.id, id);
            let node = nodes.iter_mut().find(|node| node.id == id).expect("successors are chosen from these");
            former.labels.retain(|key, _| !node.spec.annotations.labels.contains_key(key));
            node.spec.annotations.labels.extend(former.labels.clone());
            former.successor = Some((id, node.description.hostname.clone()));
        }

        let mut unplaced = BTreeSet::new();
        for service in &self.services {
            let has_node = nodes.iter().chain(&kept).any(|node| self.suits(service, node));
            // A service must also suit the successor of each lost node that has its volumes.
            let mut needed = lost.iter().filter(|former| self.users(former).any(|user| user.id == service.id));
            let suits_successor =
                |former: &LostNode| nodes.iter().any(|node| given[&former.id] == node.id && self.suits(service, node));
            if !has_node || !needed.all(suits_successor) {
                unplaced.insert(service.spec.annotations.name.clone());
            }
        }
        Ok(ResumePlan { kept, lost, abandoned, unplaced })
    }

    /// Maps each lost node to its successor, where there is nothing to choose. `--map` comes first, then a node with
    /// the same hostname, then `--node`, and then the choice of an earlier command. `nodes` are the nodes that are up.
    fn given_successors(
        &self,
        args: &ResumeArgs,
        lost: &[LostNode],
        nodes: &[Node],
    ) -> Result<BTreeMap<NodeId, NodeId>, Failure> {
        let find = |reference: &str| named(nodes, reference, "no node that is up").map(|node| node.id);
        let fallback = args.node.as_deref().map(find).transpose()?;

        let mut given = BTreeMap::new();
        for (old, new) in &args.map {
            let matching: Vec<_> = lost.iter().filter(|former| is_named(former.id, &former.name, old)).collect();
            // A repeated command may name a former node that its first run has removed. That is no error.
            let was_former = self.standby.former_nodes.iter().any(|(id, name)| is_named(*id, name, old));
            if matching.is_empty() && !was_former {
                return Err(not_found("no former node", old));
            }
            let new = find(new)?;
            given.extend(matching.iter().map(|former| (former.id, new)));
        }

        for former in lost {
            let earlier = self.standby.successors.get(&former.id).filter(|id| nodes.iter().any(|node| node.id == **id));
            let namesake = nodes.iter().find(|node| node.description.hostname.eq_ignore_ascii_case(&former.name));
            if let Some(id) = namesake.map(|node| node.id).or(fallback).or(earlier.copied()) {
                given.entry(former.id).or_insert(id);
            }
        }
        Ok(given)
    }

    /// Returns the former workers that keep their place: those that `--keep` names in `references`, and those that an
    /// earlier command has taken back.
    fn kept(&self, references: &[String]) -> Result<Vec<Node>, Failure> {
        let is_former_worker =
            |node: &&Node| self.standby.former_nodes.contains_key(&node.id) && node.role == Role::Worker;
        let mut workers: Vec<_> = self.nodes.iter().filter(is_former_worker).cloned().collect();
        let mut ids = BTreeSet::new();
        for reference in references {
            ids.insert(named(&workers, reference, "no former worker")?.id);
        }
        // The restore has cleared all addresses, so a former worker that has one has already reconnected.
        workers.retain(|node| ids.contains(&node.id) || !node.status.addr.is_empty());
        Ok(workers)
    }

    /// Returns the lost nodes with their volumes. They include nodes that were already removed, but still have claims.
    fn lost(&self, is_lost: impl Fn(NodeId) -> bool) -> Vec<LostNode> {
        let mut lost = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| is_lost(node.id)) {
            let name = node.description.hostname.clone();
            lost.insert(node.id, LostNode { id: node.id, name, node: Some(node.clone()), ..LostNode::default() });
        }
        for VolumeSummary { claim, is_node_removed, .. } in &self.volumes {
            if !is_node_removed && !is_lost(claim.node) {
                continue;
            }
            let removed = || LostNode { id: claim.node, name: claim.hostname.clone(), ..LostNode::default() };
            lost.entry(claim.node).or_insert_with(removed).volumes.push(claim.name.clone());
        }
        lost.into_values().collect()
    }

    /// Chooses the successor of a lost node. With the lost node's labels, the successor must suit all services that
    /// have volumes there. Among such nodes, the one that succeeds the fewest others wins. If only one node is up, it
    /// is taken in any case.
    fn choose(&self, former: &LostNode, nodes: &[Node], given: &BTreeMap<NodeId, NodeId>) -> Result<NodeId, Failure> {
        let can_run = |service: &Service, node: &Node| {
            let mut labelled = node.clone();
            labelled.spec.annotations.labels = former.labels.clone();
            labelled.spec.annotations.labels.extend(node.spec.annotations.labels.clone());
            let has_executor = node.description.executor(service.spec.task.executor()) != ExecutorState::Missing;
            has_executor && self.suits(service, &labelled)
        };
        let is_fit = |node: &&Node| {
            node.spec.availability == Availability::Active && self.users(former).all(|service| can_run(service, node))
        };
        let rank = |node: &&Node| {
            let has_other_role = former.node.as_ref().is_some_and(|former| former.role != node.role);
            (given.values().filter(|id| **id == node.id).count(), has_other_role, node.description.hostname.clone())
        };
        if let Some(node) = nodes.iter().filter(is_fit).min_by_key(rank) {
            return Ok(node.id);
        }
        if let [only] = nodes {
            return Ok(only.id);
        }

        let name = &former.name;
        let why = match self.users(former).find(|service| !nodes.iter().any(|node| can_run(service, node))) {
            Some(service) => format!("no node suits {}, which has volumes on {name}", service.spec.annotations.name),
            None => format!("no node suits the services with volumes on {name}"),
        };
        Err(Failure::refused(Code::FailedPrecondition, why)
            .with_hint(format!("join a node with that name, or name one with --map {name}=NODE")))
    }

    /// Returns the services that depend on a lost node: they have a volume there, or a constraint ties them to its id.
    fn users<'a>(&'a self, former: &'a LostNode) -> impl Iterator<Item = &'a Service> {
        let volumes = self.volumes.iter().filter(|volume| volume.claim.node == former.id);
        let names: BTreeSet<_> = volumes.flat_map(|volume| &volume.services).collect();
        self.services.iter().filter(move |service| {
            names.contains(&service.spec.annotations.name) || tied_node(service) == Some(former.id)
        })
    }

    /// Whether a node meets a service's constraints and has its platform. A constraint that names a former node's id
    /// counts as met, because it will be changed to the successor's id.
    fn suits(&self, service: &Service, node: &Node) -> bool {
        let is_tied = tied_node(service).is_some_and(|id| self.standby.former_nodes.contains_key(&id));
        let is_allowed = is_tied || Constraint::of(&service.spec.task).iter().all(|it| it.holds(node));
        is_allowed && has_platform(&service.spec.task, node)
    }
}

/// Returns the node of a service whose only constraint is that node's id. A deploy writes such a constraint for a port
/// that is published at one address.
pub fn tied_node(service: &Service) -> Option<NodeId> {
    let [constraint] = &service.spec.task.placement.as_ref()?.constraints[..] else { return None };
    constraint.strip_prefix(NODE_CONSTRAINT)?.parse().ok()
}

/// Whether `reference` is this node's id or hostname.
fn is_named(id: NodeId, name: &str, reference: &str) -> bool {
    name.eq_ignore_ascii_case(reference) || id.to_string() == reference
}

/// Returns the one node whose id or hostname is `reference`. If there is no such node, the error begins with `none`.
fn named<'a>(nodes: &'a [Node], reference: &str, none: &str) -> Result<&'a Node, Failure> {
    let mut found = nodes.iter().filter(|node| is_named(node.id, &node.description.hostname, reference));
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => Err(not_found(none, reference)),
        _ => Err(Failure::usage(format!("several nodes have the name {reference}")).with_hint("give its id")),
    }
}

fn not_found(none: &str, reference: &str) -> Failure {
    Failure::refused(Code::NotFound, format!("{none} has the name or id {reference}"))
        .with_hint("`skep node ls` lists the nodes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Placement;
    use skep_base::types::workload::volumes::Claim;

    /// Returns a swarm in which the former worker `a` has the label `disk=ssd`, and the volume of the service `db`.
    fn swarm(new_nodes: &[(&str, Role)], constraint: &str) -> StandbySwarm {
        let mut service = Service::default();
        service.spec.annotations.name = "db".to_owned();
        service.spec.task.placement =
            Some(Placement { constraints: vec![constraint.to_owned()], ..Placement::default() });
        let node = |id, name: &str, role, state| {
            let mut node = Node::new(NodeId(id), role);
            node.description.hostname = name.to_owned();
            node.status.state = state;
            node.description
                .update_facts(|it| _ = it.executors.insert(service.spec.task.executor().to_owned(), Ok(())));
            node
        };
        let mut nodes = vec![node(1, "a", Role::Worker, NodeState::Down)];
        nodes[0].spec.annotations.labels.insert("disk".to_owned(), "ssd".to_owned());
        nodes.extend(new_nodes.iter().zip(2..).map(|((name, role), id)| node(id, name, *role, NodeState::Ready)));
        let claim = Claim { name: "data".to_owned(), node: NodeId(1), ..Claim::default() };
        StandbySwarm {
            standby: Standby { former_nodes: [(NodeId(1), "a".to_owned())].into(), ..Standby::default() },
            nodes,
            services: vec![service],
            volumes: vec![VolumeSummary { claim, services: vec!["db".to_owned()], is_node_removed: false }],
        }
    }

    fn planned(swarm: &StandbySwarm, args: &ResumeArgs) -> String {
        let describe = |it: &LostNode| format!("{:?} {:?} {}", it.volumes, it.labels, it.successor.clone().unwrap().1);
        match swarm.plan(args) {
            Ok(plan) => {
                plan.lost.iter().map(describe).chain(plan.unplaced.iter().map(|it| format!(" !{it}"))).collect()
            }
            Err(failure) => failure.text(),
        }
    }

    #[test]
    fn volumes_and_labels_go_to_the_namesake_or_else_to_a_node_that_the_constraints_allow() {
        let m = ("m", Role::Manager);
        let w = ("w", Role::Worker);
        let a = ("a", Role::Manager);
        for (nodes, constraint, expected) in [
            (&[m, w, a][..], "node.labels.disk==ssd", "a"),
            (&[m, w], "node.labels.disk==ssd", "w"),
            (&[m, w], "node.role==manager", "m"),
            (&[m], "node.hostname==a", "m !db"),
            (&[m], &format!("node.id=={}", NodeId(1)), "m"),
        ] {
            let expected = format!(r#"["data"] {{"disk": "ssd"}} {expected}"#);
            assert_eq!(planned(&swarm(nodes, constraint), &ResumeArgs::default()), expected);
        }
        assert!(planned(&swarm(&[m, w], "node.hostname==a"), &ResumeArgs::default()).contains("--map a=NODE"));
    }

    #[test]
    fn only_a_map_or_a_drill_gives_up_the_volumes_of_a_living_worker() {
        let mut swarm = swarm(&[("m", Role::Manager)], "node.labels.disk==ssd");
        swarm.standby.living_nodes.insert(NodeId(1));
        let plain = || ResumeArgs { yes: true, ..ResumeArgs::default() };
        for args in [plain(), ResumeArgs { node: Some("m".to_owned()), ..plain() }] {
            assert!(planned(&swarm, &args).contains("`skep backup resume --keep a`"));
        }
        let map = vec![("a".to_owned(), "m".to_owned())];
        for args in [ResumeArgs { map, ..plain() }, ResumeArgs { drill: true, ..plain() }] {
            assert_eq!(swarm.plan(&args).unwrap().abandoned, [NodeId(1)].into());
        }
        assert!(swarm.plan(&ResumeArgs { keep: vec!["a".to_owned()], ..plain() }).unwrap().lost.is_empty());
        swarm.volumes.clear();
        assert_eq!(swarm.plan(&plain()).unwrap().lost.len(), 1);
    }

    #[test]
    fn flags_choose_the_successor_or_keep_a_survivor() {
        let swarm = swarm(&[("m", Role::Manager), ("a", Role::Worker)], "node.labels.disk==ssd");
        let map = |old: &str| ResumeArgs { map: vec![(old.to_owned(), "m".to_owned())], ..ResumeArgs::default() };
        assert!(planned(&swarm, &map("a")).ends_with(" m"));
        assert!(planned(&swarm, &map("x")).contains("no former node has the name or id x"));
        let plan = swarm.plan(&ResumeArgs { keep: vec!["a".to_owned()], ..ResumeArgs::default() }).unwrap();
        assert_eq!((plan.kept.len(), plan.lost.len(), plan.unplaced.len()), (1, 0, 0));
    }
}

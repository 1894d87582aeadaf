//! What `skep backup resume --drill` checks and says before it starts tasks that must not call out.

use std::collections::BTreeMap;

use super::args::ResumeArgs;
use super::successors::StandbySwarm;
use skep_base::types::Code;
use skep_base::types::workload::outside::{CONFINEMENT_LEVEL, OPEN_DRILL, Unconfinable};
use skep_deploy::command::exit::Failure;

/// The services that a drill does not start, by name.
pub(super) type HeldBack = BTreeMap<String, Unconfinable>;

/// Refuses a drill on a node that would ignore the order to cut its tasks off. Such a manager would not even give that order.
pub(super) fn check_nodes(swarm: &StandbySwarm, args: &ResumeArgs) -> Result<(), Failure> {
    if !args.cuts_off() {
        return Ok(());
    }
    let mut outdated = Vec::new();
    for node in swarm.nodes.iter().filter(|node| !swarm.standby.is_lost(node.id)) {
        if node.description.feature_level().is_some_and(|level| level < CONFINEMENT_LEVEL) {
            outdated.push(node.description.hostname.as_str());
        }
    }
    if outdated.is_empty() {
        return Ok(());
    }
    let why = format!("the skep on {} is too old to cut the tasks of a drill off", outdated.join(", "));
    Err(Failure::refused(Code::FailedPrecondition, why)
        .with_hint(format!("upgrade skep there, or let the tasks call other systems: `{OPEN_DRILL}`")))
}

pub(super) fn held_back(swarm: &StandbySwarm, args: &ResumeArgs) -> HeldBack {
    let mut held_back = HeldBack::new();
    if args.cuts_off() {
        for service in &swarm.services {
            if let Some(reason) = Unconfinable::of(&service.spec.task) {
                held_back.insert(service.spec.annotations.name.clone(), reason);
            }
        }
    }
    held_back
}

/// Returns a warning for each service.
pub(super) fn describe(held_back: &HeldBack) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, reason) in held_back {
        lines.push(format!(
            "{name} is held back, because a drill cannot cut off {}; `{OPEN_DRILL}` starts it",
            reason.noun()
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Node;
    use skep_base::types::workload::backup::Standby;
    use skep_base::types::{NodeId, Role};

    #[test]
    fn only_an_old_node_that_would_run_the_tasks_refuses_a_drill() {
        let node = |id, hostname: &str, level| {
            let mut node = Node::new(NodeId(id), Role::Worker);
            hostname.clone_into(&mut node.description.hostname);
            node.description.update_facts(|facts| facts.feature_level = Some(level));
            node
        };
        let standby = Standby { former_nodes: [(NodeId(1), "former".to_owned())].into(), ..Standby::default() };
        let nodes = vec![node(1, "former", 9), node(2, "new", CONFINEMENT_LEVEL), node(3, "old", 9)];
        let swarm = StandbySwarm { standby, nodes, services: Vec::new(), volumes: Vec::new() };
        let check =
            |drill, allow_outside| check_nodes(&swarm, &ResumeArgs { drill, allow_outside, ..ResumeArgs::default() });
        assert!(format!("{:?}", check(true, false)).contains("the skep on old is too old"));
        assert!(check(true, true).is_ok() && check(false, false).is_ok());
    }
}

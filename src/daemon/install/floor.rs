//! Keeps `skep install` from upgrading a node of a swarm that is below the floor.
//!
//! The new daemon would refuse its older peers. A worker would then count as down, and its tasks would be started a second time
//! elsewhere. A daemon that does not run is never judged, so a swarm can cross the floor by stopping all of its daemons.

use std::path::Path;
use std::time::Duration;

use skep_base::pki::{self, Trust};
use skep_base::types::api::{FEATURE_LEVEL, Filter, Hello, OLDEST_LEVEL};
use skep_base::types::{Kind, Object, Status, floor};
use skep_deploy::command::exit::Failure;
use skep_transport::client::{Client, TlsTarget};

/// Fails if the daemon at `socket` runs beside nodes that this build would refuse.
pub fn check(socket: &Path, data_dir: &Path) -> Result<(), Failure> {
    let Ok(mut daemon) = Client::local_of_any_level(socket, TIMEOUT) else { return Ok(()) };
    let own = daemon.hello().clone();
    // Such a daemon already refuses what the new one would refuse.
    if own.feature_level >= FEATURE_LEVEL {
        return Ok(());
    }
    let managers = other_managers(&own, data_dir);
    let nodes = daemon.list(Kind::Node, &Filter::default(), true, TIMEOUT).ok();
    let others = nodes.map(|nodes| other_nodes(&own, &nodes));
    judge(own.feature_level, &managers, others.as_deref()).map_err(Failure::from)
}

#[derive(Clone, Debug)]
struct Peer {
    name: String,
    level: u32,
}

/// `managers` are the other managers that have answered. `nodes` are the other nodes as this one has stored them, and are
/// `None` on a worker or a locked manager.
fn judge(own_level: u32, managers: &[Peer], nodes: Option<&[Peer]>) -> Result<(), Status> {
    for manager in managers {
        floor::check(&manager.name, manager.level)?;
    }
    // The swarm has crossed the floor without this node, whose copy of the store is out of date.
    if own_level < OLDEST_LEVEL && managers.iter().any(|manager| manager.level >= FEATURE_LEVEL) {
        return Ok(());
    }
    match nodes {
        Some(nodes) => nodes.iter().try_for_each(|node| floor::check(&node.name, node.level)),
        // Nothing shows that the rest of the swarm is newer than this node.
        None if managers.is_empty() => floor::check("this node, whose swarm could not be checked,", own_level),
        None => Ok(()),
    }
}

/// Asks each manager for its hello. The connection is anonymous and sends nothing, so it needs no key.
fn other_managers(own: &Hello, data_dir: &Path) -> Vec<Peer> {
    let config = pki::client_config(None, Trust::Anything).expect("these settings have no certificate to refuse");
    let mut managers = Vec::new();
    for (id, addr) in skep_node::known_managers(data_dir) {
        if id == own.node_id {
            continue;
        }
        let name = format!("the manager at {addr}");
        let server_name = pki::manager_name();
        let target = TlsTarget { addr, server_name, config: config.clone(), expected: Some(id), hello: None };
        if let Ok(manager) = Client::tls_of_any_level(target, TIMEOUT) {
            managers.push(Peer { name, level: manager.hello().feature_level });
        }
    }
    managers
}

fn other_nodes(own: &Hello, nodes: &[Object]) -> Vec<Peer> {
    let mut others = Vec::new();
    for object in nodes {
        if let Object::Node(node) = object
            && node.id != own.node_id
            && let Some(level) = node.description.feature_level()
        {
            others.push(Peer { name: format!("node {}", node.description.hostname), level });
        }
    }
    others
}

const TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whom the refusal names. The peers are called m and n, followed by their level.
    fn refused(own_level: u32, managers: &[u32], nodes: Option<&[u32]>) -> Option<String> {
        let peers = |prefix: &str, levels: &[u32]| -> Vec<Peer> {
            levels.iter().map(|&level| Peer { name: format!("{prefix}{level}"), level }).collect()
        };
        let nodes = nodes.map(|levels| peers("n", levels));
        let status = judge(own_level, &peers("m", managers), nodes.as_deref()).err()?;
        Some(status.message.split(" runs ").next()?.to_owned())
    }

    #[test]
    fn a_node_is_not_upgraded_beside_one_that_it_would_refuse() {
        assert_eq!(refused(8, &[8, 8], Some(&[8, 8])).unwrap(), "m8");
        assert_eq!(refused(8, &[], Some(&[8])).unwrap(), "n8");
        assert_eq!(refused(9, &[9, 9], Some(&[9, 9, 4])).unwrap(), "n4");
        assert_eq!(refused(9, &[9, 8], None).unwrap(), "m8");
        assert_eq!(refused(8, &[FEATURE_LEVEL, 8], None).unwrap(), "m8");
        assert_eq!(refused(8, &[], None).unwrap(), "this node, whose swarm could not be checked,");
    }

    #[test]
    fn a_lone_node_and_a_node_that_was_left_behind_are_upgraded() {
        assert_eq!(refused(2, &[], Some(&[])), None);
        assert_eq!(refused(9, &[9, 9], Some(&[9, 9, 9])), None);
        assert_eq!(refused(9, &[], None), None);
        assert_eq!(refused(8, &[9], None), None);
        assert_eq!(refused(8, &[FEATURE_LEVEL], Some(&[8, 8])), None);
    }
}

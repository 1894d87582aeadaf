//! The checks that rest on packets: the paths to the other nodes, and the way out of containers.

use super::{Facts, Found, fail, ok, warn};
use crate::advertise::NO_WAY_OUT;
use skep_base::types::workload::path_test::Reply;
use skep_base::types::workload::wording::reports::is_of_builtin;
use skep_worker::network::paths::{Echo, Forwarding, NodePath};

pub(super) fn nodes(facts: &Facts) -> Vec<Found> {
    let paths = &facts.addresses.paths;
    let found: Vec<_> = paths.nodes.iter().flat_map(node).collect();
    if !found.is_empty() || paths.nodes.is_empty() {
        return found;
    }
    let count = |has: fn(&NodePath) -> bool| paths.nodes.iter().filter(|it| has(it)).count();
    let counts = [
        (count(|it| it.echo.is_some_and(|(echo, _)| echo == Echo::All)), "to full-sized packets"),
        (count(|it| it.manager_port.is_some()), "at a manager's port"),
        (count(|it| it.overlay.is_some() || it.vxlan_port == Some(Reply::Refused)), "at 4789/udp"),
        (count(|it| it.task_port.is_some()), "at a task's port"),
    ];
    let answers: Vec<_> =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, at)| format!("{count} {at}")).collect();
    let rest = if paths.untested > 0 { format!("; {} more were not tested", paths.untested) } else { String::new() };
    match answers.is_empty() {
        true => ok(format!("no other node shares traffic with this one, or answers an echo request{rest}")),
        false => ok(format!("other nodes that answer, of {}: {}{rest}", paths.nodes.len(), answers.join(", "))),
    }
}

/// These are warnings, because the fault may be the other node's.
fn node(path: &NodePath) -> Vec<Found> {
    let host = &path.host;
    if path.ip.is_none() {
        return warn(format!("the name of node {host} does not resolve"), "correct DNS, or --advertise on that node");
    }
    let ports = [path.manager_port, path.task_port].map(|port| port.map(|(_, reply)| reply));
    let echoes = [path.echo.map(|it| it.0), path.overlay.as_ref().map(|it| it.0)];
    let is_needed = ports.iter().any(Option::is_some) || path.overlay.is_some();
    let is_alive = ports.iter().chain([&path.vxlan_port, &path.spare_port]).flatten().any(|it| it.has_arrived())
        || echoes.iter().flatten().any(|echo| *echo > Echo::None);
    if !is_alive {
        let hint = "unless it or this node's own link is down, or an address has changed, open the ports of docs/reference/machines.md in the firewalls between the nodes";
        return if is_needed { warn(format!("node {host} answers no packet"), hint) } else { Vec::new() };
    }
    [manager_port(path), overlay(path), task_port(path)].concat()
}

fn manager_port(NodePath { host, manager_port, .. }: &NodePath) -> Vec<Found> {
    match manager_port {
        None | Some((_, Reply::Accepted)) => Vec::new(),
        Some((port, Reply::Refused)) => {
            warn(format!("node {host} is up, and refuses connections to {port}/tcp"), "start skep on that node")
        }
        Some((port, _)) => warn(format!("node {host} is up, and {port}/tcp is closed"), open(&format!("{port}/tcp"))),
    }
}

fn overlay(path: &NodePath) -> Vec<Found> {
    let host = &path.host;
    let lower_mtu = "correct the MTU of the nodes' links, or give the path's MTU less 50 to the network's option \
                     com.docker.network.driver.mtu";
    match (&path.overlay, path.echo) {
        (Some((Echo::None, name, _)), _) => warn(
            format!(
                "node {host} is up, and does not answer on the network {name}: 4789/udp is closed in one direction or both"
            ),
            open("4789/udp") + ", and on this node; but if this manager has just moved, give that node `--peer` first",
        ),
        (Some((Echo::OnlySmall, name, mtu)), _) => {
            warn(format!("packets of {mtu} bytes to node {host} are lost on the network {name}"), lower_mtu)
        }
        (None, _) if path.vxlan_port == Some(Reply::Rejected) => {
            warn(format!("node {host} rejects 4789/udp, which overlay networks need"), open("4789/udp"))
        }
        (None, Some((Echo::OnlySmall, mtu))) => {
            warn(format!("packets of {mtu} bytes to node {host} are lost, and small ones arrive"), lower_mtu)
        }
        _ => Vec::new(),
    }
}

fn task_port(NodePath { host, task_port, spare_port, .. }: &NodePath) -> Vec<Found> {
    let Some((port, _)) = task_port.filter(|(_, reply)| !reply.has_arrived()) else { return Vec::new() };
    match spare_port.is_some_and(Reply::has_arrived) {
        true => warn(
            format!("the task ports of node {host} are open, but it does not forward {port}/tcp to its container"),
            "run `skep doctor` on that node, which names the firewall's chain; behind NAT, see --task-ports-allow",
        ),
        false => warn(
            format!("node {host} is up, and its task port {port}/tcp is closed"),
            open("20000-29999/tcp") + "; the same for UDP, or for the range of --task-ports",
        ),
    }
}

fn open(port: &str) -> String {
    let for_ufw = port.replace('-', ":");
    format!(
        "run `skep install --open-firewall` there, which opens all of the swarm's ports to its nodes; or open this one, as with `ufw allow from NODE to any port {}` or `firewall-cmd --add-port={port}` \
         (again with --permanent)",
        for_ufw.replace('/', " proto ")
    )
}

pub(super) fn forwarding(facts: &Facts) -> Vec<Found> {
    const BLOCKED: &str = "containers have no way out, and their ports may not answer other machines";
    match &facts.addresses.paths.forwarding {
        None => {
            let is_builtin = matches!(&facts.dir.engine, Some(Ok(engine)) if is_of_builtin(engine));
            if !is_builtin {
                return Vec::new();
            }
            let chains = facts.addresses.closed_chains.iter();
            chains
                .flat_map(|chain| {
                    warn(format!("{chain} will drop the forwarded packets of containers"), chain.remedy())
                })
                .collect()
        }
        Some(Forwarding::Works(_)) if facts.addresses.is_ipv6_only => {
            warn(NO_WAY_OUT, "give the machine an IPv4 address or a CLAT, if its containers need the outside")
        }
        Some(Forwarding::Works(Some(node))) => ok(format!("a packet from a container's link reaches node {node}")),
        Some(Forwarding::Works(None)) => ok("this host forwards a packet from a container's link"),
        Some(Forwarding::Blocked(chains)) if chains.is_empty() => fail(
            format!("{BLOCKED}: this host does not forward a packet from a container's link"),
            "look for a rule that drops forwarded packets in `nft list ruleset` and `iptables -S FORWARD`, and see the shim's log",
        ),
        Some(Forwarding::Blocked(chains)) => {
            chains.iter().flat_map(|it| fail(format!("{BLOCKED}: {it} drops forwarded packets"), it.remedy())).collect()
        }
        Some(Forwarding::CutOff(tasks)) => fail(
            format!("the host's link has lost its address or its route for {} of the node's containers", tasks.len()),
            "the shim repairs that while it runs; tell the network manager to leave the links skg* alone, as `skep install` does",
        ),
        Some(Forwarding::Untested(why)) => {
            warn(format!("the way out of containers was not tested: {why}"), "run `skep doctor` as root")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts for a node that answers echo requests, after `change`.
    fn check(change: impl FnOnce(&mut NodePath)) -> String {
        let host = "n".to_owned();
        let ip = Some([192, 0, 2, 1].into());
        let echo = Some((Echo::All, 1500));
        let mut path = NodePath { host, ip, echo, ..NodePath::default() };
        change(&mut path);
        node(&path).into_iter().map(|(_, text, _)| text).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn a_blocked_forward_chain_is_told_from_a_closed_port() {
        let with = |spare| {
            check(|it| {
                it.task_port = Some((20_001, Reply::Silent));
                it.spare_port = Some(spare);
            })
        };
        assert!(with(Reply::Refused).contains("are open, but it does not forward 20001/tcp"));
        assert!(with(Reply::Silent).contains("20001/tcp is closed"));
        assert_eq!(check(|it| it.task_port = Some((20_001, Reply::Refused))), "");
    }

    #[test]
    fn a_node_that_is_down_has_no_closed_ports() {
        let with = |echo| {
            check(|it| {
                it.echo = Some((echo, 1500));
                it.manager_port = Some((4242, Reply::Silent));
            })
        };
        assert_eq!(with(Echo::None), "node n answers no packet");
        assert_eq!(with(Echo::All), "node n is up, and 4242/tcp is closed");
    }

    #[test]
    fn silence_at_a_port_that_nothing_uses_is_no_fault() {
        assert_eq!(
            check(|it| {
                it.echo = Some((Echo::None, 1500));
                it.vxlan_port = Some(Reply::Silent);
            }),
            ""
        );
        assert!(check(|it| it.vxlan_port = Some(Reply::Rejected)).contains("rejects 4789/udp"));
    }
}

//! What the answers of the nodes mean, and how to say it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_base::types::workload::addresses::is_public;
use skep_base::types::workload::node_list::{ListedNode, NodeList};
use skep_base::types::workload::path_test::{PathReport, Probe, Reply};
use skep_base::types::{Code, NodeId};
use skep_deploy::command::exit::Failure;
use skep_deploy::command::firewall::admit_command;

/// The judgement of one test.
#[derive(Debug, Default)]
pub struct Verdict {
    /// By the node that does not get the packets.
    closed: BTreeMap<NodeId, Closed>,
    /// The faults that no firewall causes, each with its remedy.
    others: BTreeSet<(String, &'static str)>,
    /// The names of the nodes that run tasks and have sent no probes.
    untested: Vec<String>,
    /// The names of the nodes that cannot say which datagrams have arrived.
    unconfirmed: BTreeSet<String>,
    /// The names of the nodes behind NAT that no other node was seen to reach without the tunnel.
    behind_nat: BTreeSet<String>,
    /// The number of paths that were tested. Each direction counts.
    paths: usize,
}

/// The ports of one node that others do not reach.
#[derive(Debug, Default)]
struct Closed {
    name: String,
    ports: BTreeSet<String>,
    /// The names of the nodes that do not reach them.
    senders: BTreeSet<String>,
    /// The addresses that the node must admit.
    sources: BTreeSet<IpAddr>,
}

impl Verdict {
    /// `tested` is the part of `whole` that the nodes were asked to probe.
    pub fn of(whole: &NodeList, tested: &NodeList, reports: &BTreeMap<NodeId, PathReport>) -> Self {
        let mut verdict = Self::default();
        let with_tasks: Vec<&ListedNode> = whole.nodes.iter().filter(|node| node.task_ports.is_some()).collect();
        if with_tasks.len() < 2 {
            return verdict;
        }
        for node in with_tasks {
            if !reports.contains_key(&node.id) {
                verdict.untested.push(node.name.clone());
            }
        }
        for sender in &tested.nodes {
            if tested.is_encrypted
                && let Some(error) = &sender.tunnel_error
            {
                let fault = format!("{} cannot encrypt traffic: {error}", sender.name);
                verdict.others.insert((
                    fault,
                    "on that node run `skep install --install-packages`, or else \
                    on a manager `skep cluster update --encrypt-traffic=false`",
                ));
            }
            for probe in reports.get(&sender.id).into_iter().flat_map(|report| &report.probes) {
                if let Some(target) = tested.get(probe.target) {
                    verdict.judge(sender, target, probe, reports, tested.is_encrypted);
                }
            }
        }
        if !tested.is_encrypted {
            for node in tested.nodes.iter().filter(|node| node.is_behind_nat && reports.contains_key(&node.id)) {
                // A worker tests only the paths that begin at itself, and those pass its router.
                let was_probed = reports.values().flat_map(|it| &it.probes).any(|probe| probe.target == node.id);
                if !was_probed || verdict.closed.contains_key(&node.id) {
                    verdict.behind_nat.insert(node.name.clone());
                }
            }
        }
        verdict
    }

    fn judge(
        &mut self,
        sender: &ListedNode,
        target: &ListedNode,
        probe: &Probe,
        reports: &BTreeMap<NodeId, PathReport>,
        is_encrypted: bool,
    ) {
        self.paths += 1;
        let Some(ip) = probe.ip else {
            let fault = format!("{} cannot resolve {}, the address of {}", sender.name, target.host, target.name);
            self.others.insert((fault, "correct DNS, or --advertise on that node"));
            return;
        };
        // A VXLAN device has one address family.
        if !is_encrypted && probe.udp.is_some() && sender.ip().is_some_and(|own| own.is_ipv4() != ip.is_ipv4()) {
            let name = if ip.is_ipv6() { &target.name } else { &sender.name };
            let fault = format!("{name} has an IPv6 address in the swarm, and other nodes have an IPv4 address");
            self.others.insert((fault, "give all nodes addresses of one family, with `skep install --listen ADDRESS`"));
            return;
        }
        if let (Some(reply), Some(ports)) = (probe.task_ports, &target.task_ports)
            && !reply.has_arrived()
        {
            self.close(sender, target, probe, format!("{}-{}/tcp", ports.start(), ports.end()));
        }
        let Some((port, reply)) = probe.udp else { return };
        let has_heard = |receiver: NodeId, from: NodeId| {
            let heard = reports.get(&receiver)?.heard.as_ref()?;
            reports.contains_key(&from).then(|| heard.contains(&from))
        };
        // WireGuard needs only one open direction, as for a node behind NAT.
        let reverse = if is_encrypted { has_heard(sender.id, target.id) } else { Some(false) };
        match (has_heard(target.id, sender.id), reply) {
            _ if reverse == Some(true) => {}
            (Some(true), _) | (None, Reply::Accepted) => {}
            (Some(false), _) | (None, Reply::Rejected) => self.close(sender, target, probe, format!("{port}/udp")),
            // A free UDP port and a firewall that rejects send the same error.
            (None, Reply::Silent | Reply::Refused) => {
                self.unconfirmed.insert(target.name.clone());
            }
        }
    }

    fn close(&mut self, sender: &ListedNode, target: &ListedNode, probe: &Probe, port: String) {
        let closed = self.closed.entry(target.id).or_default();
        closed.name.clone_from(&target.name);
        closed.ports.insert(port);
        closed.senders.insert(sender.name.clone());
        closed.sources.extend(sender.ip());
        // The route may have another address than the swarm knows. Behind NAT the target never sees that one.
        let is_seen = |source: &IpAddr| sender.ip().is_none_or(|own| is_public(own) == is_public(*source));
        closed.sources.extend(probe.source.filter(is_seen));
    }

    pub fn has_faults(&self) -> bool {
        !self.closed.is_empty() || !self.others.is_empty()
    }

    /// Returns the failure with exit code 4, if tasks could not talk.
    pub fn failure(&self) -> Option<Failure> {
        if !self.has_faults() {
            return None;
        }
        let mut faults = Vec::new();
        let mut remedies = Vec::new();
        for Closed { name, ports, senders, sources } in self.closed.values() {
            faults.push(format!("{name} is closed to {} at {}", join(senders, ", "), join(ports, " and ")));
            remedies.push(format!("on {name} run `{}`", admit_command(&join(sources, ","))));
        }
        if !self.closed.is_empty() {
            remedies.push("open those ports in any other firewall too, such as that of your provider".to_owned());
        }
        for (fault, remedy) in &self.others {
            faults.push(fault.clone());
            if !remedies.iter().any(|known| known == remedy) {
                remedies.push((*remedy).to_owned());
            }
        }
        let message = format!("the machines have joined, but their tasks cannot talk: {}", faults.join("; "));
        let hint = format!("{}; then repeat this command to test again", remedies.join("; "));
        Some(Failure::refused(Code::Unavailable, message).with_hint(hint))
    }

    /// Returns a warning that names the nodes which have sent no probes.
    pub fn untested(&self) -> Option<String> {
        let mut names = self.untested.iter().take(NAMED_NODES).cloned().collect::<Vec<_>>().join(", ");
        if self.untested.len() > NAMED_NODES {
            names.push_str(&format!(" and {} more", self.untested.len() - NAMED_NODES));
        }
        (!names.is_empty()).then(|| {
            format!(
                "the paths from {names} were not tested: a node takes no part if it is down or does not answer, \
                 or if the swarm is large"
            )
        })
    }

    /// Returns a warning that names the nodes which plain traffic may not reach.
    pub fn behind_nat(&self) -> Option<String> {
        if self.behind_nat.is_empty() {
            return None;
        }
        Some(format!(
            "NAT seems to hide {} from the other nodes, which then cannot reach the tasks there; unless the router forwards \
             all ports, install wireguard-tools on each node and run `skep cluster update --encrypt-traffic`",
            join(&self.behind_nat, ", ")
        ))
    }

    /// Returns a line for a test without faults, unless there was nothing to test or a doubt remains.
    pub fn summary(&self) -> Option<String> {
        if !self.behind_nat.is_empty() {
            return None;
        }
        let tested = match self.paths {
            0 => return None,
            1 => "tested 1 path between the nodes, and found no fault".to_owned(),
            paths => format!("tested {paths} paths between the nodes, and found no fault"),
        };
        if self.unconfirmed.is_empty() {
            return Some(tested);
        }
        Some(format!(
            "{tested}; whether UDP reaches {} shows only once tasks use it, in `skep doctor --all`",
            join(&self.unconfirmed, ", ")
        ))
    }
}

fn join<T: ToString>(items: &BTreeSet<T>, separator: &str) -> String {
    items.iter().map(T::to_string).collect::<Vec<_>>().join(separator)
}

const NAMED_NODES: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;
    use skep_deploy::command::exit::Exit;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// Judges the nodes `a` and `b`, which hear each other until `change` says otherwise.
    fn check(change: impl FnOnce(&mut NodeList, &mut BTreeMap<NodeId, PathReport>)) -> Verdict {
        let address = |id: NodeId| IpAddr::from([203, 0, 113, id.0 as u8]);
        let node = |id, name: &str| ListedNode {
            id,
            name: name.to_owned(),
            host: address(id).to_string(),
            task_ports: Some(20_000..=29_999),
            ..ListedNode::default()
        };
        let report = |target| {
            let udp = Some((4789, Reply::Silent));
            let probe =
                Probe { target, ip: Some(address(target)), source: None, udp, task_ports: Some(Reply::Refused) };
            PathReport { heard: Some([target].into()), probes: vec![probe] }
        };
        let mut list = NodeList { nodes: vec![node(A, "a"), node(B, "b")], is_encrypted: false };
        let mut reports = BTreeMap::from([(A, report(B)), (B, report(A))]);
        change(&mut list, &mut reports);
        Verdict::of(&list, &list, &reports)
    }

    fn make_deaf(reports: &mut BTreeMap<NodeId, PathReport>, node: NodeId) {
        reports.get_mut(&node).unwrap().heard = Some(BTreeSet::new());
    }

    #[test]
    fn a_silent_port_is_open_if_its_node_has_heard_the_sender() {
        let verdict = check(|_, _| {});
        assert!(verdict.failure().is_none() && verdict.untested().is_none());
        assert_eq!(verdict.summary().unwrap(), "tested 2 paths between the nodes, and found no fault");
    }

    #[test]
    fn a_closed_port_is_named_with_the_command_that_opens_it() {
        let verdict = check(|_, reports| {
            make_deaf(reports, B);
            let probe = &mut reports.get_mut(&A).unwrap().probes[0];
            // So does a firewall that rejects.
            probe.udp = Some((4789, Reply::Refused));
            probe.task_ports = Some(Reply::Silent);
        });
        let failure = verdict.failure().unwrap();
        assert_eq!(failure.exit, Exit::Unavailable);
        assert!(failure.message.ends_with("b is closed to a at 20000-29999/tcp and 4789/udp"), "{failure:?}");
        assert!(failure.hint.starts_with("on b run") && failure.hint.contains("--open-firewall 203.0.113.1`"));
    }

    #[test]
    fn a_node_without_a_report_is_probed_and_named_as_untested() {
        let with = |reply| {
            check(|_, reports| {
                reports.remove(&B);
                make_deaf(reports, A);
                reports.get_mut(&A).unwrap().probes[0].udp = Some((4789, reply));
            })
        };
        assert!(with(Reply::Rejected).has_faults() && !with(Reply::Refused).has_faults());
        for reply in [Reply::Silent, Reply::Refused] {
            assert!(with(reply).summary().unwrap().contains("whether UDP reaches b"));
        }
        assert!(with(Reply::Refused).untested().unwrap().starts_with("the paths from b were not tested"));
    }

    #[test]
    fn encrypted_traffic_needs_one_open_direction_and_a_tunnel_at_both_ends() {
        let with_deaf = |nodes: &[NodeId]| {
            check(|list, reports| {
                list.is_encrypted = true;
                for node in nodes {
                    make_deaf(reports, *node);
                }
            })
        };
        assert!(!with_deaf(&[B]).has_faults() && with_deaf(&[A, B]).has_faults());
        let without_program = |is_encrypted| {
            check(|list, _| {
                list.is_encrypted = is_encrypted;
                list.nodes[1].tunnel_error = Some("wg is not installed".to_owned());
            })
        };
        assert!(without_program(true).has_faults() && !without_program(false).has_faults());
    }

    #[test]
    fn containers_need_nodes_of_one_address_family() {
        let verdict = check(|list, _| list.nodes[1].host = "2001:db8::2".to_owned());
        assert!(verdict.failure().unwrap().message.contains("b has an IPv6 address in the swarm"));
    }

    #[test]
    fn a_node_behind_nat_is_warned_of_unless_others_reach_it_or_traffic_is_encrypted() {
        let check = |change: fn(&mut NodeList, &mut BTreeMap<NodeId, PathReport>)| {
            check(|list, reports| {
                list.nodes[1].is_behind_nat = true;
                change(list, reports);
            })
        };
        let of_worker = check(|_, reports| drop(reports.remove(&A)));
        assert!(of_worker.behind_nat().unwrap().starts_with("NAT seems to hide b from the other nodes"));
        assert!(of_worker.failure().is_none() && of_worker.summary().is_none());
        assert!(check(|_, reports| make_deaf(reports, B)).behind_nat().is_some());

        assert_eq!(check(|_, _| {}).behind_nat(), None);
        let encrypted = check(|list, reports| {
            list.is_encrypted = true;
            reports.remove(&A);
        });
        assert_eq!(encrypted.behind_nat(), None);
    }
}

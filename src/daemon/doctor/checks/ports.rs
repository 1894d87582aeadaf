//! The checks of ports, subnets and addresses.

use super::{Facts, Found, manager, warn};
use skep_base::types::workload::host_ports::{self, Port};
use skep_deploy::command::port_warnings::SKIPPED_RULE_REMEDY;

pub(super) fn published(facts: &Facts) -> Vec<Found> {
    let old = facts.addresses.notes.old_publish_ip.iter().flat_map(|ip| {
        let place = if ip.is_unspecified() { "IPv4 addresses".to_owned() } else { ip.to_string() };
        warn(
            format!("published ports listen on {place} only, because the data directory is from an earlier version"),
            format!("use `skep run --publish-addr all` for every address, or `--publish-addr {ip}` to keep this"),
        )
    });
    let absent = facts.addresses.absent_ips.iter().flat_map(|ip| {
        warn(
            format!("this machine does not have the address {ip}, so published ports do not answer there"),
            "that is right for a floating address that another node holds; otherwise correct --publish-addr",
        )
    });
    let mut found = passing(facts);
    if runs(facts) {
        found.extend(old.chain(absent));
    }
    found
}

fn passing(facts: &Facts) -> Vec<Found> {
    let passing = &facts.addresses.passing_ports;
    let mut found = Vec::new();
    if let Some(what) = &passing.skipped_rule {
        found.extend(warn(what, SKIPPED_RULE_REMEDY));
    }
    for (service, ports) in &passing.by_service {
        let names: Vec<String> = ports.iter().map(Port::to_string).collect();
        found.extend(warn(
            format!("{} does not apply to {} of {service}, which everybody can reach", passing.firewall, names.join(", ")),
            format!(
                "publish with a fixed number, and list {} in the service label skep.firewall; if the label has it, see the shim's log",
                host_ports::write_list(ports)
            ),
        ));
    }
    found
}

pub(super) fn task_ports(facts: &Facts) -> Vec<Found> {
    const OPEN: &str = "task ports are open to everybody, those of containers also behind ufw";
    match &facts.addresses.firewall_error {
        Some(error) => warn(
            format!("{OPEN}: {error}"),
            "closing them needs nftables and a shim that runs as root; until then the node rejects tasks with a protected \
             route, unless it runs with `--task-ports-allow all`",
        ),
        None if facts.addresses.notes.has_old_task_ports && runs(facts) && facts.dir.engine.is_some() => warn(
            format!("{OPEN}, because the data directory is from an earlier version"),
            "use `skep run --task-ports-allow nodes` to close them, or `--task-ports-allow all` to keep this",
        ),
        None => Vec::new(),
    }
}

pub(super) fn subnets(facts: &Facts) -> Vec<Found> {
    let hint = "published ports fail through such a node; remove the network and create it again without --subnet or with \
         another, and see `skep cluster update --default-addr-pool`";
    let mut found: Vec<Found> = facts.addresses.subnet_conflicts.iter().flat_map(|it| warn(it, hint)).collect();
    let hint = "choose a pool that no route covers with `skep cluster update --default-addr-pool`; then remove the \
                network, and create it again";
    for overlap in &facts.addresses.hidden_routes {
        found.extend(warn(overlap, hint));
    }
    found
}

pub(super) fn node_addresses(facts: &Facts) -> Vec<Found> {
    let found = facts.addresses.refused.iter().flat_map(|(node, stated, used)| {
        warn(
            format!("node {node} states the address {stated}, which other nodes cannot reach; they use {used}"),
            "correct --listen or --advertise on that node",
        )
    });
    found.collect()
}

/// Whether the node is running. The port settings that the node saved on disk (`PortNotes`) are current only then.
fn runs(facts: &Facts) -> bool {
    manager(facts).is_some() || facts.worker.is_some()
}

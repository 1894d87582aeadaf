//! Tells whoever publishes a port what the firewall of a node does with it.
//!
//! Only root on a node can ask a firewall, and only that of its own machine. A command from elsewhere says what holds if the
//! node has one.

use std::collections::BTreeSet;
use std::path::Path;

use super::context::OPTIONS_FILE;
use super::firewall::{Firewall, LocalFirewall, has_manual_vrrp_rule};
use super::sudo::as_root;
use crate::command::context::CommandContext;
use skep_base::types::labels::FIREWALL;
use skep_base::types::object::{Protocol, PublishMode, ServiceSpec};
use skep_base::types::workload::host_ports::{self, HostPort, Port, Reach};
use skep_base::types::workload::https::{HTTP_PORT, HTTPS_PORT};
use skep_manager::settings;

/// What a command does to a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortChange {
    /// It creates the service, or adds ports.
    Publishes,
    Updates,
    Keeps,
}

impl PortChange {
    /// Returns what an update from `old` to `new` does. It publishes if it puts a further port behind the firewall.
    pub fn of_update(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Self {
        let before = old.map(listed_ports).unwrap_or_default();
        if listed_ports(new).is_subset(&before) { Self::Updates } else { Self::Publishes }
    }
}

/// Warns of each port that this machine's firewall has no rule for, and of each that passes the firewall.
pub fn warn_of_ports(context: &CommandContext, services: &[(&ServiceSpec, PortChange)]) {
    let has_news = |(spec, change): &(&ServiceSpec, PortChange)| {
        !ports_to_open(spec, *change).is_empty() || passing(spec).is_some()
    };
    if !services.iter().any(has_news) {
        return;
    }
    let local = local_firewall(context);
    let mut lines = match local.map(|local| local.active()) {
        Some(Some((firewall, listing))) => of_known_firewall(&firewall, &listing, services),
        Some(None) => Vec::new(),
        None => of_unknown_firewall(services),
    };
    let has_listed = |spec: &ServiceSpec| !FIREWALL.of(&spec.annotations.labels).is_empty();
    if let Some(local) = local
        && services.iter().any(|(spec, change)| *change != PortChange::Keeps && has_listed(spec))
    {
        lines.extend(local.skipped_rule().map(|what| format!("{what}; {SKIPPED_RULE_REMEDY}")));
    }
    for line in lines {
        context.ui.warn(&line);
    }
}

/// As [`warn_of_ports`], for what an entry node needs.
pub fn warn_of_closed_entry(context: &CommandContext, has_floating_ip: bool) {
    let Some((firewall, listing)) = local_firewall(context).and_then(|local| local.active()) else { return };
    let ports = [HTTP_PORT, HTTPS_PORT].into_iter().filter(|port| !firewall.mentions(&listing, *port, Protocol::Tcp));
    let mut closed: Vec<_> = ports.map(|port| format!("{port}/tcp")).collect();
    let lists_vrrp = listing.split([' ', '/', '"', '\n']).any(|word| word == "vrrp" || word == "112");
    let admits_vrrp = lists_vrrp || (firewall == Firewall::Ufw && has_manual_vrrp_rule());
    closed.extend((has_floating_ip && !admits_vrrp).then(|| "VRRP".to_owned()));
    let command = as_root(if has_floating_ip { "skep install --https --floating" } else { "skep install --https" });
    let remedy = match Path::new(OPTIONS_FILE).exists() {
        true => format!("run on each entry node with that firewall: {command}"),
        false => "add one on each entry node with that firewall".to_owned(),
    };
    if !closed.is_empty() {
        context.ui.warn(&format!("{firewall} has no rule for {}; {remedy}", closed.join(", ")));
    }
}

/// Returns the firewall of the node that the command talks to, if the command can ask it.
fn local_firewall(context: &CommandContext) -> Option<&'static dyn LocalFirewall> {
    let can_ask = rustix::process::geteuid().is_root() && !context.is_remote();
    if can_ask { context.firewall } else { None }
}

pub const SKIPPED_RULE_REMEDY: &str =
    "close them in the host's input rules, or set the label to none so that the rule applies";

fn of_known_firewall(firewall: &Firewall, listing: &str, services: &[(&ServiceSpec, PortChange)]) -> Vec<String> {
    let mut lines = Vec::new();
    let ports: BTreeSet<Port> = services.iter().flat_map(|(spec, change)| ports_to_open(spec, *change)).collect();
    for port in ports {
        if !firewall.mentions(listing, port.number, port.protocol) {
            let command = firewall.allow_command(&port.to_string());
            let remedy = format!("to let other machines in, run on each node with that firewall: {command}");
            lines.push(format!("{firewall} has no rule for {port}; {remedy}"));
        }
    }
    for (spec, _) in services {
        if let Some((ports, remedy)) = passing(spec) {
            let name = &spec.annotations.name;
            lines.push(format!("{firewall} does not apply to {ports} of {name}, which everybody can reach; {remedy}"));
        }
    }
    lines
}

fn of_unknown_firewall(services: &[(&ServiceSpec, PortChange)]) -> Vec<String> {
    let mut lines = Vec::new();
    for (spec, change) in services {
        let name = &spec.annotations.name;
        lines.extend(of_firewalled(spec, *change));
        if let Some((ports, remedy)) = passing(spec) {
            lines.push(format!("a node's firewall does not apply to {ports} of {name}; {remedy}"));
        }
    }
    lines
}

/// Says how to open the ports in host mode that a change publishes, for a caller that cannot ask the node's firewall.
pub fn of_firewalled(spec: &ServiceSpec, change: PortChange) -> Vec<String> {
    let name = &spec.annotations.name;
    let mut lines = Vec::new();
    if change == PortChange::Publishes {
        for port in listed_ports(spec) {
            lines.push(format!(
                "the firewall of its node applies to {port} of {name}; to let other machines in, run there \
                 `ufw allow {port}`, or `firewall-cmd --add-port={port}` and that again with --permanent"
            ));
        }
    }
    lines
}

/// Returns the ports of the label `skep.firewall` that the service publishes in host mode.
fn listed_ports(spec: &ServiceSpec) -> BTreeSet<Port> {
    let published = host_ports::of(spec);
    let mut listed = FIREWALL.of(&spec.annotations.labels);
    listed.retain(|port| published.iter().any(|it| it.port == *port));
    listed
}

/// Returns the ports that stay closed until the operator opens them. An update may have put a port behind the firewall.
fn ports_to_open(spec: &ServiceSpec, change: PortChange) -> BTreeSet<Port> {
    let mut ports = BTreeSet::new();
    if change == PortChange::Publishes {
        let ingress = settings::ports(spec).iter().filter(|port| port.publish_mode == PublishMode::Ingress);
        ports.extend(ingress.map(Port::of));
    }
    if change != PortChange::Keeps {
        let firewalled = host_ports::of(spec).into_iter().filter(|it| it.reach == Reach::Firewalled);
        ports.extend(firewalled.map(|it| it.port));
    }
    ports.retain(|port| port.can_be_firewalled());
    ports
}

/// Names the ports of a service that pass the firewall, and says how to change that.
fn passing(spec: &ServiceSpec) -> Option<(String, String)> {
    let mut ports: Vec<HostPort> = host_ports::of(spec);
    ports.retain(|it| it.reach == Reach::PassesFirewall);
    if ports.is_empty() {
        return None;
    }
    let mut names = Vec::new();
    let mut listed = FIREWALL.of(&spec.annotations.labels);
    for HostPort { port, target, .. } in &ports {
        names.push(if port.number == 0 { format!("the port that leads to {target}") } else { port.to_string() });
        if port.can_be_firewalled() {
            listed.insert(*port);
        }
    }
    let remedy = if ports.iter().all(|it| it.port.can_be_firewalled()) {
        format!("the service label {}={} changes that", FIREWALL.key, host_ports::write_list(&listed))
    } else {
        format!("the service label {} changes that for a TCP or UDP port with a fixed number", FIREWALL.key)
    };
    Some((names.join(", "), remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::{ContainerSpec, PortConfig, Runtime};

    /// The service has 5432 behind the firewall, 81 in host mode without it, and 8080 in ingress mode.
    fn spec() -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.annotations.name = "db".to_owned();
        spec.annotations.labels.insert(FIREWALL.key.to_owned(), "5432".to_owned());
        spec.task.runtime = Runtime::Container(ContainerSpec { image: "a".to_owned(), ..Default::default() }.into());
        for (published_port, publish_mode) in
            [(5432, PublishMode::Host), (81, PublishMode::Host), (8080, PublishMode::Ingress)]
        {
            let port = PortConfig { published_port, publish_mode, target_port: 80, ..PortConfig::default() };
            spec.endpoint.get_or_insert_default().ports.push(port);
        }
        spec
    }

    #[test]
    fn a_closed_port_gets_its_command_and_one_that_passes_is_named_at_every_deploy() {
        let check = |listing, change| of_known_firewall(&Firewall::Ufw, listing, &[(&spec(), change)]).join("\n");
        let first = check("", PortChange::Publishes);
        assert!(first.contains("ufw allow 5432/tcp") && first.contains("ufw allow 8080/tcp"), "{first}");
        assert!(!first.contains("ufw allow 81"), "{first}");
        assert!(!check("5432/tcp ALLOW IN Anywhere", PortChange::Publishes).contains("allow 5432"));
        assert_eq!(
            check("", PortChange::Keeps),
            "ufw does not apply to 81/tcp of db, which everybody can reach; \
             the service label skep.firewall=81,5432 changes that"
        );
    }

    #[test]
    fn an_update_publishes_only_if_it_puts_a_further_port_behind_the_firewall() {
        let mut closed = spec();
        closed.annotations.labels.insert(FIREWALL.key.to_owned(), "81,5432".to_owned());
        assert_eq!(PortChange::of_update(Some(&spec()), &closed), PortChange::Publishes);
        assert_eq!(PortChange::of_update(Some(&closed), &spec()), PortChange::Updates);
    }

    #[test]
    fn a_deploy_from_another_machine_prints_the_commands_of_both_firewalls() {
        let text = of_unknown_firewall(&[(&spec(), PortChange::Publishes)]).join("\n");
        assert!(text.contains("`ufw allow 5432/tcp`") && text.contains("--add-port=5432/tcp"), "{text}");
        assert!(text.contains("does not apply to 81/tcp of db"), "{text}");
    }
}

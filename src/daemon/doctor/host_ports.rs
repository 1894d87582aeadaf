//! Finds the ports of this node's containers that pass its firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use crate::install::firewall::{active_name, skipped_rule};
use skep_base::types::object::PublishMode;
use skep_base::types::workload::host_ports::{Port, protocol_name};
use skep_worker::docker::{Engine, Records};
use skep_worker::executor::container::Binding;
use skep_worker::executor::status::Status;
use skep_worker::network::firewall;
use skep_worker::oci::bundle::Bundle;
use skep_worker::shim::Record;
use skep_worker::shim::layout::Layout;

/// The ports in host mode that an active firewall does not apply to.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PassingPorts {
    pub firewall: String,
    pub by_service: BTreeMap<String, BTreeSet<Port>>,
    /// Describes a rule of the operator that the ports of `skep.firewall` get past.
    pub skipped_rule: Option<String>,
}

impl PassingPorts {
    pub fn collect(dir: &Path) -> Self {
        let layout = Layout::of(dir);
        let firewalled = firewall::firewalled_ports(&layout.network());
        let mut by_service = BTreeMap::<String, BTreeSet<Port>>::new();
        for (service, port, ip) in [of_builtin(&layout), of_engine(dir)].concat() {
            let covers = |it: &Binding| {
                (it.protocol, it.port) == (port.protocol, port.number) && (it.ip.is_none() || it.ip == ip)
            };
            if !ip.is_some_and(|ip| ip.is_loopback()) && !firewalled.iter().any(covers) {
                by_service.entry(service).or_default().insert(port);
            }
        }
        let skipped_rule = if firewalled.is_empty() { None } else { skipped_rule() };
        // Asking a firewall is slow.
        let firewall = if by_service.is_empty() { None } else { active_name() };
        match firewall {
            Some(firewall) => Self { firewall, by_service, skipped_rule },
            None => Self { skipped_rule, ..Self::default() },
        }
    }
}

/// A translated port with its service and its address. `None` is every address.
type Bound = (String, Port, Option<IpAddr>);

fn of_builtin(layout: &Layout) -> Vec<Bound> {
    let mut found = Vec::new();
    for task in layout.task_ids().unwrap_or_default() {
        let dir = layout.task(task);
        let ports = Record::load(&dir).map(|record| host_ports(&record.status)).unwrap_or_default();
        if ports.is_empty() {
            continue;
        }
        // A process has no plan.
        let Ok(plan) = Bundle(&dir).plan() else { continue };
        let service = plan.description.labels.get("com.docker.swarm.service.name").unwrap_or(&plan.name);
        for binding in &plan.network.ports {
            let port = Port { protocol: binding.protocol, number: binding.port };
            if ports.iter().any(|(own, _)| *own == port) {
                found.push((service.clone(), port, binding.ip));
            }
        }
    }
    found
}

fn of_engine(data_dir: &Path) -> Vec<Bound> {
    let mut found = Vec::new();
    for record in Records::of(data_dir).peek_all() {
        let ports = host_ports(&record.status);
        if ports.is_empty() {
            continue;
        }
        let inspected = Engine::connect(&record.engine).and_then(|engine| engine.inspect_json(&record.container));
        let Ok(Some(container)) = inspected else { continue };
        for (port, target) in ports {
            let key = format!("{target}/{}", protocol_name(port.protocol));
            for binding in container["HostConfig"]["PortBindings"][&key].as_array().into_iter().flatten() {
                if binding["HostPort"].as_str().and_then(|text| text.parse().ok()) == Some(port.number) {
                    let ip = binding["HostIp"].as_str().and_then(|text| text.parse().ok());
                    found.push((record.group().to_owned(), port, ip));
                }
            }
        }
    }
    found
}

/// Returns the ports in host mode of a task that has not ended, each with its target.
fn host_ports(status: &Status) -> Vec<(Port, u32)> {
    if status.state.is_terminal() {
        return Vec::new();
    }
    let ports = status.ports.iter().filter(|port| port.publish_mode == PublishMode::Host);
    ports.map(|port| (Port::of(port), port.target_port)).collect()
}

//! Where the connections of a published port go.

use crate::allocator::TaskPorts;
use crate::constraint::host;
use crate::orchestrator::isolation;
use crate::settings::proxy_protocol;
use crate::traffic;
use skep_base::types::object::{Node, PortConfig, PublishMode, Service, Task};
use skep_base::types::workload::{Backend, IngressPort};
use skep_consensus::store::State;

/// Returns the ingress ports of a service. Their backends are its [`traffic::receivers`].
///
/// A port has one version of the PROXY protocol, because a proxy sends the header before the node at the other end of a tunnel
/// chooses the task. While an update changes the version, the port has the larger group of tasks.
pub fn ingress_ports_of(state: &State, service: &Service) -> Vec<IngressPort> {
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports: Vec<&PortConfig> = ports.filter(|port| port.publish_mode == PublishMode::Ingress).collect();
    if ports.is_empty() {
        return Vec::new();
    }
    let mut reachable = traffic::receivers(state, service.id);
    reachable.retain(|(task, _)| !isolation::is_isolated(task));
    let wanted = proxy_protocol::of_spec(&service.spec);
    let expects = |task: &Task, version| proxy_protocol::of_task(task, service) == version;
    let rank =
        |version: &Option<u8>| (reachable.iter().filter(|it| expects(it.0, *version)).count(), *version == wanted);
    let proxy_protocol = [None, Some(1), Some(2)].into_iter().max_by_key(rank).flatten();
    reachable.retain(|(task, _)| expects(task, proxy_protocol));
    let task_ports = TaskPorts::of(state);
    let with_backends = |port: &PortConfig| {
        IngressPort::new(
            service.id,
            port.protocol,
            port.published_port as u16,
            reachable
                .iter()
                .filter_map(|(task, node)| backend(port, task, node, &task_ports))
                .take(MAX_BACKENDS)
                .collect(),
        )
        .with_proxy_protocol(proxy_protocol)
    };
    ports.into_iter().map(with_backends).collect()
}

/// A task's status lists the port of its node that each target port was mapped to. While an update changes the target of a
/// published port, the old tasks go on serving it with their own target.
fn backend(port: &PortConfig, task: &Task, node: &Node, task_ports: &TaskPorts<'_>) -> Option<Backend> {
    let mapping = |wanted: &PortConfig| {
        let target = |it: &PortConfig| (it.protocol, it.target_port, it.publish_mode);
        task.status.ports.iter().find(|it| target(it) == target(wanted))
    };
    let published = |it: &PortConfig| (it.protocol, it.published_port, it.publish_mode);
    let own = || task.endpoint.as_ref()?.spec.ports.iter().find(|it| published(it) == published(port));
    let reported = mapping(port).or_else(|| mapping(own()?)).filter(|it| task_ports.admits(node, task, it))?;
    let mapped = u16::try_from(reported.published_port).ok()?;
    Some(Backend::new(task.id, node.id, host(node).to_owned(), mapped))
}

/// Every node holds every ingress port with all its backends, and gets them all when it connects.
const MAX_BACKENDS: usize = 2000;

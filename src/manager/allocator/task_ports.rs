//! Which ports of a task's status the proxies may be sent to.

use std::cell::OnceCell;
use std::ops::RangeInclusive;

use skep_base::types::object::{Node, PortConfig, PublishMode, Task};
use skep_base::types::workload::addresses::{AddressCheck, DEFAULT_TASK_PORTS};
use skep_base::types::workload::network::HOST_NETWORK_ID;
use skep_consensus::store::State;

/// The task ports that do not rest on a worker's word: the default range, and those of the managers.
#[derive(Debug)]
pub struct TaskPorts<'a> {
    state: &'a State,
    ranges: OnceCell<Vec<RangeInclusive<u16>>>,
}

impl<'a> TaskPorts<'a> {
    pub const fn of(state: &'a State) -> Self {
        Self { state, ranges: OnceCell::new() }
    }

    /// A worker that does not connect from its address may have named any machine, so it may not also name any port.
    pub fn admits(&self, node: &Node, task: &Task, reported: &PortConfig) -> bool {
        let is_in_range = |port: u16| self.ranges().iter().any(|range| range.contains(&port));
        node.description.address_check() != AddressCheck::Unconfirmed
            || is_in_spec(task, reported)
            || u16::try_from(reported.published_port).is_ok_and(is_in_range)
    }

    fn ranges(&self) -> &[RangeInclusive<u16>] {
        self.ranges.get_or_init(|| {
            let managers = self.state.members().values().filter_map(|member| self.state.node(member.node_id));
            managers.filter_map(|node| node.description.task_ports()).chain([DEFAULT_TASK_PORTS]).collect()
        })
    }
}

/// A container on the host's network listens on its target port, and a target with a port in host mode on that port.
fn is_in_spec(task: &Task, reported: &PortConfig) -> bool {
    let is_on_host = task.spec.networks.iter().any(|network| network.target == HOST_NETWORK_ID);
    let is_named = |port: &PortConfig| {
        is_on_host && port.target_port == reported.published_port
            || port.publish_mode == PublishMode::Host && port.published_port == reported.published_port
    };
    let ports = task.endpoint.iter().flat_map(|endpoint| &endpoint.spec.ports);
    ports.filter(|port| port.target_port == reported.target_port).any(is_named)
}

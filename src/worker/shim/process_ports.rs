//! The task ports of the shim's processes, for the firewall.
//!
//! A process with a protected route must not start before the firewall has its ports. They are therefore reserved while it
//! is pending. Any other process gets its ports when it starts, and does not wait.

use std::collections::{BTreeMap, BTreeSet};

use super::pending::{Clearance, Pending};
use super::protocol::ShimSettings;
use super::record::Record;
use super::spec::{PortFilter, ProcessSpec};
use crate::network::firewall::{Filtering, ProcessPort, is_task_port};
use crate::network::ports::TaskPorts;
use skep_base::sys::time::monotonic;
use skep_base::types::ObjectId;
use skep_base::types::object::PortConfig;

#[derive(Debug, Default)]
pub struct ProcessPorts {
    /// The ports of pending processes.
    reserved: BTreeMap<ObjectId, (Vec<PortConfig>, PortFilter)>,
    /// The task ports of the processes that have started and not ended.
    live: BTreeMap<ObjectId, Vec<ProcessPort>>,
    /// Whether [`Self::take_changed`] has returned the present ports.
    is_reported: bool,
}

impl ProcessPorts {
    /// Draws the ports of a process that has a protected route. Returns whether the process must wait for the firewall.
    pub fn reserve(&mut self, spec: &ProcessSpec, settings: &ShimSettings, ports: &mut TaskPorts) -> Clearance {
        self.release(spec.id, ports);
        // A service from before the filter must keep running on a node that cannot filter.
        if spec.port_filter.protected_targets.is_empty() || !spec.port_filter.has_all {
            return Clearance::Granted;
        }
        match ports.assign(&spec.ports, spec.former_ports(), &settings.task_ports, monotonic()) {
            Ok(assigned) => {
                self.reserved.insert(spec.id, (assigned, spec.port_filter.clone()));
                self.is_reported = false;
                Clearance::Awaited(monotonic())
            }
            Err(error) => Clearance::Refused(error.to_string()),
        }
    }

    /// Ends the reservation of a process, and returns the ports that it had.
    pub fn release(&mut self, id: ObjectId, ports: &mut TaskPorts) -> Vec<PortConfig> {
        let Some((reserved, _)) = self.reserved.remove(&id) else { return Vec::new() };
        ports.release(&reserved, monotonic());
        self.is_reported = false;
        reserved
    }

    /// Ends the reservations of the processes that were withdrawn before their start.
    pub fn release_forgotten(&mut self, pending: &Pending, ports: &mut TaskPorts) {
        let forgotten: Vec<ObjectId> = self.reserved.keys().filter(|id| !pending.contains(**id)).copied().collect();
        for id in forgotten {
            self.release(id, ports);
        }
    }

    /// Follows a change of a task.
    pub fn note(&mut self, id: ObjectId, record: &Record, has_ended: bool) {
        if has_ended {
            self.is_reported &= self.live.remove(&id).is_none();
        } else if record.container.is_none() && !record.status.ports.is_empty() && !self.live.contains_key(&id) {
            self.live.insert(id, task_ports(&record.status.ports, &record.port_filter));
            self.is_reported = false;
        }
    }

    /// Returns all ports, unless they are those of the last call.
    pub fn take_changed(&mut self) -> Option<BTreeSet<ProcessPort>> {
        if std::mem::replace(&mut self.is_reported, true) {
            return None;
        }
        let reserved = self.reserved.values().flat_map(|(ports, filter)| task_ports(ports, filter));
        Some(self.live.values().flatten().copied().chain(reserved).collect())
    }
}

fn task_ports(assigned: &[PortConfig], filter: &PortFilter) -> Vec<ProcessPort> {
    let mut ports = Vec::new();
    for port in assigned.iter().filter(|port| is_task_port(port, assigned)) {
        let filtering = if filter.protected_targets.iter().any(|target| u32::from(*target) == port.target_port) {
            Filtering::Protected
        } else if filter.has_all {
            Filtering::ByDefault
        } else {
            Filtering::Open
        };
        ports.push(ProcessPort { protocol: port.protocol, number: port.published_port, filtering });
    }
    ports
}

//! Takes in the stream of assignments: a whole set first, and then its changes.

use std::sync::Arc;
use std::time::Duration;

use super::{Machine, OutdatedSet};
use crate::tasks::launch::File;
use crate::tasks::overlay_view::OverlayView;
use skep_base::types::object::{Task, TaskState};
use skep_base::types::workload::tunnel::Encryption;
use skep_base::types::workload::wire::Assignment;
use skep_base::types::{Lineage, Revision};

impl Machine {
    /// A new stream of assignments begins.
    pub fn connected(&mut self) {
        self.incoming = Some(Vec::new());
        self.lease.connected();
    }

    pub fn assignment(&mut self, record: Assignment) -> Result<(), OutdatedSet> {
        self.note_boot_memo_may_change();
        if let Assignment::Task(task) = &record
            && task.desired_state >= TaskState::Shutdown
        {
            self.withdraw_grant(task.id);
            self.forget_for_boot(task.id);
        }
        match (record, &mut self.incoming) {
            (Assignment::Synced { lineage, revision }, _) => return self.replace_set(lineage, revision),
            (Assignment::LeaseLength { length_ms }, _) => self.lease.stated_length = Duration::from_millis(length_ms),
            (Assignment::Endpoints(_) | Assignment::Backends(_), Some(_)) => return Err(OutdatedSet),
            (Assignment::Endpoints(change), None) => {
                self.overlays.change(&change).map_err(|_| OutdatedSet)?;
                self.overlays_changed = true;
            }
            (Assignment::Backends(change), None) => {
                let ports = self.ingress_ports.get_mut(&change.service).ok_or(OutdatedSet)?;
                change.apply(ports).map_err(|_| OutdatedSet)?;
                self.ingress_ports_changed = true;
            }
            (record, Some(incoming)) => incoming.push(record),
            (record, None) => self.apply(record),
        }
        Ok(())
    }

    pub(super) fn replace_set(&mut self, lineage: Lineage, revision: Revision) -> Result<(), OutdatedSet> {
        // Revisions compare only within one lineage: a restore may lower them.
        if self.synced.is_some_and(|(known, newest)| known == lineage && revision < newest) {
            return Err(OutdatedSet);
        }
        self.synced = Some((lineage, revision));
        self.lease.synced();
        // A manager opens a stream after a linearizable read.
        self.leader_answered();
        self.records.reset();
        self.files.clear();
        self.ingress_ports.clear();
        self.https.reset(self.node.id);
        self.overlays = OverlayView::default();
        self.peers.clear();
        self.route_ports.clear();
        self.protected_ports.clear();
        self.tunnel.reset();
        self.tunnel_changed = true;
        self.ingress_ports_changed = true;
        self.overlays_changed = true;
        self.peers_changed = true;
        self.pulls_changed = true;
        self.unconfirmed.clear();
        for (id, entry) in &mut self.tasks {
            entry.assigned = None;
            entry.report_at = None;
            entry.next = None;
            entry.set_grant(None);
            self.dirty.insert(*id);
        }
        for record in self.incoming.take().into_iter().flatten() {
            self.apply(record);
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, record: Assignment) {
        match record {
            Assignment::Task(mut assigned) => {
                self.dirty.insert(assigned.id);
                let entry = self.tasks.entry(assigned.id).or_default();
                if let Some(task) = &assigned.task {
                    entry.learn(task);
                }
                let known = entry.assigned.take().and_then(|known| known.task);
                assigned.task = if assigned.state < TaskState::Starting { assigned.task.or(known) } else { None };
                entry.assigned = Some(assigned);
            }
            Assignment::TaskRemoved(id) => {
                self.dirty.insert(id);
                let entry = self.tasks.entry(id).or_default();
                entry.assigned = None;
                self.pulls_changed |= entry.next.take().is_some();
            }
            Assignment::Pull { task, next } => {
                self.pulls_changed = true;
                let keyed = |next: Box<Task>| Some((next.service_id.zip(next.spec_version)?, next));
                self.tasks.entry(task).and_modify(|entry| entry.next = next.and_then(keyed));
            }
            Assignment::File(file) => {
                self.files.insert(file.id, File { data: Arc::new(file.data), is_template: file.is_template });
            }
            Assignment::FileReleased(id) => drop(self.files.remove(&id)),
            Assignment::IngressPorts { service, ports } => {
                self.ingress_ports_changed = true;
                if ports.is_empty() {
                    self.ingress_ports.remove(&service)
                } else {
                    self.ingress_ports.insert(service, ports)
                };
            }
            Assignment::Overlay(overlay) => {
                self.overlays_changed = true;
                self.overlays.set(*overlay);
            }
            Assignment::EncryptedOverlay(overlay) => {
                self.apply(Assignment::Overlay(overlay.with_encryption(Encryption::On).into()));
            }
            Assignment::Tunnel { settings, host } => {
                self.tunnel.settings = settings;
                self.tunnel.host = host;
                self.https.mark_changed();
                self.tunnel_changed = true;
                self.ingress_ports_changed = true;
                self.overlays_changed = true;
            }
            Assignment::TunnelPeer { node, peer } => {
                // The least MTU may have changed.
                self.tunnel_changed = true;
                self.overlays_changed = true;
                if node == self.node.id {
                    self.https.mark_changed();
                    self.ingress_ports_changed = true;
                }
                self.tunnel.peers.remove(&node);
                self.tunnel.peers.extend(peer.map(|peer| (node, peer)));
            }
            Assignment::OverlayReleased(id) => self.overlays_changed |= self.overlays.remove(id),
            Assignment::Peer { node, hosts } => {
                self.peers_changed = true;
                if hosts.is_empty() {
                    self.peers.remove(&node)
                } else {
                    self.peers.insert(node, hosts)
                };
            }
            Assignment::RoutePorts { node, ports } => {
                self.peers_changed = true;
                self.route_ports.insert(node, ports);
            }
            Assignment::ProtectedPorts(ports) => {
                self.peers_changed = true;
                self.protected_ports = ports;
            }
            Assignment::Entry(json) => self.https.set_config(json.as_deref()),
            Assignment::HttpRoutes { service, json } => {
                self.https.set_routes(self.node.id, service, json.as_ref());
                self.ingress_ports_changed |= self.tunnel.encryption() > Encryption::Off;
            }
            Assignment::HttpRoutesAsOf(revision) => self.https.set_revision(revision),
            Assignment::Record(record) => self.records.apply(record),
            Assignment::Confirmed { request } => {
                self.lease.confirmed(request);
                self.leader_answered();
            }
            Assignment::Restartable { task, grant } => {
                self.dirty.insert(task);
                self.tasks.entry(task).and_modify(|entry| entry.set_grant(grant));
            }
            Assignment::Synced { .. }
            | Assignment::Endpoints(_)
            | Assignment::Backends(_)
            | Assignment::HeartbeatPeriod { .. }
            | Assignment::LeaseLength { .. }
            | Assignment::ReadLogs { .. }
            | Assignment::Devices(_)
            | Assignment::NodeList(_)
            | Assignment::UnattendedTasks(_)
            | Assignment::OpenStream { .. }
            | Assignment::ReadUsage { .. } => {}
        }
    }
}

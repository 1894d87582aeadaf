//! What the managers decide about HTTPS: the entry nodes, the routes of services, and certificates.
//!
//! ```text
//! labels -> dispatcher -> task manager -> the daemon's thread `entry` -> the shim's thread `https` -> HAProxy, keepalived
//! leader (ACME) -> certificate records --^                                     |
//! dispatcher, why, doctor <- the entry node's report, a record <---------------+
//! ```
//!
//! A route is a label, and gives each task a port of its node. The dispatcher sends entry nodes the routes with their backends, followed by
//! a revision of the store. Each entry node reports the revision that it follows and the tasks that still have its requests. Until those
//! reports release a task, the dispatcher does not tell its node to stop it (`dispatcher::stops`).
//!
//! Not here: the proxy (`worker::https`), and the syntax of a route (`base::types`).

pub mod backends;
pub mod certificates;
pub mod claims;
pub mod dns;
pub mod maintenance;
pub mod mounted;
pub mod reports;
pub mod users;

pub mod judge;
mod settings;

use crate::constraint::Constraint;
use crate::records;
use skep_base::types::Role;
use skep_base::types::object::{MembershipState, Node, Service};
use skep_base::types::workload::https::HttpsSettings;
use skep_base::types::workload::revision::StackLease;
use skep_base::types::workload::volumes::STACK_LABEL;
use skep_consensus::store::State;

/// Returns the swarm's HTTPS settings, or `None` while HTTPS is off.
pub fn settings(state: &State) -> Option<HttpsSettings> {
    if !records::may_exist(state) {
        return None;
    }
    records::get(state, HttpsSettings::KEY)
}

/// Whether the settings select this node as an entry node. A selected node may be down.
pub fn is_entry(settings: &HttpsSettings, node: &Node) -> bool {
    if node.spec.membership == MembershipState::Pending || node.has_never_connected() {
        return false;
    }
    if settings.entry_constraints.is_empty() {
        return node.role == Role::Manager;
    }
    let holds = |text: &String| Constraint::parse(text).is_ok_and(|constraint| constraint.holds(node));
    settings.entry_constraints.iter().all(holds)
}

/// Returns the entry nodes, in any state. The list is empty while HTTPS is off.
pub fn entry_nodes(state: &State) -> Vec<&Node> {
    let Some(settings) = settings(state) else { return Vec::new() };
    state.nodes().filter(|node| is_entry(&settings, node)).collect()
}

/// Returns the round of visits that the lease of the service's stack asks for.
pub fn visit_round(state: &State, service: &Service) -> Option<u64> {
    let stack = service.spec.annotations.labels.get(STACK_LABEL)?;
    let lease = records::get::<StackLease>(state, stack)?;
    (lease.visit_round != 0).then_some(lease.visit_round)
}

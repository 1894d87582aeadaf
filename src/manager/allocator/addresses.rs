//! The controller that gives out addresses, and deletes removed networks and ended attachments.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::fixed_address;
use super::networks::{self, INGRESS_ID, NODE_ADDRESS_OPTION, balanced_networks, lacks_addresses, virtual_ips_of};
use super::pool::Pool;
use crate::controller::{Batch, Changed, Clock, Controller, Dirty};
use skep_base::types::object::{Network, NetworkAttachment, Service, Task, TaskState, TaskStatus, VirtualIp};
use skep_base::types::workload::change::TaskEdit;
use skep_base::types::workload::network::{overlays_of, parse_address};
use skep_base::types::{Kind, NodeId, ObjectId, Operation, Selector, Timestamp};
use skep_consensus::store::State;

#[derive(Debug, Default)]
pub struct Allocator {
    ledger: Ledger,
    /// They go first, so that a service's tasks do not take the last address from it.
    services: Dirty<ObjectId>,
    tasks: Dirty<ObjectId>,
    removed_networks: Dirty<ObjectId>,
    /// Who found no free address, by network.
    waiting: BTreeMap<ObjectId, BTreeSet<(Kind, ObjectId)>>,
}

/// An address of a network. With a node, it is that node's own.
type Holding = (ObjectId, Ipv4Addr, Option<NodeId>);

/// What is held in all networks.
#[derive(Debug, Default)]
struct Ledger {
    pools: BTreeMap<ObjectId, Pool>,
    /// What the batch that is being made holds. The events of its change count it again if it commits.
    claims: Vec<Holding>,
}

/// Why a task got no address.
enum Refusal {
    /// It is tried again when an address of this network is freed.
    Full(ObjectId, String),
    Final(String),
}

impl Controller for Allocator {
    fn rebuild(&mut self, state: &State) {
        *self = Self::default();
        for network in state.networks() {
            self.changed(state, Changed::Network { old: None, new: Some(network) });
        }
        for service in state.services() {
            self.changed(state, Changed::Service { old: None, new: Some(service) });
        }
    }

    fn found(&mut self, state: &State, tasks: &[&Task]) {
        let concerned = tasks.iter().copied().filter(|task| !task.networks.is_empty() || task.service_id.is_none());
        for task in concerned {
            self.changed(state, Changed::Task { old: None, new: Some(task) });
        }
    }

    fn changed(&mut self, state: &State, change: Changed<'_>) {
        match change {
            Changed::Service { old, new } => {
                self.replace(
                    state,
                    old.into_iter().flat_map(held_by_service),
                    new.into_iter().flat_map(held_by_service),
                );
                self.services
                    .extend(new.filter(|service| !has_right_virtual_ips(state, service)).map(|service| service.id));
            }
            Changed::Task { old, new } => {
                self.replace(state, old.into_iter().flat_map(held_by_task), new.into_iter().flat_map(held_by_task));
                self.tasks.extend(new.filter(|task| is_due(task) || task.service_id.is_none()).map(|task| task.id));
            }
            Changed::Network { new: Some(network), .. } if network.pending_delete => {
                self.removed_networks.mark(network.id);
                let users = state.tasks(Selector::ReferencedNetwork(network.id));
                self.tasks.extend(users.filter(|task| is_due(task) || task.service_id.is_none()).map(|task| task.id));
            }
            Changed::Network { old: Some(network), new: None } => {
                self.ledger.pools.remove(&network.id);
                self.waiting.remove(&network.id);
            }
            Changed::Network { .. } | Changed::Node { .. } | Changed::Cluster | Changed::Record { .. } => {}
        }
    }

    fn reconcile(&mut self, clock: &Clock, state: &State, batch: &mut Batch) {
        let now_ms = clock.now_ms();
        let Self { ledger, waiting, .. } = self;
        let mut wait = |network, kind, id| waiting.entry(network).or_default().extend([(kind, id)]);
        self.services.drain(now_ms, batch, |id, batch| {
            let full = ledger.reconcile_service(state, state.service(id)?, batch);
            for network in full {
                wait(network, Kind::Service, id);
            }
            None
        });
        self.tasks.drain(now_ms, batch, |id, batch| {
            let task = state.task(id)?;
            if !is_due(task) {
                return tidy_attachment(clock, state, task, batch);
            }
            let full = ledger.reconcile_task(clock.wall_ms(), state, task, batch);
            if let Some(network) = full {
                wait(network, Kind::Task, id);
            }
            None
        });
        self.removed_networks.drain(now_ms, batch, |id, batch| {
            let is_unused = ledger.pools.get(&id).is_none_or(Pool::is_empty);
            if is_unused && id != INGRESS_ID && state.network(id).is_some() {
                batch.push(Operation::Remove { kind: Kind::Network, id, version: None });
            }
            None
        });
        ledger.release_claims(0);
    }

    fn retry(&mut self) {
        // The claims of the batch may have turned others away.
        let networks: Vec<ObjectId> = self.waiting.keys().copied().collect();
        for network in networks {
            self.wake(network);
        }
        self.services.retry();
        self.tasks.retry();
        self.removed_networks.retry();
    }

    fn backlog(&self) -> Option<(&'static str, usize)> {
        Some(("allocator", [&self.services, &self.tasks, &self.removed_networks].into_iter().map(Dirty::backlog).sum()))
    }

    fn next_deadline(&self) -> Option<u64> {
        [&self.services, &self.tasks, &self.removed_networks].into_iter().filter_map(Dirty::next_deadline).min()
    }
}

impl Allocator {
    fn replace(&mut self, state: &State, old: impl Iterator<Item = Holding>, new: impl Iterator<Item = Holding>) {
        for holding in new {
            self.ledger.hold(holding);
        }
        for holding @ (network, ..) in old {
            if self.ledger.release(holding) {
                self.wake(network);
                self.removed_networks.extend(state.network(network).filter(|it| it.pending_delete).map(|it| it.id));
            }
        }
    }

    fn wake(&mut self, network: ObjectId) {
        for (kind, id) in self.waiting.remove(&network).unwrap_or_default() {
            if kind == Kind::Service { &mut self.services } else { &mut self.tasks }.mark(id);
        }
    }
}

impl Ledger {
    fn hold(&mut self, (network, address, node): Holding) {
        self.pools.entry(network).or_default().hold(address, node);
    }

    /// Returns whether the address is free now.
    fn release(&mut self, (network, address, node): Holding) -> bool {
        self.pools.get_mut(&network).is_some_and(|pool| pool.release(address, node))
    }

    /// Claims `address`, or else the next free one.
    fn claim(&mut self, network: &Network, address: Option<Ipv4Addr>, node: Option<NodeId>) -> Option<String> {
        let address = address.or_else(|| self.pools.entry(network.id).or_default().next_free(network))?;
        self.hold((network.id, address, node));
        self.claims.push((network.id, address, node));
        Some(format!("{address}/{}", networks::subnet(network)?.prefix_len()))
    }

    /// Gives up all claims but the first `keep`.
    fn release_claims(&mut self, keep: usize) {
        for holding in self.claims.split_off(keep) {
            self.release(holding);
        }
    }

    /// Returns the networks that had no address for it.
    fn reconcile_service(&mut self, state: &State, service: &Service, batch: &mut Batch) -> Vec<ObjectId> {
        let mut virtual_ips = Vec::new();
        let mut full = Vec::new();
        for network in balanced_networks(service).filter_map(|id| state.network(id)) {
            let kept = virtual_ips_of(service).iter().find(|it| it.network_id == network.id).map(|it| it.addr.clone());
            let given = match fixed_address(&service.spec, network) {
                Some(fixed) if kept.as_deref().and_then(parse_address) == Some(fixed) => kept,
                Some(fixed) if self.pools.get(&network.id).is_some_and(|pool| pool.is_held(fixed)) => None,
                Some(fixed) => self.claim(network, Some(fixed), None),
                None => kept.or_else(|| self.claim(network, None, None)),
            };
            match given {
                Some(addr) => virtual_ips.push(VirtualIp { network_id: network.id, addr }),
                None => full.push(network.id),
            }
        }
        if virtual_ips != virtual_ips_of(service) {
            let mut service = service.clone();
            service.endpoint.get_or_insert_default().virtual_ips = virtual_ips;
            batch.push(Operation::Update(service.into()));
        }
        full
    }

    /// Gives a task all its addresses or none. Returns the network that had none for it.
    fn reconcile_task(&mut self, now_ms: u64, state: &State, task: &Task, batch: &mut Batch) -> Option<ObjectId> {
        let claims = self.claims.len();
        let allocated = task.networks.iter().map(|attachment| self.allocate(state, task, attachment)).collect();
        let (full, state, message, error) = match allocated {
            Ok(attachments) => {
                batch.edit(task, TaskEdit::SetAddresses(attachments));
                return None;
            }
            Err(Refusal::Full(network, error)) => (Some(network), task.status.state, "waiting for an address", error),
            Err(Refusal::Final(error)) => (None, TaskState::Rejected, "rejected", error),
        };
        self.release_claims(claims);
        if (state, &error) != (task.status.state, &task.status.error) {
            let timestamp = Timestamp(now_ms);
            let message = message.to_owned();
            let status = TaskStatus { timestamp, state, message, error, ..TaskStatus::default() };
            batch.edit(task, TaskEdit::SetStatus(status.into()));
        }
        full
    }

    fn allocate(
        &mut self,
        state: &State,
        task: &Task,
        asked: &NetworkAttachment,
    ) -> Result<NetworkAttachment, Refusal> {
        let id = asked.network_id;
        let node = task.node_id;
        let network = networks::get(state, id).ok_or_else(|| Refusal::Final(format!("network {id} was removed")))?;
        let full = || {
            let subnet = networks::subnet(&network).unwrap_or_default();
            Refusal::Full(id, format!("network {} has no free address in {subnet}", network.name()))
        };
        let pool = self.pools.entry(id).or_default();
        let configs = task.spec.networks.iter().filter(|config| config.target == id);
        let wanted = configs.flat_map(|config| &config.addresses).find_map(|text| parse_address(text));
        if let Some(address) = wanted.filter(|address| !pool.can_give(&network, *address)) {
            return Err(Refusal::Final(format!("address {address} is not free in network {}", network.name())));
        }
        let of_node = node.and_then(|node| pool.of_node(node));
        let mut attachment = asked.clone();
        attachment.addresses = vec![self.claim(&network, wanted, None).ok_or_else(full)?];
        let of_node = self.claim(&network, of_node, node).ok_or_else(full)?;
        attachment.driver_options.insert(NODE_ADDRESS_OPTION.to_owned(), of_node);
        Ok(attachment)
    }
}

/// Ends the attachment of a standalone container when its network is removed, and deletes one that has ended.
fn tidy_attachment(clock: &Clock, state: &State, task: &Task, batch: &mut Batch) -> Option<u64> {
    if task.owner_id().is_some() || !task.is_wanted() {
        return None;
    }
    let delete_at_ms = task.status.state.is_terminal().then(|| clock.updated_ms(task) + ENDED_ATTACHMENT_MS);
    let has_lost_network = task.networks.iter().any(|it| networks::get(state, it.network_id).is_none());
    if delete_at_ms.map_or(has_lost_network, |at_ms| at_ms <= clock.now_ms()) {
        batch.edit(task, TaskEdit::SetDesiredState(TaskState::Remove));
        return None;
    }
    delete_at_ms
}

fn is_due(task: &Task) -> bool {
    task.status.state == TaskState::Assigned && task.is_wanted() && lacks_addresses(task)
}

fn has_right_virtual_ips(state: &State, service: &Service) -> bool {
    let is_wanted = |given: &VirtualIp| {
        let fixed = state.network(given.network_id).and_then(|network| fixed_address(&service.spec, network));
        fixed.is_none() || fixed == parse_address(&given.addr)
    };
    let given = virtual_ips_of(service);
    balanced_networks(service).eq(given.iter().map(|it| it.network_id)) && given.iter().all(is_wanted)
}

fn held_by_service(service: &Service) -> impl Iterator<Item = Holding> {
    virtual_ips_of(service).iter().filter_map(|it| Some((it.network_id, parse_address(&it.addr)?, None)))
}

fn held_by_task(task: &Task) -> Vec<Holding> {
    let mut held = Vec::new();
    if task.status.state.is_terminal() {
        return held;
    }
    for attachment in overlays_of(task) {
        if let Some((own, of_node)) = networks::addresses(attachment) {
            held.push((attachment.network_id, own, None));
            held.push((attachment.network_id, of_node, task.node_id));
        }
    }
    held
}

/// Whoever asked for an attachment has this long to read why it ended.
const ENDED_ATTACHMENT_MS: u64 = 60_000;

//! Keeps the engine's networks and the shim's state in step with the node's overlays and tasks.
//!
//! The thread `overlays` sends the state to the shim, and the thread `bridges` removes networks from the engine. They are two,
//! with a lock each, so that a slow engine does not delay a change of backends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use super::bridges::{self, Bridge, Bridges, Gateway};
use super::settings::EngineNameSettings;
use super::{Member, mtu};
use crate::docker::engine::{Engine, EngineError};
use crate::docker::start::Obstacle;

use crate::executor::{Detach, NodeInfo};
use crate::network::driver::{Feed, NetworksClient};
use crate::network::state::{Container, NetworkErrors, NetworkState, Resolver, has_link_to_host, is_cut_off};
use crate::shim::ShimHandle;
use crate::shim::layout::Layout;
use skep_base::sys::mutex::lock;
use skep_base::sys::thread::{self, Thread};
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::workload::details::TaskCause;
use skep_base::types::workload::network::Overlay;
use skep_base::types::workload::outside::{Confinement, OPEN_DRILL};
use skep_base::types::{NodeId, ObjectId};

#[derive(Debug)]
pub struct Shared {
    pub bridges: Bridges,
    pub settings: EngineNameSettings,
    node: NodeId,
    listen_ip: IpAddr,
    shim: ShimHandle,
    pub client: NetworksClient,
    /// Never held while something blocks.
    state: Mutex<State>,
    changed: Condvar,
    /// Held while the engine's networks change.
    engine_turn: Mutex<()>,
    /// What the shim was last sent, with its answer. Held during a call, and taken after `engine_turn`.
    sent: Mutex<Feed>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the managers have sent them. Until then the shim keeps those that it has.
    overlays: Option<Vec<Overlay>>,
    /// The tasks that have joined their overlays and have not been released.
    members: BTreeMap<ObjectId, Member>,
    /// The ids of the containers of the members that are not standalone.
    containers: BTreeMap<ObjectId, String>,
    /// The network namespaces of the members' containers that run, by id.
    namespaces: BTreeMap<String, PathBuf>,
    /// The containers whose namespace must be looked up.
    started: BTreeSet<String>,
    /// The engine's networks, as last listed.
    bridges: Vec<Bridge>,
    /// The MTU that the gateway network should have, and when to find it again.
    usable_mtu: Option<u32>,
    mtu_at: Instant,
    engine: Option<Engine>,
    must_send: bool,
    stop: Option<Detach>,
    sweeper: Option<Thread>,
}

/// What a container needs to know of the overlays that it has joined.
pub struct Joined {
    pub nameserver: Ipv4Addr,
    pub gateway: Option<Gateway>,
}

impl Shared {
    pub fn new(node: &NodeInfo, shim: ShimHandle) -> Self {
        Self {
            bridges: Bridges::of(node),
            settings: EngineNameSettings::of(node),
            node: node.id,
            listen_ip: node.listen_ip,
            shim,
            client: NetworksClient::new(Layout::of(&node.data_dir).network()),
            state: Mutex::default(),
            changed: Condvar::new(),
            engine_turn: Mutex::default(),
            sent: Mutex::default(),
        }
    }

    pub fn set(&self, overlays: &[Overlay]) {
        let own = overlays.iter().filter(|overlay| overlay.address_of(self.node).is_some()).cloned().collect();
        self.update(|state| state.overlays = Some(own));
    }

    /// Goes on with the overlays that the shim has, unless the managers have sent any.
    pub fn resume(&self) {
        if lock(&self.state).overlays.is_none() {
            let saved = self.client.saved_state();
            self.update(|state| _ = state.overlays.get_or_insert(saved.overlays));
        }
    }

    pub fn adopt(self: &Arc<Self>, engine: &Engine, members: &[Member]) -> Result<(), EngineError> {
        self.settings.expire();
        let _turn = lock(&self.engine_turn);
        self.list(engine)?;
        // Later lists of members may be older than what is known here.
        if lock(&self.state).engine.is_none() {
            let members: Vec<&Member> = members.iter().filter(|member| member.needs_bridges()).collect();
            self.update(|state| state.members = members.iter().map(|it| (it.task, (*it).clone())).collect());
            members.iter().flat_map(|it| &it.standalone).try_for_each(|it| self.find_namespace(engine, it))?;
            if !lock(&self.state).bridges.is_empty() {
                self.settings.clean_up(engine);
                for (task, container) in bridges::task_containers(engine, self.node)? {
                    if members.iter().any(|member| member.task == task) {
                        self.set_container(task, &container);
                        self.find_namespace(engine, &container)?;
                    }
                }
            }
            let sender = self.clone();
            let sweeper = self.clone();
            thread::spawn("overlays", move || sender.run_sender())?;
            let sweeper = thread::spawn("bridges", move || sweeper.run_sweeper())?;
            self.update(|state| state.sweeper = Some(sweeper));
        }
        self.update(|state| {
            // The event of a start may have been missed.
            if state.engine.replace(engine.clone()).is_some() {
                let containers = state.members.values().filter_map(|member| state.container_of(member));
                state.started = containers.cloned().collect();
            }
            state.mtu_at = Instant::default();
        });
        Ok(())
    }

    /// `read` must not block.
    pub fn with_overlays<T>(&self, read: impl FnOnce(&[Overlay]) -> T) -> T {
        read(lock(&self.state).overlays.as_deref().unwrap_or_default())
    }

    /// The tasks of a standalone container.
    pub fn members_of(&self, container: &str) -> Vec<Member> {
        lock(&self.state).members.values().filter(|it| it.standalone.as_deref() == Some(container)).cloned().collect()
    }

    /// Before the container of a member starts.
    pub fn set_container(&self, task: ObjectId, container: &str) {
        lock(&self.state).containers.insert(task, container.to_owned());
    }

    /// See [`bridges::chosen_names`].
    pub fn chosen_names(&self) -> Vec<String> {
        bridges::chosen_names(lock(&self.state).overlays.as_deref().unwrap_or_default(), self.node)
    }

    /// A container gets a new namespace each time it starts.
    pub fn on_start(&self, container: &str) {
        if lock(&self.state).has_container(container) {
            self.update(|state| state.started.extend([container.to_owned()]));
        }
    }

    pub fn find_namespace(&self, engine: &Engine, container: &str) -> Result<(), EngineError> {
        let found = bridges::namespace(engine, container)?;
        self.update(|state| match found {
            Some(path) if state.has_container(container) => {
                state.namespaces.insert(container.to_owned(), path.into());
            }
            _ => drop(state.namespaces.remove(container)),
        });
        Ok(())
    }

    /// Creates the engine's networks that a task needs, and keeps them until it leaves.
    pub fn join(&self, engine: &Engine, member: &Member) -> Result<Joined, Obstacle> {
        if engine.is_podman && !member.has_overlays() {
            return Err(Obstacle::Reject(format!(
                "a drill needs Docker or `--containers builtin` to cut a task off, and the node has {}; `{OPEN_DRILL}` \
                 starts the task with a way out",
                engine.name
            )));
        }
        if engine.is_podman {
            return Err(Obstacle::Reject(format!(
                "overlay networks need Docker or `--containers builtin`, and the node has {}",
                engine.name
            )));
        }
        let overlays = lock(&self.state).overlays_of(member, self.node);
        let overlays = overlays.ok_or_else(|| {
            Obstacle::Wait(TaskCause::Waiting, "waiting for the addresses of its networks".to_owned())
        })?;
        let gateway = lock(&self.state).gateway_of(member);
        let first = overlays.first().map(|(overlay, _)| overlay);
        let _turn = lock(&self.engine_turn);
        self.list(engine)?;
        // First, because it makes Docker 27.3 and later load `br_netfilter`, which turns itself on in existing namespaces.
        if let Some(gateway) = gateway
            && let Some(created) = self.ensure_gateway(engine, gateway, first)?
        {
            // The engine chooses its subnet, and avoids only the networks that exist.
            if overlays.iter().any(|(overlay, _)| created.has_addresses_of(overlay.net())) {
                self.remove(engine, &created)?;
            }
        }
        for (overlay, router) in &overlays {
            self.ensure_bridge(engine, overlay, *router)?;
        }
        if let Some(gateway) = gateway {
            self.ensure_gateway(engine, gateway, first)?;
        }
        self.update(|state| drop(state.members.insert(member.task, member.clone())));
        Ok(Joined { nameserver: overlays.first().map_or(Ipv4Addr::UNSPECIFIED, |(_, router)| *router), gateway })
    }

    /// Returns when the shim routes and resolves for a task that has joined.
    pub fn confirm(&self, member: &Member) -> Result<(), Obstacle> {
        let errors = self.send(false)?;
        let mut ids = member.addresses().map(|(network, _)| network).chain([member.task]);
        if let Some(error) = ids.find_map(|id| errors.get(&id)) {
            let network = if member.has_overlays() { "overlay network" } else { "network" };
            return Err(Obstacle::Reject(format!("cannot set up its {network}: {error}")));
        }
        let gateway = lock(&self.state).gateway_of(member);
        if gateway == Some(Gateway::Closed) {
            self.client.check_cut_off(member.task)?;
        }
        Ok(())
    }

    pub fn leave(&self, engine: &Engine, task: ObjectId) -> Result<(), EngineError> {
        self.update(|state| {
            let container = state.members.remove(&task).and_then(|member| member.standalone);
            let container = state.containers.remove(&task).or(container);
            container.filter(|it| !state.has_container(it)).and_then(|it| state.namespaces.remove(&it));
        });
        self.sweep(engine)
    }

    /// Ends the threads. A node that leaves the swarm removes its networks first.
    pub fn stop(&self, detach: Detach) {
        let mut sweeper = None;
        self.update(|state| {
            if *state.stop.get_or_insert(detach) == Detach::RemoveTasks {
                state.overlays = Some(Vec::new());
                sweeper = state.sweeper.take();
            }
        });
        if sweeper.is_some_and(|thread| !thread.join(LEAVE_PATIENCE)) {
            warn!("some networks of this node were not removed; `docker network ls` shows them");
        }
    }

    /// Returns the gateway network if it was created. A node that cannot build the overlay gets none.
    fn ensure_gateway(
        &self,
        engine: &Engine,
        gateway: Gateway,
        overlay: Option<&Overlay>,
    ) -> Result<Option<Bridge>, Obstacle> {
        let name = self.bridges.gateway_name(gateway);
        let find = || lock(&self.state).bridges.iter().find(|bridge| bridge.name == name).cloned();
        if find().is_some() {
            return Ok(None);
        }
        if let Some(overlay) = overlay {
            self.call(|client| client.probe(self.node, overlay))?.into_result()?;
        }
        let mtu = self.find_mtu(engine)?;
        self.bridges.create_gateway(engine, gateway, mtu).map_err(|error| refused("the gateway network", error))?;
        self.list(engine)?;
        Ok(find())
    }

    /// A bridge in the way belongs to a removed network, or is from a time when the node had another address.
    fn ensure_bridge(&self, engine: &Engine, overlay: &Overlay, router: Ipv4Addr) -> Result<(), Obstacle> {
        let name = self.bridges.name(overlay.id);
        let subnet = overlay.net();
        let found = lock(&self.state).bridges.clone();
        if found.iter().any(|bridge| bridge.name == name && bridge.router == Some(router)) {
            return Ok(());
        }
        let mtu = self.call(|client| client.probe(self.node, overlay))?.into_result()?;
        for bridge in found.iter().filter(|bridge| bridge.overlaps(subnet)) {
            if lock(&self.state).has_members(bridge) {
                let whose = if bridge.name == name { "earlier tasks on" } else { "tasks of a removed network in" };
                return Err(Obstacle::Wait(
                    TaskCause::Waiting,
                    format!("waiting for {whose} the subnet {subnet} to stop"),
                ));
            }
            self.remove(engine, bridge)?;
        }
        let created = self.bridges.create(engine, overlay, router, mtu);
        created.map_err(|error| refused(&format!("network {} with the subnet {subnet}", overlay.name), error))?;
        Ok(self.list(engine)?)
    }

    fn find_mtu(&self, engine: &Engine) -> Result<u32, EngineError> {
        let advertised = lock(&self.state).advertised(self.node);
        let mtu = mtu::usable(engine, &advertised.into_iter().chain([self.listen_ip]).collect::<Vec<_>>())?;
        self.update(|state| {
            state.usable_mtu = Some(mtu);
            state.mtu_at = monotonic() + MTU_INTERVAL;
        });
        Ok(mtu)
    }

    /// The gateway network may be older than a change of the links or of the engine's setting.
    fn follow_mtu(&self, engine: &Engine) -> Result<(), EngineError> {
        let is_due =
            |state: &State| state.overlays.is_some() && state.gateway().is_some() && monotonic() >= state.mtu_at;
        let is_due = is_due(&lock(&self.state));
        if is_due { self.find_mtu(engine).map(drop) } else { Ok(()) }
    }

    fn list(&self, engine: &Engine) -> Result<(), EngineError> {
        let bridges = self.bridges.list(engine)?;
        self.update(|state| state.bridges = bridges);
        Ok(())
    }

    /// The shim lets go of the bridge first.
    fn remove(&self, engine: &Engine, bridge: &Bridge) -> Result<(), EngineError> {
        self.update(|state| state.bridges.retain(|other| other != bridge));
        if let Err(error) = self.send(false) {
            debug!("the shim was not told of a removed network: {error}");
        }
        bridge.remove(engine).inspect_err(|_| self.update(|state| state.bridges.push(bridge.clone())))
    }

    /// Removes the networks that nothing needs. One that somebody else's container runs on is tried again later.
    fn sweep(&self, engine: &Engine) -> Result<(), EngineError> {
        // Most tasks that end need not wait for a start whose call hangs.
        if lock(&self.state).unused().next().is_none() {
            return Ok(());
        }
        let _turn = lock(&self.engine_turn);
        let mut tried = BTreeSet::new();
        loop {
            let next = lock(&self.state).unused().find(|bridge| !tried.contains(&bridge.name)).cloned();
            let Some(bridge) = next else { return Ok(()) };
            match self.remove(engine, &bridge) {
                Err(EngineError::Refused { message, .. }) => debug!("network {} stays: {message}", bridge.name),
                result => result?,
            }
            tried.insert(bridge.name);
        }
    }

    /// Returns the shim's errors. `repeats` sends an unchanged state too, in case the shim is a new one.
    fn send(&self, repeats: bool) -> io::Result<NetworkErrors> {
        let mut sent = lock(&self.sent);
        let Some(mut state) = lock(&self.state).for_shim(self.node) else { return Ok(NetworkErrors::new()) };
        state.nameservers = self.settings.get().nameservers.unwrap_or_default();
        sent.set(&state, repeats);
        sent.send(&self.client, &|state| self.call(|client| client.apply(state)))
    }

    /// Starts a shim if none answers.
    fn call<T>(&self, request: impl Fn(&NetworksClient) -> io::Result<T>) -> io::Result<T> {
        self.shim.with_shim(|| request(&self.client))
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        state.must_send = true;
        self.changed.notify_all();
    }

    /// Waits until `is_due`, a stop, or the end of an interval. Returns whether it was the interval.
    fn wait(&self, is_due: impl Fn(&State) -> bool) -> bool {
        let is_idle = |state: &mut State| state.stop.is_none() && !is_due(state);
        let waited = self.changed.wait_timeout_while(lock(&self.state), INTERVAL, is_idle);
        waited.expect("no code panics while it holds this lock").1.timed_out()
    }

    fn run_sender(&self) {
        let mut repeats = false;
        while lock(&self.state).stop.is_none() {
            lock(&self.state).must_send = false;
            if let Err(error) = self.send(repeats) {
                debug!("the shim was not sent the networks: {error}");
            }
            repeats = self.wait(|state| state.must_send);
        }
    }

    fn run_sweeper(&self) {
        let mut is_stuck = false;
        loop {
            // What the last round could not do waits for the interval.
            self.wait(|state| !state.started.is_empty() || (!is_stuck && state.unused().next().is_some()));
            let (engine, stop, started) = {
                let mut state = lock(&self.state);
                (state.engine.clone(), state.stop, std::mem::take(&mut state.started))
            };
            if let Some(engine) = engine
                && stop != Some(Detach::KeepTasks)
            {
                let found = started.iter().try_for_each(|container| self.find_namespace(&engine, container));
                let swept = found.and_then(|()| self.sweep(&engine));
                swept.and_then(|()| self.follow_mtu(&engine)).unwrap_or_else(|error| debug!("networks: {error}"));
            }
            if stop.is_some() {
                return;
            }
            is_stuck = lock(&self.state).unused().next().is_some();
        }
    }
}

impl State {
    /// Each with the node's address on it. `None` if one is missing, or if the managers have sent no list yet.
    fn overlays_of(&self, member: &Member, node: NodeId) -> Option<Vec<(Overlay, Ipv4Addr)>> {
        if member.needs_bridges() && self.overlays.is_none() {
            return None;
        }
        let find = |(id, _)| {
            let overlay = self.overlays.iter().flatten().find(|overlay| overlay.id == id)?;
            Some((overlay.clone(), overlay.address_of(node)?))
        };
        member.addresses().map(find).collect()
    }

    /// Returns the gateway network of a member. While its overlays are unknown, a member that may be cut off is.
    fn gateway_of(&self, member: &Member) -> Option<Gateway> {
        if !member.needs_bridges() {
            return None;
        }
        let find = |(id, _)| self.overlays.iter().flatten().find(|overlay| overlay.id == id);
        let Some(overlays) = member.addresses().map(find).collect::<Option<Vec<_>>>() else {
            return (member.confinement != Confinement::UnlessPublished).then_some(Gateway::Closed);
        };
        if is_cut_off(member.confinement, &overlays, member.publishes_ports) {
            Some(Gateway::Closed)
        } else {
            has_link_to_host(&overlays, member.publishes_ports).then_some(Gateway::Open)
        }
    }

    fn container_of<'a>(&'a self, member: &'a Member) -> Option<&'a String> {
        member.standalone.as_ref().or_else(|| self.containers.get(&member.task))
    }

    fn has_container(&self, container: &str) -> bool {
        self.members.values().any(|member| self.container_of(member).is_some_and(|id| id == container))
    }

    /// Returns the gateway network with the largest MTU.
    fn gateway(&self) -> Option<&Bridge> {
        self.bridges.iter().filter(|bridge| bridge.overlay.is_none()).max_by_key(|bridge| bridge.mtu)
    }

    fn advertised(&self, node: NodeId) -> Option<IpAddr> {
        self.overlays.iter().flatten().flat_map(|overlay| &overlay.nodes).find(|it| it.id == node)?.host.parse().ok()
    }

    fn has_members(&self, bridge: &Bridge) -> bool {
        self.members.values().flat_map(Member::addresses).any(|(network, _)| Some(network) == bridge.overlay)
    }

    /// The gateways go with the last overlay, unless a task has only a gateway.
    fn unused(&self) -> impl Iterator<Item = &Bridge> {
        self.bridges.iter().filter(|bridge| match bridge.overlay {
            Some(id) => !self.overlays.iter().flatten().any(|overlay| overlay.id == id) && !self.has_members(bridge),
            None => {
                self.bridges.iter().all(|other| other.overlay.is_none())
                    && self.members.values().all(Member::has_overlays)
            }
        })
    }

    fn for_shim(&self, node: NodeId) -> Option<NetworkState> {
        let has_bridge = |overlay: &&Overlay| self.bridges.iter().any(|bridge| bridge.overlay == Some(overlay.id));
        let resolver = |member: &Member| match &member.standalone {
            Some(container) => Some(Resolver::Engine { namespace: self.namespaces.get(container)?.clone() }),
            None if member.nameservers.is_empty() => None,
            None => Some(Resolver::Servers(member.nameservers.iter().filter_map(|it| it.parse().ok()).collect())),
        };
        let container = |member: &Member| Container {
            namespace: self.container_of(member).and_then(|id| self.namespaces.get(id)).cloned(),
            standalone: member.standalone.clone(),
            first_network: member.addresses().next().map(|(network, _)| network),
            nameservers: member.nameservers.clone(),
            publishes_ports: member.publishes_ports,
            resolves_self: member.resolves_self,
        };
        let is_closed = |member: &&Member| self.gateway_of(member) == Some(Gateway::Closed);
        Some(NetworkState {
            listen_ip: None,
            cut_off: self.members.values().filter(is_closed).map(|member| member.task).collect(),
            node,
            containers: self.members.values().map(|member| (member.task, container(member))).collect(),
            nameservers: Vec::new(),
            is_builtin: false,
            sandboxes: BTreeMap::new(),
            gateway_mtu: self.usable_mtu.filter(|mtu| self.gateway().is_some_and(|gateway| gateway.mtu > *mtu)),
            overlays: self.overlays.as_ref()?.iter().filter(has_bridge).cloned().collect(),
            resolvers: self.members.values().filter_map(|member| Some((member.task, resolver(member)?))).collect(),
        })
    }
}

fn refused(what: &str, error: EngineError) -> Obstacle {
    match error {
        EngineError::Refused { message, .. } => Obstacle::Reject(format!("the engine cannot create {what}: {message}")),
        EngineError::Unreachable(_) => Obstacle::Engine(error),
    }
}

/// How often the state is repeated to the shim, and a network that could not be removed is tried again.
const INTERVAL: Duration = Duration::from_secs(2);
const MTU_INTERVAL: Duration = Duration::from_secs(60);
const LEAVE_PATIENCE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::NetworkAttachment;

    fn bridge(overlay: Option<u128>) -> Bridge {
        Bridge { name: format!("{overlay:?}"), overlay: overlay.map(ObjectId), subnet: None, router: None, mtu: 1500 }
    }

    fn overlay(id: u128) -> Overlay {
        Overlay::sample().with_id(ObjectId(id)).with_name(String::new())
    }

    #[test]
    fn a_bridge_stays_while_it_is_listed_or_has_a_task_and_the_gateway_goes_last() {
        let addresses = vec!["10.0.1.5/24".to_owned()];
        let networks = vec![NetworkAttachment { network_id: ObjectId(2), addresses, ..NetworkAttachment::default() }];
        let mut state = State {
            overlays: Some(vec![overlay(1)]),
            members: [(ObjectId(9), Member { networks, ..Member::default() })].into(),
            bridges: [None, Some(1), Some(2), Some(3)].map(bridge).into(),
            ..State::default()
        };
        assert_eq!(state.unused().collect::<Vec<_>>(), [&bridge(Some(3))]);
        state.bridges.truncate(1);
        assert_eq!(state.unused().collect::<Vec<_>>(), [&bridge(None)]);
    }

    #[test]
    fn the_shim_limits_a_gateway_network_only_if_its_mtu_is_too_large() {
        let mut state = State { overlays: Some(Vec::new()), bridges: vec![bridge(None)], ..State::default() };
        for (usable, expected) in [(1400, Some(1400)), (1500, None)] {
            state.usable_mtu = Some(usable);
            assert_eq!(state.for_shim(NodeId(1)).unwrap().gateway_mtu, expected);
        }
    }

    #[test]
    fn the_shim_hears_nothing_before_the_managers_and_then_only_of_overlays_with_a_bridge() {
        let mut state = State { bridges: vec![bridge(Some(2))], ..State::default() };
        assert_eq!(state.for_shim(NodeId(1)), None);
        state.overlays = Some(vec![overlay(1), overlay(2)]);
        assert_eq!(state.for_shim(NodeId(1)).unwrap().overlays, [overlay(2)]);
    }
}

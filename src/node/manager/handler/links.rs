//! Handles events on the links to other managers: hellos, rejections, connection changes and pings.

use super::*;
use crate::manager::stale_lineage::tasks_patience;
use skep_base::codec::envelope;
use skep_base::sys::entropy::{Entropy as _, OsEntropy};
use skep_base::types::ChangeId;
use skep_base::types::api::OLDEST_LEVEL;
use skep_base::types::record::{Record as _, ReportedRecord};
use skep_base::types::workload::backup::Standby;
use skep_base::types::workload::wire::NodeReport;
use skep_manager::backup::standby;
use skep_manager::level;
use skep_transport::access::EXPIRED_HINT;

/// How long this node must be leaderless before it stops because of a rejection by a manager whose node id is unknown,
/// such as one from `--peer`.
const TRUST_REJECTION_AFTER_MS: u64 = 10_000;
/// A larger change of a peer's clock offset is no drift.
const CLOCK_JUMP_MS: u64 = 60_000;

impl NodeHandler {
    pub(super) fn peer_greeted(&mut self, caller: &Caller, hello: &Hello, is_heard: bool) -> Result<(), Status> {
        let Some(member) = &self.member else { return Ok(()) };
        let greeting = Greeting { hello, is_heard };
        let verdict =
            member.store.view(|state| self.greetings.judge(monotonic(), caller, greeting, state, member.lineage));
        match verdict {
            Verdict::Welcome => {}
            Verdict::WelcomeNew(peers) => {
                // If the queue is full, `peers.json` misses this boot counter. A rolled-back peer can still be detected
                // by its shortened log.
                let _ = member.jobs.try_send(Job::Remember(peers));
            }
            Verdict::Refused(status) => return Err(status),
        }
        if let Err(status) = member.store.view(|state| level::admit(state, hello.node_id, hello.feature_level)) {
            // Among older managers this one has no leader, and `skep status` must say why.
            if hello.feature_level < OLDEST_LEVEL {
                let told = format!("{status}{}", in_brackets(&status.hint));
                self.refusals.insert(Some(hello.node_id), (monotonic(), told));
            }
            return Err(status);
        }
        member.requests.service().workloads.levels.note(hello.node_id, hello.feature_level);
        self.peers_revision = self.peers_revision.max(hello.revision);
        let known = self.peers.iter().find(|peer| peer.node_id == hello.node_id);
        if known.is_some_and(|peer| peer.addr != hello.advertise) && !hello.advertise.is_empty() {
            self.met.insert(hello.node_id, hello.advertise.clone());
            self.hints.insert(hello.node_id, hello.advertise.clone());
        }
        Ok(())
    }

    /// Turns away the nodes that a swarm on standby does not serve. `skep status` names the former workers among them.
    pub(super) fn check_standby(&mut self, node: NodeId, out: &mut Outbox) -> Result<(), Status> {
        let Some(member) = &self.member else { return Ok(()) };
        let name = |state: &skep_consensus::store::State| {
            Some(state.node(node).filter(|it| it.role == Role::Worker)?.description.hostname.clone())
        };
        let Some(status) = member.store.view(|state| standby::refusal(state, node)) else {
            if self.refusals.contains_key(&Some(node)) && member.store.view(name).is_some() {
                self.refusals.remove(&Some(node));
            }
            return Ok(());
        };
        if let Some(name) = member.store.view(name) {
            let told = format!(
                "the former worker {name} is alive, and is turned away; unless this is a drill, `skep backup resume \
                 --keep {name}` takes it back with its volumes"
            );
            self.refusals.insert(Some(node), (monotonic(), told));
        }
        if let Some(standby) = member.store.view(|state| standby::with_living(state, node)) {
            self.report_standby(&standby, out);
        }
        Err(status)
    }

    /// Asks the leader to store the record. Nobody waits for the answer, because the worker's next call repeats the report.
    fn report_standby(&mut self, standby: &Standby, out: &mut Outbox) {
        let now = monotonic();
        let record = ReportedRecord { kind: Standby::KIND.to_owned(), json: standby.to_json() };
        let report = NodeReport::Record { change: ChangeId(OsEntropy.next_u128()), record };
        let Identity { node_id, cluster_id, .. } = self.identity;
        let request = Incoming {
            stream: StreamId { connection: IN_PROCESS, stream: self.own_token() as u32 },
            caller: Caller::Node { node_id, role: Role::Manager, cluster_id, expired: false },
            addr: self.identity.advertise.clone(),
            forwarded: false,
            call: Call::Report,
            deadline: now + Duration::from_millis(OWN_DEADLINE_MS.into()),
            body: envelope::encode_v2(&report).into(),
        };
        self.drive(now, Event::Request(request), out);
    }

    /// Lets `skep status` name a node that runs and is refused for its certificate. It would otherwise look dead.
    pub(super) fn note_refused_renewal(&mut self, now: Instant, caller: &Caller) {
        let (Some(member), &Caller::Node { node_id, expired, .. }) = (&self.member, caller) else { return };
        let describe = |state: &State| {
            let node = state.node(node_id)?;
            let status = ca::expiry::check_renewal(state.cluster()?, node, wall_ms()).err()?;
            let name = &node.description.hostname;
            Some(format!("a machine runs as node {name}, and is refused: {status}{}", in_brackets(&status.hint)))
        };
        if expired && let Some(told) = member.store.view(describe) {
            self.refusals.insert(Some(node_id), (now, told));
        }
    }

    /// Handles a manager's rejection of this node. `peer` is `None` if the manager is known only by address.
    pub(super) fn peer_refused_us(&mut self, peer: Option<NodeId>, status: &Status) {
        let Some(member) = &self.member else { return };
        let by = peer.map_or_else(|| "a manager".to_owned(), |peer| format!("manager {peer}"));
        // A failed handshake has no meaning, so only a manager that this node's roots have verified can turn it away.
        let meaning = Greetings::meaning(status);
        if self.leadership.leader.is_none() && meaning.as_ref().is_some_and(|meaning| *meaning != Stopped::Demoted) {
            member.requests.service().workloads.set_turned_away(true);
        }
        match meaning {
            Some(Stopped::Outlived(why)) => self.stale_lineage(monotonic(), peer, &by, why),
            // Do not stop yet. The rejecting address may belong to a removed manager whose certificate is still valid.
            // If this node had really been removed or rolled back, it would have no leader.
            Some(_) if peer.is_none() && self.raft.report().leaderless_ms < TRUST_REJECTION_AFTER_MS => {
                warn!("{by} rejected this node: {status}; ignored while there is a leader");
            }
            // The rejection arrives on every link; act on it once.
            Some(_) if self.stop.is_stopped() => {}
            Some(stopped) => {
                // A demotion is routine, not an error.
                let level = if stopped == Stopped::Demoted { log::Level::Info } else { log::Level::Error };
                log!(level, "{by} rejected this node: {status}");
                self.stop.stop(stopped);
            }
            None => {
                if status.hint == EXPIRED_HINT {
                    self.accept_expiry();
                }
                let now = monotonic();
                let told = format!("{by} rejected this node: {status}{}", in_brackets(&status.hint));
                let known = self.refusals.insert(peer, (now, told.clone()));
                // The peer is redialled continually, so do not log repeats.
                if known.is_none_or(|(at, before)| before != told || now.since(at) > REFUSAL_TTL) {
                    warn!("{told}");
                }
            }
        }
    }

    /// Greets a manager of this swarm that answers at a member's address and is no member, to hear whether it refuses this
    /// node. The members may all have been replaced since, or the swarm restored on another machine.
    pub(super) fn greet_stranger(&mut self, manager: NodeId, addr: &str, out: &mut Outbox) {
        let is_known = manager == self.identity.node_id || self.peers.iter().any(|member| member.node_id == manager);
        if is_known || self.member.is_none() || self.leadership.leader.is_some() || self.greeting.is_some() {
            return;
        }
        let token = self.own_token();
        self.greeting = Some(token);
        out.commands.push(Command::Call {
            token,
            to: Target::Address(manager, addr.to_owned()),
            call: Call::Health,
            deadline_ms: OWN_DEADLINE_MS,
            forwarded: None,
            body: Bytes::new(),
        });
    }

    /// Believes a peer that this manager's certificate has expired, so that the agent renews it. A manager whose clock is
    /// behind gets no link over which it could learn the time. With a leader, the peer's own clock is the wrong one.
    fn accept_expiry(&self) {
        let identity = self.own.identity();
        if self.leadership.leader.is_none() && !identity.is_expired(self.own.now_ms()) {
            self.own.set_managers_time(identity.not_after_ms.saturating_add(1000));
        }
    }

    /// Lets this manager judge its certificate by the median clock of the others, who are the ones that check it.
    fn follow_peers_clocks(&self) {
        let measured = self.links.values().filter(|link| link.alive && link.rtt_us > 0);
        let mut offsets: Vec<i64> = measured.map(|link| link.clock_offset_ms).collect();
        offsets.sort_unstable();
        if let Some(offset_ms) = offsets.get(offsets.len().saturating_sub(1) / 2) {
            self.own.set_managers_time(wall_ms().saturating_add_signed(*offset_ms));
        }
    }

    /// Handles a rejection by a manager of a newer lineage.
    fn stale_lineage(&mut self, now: Instant, peer: Option<NodeId>, by: &str, why: String) {
        let leaderless = Duration::from_millis(self.raft.report().leaderless_ms);
        if let Some(member) = &self.member
            && self.leadership.leader.is_none()
        {
            let profile = member.store.view(|state| Some(state.cluster()?.spec.raft.profile)).unwrap_or_default();
            member.requests.service().workloads.stop_tasks_at(now + tasks_patience(profile).saturating_sub(leaderless));
        }
        match self.stale_lineage.rejected(now, peer, &why, leaderless) {
            Reaction::Stop => {
                error!("{by} rejected this node: {why}");
                self.stop.stop(Stopped::Outlived(why));
            }
            Reaction::Log => error!(
                "{by} rejected this node: {why}; this node keeps running. To use that swarm, stop this manager, \
                 stop the node's tasks (`skep shim --stop --data-dir DIR`), move its data directory away (keep it: \
                 it holds the node's volumes) and start it with --join HOST:PORT and a token of that swarm; \
                 otherwise stop that swarm's managers"
            ),
            Reaction::Continue => {}
        }
    }

    /// Dials a member that cannot be reached at the address where it has just answered. A router may hand out the managers'
    /// addresses in another order, and the member list then stays wrong until they have elected a leader.
    pub(super) fn peer_found_at(&mut self, peer: NodeId, addr: &str, out: &mut Outbox) {
        let is_member = peer != self.identity.node_id && self.peers.iter().any(|member| member.node_id == peer);
        let is_alive = self.links.get(&peer).is_some_and(|link| link.alive);
        if !is_member || is_alive || self.hints.get(&peer).is_some_and(|hint| hint == addr) {
            return;
        }
        if self.met.insert(peer, addr.to_owned()).is_none_or(|before| before != addr) {
            info!("member {peer} answers at {addr}: dialling it there");
        }
        self.hints.insert(peer, addr.to_owned());
        self.dial_peers(out);
    }

    pub(super) fn peer_connected(&mut self, peer: NodeId, out: &mut Outbox) {
        let addr = self.peers.iter().find(|member| member.node_id == peer).map(|member| member.addr.clone());
        let link = self.links.entry(peer).or_insert_with(|| LinkReport {
            node_id: peer,
            addr: String::new(),
            alive: false,
            rtt_us: 0,
            clock_offset_ms: 0,
            sync_us: 0,
            disk_low: false,
        });
        link.alive = true;
        self.refusals.remove(&Some(peer));
        self.addresses.found(peer);
        link.addr = addr.unwrap_or_default();
        self.raft.link(raft::Event::Link { node: peer, up: true, refused: false });
        self.announce(monotonic(), out);
    }

    pub(super) fn peer_disconnected(&mut self, peer: NodeId, refused: bool, out: &mut Outbox) {
        if let Some(link) = self.links.get_mut(&peer) {
            link.alive = false;
            link.rtt_us = 0;
        }
        if self.peers.iter().any(|member| member.node_id == peer) {
            self.addresses.lost(monotonic(), peer);
        }
        // Forget the peer's discovered address (its hint), which has failed, so that the address in the member list is
        // tried. Without a member list, the hint is the only address, so keep it.
        if !self.peers.is_empty() && self.hints.remove(&peer).is_some() {
            self.dial_peers(out);
        }
        self.raft.link(raft::Event::Link { node: peer, up: false, refused });
        self.announce(monotonic(), out);
    }

    pub(super) fn peer_measured(&mut self, peer: NodeId, rtt_us: u64, clock_offset_ms: i64, ping: Ping) {
        let mut has_jumped = false;
        if let Some(link) = self.links.get_mut(&peer) {
            has_jumped = link.clock_offset_ms.abs_diff(clock_offset_ms) > CLOCK_JUMP_MS;
            link.rtt_us = rtt_us;
            link.clock_offset_ms = clock_offset_ms;
            link.sync_us = ping.sync_us;
            link.disk_low = ping.disk != DiskLevel::Ok;
        }
        if has_jumped {
            // The skew decides who is admitted, so it must not wait for the next request.
            self.refreshed = None;
            self.refresh(monotonic());
        }
        self.follow_peers_clocks();
        let mark = ping.mark.map_or((Index(0), 0), |(index, sum)| (Index(index), sum));
        self.raft.link(raft::Event::Measured { node: peer, rtt_us, sync_us: ping.sync_us, mark });
        self.raft.link(raft::Event::Work { node: peer, has_work: ping.has_work });
        if self.low_disks.get(&peer).copied().unwrap_or_default() != ping.disk {
            if ping.disk == DiskLevel::Ok {
                self.low_disks.remove(&peer);
            } else {
                self.low_disks.insert(peer, ping.disk);
            }
            self.raft.link(raft::Event::PeerDisk { node: peer, level: ping.disk });
        }
    }
}

//! Handles changes of leadership and membership. Informs the `Requests` state machine, dials members at their current
//! addresses, and reports this manager's own address changes.

use std::net::SocketAddr;

use super::*;
use skep_base::sys::backoff::Backoff;
use skep_base::types::object::{Node, NodeState};

/// How long a removed member keeps its connections, so that the answer to its leave request can reach it.
const REMOVAL_GRACE: Duration = Duration::from_millis(500);
/// How long after a move the workers that have lost their manager may still be listed as ready.
const MOVE_UNSEEN_MS: u64 = 90_000;
/// The pauses before a manager reports its new address again.
const FIRST_MOVE_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_MOVE_PAUSE: Duration = Duration::from_secs(30);

impl NodeHandler {
    pub(super) fn announce(&mut self, now: Instant, out: &mut Outbox) {
        self.refreshed = None;
        self.refresh(now);
        let Some(member) = &self.member else { return };
        let context = &member.requests.service().control.context;
        let no_majority = match self.connect_grace_until {
            Some(_) => None,
            None => member.store.view(|state| control::no_majority(state, context)),
        };
        let leadership = Leadership { leader: self.leadership.leader, serving: self.leadership.serving, no_majority };
        self.drive(now, Event::Leadership(leadership), out);
        self.move_if_needed(now, out);
    }

    /// Adds the absent managers to the refusal that a valid key gets for lack of a leader. That user can read no status.
    pub(super) fn with_absent_voters(&self, mut refusal: Status) -> Status {
        if let Some(member) = &self.member
            && member.users.attendance.refusal(monotonic()).as_ref() == Some(&refusal)
        {
            let context = &member.requests.service().control.context;
            let absent = member.store.view(|state| control::absent_voters(state, context));
            if !absent.is_empty() {
                refusal.message += &format!(", and cannot reach {absent}");
            }
        }
        refusal
    }

    /// The number of changes applied to the store since the last call, if there were any and the leader is another
    /// manager on the same host.
    pub(super) fn take_nearby_changes(&mut self) -> Option<usize> {
        let before = self.nearby_revision.take();
        let leader = self.leadership.leader.filter(|leader| *leader != self.identity.node_id)?;
        let host =
            |node| self.peers.iter().find(|peer| peer.node_id == node)?.addr.rsplit_once(':').map(|(host, _)| host);
        if host(leader)? != host(self.identity.node_id)? {
            return None;
        }
        let revision = *self.nearby_revision.insert(self.member.as_ref()?.store.revision());
        usize::try_from(revision.0.saturating_sub(before?.0)).ok().filter(|changes| *changes > 0)
    }

    /// Redials the peers once an expired certificate has been renewed, and lets callers wait for the new links. The
    /// check is skipped while there is a leader, because a majority is then connected.
    pub(super) fn redial_after_renewal(&mut self, now: Instant, out: &mut Outbox) {
        if self.leadership.leader.is_some() && !self.was_expired {
            return;
        }
        let is_expired = self.own.identity().is_expired(wall_ms());
        if std::mem::replace(&mut self.was_expired, is_expired) && !is_expired {
            out.commands.push(Command::Redial);
            self.connect_grace_until = Some(now + CONNECT_GRACE);
            self.announce(now, out);
        }
    }

    pub(super) fn set_peers(&mut self, now: Instant, members: Vec<Member>, out: &mut Outbox) {
        let old = std::mem::replace(&mut self.peers, members);
        self.met.retain(|node, addr| self.peers.iter().any(|peer| peer.node_id == *node && peer.addr != *addr));
        self.removed_members.retain(|(_, member)| !self.peers.iter().any(|peer| peer.node_id == member.node_id));
        for member in old {
            if !self.peers.iter().any(|peer| peer.node_id == member.node_id) {
                self.links.remove(&member.node_id);
                self.refusals.remove(&Some(member.node_id));
                self.addresses.found(member.node_id);
                self.removed_members.push((now + REMOVAL_GRACE, member));
            }
        }
        for link in self.links.values_mut() {
            if let Some(member) = self.peers.iter().find(|member| member.node_id == link.node_id) {
                link.addr.clone_from(&member.addr);
            }
        }
        for member in &self.peers {
            let alive = self.links.get(&member.node_id).is_some_and(|link| link.alive);
            if !alive && member.node_id != self.identity.node_id {
                self.addresses.lost(now, member.node_id);
            }
        }
        self.dial_peers(out);
    }

    /// Asks a connected manager for the address of each unreachable member whose lookup is due. An address from an
    /// earlier lookup that failed is dropped. Dials then alternate between the address in the member list and the one
    /// where the member was last seen: if all managers have moved, the list stays wrong until they elect a leader.
    pub(super) fn ask_for_addresses(&mut self, now: Instant, out: &mut Outbox) {
        let connected: Vec<NodeId> = self.links.values().filter(|link| link.alive).map(|link| link.node_id).collect();
        let mut dial = false;
        for (node, asked) in self.addresses.due(now, &connected) {
            let failed = self.hints.remove(&node);
            let met = if failed.is_none() { self.met.get(&node).cloned() } else { None };
            dial |= failed.is_some() || met.is_some();
            self.hints.extend(met.map(|addr| (node, addr)));
            let member = self.peers.iter().find(|member| member.node_id == node);
            let (Some(raft_id), Some(asked)) = (member.map(|member| member.raft_id), asked) else { continue };
            let token = self.own_token();
            self.resolving.insert(token, (node, failed));
            out.commands.push(Command::Call {
                token,
                to: Target::Node(asked),
                call: Call::ResolveAddress,
                deadline_ms: OWN_DEADLINE_MS,
                forwarded: None,
                body: skep_base::codec::envelope::encode(&ResolveAddress { raft_id }).into(),
            });
        }
        if dial {
            self.dial_peers(out);
        }
    }

    /// Handles the reply to an address lookup. The reply may be stale, so it does not replace an address that another
    /// lookup found. The address that just `failed` is not retried before the one in the member list.
    pub(super) fn resolved(&mut self, node: NodeId, failed: Option<&str>, reply: Reply, out: &mut Outbox) {
        let Reply::Answer { body, .. } = reply else { return };
        let Ok(Answer::Address(addr)) = skep_base::codec::envelope::decode(&body, body.len()) else { return };
        let alive = self.links.get(&node).is_some_and(|link| link.alive);
        let known = self.peers.iter().find(|member| member.node_id == node);
        let hint = self.hints.get(&node).filter(|hint| self.met.get(&node) != Some(*hint));
        let is_known = known.is_none_or(|member| member.addr == addr) || hint.is_some();
        if alive || is_known || failed == Some(addr.as_str()) {
            return;
        }
        info!("member {node} is reported to listen at {addr}: dialling it there");
        self.hints.insert(node, addr);
        self.dial_peers(out);
    }

    /// Closes the links to removed members whose grace period has ended, and sends them the reason. A member without
    /// state cannot learn of its removal from the log, and knows no peer to ask.
    pub(super) fn close_removed_links(&mut self, now: Instant, out: &mut Outbox) {
        let (due, removed_members) =
            std::mem::take(&mut self.removed_members).into_iter().partition(|(due, _)| *due <= now);
        self.removed_members = removed_members;
        let due: Vec<(Instant, Member)> = due;
        if due.is_empty() {
            return;
        }
        let Some(member) = &self.member else { return };
        let turn_out = |state: &State| {
            let turned_out = due.iter().map(|(_, Member { node_id: node, raft_id, .. })| Command::TurnOut {
                node: *node,
                raft_id: *raft_id,
                status: taken_out(state, *node),
            });
            turned_out.collect::<Vec<_>>()
        };
        // Must precede `dial_peers`, which would close these links without giving a reason.
        out.commands.extend(member.store.view(turn_out));
        self.dial_peers(out);
    }

    /// Answers pending leave requests with success. The node may apply its own removal, and stop, before the leader's
    /// answer arrives.
    pub(super) fn answer_leaving(&mut self, now: Instant, out: &mut Outbox) {
        for stream in std::mem::take(&mut self.leaving) {
            self.drive(now, Event::Cancelled(stream), out);
            out.commands.push(Command::Answer { stream, body: control::encode(&Answer::Done), end: true });
        }
    }

    pub(super) fn dial_peers(&self, out: &mut Outbox) {
        let own = self.identity.node_id;
        let removed_members = self.removed_members.iter().map(|(_, member)| member);
        let peers = self.peers.iter().chain(removed_members).filter(|member| member.node_id != own);
        let dial = |member: &Member| {
            let addr = self.hints.get(&member.node_id).unwrap_or(&member.addr);
            (member.node_id, addr.clone())
        };
        // A manager without state has no member list, so it dials the addresses at which it has found managers
        // (`hints`).
        let found = self.hints.iter().filter(|(node, _)| self.peers.is_empty() && **node != own);
        let found = found.map(|(node, addr)| (*node, addr.clone()));
        out.commands.push(Command::Peers(peers.map(dial).chain(found).collect()));
    }

    /// The workers of a swarm's only manager have no other manager from which to learn its new address.
    pub(super) fn move_notice(&self) -> Option<String> {
        if self.peers.len() != 1 {
            return None;
        }
        let moved_ms = self.moved_ms?;
        let is_recent = wall_ms() < moved_ms + MOVE_UNSEEN_MS;
        let may_be_lost = |node: &Node| match node.status.state {
            NodeState::Down => node.meta.updated_at.0 >= moved_ms,
            _ => is_recent && node.id != self.identity.node_id,
        };
        let addr = &self.identity.advertise;
        self.member.as_ref()?.store.view(|state| state.nodes().any(may_be_lost)).then(|| {
            format!(
                "this manager has moved to {addr}: on each worker that looks for it at its former address, run `skep \
                 install --peer {addr}` (without systemd: restart skep with that flag)"
            )
        })
    }

    /// Schedules a check of the member list, whatever the outcome of the report was. The call may have been lost with
    /// the links from the former address, and the address may have changed again meanwhile.
    pub(super) fn end_move_report(&mut self, now: Instant) {
        self.moving = None;
        self.move_pause = Backoff::new(FIRST_MOVE_PAUSE, LONGEST_MOVE_PAUSE).after(self.move_pause);
        self.move_check_at = Some(now + self.move_pause);
    }

    /// Repeats the report if the check is due and the member list still differs.
    pub(super) fn check_move(&mut self, now: Instant, out: &mut Outbox) {
        if self.move_check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let own = self.peers.iter().find(|member| member.node_id == self.identity.node_id);
        if own.is_some_and(|own| own.addr == with_listed_host(&self.identity.advertise, &own.addr)) {
            self.move_pause = Duration::ZERO;
        } else {
            self.move_if_needed(now, out);
        }
    }

    /// Reports this manager's address to the leader if it differs from the member list.
    fn move_if_needed(&mut self, now: Instant, out: &mut Outbox) {
        let own = self.peers.iter().find(|member| member.node_id == self.identity.node_id);
        let (Some(own), Some(leader), None) = (own, self.leadership.leader, self.moving) else { return };
        // The leader completes a follower's wildcard address with the host that it sees. Nobody sees the leader's.
        let advertise = &self.identity.advertise;
        let is_leader = leader == self.identity.node_id;
        let addr = if is_leader { with_listed_host(advertise, &own.addr) } else { advertise.clone() };
        if own.addr == addr {
            return;
        }
        info!("this manager moved from {} to {addr}: telling the swarm", own.addr);
        self.moved_ms = Some(wall_ms());
        let token = self.own_token();
        if is_leader {
            let order = Order::SetAddress { node_id: leader, addr };
            if self.ask_raft(raft::Event::Order { token, order }) {
                self.moving = Some(token);
            } else {
                self.end_move_report(now);
            }
            return;
        }
        self.moving = Some(token);
        out.commands.push(Command::Call {
            token,
            to: Target::Node(leader),
            call: Call::SetAddress,
            deadline_ms: OWN_DEADLINE_MS,
            forwarded: None,
            body: skep_base::codec::envelope::encode(&SetAddressRequest { addr }).into(),
        });
    }
}

/// Returns `advertise`. If that names no host, as `0.0.0.0:4242`, it gets the host of the address in the member list.
fn with_listed_host(advertise: &str, listed: &str) -> String {
    match (advertise.parse::<SocketAddr>(), listed.rsplit_once(':')) {
        (Ok(own), Some((host, _))) if own.ip().is_unspecified() => format!("{host}:{}", own.port()),
        _ => advertise.to_owned(),
    }
}

pub(super) fn log_leadership(before: &raft::Leadership, after: &raft::Leadership, own: NodeId) {
    match after.leader {
        Some(leader) if leader == own && after.serving => {
            info!("this manager leads in term {}", after.term)
        }
        Some(leader) if leader != own && before.leader != Some(leader) => {
            info!("manager {leader} leads in term {}", after.term);
        }
        None if before.leader.is_some() => warn!("no leader is known in term {}", after.term),
        _ => {}
    }
}

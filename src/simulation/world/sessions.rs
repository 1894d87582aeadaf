//! The nodes' sessions with the managers, and what can happen to a node.

use super::{DOWN_AFTER_MS, SILENT_AFTER_MS, World};
use crate::node::{Power, state_executors};
use skep_base::sys::time::Instant;
use skep_base::types::NodeId;
use skep_base::types::object::{NodeState, TaskState, UpdateOrder};
use skep_base::types::workload::facts::Unattended;
use skep_worker::tasks::LeaseRequest;

impl World {
    pub fn cut(&mut self, number: usize) {
        self.cut_outgoing(number);
        self.close_stream(number - 1);
    }

    /// Nothing that the node sends arrives. Its stream stays open.
    pub fn cut_outgoing(&mut self, number: usize) {
        let now_ms = self.now_ms;
        self.node(number).cut_since_ms.get_or_insert(now_ms);
    }

    /// The managers hear the node, and what they send is held up until it reconnects.
    pub fn cut_incoming(&mut self, number: usize) {
        self.node(number).is_deaf = true;
    }

    /// The node stands still until it reconnects, and then reads what has waited in its socket.
    pub fn freeze(&mut self, number: usize) {
        self.cut_outgoing(number);
        self.cut_incoming(number);
        self.node(number).is_frozen = true;
    }

    /// The node's tasks and its shim run on, until [`Self::start_daemon`].
    pub fn kill_daemon(&mut self, number: usize) {
        self.cut(number);
        self.freeze(number);
        self.node(number).is_shim_heard = true;
    }

    pub fn start_daemon(&mut self, number: usize) {
        self.restart_daemon(number);
        self.reconnect(number);
        self.node(number).is_shim_heard = false;
    }

    /// Ends a cut or a freeze.
    pub fn reconnect(&mut self, number: usize) {
        if self.state().node(NodeId(number as u128)).is_some() {
            let node = self.node(number);
            node.cut_since_ms = None;
            node.is_deaf = false;
            node.is_frozen = false;
        }
    }

    pub fn restart_daemon(&mut self, number: usize) {
        self.close_stream(number - 1);
        let now_ms = self.now_ms;
        self.node(number).restart_daemon(now_ms);
        self.checker.outages.excuse(NodeId(number as u128));
    }

    /// The executors keep their records, and report what the reboot has ended.
    pub fn reboot(&mut self, number: usize) {
        let now_ms = self.now_ms;
        let ended = self.node(number).end_by_reboot(now_ms);
        self.checker.endings.rebooted(ended);
        self.restart_daemon(number);
    }

    /// Starts the node's daemon again with `--boot-alone`.
    pub fn let_boot_alone(&mut self, number: usize) {
        self.node(number).boot_memo = Some(Default::default());
        self.restart_daemon(number);
    }

    /// The node stops its tasks, and announces that unless it boots alone. Its daemon stays connected.
    pub fn shut_down(&mut self, number: usize) {
        if self.node(number).boot_memo.is_none() {
            self.describe_executors(number, true);
        }
        self.checker.outages.excuse(NodeId(number as u128));
        let now = Instant::from_nanos(self.now_ms * 1_000_000);
        self.node(number).machine.shut_down(now, true, Default::default());
    }

    /// After [`Self::shut_down`].
    pub fn boot(&mut self, number: usize) {
        self.reboot(number);
        self.describe_executors(number, false);
    }

    fn describe_executors(&mut self, number: usize, is_shutting_down: bool) {
        self.change_node(number, |node| {
            node.description.plugins.clear();
            node.description.state_feature_level();
            node.description.update_facts(|facts| {
                state_executors(facts);
                facts.is_shutting_down = is_shutting_down;
            });
        });
    }

    /// The node loses its processes, and its records of them.
    pub fn wipe(&mut self, number: usize) {
        let forgotten = std::mem::take(&mut self.node(number).processes);
        self.checker.endings.forgotten(forgotten.keys());
        self.restart_daemon(number);
    }

    pub(super) fn step_liveness(&mut self) {
        let state = self.state();
        if self.has_alerts && self.round_ends_ms <= self.now_ms {
            self.round_ends_ms = self.now_ms + DOWN_AFTER_MS / 6;
            let present = self.nodes.iter().filter(|node| node.cut_since_ms.is_none()).map(|node| node.id).collect();
            self.absences.add(self.absence_watch.end_round(&state, &present, Default::default()));
        }
        for number in 1..=self.nodes.len() {
            let Some(stored) = state.node(NodeId(number as u128)) else { continue };
            if self.has_early_successors || stored.is_silent() {
                self.step_silence(number);
            }
            let state = match self.nodes[number - 1].cut_since_ms {
                None => NodeState::Ready,
                Some(since_ms) if since_ms + DOWN_AFTER_MS <= self.now_ms => NodeState::Down,
                Some(_) => continue,
            };
            let node = &self.nodes[number - 1];
            let failed = node.processes.values().filter(|it| it.status.state != TaskState::Running);
            let unattended = (state == NodeState::Down && node.is_shim_heard)
                .then(|| Unattended { failed_tasks: failed.map(|it| it.task.id).collect() });
            if stored.status.state != state || stored.unattended() != unattended {
                for process in self.node(number).processes.values_mut() {
                    process.was_given_up = true;
                }
                self.change_node(number, |node| {
                    node.status.state = state;
                    node.description.update_facts(|facts| facts.unattended = unattended);
                });
            }
        }
    }

    /// Sets or removes the mark of a silent node, as `dispatcher::silence` does.
    fn step_silence(&mut self, number: usize) {
        let state = self.state();
        let Some(stored) = state.node(NodeId(number as u128)) else { return };
        // A new leader counts anew, and keeps the marks that it finds.
        let least_ms = if stored.is_silent() { 0 } else { SILENT_AFTER_MS };
        let cut_ms = self.nodes[number - 1].cut_since_ms.map(|since_ms| self.now_ms.saturating_sub(since_ms));
        let is_silent = self.has_early_successors
            && stored.status.state == NodeState::Ready
            && cut_ms.is_some_and(|cut_ms| (least_ms..DOWN_AFTER_MS).contains(&cut_ms));
        if is_silent != stored.is_silent() {
            self.change_node(number, |node| node.set_silent(is_silent));
        }
        if !is_silent {
            return;
        }
        // A slot that starts first no longer counts its tasks on this node.
        for process in self.node(number).processes.values_mut() {
            let service = process.task.service_id.and_then(|id| state.service(id));
            let update = service.and_then(|service| service.spec.update);
            process.was_given_up |= update.is_some_and(|update| update.order == UpdateOrder::StartFirst);
        }
    }

    /// Returns whether something is under way.
    pub(super) fn step_node(&mut self, index: usize, has_leader: bool) -> bool {
        let id = self.nodes[index].id;
        if self.nodes[index].stream.is_none() && self.nodes[index].is_connected() && has_leader {
            // The linearizable read.
            self.catch_follower_up();
            self.streams += 1;
            self.assignments.open(self.streams, id, self.follower.store());
            self.nodes[index].machine.connected();
            self.nodes[index].stream = Some((self.streams, Vec::new()));
            self.nodes[index].is_woken = true;
        }
        let mut is_busy = self.deliver_assignments(index);
        if self.nodes[index].is_frozen {
            return is_busy;
        }
        let now = Instant::from_nanos(self.now_ms * 1_000_000);
        if self.nodes[index].stream.is_none() {
            self.nodes[index].machine.disconnected(now);
        }
        self.step_permits(index, has_leader);
        for task in self.nodes[index].run(self.now_ms) {
            self.checker.started(&task, &self.state(), &self.nodes);
            is_busy = true;
        }
        for task in std::mem::take(&mut self.nodes[index].restarted) {
            self.checker.restarted(self.now_ms, &task, &self.state(), &self.nodes);
            is_busy = true;
        }
        let is_led = has_leader && self.nodes[index].is_connected();
        self.checker.ran(self.now_ms, &self.state(), &self.nodes[index], is_led);
        if self.nodes[index].power == Power::Off {
            return self.boot_after_power_cut(index);
        }
        let is_heard = has_leader && self.nodes[index].cut_since_ms.is_none();
        is_busy |= is_heard && self.serve_lease(index, now);
        while self.nodes[index].stream.is_some()
            && let Some(report) = self.nodes[index].take_report(now)
            && self.nodes[index].power.spend()
        {
            self.nodes[index].has_acted = true;
            self.checker.outages.reported(&report);
            if is_heard && self.random.below(100) >= self.trouble {
                self.statuses.accept(&self.state(), NodeId(1), id, report).unwrap();
                is_busy = true;
            }
            if self.nodes[index].saves_late {
                self.nodes[index].save_boot_memo();
            }
        }
        if self.nodes[index].power == Power::Off {
            return self.boot_after_power_cut(index);
        }
        is_busy
    }

    /// The router has lost its power too, so the node is cut off after its boot. Returns that something is under way.
    fn boot_after_power_cut(&mut self, index: usize) -> bool {
        self.checker.outages.lost_power(&self.nodes[index]);
        self.cut(index + 1);
        self.reboot(index + 1);
        true
    }

    /// Returns whether the node asked for anything.
    fn serve_lease(&mut self, index: usize, now: Instant) -> bool {
        let (id, Some((key, _))) = (self.nodes[index].id, &self.nodes[index].stream) else { return false };
        let key = *key;
        match self.nodes[index].machine.take_lease_request(now) {
            Some(LeaseRequest::Grant(request)) => {
                let is_up = self.state().node(id).is_some_and(|node| node.status.state != NodeState::Down);
                if !self.nodes[index].is_deaf {
                    self.nodes[index].machine.lease_answered(request, is_up);
                }
            }
            Some(LeaseRequest::Confirm(request)) => {
                // The linearizable read.
                self.catch_follower_up();
                self.assignments.confirm(id, |stream| stream == key, request, self.follower.store());
            }
            None => return false,
        }
        true
    }

    /// A stream is pulled only after the dispatcher has said that it has something.
    fn deliver_assignments(&mut self, index: usize) -> bool {
        let woken = self.assignments.take_woken(skep_base::sys::time::Instant::from_nanos(self.now_ms * 1_000_000));
        for node in &mut self.nodes {
            node.is_woken |= node.stream.as_ref().is_some_and(|(key, _)| woken.contains(key));
        }
        let node = &mut self.nodes[index];
        let Some((key, _)) = node.stream else { return false };
        if !node.is_woken && node.unread.is_empty() {
            return false;
        }
        // What was held up arrives in small parts, so that the node acts on it before it has read the rest.
        let room = 1 + self.random.below(if node.unread.is_empty() { 100_000 } else { 1000 }) as usize;
        if node.is_woken {
            let part = self.assignments.pull(
                key,
                &self.follower.store().snapshot(),
                if node.unread.is_empty() { room } else { 100_000 },
            );
            node.is_woken = part.is_some();
            node.unread.extend(part.iter().flat_map(|part| part.iter()));
        }
        if node.is_deaf {
            return node.is_woken;
        }
        let part: Vec<u8> = node.unread.drain(..room.min(node.unread.len())).collect();
        for record in node.receive(&part) {
            self.checker.sent(self.now_ms, node.id, &record);
            node.machine.assignment(record).unwrap();
        }
        node.is_woken || !node.unread.is_empty()
    }

    pub(super) fn close_stream(&mut self, index: usize) {
        self.nodes[index].unread.clear();
        if let Some((key, _)) = self.nodes[index].stream.take() {
            self.assignments.close(key);
        }
    }
}

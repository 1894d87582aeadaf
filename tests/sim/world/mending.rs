//! Founders that give up an unusable log, as `node::lifecycle::rolled_back` does. The leader's decisions are the real ones.

use skep::types::object::NodeState;
use skep::types::{Change, ChangeId, NodeId, Operation, Timestamp};
use skep_base::sys::entropy::Entropy;
use skep_base::types::founding::LogDefect;
use skep_consensus::raft::Stop;
use skep_consensus::store::State;
use skep_manager::control::workload::rolled_back::{self, Request};
use skep_manager::mending;

use super::World;
use crate::failure::{catch, ensure};
use crate::node::Cause;
use crate::{Duration, ms};

impl World {
    /// Lets a follower find that it must not vote, although its log is whole. An old boot counter alone has that effect.
    pub fn turn_away(&mut self, id: NodeId) {
        self.may_fence.insert(id);
        self.stop(id, Cause::Stop(Stop::Fenced("an earlier start was seen".to_owned())));
    }

    /// Waits until the member has all entries of the leader.
    pub fn settle_at(&mut self, id: NodeId) {
        self.run_until("it has caught up", ms(2000), |world| {
            world.leader().is_some_and(|leader| world.last_index(leader) == world.last_index(id))
        });
    }

    pub fn mend_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.mend();
            self.run_for(ms(100));
        }
    }

    /// Takes one step for each founder that cannot use its log, and one for the leader.
    pub fn mend(&mut self) {
        for id in self.ids() {
            let defect = match self.stopped(id) {
                Some(Cause::Damaged(_)) => LogDefect::Damaged,
                Some(Cause::Stop(Stop::Fenced(_))) => LogDefect::GoneBack,
                _ => continue,
            };
            if self.court.set_aside.contains(&id) {
                self.decide(|state, _| state_change(state, id, NodeState::Ready));
            } else {
                self.ask_for_consent(id, defect);
            }
        }
        self.decide(mending::operations);
    }

    fn ask_for_consent(&mut self, id: NodeId, defect: LogDefect) {
        let request = Request { node: id, instance: None, is_node_heard: false, defect, mends: true };
        let mut has_consent = false;
        self.decide(|state, now| match rolled_back::operations(state, request, now) {
            Ok(operations) => {
                has_consent = operations.is_empty();
                operations
            }
            // The dispatcher, which is not simulated, declares a silent node down.
            Err(_) => state_change(state, id, NodeState::Down),
        });
        if has_consent {
            self.wipe(id);
            self.court.set_aside.insert(id);
            self.rolled_back = None;
        }
    }

    /// Proposes what `decide` makes of the leader's state, if there is a leader.
    fn decide(&mut self, decide: impl FnOnce(&State, Timestamp) -> Vec<Operation>) {
        let Some(leader) = self.leader().filter(|leader| !self.nodes[leader].paused) else { return };
        let state = self.state(leader);
        let time = Timestamp(self.wall_ms(leader));
        let operations = decide(&state, time);
        if !operations.is_empty() {
            let id = ChangeId(self.entropy.next_u128());
            self.propose_change(leader, Change { id, after: state.revision(), time, term: None, operations });
        }
    }

    /// Checks that a recovery from one of these managers would keep every acknowledged write.
    pub fn check_acked_on_a_disk_of(&mut self, ids: &[NodeId]) {
        let has_all = |id: &NodeId| catch(|| self.check_acked(&self.recoverable_state(*id))).is_ok();
        ensure!("lost write", ids.iter().any(has_all), "no remaining disk has all acknowledged writes");
    }
}

/// Returns the operation that gives the node this state, unless it has it.
fn state_change(state: &State, id: NodeId, wanted: NodeState) -> Vec<Operation> {
    let Some(mut node) = state.node(id).filter(|node| node.status.state != wanted).cloned() else { return Vec::new() };
    node.status.state = wanted;
    vec![Operation::Update(node.into())]
}

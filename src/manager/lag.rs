//! Stores the leader's verdicts on which managers are behind (`consensus::raft::lag`), so that every manager can report
//! them, and a new leader continues their alerts. It also stores that the leader has no work.

use std::sync::Arc;

use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Limit, Rules};
use skep_base::types::NodeId;
use skep_base::types::access::Permission;
use skep_base::types::founding::MENDING_LEVEL;
use skep_base::types::lag::{IdleLead, LagCause, LagReport, Lags, Verdict};
use skep_base::types::record::Record as _;
use skep_consensus::store::State;

/// The controller that writes the [`LagReport`] records. It writes nothing while all managers keep up.
pub struct LagWriter {
    here: NodeId,
    /// Returns Raft's present verdicts.
    source: Box<dyn Fn() -> Arc<Lags> + Send>,
    /// The verdicts of the last `reconcile`. It is `None` if the store may differ from them.
    written: Option<Arc<Lags>>,
}

impl LagWriter {
    pub fn new(here: NodeId, source: impl Fn() -> Arc<Lags> + Send + 'static) -> Self {
        Self { here, source: Box::new(source), written: None }
    }
}

impl Controller for LagWriter {
    fn rebuild(&mut self, _: &State) {
        self.written = None;
    }

    fn changed(&mut self, _: &State, change: Changed<'_>) {
        // A member without a link may have come up, and have reached another manager.
        self.written.take_if(|lags| matches!(change, Changed::Node { .. }) && !lags.unlinked.is_empty());
    }

    fn reconcile(&mut self, _: &Clock, state: &State, batch: &mut Batch) {
        let lags = self.written.insert((self.source)());
        for stored in records::list::<LagReport>(state) {
            let is_member = state.members().values().any(|member| member.node_id == stored.node);
            let is_over = !is_member || lags.members.get(&stored.node) == Some(&Verdict::Current);
            if is_over && let Some(removal) = records::remove::<LagReport>(state, &stored.key()) {
                batch.push(removal);
            }
        }
        for member in state.members().values() {
            let is_up = state.node(member.node_id).is_some_and(|node| node.takes_traffic());
            let cause = match lags.members.get(&member.node_id) {
                Some(&Verdict::Behind(cause)) => cause,
                _ if is_up && lags.unlinked.contains(&member.node_id) => LagCause::NoLink,
                _ => continue,
            };
            let report = LagReport { node: member.node_id, cause };
            if records::get(state, &report.key()).as_ref() != Some(&report) {
                for operation in records::put_admitted(state, &report) {
                    batch.push(operation);
                }
            }
        }

        let is_idle = lags.work.is_left_undone && state.feature_level() >= IdleLead::LEVEL;
        let wanted = is_idle.then_some(IdleLead { node: self.here });
        if wanted != records::get(state, IdleLead::KEY) {
            let operations = match &wanted {
                Some(idle) => records::put_admitted(state, idle),
                None => records::remove::<IdleLead>(state, IdleLead::KEY).into_iter().collect(),
            };
            for operation in operations {
                batch.push(operation);
            }
        }
    }

    fn retry(&mut self) {
        self.written = None;
    }

    fn next_deadline(&self) -> Option<u64> {
        (self.written != Some((self.source)())).then_some(0)
    }
}

impl Rules for IdleLead {
    const NOUN: &'static str = "idle lead";
    const LEVEL: u32 = MENDING_LEVEL;
    const LIMIT: Limit = Limit { count: 1, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { node: _ } = &self;
        self
    }
}

impl Rules for LagReport {
    const NOUN: &'static str = "lag report";
    const LIMIT: Limit = Limit { count: 1000, bytes: 4 << 10, hint: "" };
    const READ: Permission = Permission::View;
    const WRITE: Permission = Permission::Administer;

    fn redacted(self) -> Self {
        let Self { node: _, cause: _ } = &self;
        self
    }
}

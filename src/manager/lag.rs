//! Stores the leader's verdicts on which managers are behind (`consensus::raft::lag`), so that every manager can report
//! them, and a new leader continues their alerts.

use std::sync::Arc;

use crate::controller::{Batch, Changed, Clock, Controller};
use crate::records::{self, Limit, Rules};
use skep_base::types::access::Permission;
use skep_base::types::lag::{LagReport, Lags, Verdict};
use skep_base::types::record::Record as _;
use skep_consensus::store::State;

/// The controller that writes the [`LagReport`] records. It writes nothing while all managers keep up.
pub struct LagWriter {
    /// Returns Raft's present verdicts.
    source: Box<dyn Fn() -> Arc<Lags> + Send>,
    /// The verdicts of the last `reconcile`. It is `None` if the store may differ from them.
    written: Option<Arc<Lags>>,
}

impl LagWriter {
    pub fn new(source: impl Fn() -> Arc<Lags> + Send + 'static) -> Self {
        Self { source: Box::new(source), written: None }
    }
}

impl Controller for LagWriter {
    fn rebuild(&mut self, _: &State) {
        self.written = None;
    }

    fn changed(&mut self, _: &State, _: Changed<'_>) {}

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
            let Some(&Verdict::Behind(cause)) = lags.members.get(&member.node_id) else { continue };
            let report = LagReport { node: member.node_id, cause };
            if records::get(state, &report.key()).as_ref() != Some(&report) {
                for operation in records::put_admitted(state, &report) {
                    batch.push(operation);
                }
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

//! The reads of the status page. They need no leader, and are not retried.

use std::time::Duration;

use super::{Client, ClientError};
use crate::base::codec::envelope;
use crate::base::sys::time::monotonic;
use crate::base::types::NodeId;
use crate::base::types::api::Call;
use crate::base::types::workload::overview::{Overview, RaftSample};
use crate::base::types::workload::wire::{WorkloadAnswer, WorkloadQuery, WorkloadRead};

impl Client {
    /// A summary of this manager's copy of the store.
    pub(crate) fn overview(&mut self, timeout: Duration) -> Result<Overview, ClientError> {
        match self.query_once(&WorkloadQuery::Read { stale: true, what: WorkloadRead::Overview }, timeout)? {
            WorkloadAnswer::Overview(overview) => Ok(*overview),
            _ => Err(self.unexpected()),
        }
    }

    /// This manager's view of Raft, or that of another manager that it is connected to.
    pub(crate) fn raft_sample(
        &mut self,
        manager: Option<NodeId>,
        timeout: Duration,
    ) -> Result<RaftSample, ClientError> {
        match self.query_once(&WorkloadQuery::Raft { manager }, timeout)? {
            WorkloadAnswer::Raft(sample) => Ok(*sample),
            _ => Err(self.unexpected()),
        }
    }

    fn query_once(&mut self, query: &WorkloadQuery, timeout: Duration) -> Result<WorkloadAnswer, ClientError> {
        self.attempt_with(Call::Query, &envelope::encode_v2(query), monotonic() + timeout, envelope::decode_v2)
    }
}

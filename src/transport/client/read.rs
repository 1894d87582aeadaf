//! Queries, lists, and the reads of the status page.

use std::time::Duration;

use super::services::all_pages;
use super::{Client, ClientError, Retries};
use skep_base::codec::envelope;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::api::{Answer, Call, Filter, Query, QueryKind};
use skep_base::types::workload::overview::{Overview, RaftSample};
use skep_base::types::workload::wire::{LEAN_READS_LEVEL, WorkloadAnswer, WorkloadQuery, WorkloadRead};
use skep_base::types::{Kind, NodeId, Object};

impl Client {
    /// Runs a query, retrying transient failures until the timeout.
    pub fn query(&mut self, what: QueryKind, stale: bool, timeout: Duration) -> Result<Answer, ClientError> {
        let body = envelope::encode(&Query { stale, what });
        self.read(timeout, |client, deadline| client.attempt(Call::Query, &body, deadline))
    }

    /// Calls `attempt`, retrying transient failures until the timeout.
    pub(super) fn read<T>(
        &mut self,
        timeout: Duration,
        mut attempt: impl FnMut(&mut Self, Instant) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let deadline = monotonic() + timeout;
        let mut retries = Retries::default();
        loop {
            match attempt(self, deadline) {
                Err(error) if error.is_transient() && retries.wait(deadline) => {}
                result => return result,
            }
        }
    }

    /// Lists all matching objects of a kind, in order of id. Each page is read at its own revision and within
    /// `timeout`.
    pub fn list(
        &mut self,
        kind: Kind,
        filter: &Filter,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<Object>, ClientError> {
        self.list_as(kind, filter, stale, timeout, |object| object)
    }

    /// Reads the object with this name, or returns `None`. Unlike [`QueryKind::Inspect`], it never takes the name for the start
    /// of an id. Names ignore ASCII case.
    pub fn get_by_name(
        &mut self,
        kind: Kind,
        name: &str,
        stale: bool,
        timeout: Duration,
    ) -> Result<Option<Object>, ClientError> {
        let filter = Filter { names: vec![name.to_owned()], ..Filter::default() };
        Ok(self.list(kind, &filter, stale, timeout)?.into_iter().next())
    }

    /// Like [`Self::list`], but keeps only the result of `take` for each object. The full objects may not fit in
    /// memory.
    pub fn list_as<T>(
        &mut self,
        kind: Kind,
        filter: &Filter,
        stale: bool,
        timeout: Duration,
        mut take: impl FnMut(Object) -> T,
    ) -> Result<Vec<T>, ClientError> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            match self.query(QueryKind::List(kind, filter.clone(), after), stale, timeout)? {
                Answer::Objects { objects, more } => {
                    after = objects.last().map(Object::id);
                    all.extend(objects.into_iter().map(&mut take));
                    if !more || after.is_none() {
                        return Ok(all);
                    }
                }
                Answer::Searched { objects, after: last } => {
                    after = Some(last);
                    all.extend(objects.into_iter().map(&mut take));
                }
                _ => return Err(self.unexpected()),
            }
        }
    }

    /// Lists the matching configs without their data, each with the size of its data.
    #[doc(hidden)]
    pub fn config_sizes(
        &mut self,
        filter: &Filter,
        stale: bool,
        timeout: Duration,
    ) -> Result<Vec<(Object, u64)>, ClientError> {
        if self.hello.feature_level < LEAN_READS_LEVEL {
            return self.list_as(Kind::Config, filter, stale, timeout, Object::without_config_data);
        }
        all_pages(|after| {
            match self.read_workload(WorkloadRead::ConfigSizes { filter: filter.clone(), after }, stale, timeout)? {
                WorkloadAnswer::ConfigSizes(page) => Ok(page),
                _ => Err(self.unexpected()),
            }
        })
    }

    /// A summary of this manager's copy of the store, for the status page. It needs no leader, and is not retried.
    #[doc(hidden)]
    pub fn overview(&mut self, timeout: Duration) -> Result<Overview, ClientError> {
        match self.query_once(&WorkloadQuery::Read { stale: true, what: WorkloadRead::Overview }, timeout)? {
            WorkloadAnswer::Overview(overview) => Ok(*overview),
            _ => Err(self.unexpected()),
        }
    }

    /// This manager's view of Raft, or that of another manager that it is connected to. It is not retried.
    #[doc(hidden)]
    pub fn raft_sample(&mut self, manager: Option<NodeId>, timeout: Duration) -> Result<RaftSample, ClientError> {
        match self.query_once(&WorkloadQuery::Raft { manager }, timeout)? {
            WorkloadAnswer::Raft(sample) => Ok(*sample),
            _ => Err(self.unexpected()),
        }
    }

    fn query_once(&mut self, query: &WorkloadQuery, timeout: Duration) -> Result<WorkloadAnswer, ClientError> {
        self.attempt_with(Call::Query, &envelope::encode_v2(query), monotonic() + timeout, envelope::decode_v2)
    }
}

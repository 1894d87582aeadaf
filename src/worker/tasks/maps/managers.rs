//! The connections to a manager that the requests of a node's tasks share.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::TIMEOUT;
use crate::tasks::Connector;
use skep_base::sys::mutex::lock;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::{Code, NodeId, ObjectId, Status};
use skep_transport::client::{Client, ClientError};

pub(super) struct Managers {
    node: NodeId,
    connector: Arc<dyn Connector>,
    pool: Mutex<Pool>,
    returned: Condvar,
}

#[derive(Default)]
struct Pool {
    /// Each with the time of its last use, the latest last.
    idle: Vec<(Client, Instant)>,
    lent: usize,
    /// The connector's target when the idle clients were made. It changes with the node's role and with its session.
    target: Option<String>,
    /// The manager that has failed last. A worker's session may stay with it for many seconds.
    failed: Option<NodeId>,
}

impl Managers {
    pub fn new(node: NodeId, connector: Arc<dyn Connector>) -> Self {
        Self { node, connector, pool: Mutex::default(), returned: Condvar::new() }
    }

    /// Lends `call` a client that acts for `task`. With `is_local`, only this node's own manager will do.
    pub fn call<T>(
        &self,
        task: ObjectId,
        is_local: bool,
        call: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        // A local read must not queue behind calls that wait for a majority.
        let is_exhausted = |pool: &mut Pool| pool.lent >= MAX_CLIENTS && !is_local;
        let waited = self.returned.wait_timeout_while(lock(&self.pool), TIMEOUT, is_exhausted);
        let (mut pool, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        if wait.timed_out() {
            return Err(unavailable("too many requests of this node wait for a manager"));
        }
        let target = self.connector.target();
        if pool.target != target {
            *pool = Pool { target: target.clone(), lent: pool.lent, ..Pool::default() };
        }
        pool.lent += 1;
        let idle = pool.idle.pop();
        let failed = pool.failed;
        drop(pool);

        let (manager, mut client) = match idle {
            Some((client, _)) => (Some(client.hello().node_id), Ok(client)),
            None => self.connector.connect_after(failed, CONNECT_TIMEOUT),
        };
        let result = match &mut client {
            _ if is_local && manager != Some(self.node) => {
                Err(unavailable("only a manager has a local copy of the maps"))
            }
            Ok(client) => {
                client.act_for_task(task);
                call(client)
            }
            Err(status) => Err(unavailable(&status.message)),
        };

        let is_answered = result.as_ref().map_or_else(ClientError::is_definite, |_| true);
        let mut pool = lock(&self.pool);
        pool.lent -= 1;
        match client {
            _ if pool.target != target => {}
            // A manager's own socket leads to whichever manager leads.
            Ok(client) if is_answered || is_local || manager == Some(self.node) => {
                pool.idle.push((client, monotonic()))
            }
            _ => {
                pool.idle.retain(|(client, _)| Some(client.hello().node_id) != manager);
                pool.failed = manager.filter(|manager| *manager != self.node);
            }
        }
        self.returned.notify_one();
        result
    }

    pub fn close_idle(&self) {
        let mut pool = lock(&self.pool);
        pool.idle.retain(|(_, used_at)| monotonic().since(*used_at) < LONGEST_IDLE);
        if pool.idle.is_empty() && pool.lent == 0 {
            pool.failed = None;
        }
    }
}

fn unavailable(why: &str) -> ClientError {
    ClientError::Unreachable(Status::new(Code::Unavailable, why))
}

/// A manager closes a worker's oldest connection when it has 192, and each watch has one too.
const MAX_CLIENTS: usize = 32;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
pub(super) const LONGEST_IDLE: Duration = Duration::from_secs(60);

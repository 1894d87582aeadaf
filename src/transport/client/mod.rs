//! A blocking client, for the command line, for a joining node, and for programs that embed a node.
//!
//! A [`Client`] holds one connection. It needs no thread: a call writes a frame, waits for the answer and returns.
//! Independent reads can be sent together (`ahead`). [`Client::local`] connects to the control socket of a manager on the same machine, and
//! [`Client::tls`] connects over the network.
//!
//! # Guarantees
//!
//! - [`Client::write`] applies its change at most once. Its [`WriteId`] is fixed before the first attempt, so a retry
//!   fetches a lost answer and does not write again. The call ends with a definite answer, or with
//!   [`ClientError::OutcomeUnknown`], which holds what is needed to retry later. The embedding library shares the
//!   machine that decides this (`retry`).
//! - The revision in a new [`WriteId`] is at most about a second and a few round trips old, however long the client has been idle, so
//!   managers can deduplicate the write.
//! - Transient failures ([`Code::is_transient`](skep_base::types::Code::is_transient)) are retried until the timeout.
//!   If the manager reports that it cannot reach a majority, the call fails at once.
//! - [`Backup`] returns data as it arrives, and signals when the backup is complete.
//! - [`Session`] ends with its connection, and detects a manager that has gone silent.
//! - [`Watch`] resumes after the last revision that it returned when the connection breaks, and reports when it cannot.
//!   It never skips an event.
//! - The client of a context has several managers. It goes on to the next when one fails, falls silent or cannot
//!   reach a majority, and never to another swarm.
//! - Every wait is bounded: a manager that stops answering costs the timeout plus [`GRACE`], and over TLS a few round trips.
//!
//! Not here: what requests mean, and who may make them.
//!
//! Invariants: a frame from the manager is checked against `MAX_FRAME_BYTES` before memory is allocated for it; after
//! anything unexpected, the connection is dropped and a new one is opened.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use serde::Serialize;

use self::ahead::Reading;
use self::attempt::Retries;
use self::target::Target;
use skep_base::codec::envelope;
use skep_base::sys::time::{Instant, monotonic};
use skep_base::types::access::Principal;
use skep_base::types::api::{Answer, Call, Hello, WatchRequest};
use skep_base::types::{Code, ObjectId, Revision, Status};

mod ahead;
mod assignments;
mod attempt;
mod backup;
mod connection;
mod departure;
mod error;
mod events;
mod https;
mod local;
mod logs;
mod managers;
mod maps;
mod networks;
mod ping_schedule;
mod read;
mod records;
#[doc(hidden)]
pub mod retry;
mod root;
mod services;
mod session;
mod ssh;
mod ssh_user;
mod storage;
mod streams;
mod target;
mod tasks;
mod usage;
mod watch;
mod write;

pub use assignments::AssignmentStream;
pub use backup::Backup;
pub use connection::Connection;
pub use connection::connect_control_socket;
pub use error::ClientError;
pub use local::connect_unix;
pub use local::connect_unix_from;
pub use logs::{LogEvent, LogOptions, Logs};
pub use managers::ManagerAddress;
#[doc(hidden)]
pub use maps::MapWatch;
pub use root::{given_root, own_root};
pub use session::Session;
pub use ssh::SshTarget;
pub use ssh_user::{SSH_FAILED, SshStage, SshUser, last_lines};
pub use streams::{Dialer, ask_nodes, of_manager};
pub use target::TlsTarget;
pub use usage::{Figures, GroupFigures, UsageReport, UsageSampler};
pub use watch::Watch;
pub use write::{WriteId, Written};

/// A client of one manager. It reconnects when its connection breaks.
#[derive(Debug)]
pub struct Client {
    target: Target,
    /// `None` after the connection broke.
    connection: Option<Connection>,
    /// The manager's most recent hello.
    hello: Hello,
    /// The newest revision that this client has seen.
    revision: Revision,
    /// Until this time, [`Self::revision`] is recent enough for a new write.
    recent_until: Instant,
    reading: Reading,
    /// The task for which a node reads and writes maps.
    task: Option<ObjectId>,
    /// Is set once the node of this process, from which the client comes, has ended.
    node_end: Option<Arc<AtomicBool>>,
    /// Is set once that node has begun to stop.
    node_stop: Option<Arc<AtomicBool>>,
}

impl Client {
    /// Connects to the control socket at `path`. Fails at once when nobody listens there.
    pub fn local(path: &Path, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect(Target::Local(path.to_owned()), timeout)
    }

    /// Makes the watches of this client end once `has_ended` is set. Its calls then no longer wait for a connection.
    #[doc(hidden)]
    #[must_use]
    pub fn ending_with(self, has_ended: Arc<AtomicBool>) -> Self {
        Self { node_end: Some(has_ended), ..self }
    }

    /// Makes every further attempt fail once `is_stopping` is set or the node has ended, so that none reaches a later node.
    #[doc(hidden)]
    #[must_use]
    pub fn stopping_with(self, is_stopping: Arc<AtomicBool>) -> Self {
        Self { node_stop: Some(is_stopping), ..self }
    }

    /// As [`Self::local`], with the name and the permissions of `principal`. Only the daemon's own process may do this.
    #[doc(hidden)]
    pub fn acting_for(path: &Path, principal: Principal, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect(Target::ActingFor(path.to_owned(), principal), timeout)
    }

    /// Connects to the control socket of another machine. `ssh` may ask for a password, which has no timeout.
    #[doc(hidden)]
    pub fn ssh(target: SshTarget, timeout: Duration) -> Result<Self, ClientError> {
        let mut connection = Connection::ssh(&target, None)?;
        let target = Target::Ssh(target);
        let hello = target.read_hello(&mut connection, monotonic() + timeout)?;
        Ok(Self::connected(target, connection, hello))
    }

    /// Connects over the network.
    pub fn tls(target: TlsTarget, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect(Target::Tls(Box::new(target)), timeout)
    }

    /// The hello that the manager sent on the latest connection.
    pub const fn hello(&self) -> &Hello {
        &self.hello
    }

    /// Makes a call without retrying. After [`ClientError::Lost`], a call that changes state may have taken effect.
    pub fn call<B: Serialize>(&mut self, call: Call, body: &B, timeout: Duration) -> Result<Answer, ClientError> {
        if call == Call::Admin {
            self.target.announce_change();
        }
        self.attempt(call, &envelope::encode(body), monotonic() + timeout)
    }

    /// Starts a watch on a separate connection to the same manager. `timeout` is how long the watch tries to reconnect
    /// when that connection breaks. A watch from `Node::client` ends with its node instead.
    pub fn watch(&self, request: WatchRequest, timeout: Duration) -> Result<Watch, ClientError> {
        // After that end, the socket is that of a later node.
        let node_end = self.node_end.clone().filter(|has_ended| !has_ended.load(SeqCst));
        Watch::begin(Self { node_end, ..Self::connect(self.target.clone(), timeout)? }, request, None, timeout)
    }

    /// Starts a backup on a separate connection to the same manager. With `stale`, the backup is of that manager's
    /// local state. `timeout` is an idle timeout; the total time is not limited.
    pub fn backup(&self, stale: bool, timeout: Duration) -> Result<Backup, ClientError> {
        Backup::begin(Self::connect(self.target.clone(), timeout)?, stale, timeout)
    }

    fn connect(target: Target, timeout: Duration) -> Result<Self, ClientError> {
        let (connection, hello) = target.connect(monotonic() + timeout)?;
        Ok(Self::connected(target, connection, hello))
    }

    fn connected(target: Target, connection: Connection, hello: Hello) -> Self {
        let revision = hello.revision;
        let recent_until = monotonic() + RECENT;
        Self {
            target,
            connection: Some(connection),
            hello,
            revision,
            recent_until,
            reading: Reading::default(),
            task: None,
            node_end: None,
            node_stop: None,
        }
    }

    /// Records a new hello and its revision.
    fn greeted(&mut self, hello: Hello) {
        // The manager may lag, so keep the higher revision. Revisions of different lineages are not comparable.
        let revision = match hello.lineage == self.hello.lineage {
            true => hello.revision.max(self.revision),
            false => hello.revision,
        };
        self.hello = hello;
        self.set_revision(revision);
    }

    fn set_revision(&mut self, revision: Revision) {
        self.revision = revision;
        // A distant client would otherwise spend a round trip before most of its writes.
        let round_trip = self.connection.as_ref().and_then(|connection| connection.fastest_exchange);
        self.recent_until =
            monotonic() + RECENT + (RECENT_ROUND_TRIPS * round_trip.unwrap_or_default()).min(4 * RECENT);
    }

    /// Returns the connection, reconnecting if necessary.
    fn connection(&mut self, deadline: Instant) -> Result<&mut Connection, ClientError> {
        let has_ended = || self.node_end.as_ref().is_some_and(|has_ended| has_ended.load(SeqCst));
        // This code is not transient, so nothing retries the call.
        let stopped = || ClientError::Unreachable(Status::new(Code::Aborted, "the node has stopped"));
        if self.node_stop.as_ref().is_some_and(|is_stopping| is_stopping.load(SeqCst) || has_ended()) {
            return Err(stopped());
        }
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let connected = self.target.connect(deadline);
                let (connection, hello) = connected.map_err(|error| if has_ended() { stopped() } else { error })?;
                self.greeted(hello);
                connection
            }
        };
        Ok(self.connection.insert(connection))
    }
}

/// How long a caller waits beyond the request's deadline, so that it receives the manager's explanation of the timeout.
pub const GRACE: Duration = Duration::from_millis(500);
/// How long a known revision may serve as [`WriteId::after`]. Managers deduplicate against the last 131,072 changes,
/// which take twice this time at the highest write rate.
const RECENT: Duration = Duration::from_secs(1);
/// A write whose revision has become too old is sent again under a new id, so this risks only a further round trip.
const RECENT_ROUND_TRIPS: u32 = 8;

#[cfg(test)]
mod tests;

//! What the executor of containers asks of the shim, which has the privileges that a hardened daemon lacks.
//!
//! A call stays in the link's mailbox until it is answered, and is repeated to the next shim. So every call is idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::executor::container::Binding;
use crate::executor::spec::FileSpec;
use skep_base::sys::queue::Sender;
use skep_base::types::ObjectId;
use skep_base::types::object::PortConfig;
use skep_base::types::workload::docker_socket::Access;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// Does nothing. Like every call, it starts a shim if none runs.
    Ping,
    /// Answered with [`Answer::Reserved`].
    Reserve(ObjectId, Needs),
    /// Takes a task out of the local proxy until it is released.
    Exclude(ObjectId),
    /// Answered with [`Answer::Drained`]: whether the servers in this process's network namespace have no TCP connections.
    CheckDrained(ObjectId, ContainerProcess),
    /// Kills a health check that has timed out. The Engine API has no call for that.
    Kill(ContainerProcess),
    /// Ends the pause of a backup, because this task is to stop. Sent only during one, so no older shim gets it.
    Thaw(ObjectId),
    Release(ObjectId),
    /// Releases all other tasks.
    Retain(BTreeSet<ObjectId>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Done,
    Reserved(Reservation),
    Drained(bool),
}

/// What a container needs on its node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Needs {
    /// Each gets a port of `--task-ports`.
    pub ports: Vec<PortConfig>,
    /// The ports that a task had before its restart in place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_ports: Vec<PortConfig>,
    pub files: Vec<FileSpec>,
    pub api: Option<ApiTarget>,
    /// The ports in host mode that the host's firewall must apply to.
    #[serde(default)]
    pub firewalled: Vec<Binding>,
    /// A protected route leads to one of `ports`, so the container must not start unless they are filtered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_protected: bool,
}

impl Needs {
    pub const fn is_empty(&self) -> bool {
        self.ports.is_empty() && self.files.is_empty() && self.api.is_none() && self.firewalled.is_empty()
    }
}

/// The node's Docker API, for a container that mounts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiTarget {
    /// The daemon's socket.
    pub socket: PathBuf,
    /// The group that may use the mounted socket.
    pub group: Option<u32>,
    /// An older shim drops this field, so its reservation says `false`.
    #[serde(default)]
    is_read_only: bool,
    /// The same holds for this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    refuses_writes: bool,
}

impl ApiTarget {
    pub fn new(socket: PathBuf, group: Option<u32>, access: Access) -> Self {
        Self { socket, group, is_read_only: access == Access::ReadOnly, refuses_writes: access == Access::NoWrites }
    }

    pub const fn access(&self) -> Access {
        if self.is_read_only {
            Access::ReadOnly
        } else if self.refuses_writes {
            Access::NoWrites
        } else {
            Access::Full
        }
    }
}

/// What the shim holds for a container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reservation {
    /// With the node's port as each `published_port`.
    pub ports: Vec<PortConfig>,
    /// A directory on a tmpfs. Each file of [`Needs::files`] is named by its index.
    pub files: Option<PathBuf>,
    pub api: Option<ApiTarget>,
    /// An older shim leaves it empty, whatever the container needs.
    #[serde(default)]
    pub firewalled: Vec<Binding>,
}

impl Reservation {
    /// Fails if a shim that does not know the access has reserved another Docker socket.
    pub fn check_access(&self, access: Access) -> io::Result<()> {
        match &self.api {
            Some(api) if api.access() != access => bail!("the node's shim is too old to restrict docker.sock"),
            _ => Ok(()),
        }
    }
}

/// A process as the engine reports it. The number counts only if that process is in a cgroup of the container, because the
/// engine may run in another pid namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ContainerProcess {
    pub container_id: String,
    pub pid: i32,
}

/// The calls that have no answer yet: one for each waiting thread, and a few for each container.
#[derive(Debug, Default)]
pub(super) struct Calls {
    waiting: BTreeMap<u64, Waiting>,
    /// The number of the newest call.
    newest: u64,
    /// The number of the newest call that was sent on this connection.
    sent: u64,
    is_closed: bool,
}

#[derive(Debug)]
struct Waiting {
    call: Call,
    caller: Option<Sender<Result<Answer, String>>>,
}

impl Calls {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn on_connected(&mut self) {
        self.sent = 0;
    }

    pub fn next_unsent(&mut self) -> Option<(u64, Call)> {
        let (&number, waiting) = self.waiting.range(self.sent + 1..).next()?;
        self.sent = number;
        Some((number, waiting.call.clone()))
    }

    pub fn on_answer(&mut self, number: u64, answer: Result<Answer, String>) {
        match (self.waiting.remove(&number).and_then(|waiting| waiting.caller), answer) {
            // The caller may have given up.
            (Some(caller), answer) => drop(caller.try_send(answer)),
            (None, Err(error)) => warn!("the shim refused a call: {error}"),
            (None, Ok(_)) => {}
        }
    }

    pub fn cancel(&mut self, number: u64) {
        self.waiting.remove(&number);
    }

    /// The link has ended. Every caller fails at once from now on, because its channel closes.
    pub fn close(&mut self) {
        self.is_closed = true;
        self.waiting.clear();
    }

    pub fn push(&mut self, call: Call, caller: Option<Sender<Result<Answer, String>>>) -> u64 {
        self.newest += 1;
        if !self.is_closed {
            self.waiting.insert(self.newest, Waiting { call, caller });
        }
        self.newest
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use skep_base::sys::metrics::Gauge;
    use skep_base::sys::queue::{Received, bounded};
    use skep_base::sys::time::monotonic;

    #[test]
    fn calls_on_a_closed_link_fail_at_once() {
        let ping = |calls: &mut Calls| {
            let (caller, answer) = bounded(1, Gauge::default());
            calls.push(Call::Ping, Some(caller));
            answer
        };
        let mut calls = Calls::default();
        let earlier = ping(&mut calls);
        calls.close();
        for answer in [earlier, ping(&mut calls)] {
            assert!(matches!(answer.recv_until(monotonic() + Duration::from_secs(5)), Received::Closed));
        }
    }
}

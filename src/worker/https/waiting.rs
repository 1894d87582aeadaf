//! The backend in which the requests of a route wait during a planned gap. It does no I/O.
//!
//! HAProxy has no queue for a backend without servers. But it retries a refused connect each second, and chooses the
//! server anew each time (configuration manual, `retries` and `option redispatch`). So each route has a second backend
//! with the same rules, many retries, and a server that always refuses. A request leaves it with the first connect that
//! succeeds. No byte of the request was sent before that, so its method and its size do not matter.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::config::map_path;
use super::protocol::Server;
use super::sites::Map;
use super::slots::{Changes, Slots};
use skep_base::types::workload::https::LONGEST_GAP_MS;

/// A second HAProxy backend of a route, in which requests wait while the route has no task.
#[derive(Clone, Serialize, Deserialize)]
pub struct Waiting {
    /// The number of this backend.
    pub number: usize,
    /// The number of the route's own backend.
    owner: usize,
    pub slots: Slots,
    /// Whether the route's new requests come to this backend.
    pub is_holding: bool,
}

impl Waiting {
    pub fn new(number: usize, owner: usize, is_holding: bool) -> Self {
        Self { number, owner, slots: Slots::new(&BTreeSet::new(), SLOTS), is_holding }
    }

    /// Renders the backend. It has a server named `closed`, which refuses every connect and so keeps requests retrying.
    ///
    /// That server has no port, so HAProxy dials the request's destination port (configuration manual, `server`). A
    /// rule sets the destination port to 0, where no program can listen.
    pub fn render(&self, rules: &str) -> String {
        let state = if self.is_holding { "" } else { " disabled" };
        let lines = [
            format!("\nbackend b{}", self.number),
            format!("retries {RETRIES}"),
            // A request that a task has received must not be repeated that often.
            "retry-on conn-failure".to_owned(),
            // Drop the request of a client that has given up, because the client may send it again.
            "option abortonclose".to_owned(),
            format!("http-request deny deny_status 503 if {{ be_conn gt {MAX_HELD} }}"),
            "http-request set-dst-port int(0)".to_owned(),
            format!("server closed 127.0.0.1 backup{state}"),
        ];
        format!("{}\n{}{}", lines.join("\n    "), rules, self.slots.render())
    }

    /// Returns the entry of [`Map::Flags`] that sends the route's requests to this backend.
    pub fn flag(&self) -> String {
        format!("b{}-held b{}", self.owner, self.number)
    }

    /// Adds the commands that start or stop sending the route's requests to this backend, as `is_held` says. `servers`
    /// are the route's servers. If the waiting ends while there are none, the waiting requests get 503.
    pub fn follow(&mut self, is_held: bool, servers: &BTreeSet<Server>, changes: &mut Changes) {
        let was_holding = self.is_holding;
        self.is_holding = is_held;

        // This backend has at most one ready server.
        let wanted_server = if was_holding {
            // Requests may be waiting here. They go to the route's first server.
            servers.first().copied()
        } else {
            // No request is waiting. The backend keeps its present server for as long as the route has that server.
            self.slots.ready().find(|server| servers.contains(server))
        };
        let mut wanted_servers = BTreeSet::new();
        if let Some(server) = wanted_server {
            wanted_servers.insert(server);
        }
        self.slots.follow(self.number, &wanted_servers, changes);

        // The server `closed` keeps requests waiting, and the flag sends new requests to this backend.
        if is_held && !was_holding {
            changes.additions.push(format!("set server b{}/closed state ready", self.number));
            changes.additions.push(format!("add map {} {}", map_path(Map::Flags), self.flag()));
        } else if was_holding && !is_held {
            changes.removals.push(format!("del map {} b{}-held", map_path(Map::Flags), self.owner));
            changes.removals.push(format!("set server b{}/closed state maint", self.number));
        }
    }
}

/// The most requests that wait for one route. Each takes about 100 KiB with its connection.
const MAX_HELD: usize = 1000;
/// The number of connect retries, one a second. The shim normally ends the wait before they are used up.
const RETRIES: u64 = LONGEST_GAP_MS / 1000 + 3;
/// The number of servers in a waiting backend. One is the new task that gets the waiting requests. The other is the
/// task from the previous update, which may still have an open request.
const SLOTS: usize = 2;

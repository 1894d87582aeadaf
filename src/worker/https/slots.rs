//! The servers of one backend, and the commands that change them. It does no I/O.
//!
//! A backend has spare slots. A server that is taken out keeps its slot until its last request has ended.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::protocol::Server;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Slots(pub Vec<Slot>);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Slot {
    Free,
    Ready(Server),
    /// It gets no new request, and may have some.
    Draining(Server),
}

/// Commands for HAProxy. The additions run first, so that a request always has somewhere to go.
#[derive(Default)]
pub struct Changes {
    pub additions: Vec<String>,
    pub removals: Vec<String>,
}

impl Slots {
    pub fn new(servers: &BTreeSet<Server>, size: usize) -> Self {
        let mut slots: Vec<Slot> = servers.iter().copied().map(Slot::Ready).collect();
        slots.resize(size, Slot::Free);
        Self(slots)
    }

    pub fn render(&self) -> String {
        let mut text = String::new();
        for (index, slot) in self.0.iter().enumerate() {
            let _ = match slot {
                Slot::Ready(Server { address, .. }) => {
                    writeln!(text, "    server s{index} {}:{}", address.ip(), address.port())
                }
                _ => writeln!(text, "    server s{index} 127.0.0.1:1 disabled"),
            };
        }
        text
    }

    /// Makes the `wanted` servers ready, as far as they have room, and drains the others. `number` is that of the backend.
    pub fn follow(&mut self, number: usize, wanted: &BTreeSet<Server>, changes: &mut Changes) {
        let mut missing = wanted.clone();
        for (index, slot) in self.0.iter_mut().enumerate() {
            match *slot {
                Slot::Ready(server) if !missing.remove(&server) => {
                    *slot = Slot::Draining(server);
                    changes.removals.push(format!("set server b{number}/s{index} state maint"));
                }
                Slot::Draining(server) if missing.remove(&server) => {
                    *slot = Slot::Ready(server);
                    changes.additions.push(format!("set server b{number}/s{index} state ready"));
                }
                _ => {}
            }
        }
        let free = self.0.iter_mut().enumerate().filter(|(_, slot)| **slot == Slot::Free);
        for ((index, slot), server) in free.zip(missing) {
            *slot = Slot::Ready(server);
            let set = format!("set server b{number}/s{index}");
            changes.additions.push(format!("{set} addr {} port {}", server.address.ip(), server.address.port()));
            changes.additions.push(format!("{set} state ready"));
        }
    }

    pub fn ready(&self) -> impl Iterator<Item = Server> {
        self.0.iter().filter_map(|slot| if let Slot::Ready(server) = slot { Some(*server) } else { None })
    }

    /// Notes that no new request reaches the backend.
    pub fn drain_all(&mut self) {
        for slot in &mut self.0 {
            *slot = slot.server().map_or(Slot::Free, Slot::Draining);
        }
    }
}

impl Slot {
    pub const fn server(self) -> Option<Server> {
        match self {
            Self::Free => None,
            Self::Ready(server) | Self::Draining(server) => Some(server),
        }
    }
}

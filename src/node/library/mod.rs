//! What a program gets that embeds a node. The crate `skep-embed` exports it.
//!
//! Every handle holds the node's [`Core`], which exists before the node has started and after it has ended. Only [`Node`] keeps
//! the node running. A call goes straight to the manager's `net` thread, and a local read to its store, so neither uses a socket.
//!
//! | file | job |
//! |---|---|
//! | `core` | the state behind all handles, and the node's end |
//! | `requests` | reads and writes through the manager, with their retries |
//! | `node`, `builder` | starts and stops |
//! | `map`, `watch`, `usage` | shared keys and values |
//! | `pages` | the keys of a map in their order |
//! | `members` | who leads, and who is reachable |
//! | `lead` | Raft's leadership, with a fence |
//! | `leading` | the leader's work, and when its failure hands the lead over |
//! | `function` | the executor of a function |
//! | `testing` | several nodes in one test, with faults |
//!
//! Invariants: no code of the program runs on a thread of the node, except a function on its own thread; a node from the builder
//! never ends the process; every call but the waits for leadership, events and the end has a timeout.

mod builder;
mod core;
mod error;
#[cfg(test)]
mod fault_tests;
mod function;
mod lead;
mod leading;
mod map;
mod members;
mod node;
mod pages;
mod requests;
pub mod testing;
#[cfg(test)]
mod tests;
mod usage;
mod watch;

#[cfg(test)]
pub(crate) use self::core::Core;
pub use builder::Builder;
pub use error::{End, Error};
pub use function::TaskContext;
pub use lead::Lead;
pub use map::{Entry, Map, Transaction};
pub use members::Peer;
pub use node::Node;
pub use usage::MapUsage;
pub use watch::{Canceller, Event, Watch};

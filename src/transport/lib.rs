//! Both ends of skep's protocol: the server's event loop and the blocking client.
//!
//! This crate finds out who is calling, checks that the caller may make the call, and carries the request and its answer.
//! It does not know how a request is answered: `skep-node` gives it the handlers.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `links` | the links, addresses and routes of this machine's network |
//! | `access` | who may do what, and the log of who did it |
//! | `net` | sockets, TLS, frames, peers, routing by call and role; knows no service |
//! | `stream` | connections of their own for exec, forwarded ports and blobs, on blocking threads |
//! | `client` | a blocking caller for the command line, for joining, and for embedders |
//! | `manager_slot` | the way from a node's threads to its present manager |
//! | `pushed` | fetches a pushed image from a manager |

// The client uses only a part of this crate.
#![cfg_attr(not(node), allow(dead_code, unused_imports))]

#[macro_use]
extern crate skep_base;

pub mod access;
pub mod client;
#[cfg(node)]
pub mod links;
pub mod manager_slot;
pub mod net;
pub mod pushed;
pub mod stream;

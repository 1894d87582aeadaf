//! The Docker Engine API on a unix socket, so that the `docker` CLI and other Swarm clients work unchanged.
//!
//! The swarm's endpoints are translated to calls of [`skep_transport::client`] on the node's control socket. Every other request is
//! passed to the node's container engine, if it has one. Events, networks and `/info` are merged from both. On a node
//! with built-in containers, `routes::builtin` answers in the engine's place.
//!
//! - `server` accepts connections, runs a thread for each, and enforces the limits.
//! - `routes` has the table of endpoints and a file for each resource.
//! - `views` shows the node's containers and events in the JSON shapes of `docker_model`.
//! - `engine` passes requests through.
//! - `access` finds who has connected, and has each request authorized and logged.
//!
//! A task with the label `skep.docker-socket` is told what `manager::control::redact::values` leaves. It is served as on a
//! node without an engine, so nothing of the engine's can be passed through or merged into an answer.
//!
//! Not here: validation of specs, which the leader does, and state other than the execs of built-in containers.
//! Nothing is cached between requests.
//!
//! Invariant: a value that the stored objects cannot hold is refused with the name of its field, unless it is a default.

mod access;
mod engine;
mod exchange;
mod filters;
pub mod fuzz;
#[cfg(test)]
mod read_only;
mod routes;
mod server;
mod version;
mod views;

pub(crate) use server::{Accepting, Containers, Options, serve};

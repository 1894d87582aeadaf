//! The interfaces for people and their tools: the command line, the daemon and its installer, the Docker API and the
//! status page. This crate reads and changes the swarm through the client of `skep-transport`.
//!
//! Most of it is the client, which operates a swarm from any machine. The client imports nothing from `skep-worker` or
//! `skep-node`, nor from the folders here that do: `daemon`, `docker_api`, `install`, `web::server`, and `bench`, `fuzz`,
//! `helpers`, `recovery` and `this_node` in `cli`. Only `cli/mod.rs`, which calls every command, names both sides.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `docker_model` | Docker's JSON shapes, and their conversion to and from the stored objects |
//! | `docker_api` | the Docker Engine API, over `client`; passes the rest to the node's engine |
//! | `web` | the status page: Raft and the swarm, live in a browser |
//! | `setup` | what `skep install` and `skep node add` share: flags, settings for registries, the test of paths |
//! | `daemon` | `skep run` and `skep shim`: a node with its executors, Docker API, logger and signals |
//! | `install` | `skep install` and `uninstall`: the node as a service of systemd |
//! | `findings` | what `skep doctor` has found, as data, text, JSON and an exit code |
//! | `doctor` | the checks of one machine, which a person asks for and which a node runs daily |
//! | `helpers` | the entry of the shim, its helpers and the daily checks, also in a program that embeds a node |
//! | `cli` | the grammar of the command line, and the commands that operate a swarm |

#[macro_use]
extern crate skep_base;

pub mod cli;
#[cfg(node)]
pub(crate) mod daemon;
#[cfg(node)]
pub(crate) mod docker_api;
#[cfg_attr(not(node), allow(dead_code, reason = "a node uses the rest"))]
pub(crate) mod docker_model;
#[cfg(node)]
pub(crate) mod doctor;
pub(crate) mod findings;
#[cfg(node)]
pub(crate) mod helpers;
#[cfg(node)]
pub(crate) mod install;
#[cfg_attr(not(node), allow(dead_code, reason = "a node uses the rest"))]
pub(crate) mod setup;
pub(crate) mod web;

#[cfg(node)]
pub use daemon::server::{Server, ServerOptions};
#[cfg(node)]
pub use helpers::run_helper_if_asked;

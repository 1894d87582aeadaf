//! The processes of a node as people run it: `skep run` and `skep shim`, with the Docker API, the status page, the installer
//! and the checks of `skep doctor`. It knows nothing of the grammar of the command line, so a program that embeds a
//! [`Server`] links none of the other commands.
//!
//! The logger, the signal handlers and the service manager's notifications are set up here and nowhere else: a program
//! that embeds a node has its own.
//!
//! The client, which operates a swarm from any machine, has only `docker_model`, `setup`, `findings`, and `web` without its
//! `server`. Those import nothing from `skep-worker`, `skep-node` or the other parts.
//!
//! A part may import only from parts above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | part | charter |
//! |---|---|
//! | `docker_model` | Docker's JSON shapes, and their conversion to and from the stored objects |
//! | `docker_api` | the Docker Engine API, over `client`; passes the rest to the node's engine |
//! | `web` | the status page: Raft and the swarm, live in a browser |
//! | `setup` | what `skep install` and `skep node add` share: flags, settings for registries, the test of paths |
//! | `logger` | the daemon's logger |
//! | `notify` | messages to the service manager |
//! | `socket_links` | links from the default paths of the sockets |
//! | `advertise` | a node's address, if none is given |
//! | `lifecycle` | a running node, and the message and exit code of its end |
//! | `docker_socket` | opens the Docker API |
//! | `server` | **assembles the node with its executors and its Docker API**, also for embedders |
//! | `executors` | the server's options, from the flags that choose how tasks run |
//! | `run` | signals, logger and service manager around the node |
//! | `start` | `skep run` |
//! | `shim` | `skep shim` |
//! | `dial_stdio` | `skep dial-stdio`, the far end of `--socket ssh://` |
//! | `install` | `skep install` and `uninstall`: the node as a service of systemd |
//! | `findings` | what `skep doctor` has found, as data, text, JSON and an exit code |
//! | `doctor` | the checks of one machine, which a person asks for and which a node runs daily |
//! | `helpers` | the entry of the shim, its helpers and the daily checks, also in a program that embeds a node |

#[cfg(node)]
#[macro_use]
extern crate skep_base;

#[cfg(node)]
pub mod advertise;
#[cfg(node)]
pub mod dial_stdio;
#[cfg(node)]
pub mod docker_api;
pub mod docker_model;
#[cfg(node)]
mod docker_socket;
#[cfg(node)]
pub mod doctor;
#[cfg(node)]
mod executors;
pub mod findings;
#[cfg(node)]
pub mod helpers;
#[cfg(node)]
pub mod install;
#[cfg(node)]
pub mod lifecycle;
#[cfg(node)]
mod logger;
#[cfg(node)]
mod notify;
#[cfg(node)]
pub mod run;
#[cfg(node)]
mod server;
pub mod setup;
#[cfg(node)]
pub mod shim;
#[cfg(node)]
mod socket_links;
#[cfg(node)]
pub mod start;
pub mod web;

#[cfg(node)]
pub use helpers::run_helper_if_asked;
#[cfg(node)]
pub use server::{Server, ServerOptions};

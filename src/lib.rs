//! skep: Docker Swarm mode in one binary.
//!
//! skep runs services as processes or containers across a group of machines, with rolling updates, health checks, published
//! ports, overlay networks and jobs. Beneath them are a Raft group, a replicated object store with transactions and watch, a length-prefixed
//! protocol over mutual TLS, and a certificate authority with join tokens. There is no gRPC and no async runtime. skep
//! runs as a daemon (`skep run`) or as a library.
//!
//! # Embedding
//!
//! This crate exports what `skep-embed` does, and adds processes, containers and the command line. [`Node::builder`] starts a node
//! that never ends its process. [`Server::start`] starts what `skep run` does: a node with processes, containers and the Docker API.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let node = skep::Node::builder(dir.path()).start()?;
//! let version = node.map("settings").put("motd", "be kind")?;
//! println!("stored as version {version}");
//! node.stop(std::time::Duration::from_secs(5));
//! # Ok(())
//! # }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | configure, start and stop a node | [`Builder`], [`Node`] |
//! | share settings, let one box act, and run functions | [`Map`], [`Lead`], [`Builder::function`] |
//! | read, write and watch objects | [`client`], with the objects and requests of [`types`] |
//! | run processes and containers, and serve the Docker API | [`Server`], [`ServerOptions`] |
//! | ship one file, without a skep binary | [`run_helper_if_asked`] |
//! | run processes or an engine's containers without that API | [`shim::ProcessExecutor`], [`docker::DockerExecutor`] |
//! | run tasks in another way | [`executor::Executor`] |
//! | read a node's metrics, or add your own | [`Node::metrics`], [`sys::metrics::Metrics`] |
//! | see skep's messages | any logger for the `log` crate; targets begin with `skep::`, or are `raft` |
//!
//! The page `docs/guides/embedding.md` has more examples. An embedder does not need the rest of this page.
//!
//! # Internals
//!
//! ## Threads
//!
//! Dedicated OS threads communicate through bounded queues, and read the store from snapshots. They share only a few
//! other values, such as the node's certificate, the list of sessions, and Raft's latest status.
//!
//! ```text
//!  CLI, peers, agents
//!      | TLS 1.3 frames (peers, agents) / plain frames on a unix socket (local CLI)
//!  +---v---+  requests   +--------------------------------------+
//!  |  net  |------------>| handlers: control, ca, dispatcher    |
//!  | (mio) |<-- replies -+--------+-----------------^-----------+
//!  +-^---+-+                      | Change          | snapshot + events
//!    |   | peer messages          v                 |
//!    | +-v------------------------------+   +-------+---------+
//!    | |  raft: tick / ready loop       |   |  store + watch  |
//!    | +-+-----------^----------+-------+   +-------^---------+
//!    |   | persist   | done     | committed         | the only writer
//!    |   v           |          v                   |
//!    | +-+-----------+-+   +----+-------------------+--+
//!    | |  wal (mmap)   |   |  apply                    |
//!    | +---------------+   +---------------------------+
//!    +--- outgoing peer messages ---
//! ```
//!
//! `net` decodes a write request. `control` turns it, with the state of the store, into a change or a refusal. `raft`
//! proposes the change, and `wal` makes it durable here while the peers do the same. `apply` checks and applies it. The
//! outcome returns to `net`, and the events go to watchers.
//!
//! A service is such a write. On the leader, `orchestrator` creates its tasks and `scheduler` assigns them to nodes.
//! `dispatcher` streams the assignments to each node's task manager (`tasks`), which runs them with an `executor` and
//! reports their status. The `shim` is the parent of the task processes, and outlives the daemon.
//!
//! A stage is not tied to its thread. A thread with a little work for `raft` or `apply` does that work itself if the
//! stage is idle, because the hops between threads would dominate the latency of a lone write (`sys::stage`).
//!
//! An actor has two files. `machine.rs` decides, without a clock, I/O, threads or randomness. `run.rs` acts, and owns
//! the thread, the queues and the clock. `tests/sim` runs a whole cluster of machines in one thread under one seed.
//!
//! ## Crates
//!
//! Each folder of `src` is a crate, whose `lib.rs` has the table of its own folders. A crate depends only on crates above it
//! in this table. Only what `skep` exports is promised, and a member that is `#[doc(hidden)]` is there for skep's own crates.
//! Public paths and log targets leave the crate out: `skep_transport::client` is exported as `skep::client`, and
//! `skep_consensus::raft` logs as `skep::raft`.
//!
//! | crate | charter |
//! |---|---|
//! | `skep-base` | access to the system, data types, encodings and cryptography |
//! | `skep-consensus` | Raft, its log, and the replicated store |
//! | `skep-transport` | both ends of the protocol: the server's event loop and the blocking client |
//! | `skep-manager` | answers requests, and runs the leader's control loops |
//! | `skep-worker` | runs tasks, with their networks, images and volumes; knows nothing of `skep-manager` |
//! | `skep-node` | wires all of it: start, leader term, shutdown order |
//! | `skep-embed` | exports what a program needs that embeds a node without processes, containers or commands |
//! | `skep-deploy` | Compose files, the engine of deploys, and what all commands share; knows nothing of a node |
//! | `skep-daemon` | `skep run` with its Docker API and status page, the installer, and the checks of `doctor` |
//! | `skep-cli` | the grammar of the command line, and the commands that operate a swarm |
//! | `skep-simulation` | tests only: services and tasks on a virtual clock, with a checker for each promise |
//!
//! The code of a node is behind `cfg(node)`, which `scripts/build.rs` sets for Linux. A build for macOS, or one with
//! `SKEP_CLIENT_ONLY=1`, is only the client. It has no [`Node`], [`Server`] or executors.

#![warn(missing_docs)]

mod exports;

pub use exports::*;

/// Compiles the examples of the manual.
#[cfg(all(doctest, node))]
#[doc = include_str!("../docs/guides/embedding.md")]
struct EmbeddingPage;

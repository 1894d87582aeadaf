//! What every node does: it keeps its identity valid, and runs the tasks that are assigned to it.
//!
//! A worker follows its assignments and reports what it sees. It never reads the store, and knows nothing of
//! `skep-manager`. This code needs Linux, so the crate is empty in a build of the client.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `executor` | the `Executor` trait, and what all executors share: health, status, files, draining |
//! | `linux` | processes, cgroups, users, `/proc`, the directories of tasks; runs `ip`, `nft` and other programs |
//! | `restic` | runs restic: addresses, credentials, limits, locks, and the markers of good copies |
//! | `network` | the data path: the proxy of published ports, overlays, DNS |
//! | `https` | an entry node's HAProxy and keepalived, as children of the shim |
//! | `image` | pulls images into the store of unpacked layers |
//! | `oci` | builds a container from an image, and starts it with crun or runc |
//! | `shim` | the parent process of tasks, which outlives the daemon |
//! | `process` | the executor for the image `host` |
//! | `container` | the built-in executor for containers |
//! | `docker` | the executor for containers on the node's Docker or Podman engine |
//! | `target` | finds a running task and its processes, whichever executor runs it |
//! | `data` | finds a node's volumes in its own store and its engine's, and who else writes to them |
//! | `backup` | the jobs of backups on a node: save, list, check, remove and restore copies |
//! | `helper` | the shim's short-lived children: privileged jobs, and exec, ports and usage in any task |
//! | `tasks` | a node's task manager: follows its assignments and reports its tasks |
//! | `agent` | keeps a node's identity alive: certificate, roots, role; talks to the managers for a worker |

#![cfg(node)]

#[macro_use]
extern crate skep_base;

pub mod agent;
pub mod backup;
pub mod container;
pub mod data;
pub mod docker;
pub mod executor;
pub mod helper;
pub mod https;
pub mod image;
pub mod linux;
pub mod network;
pub mod oci;
pub mod process;
pub mod restic;
pub mod shim;
pub(crate) mod target;
pub mod tasks;

//! What every node does: it keeps its identity valid, and runs the tasks that are assigned to it.

pub mod agent;
pub(crate) mod backup;
pub(crate) mod container;
pub(crate) mod data;
pub mod docker;
pub mod executor;
pub(crate) mod helper;
pub(crate) mod https;
pub(crate) mod image;
pub(crate) mod linux;
pub(crate) mod network;
pub(crate) mod oci;
pub(crate) mod process;
pub(crate) mod restic;
pub(crate) mod shim;
pub(crate) mod target;
pub(crate) mod tasks;

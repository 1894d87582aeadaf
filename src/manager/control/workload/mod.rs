//! The requests of envelope version 2: services, tasks and networks.
//!
//! Like all writes, these are decided on the leader's `net` thread. A write scans at most all services. A read may scan
//! all tasks, so the node answers it from a snapshot on another thread.

pub mod attachments;
mod census;
mod devices;
mod docker_socket;
mod exclusive;
pub(crate) mod explain;
mod gauges;
mod guarded;
pub mod login;
pub(crate) mod lost;
mod networks;
pub mod node_requests;
mod one_off;
mod overview;
mod read;
pub mod rolled_back;
pub mod task_maps;
mod transfers;
mod validate;
mod write;

pub use gauges::{gauges, judgement_gauges};
pub(crate) use guarded::{confirm_plan, harms};
pub use networks::check_spec as check_network;
pub(crate) use networks::find as find_network;
pub(crate) use overview::overview;
pub use read::task_summary;
pub use read::{config_sizes, read, running};
pub(crate) use read::{find_service, find_task};
pub use validate::service as check_service;
pub(crate) use write::operations_for;
pub use write::{check_data, decide, decide_for_task, ended};

//! What every part of a node uses: its configuration, errors and sockets, and the task manager.

pub mod changes;
mod checkup;
mod config;
pub mod description;
mod disks;
pub mod error;
pub mod exposure;
pub mod founders;
pub mod links;
pub mod operations;
mod options;
mod route_watch;
pub mod sockets;
pub mod startup_server;
pub mod stop;
pub mod task_host;

pub use config::Config;
pub use error::{StartError, StartFailure};
pub use options::Options;

//! The executor for containers: runs tasks on the node's standalone Docker or Podman engine, through the Engine API.
//!
//! The engine is the parent of the containers, so they outlive the daemon. The shim holds what needs privileges or must
//! outlive the daemon too: ports, secret files and the mounted Docker socket.
//!
//! ```text
//! <data-dir>/containers/  ID       the record of a task
//!                         ID.json  its seccomp profile, while Podman creates its container
//!                         engine   whether the engine answers, for `skep doctor`
//! <data-dir>/networks/    ID.*     /etc/hosts and /etc/resolv.conf of a container on overlays
//!                         standalone/*  the same for standalone containers
//! ```
//!
//! A task advances in steps (`task`). The thread `containers` gives each task that is due to a pool (`table`), and a task has
//! at most one step at a time. The thread `engine` keeps one stream of events open and pings the engine (`monitor`). Starts,
//! other steps, pulls and health checks each have a pool with a limit and a share for each service (`pool`), so slow calls
//! do not hold up the others, and the threads and connections are bounded however many containers there are.
//!
//! Not here: when a task starts or stops (`tasks`), and the proxy for published ports (`shim`).
//!
//! Invariants: a task's record is written before its container is created, and says `Starting` before the container is
//! started, so no task starts twice. A reboot ends every task, whatever the engine says of its container.
//! A container is touched only if a record names it, or if it has this node's id in its labels and its task's id in its name.
//! Only `leftovers` deletes named volumes. Secrets and registry credentials are in no record, status or log.

mod attachment;
mod boot;
mod collect;
mod create;
mod discovery;
mod ending;
mod engine;
mod executor;
mod health;
mod leftovers;
mod load;
mod log_limits;
mod logs;
mod monitor;
mod mounts;
mod networks;
mod probe;
mod pull;
mod record;
mod restart;
mod spec;
mod start;
mod table;
mod task;
#[cfg(test)]
mod tests;
mod view;
mod volumes;
mod warnings;

pub use discovery::Discovery;
pub use engine::Engine;
pub(crate) use engine::if_found;
pub use executor::DockerExecutor;
pub use executor::remove_containers;
pub use health::{CheckResult, ContainerHealth, HealthStatus};
pub use leftovers::Leftovers;
pub use record::{Records, has_records};
pub use view::{Attachment, EngineNetworks, ExecutorView};

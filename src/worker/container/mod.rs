//! The built-in executor for containers, which needs no engine. Managers know it as `docker`, like the other one.
//!
//! The daemon prepares a task: it pulls the image, reserves ports and files, and has the networks built. Then the container
//! becomes a task of the shim, which runs its health check, writes its log and stops it, as for a process.
//!
//! Not here: registries and layers (`image`), the start itself (`oci`), and links and rules (`network`).
//!
//! Invariants: the executor keeps no file of its own, and a new daemon learns all from the shim. A task's networks and
//! reservation are released only after it has ended. Registry credentials stay in the daemon.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `defaults` | completes a container's description from its image |
//! | `images` | shares pulls among tasks |
//! | `networks` | tells the shim which namespaces and overlays the containers need |
//! | `events` | the recent events of containers |
//! | `table` | the tasks, and what the shim reports of them |
//! | `resolvers` | keeps the containers' `resolv.conf` in step with the host's |
//! | `start` | prepares one task, and hands it to the shim |
//! | `view` | what the Docker API sees and does |
//! | `executor` | the `Executor`, and its threads |

mod defaults;
mod events;
mod executor;
mod images;
mod networks;
mod resolvers;
mod start;
mod table;
mod view;

pub use executor::ContainerExecutor;
pub use networks::remove_networks;
pub use view::{Container, ContainerHandle, ContainerView, RemoveError};

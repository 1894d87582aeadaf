//! Renews the permits of a node's exclusive tasks, and hands each to the task's guard.
//!
//! The thread `permits` runs only while the node has such a task. It has a connection of its own, because the stream of
//! assignments may need many seconds to leave a lost manager. It talks to each guard directly, so a shim that is busy or is being
//! upgraded kills no task. A new daemon finds the guards by their sockets, and needs neither the shim nor its assignments for that.
//!
//! Not here: why this is safe (`manager::exclusive`), and what a guard does (`shim::guard`).

mod machine;
mod run;

pub use machine::{Renewal, Renewer};
pub use run::PermitThread;

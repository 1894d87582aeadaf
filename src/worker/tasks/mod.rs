//! A node's task manager: makes the executors follow the node's assignments, and reports what they observe.
//!
//! It belongs to the node and not to a role, so it outlives promotion and demotion. It has its own thread and its own
//! connection, to the manager that holds the node's session or, on a manager, to the node itself.
//!
//! What the rest of the program may rely on:
//!
//! - No task but an exclusive one is stopped for lack of news. Only a complete set of assignments, the node's removal or its `shutdown` stops one.
//! - A task that the store shows as starting or later, and that its executor has no record of, is reported failed and is never
//!   started again.
//! - A task is given to its executor only after the managers have confirmed the assignments, and while the node cannot be declared
//!   down; see `lease`. A container needs the same again when it is prepared, and so does a process that has waited.
//! - A job's task with the restart condition `none` starts only once the store shows it as ready. Its executor's record may not
//!   outlive a loss of power, so after a boot such a task counts as started; see `announced`.
//! - Without a leader, a task that crashes is restarted in place, unless its end has been sent; see `machine::restarts`.
//! - So is a task that was waiting for its restart on this node, which needs no lease either; see `machine::first_starts`.
//! - A node that boots alone resumes such tasks after a boot too, in the order of their dependencies; see `machine::boot`.
//! - An exclusive task starts only with a permit, and is never restarted or resumed without a leader; see `permits`.
//! - A status is repeated until the assignments show it.
//! - An ended task that the swarm has removed keeps its log until its followers have read it; see `followers`.
//! - Secrets are in memory only, and only while their tasks may be started or restarted. The `records` for this node are in
//!   memory only too. The exception is the encrypted file of a node that boots alone.
//!
//! Not here: how a task runs (`executor`, `shim`), and the node's identity and session (`agent`).

mod admission;
mod announced;
mod attempts;
mod boot_file;
mod boot_reserve;
mod devices;
mod doctor;
mod entry;
mod followers;
mod https_view;
mod launch;
mod lease;
mod local_api;
mod machine;
mod maps;
mod meters;
mod overlay_view;
mod permits;
mod pulls;
pub mod reach;
mod records;
mod run;
mod shutdown;
mod spares;
mod streams;
mod trends;
mod tunnel;
mod volume_watch;
mod volumes;

pub use boot_file::{BOOT_FILE, BootAlone, delete as delete_boot_file};
pub use boot_reserve::BOOT_RESERVE;
pub use doctor::Doctor;
pub use https_view::EntryView;
pub use lease::LeaseRequest;
pub use machine::PullKey;
pub use machine::{BootMemo, Effect, Machine};
pub use meters::METRIC_PREFIXES;
pub use permits::{Renewal, Renewer};
pub use run::{Connector, StartTasks, TaskManager, TaskOptions};
pub use streams::StreamOptions;

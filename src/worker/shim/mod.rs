//! The parent process of a node's tasks, and the daemon's connection to it.
//!
//! The daemon holds a [`ShimHandle`]. The shim (`skep shim`) is another process, one for each data directory. It
//! starts tasks, runs their health checks, writes their logs, keeps their exit codes and serves the published ports. For
//! containers it builds the overlay networks and serves their DNS. It outlives the daemon, so a restart or an upgrade of the
//! daemon stops no task. The handle starts a shim when there is work for one; a shim without tasks, ports, networks and a
//! daemon exits. While no daemon is connected, the shim asks a manager where the other tasks are (`routing`).
//!
//! ```text
//! <data-dir>/shim/  lock          locked by the shim, and holds its pid
//!                   socket        length-prefixed JSON (`protocol`)
//!                   log           the shim's own messages, if a daemon started it; log.1 has older ones
//!                   networks      the overlay networks; the daemon sends them to networks.socket
//!                   networks.journal  the changes of their tasks in the last seconds
//!                   firewall      who may reach the ports of containers; firewall.error says why anybody can
//!                   nodes         the swarm's list of nodes, on an installed node (`tasks::admission`)
//!                   routes        the published ports
//!                   unavailable   why the executor cannot start tasks, for `skep doctor`
//!                   unreachable   the nodes that do not answer (`peers`), for `skep doctor`
//!                   announced     the jobs that are about to start (`tasks::announced`)
//!                   paused        what the last backup has frozen, and until when (`linux::freezer`)
//!                   tasks/ID/     record, environment, pids, a job's exit, the FIFOs stdout and stderr, log.OFFSET, a container's bundle (`oci`)
//!                   guards/ID     where the guard of an exclusive task takes its permits (`guard`)
//!                   maps.socket   where the daemon takes the connections of tasks to their maps (`maps_socket`)
//!                   runtime/      the OCI runtime's state of the built-in containers
//!                   filters/      the seccomp filters that crun has compiled (`oci::filters`)
//!                   trash/        files of containers that are being deleted
//!                   trials/ID/    the restored files and the twin of a trial (`backup::trial`)
//!                   jobs.socket   privileged work for the daemon (`jobs`)
//!                   https.socket  what an entry node serves (`https`); `entry` exists while the daemon may have sent any
//!                   https/        the pids and admin sockets of HAProxy, and no configuration or key
//!                   containers/ID the ports and files of a container (`calls`)
//!                   docker.sock   what containers mount as the Docker socket
//!                   api-nw.sock   the same, without writes
//!                   api-ro.sock   the same, read-only
//! ```
//!
//! A shim always starts by reading the records. That one path serves a first start, the successor of a killed shim, and a
//! shim that has executed a new binary.
//!
//! Not here: when a task starts or stops (`tasks`), and which tasks a port leads to (the managers).
//!
//! Invariants: a task's record is written before its process starts, so no task starts twice. A process writes its own
//! pid before it executes its program, and a probe marks itself, so the next shim finds both.
//! Each task and each probe is a child subreaper, so a child that the shim does not know is left over from one that has
//! ended, and is killed. A task's status is terminal only after those children are gone and its last output is in the log.
//! Secret data is written only to a tmpfs. Each kind of work has its own part of the descriptors (`budget`).
//! The loop waits for no lock, name service, mount or file that a task or its spec chooses: a thread (`pending`), a helper or
//! the task's own child does.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `layout` | the paths above |
//! | `lock` | one shim for each data directory |
//! | `logs` | the log files of a task |
//! | `journal` | sends a copy of a task's output to journald |
//! | `output` | copies a task's output to its log and the journal |
//! | `spec` | a task as the shim is told of it |
//! | `record` | what the shim keeps of a task on disk |
//! | `guard` | kills an exclusive task when its permit ends |
//! | `keeper` | the parent of a job or an exclusive task, which outlives the shim |
//! | `maps_socket` | passes a task's connections for maps to the daemon |
//! | `calls` | what a container needs of the shim |
//! | `protocol` | the messages between the daemon and the shim |
//! | `manager_access` | the credentials and addresses with which the shim reaches a manager |
//! | `routing` | reads where the swarm's tasks are while no daemon is connected |
//! | `volume_owner` | chooses the user of a process by the owner of its volumes |
//! | `volumes` | gives a process its named volumes, and knows which tasks use a volume |
//! | `pending` | finds the user and the volumes of a process, off the loop |
//! | `process_ports` | lists the task ports of processes for the firewall |
//! | `prepare` | **starts the process of a task** |
//! | `probe` | one run of a health check |
//! | `task` | the life of one task |
//! | `supervisor` | all tasks: timers, exits, leftover processes |
//! | `api_socket` | the Docker socket that containers mount |
//! | `archive` | unpacks a directory that secrets hold |
//! | `containers` | answers the `calls` |
//! | `jobs` | starts a helper process for privileged work of the daemon |
//! | `server` | the process and its event loop |
//! | `liveness` | when the daemon takes its shim for hung |
//! | `client` | the daemon's end of the connection |
//! | `paths` | has a helper check the sources of bind mounts |
//! | `daemon_ports` | takes the daemon's ports back from the proxy |

mod api_socket;
mod archive;
mod calls;
mod client;
mod containers;
mod daemon_ports;
pub(crate) mod guard;
mod jobs;
mod journal;
pub(crate) mod keeper;
pub mod layout;
mod liveness;
mod lock;
mod logs;
mod manager_access;
mod maps_socket;
mod output;
mod paths;
mod pending;
mod prepare;
mod probe;
mod process_ports;
mod protocol;
mod record;
mod routing;
mod server;
mod spec;
mod supervisor;
mod task;
mod volume_owner;
mod volumes;

pub use calls::{Answer, ApiTarget, Call, ContainerProcess, Needs, Reservation};
pub(crate) use client::{ContainerObserver, ShimHandle};
pub use containers::{assigned_ports, files_of};
pub use daemon_ports::reclaim as reclaim_ports;
pub(crate) use journal::JournalFields;
pub use manager_access::ManagerAccess;
pub(crate) use maps_socket::MapsInlet;
pub use record::Record;
pub use server::{ServeOptions, serve, stop};
pub use spec::ContainerSpec;
pub(crate) use volumes::{is_volume_in_use, paths_in_use, processes_with_volume};

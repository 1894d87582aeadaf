//! Builds containers from unpacked images, and starts them with an installed OCI runtime.
//!
//! The work needs root and may block, so it runs in short-lived children of the shim (`worker::helper`). The launcher of a
//! container mounts in a mount namespace of its own, and then executes the runtime. The runtime leaves the container's first
//! process to the shim, and exits.
//!
//! Not here: images (`image`), networks (`network`), and the life of a task (`shim`).
//!
//! Invariants: nothing is mounted in the host's namespace, so no mount outlives its container. A path that an image or a
//! volume controls is resolved only below its root.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `bundle` | the files of one container, and the plan that it is built from |
//! | `paths` | opens and reads below a root that is not trusted |
//! | `capabilities` | the capabilities of a container |
//! | `syscalls` | the allowed system calls |
//! | `seccomp` | the default filter, and Docker's format of profiles |
//! | `filters` | keeps the seccomp filters that crun has compiled |
//! | `apparmor` | the default profile |
//! | `config` | the runtime's `config.json` |
//! | `devices` | the node's devices that a container gets |
//! | `runtime` | the installed crun and runc |
//! | `trial` | chooses between them |
//! | `copy_up` | gives an empty volume the files of the image, or of another volume |
//! | `targets` | follows the links in the targets of mounts, and keeps them out of the kernel's file systems |
//! | `volumes` | named volumes, and the options of the `local` driver |
//! | `power_cuts` | notices that a volume had files when its machine lost power, and has none after the boot |
//! | `emptied` | notices that a volume has lost its files while no task was using it |
//! | `host_paths` | resolves a path of the node without touching a network file system |
//! | `path_markers` | remembers which mounted directories of the node had files |
//! | `fstab` | waits for a disk that is not mounted yet |
//! | `mounts` | the root file system, and what is mounted into it |
//! | `terminal` | the terminal of a container |
//! | `attach` | gives the container of a one-off task the streams of its client |
//! | `launch` | **starts a container** |
//! | `exec` | starts a further program in a container |
//! | `job` | the jobs that the daemon gives those children |

pub mod apparmor;
pub mod attach;
pub mod bundle;
pub mod capabilities;
mod config;
pub mod copy_up;
pub mod devices;
pub mod emptied;
pub mod exec;
pub mod filters;
mod fstab;
pub mod host_paths;
pub mod job;
pub mod launch;
mod mounts;
pub mod path_markers;
pub mod paths;
pub mod power_cuts;
pub mod runtime;
mod seccomp;
mod syscalls;
pub mod targets;
pub mod terminal;
pub mod trial;
pub mod volumes;

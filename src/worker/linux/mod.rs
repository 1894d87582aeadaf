//! The mechanisms of Linux that a task is built from.
//!
//! Not here: the life of a task (`shim`), and which networks to build (`network`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `budget` | the shares of a process's descriptors |
//! | `heap` | keeps the allocator from holding freed memory |
//! | `programs` | runs the programs of the system with a deadline |
//! | `net` | runs `ip`, `bridge` and `nft`, and enters network namespaces |
//! | `procfs` | what `/proc` says about processes |
//! | `invocation` | the command lines with which a node executes its own program |
//! | `mark` | finds a health check, and the daemons that a program has started |
//! | `user` | users and groups |
//! | `cgroup` | limits on memory, CPU and processes |
//! | `usage` | what a task uses |
//! | `directories` | scratch directories, and the files of secrets and configs |
//! | `guard` | keeps the system's cleaners away from those directories |
//! | `pid_file` | the file in which a new process names itself |
//! | `spawn` | `fork` and `exec`, signals, inherited descriptors |
//! | `freezer` | pauses tasks for a backup, and notes how to thaw them |

pub mod budget;
pub mod cgroup;
pub mod directories;
pub mod freezer;
pub mod guard;
pub mod heap;
pub mod invocation;
pub mod mark;
pub mod net;
pub mod pid_file;
pub mod procfs;
pub mod programs;
pub mod spawn;
pub mod usage;
pub mod user;

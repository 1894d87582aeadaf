//! Deploys: Compose files, and the engine of `skep up`, `stack deploy`, `stack rollback`, `stack rm`, `stack stop` and
//! `stack start`. The crate is part of the client, and knows nothing of a node's code. It also holds `command`, because a
//! deploy connects, asks and fails as every other command does.
//!
//! A deploy runs in the client. The swarm sees only ordinary writes, and a lease that keeps other commands away from
//! the stack. The leader records a revision when the lease ends (`manager::revisions`).
//!
//! ```text
//! connect -> read the files -> build, push -> pin tags -> take the lease -> plan -> write, wait -> give the lease back
//! `----- project -----------'  `------- images -------'        lease        rollout    procedure
//! ```
//!
//! [`prepare::for_up`] takes the steps up to the push, and [`rollout::deploy`] takes the rest. `stack deploy` builds
//! nothing. [`rollback::run`] plans from the specs of an earlier revision instead of files, and then writes and waits
//! in the same way.
//!
//! What callers may rely on:
//!
//! - Options are plain structs. Nothing here knows the grammar of the command line.
//! - The result of a command goes to its [`observer::Observer`], which prints it. The engine itself writes only to
//!   standard error: warnings, questions and progress.
//! - A dry run takes no lease, pushes no image and writes no object.
//! - The writes are not one transaction. After a failure or an interruption, the same command does what is left.
//!
//! Invariants:
//!
//! - Images are built and pushed before the lease is taken, so a long build blocks no other deploy.
//! - The plan is made after the lease is taken, so no other deploy can outdate it.
//! - The manager's guard judges the whole plan before its first write (`manager::guard`).
//! - Every write of a plan goes through [`lease::Lease::write`], which first renews the lease. A command that has lost
//!   its lease therefore writes nothing more.
//! - Every path gives the lease back, also after SIGINT and SIGTERM. If the client dies, the leader ends the lease.
//!   Before that it judges what `skep up` has written, and undoes it if it fails (`manager::finisher`).
//! - A deploy is undone whole or not at all. It is undone only if something has got worse, and not if the
//!   command has merely lost its manager.
//!
//! Not here: what a Compose file means and how it differs from the swarm (`stack`), whether a deploy is good
//! (`manager::verdict`), and flags and tables (`skep-cli`).
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `syntax` | Docker's syntax for sizes, durations, ports and mounts, in flags, filters and stack files |
//! | `stack` | Compose files: reading, merging and checking them, and planning the writes that deploy them |
//! | `command` | what all commands share: flags, the connection, input, output, exit codes |
//! | `queries` | reads the services, the tasks and the history of a stack |
//! | `variables` | reads and changes the variables that the swarm keeps for a stack |
//! | `preview_variables` | adds the variables that a preview gets from its pattern |
//! | `wait` | waits until services have converged; the commands about services and volumes use it too |
//! | `observer` | the trait through which a command shows a deploy |
//! | `lease` | takes, renews and gives back the lease of a stack |
//! | `project` | finds and reads the Compose files, names the stack, and connects to its swarm |
//! | `git` | asks Git which commit is deployed |
//! | `images` | builds and pushes images, and pins tags to digests |
//! | `mounts` | shows what each mount will find |
//! | `backups` | warns of what a deploy means for the backups |
//! | `unloaded` | tells of an unfinished restore, and keeps jobs off its empty databases |
//! | `rewound` | tells what a restore means for the stacks that use the data, and visits their sites |
//! | `options` | the options of one deploy |
//! | `reversals` | warns when a deploy reverses a stop, a scaling or a rollback |
//! | `planning` | plans a deploy, and asks before it takes something away |
//! | `untouched` | finds the unchanged services, and notes how all were before a deploy |
//! | `sites` | reads the sites before and after the writes, for the verdict |
//! | `migrations` | waits for the one-shot jobs that a plan would cut short |
//! | `saving` | backs up the stack's data before a deploy |
//! | `dumps` | keeps the stack's dumps away from a deploy's jobs |
//! | `apply` | writes the steps of a plan in order, and waits for their services |
//! | `undo` | plans the undo of a failed deploy, and describes how it has ended |
//! | `procedure` | writes and judges a plan, and undoes it, in the order that `manager::verdict::procedure` chooses |
//! | `rollback` | returns a stack to an earlier revision |
//! | `rollout` | **one deploy**, from the lease to the outcome |
//! | `prepare` | the steps of `skep up` before the lease |
//! | `tools` | creates a service of an inactive profile, for `service run` |
//! | `removal` | removes stacks |
//! | `start_stop` | stops and starts the services of a stack |
//! | `data_rollback` | returns a stack to an earlier revision with its data |

#[macro_use]
extern crate skep_base;

pub mod apply;
mod backups;
pub mod command;
pub mod data_rollback;
mod dumps;
pub mod git;
pub mod images;
pub mod lease;
mod migrations;
pub mod mounts;
pub mod observer;
pub mod options;
mod planning;
pub mod prepare;
pub mod preview_variables;
mod procedure;
pub mod project;
pub mod queries;
pub mod removal;
mod reversals;
pub mod rewound;
pub mod rollback;
pub mod rollout;
mod saving;
pub mod sites;
pub mod stack;
pub mod start_stop;
pub mod syntax;
pub mod tools;
mod undo;
pub mod unloaded;
mod untouched;
pub mod variables;
pub mod wait;

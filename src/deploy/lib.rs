//! Deploys: Compose files, and the engine of `skep up`, `stack deploy`, `stack rollback`, `stack rm`, `stack stop` and
//! `stack start`. The crate is part of the client, and knows nothing of a node's code. It also holds `command`, because a
//! deploy connects, asks and fails as every other command does.
//!
//! The leader runs a deploy (`manager::rollout`). The command builds, plans, asks its questions, stores the plan under the
//! stack's lease, and shows what the leader reports.
//!
//! ```text
//! connect -> read the files -> build, push -> pin tags -> take the lease -> plan -> store the plan -> follow
//! `----- project -----------'  `------- images -------'        lease      planning  `------ follow -------'
//! ```
//!
//! [`prepare::for_up`] takes the steps up to the push, and [`rollout::deploy`] takes the rest. `stack deploy` builds
//! nothing. [`rollback::run`] plans from the specs of an earlier revision instead of files, and a restart from the
//! stack's services.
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
//! - The number of round trips does not grow with the stack. Independent reads are sent together (`queries`).
//! - A write that the command makes itself goes through [`lease::Lease::write`]. A command that has lost its lease
//!   therefore writes nothing more.
//! - Until the plan is stored, every path gives the lease back. Afterwards SIGINT and SIGTERM halt the plan, and nothing
//!   else that happens to the command changes the outcome.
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
//! | `sites` | checks the logins of sites after a change of one service |
//! | `saving` | decides whether a deploy needs a backup, and describes one that is not complete |
//! | `follow` | stores a plan, and shows what the leader does with it |
//! | `rollback` | returns a stack to an earlier revision |
//! | `rollout` | **one deploy**, from the lease to the outcome |
//! | `prepare` | the steps of `skep up` before the lease |
//! | `tools` | creates a service of an inactive profile, for `service run` |
//! | `removal` | removes stacks |
//! | `start_stop` | stops and starts the services of a stack |
//! | `data_rollback` | returns a stack to an earlier revision with its data |

#[macro_use]
extern crate skep_base;

mod backups;
pub mod command;
pub mod data_rollback;
mod follow;
pub mod git;
pub mod images;
pub mod lease;
pub mod mounts;
pub mod observer;
pub mod options;
mod planning;
pub mod prepare;
pub mod preview_variables;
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
pub mod unloaded;
pub mod variables;
pub mod wait;

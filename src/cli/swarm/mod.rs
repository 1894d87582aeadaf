//! Commands about the swarm itself: its nodes, settings, keys and stored objects.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `status` | `skep status` |
//! | `ui` | `skep ui` |
//! | `watch` | `skep watch` |
//! | `managers` | the hints about the number of managers |
//! | `tokens` | `skep token` |
//! | `users` | `skep user` |
//! | `alerts` | `skep alert` |
//! | `backup` | `skep backup save`, `inspect` and `resume` |
//! | `add` | `skep node add` |
//! | `baseline` | how well the services ran before a machine was taken away |
//! | `retire` | `skep node retire` |
//! | `nodes` | `skep node` and `skep members` |
//! | `unlock` | `skep unlock` and `skep unlock-key` |
//! | `upgrade` | `skep cluster upgrade` and `reboot` |
//! | `encryption` | `skep cluster update --encrypt-traffic` |
//! | `contexts` | `skep context` |
//! | `init` | `skep cluster init` |
//! | `cluster` | `skep cluster` |
//! | `ca` | `skep ca` |
//! | `raft` | `skep raft` and `skep leave` |
//! | `shutdown` | `skep shutdown` |
//! | `doctor` | `skep doctor --all` |
//! | `maps` | `skep map` |
//! | `resources` | `skep config`, `secret`, `extension` and `resource` |

pub mod add;
pub mod alerts;
pub mod backup;
mod baseline;
pub mod ca;
pub mod cluster;
pub mod contexts;
pub mod doctor;
mod encryption;
mod init;
mod managers;
pub mod maps;
pub mod nodes;
pub mod raft;
pub mod resources;
mod retire;
pub mod shutdown;
pub mod status;
pub mod tokens;
pub mod ui;
pub mod unlock;
mod upgrade;
pub mod users;
pub mod watch;

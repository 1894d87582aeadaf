//! Commands about what the swarm runs.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `project_args` | the flags that find the stack of a project |
//! | `service` | `skep service`, `skep task` and `skep events` |
//! | `network` | `skep network` |
//! | `image` | `skep image` |
//! | `volume` | `skep volume` |
//! | `stack` | `skep stack`, and the commands of a project, such as `up`, `down` and `env` |
//! | `credentials` | reads the credentials for restic and lego |
//! | `backup` | `skep backup enable`, `disable`, `now`, `ls`, `check` and `key` |
//! | `https` | `skep https` and `skep route` |
//! | `cert` | `skep cert` |
//! | `reach` | `skep exec`, `skep port-forward` and `skep top` |

pub mod backup;
pub mod cert;
mod credentials;
pub mod https;
pub mod image;
pub mod network;
pub mod project_args;
pub mod reach;
pub mod service;
pub mod stack;
pub mod volume;

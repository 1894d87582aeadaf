//! The commands that reach into running tasks through a manager.
//!
//! | file | job |
//! |---|---|
//! | `target` | finds the task that a word names |
//! | `exec` | `skep exec` |
//! | `copy` | `skep cp` |
//! | `run` | `skep service run` |
//! | `forward` | `skep port-forward` |
//! | `top` | `skep top` |

pub mod copy;
pub mod exec;
pub mod forward;
pub mod run;
mod target;
pub mod top;

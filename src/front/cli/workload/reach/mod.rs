//! The commands that reach into running tasks through a manager.
//!
//! | file | job |
//! |---|---|
//! | `target` | finds the task that a word names |
//! | `exec` | `skep exec` |
//! | `forward` | `skep port-forward` |
//! | `top` | `skep top` |

pub mod exec;
pub mod forward;
mod target;
pub mod top;

//! Commands about what the swarm runs.
//!
//! A part may import only from parts above it.
//!
//! | part | charter |
//! |---|---|
//! | `service` | `skep service` and `skep task` |
//! | `network` | `skep network` |
//! | `stack` | `skep stack` |

pub mod network;
pub mod service;
pub mod stack;

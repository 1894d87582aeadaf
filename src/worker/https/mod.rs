//! An entry node's proxy.

pub mod client;
pub mod protocol;

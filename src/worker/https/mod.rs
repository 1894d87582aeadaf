//! An entry node's proxy.

pub mod child;
pub mod client;
pub mod floating;
pub mod protocol;

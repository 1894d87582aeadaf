//! An entry node's proxy.

pub mod protocol;

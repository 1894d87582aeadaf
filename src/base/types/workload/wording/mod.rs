//! How released formats state the facts and causes for which they have no field.
//!
//! They are read for older nodes and shims, for embedders' executors, and for stored state. They are written for older
//! managers and command lines. What is read here never changes, and a new fact or cause needs nothing here.

pub(super) mod plugins;
pub mod refusals;
pub mod reports;
pub mod sentences;

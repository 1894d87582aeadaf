//! The words that stand for refusals, facts and causes in formats that have no field for them.
//!
//! This is the only encoding of refusals, and of several facts and causes. 0.8.0 and old shims read it, embedders' executors
//! write it, and stored data holds it. So these words never change, and a new fact or cause needs nothing here.

pub(super) mod plugins;
pub mod refusals;
pub mod reports;
pub mod sentences;

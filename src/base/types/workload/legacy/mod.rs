//! How releases up to 0.3.0 state facts and causes. No other module knows those forms.
//!
//! They are read for older nodes and shims, for embedders' executors, and for stored state. They are written for older
//! managers and command lines. What is read here never changes, and a new fact or cause needs nothing here.

pub(super) mod plugins;
pub mod sentences;

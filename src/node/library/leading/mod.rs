//! Runs the leader's work of a program, and hands the lead over when that work fails.
//!
//! The work runs on the program's own thread, inside [`Node::while_leading`](super::Node::while_leading). `machine` decides what
//! follows each run, and `run` does it. `stopping` lets a stop wait for the work.
//!
//! Invariants: no run begins once the node is stopping; a failure counts only if a majority confirms the lead afterwards.

mod machine;
mod run;
mod stopping;
#[cfg(test)]
mod tests;

pub(super) use run::work_while_leading;
pub(super) use stopping::Stopping;

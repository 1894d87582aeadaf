//! `skep shim`, and the flags of `skep run` that choose how a node runs tasks.

use clap::Args;

use super::args::{Common, RunArgs};
use super::exit::{Ended, Failure};
use super::{daemon, run};

#[derive(Clone, Debug, Args)]
pub struct ShimArgs {}

#[derive(Clone, Debug, Args)]
pub struct ExecutorArgs {}

/// `skep run`.
pub fn run_node(common: &Common, args: &RunArgs) -> Ended {
    run::run(common, args, daemon::start)
}

/// `skep shim`.
pub fn run(_: &Common, _: &ShimArgs) -> Ended {
    Err(Failure::usage("this build runs no tasks"))
}

//! `skep shim`.

use std::path::Path;

use super::logger;
use crate::setup::shim_args::ShimArgs;
use skep_base::types::Code;
use skep_deploy::command::args::Common;
use skep_deploy::command::context::data_dir;
use skep_deploy::command::exit::{Ended, Exit, Failure};
use skep_worker::docker;
use skep_worker::linux::heap;
use skep_worker::network::firewall;
use skep_worker::shim::layout::Layout;
use skep_worker::shim::{self, ServeOptions};

/// `skep shim`.
pub fn run(common: &Common, args: &ShimArgs) -> Ended {
    let dir = data_dir(common)?;
    if args.stop { stop(&dir) } else { serve(&dir, ServeOptions { is_connected: args.connected, stays: args.stay }) }
}

/// Makes this process the shim of a data directory.
pub fn serve(dir: &Path, options: ServeOptions) -> Ended {
    heap::use_one_for_each_core();
    logger::install(log::LevelFilter::Info);
    ended("run", dir, shim::serve(dir, options, skep_worker::helper::read_usage))
}

/// Stops the shim and the tasks of a data directory.
pub fn stop(dir: &Path) -> Ended {
    logger::install(log::LevelFilter::Warn);
    ended("stop", dir, stop_all(dir))
}

fn ended(verb: &str, dir: &Path, result: std::io::Result<()>) -> Ended {
    result.map(|()| Exit::Done).map_err(|error| {
        let failure = match error.kind() {
            std::io::ErrorKind::AddrInUse => Failure::refused(Code::FailedPrecondition, error.to_string())
                .with_hint("`skep shim --stop` stops it and its tasks"),
            _ => Failure::internal(error.to_string()),
        };
        failure.while_attempting(|| format!("cannot {verb} the shim of {}", dir.display()))
    })
}

/// A daemon that runs keeps its containers. Processes are stopped even if the engine does not answer.
fn stop_all(data_dir: &Path) -> std::io::Result<()> {
    let lock = if docker::has_records(data_dir) { skep_node::lock_data_dir(data_dir).ok() } else { None };
    let removed = lock.map_or(Ok(()), |_lock| docker::remove_containers(data_dir));
    // Stopping the shim may change the working directory.
    let data_dir = std::path::absolute(data_dir)?;
    shim::stop(&data_dir).and(removed)?;
    if !docker::has_records(&data_dir) {
        firewall::remove(&Layout::of(&data_dir).network());
    }
    Ok(())
}

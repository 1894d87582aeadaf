//! `skep shim`.

use std::path::Path;

use super::logger;
use crate::command::args::Common;
use crate::command::context::data_dir;
use crate::command::exit::{Ended, Exit, Failure};
use crate::setup::shim_args::ShimArgs;
use skep_base::types::Code;
use skep_worker::docker;
use skep_worker::network::firewall;
use skep_worker::shim::layout::Layout;
use skep_worker::shim::{self, ServeOptions};

/// `skep shim`.
pub fn run(common: &Common, args: &ShimArgs) -> Ended {
    let dir = data_dir(common)?;
    logger::install(if args.stop { log::LevelFilter::Warn } else { log::LevelFilter::Info });
    let (verb, result) = match args.stop {
        true => ("stop", stop_all(&dir)),
        false => ("run", shim::serve(&dir, ServeOptions { is_connected: args.connected, stays: args.stay })),
    };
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

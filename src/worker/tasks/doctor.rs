//! Has the node's checks run for `skep doctor --all`.
//!
//! An installed daemon has no capabilities, and could send no packet from a container's link. So a helper of the shim runs the
//! checks. The daemon does only if there is no shim to ask.

use std::path::PathBuf;
use std::sync::Weak;

use super::reach;
use crate::executor::Executor;
use crate::helper::commands;
use skep_base::types::{Code, Status};

#[derive(Clone, Debug, Default)]
pub struct Doctor {
    /// The program that runs the node's helpers. A node that is part of another program may have none.
    pub program: Option<PathBuf>,
    /// Absolute, like `socket`.
    pub data_dir: PathBuf,
    pub socket: PathBuf,
    pub executors: Vec<Weak<dyn Executor>>,
}

impl Doctor {
    /// The JSON of `skep doctor`. Blocks for seconds.
    pub fn examine(&self) -> Result<String, Status> {
        let helpers = self.executors.iter().find_map(|executor| executor.upgrade()?.helpers());
        let of_helper = helpers.and_then(|helpers| reach::doctor(&helpers, &self.data_dir, &self.socket));
        let of_daemon = || Some(commands::doctor(self.program.as_ref()?, &self.data_dir, &self.socket));
        match of_helper.or_else(of_daemon) {
            Some(result) => result.map_err(|error| Status::new(Code::Internal, error.to_string())),
            None => Err(Status::new(Code::Unimplemented, "it is part of another program, and has no skep binary")),
        }
    }
}

//! Why a node did not start.

use std::fmt;

pub use skep_base::types::start::{StartError, StartFailure};

/// An internal failure of the start, without a hint.
pub fn internal(error: impl fmt::Display) -> StartError {
    StartError::new(StartFailure::Internal, "cannot start the node", error, "")
}

//! What a deploy of a Compose project was read from. A revision records it, so that the next deploy can compare.

use serde::{Deserialize, Serialize};

/// The inputs of one deploy. Viewers may read them, so they hold names and never a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployInputs {
    /// The names of the Compose files, in the order in which they were read.
    pub compose_files: Vec<String>,
}

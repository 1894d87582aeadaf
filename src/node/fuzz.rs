//! Exports for `tests/fuzz`: the readers of the data directory's files, and the validation of hellos.

pub use crate::node::datadir::{DataDir, NodeFile, Phase};
pub use crate::node::manager::greeting::{Greeting, Greetings, Verdict};

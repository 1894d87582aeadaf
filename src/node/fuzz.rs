//! Exports for `tests/fuzz`: the readers of the data directory's files, and the validation of hellos.

pub use crate::datadir::{DataDir, NodeFile, Phase};
pub use crate::manager::greeting::{Greeting, Greetings, Verdict};

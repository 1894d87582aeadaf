//! For `tests/fuzz`: what reads the files of the state directory and judges hellos.

pub use crate::node::datadir::{DataDir, NodeFile, Phase};
pub use crate::node::manager::greeting::{Greeting, Greetings, Verdict};

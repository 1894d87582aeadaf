//! For `tests/fuzz`: what reads words of the command line, and requests to the Docker API.

use clap::Parser as _;

pub use super::common::advertise::{check as address, choose as advertised};
pub use super::common::exit::show_write_id;
pub use super::common::parse::*;
pub use crate::front::docker_api::fuzz as docker_api;

/// Whether these words, the program's name first, are a command line.
pub fn command_line(words: &[&str]) -> bool {
    super::grammar::Cli::try_parse_from(words).is_ok()
}
pub use crate::worker::image::fuzz as image;

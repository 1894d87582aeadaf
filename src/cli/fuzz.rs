//! For `tests/fuzz`: what reads words of the command line, requests to the Docker API, images, streams and DNS messages.

use clap::Parser as _;

pub use skep_daemon::advertise::choose as advertised;
pub use skep_daemon::docker_api::fuzz as docker_api;
pub use skep_deploy::command::address::check as address;
pub use skep_deploy::command::exit::show_write_id;
pub use skep_deploy::command::parse::*;
pub use skep_worker::image::fuzz as image;
pub use skep_worker::network::dns::fuzz as dns;

/// Whether these words, the program's name first, are a command line.
pub fn command_line(words: &[&str]) -> bool {
    super::grammar::Cli::try_parse_from(words).is_ok()
}

/// Reads the body of a message on a stream, and encodes it again.
pub fn stream_message(body: &[u8]) -> Option<Vec<u8>> {
    bincode::serialize(&skep_transport::stream::decode(body).ok()?).ok()
}

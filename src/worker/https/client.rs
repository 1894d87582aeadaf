//! The daemon's client for the shim's thread `https`.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use zeroize::Zeroizing;

use super::protocol::{Request, Response};
use skep_transport::client::connect_unix;

/// Sends requests to the shim's proxy. Each call uses a new connection.
#[derive(Clone, Debug)]
pub struct ShimClient {
    socket: PathBuf,
}

impl ShimClient {
    pub const fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Sends a request, and blocks until its response arrives. An error means that no shim has answered.
    pub fn call(&self, request: &Request) -> io::Result<Response> {
        let mut stream = connect_unix(&self.socket, TIMEOUT)?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut line = Zeroizing::new(serde_json::to_vec(request)?);
        line.push(b'\n');
        stream.write_all(&line)?;
        let mut answer = Vec::new();
        BufReader::new(stream.take(MAX_RESPONSE_BYTES)).read_until(b'\n', &mut answer)?;
        Ok(serde_json::from_slice(&answer)?)
    }
}

/// The timeout is long, because HAProxy may take seconds to load its certificates on a small machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: u64 = 64 << 20;

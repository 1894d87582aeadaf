//! Calls the node's own Docker API, which answers alike for an engine and for built-in containers.

use std::io::{self, BufReader};
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use skep_base::http::{Body, Request, Response};
use skep_base::sys::error::Context as _;
use skep_base::types::workload::docker_socket::LOCAL_ONLY_HEADER;
use skep_transport::client::connect_unix;
use skep_transport::manager_slot::CONNECT_TIMEOUT;

/// `None` if there is no such object, or the node has no containers.
pub fn call(socket: &Path, method: &str, target: &str) -> io::Result<Option<Value>> {
    let call = || {
        let connection = connect_unix(socket, CONNECT_TIMEOUT)?;
        connection.set_read_timeout(Some(if method == "GET" { 2 * CONNECT_TIMEOUT } else { DELETE_TIMEOUT }))?;
        let request = Request::new(method, target).with("Host", "skep").with("Connection", "close");
        request.with(LOCAL_ONLY_HEADER, 1).write(&mut &connection)?;
        let mut reader = BufReader::new(connection);
        let response = Response::read(&mut reader)?;
        let body = Body::new(reader, response.framing(method)?).read_all(MAX_ANSWER_BYTES)?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        match response.status {
            200..300 => Ok(Some(body)),
            404 | 501 => Ok(None),
            _ => Err(io::Error::other(body["message"].as_str().unwrap_or("it has refused").to_owned())),
        }
    };
    call().context("the node's Docker API")
}

const MAX_ANSWER_BYTES: usize = 900 << 10;
const DELETE_TIMEOUT: Duration = Duration::from_secs(3600);

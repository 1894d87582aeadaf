//! `skep network connect` and `disconnect`. They go through the node's Docker API, which knows the node's engine.

use std::io::{self, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::args::ContainerArgs;
use skep_base::http::{Body, Request, Response, encode_path};
use skep_base::types::Code;
use skep_deploy::command::context::{CommandContext, DOCKER_SOCKET_FILE};
use skep_deploy::command::exit::{DONE, Ended, Failure};
use skep_transport::client::connect_unix;

pub fn connect(context: &CommandContext, target: &ContainerArgs, aliases: &[String], ip: Option<Ipv4Addr>) -> Ended {
    let endpoint = json!({ "Aliases": aliases, "IPAMConfig": ip.map(|ip| json!({ "IPv4Address": ip })) });
    call(context, target, "connect", &json!({ "Container": target.container, "EndpointConfig": endpoint }))
}

pub fn disconnect(context: &CommandContext, target: &ContainerArgs, force: bool) -> Ended {
    call(context, target, "disconnect", &json!({ "Container": target.container, "Force": force }))
}

fn call(context: &CommandContext, target: &ContainerArgs, action: &str, body: &Value) -> Ended {
    if context.is_remote() {
        return Err(Failure::usage("a container is connected on its own machine, and the socket is ssh://")
            .with_hint("log in there to run the command"));
    }
    let socket =
        target.docker_socket.clone().unwrap_or_else(|| find_socket(&context.socket, context.data_dir.as_deref()));
    let path = format!("/networks/{}/{action}", encode_path(&target.network));
    let timeout = if context.is_limited { context.timeout } else { DEFAULT_TIMEOUT };
    let failure = match post(&socket, &path, body.to_string().as_bytes(), timeout) {
        Ok((200..300, _)) => return DONE,
        Ok((status, answer)) => refusal(status, &answer),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Failure::refused(Code::Unknown, format!("no answer after {timeout:?}"))
                .with_hint("the node may still finish; run the command again")
        }
        Err(error) => Failure::refused(Code::Unavailable, format!("{}: {error}", socket.display()))
            .with_hint("give the --data-dir or --docker-socket with which the node was started"),
    };
    Err(failure.while_attempting(|| format!("cannot {action} container {}", target.container)))
}

/// The Docker socket in the data directory, or else the one beside the control socket.
fn find_socket(control: &Path, data_dir: Option<&Path>) -> PathBuf {
    let beside = control.with_file_name(DOCKER_SOCKET_FILE);
    // A control socket in a data directory names the node's own.
    let data_dir = if control.with_file_name("node.json").exists() { None } else { data_dir };
    data_dir
        .map(|dir| dir.join(DOCKER_SOCKET_FILE))
        .filter(|inside| inside.exists() || !beside.exists())
        .unwrap_or(beside)
}

fn post(socket: &Path, path: &str, body: &[u8], timeout: Duration) -> io::Result<(u16, Vec<u8>)> {
    let mut stream = connect_unix(socket, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let request = Request::new("POST", path).with("Host", "skep").with("Content-Type", "application/json");
    request.with("Content-Length", body.len()).write(&mut stream)?;
    stream.write_all(body)?;
    let mut reader = BufReader::new(stream);
    let response = Response::read(&mut reader)?;
    Ok((response.status, Body::new(reader, response.framing("POST")?).read_all(MAX_ANSWER_BYTES)?))
}

fn refusal(status: u16, answer: &[u8]) -> Failure {
    let code = match status {
        404 => Code::NotFound,
        409 => Code::AlreadyExists,
        400..=499 => Code::InvalidArgument,
        501 => Code::Unimplemented,
        503 | 504 => Code::Unavailable,
        _ => Code::Internal,
    };
    let answer: Value = serde_json::from_slice(answer).unwrap_or_default();
    Failure::refused(code, answer["message"].as_str().map_or_else(|| format!("HTTP status {status}"), str::to_owned))
}

/// The first container of a network on a node waits until the node has set the network up.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_ANSWER_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_docker_socket_is_found_in_the_data_directory_or_beside_the_control_socket() -> io::Result<()> {
        let data = tempfile::tempdir()?;
        let run = tempfile::tempdir()?;
        let inside = data.path().join(DOCKER_SOCKET_FILE);
        let beside = run.path().join(DOCKER_SOCKET_FILE);
        let found = || find_socket(&run.path().join("skep.sock"), Some(data.path()));
        assert_eq!(found(), inside);
        for (created, expected) in [(&beside, &beside), (&inside, &inside), (&run.path().join("node.json"), &beside)] {
            std::fs::write(created, "")?;
            assert_eq!(found(), *expected);
        }
        Ok(())
    }
}

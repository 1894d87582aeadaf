//! For `tests/fuzz`: what reads requests to the Docker API, and responses of an engine.

use std::io::{self, BufReader};

use super::filters::Filters;
use super::routes;
use super::version::ApiVersion;
use crate::docker_model::data::DataSpec;
use crate::docker_model::json;
use crate::docker_model::network::NetworkCreate;
use crate::docker_model::service::ServiceSpec;
use skep_base::http::{self, Body, Frame, Request, Response};
use skep_base::types::{ObjectId, object};

const MAX_BODY_BYTES: usize = 1 << 20;

/// Reads the requests of a connection, `piece_bytes` at a time. Returns their heads, written again, and their bodies.
pub fn requests(input: &[u8], piece_bytes: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut reader = BufReader::with_capacity(piece_bytes, input);
    let mut next = || -> Option<_> {
        let request = Request::read(&mut reader).ok()??;
        let body = Body::new(&mut reader, request.framing().ok()?).read_all(MAX_BODY_BYTES).ok()?;
        routes::find(&request.method, &http::decode_path(ApiVersion::split(request.path()).1));
        drop(Filters::parse(&request.query(), &["label"]).map(|filters| filters.to_stored()));
        let mut head = Vec::new();
        request.write(&mut head).ok().map(|()| (head, body))
    };
    std::iter::from_fn(&mut next).collect()
}

/// Reads a response of log frames, `piece_bytes` at a time. Returns the frames, written again.
pub fn log_frames(input: &[u8], piece_bytes: usize) -> io::Result<Vec<u8>> {
    let mut reader = BufReader::with_capacity(piece_bytes, input);
    let mut frames = Vec::new();
    let framing = Response::read(&mut reader)?.framing("GET")?;
    let mut body = Body::new(reader, framing);
    while let Some(frame) = Frame::read(&mut body)? {
        frame.encode(&mut frames);
    }
    Ok(frames)
}

/// Reads a body as every kind of spec. If it is a service's, returns the spec as it is stored and as it is shown.
pub fn spec(body: &[u8]) -> Option<(object::ServiceSpec, Vec<u8>)> {
    drop(json::parse(body).and_then(DataSpec::into_secret));
    drop(json::parse(body).and_then(NetworkCreate::into_stored));
    let stored = json::parse::<ServiceSpec>(body).ok()?.into_stored(&mut |_| Ok(ObjectId(1))).ok()?;
    let shown = serde_json::to_vec(&ServiceSpec::from(stored.clone())).ok()?;
    Some((stored, shown))
}

//! The Docker Engine API: HTTP in both directions, and specs in JSON.

use skep_cli::fuzz::docker_api::{log_frames, requests, spec};

use super::{PLAIN, Target, numbered};

pub(super) fn targets() -> Vec<Target> {
    let http = Target { name: "docker_http", run: http, seeds: http_seeds, words: HTTP_WORDS, ..PLAIN };
    let spec = Target { name: "docker_spec", run: service, seeds: spec_seeds, words: JSON_WORDS, ..PLAIN };
    // `{"":0},` becomes a node of a tree.
    [http, spec].map(|target| Target { bytes_per_byte: 256, bytes_besides: 256 << 10, ..target }).into()
}

const HTTP_WORDS: &[&str] = &[
    "\r\n",
    "\r\n\r\n",
    "0\r\n\r\n",
    "Content-Length: ",
    "Transfer-Encoding: chunked\r\n",
    "ffffffffffffffff",
    "%",
    "/v1.",
];
const JSON_WORDS: &[&str] =
    &["null", "{}", "[]", "\"\"", "-1", "1e99", "18446744073709551615", "\"Global\":{},", "\\u0000"];

/// A stream means the same in whatever pieces it arrives.
fn http(input: &[u8]) {
    assert_eq!(requests(input, 1), requests(input, 8192));
    assert_eq!(log_frames(input, 1).ok(), log_frames(input, 8192).ok());
}

/// A spec that was shown can be posted again, and is then shown in the same way.
fn service(input: &[u8]) {
    let Some((_, shown)) = spec(input) else { return };
    let (stored, shown) = spec(&shown).expect("a spec that was shown is accepted");
    assert_eq!(spec(&shown), Some((stored, shown)));
}

fn http_seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        "HEAD /_ping HTTP/1.1\r\nHost: d\r\n\r\nGET /v1.44/tasks?filters=%7B%22label%22%3A%5B%22a%22%5D%7D HTTP/1.1\r\n\r\n",
        "POST /services/a%20b/update HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}",
        "POST /secrets/create HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1;a=b\r\n{\r\n1\r\n}\r\n0\r\nA: b\r\n\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nb\r\n\x01\0\0\0\0\0\0\x03hi\n\r\n0\r\n\r\n",
        "HTTP/1.0 200 OK\r\n\r\n\x02\0\0\0\0\0\0\x01x",
    ];
    numbered(seeds.map(Vec::from))
}

fn spec_seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        r#"{"Name":"a","TaskTemplate":{"ContainerSpec":{"Image":"i","StopGracePeriod":5,"Mounts":[{"Type":"tmpfs","TmpfsOptions":{"Options":[["a","b"]]}}]}}}"#,
        r#"{"TaskTemplate":{"ContainerSpec":{},"RestartPolicy":{"Delay":1}},"Mode":{"ReplicatedJob":{}},"UpdateConfig":{"MaxFailureRatio":0.5}}"#,
        r#"{"TaskTemplate":{"Runtime":"plugin","PluginSpec":{"Name":"p"}},"Networks":[{"Target":"n"}],"EndpointSpec":{"Ports":[{"TargetPort":80}]}}"#,
        r#"{"Name":"n","Data":"eA==","Driver":"overlay","IPAM":{"Config":[{"Subnet":"10.0.0.0/24"}]}}"#,
    ];
    numbered(seeds.map(Vec::from))
}

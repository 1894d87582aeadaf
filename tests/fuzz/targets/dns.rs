//! The DNS server of containers, which runs in the shim as root.

use skep_cli::fuzz::dns;

use super::{PLAIN, Target, numbered};

pub(super) fn targets() -> Vec<Target> {
    // A pointer of two bytes stands for a name of up to 127 labels.
    vec![Target { name: "dns", run, seeds, words: WORDS, bytes_per_byte: 1024, bytes_besides: 256 << 10, ..PLAIN }]
}

const WORDS: &[&str] =
    &["\x03web", "\x05tasks", "\x05front", "\x02db", "\x07in-addr\x04arpa", "\x01.", "\0\0\x29", "\0\x01"];

/// The input is a message, and also the type and the data of a record. Few mutated records would have the right length.
fn run(input: &[u8]) {
    dns::message(input);
    if let [kind, data @ ..] = input {
        // Of the types above 255, the parser knows CAA.
        dns::message(&with_record(if *kind == 0 { 257 } else { (*kind).into() }, data));
    }
}

fn seeds() -> Vec<(String, Vec<u8>)> {
    let questions = [("web", 1), ("tasks.web", 255), ("db.back", 16), ("20.1.0.127.in-addr.arpa", 12), ("a.test", 28)];
    let queries = questions.into_iter().map(|(name, kind)| query(name, kind));
    let records = [with_record(41, b"\0\x0a\0\x08a cookie"), with_record(33, b"\0\x01\0\x01\0\x50\xc0\x0c")];
    let data: [&[u8]; 3] = [b"\x10\x03a=b", b"\x2f\x01a\0\0\x01\x40\x01\x01\x40", b"\x41\0\x01\0\0\x01\0\x03\x02h2"];
    numbered(queries.chain(records).chain(data.map(<[u8]>::to_vec)))
}

fn query(name: &str, kind: u8) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 0, kind, 0, 1]).collect()
}

/// A query with one additional record.
fn with_record(kind: u16, data: &[u8]) -> Vec<u8> {
    let mut head = query("web", 1);
    head[11] = 1;
    [&head[..], &[0], &kind.to_be_bytes(), &[0, 1, 0, 0, 0, 0], &(data.len() as u16).to_be_bytes(), data].concat()
}

//! What every other crate of skep builds on: access to the system, data types, encodings and cryptography.
//!
//! This crate knows nothing of Raft's state, of connections between nodes, or of what a manager or a worker decides. What
//! managers and workers share belongs here. Nothing else does, because a change here rebuilds every other crate.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `logging` | the logging macros |
//! | `sys` | the only door to time, randomness, threads, queues, metrics, and files that a simulated disk must see |
//! | `text` | turns the bytes of a file that a person has saved into text |
//! | `types` | the nouns: ids, revisions, the eleven object kinds, changes, requests, limits; plain serde data |
//! | `codec` | bytes: frames, versioned envelopes with size limits, Raft messages |
//! | `pki` | keys, certificates, tokens, sealing: pure functions of bytes, time and entropy |
//! | `http` | blocking HTTP/1.1 for both ends of the Docker Engine API |
//! | `template` | Go templates in specs, secrets and configs |
//! | `outbound` | the HTTP client for registries, certificate authorities and webhooks: dialling, proxies, TLS |
//! | `image` | images as data: names, manifests, logins, the registry client, and the archives of `docker save` |
//! | `history` | the history of events on a manager's disk: recording, copying, reading, and its gaps |

// The client uses only a part of this crate.
#![cfg_attr(not(node), allow(dead_code, unused_imports))]

// First, so that every module sees its macros.
#[macro_use]
pub mod logging;

pub mod codec;
pub mod history;
pub mod http;
pub mod image;
pub mod outbound;
pub mod pki;
pub mod sys;
pub mod template;
pub mod text;
pub mod types;

//! What every other group builds on: access to the system, data types, encodings and cryptography.

pub mod codec;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod image;
pub(crate) mod outbound;
pub mod pki;
pub mod sys;
pub(crate) mod template;
pub mod types;

//! The backup file: a whole swarm in one file, checked from the first byte to the last.
//!
//! A backup holds all replicated state as of one revision: the objects including secrets, the root certificate and its
//! key, the join tokens and the members. It is enough to restore the swarm, so whoever has the file and its passphrase
//! controls the swarm.
//!
//! ```text
//! file     = preamble record(header) record(chunk)* record(end)
//! preamble = magic, versions, flags, PBKDF2 rounds, salt, key id, checksum      68 bytes
//! record   = head (24 bytes: kind, length, number, checksums) payload
//! ```
//!
//! The chunks are the state in the snapshot encoding of `store`. The end record holds the SHA-256 of all bytes before
//! it. With a passphrase, every payload is sealed under a key derived by PBKDF2, with the record's head as associated
//! data. Without one, the checksums detect accidental damage but not tampering.
//!
//! # Guarantees
//!
//! - [`Writer`] and [`Reader`] hold one chunk at a time.
//! - The chunks from [`Reader::next_chunk`] can be trusted only after it has returned `None`, because only then has the
//!   end record been checked.
//! - [`load`] returns a state that is consistent in itself and with the header.
//! - A wrong passphrase and damage are different errors.
//!
//! Not here: where the bytes come from, which file they go to, and what a restore does with them.

mod error;
mod format;
mod reader;
mod writer;

pub use error::BackupError;
pub use reader::{Reader, load};
pub use writer::{Summary, Writer};

#[cfg(test)]
mod tests;

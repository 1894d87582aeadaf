//! Identity: keys, certificates, join tokens, and the TLS settings built from them.
//!
//! A certificate identifies a node: CN is the node id, OU the role, and O the swarm. The swarm's own root ([`RootCa`])
//! signs it. A join token ([`JoinToken`]) carries a digest of the root, with which a joining node authenticates the
//! swarm, and a secret, with which the swarm authenticates the node. A node joins in three steps:
//!
//! 1. It connects with [`Trust::Anything`], fetches the root, and checks it with [`JoinToken::verify_root`].
//! 2. It reconnects with [`Trust::Roots`], sends a [`signing_request`] and its token, and receives a chain.
//! 3. [`NodeIdentity::new`] and [`NodeIdentity::verify`] check that the chain is for its key and from that root.
//!
//! # Guarantees
//!
//! - Only the public key is taken from a signing request. The rest of a certificate is decided here.
//! - A connection made with [`server_config`] or [`client_config`] uses TLS 1.3 and is never resumed, since resumption
//!   would skip the certificate check. Its peer has proved that it holds the key of the certificate that [`classify`]
//!   reads.
//! - A server accepts clients with no certificate ([`Class::None`]) or an expired one ([`Class::Expired`]), because
//!   both must be able to request a new one. The caller limits what they may do. A certificate fails the handshake if
//!   it has a foreign root, belongs to another swarm or has no identity. A client accepts an expired server only with
//!   [`LinkSettings`], and decides afterwards.
//! - A handshake ignores start dates, so a node whose clock is behind still connects.
//! - Certificates are checked only in the handshake. The owner of a connection must close it when
//!   [`Identity::not_after_ms`] passes (unless its store still lists the peer with this key), when the node is removed,
//!   when [`check_protocol`] fails after the handshake, and
//!   when the trusted roots change and no longer cover the peer ([`LinkSettings::check`]).
//! - During a root rotation, no two nodes ever reject each other. The old root signs the new one
//!   ([`RootCa::cross_sign`]). Chains signed by the new root end with that certificate ([`RootCa::succeeding`]), so a
//!   node that trusts either root accepts them. A node trusts the roots that it was given, and a successor in its own
//!   chain that one of them signed. Once it is given the new root in place of the old one, it rejects chains of the old
//!   one.
//! - Private keys and token secrets appear in no `Debug` output and no error, and are wiped on drop.
//!
//! # Encryption at rest
//!
//! [`seal`] encrypts what a manager writes to its disk, with the manager's data keys ([`Keyring`]). The data keys and
//! the node's private key share one file ([`keyfile`]). With autolock, an [`UnlockKey`] seals that file.
//!
//! # Users
//!
//! `user` has the certificates of users. A server lets one through the handshake, and [`classify`] takes it for none.
//!
//! # Sites
//!
//! `site` has the keys and certificates of HTTPS, which share nothing with those of nodes.
//!
//! # Inputs
//!
//! Everything is a function of bytes, time and entropy: the caller passes milliseconds since 1970 and an
//! [`Entropy`](crate::sys::entropy::Entropy). There are two exceptions. A handshake reads the wall clock of
//! `sys`, and ring draws ECDSA keys and nonces from the operating system (Ed25519 needs no nonce).
//!
//! Not here: files, sockets, and revocation and authorisation, which need the store.

use crate::types::{Code, Status, Timestamp};

pub mod ca;
mod der;
mod explain;
pub mod identity;
pub mod keyfile;
mod keyring;
pub mod keys;
mod pem;
mod pkcs8;
pub mod seal;
pub mod site;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod tls;
pub mod token;
mod unlock;
pub mod user;

pub use ca::{BACKDATED_MS, RootCa, RootFacts, check_request, root_facts};
pub use explain::{blames_clocks, is_unknown_root};
pub use explain::{clock_words, concerns_time, explain};
pub use identity::{Class, Identity, NodeIdentity, classify, identity_of, identity_of_pem, issuer_of};
pub use keyfile::KeyFile;
pub use keyring::Keyring;
pub use keys::{PrivateKey, generate_key, signing_request};
pub use tls::{LinkSettings, Trust, check_protocol, client_config, manager_name, server_config, server_name};
pub use token::{JoinToken, TokenError, root_digest, same_secret};
pub use unlock::{UNLOCK_KEY_PREFIX, UnlockKey, UnlockKeyError};

/// Why a key, certificate, request or token is not usable. No variant holds key material.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PkiError {
    /// The text is not a join token.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A root certificate is not the one that the join token names.
    #[error(
        "the root certificate does not match the join token: the token asks for {expected}, the manager sent {found}"
    )]
    RootMismatch {
        /// The digest in the token.
        expected: String,
        /// The digest of what was sent.
        found: String,
    },
    /// The PEM text lacks the expected item, or is damaged.
    #[error("no readable {what} in the PEM text")]
    Unreadable {
        /// The expected item, such as "root certificate".
        what: &'static str,
    },
    /// The input is larger than any legitimate one.
    #[error("the {what} is larger than {limit} bytes")]
    TooLarge {
        /// The kind of input, such as "signing request".
        what: &'static str,
        /// The largest size, in bytes.
        limit: usize,
    },
    /// The key is of a kind that is not accepted.
    #[error("the {what} is of a kind that is not accepted: {found}")]
    UnsupportedKey {
        /// The key's purpose, such as "root key".
        what: &'static str,
        /// Why the key is not accepted.
        found: &'static str,
    },
    /// A signing request is not signed with the key in it.
    #[error("the signing request is not signed with the key it asks a certificate for")]
    RequestSignature,
    /// A certificate and a private key do not belong together.
    #[error("the private key does not belong to the {what} certificate")]
    KeyMismatch {
        /// The kind of certificate: "root" or "node".
        what: &'static str,
    },
    /// The certificate given as a root is not a CA certificate.
    #[error("the root certificate may not sign other certificates")]
    NotAnAuthority,
    /// The root has path length 0, so it cannot sign its successor.
    #[error("the root certificate has path length 0, so it could not sign its successor")]
    NoSuccessor,
    /// Nodes would refuse the certificates that a user-supplied root signs.
    #[error("nodes would not accept certificates that this root signs: {0}")]
    UnfitRoot(String),
    /// A certificate that none of the known authorities signed.
    #[error("the certificate was signed by none of the known root certificates")]
    UnknownIssuer,
    /// The root has expired and cannot sign node certificates.
    #[error("the root certificate expired at {0}")]
    RootExpired(Timestamp),
    /// A certificate is well formed but is not a node's.
    #[error("the certificate does not name a node of a swarm: {0}")]
    NoIdentity(&'static str),
    /// The certificate belongs to another swarm that shares this swarm's root.
    #[error("the certificate is of another swarm")]
    OtherSwarm,
    /// The other side speaks TLS, but not this protocol.
    #[error("the other side does not speak the protocol skep/1")]
    OtherProtocol,
    /// The TLS library refuses a certificate or a setting.
    #[error("{}", explain(.0).0)]
    Tls(rustls::Error),
    /// An internal error: signing failed although the input was valid.
    #[error("making a certificate failed: {0}")]
    Signing(String),
}

impl PkiError {
    /// Advice for the operator; may be empty.
    pub fn hint(&self) -> String {
        match self {
            Self::Token(error) => error.hint().to_owned(),
            Self::RootMismatch { .. } => {
                "check the address and print the token again on a manager of the swarm you mean: \
                 `skep token show --role worker`, or `--role manager`"
            }
            .to_owned(),
            Self::UnsupportedKey { found: keys::ENCRYPTED, .. } => {
                "decrypt it with `openssl pkey -in FILE`, and pipe the result into `--key -`".to_owned()
            }
            Self::UnsupportedKey { what: "root key", .. } => {
                "make a root with a supported key, or let `skep ca rotate` make one".to_owned()
            }
            Self::UnsupportedKey { .. } => "use an ed25519 or P-256 key".to_owned(),
            Self::Unreadable { what: "signing request" } | Self::RequestSignature => {
                "send a PKCS#10 request in PEM form, signed with its own key, as `skep run --join` makes it".to_owned()
            }
            Self::Unreadable { .. } => "give complete, unmodified PEM text that begins with `-----BEGIN`".to_owned(),
            Self::TooLarge { what, .. } => format!("check the file: a {what} is much smaller than that"),
            Self::KeyMismatch { .. } => "give a certificate and its matching key".to_owned(),
            Self::NotAnAuthority => "give a CA certificate (basic constraints CA:TRUE, key usage certSign)".to_owned(),
            Self::NoSuccessor => "give a CA certificate without a path length, or with 1 or more".to_owned(),
            Self::UnfitRoot(_) => "give a CA certificate without name constraints and other limits".to_owned(),
            Self::OtherSwarm => "connect to a manager of the swarm that this node belongs to".to_owned(),
            Self::OtherProtocol => "check that the address and port are those of a skep manager".to_owned(),
            Self::Tls(error) => explain(error).1,
            Self::RootExpired(_) => "`skep ca rotate` makes a new root".to_owned(),
            Self::UnknownIssuer | Self::NoIdentity(_) | Self::Signing(_) => String::new(),
        }
    }
}

impl From<PkiError> for Status {
    fn from(error: PkiError) -> Self {
        let code = match error {
            PkiError::Signing(_) => Code::Internal,
            PkiError::RootExpired(_) => Code::FailedPrecondition,
            PkiError::OtherSwarm | PkiError::NoIdentity(_) => Code::PermissionDenied,
            PkiError::Tls(_) | PkiError::OtherProtocol | PkiError::RootMismatch { .. } | PkiError::UnknownIssuer => {
                Code::Unauthenticated
            }
            _ => Code::InvalidArgument,
        };
        Self::new(code, error.to_string()).with_hint(error.hint())
    }
}

//! Keeps a node's identity current, on managers and workers alike.
//!
//! Certificates expire, roots are replaced, and roles change. Each node has one `agent` thread, which keeps its
//! certificate and roots as the swarm wants them. [`machine::Machine`] decides when to act, and [`run`] acts through
//! two traits. A [`run::Swarm`] reports what the swarm wants and forwards requests, and a [`run::IdentityStore`] writes
//! the files. A manager implements the first with its own store (in `node`). A worker uses [`outside::RemoteSwarm`], a
//! session with any manager.
//!
//! # Guarantees
//!
//! - [`own::SharedIdentity`] holds the certificate, key and roots in use, and each new connection reads them from
//!   there. A renewal affects later handshakes in both directions. Existing connections keep their credentials, and
//!   none is closed for a renewal.
//! - A certificate is renewed at a random time between 50 % and 80 % of its lifetime. It is renewed at once when the
//!   swarm asks, when it names the wrong role, or when it has expired by this node's clock or a manager's.
//! - A failed renewal is retried after 5 s, with a backoff of up to an hour, or up to a minute if the certificate has
//!   expired. An update from the swarm causes a retry at once.
//! - Each certificate has its own key. A crash at any point leaves a matching key and certificate ([`files`]).
//! - New roots are accepted only if the certificate in use is valid under them. An attacker who controls one connection
//!   cannot make a node trust a root that has not signed for it.
//! - A worker moves to another manager when its own goes silent or ends the session, and it remembers the managers that
//!   it has learned of. It believes that it was removed only if a manager says so and no other manager knows the node.
//!
//! Not here: what follows from a role change (`node`), who may have which certificate (`ca`), and which roots the swarm
//! has.
//!
//! Invariants: nothing is used before it is on disk; an accepted certificate is for the requesting key, this node and
//! this swarm, and chains to a root that is already trusted.

pub mod duplicate;
pub mod files;
pub mod machine;
pub mod outside;
pub mod own;
pub mod remotes;
pub mod reserve;
pub mod run;

pub use outside::{Link, RemoteSwarm};
pub use own::SharedIdentity;

//! The leader gets and renews a certificate for each host of a route: from an ACME server, or from the private root.
//!
//! [`Issuer`] is a controller. It decides, and hands whatever needs the network or random numbers to a
//! [`jobs::Runner`]. [`CertificateRunner`] gives each job a short-lived thread, so a swarm with nothing to order has no
//! such thread.
//!
//! Before it places an order, the leader makes a *check*: it fetches a challenge from the host, as the authority will.
//! The check's result is its *verdict*.
//!
//! A wildcard, and a host that HTTP-01 does not reach, is ordered by `lego` with DNS-01 if the swarm has a provider.
//!
//! What callers may rely on:
//!
//! - A key or an order's URL is committed before a job uses it, so a new leader continues the same order. Only
//!   an order of lego begins anew.
//! - Back-offs are stored. Without `skep cert retry`, a host's validation fails at most four times an hour.
//! - A failed check delays an order by seconds, and never forbids it.
//! - A certificate is renewed when its authority advises, or else after two thirds of its lifetime.
//! - A certificate stays until its successor is committed, or until it has expired and no route needs it.
//! - A certificate that one from another authority replaces is kept, and returns if the swarm goes back.
//! - The private root and the account's key are replaced only at an admin's request. A new leader continues that.
//! - Keys leave the managers only in backups, and in the certificates that entry nodes receive.
//!
//! Not here: answering a challenge (`worker::https`), and the contents of a certificate (`base::pki::site`).

mod acme;
mod backoff;
mod binding;
mod check;
mod jobs;
#[cfg(node)]
mod lego;
mod machine;
mod problem;
mod rules;
#[cfg(node)]
mod run;
#[cfg(test)]
mod tests;

#[cfg(node)]
pub use lego::LegoWatch;
pub use machine::Issuer;
#[cfg(node)]
pub use run::CertificateRunner;

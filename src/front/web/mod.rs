//! The status page of `skep run --ui`: Raft and the swarm, live and read-only.
//!
//! The `net` thread reads the head of a request for `/` or `/ui/...` and hands over the socket. The `web` thread answers
//! each request on a thread of its own, up to a limit. The page polls six JSON documents, which come from the node's own
//! control socket.
//!
//! | file | job |
//! |---|---|
//! | `server` | routes, headers, limits |
//! | `cache` | shares one document among all browsers |
//! | `ring` | `ui/raft.json`: every manager's view of Raft |
//! | `routes` | `ui/routes.json`: the state and the requests of each route |
//! | `glance` | `ui/alerts.json` and `ui/stacks.json`: open alerts, stacks with their URLs, and backups |
//! | `page/` | the HTML, CSS and JavaScript, embedded as they are |
//!
//! Not here: `/healthz`, `/readyz` and `/metrics` (`control`), and `ui/swarm.json`, which a manager computes.
//!
//! Invariants: nothing is read while no browser asks, and the managers' work does not grow with the number of browsers.
//! There is no authentication, so no document holds environment, arguments, labels, logs or secrets. The page sets text
//! only through `textContent`.

mod cache;
mod glance;
mod ring;
mod routes;
mod server;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

pub(crate) use server::start;

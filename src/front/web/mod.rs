//! The status page of `skep run --ui`: the sites, the findings, the swarm and Raft, live and read-only.
//!
//! The `net` thread reads the head of a request for `/` or `/ui/...` and hands over the socket. The `web` thread answers
//! each request on a thread of its own, up to a limit. The page polls JSON documents, which come from the node's own
//! control socket.
//!
//! | file | job |
//! |---|---|
//! | `server` | routes, headers, limits |
//! | `visitors` | refuses the swarm's containers |
//! | `cache` | shares one document among all browsers |
//! | `ring` | `ui/raft.json`: every manager's view of Raft |
//! | `routes` | `ui/routes.json`: the state and the requests of each route |
//! | `judgement` | `ui/judgement.json`: the headline, the sites and the findings |
//! | `glance` | `ui/alerts.json`, `ui/stacks.json`, `ui/events.json` and `ui/machines.json` |
//! | `public` | takes paths and private names out of findings and events |
//! | `page/` | the HTML, CSS and JavaScript, embedded as they are |
//!
//! Not here: `/healthz`, `/readyz` and `/metrics` (`control`), and `ui/swarm.json`, which a manager computes.
//!
//! Invariants: nothing is read while no browser asks, and the managers' work does not grow with the number of browsers.
//! There is no authentication, so no document holds environment, arguments, labels, logs or secrets. The page sets text
//! only through `textContent`. It judges nothing itself, and is green only while it has a current judgement.

mod cache;
mod glance;
mod judgement;
mod public;
mod ring;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod visitors;

pub(crate) use server::start;

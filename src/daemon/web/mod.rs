//! The status page of `skep ui` and `skep run --ui`: the sites, the findings, the swarm and Raft, live and read-only.
//!
//! The page polls JSON documents, which are read from a manager. Two servers offer it, and both answer each request on a
//! thread of its own, up to a limit. A node's `server` gets its sockets from the `net` thread, and has no login.
//! The `loopback` server of `skep ui` needs a token and has its user's role, so it hides no names, and adds the documents
//! of `stack`, `plots` and `log`.
//!
//! | file | job |
//! |---|---|
//! | `server` | answers the visitors of a node |
//! | `loopback` | answers the browser of `skep ui` |
//! | `documents` | paths and headers |
//! | `connections` | the way to the manager |
//! | `access` | `ui/access.json`: the reader's role, and the parts of the page that it gets |
//! | `stack` | `ui/stack.json`: the findings, services, tasks, revisions, variables' names and backups of one stack |
//! | `plots` | `ui/plots.json`: the figures of one service and site, and the deploys |
//! | `log` | `ui/log`: follows and searches the log of a stack or a service |
//! | `visitors` | refuses the swarm's containers |
//! | `cache` | shares one document among all browsers |
//! | `ring` | `ui/raft.json`: every manager's view of Raft |
//! | `routes` | `ui/routes.json`: the requests of each route |
//! | `judgement` | `ui/judgement.json`: the sites and the findings of `skep status` |
//! | `glance` | `ui/stacks.json`, `ui/events.json` and `ui/machines.json` |
//! | `public` | takes paths and private names out of findings and events, for the listener without a login |
//! | `page/` | the HTML, CSS and JavaScript, embedded as they are |
//!
//! Not here: `/healthz`, `/readyz` and `/metrics` (`control`), and `ui/swarm.json`, which a manager computes.
//!
//! Invariants: nothing is read while no browser asks, and the managers' work does not grow with the number of browsers.
//! No document that a node serves holds environment, arguments, labels, logs or secrets. No request goes to a manager
//! that the user's role does not allow. The page sets text
//! only through `textContent`. It judges nothing itself, and is green only while it has a current judgement.

mod access;
mod cache;
mod connections;
mod documents;
mod glance;
mod judgement;
mod log;
mod loopback;
mod plots;
mod public;
mod ring;
mod routes;
#[cfg(node)]
mod server;
mod stack;
#[cfg(test)]
mod tests;
#[cfg(node)]
mod visitors;

pub use loopback::LoopbackServer;
#[cfg(node)]
pub(crate) use server::start;

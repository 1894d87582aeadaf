//! What a manager does with the replicated state: it answers requests, and the leader runs the control loops.
//!
//! The code here compares what should be with what is, and proposes the difference as a change of the store. It runs no
//! task, and knows nothing of `skep-worker`. The two meet in `skep-node`, and in the tests of `skep-simulation`.
//!
//! A folder may import only from folders above it in this table; `tests/layers.rs` reads the table and enforces that.
//!
//! | folder | charter |
//! |---|---|
//! | `testing` | the state of a swarm for unit tests, without Raft or threads |
//! | `term` | the services of a leader: what each is told and may ask for |
//! | `level` | admits managers by their feature level, and raises the swarm's |
//! | `controller` | the loops of a leader over services and tasks: their trait, and the machine that runs them |
//! | `constraint` | placement constraints |
//! | `settings` | what a service's spec means: defaults, `skep.` labels, equality in effect |
//! | `records` | typed state in hidden resources: the registry of kinds, and their reads, writes and delivery |
//! | `maps` | the keys and values of programs and scripts |
//! | `mending` | promotes a founder again that has given up its unusable log |
//! | `lag` | stores which managers are behind |
//! | `images` | the images that were pushed: their names in the store, and their blobs on disk |
//! | `volumes` | the claims that keep tasks with their named volumes |
//! | `defaults` | what the manager stores with a new service |
//! | `exposure` | the stored defaults that close ports in host mode and internal networks |
//! | `guard` | what the writes of services would put at risk |
//! | `traffic` | which tasks get traffic, also while their node has no daemon |
//! | `previews` | the stacks that deployers have created through patterns, and clearing up after them |
//! | `allocator` | gives out published ports, subnets and addresses |
//! | `encryption` | which tasks need a tunnel, and which nodes can have one |
//! | `https` | entry nodes, the routes of services, and certificates |
//! | `backup` | decides what is saved when, and orders the nodes to do it |
//! | `exclusive` | keeps an exclusive task from running beside its successor |
//! | `outdated` | finds the services whose tag names a newer image, and checks that weekly |
//! | `users` | users: whether a key works, and which fields a deployer may change |
//! | `scheduler` | gives pending tasks to nodes |
//! | `orchestrator` | makes, replaces, stops and deletes the tasks of services and jobs |
//! | `diagnosis` | what is wrong with a service, for all that report it or act on it |
//! | `verdict` | whether a change of services is good or has failed, for commands and for the leader |
//! | `revisions` | the lease and the revisions of each stack, and the plan of a rollback |
//! | `control` | the service behind the command line: validation, changes, queries, redaction |
//! | `rollout` | runs the stored plans of deploys, rollbacks and restarts |
//! | `alerts` | opens an alert for each failure that lasts, and ends it |
//! | `notify` | sends alerts and heartbeats to their receivers, also without a leader |
//! | `ca` | the service that hands out the root certificate and signs nodes' requests |
//! | `roles` | the service that makes a node's role what was asked: promotion, demotion, removal |
//! | `dispatcher` | the service that nodes keep a session with: their role, their roots, the managers |
//! | `logbroker` | passes reads of task logs to the node that has them |

// The client uses only a part of this crate.
#![cfg_attr(not(node), allow(dead_code, unused_imports))]

#[macro_use]
extern crate skep_base;

pub mod alerts;
pub mod allocator;
pub mod backup;
pub mod ca;
pub mod constraint;
pub mod control;
pub mod controller;
pub mod defaults;
pub mod diagnosis;
pub mod dispatcher;
pub mod encryption;
pub mod exclusive;
pub mod exposure;
pub mod guard;
pub mod https;
pub mod images;
pub mod lag;
pub mod level;
pub mod logbroker;
pub mod maps;
pub mod mending;
pub mod notify;
pub mod orchestrator;
pub mod outdated;
pub mod previews;
pub mod records;
pub mod revisions;
pub mod roles;
pub mod rollout;
pub mod scheduler;
pub mod settings;
pub mod term;
#[cfg(test)]
mod testing;
pub mod traffic;
pub mod users;
pub mod verdict;
pub mod volumes;

//! The light simulator: a whole swarm's workloads in one thread, on a virtual clock, under one seed.
//!
//! Real: control, the store and apply, the controllers and their machine, the dispatcher, and each node's task manager. In place
//! of Raft there is a queue that delays and declines proposals, loses their outcomes and changes the leader. The dispatcher
//! reads a follower's store, which lags. Executors only pretend, and liveness is a rule of the world. Nodes are cut off in
//! one direction or both, frozen and rebooted (`world::sessions`), and every wall clock can be stepped.
//!
//! `check` holds the promises that the manual states, `scenarios` has table tests, and `explore` random runs. `SKEP_SIM_SEEDS`
//! sets how many of those there are; a failure names its seed, and `SKEP_SIM_SEED` runs that one alone. `released` compares
//! what this build stores and sends with the bytes of the releases. `rules` records who may make each request.

#![cfg(test)]
#![cfg(node)]

mod check;
mod explore;
mod node;
mod released;
mod rules;
mod scenarios;
mod spec;
mod world;

//! The product as people run it: the real binary, real processes on the loopback, real kills.
//!
//! The tests run side by side ([`isolation`]), so none may assume an idle machine. Nothing sleeps to wait; everything polls
//! with a deadline. When a test fails, the end of every manager's log is printed.
//!
//! What a network does to managers goes through [`proxy`], what a disk does through a small file system ([`full`]) or one
//! that is frozen ([`stalled`], as root only).

#![allow(clippy::unwrap_used)]

mod alone;
mod autolock;
mod backup;
mod bounds;
mod builtin;
mod chaos;
mod client;
mod clocks;
mod command;
mod compose;
mod containers;
mod crash;
mod damage;
mod docker_api;
mod doctor;
mod embedded;
mod engine;
mod failures;
mod flood;
mod frozen;
mod full;
mod habits;
mod health;
#[path = "../system/frame/host/mod.rs"]
#[allow(dead_code, unused_imports)]
mod host;
mod images;
mod input;
mod isolation;
mod joining;
mod leave;
#[path = "../sim/linear.rs"]
#[allow(dead_code)]
mod linear;
mod links;
mod local;
mod logs;
mod lost_log;
mod machine;
mod maps;
mod metrics;
mod mounted;
mod moved;
mod names;
mod needs;
mod nodes;
mod overlays;
mod partition;
mod peers;
mod ports;
mod project;
mod proxy;
mod reach;
mod recover;
mod refused;
mod roles;
mod rotation;
mod scale;
mod service;
mod services;
mod shim;
mod snapshots;
mod stacks;
mod stalled;
mod swarm;
mod tokens;
mod tools;
mod updates;
mod volumes;
mod watch;
mod web;
mod workers;
mod workloads;
mod writers;

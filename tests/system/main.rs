//! The product on machines as users have them. Each host has its own network, mounts and processes; see [`frame`].
//!
//! The tests need root. `SKEP_BIN` names another binary than the one that cargo has built, such as that of `scripts/dist`.
//! The slow tests are marked as ignored; `scripts/check --all` runs them.

#![allow(clippy::unwrap_used)]

#[path = "../process/command.rs"]
#[allow(dead_code)]
mod command;
mod frame;
#[path = "../process/needs.rs"]
mod needs;
#[path = "../process/isolation.rs"]
mod private_thread;

mod absent_daemons;
mod alerts;
mod applications;
mod audit;
mod backups;
mod behind;
mod board;
mod boards_guide;
mod boot_alone;
mod boots;
mod boxes;
mod certificates;
mod checkouts;
mod conduct;
mod contexts;
mod databases;
mod departures;
mod deploys;
mod disclosure;
mod disks;
mod doctor;
mod draining;
mod embedding;
mod emptied_volumes;
mod engines;
mod events;
mod exclusive;
mod explaining;
mod exposure;
mod file_systems;
mod flapping;
mod floating_ip;
mod flushed_firewall;
mod freezing;
mod given_volumes;
mod guard;
mod guests;
mod history;
mod https;
mod install;
mod isolation;
mod jobs;
mod journal;
mod kernels;
mod leaderless;
mod life;
mod liveness;
mod local;
mod losses;
mod mail;
mod mounted_files;
mod moves;
mod moving;
mod names;
mod networks;
mod next_image;
mod nodes;
mod orchestration;
mod outages;
mod outside;
mod page;
mod plans;
mod processes;
mod project;
mod reach;
mod refusals;
mod registries;
mod releases;
mod replication;
mod retiring;
mod revisions;
mod routed_tasks;
mod runtimes;
mod shop;
mod stores;
mod successors;
mod traefik;
mod traffic_keys;
mod transcripts;
mod tutorial;
mod undoing;
mod up;
mod upgrade;
mod users;
mod verdicts;
mod versions;
mod virtual_addresses;

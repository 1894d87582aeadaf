//! Tests of socket loops against each other and against misbehaving clients, over loopback.

#![allow(clippy::unwrap_used)]

mod harness;
mod links;
mod matrix;
mod refusals;
mod speed;
mod strangers;

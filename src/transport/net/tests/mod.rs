//! Tests of socket loops against each other and against misbehaving clients, over loopback.

mod harness;
mod links;
mod matrix;
mod refusals;
#[cfg(node)]
mod speed;
mod strangers;

//! Docker's JSON for what a node itself knows: its containers, its engine's objects, and events.

pub mod builtin_view;
pub mod engine_view;
pub mod event;

//! Code that was written against the documented interface of the last release still compiles. Nothing here runs.
//!
//! Each line of `released.rs` uses one item as the release declared it: its path, its signature, its fields and variants, or the
//! traits that it implements. Each public trait is implemented. `unreleased.txt` shows the lines that the next release will add.
//!
//! If a line does not compile, neither does an embedder's program. Add a new item beside the old one. Delete the line only if users
//! gain from the break, and give the step in the release notes.
//!
//! Not checked: the values of constants, the automatic traits of an `impl Trait` result, and types without a documented path.

#![allow(unused, deprecated, irrefutable_let_patterns, clippy::all)]

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

use serde::Serialize;
use serde::de::DeserializeOwned;
use skep::*;

#[rustfmt::skip]
mod released;

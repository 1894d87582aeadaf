//! Docker's syntax for values, which flags and stack files share: sizes, durations, ports and mounts.
//!
//! Each parser is a pure function of a string. Its error says what was expected, and the caller says where.

pub mod mounts;
pub mod ports;
pub mod values;

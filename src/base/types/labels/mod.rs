//! The values of the service labels under `skep.`.

pub mod duration;
pub mod schedule;

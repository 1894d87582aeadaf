//! The figures of the last 24 hours, which each node keeps in memory for the plots of `skep ui`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A route, by its address. Its figures are the requests, the answers with 5xx, and the milliseconds that requests
    /// have waited, each for one second.
    Site(String),
    /// A service, by its name. Its figures are the percent of one processor, the MiB of memory, and the number of tasks.
    Service(String),
}

/// The three figures of a [`Subject`]. The figures of several nodes add up to those of the swarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures(pub [f32; 3]);

impl std::ops::AddAssign for Figures {
    fn add_assign(&mut self, other: Self) {
        for (own, more) in self.0.iter_mut().zip(other.0) {
            *own += more;
        }
    }
}

/// The mean figures of each step, by the second since 1970 at which it began. A step without a reading is absent.
pub type Series = BTreeMap<u64, Figures>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trend {
    pub hour: Series,
    pub day: Series,
}

impl Trend {
    /// Adds the trend of another node.
    pub fn merge(&mut self, other: Self) {
        for (own, more) in [(&mut self.hour, other.hour), (&mut self.day, other.day)] {
            for (time_s, figures) in more {
                *own.entry(time_s).or_default() += figures;
            }
        }
    }
}

/// How far back a series reaches, and in which steps.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Span {
    pub length_s: u64,
    pub step_s: u64,
}

pub const HOUR: Span = Span { length_s: 3600, step_s: 30 };
pub const DAY: Span = Span { length_s: 86_400, step_s: 300 };

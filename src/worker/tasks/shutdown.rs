//! The stages of a clean shutdown. No clock, no I/O.
//!
//! The node first tells the managers, so that its tasks leave the balancers and their replacements go elsewhere. Then it stops
//! the tasks, and then reports their ends. Both waits for the managers are bounded: the managers may be shutting down too.

use std::time::Duration;

use skep_base::sys::time::Instant;
use skep_base::types::workload::wire::ShutdownState;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shutdown {
    #[default]
    NotBegun,
    Announcing {
        until: Instant,
    },
    Stopping,
    Reporting {
        until: Instant,
    },
    Done,
}

impl Shutdown {
    pub fn begin(&mut self, now: Instant) {
        if *self == Self::NotBegun {
            *self = Self::Announcing { until: now + PATIENCE };
        }
    }

    /// The leader has stored that the node is shutting down.
    pub const fn announced(&mut self) {
        if let Self::Announcing { .. } = self {
            *self = Self::Stopping;
        }
    }

    pub fn advance(&mut self, now: Instant, has_live_tasks: bool, has_reports: bool) {
        *self = match *self {
            Self::Announcing { until } if now >= until => Self::Stopping,
            Self::Stopping if !has_live_tasks => Self::Reporting { until: now + PATIENCE },
            Self::Reporting { until } if !has_reports || now >= until => Self::Done,
            stage => stage,
        };
    }

    pub const fn stops_tasks(self) -> bool {
        !matches!(self, Self::NotBegun | Self::Announcing { .. })
    }

    pub const fn state(self) -> ShutdownState {
        match self {
            Self::NotBegun => ShutdownState::NotBegun,
            Self::Done => ShutdownState::Done,
            _ => ShutdownState::UnderWay,
        }
    }
}

/// Long enough for an election.
const PATIENCE: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_managers_a_shutdown_waits_for_its_tasks_and_only_briefly_for_anything_else() {
        let mut shutdown = Shutdown::default();
        shutdown.begin(Instant::default());
        let mut check = |seconds, has_live_tasks| {
            shutdown.advance(Instant::default() + Duration::from_secs(seconds), has_live_tasks, true);
            (shutdown.stops_tasks(), shutdown == Shutdown::Done)
        };
        assert_eq!([check(4, true), check(5, true), check(600, true)], [(false, false), (true, false), (true, false)]);
        assert_eq!([check(601, false), check(605, false), check(606, false)].map(|it| it.1), [false, false, true]);
    }
}

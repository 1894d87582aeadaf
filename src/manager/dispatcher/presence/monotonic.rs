//! Runs [`Presence`] on the monotonic clock. The leader's thread gives its services the wall clock, whose steps would end rounds
//! and leases early.

use super::Presence;
use crate::term::{Effect, Event, LeaderLoop};
use skep_base::sys::time::Instant;
use skep_base::types::{Kind, Timestamp};

pub struct MonotonicPresence<C> {
    presence: Presence,
    clock: C,
    /// The monotonic clock and the wall clock at the last step.
    stepped_ms: (u64, u64),
}

impl<C: Fn() -> Instant> MonotonicPresence<C> {
    pub const fn new(presence: Presence, clock: C) -> Self {
        Self { presence, clock, stepped_ms: (0, 0) }
    }
}

impl<C: Fn() -> Instant + Send> LeaderLoop for MonotonicPresence<C> {
    fn name(&self) -> &'static str {
        self.presence.name()
    }

    fn concerns(&self, kind: Kind) -> bool {
        self.presence.concerns(kind)
    }

    fn step(&mut self, wall_ms: u64, event: Event<'_>) -> Vec<Effect> {
        let now_ms = (self.clock)().as_nanos() / 1_000_000;
        self.stepped_ms = (now_ms, wall_ms);
        let mut effects = self.presence.step(now_ms, event);
        for effect in &mut effects {
            if let Effect::Propose { change, .. } = effect {
                change.time = Timestamp(wall_ms);
            }
        }
        effects
    }

    fn next_deadline(&self) -> Option<u64> {
        let (now_ms, wall_ms) = self.stepped_ms;
        // The two clocks are rounded differently: the extra millisecond keeps the look from coming too early.
        self.presence.next_deadline().map(|at_ms| if at_ms <= now_ms { 0 } else { wall_ms + (at_ms - now_ms) + 1 })
    }
}

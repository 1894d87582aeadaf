//! Measures outages from the looks at one target. No I/O.

/// What the looks at a target have shown during one fault. Times are in milliseconds, on a clock that never jumps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timeline {
    /// An outage lasts from the start of a look that fails to the end of the next that succeeds.
    pub longest_outage_ms: u64,
    down_since_ms: Option<u64>,
    /// The end of the last outage, or of the last look that has failed.
    good_since_ms: u64,
    last_look_ms: u64,
}

impl Timeline {
    pub fn add(&mut self, began_ms: u64, ended_ms: u64, works: bool) {
        if !works {
            self.down_since_ms.get_or_insert(began_ms);
        }
        if let Some(since_ms) = self.down_since_ms {
            self.longest_outage_ms = self.longest_outage_ms.max(ended_ms - since_ms);
            self.good_since_ms = ended_ms;
        }
        if works {
            self.down_since_ms = None;
        }
        self.last_look_ms = ended_ms;
    }

    /// Returns whether the last look has failed.
    pub const fn is_failing(&self) -> bool {
        self.down_since_ms.is_some()
    }

    /// Returns whether the target has worked for long enough after `since_ms`. A proxy's first requests after a fault may be lucky.
    pub fn is_steady(&self, since_ms: u64) -> bool {
        self.last_look_ms.saturating_sub(self.good_since_ms.max(since_ms)) >= STEADY_MS
    }
}

pub const STEADY_MS: u64 = 4000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_from_the_first_failed_look_to_the_end_of_the_next_good_one() {
        let mut timeline = Timeline::default();
        for (began_ms, ended_ms, works) in [(0, 10, true), (100, 2100, false), (2200, 2300, false), (2400, 2500, true)]
        {
            timeline.add(began_ms, ended_ms, works);
            assert_eq!(timeline.is_failing(), !works);
        }
        timeline.add(3000, 3010, false);
        timeline.add(3100, 3110, true);
        assert_eq!(timeline.longest_outage_ms, 2400);

        timeline.add(7000, 7100, true);
        assert!(!timeline.is_steady(0));
        timeline.add(7105, 7110, true);
        assert!(timeline.is_steady(0) && !timeline.is_steady(5000));
    }
}

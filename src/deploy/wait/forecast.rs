//! Predicts when the missing tasks of a service will run, so that a wait does not sleep far past that moment.

use std::time::Duration;

use skep_base::sys::time::Instant;

#[derive(Debug, Default)]
pub struct Forecast {
    /// The time of the previous read, and the number of tasks that were missing then.
    previous: Option<(Instant, u64)>,
}

impl Forecast {
    /// Takes a read, and returns how long the `missing` tasks need at the rate since the previous read. Returns `None` if
    /// no task is missing, or if no task has come up since that read.
    pub fn time_left(&mut self, now: Instant, missing: u64) -> Option<Duration> {
        let (read_at, missing_before) = self.previous.replace((now, missing))?;
        if missing == 0 || missing >= missing_before {
            return None;
        }
        let started = u32::try_from(missing_before - missing).ok()?;
        let time_for_each = now.since(read_at) / started;
        time_for_each.checked_mul(u32::try_from(missing).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the forecast in milliseconds after each of several reads, which are 100 ms apart.
    fn check(missing: &[u64]) -> Vec<Option<u128>> {
        let mut forecast = Forecast::default();
        let mut now = Instant::default();
        let mut forecasts = Vec::new();
        for count in missing {
            now = now + Duration::from_millis(100);
            forecasts.push(forecast.time_left(now, *count).map(|left| left.as_millis()));
        }
        forecasts
    }

    #[test]
    fn the_forecast_follows_the_latest_rate() {
        assert_eq!(check(&[160, 110, 10]), [None, Some(220), Some(10)]);
    }

    #[test]
    fn a_service_that_is_stuck_or_complete_has_no_forecast() {
        assert_eq!(check(&[1, 1, 2, 0]), [None; 4]);
    }
}

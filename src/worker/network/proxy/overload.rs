//! The ports that have turned clients away recently, for the log and for `skep service why`. Reads no clock and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Port;
use skep_base::sys::time::Instant;

#[derive(Debug, Default)]
pub struct Overloads(BTreeMap<Port, Overload>);

#[derive(Debug, Default)]
struct Overload {
    unreported: u64,
    report_at: Instant,
}

impl Overloads {
    /// Adds new refusals, and returns the counts to log: at most one for a port in each interval.
    pub fn update(&mut self, refused: BTreeMap<Port, u64>, now: Instant) -> Vec<(Port, u64)> {
        for (port, count) in refused {
            self.0.entry(port).or_default().unreported += count;
        }
        self.0.retain(|_, overload| now < overload.report_at || overload.unreported > 0);
        let due = self.0.iter_mut().filter(|(_, overload)| now >= overload.report_at);
        let next = || Overload { unreported: 0, report_at: now + INTERVAL };
        due.map(|(port, overload)| (*port, std::mem::replace(overload, next()).unreported)).collect()
    }

    pub fn ports(&self) -> impl Iterator<Item = Port> {
        self.0.keys().copied()
    }
}

const INTERVAL: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;
    use skep_base::types::object::Protocol;

    #[test]
    fn refusals_are_logged_once_in_an_interval_and_forgotten_after_a_quiet_one() {
        let mut overloads = Overloads::default();
        let port = (Protocol::Tcp, 80);
        let mut check = |seconds, refused: Option<u64>| {
            let now = Instant::default() + Duration::from_secs(seconds);
            let logged = overloads.update(refused.map(|count| (port, count)).into_iter().collect(), now);
            (logged.first().map(|(_, count)| *count), overloads.ports().count())
        };
        assert_eq!([check(1, Some(2)), check(2, Some(3)), check(3, Some(4))], [(Some(2), 1), (None, 1), (None, 1)]);
        assert_eq!([check(31, None), check(60, None), check(61, None)], [(Some(7), 1), (None, 1), (None, 0)]);
    }
}

//! The cron expression of a scheduled job.

use chrono::DateTime;
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};

/// Five cron fields, in UTC.
#[derive(Clone, Debug)]
pub struct Schedule {
    cron: Cron,
    /// No day matches both day fields, so a day that matches one counts, as it did when such a label was first accepted.
    pub(super) is_relaxed: bool,
}

impl Schedule {
    /// As in Vixie cron, a day must match both day fields if one of them begins with `*`, and else either.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_star = |index| text.split_whitespace().nth(index).is_some_and(|field| field.starts_with(['*', '?']));
        let read = |needs_both, is_relaxed| {
            let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
            let cron = parser.dom_and_dow(needs_both).build().parse(text);
            let cron = cron.map_err(|error| format!("it must be five cron fields: {error}"))?;
            Ok::<_, String>(Some(Self { cron, is_relaxed }).filter(|schedule| schedule.next_run_ms(0).is_some()))
        };
        match read(is_star(2) || is_star(4), false)? {
            Some(schedule) => Ok(schedule),
            None => read(false, true)?.ok_or_else(|| "that time never comes".to_owned()),
        }
    }

    /// The first time of the schedule after `after_ms`.
    pub(super) fn next_run_ms(&self, after_ms: u64) -> Option<u64> {
        let after = DateTime::from_timestamp(i64::try_from(after_ms / 1000).ok()?, 0)?;
        u64::try_from(self.cron.find_next_occurrence(&after, false).ok()?.timestamp_millis()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first runs, as days of 1970. The year began on a Thursday.
    fn days(text: &str) -> Vec<u64> {
        let schedule = Schedule::parse(text).expect(text);
        let runs = std::iter::successors(schedule.next_run_ms(0), |last| schedule.next_run_ms(*last));
        runs.take(3).map(|ms| ms / 86_400_000 + 1).collect()
    }

    #[test]
    fn a_day_matches_both_day_fields_if_one_begins_with_a_star_and_else_either() {
        for (text, expected) in [
            ("0 1 */2 * 1", [5, 19, 40]),
            ("0 1 1-7 * */7", [4, 32, 60]),
            ("0 1 1-31/2 * 0", [1, 3, 4]),
            ("0 1 */2 * *", [1, 3, 5]),
            ("0 1 * * mon", [5, 12, 19]),
            ("@weekly", [4, 11, 18]),
        ] {
            assert_eq!(days(text), expected, "{text}");
        }
    }

    #[test]
    fn a_schedule_whose_day_fields_never_agree_runs_when_one_matches() {
        assert_eq!(days("0 1 30 2 */7"), [32, 39, 46]);
    }
}

//! The cron expression of a scheduled job.

use std::cmp::Ordering;

use croner::parser::{CronParser, Seconds, Year};
use croner::{CivilDate, CivilDateTime, CivilTime, Cron, CronDateTime, CronError, Resolution, Weekday};
use time::{Date, Month, UtcDateTime};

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
        let after = Utc(UtcDateTime::from_unix_timestamp(i64::try_from(after_ms / 1000).ok()?).ok()?);
        u64::try_from(self.cron.find_next_occurrence(&after, false).ok()?.0.unix_timestamp() * 1000).ok()
    }
}

/// Lets `croner` work with the dates of `time`.
#[derive(Clone)]
struct Utc(UtcDateTime);

impl CronDateTime for Utc {
    fn to_civil(&self) -> CivilDateTime {
        let ((year, month, day), (hour, minute, second)) = (self.0.to_calendar_date(), self.0.as_hms());
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(year, u8::from(month).into(), day.into()),
            CivilTime::from_parts_unchecked(hour.into(), minute.into(), second.into()),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().number_days_from_sunday().into())
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        Month::try_from(civil.month() as u8)
            .and_then(|month| Date::from_calendar_date(civil.year(), month, civil.day() as u8))
            .and_then(|date| date.with_hms(civil.hour() as u8, civil.minute() as u8, civil.second() as u8))
            .map(|time| Resolution::Single(Self(time.as_utc())))
            .map_err(|_| CronError::InvalidDate)
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(time::Duration::seconds(seconds)).map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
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

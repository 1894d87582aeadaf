//! Durations as people write and read them. Flags, stack files and labels share this grammar.

use std::time::Duration;

use fundu::{CustomDurationParser, CustomTimeUnit, SaturatingInto, TimeUnit};
use jiff::fmt::friendly::{Designator, SpanPrinter};

/// `0`, or numbers with units. One that is too long for a [`Duration`] gives the longest.
pub fn any_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let parser = CustomDurationParser::builder().time_units(UNITS).disable_exponent().disable_infinity().build();
    // fundu would also take a sign, or a number without a unit. It cannot find the parts of `1h.5m` by itself.
    let is_number = |character: char| character.is_ascii_digit() || character == '.';
    let parse = |part: &[u8]| {
        let part =
            str::from_utf8(part).ok().filter(|part| part.starts_with(is_number) && !part.ends_with(is_number))?;
        parser.parse(part).ok().map(SaturatingInto::<Duration>::saturating_into)
    };
    let parts = text.as_bytes().chunk_by(|left, right| !left.is_ascii_alphabetic() || right.is_ascii_alphabetic());
    parts.map(parse).reduce(|sum, part| Some(sum?.saturating_add(part?)))?
}

/// Milliseconds in one unit, rounded down, such as `90s` or `3d`. [`any_duration`] reads the result.
pub fn short_duration(ms: u64) -> String {
    match ms / 1000 {
        0 if ms > 0 => format!("{ms}ms"),
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// A duration in all of its units, such as `2days 1h 30m`.
pub fn exact_duration(duration: Duration) -> String {
    // The largest unit of jiff's durations is the hour.
    let days = duration.as_secs() / 86_400;
    let rest = duration - Duration::from_secs(days * 86_400);
    let rest_text = SpanPrinter::new().designator(Designator::HumanTime).unsigned_duration_to_string(&rest);
    let unit = if days == 1 { "day" } else { "days" };
    match days {
        0 => rest_text,
        _ if rest.is_zero() => format!("{days}{unit}"),
        _ => format!("{days}{unit} {rest_text}"),
    }
}

/// Like `3h ago`.
pub fn ago(then: super::Timestamp, now: super::Timestamp) -> String {
    format!("{} ago", short_duration(now.0.saturating_sub(then.0) / 1000 * 1000))
}

/// `M` is no unit: it could mean minutes or months.
const UNITS: &[CustomTimeUnit<'_>] = &[
    CustomTimeUnit::with_default(TimeUnit::NanoSecond, &["ns", "nsec", "nanos"]),
    CustomTimeUnit::with_default(TimeUnit::MicroSecond, &["us", "\u{b5}s", "\u{3bc}s", "usec"]),
    CustomTimeUnit::with_default(TimeUnit::MilliSecond, &["ms", "msec", "millis"]),
    CustomTimeUnit::with_default(TimeUnit::Second, &["s", "sec", "secs", "second", "seconds"]),
    CustomTimeUnit::with_default(TimeUnit::Minute, &["m", "min", "mins", "minute", "minutes"]),
    CustomTimeUnit::with_default(TimeUnit::Hour, &["h", "hr", "hrs", "hour", "hours"]),
    CustomTimeUnit::with_default(TimeUnit::Day, &["d", "day", "days"]),
    CustomTimeUnit::with_default(TimeUnit::Week, &["w", "wk", "wks", "week", "weeks"]),
    CustomTimeUnit::with_default(TimeUnit::Month, &["month", "months"]),
    CustomTimeUnit::with_default(TimeUnit::Year, &["y", "yr", "yrs", "year", "years"]),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_duration_can_be_typed_again() {
        for (ms, text) in
            [(0, "0s"), (250, "250ms"), (119_000, "119s"), (120_000, "2m"), (86_400_000, "24h"), (259_200_000, "3d")]
        {
            assert_eq!(short_duration(ms), text);
            assert_eq!(any_duration(text), Some(Duration::from_millis(ms)));
        }
        assert_eq!(short_duration(179_999), "2m");
    }

    #[test]
    fn an_exact_duration_has_every_unit_that_is_not_zero() {
        for text in ["0s", "1s 500ms", "1m 30s", "4h", "1day", "1day 1s", "30days", "2days 3h 4m 5s 6ms 7us 8ns"] {
            assert_eq!(exact_duration(any_duration(&text.replace(' ', "")).unwrap()), text);
        }
        assert_eq!(exact_duration(Duration::MAX), "213503982334601days 7h 15s 999ms 999us 999ns");
    }
}

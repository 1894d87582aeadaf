//! Dates in the formats of other programs: RFC 3339 and those of HTTP and e-mail. All are printed in UTC.
//!
//! Not here: the JSON of [`Timestamp`](super::Timestamp), and the time zones of schedules.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

/// Parses RFC 3339 into nanoseconds since 1970. Any character may stand between the date and the time.
pub fn parse_rfc3339_ns(text: &str) -> Option<i128> {
    // jiff reads ISO 8601, which has shorter forms of the time and the offset, and at most nine digits of fraction.
    let (date, rest) = text.split_at_checked("2026-01-02".len())?;
    let (time, rest) = rest.get(1..)?.split_at_checked("15:04:05".len())?;
    let (fraction, offset) = rest.split_at(rest.find(|it: char| it != '.' && !it.is_ascii_digit())?);
    if !matches!(offset.as_bytes(), [b'Z' | b'z'] | [b'+' | b'-', _, _, b':', _, _]) {
        return None;
    }
    let text = format!("{date}T{time}{fraction:.10}{offset}");

    // jiff's `Timestamp` ends on 9999-12-30, but a certificate that never expires ends on the day after.
    let pieces = Pieces::parse(&text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset_ns = i128::from(pieces.to_numeric_offset()?.seconds()) * 1_000_000_000;
    Some(local.duration_since(EPOCH).as_nanos() - offset_ns)
}

/// Prints RFC 3339 with nine digits of fraction. The width is fixed, so that lines can be sorted by it.
pub fn rfc3339_nanos(time_ns: u64) -> String {
    let time = Timestamp::from_nanosecond(time_ns.into()).expect("64 bits of nanoseconds end in 2554");
    format!("{time:.9}")
}

/// Parses the date of an HTTP header into milliseconds since 1970. A wrong weekday is ignored.
pub fn parse_http_date_ms(text: &str) -> Option<u64> {
    let time = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text.trim()).ok()?;
    time.as_millisecond().try_into().ok()
}

/// Prints a date as in RFC 9110, section 5.6.7. Returns `None` after 9999-12-30.
pub fn http_date(time_ms: u64) -> Option<String> {
    DateTimePrinter::new().timestamp_to_rfc9110_string(&from_ms(time_ms)?).ok()
}

/// As [`http_date`], for an e-mail. RFC 5322 forbids senders to write `GMT`.
pub fn mail_date(time_ms: u64) -> Option<String> {
    Some(http_date(time_ms)?.replace("GMT", "+0000"))
}

/// Returns the date and the time of day in UTC, or `None` after 9999-12-30.
pub fn in_utc(time_ms: u64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(from_ms(time_ms)?))
}

fn from_ms(time_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(time_ms.try_into().ok()?).ok()
}

const EPOCH: DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_rfc_3339_is_read() {
        for (text, expected_ns) in [
            ("1970-01-01T00:00:01Z", 1_000_000_000),
            ("1970-01-01t00:00:01z", 1_000_000_000),
            ("1970-01-01 00:00:01-00:00", 1_000_000_000),
            ("1970-01-01_01:30:01.5+01:30", 1_500_000_000),
            ("1970-01-01T00:00:00.123456789999Z", 123_456_789),
            ("1969-12-31T23:59:59Z", -1_000_000_000),
            // Go's zero time, which Docker gives an image without a date.
            ("0001-01-01T00:00:00Z", -62_135_596_800_000_000_000),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000_000_000),
            ("9999-12-31T23:59:59-23:59", 253_402_387_139_000_000_000),
        ] {
            assert_eq!(parse_rfc3339_ns(text), Some(expected_ns), "{text}");
        }
    }

    #[test]
    fn a_time_without_its_seconds_or_its_offset_is_refused() {
        for text in [
            "",
            "2026-01-02",
            "2026-01-02T15Z",
            "2026-01-02T15:04Z",
            "2026-01-02T15:04+01:00",
            "2026-01-02T15:04:05",
            "2026-01-02T15:04:05.Z",
            "2026-01-02T15:04:05+01",
            "2026-01-02T15:04:05,5Z",
            "2026-01-02T15:04:05[UTC]",
            "2026-01-02T15:04:05Z[UTC]",
            "2026-01-02T15:04:05Z ",
            "20260102T150405Z",
            "2026-02-30T15:04:05Z",
            "2026-01-02\u{e9}15:04:05Z",
            "10000-01-01T00:00:00Z",
        ] {
            assert_eq!(parse_rfc3339_ns(text), None, "{text}");
        }
    }

    #[test]
    fn nanoseconds_are_printed_with_a_fixed_width() {
        assert_eq!(rfc3339_nanos(0), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(rfc3339_nanos(1_500_000_000), "1970-01-01T00:00:01.500000000Z");
        assert_eq!(rfc3339_nanos(u64::MAX), "2554-07-21T23:34:33.709551615Z");
    }

    #[test]
    fn the_dates_of_http_and_mail_have_two_digits_for_the_day() {
        assert_eq!(http_date(784_111_777_999).unwrap(), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(mail_date(784_111_777_999).unwrap(), "Sun, 06 Nov 1994 08:49:37 +0000");
        for time_ms in [253_402_300_800_000, u64::MAX] {
            assert_eq!((http_date(time_ms), mail_date(time_ms), in_utc(time_ms)), (None, None, None));
        }
    }

    #[test]
    fn the_date_of_a_header_may_have_a_wrong_weekday_or_another_zone() {
        for text in ["Sun, 06 Nov 1994 08:49:37 GMT", " Mon, 6 Nov 1994 09:49:37 +0100 ", "06 Nov 94 03:49:37 EST"] {
            assert_eq!(parse_http_date_ms(text), Some(784_111_777_000), "{text}");
        }
        for text in ["", "soon", "Wed, 31 Dec 1969 23:59:59 GMT", "Sat, 01 Jan 10000 00:00:00 GMT"] {
            assert_eq!(parse_http_date_ms(text), None, "{text}");
        }
    }
}

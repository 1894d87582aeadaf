//! Durations in labels, which may also have the spellings that released versions took.

use crate::types::duration::any_duration;

/// The value of a label in milliseconds, rounded up as in flags. `never` is `u64::MAX`.
///
/// Stored labels may have two spellings that flags refuse: white space, and `M` for months.
pub fn label_ms(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("never") {
        return Ok(u64::MAX);
    }
    // Respelled, `1m s` and `1Ms` would become units that were not written.
    let is_malformed = has_space_between(text, char::is_alphabetic) || text.contains("Ms");
    let spelled = text.split_whitespace().collect::<String>().replace('M', "month");
    let duration = if is_malformed { None } else { any_duration(&spelled) };
    let duration = duration.ok_or("it must be a duration with a unit, such as 10m or 1.5h, or never")?;
    Ok(u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

/// What a label's duration means, if it reads like something else.
pub fn surprise(text: &str) -> Option<&'static str> {
    label_ms(text).ok().filter(|ms| *ms != u64::MAX)?;
    if text.contains('M') {
        Some("M means months; write m for minutes")
    } else {
        has_space_between(text, |it| it.is_ascii_digit()).then_some("digits with a space between them are one number")
    }
}

fn has_space_between(text: &str, is_of_kind: fn(char) -> bool) -> bool {
    let words = text.split_whitespace();
    words.clone().zip(words.skip(1)).any(|(left, right)| left.ends_with(is_of_kind) && right.starts_with(is_of_kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_takes_what_a_flag_takes_and_means_the_same() {
        for text in ["0", "1m30s", ".5h", "0.3333h", "1h.5m", "1.s", "500us", "1.5ns", "1\u{3bc}s", "1month", "1y"] {
            let flag_ms = any_duration(text).expect(text).as_nanos().div_ceil(1_000_000);
            assert_eq!(label_ms(text).map(u128::from), Ok(flag_ms), "{text}");
            assert_eq!(surprise(text), None);
        }
        for text in ["", "5", "-1s", "1m s", "1Ms", "1MIN"] {
            assert!(label_ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_spelling_that_misleads_keeps_its_meaning_and_is_explained() {
        assert_eq!((label_ms("1M"), label_ms("1 5m")), (label_ms("1month"), label_ms("15m")));
        assert!(surprise("1M").is_some() && surprise("1 5m").is_some() && surprise("1h 30 min").is_none());
    }

    #[test]
    fn a_duration_at_the_end_of_the_range_is_never() {
        let text = "18446744073709551615s 1000ms";
        assert_eq!(label_ms(text), Ok(u64::MAX));
    }

    proptest::proptest! {
        #[test]
        fn a_stored_label_in_the_syntax_of_humantime_keeps_its_value(
            text in "([0-9][0-9 ]{0,3}(\\.[0-9 ]{1,2})? ?(ns|nanos|µs|usec|ms|s|secs|m|min|h|hrs|d|wk|weeks|y|yr) ?){1,3}"
        ) {
            if let Ok(duration) = humantime::parse_duration(&text) {
                let ms = label_ms(&text).map(u128::from);
                proptest::prop_assert_eq!(ms, Ok(duration.as_nanos().div_ceil(1_000_000)));
            }
        }
    }
}

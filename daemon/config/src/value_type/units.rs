//! Parsing and formatting of human-readable durations and sizes.

use std::time::Duration;

/// Longest accepted duration, ten years: enough for any setting, and small enough to add to a
/// timestamp without overflow.
const MAX_DURATION: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Size units in ascending order; `format_size` searches from the end.
const SIZE_UNITS: [(&str, usize); 7] = [
    ("B", 1),
    ("kB", 1_000),
    ("KiB", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
    ("GB", 1_000_000_000),
    ("GiB", 1 << 30),
];

/// Parses a duration such as `25s`, `250ms` or `1h 30m`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut nanos, mut rest) = parse_duration_term(text)?;
    while !rest.is_empty() {
        let (term_nanos, after_term) = parse_duration_term(rest)?;
        (nanos, rest) = (nanos.checked_add(term_nanos)?, after_term);
    }
    let value = Duration::from_nanos(nanos.try_into().ok()?);
    // Timers have millisecond resolution, so a finer part would be dropped silently.
    (nanos.is_multiple_of(1_000_000) && value <= MAX_DURATION).then_some(value)
}

/// Parses a number with its unit, such as `1.5 h`. Returns the nanoseconds and the remaining text.
fn parse_duration_term(text: &str) -> Option<(u128, &str)> {
    let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
    let unit_len = rest.find(|c: char| !c.is_alphabetic());
    let (unit, rest) = rest.split_at(unit_len.unwrap_or(rest.len()));
    let unit_nanos = duration_unit(unit)?.as_nanos();

    let number = String::from_iter(number.split_whitespace());
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, "0"));
    let is_digits = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    let scaled_nanos = digits.checked_mul(unit_nanos)?;
    (scaled_nanos.is_multiple_of(scale)).then(|| (scaled_nanos / scale, rest.trim_start()))
}

fn duration_unit(name: &str) -> Option<Duration> {
    Some(match name {
        "ns" | "nsec" | "nanos" => Duration::from_nanos(1),
        "us" | "µs" | "usec" => Duration::from_micros(1),
        "ms" | "msec" | "millis" => Duration::from_millis(1),
        "s" | "sec" | "secs" | "second" | "seconds" => Duration::from_secs(1),
        "m" | "min" | "mins" | "minute" | "minutes" => Duration::from_mins(1),
        "h" | "hr" | "hrs" | "hour" | "hours" => Duration::from_hours(1),
        "d" | "day" | "days" => Duration::from_hours(24),
        "w" | "wk" | "wks" | "week" | "weeks" => Duration::from_hours(7 * 24),
        // 30.44 and 365.25 days.
        "M" | "month" | "months" => Duration::from_secs(2_630_016),
        "y" | "yr" | "yrs" | "year" | "years" => Duration::from_secs(31_557_600),
        _ => return None,
    })
}

/// Parses a size such as `1MB` (1,000,000) or `1MiB` (1,048,576). A bare number means bytes.
pub(crate) fn parse_size(text: &str) -> Option<usize> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (count, unit) = text.split_at(digits);
    let unit = match unit.trim() {
        "" => "B",
        unit => unit,
    };
    let (_, multiplier) = SIZE_UNITS
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    let bytes = count.parse::<usize>().ok()?.checked_mul(*multiplier)?;
    // TOML integers are `i64`, so a larger size could not be written back.
    i64::try_from(bytes).is_ok().then_some(bytes)
}

/// Formats a duration in a large unit that divides it evenly.
pub(crate) fn format_duration(value: Duration) -> String {
    let millis = value.as_millis();
    match millis {
        _ if !millis.is_multiple_of(1_000) => format!("{millis}ms"),
        _ if millis >= 3_600_000 && millis.is_multiple_of(3_600_000) => {
            format!("{}h", millis / 3_600_000)
        }
        _ if millis > 120_000 && millis.is_multiple_of(60_000) => format!("{}m", millis / 60_000),
        _ => format!("{}s", millis / 1_000),
    }
}

/// Formats a size in the largest unit that divides it evenly. Returns `None` if only bytes do.
pub(crate) fn format_size(bytes: usize) -> Option<String> {
    let (unit, count) = SIZE_UNITS.iter().rev().find_map(|(unit, multiplier)| {
        (*multiplier > 1 && bytes >= *multiplier && bytes.is_multiple_of(*multiplier))
            .then(|| (unit, bytes / multiplier))
    })?;
    Some(format!("{count}{unit}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_round_trip() {
        for (text, bytes) in [
            ("1MB", 1_000_000),
            ("1MiB", 1_048_576),
            ("16KiB", 16_384),
            ("2GiB", 2_147_483_648),
            ("1500kB", 1_500_000),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
            assert_eq!(format_size(bytes).as_deref(), Some(text));
        }
        assert_eq!(parse_size("1 mb"), Some(1_000_000));
        assert_eq!(parse_size("512"), Some(512));
        assert_eq!(format_size(513), None);
        for text in ["", "MB", "1.5MB", "-1MB", "1TB", "99999999999GiB", "1MB2"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }

    #[test]
    fn durations_round_trip() {
        for (text, millis) in [
            ("0s", 0),
            ("250ms", 250),
            ("25s", 25_000),
            ("120s", 120_000),
            ("5m", 300_000),
            ("24h", 86_400_000),
        ] {
            let value = Duration::from_millis(millis);
            assert_eq!(parse_duration(text), Some(value), "{text}");
            assert_eq!(format_duration(value), text);
        }
        assert_eq!(parse_duration("2m"), parse_duration("120s"));
        for text in ["", "25", "s", "-1s", "1us", "100years", "1s garbage"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn durations_combine_units_and_fractions() {
        for (text, millis) in [
            ("0", 0),
            ("1h30m", 5_400_000),
            (" 1 hour\t30 mins ", 5_400_000),
            ("1.5h", 5_400_000),
            ("0.25s", 250),
            ("1 500ms", 1_500),
            ("500us 500µs", 1),
            ("2weeks 1d", 1_296_000_000),
            ("1M", 2_630_016_000),
            ("1y", 31_557_600_000),
        ] {
            let expected = Duration::from_millis(millis);
            assert_eq!(parse_duration(text), Some(expected), "{text}");
        }
        for text in [
            "1.s", ".5s", "1..5s", "+1s", "1,5s", "1H", "1h 30", "1e3s", "1h, 2m",
        ] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_duration_round_trips(millis in 0..=MAX_DURATION.as_millis() as u64) {
            let value = Duration::from_millis(millis);
            prop_assert_eq!(parse_duration(&format_duration(value)), Some(value));
        }

        #[test]
        fn any_text_is_rejected_or_in_range(text in "([0-9. ]{0,45}[a-zµé]{0,2}){0,3}") {
            prop_assert!(parse_duration(&text).is_none_or(|value| value <= MAX_DURATION));
        }
    }
}

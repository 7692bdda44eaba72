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
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let value = humantime::parse_duration(text).ok()?;
    // Timers have millisecond resolution, so a finer part would be dropped silently.
    let is_whole_millis = value.subsec_nanos().is_multiple_of(1_000_000);
    (is_whole_millis && value <= MAX_DURATION).then_some(value)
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
}

//! Points in time as text.

use time::{Duration, UtcDateTime};

/// End of the year 9999, the latest time that RFC 3339 can represent.
pub const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_999;

/// Formats Unix milliseconds as RFC 3339 in UTC, like JavaScript's `toISOString`. A time beyond
/// [`MAX_TIMESTAMP_MS`] is clamped.
pub fn format_rfc3339(unix_ms: u64) -> String {
    let since_epoch = Duration::milliseconds(unix_ms.min(MAX_TIMESTAMP_MS).cast_signed());
    let at = UtcDateTime::UNIX_EPOCH + since_epoch;
    let (hour, minute, second, milli) = at.as_hms_milli();
    format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
        at.date()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn always_has_three_decimals() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_050, "2000-02-29T00:00:00.050Z"),
            (1_798_761_599_999, "2026-12-31T23:59:59.999Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(format_rfc3339(unix_ms), text);
        }
    }
}

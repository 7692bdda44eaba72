//! Conversions between Unix milliseconds, `OffsetDateTime` and RFC 3339.

pub use tidings_common::clock::now_ms;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// Converts Unix ms to a date and time.
pub fn from_unix_ms(ms: u64) -> OffsetDateTime {
    let datetime = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    datetime.unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Converts a date and time to Unix ms.
pub fn to_unix_ms(at: impl Into<OffsetDateTime>) -> u64 {
    let unix_ms = at.into().unix_timestamp_nanos() / 1_000_000;
    u64::try_from(unix_ms).unwrap_or_default()
}

/// Parses an RFC 3339 timestamp.
pub fn parse_rfc3339(text: &str) -> Option<OffsetDateTime> {
    OffsetDateTime::parse(text, &Rfc3339).ok()
}

/// Formats a time as an RFC 3339 timestamp.
pub fn format_rfc3339(at: impl Into<OffsetDateTime>) -> String {
    at.into().format(&Rfc3339).unwrap_or_default()
}

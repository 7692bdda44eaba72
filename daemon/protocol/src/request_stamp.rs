//! Recognizes a poll or POST that a browser or proxy has repeated.
//!
//! Engine.IO does not number its requests, but engine.io-client gives each a new `t` parameter to
//! defeat caches. Other libraries send a constant or a plain clock reading, which two different
//! requests can share. `tests/scenarios/proxies/repeated-polls.test.mjs` lists their forms and sources.

/// Length of the time in a `yeast` id, and the most that its counter adds.
const YEAST_TIME_LEN: usize = 7;
const MAX_YEAST_COUNTER_LEN: usize = 2;

/// Length of a result of engine.io-client's `randomString`.
const RANDOM_STRING_LEN: usize = 8;

/// Distance from the node's clock within which a value counts as a reading of the client's.
const MAX_CLOCK_SKEW_MS: u64 = 24 * 60 * 60 * 1000;

/// A `t` parameter in one of engine.io-client's forms, padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestStamp(pub [u8; Self::LEN]);

/// Compares the stamps of one connection's requests of one method.
#[derive(Clone, Copy, Debug, Default)]
pub struct RepeatDetector {
    previous: Option<RequestStamp>,
    /// Whether the client has shown that its stamp is not a constant.
    has_changed: bool,
}

impl RequestStamp {
    /// Size in bytes, also between nodes.
    pub const LEN: usize = 10;

    /// Parses a `t` parameter. Returns `None` if it may not be unique to its request.
    pub fn parse(text: &str, now_ms: u64) -> Option<Self> {
        let is_number = text.bytes().all(|it| it.is_ascii_digit() || it == b'.');
        if is_number || !(is_yeast_id(text) || is_random_string(text, now_ms)) {
            return None;
        }
        let mut bytes = [0; Self::LEN];
        bytes
            .get_mut(..text.len())?
            .copy_from_slice(text.as_bytes());
        Some(Self(bytes))
    }
}

impl RepeatDetector {
    /// Records a request. Returns `false` if it repeats the previous one.
    pub fn try_record(&mut self, stamp: RequestStamp) -> bool {
        let previous = self.previous.replace(stamp);
        self.has_changed |= previous.is_some_and(|it| it != stamp);
        !self.has_changed || previous != Some(stamp)
    }
}

/// Matches the form of engine.io-client before 6.6: the time in base 64, then a dot and a counter
/// if that time was used before.
fn is_yeast_id(text: &str) -> bool {
    let (time, counter) = text.split_once('.').unwrap_or((text, "0"));
    let is_digit = |it: u8| it.is_ascii_alphanumeric() || matches!(it, b'-' | b'_');
    time.len() == YEAST_TIME_LEN
        && (1..=MAX_YEAST_COUNTER_LEN).contains(&counter.len())
        && time.bytes().chain(counter.bytes()).all(is_digit)
}

/// Matches the form of engine.io-client 6.6: the end of the time and three random digits, in base
/// 36. The Dart client sends the whole time in base 36, so only the value tells the two apart.
fn is_random_string(text: &str, now_ms: u64) -> bool {
    text.len() == RANDOM_STRING_LEN
        && text
            .bytes()
            .all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'z'))
        && u64::from_str_radix(text, 36).is_ok_and(|it| it.abs_diff(now_ms) > MAX_CLOCK_SKEW_MS)
}

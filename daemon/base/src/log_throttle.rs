//! What happens again and again, as the log is told of it: in one line a minute, with how often it was
//! and one example. Whoever floods the node does not flood the log, and takes up no memory.

use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::protocol::frame::cut;

/// How long the log is left alone after a line, in milliseconds.
const PAUSE_MS: u64 = 60_000;

/// Bytes of an example.
const LONGEST: usize = 200;

/// One thing that happens again and again.
#[derive(Debug, Default)]
pub struct Recurring {
    /// When the log may hear of it again, unix milliseconds.
    next_ms: AtomicU64,
    /// How often it has happened since the last line.
    times: AtomicU64,
    /// One of those times.
    example: Mutex<Option<String>>,
}

/// What a line of the log has to say.
#[derive(Debug, PartialEq, Eq)]
pub struct Line {
    /// How often it has happened since the line before.
    pub times: u64,
    /// One of those times.
    pub example: String,
}

impl Recurring {
    /// One that has not happened yet.
    pub const fn new() -> Self {
        Self {
            next_ms: AtomicU64::new(0),
            times: AtomicU64::new(0),
            example: Mutex::new(None),
        }
    }

    /// It has happened once more. Gives what to tell the log, if that has not heard of it for a minute.
    pub fn add(&self, now_ms: u64, example: impl FnOnce() -> String) -> Option<Line> {
        self.times.fetch_add(1, Relaxed);
        if self.may_speak(now_ms) {
            return Some(self.line(bounded(&example())));
        }
        // Whoever finds it locked leaves it to the one who writes.
        if let Ok(mut kept) = self.example.try_lock()
            && kept.is_none()
        {
            *kept = Some(bounded(&example()));
        }
        None
    }

    /// Gives what happened since the last line, once that is a minute old. To be asked every few seconds.
    pub fn rest(&self, now_ms: u64) -> Option<Line> {
        if self.times.load(Relaxed) == 0 || !self.may_speak(now_ms) {
            return None;
        }
        Some(self.line(String::new()))
    }

    /// Whether a line is due, which then is the caller's to write.
    fn may_speak(&self, now_ms: u64) -> bool {
        let next = self.next_ms.load(Relaxed);
        // The clock may have been put back.
        let is_due = now_ms >= next || next > now_ms + PAUSE_MS;
        let then = now_ms + PAUSE_MS;
        is_due && (self.next_ms.compare_exchange(next, then, Relaxed, Relaxed)).is_ok()
    }

    fn line(&self, example: String) -> Line {
        let kept = self.example.try_lock().ok().and_then(|mut it| it.take());
        Line {
            times: self.times.swap(0, Relaxed).max(1),
            example: match example.is_empty() {
                true => kept.unwrap_or_default(),
                false => example,
            },
        }
    }
}

fn bounded(example: &str) -> String {
    cut(example, LONGEST).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    fn line(times: u64, example: &str) -> Option<Line> {
        let example = example.to_owned();
        Some(Line { times, example })
    }

    #[test]
    fn the_first_is_told_at_once_and_the_others_after_a_minute() {
        let it = Recurring::new();
        assert_eq!(it.rest(NOW), None);
        assert_eq!(it.add(NOW, || "a".into()), line(1, "a"));
        for n in 0..1000 {
            assert_eq!(it.add(NOW + n, || format!("b{n}")), None);
        }
        assert_eq!(it.rest(NOW + PAUSE_MS - 1), None);
        assert_eq!(it.rest(NOW + PAUSE_MS), line(1000, "b0"));
        assert_eq!(it.rest(NOW + 2 * PAUSE_MS), None);
        assert_eq!(it.add(NOW + 2 * PAUSE_MS, || "c".into()), line(1, "c"));
    }

    #[test]
    fn a_clock_that_is_put_back_does_not_silence_it() {
        let it = Recurring::new();
        assert!(it.add(NOW, String::new).is_some());
        assert!(it.add(NOW - 3_600_000, String::new).is_some());
    }

    #[test]
    fn an_example_is_bounded() {
        let told = Recurring::new().add(NOW, || "ä".repeat(LONGEST)).unwrap();
        assert_eq!(told.example.len(), LONGEST);
    }
}

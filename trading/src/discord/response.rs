//! PURE: reading Discord's answers.

use std::time::Duration;

use hyper::{
    HeaderMap, StatusCode,
    header::{HeaderName, RETRY_AFTER},
};

use super::LATER;
use crate::client::ClientResponse;

/// No pause that it asks for is longer, in s.
const LONGEST: f64 = 24.0 * 3_600.0;
const REMAINING: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const RESET_AFTER: HeaderName = HeaderName::from_static("x-ratelimit-reset-after");

/// What became of a notice.
#[derive(Debug, PartialEq)]
pub(super) enum NoticeOutcome {
    /// It takes the next one after this time.
    Taken(Duration),
    /// Nothing will come of this notice, but of others.
    Refused(String),
    /// There is no such webhook any more. "You should not attempt to use it again - repeated attempts to do so will result
    /// in a temporary restriction" (Discord's page on rate limits).
    Gone,
    /// It is to be tried again after this time.
    Later(String, Duration),
}

/// What is said of a webhook that was deleted.
pub(super) fn gone() -> String {
    "the webhook of discord_url was deleted: it is not used again until you set another one".into()
}

pub(super) fn said(answer: &ClientResponse) -> NoticeOutcome {
    let seconds = |name| number(&answer.headers, name);
    match answer.status {
        status if status.is_success() => {
            let is_last = seconds(REMAINING) == Some(0.0);
            let pause = seconds(RESET_AFTER).filter(|_| is_last);
            NoticeOutcome::Taken(duration(pause.unwrap_or_default()))
        }
        StatusCode::TOO_MANY_REQUESTS => {
            // The header has whole seconds, and what stands before Discord sends no body.
            let both = [answer.json()["retry_after"].as_f64(), seconds(RETRY_AFTER)];
            let pause = both.into_iter().flatten().reduce(f64::max);
            let pause = pause.map_or(LATER, duration);
            NoticeOutcome::Later("Discord takes no more for now".into(), pause)
        }
        // Its token is wrong, or it was deleted.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => {
            NoticeOutcome::Gone
        }
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => {
            NoticeOutcome::Refused(format!("Discord has refused a notice: {}", answer.status))
        }
        status => NoticeOutcome::Later(format!("Discord answers {status}"), LATER),
    }
}

fn number(headers: &HeaderMap, name: HeaderName) -> Option<f64> {
    let number: f64 = headers.get(name)?.to_str().ok()?.trim().parse().ok()?;
    number.is_finite().then_some(number)
}

fn duration(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds.clamp(0.0, LONGEST))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, headers: &[(&'static str, &str)], body: &str) -> NoticeOutcome {
        said(&ClientResponse::new(status, headers, body))
    }

    #[test]
    fn the_longer_pause_counts() {
        let pause = |headers: &[_], body| match answer(429, headers, body) {
            NoticeOutcome::Later(_, pause) => pause.as_millis(),
            other => panic!("{other:?}"),
        };
        assert_eq!(pause(&[], r#"{"retry_after": 0.64}"#), 640);
        let header = [("retry-after", "65")];
        assert_eq!(pause(&header, r#"{"retry_after": 64.57}"#), 65_000);
        assert_eq!(pause(&header, "<html>"), 65_000);
        assert_eq!(pause(&[], ""), LATER.as_millis());
        assert_eq!(pause(&[("retry-after", "NaN")], ""), LATER.as_millis());
        let last = [
            ("x-ratelimit-remaining", "0"),
            ("x-ratelimit-reset-after", "1.5"),
        ];
        assert_eq!(
            answer(204, &last, ""),
            NoticeOutcome::Taken(Duration::from_millis(1_500))
        );
    }

    #[test]
    fn what_is_gone_is_told_from_what_is_down() {
        for status in [401, 403, 404] {
            assert_eq!(answer(status, &[], ""), NoticeOutcome::Gone);
        }
        assert!(matches!(answer(400, &[], ""), NoticeOutcome::Refused(_)));
        assert!(matches!(answer(502, &[], ""), NoticeOutcome::Later(..)));
    }
}

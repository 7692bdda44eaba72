//! PURE: classifies Discord's webhook responses.

use std::time::Duration;

use hyper::{
    HeaderMap, StatusCode,
    header::{HeaderName, RETRY_AFTER},
};

use super::RETRY_DELAY;
use crate::client::ClientResponse;

/// Longest delay requested by Discord that is honored.
const MAX_RETRY_AFTER_SECS: f64 = 24.0 * 3_600.0;
const RATE_LIMIT_REMAINING_HEADER: HeaderName = HeaderName::from_static("x-ratelimit-remaining");
const RATE_LIMIT_RESET_AFTER_HEADER: HeaderName =
    HeaderName::from_static("x-ratelimit-reset-after");

/// Result of posting a message.
#[derive(Debug, PartialEq)]
pub(super) enum PostOutcome {
    /// The message was posted. The next may follow after this delay.
    Delivered(Duration),
    /// This message was rejected, but others may succeed.
    Rejected(String),
    /// The webhook no longer exists. "You should not attempt to use it again - repeated attempts to
    /// do so will result in a temporary restriction" (Discord's page on rate limits).
    WebhookDeleted,
    /// The post failed temporarily; retry after this delay.
    RetryAfter(String, Duration),
}

/// Returns the error message for a deleted webhook.
pub(super) fn webhook_deleted_message() -> String {
    "the webhook of discord_url was deleted: it is not used again until you set another one".into()
}

pub(super) fn classify_response(response: &ClientResponse) -> PostOutcome {
    let seconds = |name| parse_numeric_header(&response.headers, name);
    match response.status {
        status if status.is_success() => {
            let is_last = seconds(RATE_LIMIT_REMAINING_HEADER) == Some(0.0);
            let delay = seconds(RATE_LIMIT_RESET_AFTER_HEADER).filter(|_| is_last);
            PostOutcome::Delivered(seconds_to_clamped_duration(delay.unwrap_or_default()))
        }
        StatusCode::TOO_MANY_REQUESTS => {
            // The header has only whole seconds, and Discord's front proxy sends no JSON body.
            let both = [
                response.json()["retry_after"].as_f64(),
                seconds(RETRY_AFTER),
            ];
            let delay = both.into_iter().flatten().reduce(f64::max);
            let delay = delay.map_or(RETRY_DELAY, seconds_to_clamped_duration);
            PostOutcome::RetryAfter("rate-limited by Discord".into(), delay)
        }
        // The webhook's token is invalid, or the webhook was deleted.
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => {
            PostOutcome::WebhookDeleted
        }
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => {
            PostOutcome::Rejected(format!("Discord rejected a message: {}", response.status))
        }
        status => PostOutcome::RetryAfter(format!("Discord responded with {status}"), RETRY_DELAY),
    }
}

fn parse_numeric_header(headers: &HeaderMap, name: HeaderName) -> Option<f64> {
    let header_number: f64 = headers.get(name)?.to_str().ok()?.trim().parse().ok()?;
    header_number.is_finite().then_some(header_number)
}

fn seconds_to_clamped_duration(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds.clamp(0.0, MAX_RETRY_AFTER_SECS))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify_response_parts(
        status: u16,
        headers: &[(&'static str, &str)],
        body: &str,
    ) -> PostOutcome {
        classify_response(&ClientResponse::new(status, headers, body))
    }

    #[test]
    fn retry_delay_is_maximum_of_header_and_body_values() {
        let delay = |headers: &[_], body| match classify_response_parts(429, headers, body) {
            PostOutcome::RetryAfter(_, delay) => delay.as_millis(),
            other => panic!("{other:?}"),
        };
        assert_eq!(delay(&[], r#"{"retry_after": 0.64}"#), 640);
        let header = [("retry-after", "65")];
        assert_eq!(delay(&header, r#"{"retry_after": 64.57}"#), 65_000);
        assert_eq!(delay(&header, "<html>"), 65_000);
        assert_eq!(delay(&[], ""), RETRY_DELAY.as_millis());
        assert_eq!(
            delay(&[("retry-after", "NaN")], ""),
            RETRY_DELAY.as_millis()
        );
        let last = [
            ("x-ratelimit-remaining", "0"),
            ("x-ratelimit-reset-after", "1.5"),
        ];
        assert_eq!(
            classify_response_parts(204, &last, ""),
            PostOutcome::Delivered(Duration::from_millis(1_500))
        );
    }

    #[test]
    fn deleted_webhook_is_distinguished_from_outage() {
        for status in [401, 403, 404] {
            assert_eq!(
                classify_response_parts(status, &[], ""),
                PostOutcome::WebhookDeleted
            );
        }
        assert!(matches!(
            classify_response_parts(400, &[], ""),
            PostOutcome::Rejected(_)
        ));
        assert!(matches!(
            classify_response_parts(502, &[], ""),
            PostOutcome::RetryAfter(..)
        ));
    }
}

//! PURE: redacts a client's handshake for display. Names are always shown; values only if they are
//! on an allowlist.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use tidings_common::utf8::truncate_utf8;

/// Placeholder for a redacted value.
const REDACTED_PLACEHOLDER: &str = "***";

/// Length at which displayed values are truncated.
const MAX_VALUE_BYTES: usize = 256;

/// Maximum number of headers or query parameters displayed, so that one client's handshake cannot
/// crowd out the others.
const MAX_DISPLAYED_HEADERS_OR_PARAMS: usize = 64;

/// Headers whose values are not secret.
const NON_SECRET_HEADERS: [&str; 25] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "cf-connecting-ip",
    "cf-ipcountry",
    "connection",
    "content-length",
    "content-type",
    "dnt",
    "forwarded",
    "host",
    "origin",
    "pragma",
    "priority",
    "sec-gpc",
    "sec-websocket-extensions",
    "sec-websocket-version",
    "upgrade",
    "user-agent",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-real-ip",
];

/// Prefixes of headers in which browsers describe themselves.
const NON_SECRET_HEADER_PREFIXES: [&str; 2] = ["sec-ch-", "sec-fetch-"];

/// Query parameters of Engine.IO and Tidings whose values are not secret.
const NON_SECRET_QUERY_PARAMETERS: [&str; 5] = ["EIO", "transport", "t", "b64", "recovery"];

/// Returns the redacted headers by name. The last of any duplicates wins.
pub(super) fn redact_headers(headers: &[(String, String)]) -> BTreeMap<&str, String> {
    let redacted = headers
        .iter()
        .take(MAX_DISPLAYED_HEADERS_OR_PARAMS)
        .map(|(name, value)| {
            let harmless = NON_SECRET_HEADERS.contains(&name.as_str())
                || NON_SECRET_HEADER_PREFIXES
                    .iter()
                    .any(|prefix| name.starts_with(prefix));
            let value = if harmless {
                truncate_value(value)
            } else {
                REDACTED_PLACEHOLDER
            };
            (name.as_str(), value.to_owned())
        });
    redacted.collect()
}

/// Returns the redacted URL and its decoded query parameters.
pub(super) fn redact_url(url: &str) -> (String, BTreeMap<String, String>) {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let mut redacted = truncate_value(path).to_owned();
    let mut parameters = BTreeMap::new();
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    for (at, pair) in pairs.take(MAX_DISPLAYED_HEADERS_OR_PARAMS).enumerate() {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = match NON_SECRET_QUERY_PARAMETERS.contains(&name) {
            true => (name, truncate_value(value)),
            false => (truncate_value(name), REDACTED_PLACEHOLDER),
        };
        redacted.push(if at == 0 { '?' } else { '&' });
        redacted.push_str(name);
        redacted.push('=');
        redacted.push_str(value);
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        parameters.insert(decoded(name), decoded(value));
    }
    (redacted, parameters)
}

fn truncate_value(text: &str) -> &str {
    truncate_utf8(text, MAX_VALUE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_headers_outside_the_allowlist() {
        let given = [
            ("host", "a.example"),
            ("cookie", "connect.sid=s%3Asecret"),
            ("authorization", "Bearer secret"),
            ("x-api-key", "secret"),
            ("sec-websocket-key", "secret"),
            ("sec-websocket-protocol", "token.secret"),
            ("referer", "https://a.example/?token=secret"),
            ("sec-fetch-mode", "cors"),
            ("user-agent", "Firefox"),
        ];
        let given = given.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let redacted = redact_headers(&given);
        assert_eq!(redacted.len(), given.len(), "every name is shown");
        assert!(!format!("{redacted:?}").contains("secret"), "{redacted:?}");
        assert_eq!(
            (&*redacted["host"], &*redacted["cookie"]),
            ("a.example", "***")
        );
        assert_eq!(redacted["sec-fetch-mode"], "cors");
    }

    #[test]
    fn redacted_query_keeps_parameter_names() {
        let (redacted, query) =
            redact_url("/socket.io/?EIO=4&token=secret&a%20b=c&transport=polling");
        assert_eq!(
            redacted,
            "/socket.io/?EIO=4&token=***&a%20b=***&transport=polling"
        );
        assert_eq!(
            (&*query["token"], &*query["a b"], &*query["EIO"]),
            ("***", "***", "4")
        );
        assert_eq!(redact_url("/socket.io/").0, "/socket.io/");
        assert_eq!(
            redact_url(&format!(
                "/?{}",
                "a&b&".repeat(MAX_DISPLAYED_HEADERS_OR_PARAMS)
            ))
            .0
            .matches('=')
            .count(),
            MAX_DISPLAYED_HEADERS_OR_PARAMS
        );
        assert!(redact_url(&format!("/?{}=secret", "é".repeat(999))).0.len() < 600);
    }
}

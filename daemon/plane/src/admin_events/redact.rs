//! PURE: what of a client's handshake is shown. What is not known to be harmless is not: a name
//! stands, its value does not.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::protocol::frame::truncate_utf8;

/// What stands for a value that is not shown.
const REDACTED: &str = "***";

/// The longest value that is shown.
const MAX_VALUE_BYTES: usize = 256;

/// Headers, and parameters of a query, that are shown: nobody's handshake shall hide those of others.
const MAX_NAMES: usize = 64;

/// Headers with values that are no secrets.
const SAFE_HEADERS: [&str; 25] = [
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

/// The same by their beginnings: what browsers say of themselves.
const SAFE_HEADER_PREFIXES: [&str; 2] = ["sec-ch-", "sec-fetch-"];

/// Engine.IO's own parameters, and ours, that are no secrets.
const SAFE_PARAMETERS: [&str; 5] = ["EIO", "transport", "t", "b64", "recovery"];

/// Headers by name; of several with one name the last.
pub(super) fn headers(headers: &[(String, String)]) -> BTreeMap<&str, String> {
    let redacted = headers.iter().take(MAX_NAMES).map(|(name, value)| {
        let harmless = SAFE_HEADERS.contains(&name.as_str())
            || SAFE_HEADER_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix));
        let value = if harmless { truncate(value) } else { REDACTED };
        (name.as_str(), value.to_owned())
    });
    redacted.collect()
}

/// A path with its query, and the query's parameters.
pub(super) fn url(url: &str) -> (String, BTreeMap<String, String>) {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let mut redacted = truncate(path).to_owned();
    let mut parameters = BTreeMap::new();
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    for (at, pair) in pairs.take(MAX_NAMES).enumerate() {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = match SAFE_PARAMETERS.contains(&name) {
            true => (name, truncate(value)),
            false => (truncate(name), REDACTED),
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

/// As much as is shown.
fn truncate(text: &str) -> &str {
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
        let redacted = headers(&given);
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
        let (redacted, query) = url("/socket.io/?EIO=4&token=secret&a%20b=c&transport=polling");
        assert_eq!(
            redacted,
            "/socket.io/?EIO=4&token=***&a%20b=***&transport=polling"
        );
        assert_eq!(
            (&*query["token"], &*query["a b"], &*query["EIO"]),
            ("***", "***", "4")
        );
        assert_eq!(url("/socket.io/").0, "/socket.io/");
        assert_eq!(
            url(&format!("/?{}", "a&b&".repeat(MAX_NAMES)))
                .0
                .matches('=')
                .count(),
            MAX_NAMES
        );
        assert!(url(&format!("/?{}=secret", "é".repeat(999))).0.len() < 600);
    }
}

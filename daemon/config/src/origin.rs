//! Origins that are allowed to connect cross-origin.

use std::fmt;

/// An entry of `http.origins`: scheme, host and non-default port, as browsers send them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AllowedOrigin {
    /// `*`, which allows every origin.
    Any,
    /// One normalized origin (lower-case, no default port), or `null` or `file://`.
    Exact(String),
}

impl AllowedOrigin {
    /// Parses `*`, `null`, `file://`, or `scheme://host[:port]` without a path.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::Any);
        }
        normalize_origin(text).map(Self::Exact)
    }

    /// Returns the error message for a URL that would be an origin without its path.
    pub(crate) fn describe_extra_path(text: &str) -> Option<String> {
        let (scheme, rest) = text.split_once("://")?;
        let (authority, path) = rest.split_once('/')?;
        let origin = normalize_origin(&format!("{scheme}://{authority}"))?;
        let extra = if path.is_empty() {
            "a trailing slash"
        } else {
            "a path"
        };
        Some(format!("an origin cannot have {extra}; write {origin:?}"))
    }

    /// Returns whether the value of an `AllowedOrigin` header matches this entry.
    pub fn matches(&self, header: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Exact(origin) => normalize_origin(header).as_deref() == Some(origin),
        }
    }
}

impl fmt::Display for AllowedOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Exact(origin) => f.write_str(origin),
        }
    }
}

/// Origins of pages loaded from disk, as in Electron and Cordova. Browsers also send `null` for
/// sandboxed frames.
const LOCAL_FILE_ORIGINS: [&str; 2] = ["null", "file://"];

fn normalize_origin(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    if LOCAL_FILE_ORIGINS.contains(&&*text) {
        return Some(text);
    }
    let (scheme, authority) = text.split_once("://")?;
    let uri: hyper::http::uri::Authority = authority.parse().ok()?;
    let is_valid_scheme = scheme.starts_with(|c: char| c.is_ascii_lowercase())
        && scheme
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
    let has_user = authority.contains('@');
    let is_valid_port = authority
        .rsplit_once(':')
        .is_none_or(|(_, port)| port.ends_with(']') || port.parse::<u16>().is_ok());
    if !is_valid_scheme || has_user || !is_valid_port || uri.host().is_empty() {
        return None;
    }
    let default_port = match scheme {
        "http" | "ws" => Some(80),
        "https" | "wss" => Some(443),
        _ => None,
    };
    Some(match uri.port_u16() {
        Some(port) if Some(port) != default_port => format!("{scheme}://{}:{port}", uri.host()),
        _ => format!("{scheme}://{}", uri.host()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalized() {
        for (text, form) in [
            ("https://App.Example", "https://app.example"),
            ("https://app.example:443", "https://app.example"),
            ("http://app.example:443", "http://app.example:443"),
            ("http://[::1]:80", "http://[::1]"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("capacitor://localhost", "capacitor://localhost"),
            ("*", "*"),
            ("null", "null"),
            ("file://", "file://"),
        ] {
            assert_eq!(AllowedOrigin::parse(text).unwrap().to_string(), form);
        }
    }

    #[test]
    fn invalid_origins_are_rejected() {
        for text in [
            "",
            "app.example",
            "https://",
            "https://app.example/",
            "https://app.example/page",
            "https://user@app.example",
            "https://*.example:99999",
            "https://a b",
            "://app.example",
            "file:///page",
        ] {
            assert_eq!(AllowedOrigin::parse(text), None, "{text}");
        }
    }

    #[test]
    fn error_names_a_slash_or_a_path() {
        for (path, extra) in [("/", "a trailing slash"), ("/shop/", "a path")] {
            let text = format!("http.origins = ['https://app.example{path}']");
            let error = crate::Config::from_toml_and_env(&text, &Default::default()).unwrap_err();
            let expected = format!("cannot have {extra}; write \"https://app.example\"");
            assert!(error.to_string().contains(&expected), "{error}");
        }
    }

    #[test]
    fn matches_only_its_own_origin() {
        let origin = AllowedOrigin::parse("https://app.example").unwrap();
        assert!(origin.matches("https://APP.example:443"));
        for other in [
            "http://app.example",
            "https://app.example.evil",
            "https://evil",
            "null",
        ] {
            assert!(!origin.matches(other), "{other}");
        }
        assert!(AllowedOrigin::Any.matches("null"));
    }
}

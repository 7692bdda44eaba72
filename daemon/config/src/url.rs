//! A URL wrapper that redacts embedded secrets when formatted.

use std::fmt;

/// Replacement for a redacted part.
const REDACTED_PLACEHOLDER: &str = "***";

/// Keywords that mark a query parameter as secret.
const SECRET_KEYWORDS: [&str; 8] = [
    "token", "secret", "pass", "pwd", "key", "auth", "sig", "cred",
];

/// A URL whose secrets are redacted by `Display` and `Debug`.
///
/// Secrets occur in the userinfo, in query parameters and, for many services, in the path. Anything
/// there that does not look like plain words is hidden: `https://app.example/hooks/***?token=***`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedactedUrl(String);

impl RedactedUrl {
    /// Wraps a URL.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the unredacted URL, for making the request.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RedactedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (url, query) = match self.0.split_once(['?', '#']) {
            Some((url, query)) => (url, Some(query)),
            None => (&*self.0, None),
        };
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        if !scheme.is_empty() {
            write!(f, "{scheme}://")?;
        }
        let mut parts = rest.split('/');
        let host = parts.next().unwrap_or_default();
        match host.rsplit_once('@') {
            Some((_, host)) => write!(f, "{REDACTED_PLACEHOLDER}@{host}")?,
            None => f.write_str(host)?,
        }
        let mut follows_keyword = false;
        for part in parts {
            let is_harmless =
                is_human_readable_text(part) && !follows_keyword && !contains_secret_keyword(part);
            let displayed = if is_harmless {
                part
            } else {
                REDACTED_PLACEHOLDER
            };
            write!(f, "/{displayed}")?;
            follows_keyword = ["token", "secret", "key"].contains(&&*part.to_ascii_lowercase());
        }
        let Some(query) = query else {
            return Ok(());
        };
        for (at, pair) in query.split('&').enumerate() {
            f.write_str(if at == 0 { "?" } else { "&" })?;
            match pair.split_once('=') {
                Some((name, value))
                    if is_human_readable_text(value) && !is_secret_param_name(name) =>
                {
                    write!(f, "{name}={value}")?;
                }
                Some((name, _)) if is_human_readable_text(name) => {
                    write!(f, "{name}={REDACTED_PLACEHOLDER}")?
                }
                _ => f.write_str(REDACTED_PLACEHOLDER)?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for RedactedUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// Returns whether `text` consists of words and short numbers. Random tokens are longer or mix
/// digits and letters.
fn is_human_readable_text(text: &str) -> bool {
    /// Maximum length of a word.
    const MAX_WORD_LETTERS: usize = 16;
    /// Maximum digits of a number on its own, such as a date.
    const MAX_NUMBER_DIGITS: usize = 8;
    /// Maximum digits at the end of a word.
    const MAX_SUFFIX_DIGITS: usize = 4;
    /// Maximum length of a word that is too short to be a secret and is never redacted.
    const MAX_NEVER_REDACTED_LEN: usize = 3;
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric());
    words.all(|word| {
        let digits = word.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let letters = word.len() - digits.len();
        let max_digits = if letters == 0 {
            MAX_NUMBER_DIGITS
        } else {
            MAX_SUFFIX_DIGITS
        };
        let is_word = letters <= MAX_WORD_LETTERS
            && digits.len() <= max_digits
            && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_word || word.len() <= MAX_NEVER_REDACTED_LEN
    })
}

/// Returns whether a query parameter's name suggests that its value is a secret.
fn is_secret_param_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_KEYWORDS.iter().any(|word| name.contains(word)) || ["k", "code"].contains(&&*name)
}

/// Returns whether a path segment contains a keyword plus other text, as in `my-secret-word`.
fn contains_secret_keyword(part: &str) -> bool {
    let part = part.to_ascii_lowercase();
    let mut words = ["token", "secret", "passw"].into_iter();
    words.any(|word| part.len() > word.len() && part.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_without_secrets_is_unchanged() {
        for url in [
            "",
            "http://127.0.0.1:3000/tidings",
            "https://app.internal/tidings",
            "https://[::1]:8443/api/v1/hooks/",
            "https://app.example/index.php/webhooks/tidings-events",
            "http://php-fpm/hook.php?app=trading&v=2",
            "https://a.example/teams/42/TradingDesk/k8s",
            "https://acme-v02.api.letsencrypt.org/directory",
            "https://acme-staging-v02.api.letsencrypt.org/directory",
            "http://10.0.0.7:14000/dir",
        ] {
            assert_eq!(RedactedUrl::new(url).to_string(), url);
        }
    }

    #[test]
    fn secrets_are_redacted_in_userinfo_path_and_query() {
        for (url, displayed) in [
            ("https://ann:word@a.example/b", "https://***@a.example/b"),
            ("https://word@a.example", "https://***@a.example"),
            (
                "http://a/hook?token=very-secret-token",
                "http://a/hook?token=***",
            ),
            (
                "http://a/hook?site=eu&api_key=swordfish&x=9f86d081884c7d65",
                "http://a/hook?site=eu&api_key=***&x=***",
            ),
            ("http://a/hook?swordfish", "http://a/hook?***"),
            ("http://a/hook#9f86d081884c7d65", "http://a/hook?***"),
            (
                "https://hooks.slack.com/services/T01ABCDEF/B02ABCDEF/aBcDeFgHiJkLmNoPqRsTuVwX",
                "https://hooks.slack.com/services/***/***/***",
            ),
            (
                "https://discord.com/api/webhooks/1234567890123456789/a1-b2_c3d4e5f6g7h8",
                "https://discord.com/api/webhooks/***/***",
            ),
            (
                "https://n8n.example/webhook/550e8400-e29b-41d4-a716-446655440000",
                "https://n8n.example/webhook/***",
            ),
            (
                "https://a/hooks/catch/12345/o3abc12/",
                "https://a/hooks/catch/12345/***/",
            ),
            ("https://a/hook/very-secret-token", "https://a/hook/***"),
            ("https://a/token/swordfish/b", "https://a/token/***/b"),
        ] {
            let url = RedactedUrl::new(url);
            assert_eq!(url.to_string(), displayed);
            assert_eq!(format!("{url:?}"), format!("{displayed:?}"));
        }
    }

    proptest::proptest! {
        #[test]
        fn display_never_panics(text: String) {
            let _ = RedactedUrl::new(text).to_string();
        }

        #[test]
        fn random_tokens_are_redacted(token in "[0-9a-f]{32}") {
            let displayed = RedactedUrl::new(format!("https://a/b/{token}?c={token}")).to_string();
            proptest::prop_assert!(!displayed.contains(&token), "{}", displayed);
        }
    }
}

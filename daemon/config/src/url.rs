//! URLs, some of which open something to whoever knows them.

use std::fmt;

/// What stands in the place of a secret.
const REDACTED: &str = "***";

/// Words that name a secret, in a query's parameter or in a part of a path.
const SECRET_KEYWORDS: [&str; 8] = [
    "token", "secret", "pass", "pwd", "key", "auth", "sig", "cred",
];

/// A URL that no log, answer or error can print with its secrets. They stand in the user's part, in
/// parameters of the query and, for many products, in the path, so what does not read as plain words is
/// hidden there: `https://app.example/hooks/***?token=***`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Url(String);

impl Url {
    /// Wraps a URL.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The URL itself, for the place that goes there.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Url {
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
            Some((_, host)) => write!(f, "{REDACTED}@{host}")?,
            None => f.write_str(host)?,
        }
        let mut follows_keyword = false;
        for part in parts {
            let is_harmless =
                looks_like_words(part) && !follows_keyword && !contains_secret_keyword(part);
            let displayed = if is_harmless { part } else { REDACTED };
            write!(f, "/{displayed}")?;
            follows_keyword = ["token", "secret", "key"].contains(&&*part.to_ascii_lowercase());
        }
        let Some(query) = query else {
            return Ok(());
        };
        for (at, pair) in query.split('&').enumerate() {
            f.write_str(if at == 0 { "?" } else { "&" })?;
            match pair.split_once('=') {
                Some((name, value)) if looks_like_words(value) && !is_secret_param_name(name) => {
                    write!(f, "{name}={value}")?;
                }
                Some((name, _)) if looks_like_words(name) => write!(f, "{name}={REDACTED}")?,
                _ => f.write_str(REDACTED)?,
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// Whether a text consists of words and small numbers, as what people name things by does; what is made
/// at random has digits among its letters, or is longer.
fn looks_like_words(text: &str) -> bool {
    /// The longest word.
    const MAX_WORD_LETTERS: usize = 16;
    /// The longest number, such as a date; behind a word it is shorter.
    const MAX_DIGITS: (usize, usize) = (8, 4);
    /// What has no more characters is no secret.
    const MAX_HARMLESS_LEN: usize = 3;
    let mut words = text.split(|c: char| !c.is_ascii_alphanumeric());
    words.all(|word| {
        let digits = word.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        let letters = word.len() - digits.len();
        let max_digits = if letters == 0 {
            MAX_DIGITS.0
        } else {
            MAX_DIGITS.1
        };
        let is_word = letters <= MAX_WORD_LETTERS
            && digits.len() <= max_digits
            && digits.bytes().all(|byte| byte.is_ascii_digit());
        is_word || word.len() <= MAX_HARMLESS_LEN
    })
}

/// Whether a parameter of a query holds a secret, by its name.
fn is_secret_param_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_KEYWORDS.iter().any(|word| name.contains(word)) || ["k", "code"].contains(&&*name)
}

/// Whether a part of a path is a secret that says so, as in `my-secret-word`.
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
            assert_eq!(Url::new(url).to_string(), url);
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
            let url = Url::new(url);
            assert_eq!(url.to_string(), displayed);
            assert_eq!(format!("{url:?}"), format!("{displayed:?}"));
        }
    }

    proptest::proptest! {
        #[test]
        fn display_never_panics(text: String) {
            let _ = Url::new(text).to_string();
        }

        #[test]
        fn random_tokens_are_redacted(token in "[0-9a-f]{32}") {
            let displayed = Url::new(format!("https://a/b/{token}?c={token}")).to_string();
            proptest::prop_assert!(!displayed.contains(&token), "{}", displayed);
        }
    }
}

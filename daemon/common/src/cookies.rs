//! Parsing of `Cookie` headers and formatting of `Set-Cookie` (RFC 6265). Pure.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::COOKIE;

/// Joins all `Cookie` headers of a request into one string.
///
/// Scripts can set cookies with arbitrary bytes, so decoding is lossy: invalid UTF-8 affects only
/// the value that contains it.
pub fn join_cookie_headers(headers: &HeaderMap) -> Option<String> {
    let lines = headers.get_all(COOKIE).iter();
    let lines: Vec<_> = lines
        .map(|line| String::from_utf8_lossy(line.as_bytes()))
        .collect();
    (!lines.is_empty()).then(|| lines.join("; "))
}

/// Returns the values of all cookies called `name` in a `Cookie` header, in order and without
/// quotes. There can be several: a browser sends one for each matching path and domain.
pub fn cookie_values_by_name<'a>(header: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    parse_cookie_pairs(header).filter_map(move |(key, value)| (key == name).then_some(value))
}

/// Returns the name and value of each cookie in a `Cookie` header, skipping malformed entries.
pub fn parse_cookie_pairs(header: &str) -> impl Iterator<Item = (&str, &str)> {
    header.split(';').filter_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        Some((name.trim(), unquote(value.trim())))
    })
}

/// The `SameSite` attribute, which controls whether cross-site requests carry the cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SameSite {
    /// Sent when following a link from another site, but not from its forms or frames.
    Lax,
    /// Never sent with cross-site requests.
    Strict,
}

/// An `HttpOnly` cookie. Its `Display` output is the value of a `Set-Cookie` header.
#[derive(Clone, Copy, Debug)]
pub struct SetCookie<'a> {
    /// Cookie name. Must be an HTTP token.
    pub name: &'a str,
    /// Cookie value, already encoded.
    pub value: &'a str,
    /// Lifetime of the cookie. Zero makes the browser delete it.
    pub max_age: Duration,
    /// Whether to add the `Secure` attribute. Set when the client uses TLS.
    pub secure: bool,
    /// Policy for cross-site requests.
    pub same_site: SameSite,
}

impl<'a> SetCookie<'a> {
    /// Creates a cookie that makes the browser delete the cookie called `name`.
    pub fn for_deletion(name: &'a str, secure: bool) -> Self {
        Self {
            name,
            value: "",
            max_age: Duration::ZERO,
            secure,
            same_site: SameSite::Lax,
        }
    }
}

impl Display for SetCookie<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            value,
            max_age,
            secure,
            same_site,
        } = self;
        let max_age = max_age.as_secs();
        write!(
            f,
            "{name}={value}; Path=/; Max-Age={max_age}; HttpOnly; SameSite={same_site:?}"
        )?;
        if *secure {
            f.write_str("; Secure")
        } else {
            Ok(())
        }
    }
}

fn unquote(value: &str) -> &str {
    value
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
        .unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::{
        SameSite, SetCookie, cookie_values_by_name, join_cookie_headers, parse_cookie_pairs,
    };
    use hyper::HeaderMap;
    use hyper::header::{COOKIE, HeaderValue};
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};
    use std::time::Duration;
    use tidings_test_support::assert_memory_bound;

    #[test]
    fn finds_all_cookies_with_a_name() {
        let header = r#"a=1; connect.sid=s%3Ax.y ;b="q=2;c";  connect.sid = second; A=3; junk; a="#;
        let all = |name| cookie_values_by_name(header, name).collect::<Vec<_>>();
        assert_eq!(all("connect.sid"), ["s%3Ax.y", "second"]);
        assert_eq!(all("a"), ["1", ""]);
        assert_eq!(all("A"), ["3"]);
        assert_eq!(all("junk"), [""; 0]);
        assert_eq!(
            cookie_values_by_name(r#"a="quoted""#, "a").next(),
            Some("quoted")
        );
        assert_eq!(
            cookie_values_by_name(r#"a=""; b=""#, "b").next(),
            Some("\"")
        );
        assert_eq!(cookie_values_by_name("a=b=c", "a").next(), Some("b=c"));
    }

    #[test]
    fn non_ascii_value_does_not_affect_other_cookies() {
        let mut headers = HeaderMap::new();
        assert_eq!(join_cookie_headers(&headers), None);
        for line in [&b"city=Z\xc3\xbcrich; sid=a"[..], b"old=Z\xfcrich; sid=b"] {
            headers.append(COOKIE, HeaderValue::from_bytes(line).unwrap());
        }
        let header = join_cookie_headers(&headers).unwrap();
        assert_eq!(
            cookie_values_by_name(&header, "sid").collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!(
            cookie_values_by_name(&header, "city").next(),
            Some("Zürich")
        );
    }

    #[test]
    fn set_cookie_includes_security_attributes() {
        let max_age = Duration::from_millis(90_500);
        let cookie = SetCookie {
            name: "connect.sid",
            value: "s%3Ax",
            max_age,
            secure: true,
            same_site: SameSite::Strict,
        };
        let text = "connect.sid=s%3Ax; Path=/; Max-Age=90; HttpOnly; SameSite=Strict; Secure";
        assert_eq!(cookie.to_string(), text);
        let text = "sid=; Path=/; Max-Age=0; HttpOnly; SameSite=Lax";
        assert_eq!(SetCookie::for_deletion("sid", false).to_string(), text);
    }

    proptest! {
        #[test]
        fn cookie_header_round_trips(
            cookies in proptest::collection::vec(("[a-z.]{1,5}", "[!#-+.-:<-~]{0,20}"), 0..6),
            gap in " {0,2}",
        ) {
            let written: Vec<String> = cookies.iter().map(|(n, v)| format!("{n}={v}")).collect();
            let header = written.join(&format!(";{gap}"));
            let read: Vec<_> = parse_cookie_pairs(&header).map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
            prop_assert_eq!(read, cookies);
        }

        #[test]
        fn arbitrary_text_never_panics(header in any::<String>()) {
            prop_assert!(parse_cookie_pairs(&header).all(|(name, _)| !name.contains(';')));
        }

        #[test]
        fn memory_is_bounded_for_any_input(
            lines in proptest::collection::vec("[a;=\"% ]{0,9}", 0..20).prop_map(|it| it.concat()),
            count in 1..300_usize,
        ) {
            let line = lines.repeat(count);
            let mut headers = HeaderMap::new();
            headers.append(COOKIE, HeaderValue::from_str(&line).unwrap());
            assert_memory_bound(10, line.as_bytes(), || {
                let header = join_cookie_headers(&headers).unwrap();
                cookie_values_by_name(&header, "a").count() + parse_cookie_pairs(&header).count()
            });
        }
    }
}

use super::{OriginPolicy, OriginRule, OriginVerdict};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use proptest::prelude::{any, prop_assert, proptest};

pub(in crate::http) fn build_header_map(lines: &[(&'static str, &str)]) -> HeaderMap {
    let line = |&(name, value): &(&'static str, &str)| {
        (
            HeaderName::from_static(name),
            HeaderValue::from_str(value).unwrap(),
        )
    };
    HeaderMap::from_iter(lines.iter().map(line))
}

fn policy_from_rules(rules: &[&str]) -> OriginPolicy {
    OriginPolicy::new(rules.iter().map(|rule| rule.parse().unwrap()))
}

/// Returns whether `policy` allows `origin` as a cross-site origin.
fn is_allowed_cross_origin(policy: &OriginPolicy, origin: &str) -> bool {
    let request = build_header_map(&[("host", "tidings.test"), ("origin", origin)]);
    match policy.check(&request, true) {
        OriginVerdict::AllowedCrossOrigin(echo) => echo == origin,
        OriginVerdict::Rejected => false,
        // An origin with a path counts as none, which gets no CORS headers.
        OriginVerdict::SameOrigin if origin.matches('/').count() > 2 => false,
        OriginVerdict::SameOrigin => panic!("{origin} must not be same-origin"),
        OriginVerdict::Forwarded(_) => panic!("the request was not forwarded"),
    }
}

fn is_same_origin(host: &str, origin: &str, tls: bool) -> bool {
    let request = build_header_map(&[("host", host), ("origin", origin)]);
    policy_from_rules(&[]).check(&request, tls) == OriginVerdict::SameOrigin
}

#[test]
fn allows_missing_origin_and_same_origin() {
    assert_eq!(
        policy_from_rules(&[]).check(&build_header_map(&[("host", "a.test")]), false),
        OriginVerdict::SameOrigin
    );
    for (host, origin, tls) in [
        ("a.test", "http://a.test", false),
        ("A.test:80", "http://a.TEST", false),
        ("a.test", "https://a.test:443", true),
        ("a.test:8080", "http://a.test:8080", false),
        ("[::1]:8080", "http://[::1]:8080", false),
        ("[::1]", "HTTP://[::1]:80", false),
    ] {
        assert!(is_same_origin(host, origin, tls), "{host} {origin}");
    }
}

#[test]
fn different_scheme_host_or_port_is_cross_origin() {
    for (host, origin, tls) in [
        ("a.test", "https://a.test", false),
        ("a.test", "http://a.test", true),
        ("a.test", "http://b.test", false),
        ("a.test", "http://x.a.test", false),
        ("a.test:8080", "http://a.test", false),
        ("a.test", "http://a.test:8080", false),
        ("a.test", "http://a.test.", false),
        ("a.test", "http://u@a.test", false),
        ("a.test", "http://a.test:", false),
        ("a.test", "http://a.test:+80", false),
        ("a.test", "null", false),
        ("a.test", "", false),
        ("", "http://", false),
    ] {
        assert!(!is_same_origin(host, origin, tls), "{host} {origin}");
    }
    let twice = build_header_map(&[
        ("host", "a"),
        ("origin", "http://a"),
        ("origin", "http://a"),
    ]);
    assert_eq!(
        policy_from_rules(&["*"]).check(&twice, false),
        OriginVerdict::Rejected
    );
    let hostless = build_header_map(&[("origin", "http://a")]);
    assert_eq!(
        policy_from_rules(&[]).check(&hostless, false),
        OriginVerdict::Rejected
    );
}

#[test]
fn listed_origins_must_match_exactly() {
    let policy = policy_from_rules(&[
        "https://app.test",
        "http://localhost:3000",
        "capacitor://localhost",
    ]);
    for origin in [
        "https://app.test",
        "https://APP.test:443",
        "http://localhost:3000",
    ] {
        assert!(is_allowed_cross_origin(&policy, origin), "{origin}");
    }
    assert!(is_allowed_cross_origin(&policy, "capacitor://localhost"));
    for origin in [
        "http://app.test",
        "https://app.test:8443",
        "https://app.test.evil.test",
        "null",
        "https://evilapp.test",
        "https://app.test.",
        "http://localhost",
        "https://app.test#x",
    ] {
        assert!(!is_allowed_cross_origin(&policy, origin), "{origin}");
    }
}

#[test]
fn wildcard_matches_subdomains_only() {
    let policy = policy_from_rules(&["https://*.example.com", "http://*.local.test:3000"]);
    for origin in [
        "https://a.example.com",
        "https://a.b.EXAMPLE.com",
        "http://x.local.test:3000",
    ] {
        assert!(is_allowed_cross_origin(&policy, origin), "{origin}");
    }
    for origin in [
        "https://example.com",
        "https://.example.com",
        "http://a.example.com",
        "https://a.example.com:8443",
        "https://aexample.com",
        "https://a.example.com.evil.test",
        "https://evil.test/.example.com",
        "http://x.local.test",
    ] {
        assert!(!is_allowed_cross_origin(&policy, origin), "{origin}");
    }
}

#[test]
fn null_origin_is_rejected_unless_listed() {
    assert!(!is_allowed_cross_origin(
        &policy_from_rules(&["https://app.test"]),
        "null"
    ));
    assert!(is_allowed_cross_origin(
        &policy_from_rules(&["null"]),
        "null"
    ));
    assert!(!is_allowed_cross_origin(
        &policy_from_rules(&["null"]),
        "https://app.test"
    ));
    assert!(
        is_allowed_cross_origin(&policy_from_rules(&["*"]), "null")
            && is_allowed_cross_origin(&policy_from_rules(&["*"]), "https://any.test")
    );
}

#[test]
fn rejects_invalid_rules() {
    for rule in [
        "",
        "app.test",
        "https://",
        "https://app.test/",
        "https://*",
        "https://a.*.test",
        "*.test",
        "https://app.test:99999",
        "https://app.test:http",
        "https://[::1",
        "1http://a",
        "https://a b",
    ] {
        let error = rule.parse::<OriginRule>().unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with(&format!("`{rule}` is not a valid origin: expected")),
            "{error}"
        );
    }
}

#[test]
fn rules_are_normalized() {
    for (text, form) in [
        ("*", "*"),
        ("null", "null"),
        ("https://App.test:443", "https://app.test"),
        ("https://*.App.test:8443", "https://*.app.test:8443"),
        ("http://[::1]:3000", "http://[::1]:3000"),
    ] {
        assert_eq!(text.parse::<OriginRule>().unwrap().to_string(), form);
    }
}

#[test]
fn only_listed_origins_get_cors_headers() {
    let mut response = HeaderMap::new();
    OriginVerdict::AllowedCrossOrigin(HeaderValue::from_static("https://app.test"))
        .add_cors_headers(&mut response);
    let expected = build_header_map(&[
        ("vary", "Origin"),
        ("access-control-allow-origin", "https://app.test"),
        ("access-control-allow-credentials", "true"),
    ]);
    assert_eq!(response, expected);
    for verdict in [OriginVerdict::SameOrigin, OriginVerdict::Rejected] {
        let mut response = HeaderMap::new();
        verdict.add_preflight_headers(&build_header_map(&[]), &mut response);
        assert_eq!(response, build_header_map(&[("vary", "Origin")]));
    }
    assert!(OriginVerdict::SameOrigin.is_allowed() && !OriginVerdict::Rejected.is_allowed());
}

#[test]
fn preflight_echoes_requested_headers() {
    let verdict = OriginVerdict::AllowedCrossOrigin(HeaderValue::from_static("https://app.test"));
    let allowed = |request: &[(&'static str, &str)]| {
        let mut response = HeaderMap::new();
        verdict.add_preflight_headers(&build_header_map(request), &mut response);
        assert_eq!(
            response["access-control-allow-methods"],
            "GET, POST, OPTIONS"
        );
        assert_eq!(response["access-control-max-age"], "600");
        response["access-control-allow-headers"].clone()
    };
    assert_eq!(
        allowed(&[("access-control-request-headers", "x-a, x-b")]),
        "x-a, x-b"
    );
    assert_eq!(allowed(&[]), "content-type");
}

proptest! {
    #[test]
    fn lookalike_origins_do_not_match(
        origin in "(https?://)?[a-z.:@/\\\\]{0,8}app\\.test[a-z.:/@#0-9]{0,8}",
    ) {
        let listed = ["https://app.test", "https://app.test:443"].contains(&origin.as_str());
        prop_assert!(is_allowed_cross_origin(&policy_from_rules(&["https://app.test"]), &origin) == listed);
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        origin in proptest::collection::vec(any::<u8>(), 0..60),
        host in any::<String>(),
    ) {
        let Ok(origin) = HeaderValue::from_bytes(&origin) else { return Ok(()) };
        let mut request = HeaderMap::from_iter([(HeaderName::from_static("origin"), origin)]);
        if let Ok(host) = HeaderValue::from_str(&host) {
            request.insert("host", host);
        }
        prop_assert!(!policy_from_rules(&["https://app.test"]).check(&request, true).is_allowed());
    }
}

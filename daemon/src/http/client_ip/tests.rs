use std::net::{IpAddr, Ipv4Addr};

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue},
};
use ipnet::IpNet;
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use tidings_config::ClientIpHeader;

use super::{ConflictingForwardingHeaders, TrustedProxies};
use crate::http::origin::tests::build_header_map;

const PROXY_IP: &str = "10.0.0.1";

fn trusted_proxies_with_header(header: &str) -> TrustedProxies {
    let proxies: [IpNet; 2] = ["10.0.0.0/8", "fd00::/8"].map(|net| net.parse().unwrap());
    TrustedProxies {
        networks: proxies.to_vec(),
        client_ip_header: ClientIpHeader::parse(header).unwrap(),
    }
}

fn client_ip_in_auto_mode(
    peer: IpAddr,
    headers: &HeaderMap,
) -> Result<IpAddr, ConflictingForwardingHeaders> {
    trusted_proxies_with_header("auto").client_ip(peer, headers)
}

fn resolve_client_ip(peer: &str, lines: &[(&'static str, &str)]) -> String {
    client_ip_using_header("auto", peer, lines)
}

/// Resolves the client's address with `header` as the configured header. Falls back to the peer on
/// a conflict.
fn client_ip_using_header(header: &str, peer: &str, lines: &[(&'static str, &str)]) -> String {
    let peer = peer.parse().unwrap();
    let ip = trusted_proxies_with_header(header).client_ip(peer, &build_header_map(lines));
    ip.unwrap_or(peer).to_string()
}

fn resolve_x_forwarded_for(value: &str) -> String {
    resolve_client_ip(PROXY_IP, &[("x-forwarded-for", value)])
}

fn resolve_forwarded_header(value: &str) -> String {
    resolve_client_ip(PROXY_IP, &[("forwarded", value)])
}

#[test]
fn x_real_ip_is_used_without_other_headers() {
    let real = ("x-real-ip", "192.0.2.7");
    assert_eq!(resolve_client_ip(PROXY_IP, &[real]), "192.0.2.7");
    assert_eq!(resolve_client_ip("198.51.100.1", &[real]), "198.51.100.1");
    assert_eq!(
        resolve_client_ip(PROXY_IP, &[("x-real-ip", "unknown")]),
        PROXY_IP
    );
}

/// nginx sets `X-Real-IP` alone or together with `X-Forwarded-For`. If another proxy is in front of
/// it, `X-Real-IP` names that proxy.
#[test]
fn x_real_ip_must_be_in_forwarding_chain() {
    let both = |real, forwarded| {
        let lines = [("x-real-ip", real), ("x-forwarded-for", forwarded)];
        client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &build_header_map(&lines))
            .map(|ip| ip.to_string())
    };
    for (real, chain) in [
        ("192.0.2.7", "192.0.2.7"),
        ("192.0.2.7", "6.6.6.6, 192.0.2.7"),
        ("10.9.9.9", "192.0.2.7, 10.9.9.9"),
        ("192.0.2.7", "192.0.2.7, 10.9.9.9"),
    ] {
        assert_eq!(both(real, chain), Ok("192.0.2.7".into()), "{real}, {chain}");
    }
    for forged in [
        "6.6.6.6",
        "192.0.2.7, 6.6.6.6",
        "6.6.6.6, 10.9.9.9",
        "unknown",
    ] {
        assert_eq!(
            both("192.0.2.7", forged),
            Err(ConflictingForwardingHeaders),
            "{forged}"
        );
    }
}

#[test]
fn configured_header_overrides_others() {
    let lines = [
        ("forwarded", "for=192.0.2.1;proto=https"),
        ("x-forwarded-for", "6.6.6.6, 192.0.2.2, 10.9.9.9"),
        ("x-real-ip", "192.0.2.3"),
        ("cf-connecting-ip", "2001:db8::4"),
        ("x-forwarded-proto", "http"),
    ];
    for (header, client, tls) in [
        ("forwarded", "192.0.2.1", true),
        ("X-Forwarded-For", "192.0.2.2", false),
        ("X-Real-IP", "192.0.2.3", false),
        ("CF-Connecting-IP", "2001:db8::4", false),
        ("fly-client-ip", PROXY_IP, false),
    ] {
        assert_eq!(
            client_ip_using_header(header, PROXY_IP, &lines),
            client,
            "{header}"
        );
        assert_eq!(
            client_ip_using_header(header, "6.6.6.6", &lines),
            "6.6.6.6",
            "{header}"
        );
        let peer = PROXY_IP.parse().unwrap();
        let is_tls =
            trusted_proxies_with_header(header).client_used_tls(peer, &build_header_map(&lines));
        assert_eq!(is_tls, Some(tls), "{header}");
    }
}

#[test]
fn headers_from_untrusted_peer_are_ignored() {
    let lines = [
        ("x-forwarded-for", "192.0.2.7"),
        ("forwarded", "for=192.0.2.7"),
    ];
    assert_eq!(resolve_client_ip("198.51.100.1", &lines), "198.51.100.1");
    assert_eq!(
        resolve_client_ip("::ffff:198.51.100.1", &lines),
        "198.51.100.1"
    );
    assert_eq!(resolve_client_ip(PROXY_IP, &[]), PROXY_IP);
}

#[test]
fn x_forwarded_for_is_read_from_the_right() {
    assert_eq!(resolve_x_forwarded_for("192.0.2.7"), "192.0.2.7");
    assert_eq!(resolve_x_forwarded_for("6.6.6.6, 192.0.2.7"), "192.0.2.7");
    assert_eq!(
        resolve_x_forwarded_for("6.6.6.6, 192.0.2.7, 10.9.9.9 , 10.1.1.1"),
        "192.0.2.7"
    );
    assert_eq!(resolve_x_forwarded_for("10.2.2.2, 10.1.1.1"), "10.2.2.2");
    let lines = [
        ("x-forwarded-for", "6.6.6.6"),
        ("x-forwarded-for", "192.0.2.7"),
    ];
    assert_eq!(resolve_client_ip(PROXY_IP, &lines), "192.0.2.7");
    assert_eq!(resolve_client_ip("::ffff:10.0.0.1", &lines), "192.0.2.7");
    assert_eq!(resolve_client_ip("fd00::1", &lines), "192.0.2.7");
}

#[test]
fn accepts_ports_brackets_and_quotes() {
    for text in [
        "192.0.2.7",
        "192.0.2.7:4711",
        "\"192.0.2.7:4711\"",
        "::ffff:192.0.2.7",
    ] {
        assert_eq!(resolve_x_forwarded_for(text), "192.0.2.7", "{text}");
    }
    for text in [
        "2001:db8::7",
        "[2001:db8::7]",
        "[2001:db8::7]:4711",
        "\"[2001:db8::7]\"",
    ] {
        assert_eq!(resolve_x_forwarded_for(text), "2001:db8::7", "{text}");
    }
}

#[test]
fn forwarding_chain_stops_at_invalid_address() {
    for text in [
        "",
        "unknown",
        "_hidden",
        "192.0.2",
        "[192.0.2.7]",
        "192.0.2.7:x",
        "[::1",
        "\"",
        "::1]",
    ] {
        assert_eq!(
            resolve_x_forwarded_for(&format!("6.6.6.6, {text}")),
            PROXY_IP,
            "{text}"
        );
        assert_eq!(
            resolve_x_forwarded_for(&format!("6.6.6.6, {text}, 10.3.3.3")),
            "10.3.3.3",
            "{text}"
        );
    }
    assert_eq!(resolve_x_forwarded_for("192.0.2.7,"), PROXY_IP);
    let mut lines = build_header_map(&[("x-forwarded-for", "6.6.6.6")]);
    lines.append("x-forwarded-for", HeaderValue::from_bytes(b"\xff").unwrap());
    let ip = client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &lines).unwrap();
    assert_eq!(ip.to_string(), PROXY_IP);
}

#[test]
fn parses_forwarded_per_rfc_7239() {
    for value in [
        "for=192.0.2.7",
        "for=6.6.6.6, proto=http;FOR=192.0.2.7;by=203.0.113.43",
        r#"for=192.0.2.7, for=10.1.1.1;by="a,b;for=6.6.6.6""#,
        r#"for=192.0.2.7;by="x\", for=6.6.6.6""#,
        r#"for=192.0.2.7;by="""#,
    ] {
        assert_eq!(resolve_forwarded_header(value), "192.0.2.7", "{value}");
    }
    assert_eq!(
        resolve_forwarded_header("For=\"[2001:db8::7]:4711\""),
        "2001:db8::7"
    );
    assert_eq!(
        resolve_forwarded_header("for=6.6.6.6, proto=https"),
        PROXY_IP
    );
    assert_eq!(
        resolve_forwarded_header("for=6.6.6.6;by=\"a\"b=c"),
        PROXY_IP
    );
    assert_eq!(
        resolve_forwarded_header("for=6.6.6.6, for=unknown"),
        PROXY_IP
    );
}

#[test]
fn unclosed_quote_cannot_spoof_address() {
    for forged in [
        "for=6.6.6.6;by=\"",
        "for=\"",
        "for=6.6.6.6;by=\"\\",
        "\"",
        "for=6.6.6.6, x",
    ] {
        for appended in [
            "for=192.0.2.7",
            "for=\"[2001:db8::7]\";by=\"_x\"",
            "by=\"_x\"",
        ] {
            assert_eq!(
                resolve_forwarded_header(&format!("{forged}, {appended}")),
                PROXY_IP,
                "{forged}"
            );
        }
        let lines = [("forwarded", forged), ("forwarded", "for=192.0.2.7")];
        assert_eq!(resolve_client_ip(PROXY_IP, &lines), "192.0.2.7", "{forged}");
    }
}

#[test]
fn conflicting_headers_fall_back_to_peer_address() {
    let both = |xff, standard| {
        resolve_client_ip(
            PROXY_IP,
            &[("x-forwarded-for", xff), ("forwarded", standard)],
        )
    };
    assert_eq!(both("192.0.2.7", "for=192.0.2.7"), "192.0.2.7");
    assert_eq!(both("192.0.2.7", "for=6.6.6.6"), PROXY_IP);
    assert_eq!(both("192.0.2.7", "proto=https"), PROXY_IP);
}

#[test]
fn tls_is_taken_from_the_client_facing_proxy() {
    let tls = |peer: &str, lines: &[_]| {
        trusted_proxies_with_header("auto")
            .client_used_tls(peer.parse().unwrap(), &build_header_map(lines))
    };
    let two = r#"proto=http, for=x;proto="https""#;
    let inside = "for=6.6.6.6;proto=http, for=192.0.2.7;proto=https, for=10.1.1.1;proto=http";
    for (name, value, expected) in [
        ("x-forwarded-proto", "https", Some(true)),
        ("x-forwarded-proto", "HTTPS, http", Some(false)),
        ("x-forwarded-proto", "gopher", None),
        ("forwarded", two, Some(true)),
        ("forwarded", inside, Some(true)),
        ("forwarded", "for=192.0.2.7", None),
    ] {
        assert_eq!(tls(PROXY_IP, &[(name, value)]), expected, "{value}");
    }
    assert_eq!(tls(PROXY_IP, &[]), None);
    assert_eq!(tls("198.51.100.1", &[("x-forwarded-proto", "https")]), None);
}

proptest! {
    #[test]
    fn client_cannot_spoof_x_forwarded_for(forged in "[ -~]{0,60}", client in any::<u32>()) {
        let client = IpAddr::from(Ipv4Addr::from(client | 0x8000_0000));
        let appended = build_header_map(&[("x-forwarded-for", &format!("{forged}, {client}"))]);
        prop_assert_eq!(client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &appended), Ok(client));
        // Spoofing also fails through a header that the proxy passes on unchanged.
        let own = client.to_string();
        let passed = build_header_map(&[("x-forwarded-for", &own), ("forwarded", &forged)]);
        let ip = client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &passed);
        prop_assert!(ip == Ok(client) || ip == Err(ConflictingForwardingHeaders) || ip.unwrap().to_string() == PROXY_IP);
        // It also fails if the proxy sets only `X-Real-IP`.
        let passed = build_header_map(&[("x-real-ip", &own), ("x-forwarded-for", &forged)]);
        let ip = client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &passed);
        prop_assert!(ip == Ok(client) || ip == Err(ConflictingForwardingHeaders));
    }

    #[test]
    fn client_cannot_spoof_forwarded(
        forged in "[for=;by\"\\\\, 6.]{0,40}",
        client in any::<u64>(),
    ) {
        let client = IpAddr::from((0x2001_0db8_u128 << 96 | u128::from(client)).to_be_bytes());
        let line = format!("{forged}, for=\"[{client}]:80\";proto=https");
        let lines = build_header_map(&[("forwarded", &line)]);
        let ip = client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &lines).unwrap();
        prop_assert!(ip == client || ip.to_string() == PROXY_IP);
    }

    #[test]
    fn arbitrary_headers_never_panic(value in proptest::collection::vec(any::<u8>(), 0..80)) {
        let Ok(value) = HeaderValue::from_bytes(&value) else { return Ok(()) };
        let names = ["forwarded", "x-forwarded-for", "x-forwarded-proto"];
        let lines = names.map(|name| (HeaderName::from_static(name), value.clone()));
        let lines = HeaderMap::from_iter(lines);
        let _ = client_ip_in_auto_mode(PROXY_IP.parse().unwrap(), &lines);
        for header in ["auto", "forwarded"] {
            trusted_proxies_with_header(header).client_used_tls(PROXY_IP.parse().unwrap(), &lines);
        }
    }
}

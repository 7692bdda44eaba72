//! Tests of the verifier alone. `tests/scenarios/auth` has tokens from other libraries.

use aws_lc_rs::hmac;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64};
use proptest::prelude::*;
use tidings_config::Secret;

use super::*;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn sign(claims: &str) -> String {
    let message = format!(
        "{}.{}",
        BASE64.encode(r#"{"alg":"HS256"}"#),
        BASE64.encode(claims)
    );
    let tag = hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()),
        message.as_bytes(),
    );
    format!("{message}.{}", BASE64.encode(tag))
}

fn verifier(settings: JwtSettings) -> JwtVerifier {
    let secret = Some(Secret::new(SECRET));
    JwtVerifier::new(&[JwtSettings { secret, ..settings }], None).unwrap()
}

fn verify(verifier: &JwtVerifier, token: &str, now_ms: u64) -> Result<VerifiedToken, TokenError> {
    verifier.verify_with_secret(token, now_ms).unwrap()
}

#[test]
fn leeway_applies_to_both_ends_of_a_lifetime() {
    let (verifier, token) = (
        verifier(JwtSettings::default()),
        sign(r#"{"sub":1,"nbf":100,"exp":200.5}"#),
    );
    let error_at = |now_ms| verify(&verifier, &token, now_ms).err();
    assert_eq!(
        error_at(94_999),
        Some(TokenError::NotYetValid { ahead_secs: 6 })
    );
    assert_eq!((error_at(95_000), error_at(205_499)), (None, None));
    assert_eq!(error_at(205_500), Some(TokenError::Expired));
}

#[test]
fn wrong_clock_explains_at_most_100_years() {
    let verifier = verifier(JwtSettings::default());
    let ahead_secs = 3_155_760_000;
    for claim in ["iat", "nbf"] {
        let token = sign(&format!(r#"{{"sub":1,"{claim}":{}}}"#, ahead_secs + 1));
        let error_at = |now_ms| verify(&verifier, &token, now_ms).err();
        assert_eq!(error_at(999), Some(TokenError::TooFarAhead));
        assert_eq!(error_at(1000), Some(TokenError::NotYetValid { ahead_secs }));
    }
}

#[test]
fn expiry_in_milliseconds_is_rejected_but_the_year_9999_is_not() {
    let verifier = verifier(JwtSettings::default());
    let error_for = |exp: &str| {
        let token = sign(&format!(r#"{{"sub":1,"exp":{exp}}}"#));
        verify(&verifier, &token, 1_800_000_000_000).err()
    };
    for exp in [
        "1700000000000",
        "1800003600000.5",
        "1800003600000000",
        "1e300",
    ] {
        assert_eq!(error_for(exp), Some(TokenError::ExpiryTooFarAhead), "{exp}");
    }
    assert_eq!(["9999999999", "253402300799"].map(error_for), [None, None]);
}

#[test]
fn logout_needs_the_age_of_a_token() {
    let lifetime = std::time::Duration::from_secs(100);
    let (plain, timed) = (
        JwtSettings::default(),
        JwtSettings {
            lifetime,
            ..JwtSettings::default()
        },
    );
    for (settings, claims, logout_ms, expected) in [
        (&plain, r#"{"sub":1,"iat":100}"#, 99_999, Ok(())),
        (
            &plain,
            r#"{"sub":1,"iat":100}"#,
            100_000,
            Err(TokenError::Revoked),
        ),
        (
            &plain,
            r#"{"sub":1,"exp":200}"#,
            1,
            Err(TokenError::UnknownAge),
        ),
        (
            &timed,
            r#"{"sub":1,"exp":9000}"#,
            100_000,
            Err(TokenError::UnknownAge),
        ),
        (&timed, r#"{"sub":1,"exp":200}"#, 99_999, Ok(())),
        (
            &timed,
            r#"{"sub":1,"exp":200}"#,
            100_000,
            Err(TokenError::Revoked),
        ),
    ] {
        let token = verify(&verifier(settings.clone()), &sign(claims), 150_000).unwrap();
        assert_eq!(
            token.check_logout(Some(logout_ms)),
            expected,
            "{claims} at {logout_ms}"
        );
    }
}

#[test]
fn public_keys_are_never_used_on_a_shard() {
    let key = rcgen::KeyPair::generate().unwrap();
    let configured = JwtSettings {
        public_key: Some(key.public_key_pem()),
        ..JwtSettings::default()
    };
    let fetched = JwtSettings {
        issuer: Some("https://id.example".into()),
        ..JwtSettings::default()
    };
    let token = sign(r#"{"sub":"ann","iss":"https://id.example"}"#);
    let both = [configured, fetched];
    for issuers in [&both[..1], &both[1..], &both[..]] {
        let verifier = JwtVerifier::new(issuers, None).unwrap();
        assert!(verifier.verify_with_secret(&token, 0).is_none());
    }
}

proptest! {
    #[test]
    fn changed_token_is_rejected(at: prop::sample::Index, other in "[ -~é]{0,2}") {
        let (verifier, token) = (verifier(JwtSettings::default()), sign(r#"{"sub":"ann"}"#));
        let mut changed = token.clone();
        let at = at.index(token.len());
        changed.replace_range(at..=at, &other);
        prop_assert_eq!(verify(&verifier, &changed, 0).is_ok(), changed == token);
    }
}

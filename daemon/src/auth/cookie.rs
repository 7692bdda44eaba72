//! PURE: signs and verifies session cookies in the format of `express-session`, so that the
//! application and the gateway accept each other's logins.
//!
//! The value is `s:` + session id + `.` + unpadded base64(HMAC-SHA256(secret, id)), percent-encoded
//! like JavaScript's `encodeURIComponent`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::Sha256;
use std::fmt::{self, Debug, Formatter};
use subtle::{Choice, ConstantTimeEq};

const SIGNED_COOKIE_PREFIX: &str = "s:";
/// Characters that `encodeURIComponent` escapes (ECMA-262, 19.2.6.4).
const URI_COMPONENT_ESCAPE_SET: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'!')
    .remove(b'~')
    .remove(b'*')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')');

/// Secrets for session cookies. The first one signs and all of them verify, which allows rotation.
#[derive(Clone)]
pub struct CookieKeyring {
    signing_key: Hmac<Sha256>,
    verify_only_keys: Vec<Hmac<Sha256>>,
    /// Whether the secrets were generated, in which case another node may have additional ones.
    has_generated_secrets: bool,
}

impl CookieKeyring {
    /// Creates a keyring from configured secrets. Returns `None` if there are none.
    pub fn new(secrets: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Option<Self> {
        let mut keys = secrets.into_iter().map(|secret| {
            Hmac::new_from_slice(secret.as_ref()).expect("HMAC takes a key of any length")
        });
        Some(Self {
            signing_key: keys.next()?,
            verify_only_keys: keys.collect(),
            has_generated_secrets: false,
        })
    }

    /// Creates a keyring from generated secrets. Returns `None` if there are none.
    pub fn from_generated_secrets(
        secrets: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Option<Self> {
        Self::new(secrets).map(|ring| Self {
            has_generated_secrets: true,
            ..ring
        })
    }

    /// Returns whether the secrets were generated rather than configured.
    pub fn has_generated_secrets(&self) -> bool {
        self.has_generated_secrets
    }

    /// Returns the signed cookie value for a session id.
    pub fn sign(&self, id: &str) -> String {
        let signed = format!(
            "{SIGNED_COOKIE_PREFIX}{id}.{}",
            compute_signature(&self.signing_key, id)
        );
        utf8_percent_encode(&signed, URI_COMPONENT_ESCAPE_SET).to_string()
    }

    /// Returns the session id in a cookie value if any secret signed it.
    ///
    /// Timing reveals neither which secret matched nor where a wrong signature differs.
    pub fn verify(&self, value: &str) -> Option<String> {
        let decoded = percent_decode_str(value).decode_utf8().ok()?;
        let (id, given) = decoded
            .strip_prefix(SIGNED_COOKIE_PREFIX)?
            .rsplit_once('.')?;
        let keys = std::iter::once(&self.signing_key).chain(&self.verify_only_keys);
        let found = keys.fold(Choice::from(0), |found, key| {
            found
                | compute_signature(key, id)
                    .as_bytes()
                    .ct_eq(given.as_bytes())
        });
        bool::from(found).then(|| id.to_owned())
    }
}

impl Debug for CookieKeyring {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} secrets)", 1 + self.verify_only_keys.len())
    }
}

fn compute_signature(key: &Hmac<Sha256>, id: &str) -> String {
    let mut mac = key.clone();
    mac.update(id.as_bytes());
    STANDARD_NO_PAD.encode(mac.finalize().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::CookieKeyring;
    use percent_encoding::percent_decode;
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
    use proptest::sample::Index;

    /// Generated with Node's crypto module: `'s:' + id + '.' + createHmac('sha256',
    /// secret).update(id).digest('base64')`, without padding, passed through `encodeURIComponent`.
    const NODEJS_TEST_VECTORS: [(&str, &str, &str); 3] = [
        (
            "keyboard cat",
            "Xc8qWv1nB0pZ_aR-7yTt3LkMdEfGhJ2u",
            "s%3AXc8qWv1nB0pZ_aR-7yTt3LkMdEfGhJ2u.mdjWt%2FPZbaG7gXu%2BCdJos21iQX25Rprt8ijv7adFhRY",
        ),
        (
            "s3cr3t",
            "id.with.dots",
            "s%3Aid.with.dots.l308WW623LcJRYC5MBWdqjmuoRyXPL3qpqPHrIs6WVo",
        ),
        (
            "ключ",
            "a b+c/d%",
            "s%3Aa%20b%2Bc%2Fd%25.rGJGnjoHD0EjLVdlginFV84Uyrmuv6d41RBOoTrXzRs",
        ),
    ];

    #[test]
    fn signs_and_verifies_as_express_session_does() {
        for (secret, id, value) in NODEJS_TEST_VECTORS {
            let ring = CookieKeyring::new([secret]).unwrap();
            assert_eq!(ring.sign(id), value);
            assert_eq!(ring.verify(value).as_deref(), Some(id));
        }
    }

    #[test]
    fn signs_with_first_secret_and_verifies_with_any() {
        let old = CookieKeyring::new(["old"]).unwrap();
        let new = CookieKeyring::new(["new", "old", "older"]).unwrap();
        assert_eq!(new.verify(&old.sign("abc")).as_deref(), Some("abc"));
        assert_eq!(old.verify(&new.sign("abc")), None);
        assert_eq!(new.verify(&new.sign("abc")).as_deref(), Some("abc"));
        assert!(CookieKeyring::new([""; 0]).is_none());
    }

    #[test]
    fn unsigned_values_are_rejected() {
        let ring = CookieKeyring::new(["secret"]).unwrap();
        let good = ring.sign("abc");
        let unpadded = good.strip_prefix("s%3Aabc.").unwrap();
        for value in [
            "",
            "s%3A",
            "s%3Aabc",
            "s%3Aabc.",
            "abc",
            "%ff",
            "j%3A%7B%7D",
            &format!("abc.{unpadded}"),
            &format!("s%3Aabd.{unpadded}"),
            &format!("s%3A.{unpadded}"),
            &format!("{good}%3D"),
            &good[..good.len() - 1],
        ] {
            assert_eq!(ring.verify(value), None, "{value:?}");
        }
        assert_eq!(
            ring.verify(&good.replacen("s%3A", "s:", 1)).as_deref(),
            Some("abc")
        );
    }

    #[test]
    fn debug_shows_no_secret() {
        assert_eq!(
            format!("{:?}", CookieKeyring::new(["hush", "hush2"])),
            "Some(Keyring(2 secrets))"
        );
    }

    proptest! {
        #[test]
        fn sign_and_verify_round_trip(secret in any::<String>(), id in any::<String>()) {
            let ring = CookieKeyring::new([&secret]).unwrap();
            let value = ring.sign(&id);
            prop_assert!(value.bytes().all(|b| b.is_ascii_graphic() && !b"\";,\\".contains(&b)));
            prop_assert_eq!(ring.verify(&value), Some(id));
        }

        #[test]
        fn tampered_cookie_is_rejected(
            id in "[a-zA-Z0-9_-]{1,40}",
            at in any::<Index>(),
            by in 1..64_u8,
        ) {
            let ring = CookieKeyring::new(["secret"]).unwrap();
            let good = ring.sign(&id);
            let mut value = good.clone().into_bytes();
            value[at.index(good.len())] ^= by;
            // `%3a` and `%3A` decode to the same byte.
            let decoded = |bytes: &[u8]| percent_decode(bytes).collect::<Vec<u8>>();
            let same = decoded(&value) == decoded(good.as_bytes());
            let verified = String::from_utf8(value).ok().and_then(|value| ring.verify(&value));
            prop_assert_eq!(verified, same.then_some(id));
        }

        #[test]
        fn verify_uses_bounded_memory(value in "(s%3A|s:)?(%41|%ff|a|[.]|=){0,200}", times in 1..90_usize) {
            let (ring, value) = (CookieKeyring::new(["secret"]).unwrap(), value.repeat(times));
            tidings_test_support::assert_memory_bound(10, value.as_bytes(), || ring.verify(&value));
        }

        #[test]
        fn arbitrary_text_never_panics(value in any::<String>()) {
            prop_assert_eq!(CookieKeyring::new(["secret"]).unwrap().verify(&value), None);
        }
    }
}

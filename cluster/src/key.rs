//! The cluster key: a private certificate authority, given in PEM or derived from a random secret.
//!
//! Possession of the key is the only requirement for joining the cluster.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::hkdf;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose,
    SerialNumber,
};
use rustls::RootCertStore;

const PEM_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const PEM_END: &str = "-----END PRIVATE KEY-----";

/// Minimum length of a random secret: 128 bits in hexadecimal.
const MIN_SECRET_LEN: usize = 32;
/// HKDF salt for deriving a cluster key from a random secret. Changing it changes every derived
/// key.
const HKDF_SALT: &[u8] = b"tidings cluster key 1";
/// PKCS #8 encoding of an Ed25519 key up to its 32 bytes (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Error loading a cluster key. No message quotes the key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The input contains no key.
    #[error(
        "no private key (PKCS #8) or random secret of at least {MIN_SECRET_LEN} letters and \
         digits found; generate one with `tidings cluster key`"
    )]
    NoKeyFound,
    /// One of the keys cannot be parsed.
    #[error("cannot parse key {key_ordinal}: {problem}")]
    InvalidKey {
        /// Position of the key in the input, starting at 1.
        key_ordinal: usize,
        /// Description of the problem.
        problem: &'static str,
    },
    /// A certificate could not be generated.
    #[error("cannot generate a certificate: {0}")]
    CertificateGenerationFailed(String),
}

impl KeyError {
    pub(crate) fn from_certificate_error(error: impl ToString) -> Self {
        Self::CertificateGenerationFailed(error.to_string())
    }
}

/// The cluster key, or several during a rotation: the first signs, and all are trusted.
///
/// Cheap to clone. `Debug` redacts the key.
#[derive(Clone)]
pub struct ClusterKey(Arc<Vec<CertAuthority>>);

/// The certificate authority of one cluster key: its key pair and certificate parameters.
pub(crate) struct CertAuthority {
    pub(crate) params: CertificateParams,
    pub(crate) key: KeyPair,
}

impl ClusterKey {
    /// Generates a new key in PEM format.
    pub fn generate() -> Result<String, KeyError> {
        let key = KeyPair::generate().map_err(KeyError::from_certificate_error)?;
        Ok(key.serialize_pem().replace("\r\n", "\n"))
    }

    /// Reads private keys in PEM, or else random secrets separated by commas or white space.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        if text.contains("-----") {
            return Self::from_pem(text);
        }
        if let Some(key) = Self::from_base64(text) {
            return Ok(key);
        }
        let secrets = Self::split_secrets(text).ok_or(KeyError::NoKeyFound)?;
        let authorities: Result<_, _> = secrets
            .into_iter()
            .map(CertAuthority::derive_from_secret)
            .collect();
        Ok(Self(Arc::new(authorities?)))
    }

    /// Reads a key file that was encoded in base64 to fit on one line, or that has lost its
    /// `BEGIN` and `END` lines. Such text must not be taken for a random secret, which
    /// would yield a different key.
    pub fn from_base64(text: &str) -> Option<Self> {
        let bytes = decode_base64(text)?;
        match KeyPair::try_from(&bytes[..]) {
            Ok(key) => Some(Self(Arc::new(vec![CertAuthority::new(key).ok()?]))),
            Err(_) => Self::from_pem(str::from_utf8(&bytes).ok()?).ok(),
        }
    }

    /// Splits a list of random secrets in the base64 alphabet. Returns `None` if `text` is anything
    /// else.
    pub fn split_secrets(text: &str) -> Option<Vec<&str>> {
        let words = text.split(|c: char| c == ',' || c.is_whitespace());
        let tokens: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
        let is_secret = |word: &&str| word.len() >= MIN_SECRET_LEN && word.bytes().all(is_legal);
        (!tokens.is_empty() && tokens.iter().all(is_secret)).then_some(tokens)
    }

    /// Reads one or more private keys in PEM (PKCS #8); text around them is ignored. Line breaks
    /// may be missing, or be spaces or `\n`, as variables and `.env` files leave them.
    pub fn from_pem(text: &str) -> Result<Self, KeyError> {
        let mut authorities = Vec::new();
        for (index, block) in text.split(PEM_BEGIN).skip(1).enumerate() {
            let key_ordinal = index + 1;
            let unreadable = |problem| KeyError::InvalidKey {
                key_ordinal,
                problem,
            };
            let (body, _) = block
                .split_once(PEM_END)
                .ok_or(unreadable("the END line is missing"))?;
            // The libraries' errors may quote their input, so they are dropped.
            let der = decode_base64(body).ok_or(unreadable("invalid base64"))?;
            let key = KeyPair::try_from(der);
            let key = key.map_err(|_| unreadable("not a supported PKCS #8 key"))?;
            authorities.push(CertAuthority::new(key)?);
        }
        if authorities.is_empty() {
            return Err(KeyError::NoKeyFound);
        }
        Ok(Self(Arc::new(authorities)))
    }

    /// Returns the authority that signs node certificates.
    pub(crate) fn signing_authority(&self) -> &CertAuthority {
        &self.0[0]
    }

    /// Returns the root store with the certificates of all trusted authorities.
    pub(crate) fn root_store(&self) -> Result<RootCertStore, KeyError> {
        let mut store = RootCertStore::empty();
        for authority in &*self.0 {
            let certificate = authority
                .params
                .self_signed(&authority.key)
                .map_err(KeyError::from_certificate_error)?;
            store
                .add(certificate.der().clone())
                .map_err(KeyError::from_certificate_error)?;
        }
        Ok(store)
    }
}

/// Decodes base64 with line breaks, which may be written as `\n` with any number of backslashes.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let mut is_escaped = false;
    let mut text = text.to_owned();
    text.retain(|c| {
        let is_line_break = is_escaped && matches!(c, 'n' | 'r');
        is_escaped = c == '\\';
        !(is_escaped || is_line_break || c.is_whitespace())
    });
    BASE64_STANDARD.decode(text).ok()
}

impl CertAuthority {
    /// Derives an Ed25519 key from a random secret, by HKDF-SHA256 (RFC 5869).
    fn derive_from_secret(secret: &str) -> Result<Self, KeyError> {
        let mut seed = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, HKDF_SALT)
            .extract(secret.as_bytes())
            .expand(&[], hkdf::HKDF_SHA256)
            .and_then(|output| output.fill(&mut seed))
            .map_err(KeyError::from_certificate_error)?;
        let der = [&ED25519_PKCS8_PREFIX[..], &seed].concat();
        Self::new(KeyPair::try_from(der).map_err(KeyError::from_certificate_error)?)
    }

    /// Creates the authority for `key`. The CA certificate is not stored: all its other fields are
    /// the same on every node, and trust depends only on the key.
    fn new(key: KeyPair) -> Result<Self, KeyError> {
        let mut params =
            CertificateParams::new(Vec::new()).map_err(KeyError::from_certificate_error)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.serial_number = Some(SerialNumber::from(1_u64));
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(2999, 12, 31);
        let mut name = DistinguishedName::new();
        name.push(DnType::CommonName, "Tidings cluster");
        params.distinguished_name = name;
        Ok(Self { params, key })
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterKey({} keys, ***)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_key_round_trips() {
        let text = ClusterKey::generate().unwrap();
        let key = ClusterKey::from_pem(&text).unwrap();
        assert_eq!(key.root_store().unwrap().len(), 1);
        assert!(!format!("{key:?}").contains(text.lines().nth(1).unwrap()));
    }

    #[test]
    fn both_keys_are_trusted_during_rotation() {
        let (old, new) = (
            ClusterKey::generate().unwrap(),
            ClusterKey::generate().unwrap(),
        );
        let both = format!("# the new key\n{new}\n# the old key\n{old}");
        assert_eq!(
            ClusterKey::from_pem(&both)
                .unwrap()
                .root_store()
                .unwrap()
                .len(),
            2
        );
    }

    fn signing_key_der(text: &str) -> Vec<u8> {
        let key = ClusterKey::parse(text).unwrap();
        key.signing_authority().key.serialize_der()
    }

    const LINE_BREAKS: [&str; 9] = [
        "\r\n", " ", "", "\n    ", "\\\n", r"\n", r"\r\n", r"\\n", r"\\r\\n",
    ];

    #[test]
    fn line_may_start_with_the_letter_of_an_escape() {
        let lines = ["AAAA", "rrrr", "nnnn", "rnrn"];
        let expected = BASE64_STANDARD.decode(lines.concat()).unwrap();
        for line_break in LINE_BREAKS {
            let decoded = decode_base64(&lines.join(line_break));
            assert_eq!(decoded.as_ref(), Some(&expected), "{line_break:?}");
        }
    }

    #[test]
    fn mangled_line_breaks_leave_the_key_unchanged() {
        let text = ClusterKey::generate().unwrap();
        for line_break in LINE_BREAKS {
            let mangled = text.replace('\n', line_break);
            assert_eq!(
                signing_key_der(&mangled),
                signing_key_der(&text),
                "{line_break:?}"
            );
        }
    }

    #[test]
    fn base64_and_bare_pem_yield_the_same_key() {
        let text = ClusterKey::generate().unwrap();
        let body = text.replace(PEM_BEGIN, "").replace(PEM_END, "");
        for form in [body, BASE64_STANDARD.encode(&text)] {
            assert_eq!(signing_key_der(&form), signing_key_der(&text));
        }
    }

    /// Checks key derivation against a value computed with Python's `hmac`. Nodes of all releases
    /// must derive the same key.
    #[test]
    fn key_derivation_is_stable() {
        let secret = "0123456789abcdefghijABCDEFGHIJ01";
        let seed = BASE64_STANDARD.encode(&signing_key_der(secret)[ED25519_PKCS8_PREFIX.len()..]);
        assert_eq!(seed, "BdnWTcZxJBe1ONcdulSu8z2U6Xj9MK7PG7WFyOt3HCA=");
        let both = format!("{secret}, {}\n", secret.to_lowercase());
        assert_eq!(signing_key_der(&both), signing_key_der(secret));
        assert_eq!(
            ClusterKey::parse(&both)
                .unwrap()
                .root_store()
                .unwrap()
                .len(),
            2
        );
        assert!(matches!(
            ClusterKey::parse(&secret[1..]),
            Err(KeyError::NoKeyFound)
        ));
    }

    proptest::proptest! {
        #[test]
        fn errors_never_leak_key_material(at in 0..200_usize, damage in "[ -~]{0,3}") {
            let text = ClusterKey::generate().unwrap();
            let damaged = format!("{}{damage}{}", &text[..at], &text[at + 1..]);
            if let Err(error) = ClusterKey::parse(&damaged) {
                let (error, body) = (error.to_string(), text.lines().nth(2).unwrap());
                assert!((0..body.len() - 8).all(|at| !error.contains(&body[at..at + 8])));
            }
        }
    }

    #[test]
    fn invalid_key_error_reports_its_position() {
        assert!(matches!(
            ClusterKey::from_pem("hello"),
            Err(KeyError::NoKeyFound)
        ));
        let text = ClusterKey::generate().unwrap();
        let truncated = format!("{text}\n{PEM_BEGIN}\nAAAA\n");
        let error = ClusterKey::from_pem(&truncated).unwrap_err();
        assert!(
            matches!(error, KeyError::InvalidKey { key_ordinal: 2, .. }),
            "{error}"
        );
    }
}

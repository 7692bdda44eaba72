//! Checks signatures with aws-lc, which the daemon already uses for TLS. The backends of
//! `jsonwebtoken` would prepare a secret again for each token.

use aws_lc_rs::{
    hmac,
    signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey},
};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};

const HMAC_ALGORITHMS: [(Algorithm, &hmac::Algorithm); 3] = [
    (Algorithm::HS256, &hmac::HMAC_SHA256),
    (Algorithm::HS384, &hmac::HMAC_SHA384),
    (Algorithm::HS512, &hmac::HMAC_SHA512),
];

/// A key that is ready to check signatures. A public key never serves as a secret (RFC 8725, 2.1).
pub(super) enum PreparedKey {
    /// A shared secret, with its padded blocks already hashed for each algorithm (RFC 2104, 4).
    Secret(Vec<(Algorithm, hmac::Key)>),
    Public(DecodingKey),
}

impl PreparedKey {
    pub(super) fn new(key: DecodingKey) -> Self {
        match (key.family(), key.kind()) {
            (AlgorithmFamily::Hmac, DecodingKeyKind::SecretOrDer(secret)) => {
                let keys = HMAC_ALGORITHMS.map(|(name, it)| (name, hmac::Key::new(*it, secret)));
                Self::Secret(keys.into())
            }
            _ => Self::Public(key),
        }
    }

    /// Returns whether `tag` is this key's signature of `message`.
    pub(super) fn verify(&self, algorithm: Algorithm, message: &[u8], tag: &[u8]) -> bool {
        match self {
            Self::Secret(keys) => keys
                .iter()
                .any(|(name, key)| *name == algorithm && hmac::verify(key, message, tag).is_ok()),
            Self::Public(key) => {
                algorithm.family() == key.family() && verify_public(key, algorithm, message, tag)
            }
        }
    }
}

fn verify_public(key: &DecodingKey, algorithm: Algorithm, message: &[u8], tag: &[u8]) -> bool {
    let bytes = key.try_get_as_bytes().unwrap_or_default();
    let public = |algorithm: &'static dyn signature::VerificationAlgorithm| {
        UnparsedPublicKey::new(algorithm, bytes).verify(message, tag)
    };
    let rsa = |parameters: &'static RsaParameters| match key.kind() {
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            let (n, e) = (strip_leading_zeros(n), strip_leading_zeros(e));
            RsaPublicKeyComponents { n, e }.verify(parameters, message, tag)
        }
        DecodingKeyKind::SecretOrDer(_) => public(parameters),
    };
    let verified = match algorithm {
        Algorithm::RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
        Algorithm::ES256 => public(&signature::ECDSA_P256_SHA256_FIXED),
        Algorithm::ES384 => public(&signature::ECDSA_P384_SHA384_FIXED),
        Algorithm::EdDSA => public(&signature::ED25519),
        _ => Err(aws_lc_rs::error::Unspecified),
    };
    verified.is_ok()
}

/// Some issuers publish a modulus with a sign byte (RFC 7518, 6.3.1.1), which aws-lc rejects.
pub(super) fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

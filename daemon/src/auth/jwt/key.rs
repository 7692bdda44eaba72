//! Verification keys, from a secret, a PEM file or a key set. A key determines its algorithms.

use std::path::Path;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse},
};
use serde_json::Value;
use tidings_common::pem;
use tidings_config::JwtSettings;
use x509_parser::{
    oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_SIG_ED25519},
    prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate},
    public_key::{PublicKey, RSAPublicKey},
};

use super::{
    crypto::{PreparedKey, strip_leading_zeros},
    token::parse_algorithm,
};

/// Sizes of an RSA modulus that are accepted: 2,048 to 8,192 bits (RFC 7518, 3.3).
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

const UNSUPPORTED_KEY: &str = "the key must be RSA of 2,048 to 8,192 bits, P-256, P-384 or Ed25519";

/// A key, and the algorithms that it may be used with.
pub(super) struct VerificationKey {
    /// The `kid`, if the key has one.
    pub(super) id: Option<String>,
    pub(super) key: PreparedKey,
    pub(super) algorithms: Vec<Algorithm>,
}

impl VerificationKey {
    /// Returns the key in the settings, or `None` if the issuer has a key set.
    pub(super) fn from_settings(settings: &JwtSettings) -> Result<Option<Self>, String> {
        let (setting, parsed) = match (settings.secret_bytes(), &settings.public_key) {
            (Some(secret), _) => ("secret", secret.and_then(|it| from_secret(&it))),
            (None, Some(public_key)) => ("public_key", from_pem(public_key)),
            (None, None) => return Ok(None),
        };
        let (key, algorithms) = parsed.map_err(|error| format!("auth.jwt.{setting}: {error}"))?;
        let key = Self::new(None, key, algorithms, settings);
        key.map(Some).ok_or(format!(
            "auth.jwt.algorithms: none of them suits auth.jwt.{setting}"
        ))
    }

    /// Converts a member of a key set (RFC 7517). Returns `None` if it cannot verify tokens, as
    /// with keys for encryption and of unknown types.
    pub(super) fn from_jwk(jwk: &Value, settings: &JwtSettings) -> Option<Self> {
        let declared = jwk.get("alg").and_then(Value::as_str);
        let jwk: Jwk = serde_json::from_value(normalize_jwk(jwk)?).ok()?;
        let common = &jwk.common;
        let mut operations = common.key_operations.iter();
        if common
            .public_key_use
            .iter()
            .any(|it| *it != PublicKeyUse::Signature)
            || operations.any(|it| !it.contains(&KeyOperations::Verify))
        {
            return None;
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let mut algorithms = match (&jwk.algorithm, key.kind()) {
            (_, DecodingKeyKind::RsaModulusExponent { n, .. }) => rsa_algorithms(n)?,
            (AlgorithmParameters::EllipticCurve(it), _) if it.curve == EllipticCurve::P256 => {
                vec![Algorithm::ES256]
            }
            (AlgorithmParameters::EllipticCurve(it), _) if it.curve == EllipticCurve::P384 => {
                vec![Algorithm::ES384]
            }
            (AlgorithmParameters::OctetKeyPair(it), _) if it.curve == EllipticCurve::Ed25519 => {
                vec![Algorithm::EdDSA]
            }
            // Includes symmetric keys: with a published secret, anyone could sign.
            _ => return None,
        };
        algorithms.retain(|it| declared.is_none_or(|name| parse_algorithm(name) == Some(*it)));
        Self::new(common.key_id.clone(), key, algorithms, settings)
    }

    /// Returns `None` if the settings allow none of the key's algorithms.
    fn new(
        id: Option<String>,
        key: DecodingKey,
        mut algorithms: Vec<Algorithm>,
        settings: &JwtSettings,
    ) -> Option<Self> {
        let allowed = &settings.algorithms;
        algorithms.retain(|it| {
            allowed.is_empty()
                || allowed
                    .iter()
                    .any(|name| parse_algorithm(name) == Some(*it))
        });
        (!algorithms.is_empty()).then(|| Self {
            id,
            key: PreparedKey::new(key),
            algorithms,
        })
    }

    /// Returns whether a token with this `kid` may be signed with the key.
    pub(super) fn matches_id(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.is_none() || self.id.as_deref() == id
    }
}

/// Rewrites what some issuers publish against the standard: a numeric id, ordinary base64, and
/// coordinates of the wrong length.
fn normalize_jwk(jwk: &Value) -> Option<Value> {
    let mut members = jwk.as_object()?.clone();
    members.remove("alg");
    for (name, value) in &mut members {
        *value = match (name.as_str(), &*value) {
            ("kid", Value::Number(id)) => id.to_string().into(),
            ("n" | "e" | "x" | "y", Value::String(text)) => text
                .trim_end_matches('=')
                .replace('+', "-")
                .replace('/', "_")
                .into(),
            _ => continue,
        };
    }
    let coordinate_bytes = match members.get("crv").and_then(Value::as_str) {
        Some("P-256") => 32,
        Some("P-384") => 48,
        _ => return Some(members.into()),
    };
    for name in ["x", "y"] {
        let value = members.get_mut(name)?;
        *value = pad_coordinate(value.as_str()?, coordinate_bytes)?.into();
    }
    Some(members.into())
}

/// Gives a coordinate its curve's length (RFC 7518, 6.2.1.2). An issuer that encodes it as an
/// integer drops its leading zeros, or adds one as a sign.
fn pad_coordinate(encoded: &str, length: usize) -> Option<String> {
    let decoded = URL_SAFE_NO_PAD.decode(encoded).ok()?;
    let digits = strip_leading_zeros(&decoded);
    let zeros = vec![0; length.checked_sub(digits.len())?];
    Some(URL_SAFE_NO_PAD.encode([&zeros, digits].concat()))
}

/// A key and all algorithms that suit it.
type ParsedKey = (DecodingKey, Vec<Algorithm>);

fn from_secret(secret: &[u8]) -> Result<ParsedKey, String> {
    let key = DecodingKey::from_secret(secret).map_err(|error| error.to_string())?;
    Ok((key, AlgorithmFamily::Hmac.algorithms().to_vec()))
}

/// Parses PEM, or the file that `setting` names.
fn from_pem(setting: &str) -> Result<ParsedKey, String> {
    let text = match setting.contains("-----BEGIN") {
        true => setting.to_owned(),
        false => pem::read(Path::new(setting)).map_err(|error| error.to_string())?,
    };
    let block = |label| pem::find_block(&text, label).map_err(|error| error.to_string());
    let parsed = if let Some(der) = block("PUBLIC KEY")? {
        let info = SubjectPublicKeyInfo::from_der(&der).ok();
        info.and_then(|(_, info)| from_key_info(&info))
    } else if let Some(der) = block("RSA PUBLIC KEY")? {
        RSAPublicKey::from_der(&der)
            .ok()
            .and_then(|(_, key)| from_rsa(&key))
    } else if let Some(der) = block("CERTIFICATE")? {
        let certificate = X509Certificate::from_der(&der).ok();
        certificate.and_then(|(_, certificate)| from_key_info(certificate.public_key()))
    } else {
        let hint = "for a private key, use the output of `openssl pkey -pubout -in FILE`";
        return Err(format!("no public key or certificate found; {hint}"));
    };
    parsed.ok_or(UNSUPPORTED_KEY.to_owned())
}

fn from_key_info(info: &SubjectPublicKeyInfo<'_>) -> Option<ParsedKey> {
    let bytes = &*info.subject_public_key.data;
    if info.algorithm.algorithm == OID_SIG_ED25519 {
        return Some((DecodingKey::from_ed_der(bytes), vec![Algorithm::EdDSA]));
    }
    if let PublicKey::RSA(key) = info.parsed().ok()? {
        return from_rsa(&key);
    }
    let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?;
    let curves = [
        (OID_EC_P256, Algorithm::ES256),
        (OID_NIST_EC_P384, Algorithm::ES384),
    ];
    let (_, algorithm) = curves.into_iter().find(|(oid, _)| *oid == curve)?;
    Some((DecodingKey::from_ec_der(bytes), vec![algorithm]))
}

fn from_rsa(key: &RSAPublicKey<'_>) -> Option<ParsedKey> {
    let algorithms = rsa_algorithms(key.modulus)?;
    Some((
        DecodingKey::from_rsa_raw_components(key.modulus, key.exponent),
        algorithms,
    ))
}

fn rsa_algorithms(modulus: &[u8]) -> Option<Vec<Algorithm>> {
    let is_accepted = RSA_MODULUS_BYTES.contains(&strip_leading_zeros(modulus).len());
    is_accepted.then(|| AlgorithmFamily::Rsa.algorithms().to_vec())
}

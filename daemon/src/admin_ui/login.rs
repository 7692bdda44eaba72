//! Authentication of Admin UI operators.
//!
//! The UI presents a user name and password, or a session token from an earlier login. The token
//! holds the operator's name and an expiry and is signed with the cookie secrets, so it needs no
//! storage and is valid on every node that has those secrets. It also holds a fingerprint of the
//! password, so changing the password invalidates it.

use std::net::IpAddr;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::{
    app::cookie::Keyring,
    config::Secret,
    handler::{Admission, ConnectError},
    limits::Limits,
    passwords::{PasswordError, PasswordPool},
    protocol::reason::Reason,
    random,
    reloadable::Reloadable,
};

/// Lifetime of a session token, the same as in the reference server.
const SESSION_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// Error message that makes the UI show its login form. The UI compares it exactly.
const INVALID_CREDENTIALS: &str = "invalid credentials";

/// Prefix that distinguishes these tokens from other values signed with the same secrets.
const TOKEN_PREFIX: &str = "admin-ui";

/// Digest that identifies a password hash without revealing it.
type PasswordFingerprint = String;

/// The operator account from the configuration.
pub struct Operator {
    name: String,
    /// Argon2id hash of the password.
    hash: Secret,
    passwords: PasswordPool,
}

impl Operator {
    /// Creates an operator from a name and a password hash.
    pub fn new(name: String, hash: Secret) -> Self {
        Self {
            name,
            hash,
            passwords: PasswordPool::dedicated(),
        }
    }

    /// Compares `name` with the operator's name in constant time.
    fn has_name(&self, name: &str) -> bool {
        let digest = |name: &str| Sha256::digest(name);
        digest(name).ct_eq(&digest(&self.name)).into()
    }

    /// Verifies a name and password, and returns the password's fingerprint if both are correct.
    ///
    /// Takes equally long whether or not the name exists.
    async fn verify_password(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Option<PasswordFingerprint>, PasswordError> {
        let hash = self.has_name(name).then(|| self.hash.expose());
        let is_correct = self.passwords.verify(password, hash).await?;
        Ok(is_correct.then(|| self.fingerprint()))
    }

    fn fingerprint(&self) -> PasswordFingerprint {
        BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(self.hash.expose())[..12])
    }
}

/// The `auth` payload that the UI sends with CONNECT.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct AuthPayload {
    #[serde(default)]
    username: Option<String>,
    #[serde(default)]
    password: Option<String>,
    #[serde(default)]
    session_id: Option<String>,
}

/// Contents of a session token.
#[derive(Debug, PartialEq, Eq)]
struct TokenClaims {
    name: String,
    expires_ms: u64,
    fingerprint: PasswordFingerprint,
}

/// Authenticates operators and issues their session tokens.
pub(super) struct OperatorAuth {
    operator: Operator,
    keyring: Reloadable<Keyring>,
    /// Rate-limits login attempts.
    limits: Limits,
}

impl OperatorAuth {
    pub(super) fn new(operator: Operator, keyring: Reloadable<Keyring>, limits: Limits) -> Self {
        Self {
            operator,
            keyring,
            limits,
        }
    }

    /// Authenticates the `auth` payload of a CONNECT.
    pub(super) async fn admit(
        &self,
        auth: Option<&RawValue>,
        ip: IpAddr,
        now_ms: u64,
    ) -> Result<Admission, ConnectError> {
        let payload = auth.and_then(|auth| serde_json::from_str(auth.get()).ok());
        let payload: AuthPayload = payload.unwrap_or_default();
        if let Some(token) = payload.session_id {
            let claims =
                verify_token(&self.keyring.load(), &token).ok_or_else(invalid_credentials)?;
            let is_known = self.operator.has_name(&claims.name)
                && self.operator.fingerprint() == claims.fingerprint;
            if claims.expires_ms <= now_ms || !is_known {
                return Err(invalid_credentials());
            }
            return Ok(admission(token, claims.expires_ms));
        }
        let (Some(name), Some(password)) = (payload.username, payload.password) else {
            return Err(invalid_credentials());
        };
        // Key the limit by prefix and IP, so that neither a client with the same name nor an
        // attacker elsewhere can lock the operator out. Total guessing is bounded because only one
        // hash runs at a time.
        let limit_key = format!("{TOKEN_PREFIX}\0{ip}\0{name}");
        if let Err(after) = self.limits.check_login(ip, &limit_key, now_ms) {
            tracing::warn!(%ip, %after, "too many attempts to log in to the admin UI");
            return Err(invalid_credentials());
        }
        match self.operator.verify_password(&name, &password).await {
            Ok(Some(fingerprint)) => {
                tracing::info!(%ip, operator = %name, "logged in to the admin UI");
                let expires_ms = now_ms + SESSION_TTL_MS;
                let claims = TokenClaims {
                    name,
                    expires_ms,
                    fingerprint,
                };
                Ok(admission(
                    sign_token(&self.keyring.load(), &claims),
                    expires_ms,
                ))
            }
            Ok(None) => {
                tracing::warn!(%ip, "admin UI login failed: wrong name or password");
                Err(invalid_credentials())
            }
            Err(PasswordError::Busy) => {
                self.limits.refund_login(ip, &limit_key, now_ms);
                Err(ConnectError::Transient(Reason::Unavailable))
            }
            Err(error) => {
                tracing::error!(%error, "failed to verify the admin UI password");
                Err(invalid_credentials())
            }
        }
    }

    /// Returns the operator's name from a session token, or an empty string if the token is
    /// invalid.
    pub(super) fn operator_name(&self, session: Option<&str>) -> String {
        let claims = session.and_then(|token| verify_token(&self.keyring.load(), token));
        claims.map(|claims| claims.name).unwrap_or_default()
    }
}

/// Builds an admission that disconnects the socket when its token expires.
fn admission(token: String, expires_ms: u64) -> Admission {
    Admission {
        user: None,
        session: Some(token.into()),
        expires_ms: Some(expires_ms),
        rooms: Vec::new(),
    }
}

/// Returns the single error used for all failed logins, so that it reveals nothing.
fn invalid_credentials() -> ConnectError {
    ConnectError::Permanent {
        message: INVALID_CREDENTIALS.to_owned(),
        data: None,
    }
}

fn sign_token(keyring: &Keyring, claims: &TokenClaims) -> String {
    let name = BASE64_URL_SAFE_NO_PAD.encode(&claims.name);
    let TokenClaims {
        expires_ms,
        fingerprint,
        ..
    } = claims;
    let nonce = random::base62(12);
    keyring.sign(&format!(
        "{TOKEN_PREFIX}.{name}.{expires_ms}.{fingerprint}.{nonce}"
    ))
}

fn verify_token(keyring: &Keyring, token: &str) -> Option<TokenClaims> {
    let signed = keyring.verify(token)?;
    let mut parts = signed.split('.');
    if parts.next() != Some(TOKEN_PREFIX) {
        return None;
    }
    let name = BASE64_URL_SAFE_NO_PAD.decode(parts.next()?).ok()?;
    let claims = TokenClaims {
        name: String::from_utf8(name).ok()?,
        expires_ms: parts.next()?.parse().ok()?,
        fingerprint: parts.next()?.to_owned(),
    };
    (parts.next().is_some() && parts.next().is_none()).then_some(claims)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{limits::LimitRules, passwords::hash_blocking};

    const NOW: u64 = 1_000_000;

    fn login(password: &str, limit: u32) -> OperatorAuth {
        let hash = Secret::new(hash_blocking(password).unwrap());
        let keyring = Keyring::new(["a secret of cookies"]).unwrap();
        let rules = LimitRules {
            logins_per_ip: limit,
            ..LimitRules::default()
        };
        OperatorAuth::new(
            Operator::new("admin".into(), hash),
            Reloadable::new(keyring),
            Limits::new(rules),
        )
    }

    async fn admit(
        login: &OperatorAuth,
        auth: serde_json::Value,
        now_ms: u64,
    ) -> Option<Admission> {
        let auth = RawValue::from_string(auth.to_string()).unwrap();
        let ip = [192, 0, 2, 1].into();
        match login.admit(Some(&auth), ip, now_ms).await {
            Ok(admission) => Some(admission),
            Err(ConnectError::Permanent { message, data }) => {
                assert_eq!((&*message, data.is_none()), ("invalid credentials", true));
                None
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    fn password(name: &str, password: &str) -> serde_json::Value {
        serde_json::json!({ "username": name, "password": password })
    }

    #[tokio::test]
    async fn token_is_valid_until_expiry_or_password_change() {
        let one = login("right", 0);
        let admission = admit(&one, password("admin", "right"), NOW).await.unwrap();
        assert_eq!(admission.user, None);
        let session = admission.session.unwrap();
        assert_eq!(one.operator_name(Some(&session)), "admin");
        let again = serde_json::json!({ "sessionId": *session });
        assert!(
            admit(&one, again.clone(), NOW + SESSION_TTL_MS - 1)
                .await
                .is_some()
        );
        assert!(
            admit(&one, again.clone(), NOW + SESSION_TTL_MS)
                .await
                .is_none()
        );
        // Rehashing the same password changes its fingerprint.
        assert!(admit(&login("right", 0), again, NOW).await.is_none());
    }

    #[tokio::test]
    async fn bad_credentials_all_get_the_same_error() {
        let login = login("right", 0);
        let cookie = Keyring::new(["a secret of cookies"]).unwrap();
        let cookie = cookie.sign("some session id");
        for auth in [
            password("admin", "wrong"),
            password("admin", ""),
            password("root", "right"),
            serde_json::json!({}),
            serde_json::json!({ "username": "admin" }),
            serde_json::json!({ "username": 1, "password": ["right"] }),
            serde_json::json!({ "sessionId": "" }),
            serde_json::json!({ "sessionId": cookie }),
            serde_json::json!([]),
        ] {
            assert!(admit(&login, auth.clone(), NOW).await.is_none(), "{auth}");
        }
    }

    #[tokio::test]
    async fn login_attempts_are_rate_limited_per_ip() {
        let login = login("right", 2);
        for (given, expected) in [("wrong", false), ("right", true), ("right", false)] {
            let admitted = admit(&login, password("admin", given), NOW).await;
            assert_eq!(admitted.is_some(), expected, "{given}");
        }
    }
}

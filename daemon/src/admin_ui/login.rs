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
use tidings_common::{
    passwords::{PasswordError, PasswordHashingPool},
    random,
    reloadable::Reloadable,
};
use tidings_config::Secret;
use tidings_dataplane::{
    handler::{AdmittedClient, ConnectError},
    limits::RateLimiter,
};
use tidings_protocol::reason::Reason;

use crate::auth::cookie::CookieKeyring;

/// Lifetime of an operator's session token, the same as in `@socket.io/admin-ui`.
const SESSION_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// Error message that makes the UI show its login form. The UI compares it exactly.
const INVALID_CREDENTIALS_MESSAGE: &str = "invalid credentials";

/// Prefix that distinguishes Admin UI session tokens from other values signed with the cookie
/// secrets.
const TOKEN_PREFIX: &str = "admin-ui";

/// Digest that identifies a password hash without revealing it.
type PasswordFingerprint = String;

/// The operator account from the configuration.
pub struct OperatorAccount {
    name: String,
    /// Argon2id hash of the password.
    password_hash: Secret,
    password_hashing_pool: PasswordHashingPool,
}

impl OperatorAccount {
    /// Creates an operator from a name and a password hash.
    pub fn new(name: String, password_hash: Secret) -> Self {
        Self {
            name,
            password_hash,
            password_hashing_pool: PasswordHashingPool::new_dedicated(),
        }
    }

    /// Compares `name` with the operator's name in constant time.
    fn name_matches(&self, name: &str) -> bool {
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
        let hash = self.name_matches(name).then(|| self.password_hash.expose());
        let is_correct = self.password_hashing_pool.verify(password, hash).await?;
        Ok(is_correct.then(|| self.password_fingerprint()))
    }

    fn password_fingerprint(&self) -> PasswordFingerprint {
        BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(self.password_hash.expose())[..12])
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
    operator_name: String,
    expires_ms: u64,
    password_fingerprint: PasswordFingerprint,
}

/// Authenticates operators and issues their session tokens.
pub(super) struct OperatorAuth {
    operator: OperatorAccount,
    keyring: Reloadable<CookieKeyring>,
    /// Rate-limits login attempts.
    login_limits: RateLimiter,
}

impl OperatorAuth {
    pub(super) fn new(
        operator: OperatorAccount,
        keyring: Reloadable<CookieKeyring>,
        login_limits: RateLimiter,
    ) -> Self {
        Self {
            operator,
            keyring,
            login_limits,
        }
    }

    /// Authenticates the `auth` payload of a CONNECT.
    pub(super) async fn authenticate(
        &self,
        auth: Option<&RawValue>,
        ip: IpAddr,
        now_ms: u64,
    ) -> Result<AdmittedClient, ConnectError> {
        let payload = auth.and_then(|auth| serde_json::from_str(auth.get()).ok());
        let payload: AuthPayload = payload.unwrap_or_default();
        if let Some(token) = payload.session_id {
            let claims =
                verify_token(&self.keyring.load(), &token).ok_or_else(invalid_credentials_error)?;
            let is_known = self.operator.name_matches(&claims.operator_name)
                && self.operator.password_fingerprint() == claims.password_fingerprint;
            if claims.expires_ms <= now_ms || !is_known {
                return Err(invalid_credentials_error());
            }
            return Ok(admission_until_token_expiry(token, claims.expires_ms));
        }
        let (Some(operator_name), Some(password)) = (payload.username, payload.password) else {
            return Err(invalid_credentials_error());
        };
        // Key the limit by prefix and IP, so that neither a client with the same name nor an
        // attacker elsewhere can lock the operator out. Total guessing is bounded because only one
        // hash runs at a time.
        let limit_key = format!("{TOKEN_PREFIX}\0{ip}\0{operator_name}");
        if let Err(after) = self.login_limits.try_count_login(ip, &limit_key, now_ms) {
            tracing::warn!(%ip, %after, "too many attempts to log in to the admin UI");
            return Err(invalid_credentials_error());
        }
        match self
            .operator
            .verify_password(&operator_name, &password)
            .await
        {
            Ok(Some(password_fingerprint)) => {
                tracing::info!(%ip, operator = %operator_name, "logged in to the admin UI");
                let expires_ms = now_ms + SESSION_TTL_MS;
                let claims = TokenClaims {
                    operator_name,
                    expires_ms,
                    password_fingerprint,
                };
                Ok(admission_until_token_expiry(
                    sign_token(&self.keyring.load(), &claims),
                    expires_ms,
                ))
            }
            Ok(None) => {
                tracing::warn!(%ip, "admin UI login failed: wrong name or password");
                Err(invalid_credentials_error())
            }
            Err(PasswordError::HashingQueueFull) => {
                self.login_limits.refund_login(ip, &limit_key, now_ms);
                Err(ConnectError::Transient(Reason::Unavailable))
            }
            Err(error) => {
                tracing::error!(%error, "failed to verify the admin UI password");
                Err(invalid_credentials_error())
            }
        }
    }

    /// Returns the operator's name from a session token, or an empty string if the token is
    /// invalid.
    pub(super) fn operator_name_from_token(&self, session: Option<&str>) -> String {
        let claims = session.and_then(|token| verify_token(&self.keyring.load(), token));
        claims
            .map(|claims| claims.operator_name)
            .unwrap_or_default()
    }
}

/// Builds an admission that disconnects the socket when its token expires.
fn admission_until_token_expiry(token: String, expires_ms: u64) -> AdmittedClient {
    AdmittedClient {
        login: None,
        user: None,
        session_id: Some(token.into()),
        session_expires_at_ms: Some(expires_ms),
        is_session_shared: false,
        initial_rooms: Vec::new(),
    }
}

/// Returns the single error used for all failed logins, so that it reveals nothing.
fn invalid_credentials_error() -> ConnectError {
    ConnectError::Permanent {
        message: INVALID_CREDENTIALS_MESSAGE.to_owned(),
        data: None,
    }
}

fn sign_token(keyring: &CookieKeyring, claims: &TokenClaims) -> String {
    let name = BASE64_URL_SAFE_NO_PAD.encode(&claims.operator_name);
    let TokenClaims {
        expires_ms,
        password_fingerprint,
        ..
    } = claims;
    let nonce = random::base62_string(12);
    keyring.sign(&format!(
        "{TOKEN_PREFIX}.{name}.{expires_ms}.{password_fingerprint}.{nonce}"
    ))
}

fn verify_token(keyring: &CookieKeyring, token: &str) -> Option<TokenClaims> {
    let signed = keyring.verify(token)?;
    let mut parts = signed.split('.');
    if parts.next() != Some(TOKEN_PREFIX) {
        return None;
    }
    let name = BASE64_URL_SAFE_NO_PAD.decode(parts.next()?).ok()?;
    let claims = TokenClaims {
        operator_name: String::from_utf8(name).ok()?,
        expires_ms: parts.next()?.parse().ok()?,
        password_fingerprint: parts.next()?.to_owned(),
    };
    (parts.next().is_some() && parts.next().is_none()).then_some(claims)
}

#[cfg(test)]
mod tests {
    use tidings_common::passwords::hash_blocking;
    use tidings_dataplane::limits::LimitRules;

    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn new_operator_auth(password: &str, limit: u32) -> OperatorAuth {
        let hash = Secret::new(hash_blocking(password).unwrap());
        let keyring = CookieKeyring::new(["a secret of cookies"]).unwrap();
        let rules = LimitRules {
            logins_per_ip: limit,
            ..LimitRules::default()
        };
        OperatorAuth::new(
            OperatorAccount::new("admin".into(), hash),
            Reloadable::new(keyring),
            RateLimiter::new(rules),
        )
    }

    async fn try_authenticate(
        login: &OperatorAuth,
        auth: serde_json::Value,
        now_ms: u64,
    ) -> Option<AdmittedClient> {
        let auth = RawValue::from_string(auth.to_string()).unwrap();
        let ip = [192, 0, 2, 1].into();
        match login.authenticate(Some(&auth), ip, now_ms).await {
            Ok(admission) => Some(admission),
            Err(ConnectError::Permanent { message, data }) => {
                assert_eq!((&*message, data.is_none()), ("invalid credentials", true));
                None
            }
            Err(other) => panic!("{other:?}"),
        }
    }

    fn password_auth_payload(name: &str, password: &str) -> serde_json::Value {
        serde_json::json!({ "username": name, "password": password })
    }

    #[tokio::test]
    async fn token_is_valid_until_expiry_or_password_change() {
        let one = new_operator_auth("right", 0);
        let admission = try_authenticate(&one, password_auth_payload("admin", "right"), NOW_MS)
            .await
            .unwrap();
        assert_eq!(admission.user, None);
        let session = admission.session_id.unwrap();
        assert_eq!(one.operator_name_from_token(Some(&session)), "admin");
        let again = serde_json::json!({ "sessionId": *session });
        assert!(
            try_authenticate(&one, again.clone(), NOW_MS + SESSION_TTL_MS - 1)
                .await
                .is_some()
        );
        assert!(
            try_authenticate(&one, again.clone(), NOW_MS + SESSION_TTL_MS)
                .await
                .is_none()
        );
        // Rehashing the same password changes its fingerprint.
        assert!(
            try_authenticate(&new_operator_auth("right", 0), again, NOW_MS)
                .await
                .is_none()
        );
    }

    #[tokio::test]
    async fn bad_credentials_all_get_the_same_error() {
        let login = new_operator_auth("right", 0);
        let cookie = CookieKeyring::new(["a secret of cookies"]).unwrap();
        let cookie = cookie.sign("some session id");
        for auth in [
            password_auth_payload("admin", "wrong"),
            password_auth_payload("admin", ""),
            password_auth_payload("root", "right"),
            serde_json::json!({}),
            serde_json::json!({ "username": "admin" }),
            serde_json::json!({ "username": 1, "password": ["right"] }),
            serde_json::json!({ "sessionId": "" }),
            serde_json::json!({ "sessionId": cookie }),
            serde_json::json!([]),
        ] {
            assert!(
                try_authenticate(&login, auth.clone(), NOW_MS)
                    .await
                    .is_none(),
                "{auth}"
            );
        }
    }

    #[tokio::test]
    async fn login_attempts_are_rate_limited_per_ip() {
        let login = new_operator_auth("right", 2);
        for (given, expected) in [("wrong", false), ("right", true), ("right", false)] {
            let admitted =
                try_authenticate(&login, password_auth_payload("admin", given), NOW_MS).await;
            assert_eq!(admitted.is_some(), expected, "{given}");
        }
    }
}

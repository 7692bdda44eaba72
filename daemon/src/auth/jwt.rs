//! Verifies JSON Web Tokens (RFC 7519) by the rules of RFC 8725.
//!
//! | module | contents |
//! |---|---|
//! | `crypto` | signature checks with aws-lc |
//! | `key` | keys, and the algorithms that each allows |
//! | `key_set` | fetches and caches an issuer's keys |
//! | `token` | PURE: the parts of a token |
//!
//! **Invariant:** no error contains any part of a token, or a value from the settings that a client
//! must not learn.

mod crypto;
mod key;
mod key_set;
mod token;

use std::sync::{Arc, Once};

use jsonwebtoken::{AlgorithmFamily, dangerous::insecure_decode_claims};
use key::VerificationKey;
use key_set::KeySet;
use serde_json::value::RawValue;
use tidings_common::{
    bearer::parse_bearer_token,
    claims::{ClaimSet, Claims},
};
use tidings_config::JwtSettings;
use tidings_dataplane::login::{ExternalLogin, device_logout_key};
use tidings_storage::Store;
use token::SignedToken;

use super::accounts::is_valid_user_id;

/// Maximum size of a token. Those of Entra reach 10 KiB with many groups.
pub(crate) const MAX_TOKEN_BYTES: usize = 32 << 10;

/// Maximum number of keys that are tried for a token without a `kid`.
const MAX_KEYS_TRIED: usize = 4;

/// Maximum time by which a token can be ahead because of a wrong clock: 100 years. That covers a
/// clock that starts in 1970, but not a claim in milliseconds.
const MAX_CLOCK_ERROR_MS: u64 = 36_525 * 86_400_000;

/// The end of the year 9999, which libraries use for "never". Read as seconds, every time in
/// milliseconds since 1978 is later.
const MAX_EXPIRY_MS: u64 = 253_402_300_800_000;

/// Claims in which libraries name a token's kind: Flask-JWT-Extended, Simple JWT, Keycloak and others.
const TOKEN_KIND_CLAIMS: [&str; 5] = ["type", "token_type", "typ", "token_use", "tokenType"];

/// The reason why a token is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TokenError {
    #[error(
        "the token is not a signed JWT; some providers issue one only if the login names an audience"
    )]
    Malformed,
    #[error("the token is larger than {} KiB", MAX_TOKEN_BYTES >> 10)]
    TooLarge,
    #[error("the token's header has an unsupported algorithm or extension")]
    UnsupportedHeader,
    #[error("the token's algorithm is not allowed for the key")]
    WrongAlgorithm,
    #[error("the token's signature is invalid")]
    InvalidSignature,
    #[error("the issuer has no key with the token's id")]
    UnknownKey,
    #[error("the token is from another issuer")]
    WrongIssuer,
    #[error("the token's user id begins with the user_prefix of another issuer")]
    ForeignUser,
    #[error("the token's user id is outside auth.user_id_chars or auth.user_id_max")]
    UserOutsideRule,
    #[error("the token is for another audience")]
    WrongAudience,
    #[error("the token is of another type")]
    WrongType,
    #[error("the token's claim {0} is missing or has a value that is not allowed")]
    InvalidClaim(String),
    /// A clock may be wrong for the moment, so the client should retry.
    #[error("the token is not valid yet: it is {ahead_secs} s ahead of this machine's clock")]
    NotYetValid { ahead_secs: u64 },
    #[error(
        "the token is not valid yet: it is over 100 years ahead; iat and nbf must be in seconds, not milliseconds"
    )]
    TooFarAhead,
    #[error("the token expires after the year 9999; exp must be in seconds, not milliseconds")]
    ExpiryTooFarAhead,
    #[error("the token has expired")]
    Expired,
    #[error("the user has logged out since the token was issued")]
    Revoked,
    #[error("the user was logged out, and without the claim iat the token's age is unknown")]
    UnknownAge,
    /// The token may be valid, so the client should retry. Only for the log and the command line.
    #[error("the issuer's keys are unavailable: {0}")]
    KeysUnavailable(String),
}

/// A token that has passed all checks except that for a logout.
#[derive(Debug)]
pub(crate) struct VerifiedToken {
    pub(crate) user: String,
    /// `issued_at_ms` is 0 if the token's age is unknown.
    pub(crate) login: ExternalLogin,
}

/// Verifies the tokens of the configured issuers.
pub(crate) struct JwtVerifier {
    issuers: Vec<Issuer>,
}

struct Issuer {
    settings: JwtSettings,
    keys: IssuerKeys,
    /// Prefixes that only the users of other issuers may have.
    foreign_prefixes: Vec<String>,
    refresh_token_warning: Once,
}

enum IssuerKeys {
    Configured(Box<VerificationKey>),
    Fetched(Box<KeySet>),
}

impl JwtVerifier {
    /// Loads the configured keys. Key sets are fetched later, and kept in `store`.
    pub(crate) fn new(tables: &[JwtSettings], store: Option<&Store>) -> Result<Self, String> {
        let load = |settings: &JwtSettings| {
            let keys = match VerificationKey::from_settings(settings)? {
                Some(key) => IssuerKeys::Configured(Box::new(key)),
                None => IssuerKeys::Fetched(Box::new(KeySet::new(settings, store.cloned())?)),
            };
            Ok(Issuer {
                settings: settings.clone(),
                keys,
                foreign_prefixes: settings.foreign_prefixes(tables),
                refresh_token_warning: Once::new(),
            })
        };
        let issuers = tables.iter().map(load).collect::<Result<_, String>>()?;
        Ok(Self { issuers })
    }

    /// Returns whether any issuer is configured.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.issuers.is_empty()
    }

    /// Returns the names of the cookies that may hold a token.
    pub(crate) fn cookie_names(&self) -> impl Iterator<Item = &str> {
        self.issuers
            .iter()
            .filter_map(|it| it.settings.cookie.as_deref())
    }

    /// Returns whether a token is a JWT that claims to be from a configured issuer.
    pub(crate) fn recognizes(&self, token: &str) -> bool {
        self.claimed_issuers(token).is_ok()
    }

    /// Verifies a token if that takes only shared secrets, which is cheap enough for a shard's
    /// thread. Returns `None` if a public key is needed.
    pub(crate) fn verify_with_secret(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Option<Result<VerifiedToken, TokenError>> {
        let signed = match SignedToken::parse(token) {
            Ok(signed) => signed,
            Err(error) => return Some(Err(error)),
        };
        let issuers = match &self.issuers[..] {
            // With one issuer, there is nothing to choose.
            [only] => vec![only],
            _ => match self.claimed_issuers(token) {
                Ok((issuers, _)) => issuers,
                Err(error) => return Some(Err(error)),
            },
        };
        let mut outcome = Err(TokenError::InvalidSignature);
        for issuer in issuers {
            let (IssuerKeys::Configured(key), Some(_)) = (&issuer.keys, &issuer.settings.secret)
            else {
                return None;
            };
            outcome = better_outcome(outcome, issuer.verify_with_key(&signed, key, now_ms));
            if outcome.is_ok() {
                break;
            }
        }
        Some(outcome)
    }

    /// Verifies a token. May wait for the issuer's keys.
    pub(crate) async fn verify(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<VerifiedToken, TokenError> {
        let signed = SignedToken::parse(token)?;
        let (issuers, issued_at_ms) = self.claimed_issuers(token)?;
        let mut outcome = Err(TokenError::InvalidSignature);
        for issuer in issuers {
            outcome = better_outcome(outcome, issuer.verify(&signed, issued_at_ms, now_ms).await);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Keeps all key sets up to date. Returns at once if there are none.
    pub(crate) async fn refresh_key_sets(&self) {
        futures_util::future::join_all(self.key_sets().map(KeySet::refresh_periodically)).await;
    }

    /// Fetches each key set once, and returns its issuer and the result.
    pub(crate) async fn probe_key_sets(&self) -> Vec<(&str, Result<(), String>)> {
        let fetches = self
            .key_sets()
            .map(async |it| (it.issuer(), it.fetch().await));
        futures_util::future::join_all(fetches).await
    }

    /// Returns each issuer with a key set, and whether its last fetch succeeded.
    pub(crate) fn key_set_health(&self) -> impl Iterator<Item = (&str, bool)> {
        self.key_sets().map(|it| (it.issuer(), it.is_reachable()))
    }

    fn key_sets(&self) -> impl Iterator<Item = &KeySet> {
        self.issuers.iter().filter_map(|issuer| match &issuer.keys {
            IssuerKeys::Fetched(key_set) => Some(&**key_set),
            IssuerKeys::Configured(_) => None,
        })
    }

    /// Returns the issuers that a token may be from and its `iat`, both still unverified.
    fn claimed_issuers(&self, token: &str) -> Result<(Vec<&Issuer>, Option<u64>), TokenError> {
        let json = unverified_claims(token).ok_or(TokenError::Malformed)?;
        let claims = ClaimSet::parse(json.get()).ok_or(TokenError::Malformed)?;
        let issuers: Vec<_> = self
            .issuers
            .iter()
            .filter(|it| it.is_named_in(&claims))
            .collect();
        match issuers.is_empty() {
            true => Err(TokenError::WrongIssuer),
            false => Ok((issuers, claims.timestamp_ms("iat").flatten())),
        }
    }
}

impl Issuer {
    fn is_named_in(&self, claims: &ClaimSet<'_>) -> bool {
        self.settings.issuer.is_none() || self.settings.issuer == claims.text("iss")
    }

    async fn verify(
        &self,
        token: &SignedToken<'_>,
        issued_at_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<VerifiedToken, TokenError> {
        let key_set = match &self.keys {
            IssuerKeys::Configured(key) => return self.verify_with_key(token, key, now_ms),
            IssuerKeys::Fetched(key_set) => key_set,
        };
        if token.algorithm.family() == AlgorithmFamily::Hmac {
            return Err(TokenError::WrongAlgorithm);
        }
        // `iat` is rounded down, and from another clock.
        let margin_ms = 1000 + self.settings.leeway.as_millis() as u64;
        let issued_by_ms = issued_at_ms.map(|at| at.saturating_add(margin_ms));
        let verify = |keys: &[VerificationKey]| {
            let mut keys = keys
                .iter()
                .filter(|key| key.matches_id(token.key_id.as_deref()))
                .peekable();
            keys.peek().ok_or(TokenError::UnknownKey)?;
            keys.filter(|key| key.algorithms.contains(&token.algorithm))
                .take(MAX_KEYS_TRIED)
                .map(|key| self.verify_with_key(token, key, now_ms))
                .reduce(better_outcome)
                .unwrap_or(Err(TokenError::WrongAlgorithm))
        };
        key_set.verify(verify, issued_by_ms).await
    }

    fn verify_with_key(
        &self,
        token: &SignedToken<'_>,
        key: &VerificationKey,
        now_ms: u64,
    ) -> Result<VerifiedToken, TokenError> {
        let (json, settings) = (token.verified_claims(key)?, &self.settings);
        let claims = ClaimSet::parse(json).ok_or(TokenError::Malformed)?;
        if !settings.audience.is_empty()
            && !settings
                .audience
                .iter()
                .any(|it| claims.contains("aud", it))
        {
            return Err(TokenError::WrongAudience);
        }
        if let Some(expected) = &settings.token_type
            && !token
                .media_type
                .as_ref()
                .is_some_and(|actual| is_same_media_type(actual, expected))
        {
            return Err(TokenError::WrongType);
        }
        if !self.is_named_in(&claims) {
            return Err(TokenError::WrongIssuer);
        }
        let invalid = |name: &str| TokenError::InvalidClaim(name.to_owned());
        if let Some(name) = settings
            .require
            .first_unmet(|name, value| claims.contains(name, value))
        {
            return Err(invalid(name));
        }
        let user = claims
            .text(&settings.user_claim)
            .filter(|id| !id.is_empty());
        let prefix = settings.user_prefix.as_deref().unwrap_or_default();
        let user = user.map(|id| [prefix, &id].concat());
        let user = user.filter(|user| is_valid_user_id(user));
        let user = user.ok_or_else(|| invalid(&settings.user_claim))?;
        if self.foreign_prefixes.iter().any(|it| user.starts_with(it)) {
            return Err(TokenError::ForeignUser);
        }
        let time = |name| {
            claims
                .timestamp_ms(name)
                .map(|it| it.ok_or_else(|| invalid(name)))
                .transpose()
        };
        let (issued_ms, not_before_ms, expiry_ms) = (time("iat")?, time("nbf")?, time("exp")?);
        let leeway_ms = settings.leeway.as_millis() as u64;
        // A token from the future would outlast a logout.
        let valid_from_ms = issued_ms.max(not_before_ms).unwrap_or(0);
        let ahead_ms = valid_from_ms.saturating_sub(now_ms);
        if ahead_ms > MAX_CLOCK_ERROR_MS {
            return Err(TokenError::TooFarAhead);
        }
        if expiry_ms.is_some_and(|at| at > MAX_EXPIRY_MS) {
            return Err(TokenError::ExpiryTooFarAhead);
        }
        if ahead_ms > leeway_ms {
            let ahead_secs = ahead_ms.div_ceil(1000);
            return Err(TokenError::NotYetValid { ahead_secs });
        }
        let expires_at_ms = expiry_ms.map(|at| at.saturating_add(leeway_ms));
        if expires_at_ms.is_some_and(|at| at <= now_ms) {
            return Err(TokenError::Expired);
        }
        let lifetime_ms = Some(settings.lifetime.as_millis() as u64).filter(|ms| *ms > 0);
        // A time in the future shows that this token has a longer lifetime.
        let derived_ms = || {
            expiry_ms?
                .checked_sub(lifetime_ms?)
                .filter(|at| *at <= now_ms + leeway_ms)
        };
        let login = ExternalLogin {
            claims: Claims::from_json(Some(Arc::from(json))),
            issued_at_ms: issued_ms.or_else(derived_ms).or(not_before_ms).unwrap_or(0),
            device_key: claims
                .text(&settings.device_claim)
                .map(|it| device_logout_key(&user, &it)),
            expires_at_ms,
            recheck: None,
        };
        self.warn_if_refresh_token(&claims);
        Ok(VerifiedToken { user, login })
    }

    fn warn_if_refresh_token(&self, claims: &ClaimSet<'_>) {
        let says_refresh = |name: &&str| {
            claims
                .text(name)
                .is_some_and(|it| it.to_ascii_lowercase().starts_with("refresh"))
        };
        if let Some(claim) = TOKEN_KIND_CLAIMS.into_iter().find(says_refresh) {
            self.refresh_token_warning.call_once(|| {
                tracing::warn!(claim, "accepted a refresh token as a login; set auth.jwt.require to the value that this claim has in access tokens");
            });
        }
    }
}

impl TokenError {
    /// Returns whether another key might verify the token.
    fn is_key_mismatch(&self) -> bool {
        matches!(
            self,
            Self::InvalidSignature | Self::WrongAlgorithm | Self::UnknownKey
        )
    }
}

impl VerifiedToken {
    /// Fails if the last logout, if any, revokes the token.
    pub(crate) fn check_logout(&self, logout_ms: Option<u64>) -> Result<(), TokenError> {
        match (self.login.is_revoked_by(logout_ms), self.login.issued_at_ms) {
            (false, _) => Ok(()),
            (true, 0) => Err(TokenError::UnknownAge),
            (true, _) => Err(TokenError::Revoked),
        }
    }
}

/// Returns a token's claims without any check.
pub(crate) fn unverified_claims(token: &str) -> Option<Box<RawValue>> {
    insecure_decode_claims(Some(token).filter(|it| it.len() <= MAX_TOKEN_BYTES)?).ok()
}

/// Removes the scheme `Bearer`, in any case, from the start of a token.
pub(crate) fn strip_bearer_scheme(text: &str) -> &str {
    parse_bearer_token(text.trim()).unwrap_or(text.trim())
}

/// Of the outcomes with two keys, returns the one that says more about the token.
fn better_outcome(
    first: Result<VerifiedToken, TokenError>,
    second: Result<VerifiedToken, TokenError>,
) -> Result<VerifiedToken, TokenError> {
    let rank = |outcome: &Result<_, TokenError>| match outcome {
        Ok(_) => 4,
        Err(TokenError::KeysUnavailable(_)) => 3,
        Err(TokenError::NotYetValid { .. }) => 2,
        Err(error) if error.is_key_mismatch() => 0,
        Err(_) => 1,
    };
    std::cmp::max_by_key(first, second, rank)
}

/// Compares two values of `typ`, which may omit `application/` (RFC 7515, 4.1.9).
fn is_same_media_type(one: &str, other: &str) -> bool {
    let normalize = |name: &str| {
        name.to_ascii_lowercase()
            .trim_start_matches("application/")
            .to_owned()
    };
    normalize(one) == normalize(other)
}

#[cfg(test)]
mod tests;

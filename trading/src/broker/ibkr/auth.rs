//! OAuth login at IBKR, authenticated with a JWT signed by the client's private key.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::{Method, StatusCode};
use rustls_pki_types::PrivateKeyDer;
use serde::Deserialize;
use serde_json::{Value, json};
use tidings_trading_common::timestamp::now_ms;

use super::{
    BrokerError,
    fields::{parse_fields, text},
    login::Login,
    transport::Transport,
};
use crate::{broker::rate_limit::Permit, clock::BrokerClock};

/// Time by which the client assertion is backdated. This and the two lifetimes are those of a
/// working client (datawookie/ibkr-oauth-flow).
const ASSERTION_BACKDATE_SECS: u64 = 10;
const ASSERTION_LIFETIME_SECS: u64 = 20;
const SESSION_REQUEST_LIFETIME_SECS: u64 = 86_400;
/// Age at which an access token is renewed.
const TOKEN_LIFETIME: Duration = Duration::from_secs(20 * 3_600);

/// OAuth client credentials registered with IBKR.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IbkrCredentials {
    pub(crate) client_id: String,
    /// RSA private key in PEM format.
    pub(crate) private_key: String,
    pub(crate) key_id: String,
    /// The user's IBKR username.
    pub(crate) username: String,
    /// IP address that the trader's requests come from.
    pub(crate) source_ip: String,
}

impl IbkrCredentials {
    pub(crate) fn is_valid_private_key(pem: &str) -> bool {
        parse_private_key(pem).is_ok()
    }
}

/// The reason why the private key cannot be used.
#[derive(Debug, thiserror::Error)]
enum KeyError {
    #[error("secret: {0}")]
    InvalidPem(String),
    #[error("secret is not an RSA key of 2048 to 8192 bits ({0})")]
    Unsupported(aws_lc_rs::error::KeyRejected),
    #[error("failed to sign the token request")]
    Signing,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    #[serde(deserialize_with = "text")]
    access_token: Option<String>,
    #[serde(deserialize_with = "text")]
    error: Option<String>,
}

pub(super) struct Authenticator {
    transport: Arc<Transport>,
    /// Origin of the two token endpoints.
    token_endpoint_origin: String,
    /// OAuth client credentials. `None` if a person logs in at the Client Portal gateway instead.
    credentials: Option<IbkrCredentials>,
    login: Arc<Login>,
    /// The broker's clock, against which JWT expiry is checked.
    broker_clock: BrokerClock,
}

impl Authenticator {
    pub(super) fn new(
        transport: Arc<Transport>,
        login: Arc<Login>,
        url: &str,
        credentials: Option<IbkrCredentials>,
    ) -> Self {
        Self {
            transport,
            token_endpoint_origin: url.trim_end_matches("/v1/api").to_owned(),
            credentials,
            login,
            broker_clock: BrokerClock::default(),
        }
    }

    /// Returns the bearer token, or `None` when using the gateway. Logs in again if the cached
    /// token is `rejected_token` or has expired.
    pub(super) async fn bearer_token(
        &self,
        rejected_token: Option<&str>,
    ) -> Result<Option<String>, BrokerError> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let mut token = self.login.bearer_token.lock().await;
        if let Some((token, until)) = &*token
            && *until > Instant::now()
            && rejected_token != Some(token)
        {
            return Ok(Some(token.clone()));
        }
        let knew_skew = self.broker_clock.is_skewed();
        let new = match self.log_in(credentials).await {
            // The response revealed clock skew, so retry with corrected times.
            Err(BrokerError::Unauthorized(_)) if !knew_skew && self.broker_clock.is_skewed() => {
                self.log_in(credentials).await?
            }
            new => new?,
        };
        *token = Some((new.clone(), Instant::now() + TOKEN_LIFETIME));
        Ok(Some(new))
    }

    async fn log_in(&self, credentials: &IbkrCredentials) -> Result<String, BrokerError> {
        let key = parse_private_key(&credentials.private_key)?;
        let now = self.broker_clock.now_ms() / 1_000;
        let sign = |claims: Value| sign_jwt(&key, &credentials.key_id, &claims);
        let assertion = sign(assertion_claims(credentials, now))?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("scope", "sso-sessions.write")
            .append_pair(
                "client_assertion_type",
                "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
            )
            .append_pair("client_assertion", &assertion)
            .finish();
        let kind = "application/x-www-form-urlencoded";
        let first = self
            .request_token("/oauth2/api/v1/token", kind, form, None)
            .await?;
        let user = sign(json!({
            "ip": credentials.source_ip, "credential": credentials.username, "iss": credentials.client_id,
            "iat": now, "exp": now + SESSION_REQUEST_LIFETIME_SECS,
        }))?;
        let path = "/gw/api/v1/sso-sessions";
        self.request_token(path, "application/jwt", user, Some(&first))
            .await
    }

    async fn request_token(
        &self,
        path: &str,
        kind: &str,
        body: String,
        token: Option<&str>,
    ) -> Result<String, BrokerError> {
        let url = format!("{}{path}", self.token_endpoint_origin);
        let sent_at = now_ms();
        let response =
            self.transport
                .send(Permit::Wait, Method::POST, &url, token, Some((kind, body)));
        let response = response.await.map_err(|error| match error {
            BrokerError::OutcomeUnknown(reason) => BrokerError::RequestNotSent(reason),
            other => other,
        })?;
        self.broker_clock
            .update_from_date_header(&response.headers, sent_at);
        parse_token_response(response.status, &response.json())
    }
}

impl From<KeyError> for BrokerError {
    fn from(error: KeyError) -> Self {
        Self::Unauthorized(error.to_string())
    }
}

fn assertion_claims(credentials: &IbkrCredentials, now: u64) -> Value {
    json!({
        "iss": credentials.client_id, "sub": credentials.client_id, "aud": "/token",
        "iat": now.saturating_sub(ASSERTION_BACKDATE_SECS), "exp": now + ASSERTION_LIFETIME_SECS,
    })
}

/// Returns the access token. An outage of the token service says nothing about the key.
pub(super) fn parse_token_response(
    status: StatusCode,
    body: &Value,
) -> Result<String, BrokerError> {
    let TokenResponse {
        access_token,
        error,
    } = parse_fields(body);
    access_token.ok_or_else(|| {
        let reason = format!(
            "{status} ({})",
            error.as_deref().unwrap_or("no reason given")
        );
        match (status.as_u16(), error) {
            (400 | 401 | 403, _) | (200, Some(_)) => BrokerError::Unauthorized(reason),
            _ => BrokerError::RequestNotSent(format!("the broker's login responded with {reason}")),
        }
    })
}

fn parse_private_key(pem: &str) -> Result<RsaKeyPair, KeyError> {
    let rsa_key = tidings_common::pem::parse_private_key(pem)
        .map_err(|error| KeyError::InvalidPem(error.to_string()))?;
    let pair = match &rsa_key {
        PrivateKeyDer::Pkcs1(rsa_key) => RsaKeyPair::from_der(rsa_key.secret_pkcs1_der()),
        rsa_key => RsaKeyPair::from_pkcs8(rsa_key.secret_der()),
    };
    pair.map_err(KeyError::Unsupported)
}

/// Signs `claims` as an RS256 JSON Web Token.
fn sign_jwt(key: &RsaKeyPair, key_id: &str, claims: &Value) -> Result<String, KeyError> {
    let head = json!({"alg": "RS256", "typ": "JWT", "kid": key_id});
    let parts = [&head, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let text = parts.join(".");
    let mut signature = vec![0; key.public_modulus_len()];
    let random = SystemRandom::new();
    key.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature)
        .map_err(|_| KeyError::Signing)?;
    Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

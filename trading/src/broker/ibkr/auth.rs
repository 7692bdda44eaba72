//! OAuth login at IBKR, authenticated with a JWT signed by the client's private key.

use std::time::{Duration, Instant};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header};
use ring::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use rustls_pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::BrokerError;
use crate::{client::HttpClient, clock::BrokerClock, timestamp::now_ms};

/// Validity of a signed JWT.
const JWT_LIFETIME_SECS: u64 = 60;
/// Age at which an access token is renewed.
const TOKEN_LIFETIME: Duration = Duration::from_secs(20 * 3_600);

/// OAuth client credentials registered with IBKR.
#[derive(Clone, Debug)]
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

pub(super) struct Authenticator {
    client: HttpClient,
    /// Origin of the two token endpoints.
    token_endpoint_origin: String,
    /// OAuth client credentials. `None` if a person logs in at the Client Portal gateway instead.
    credentials: Option<IbkrCredentials>,
    bearer_token: Mutex<Option<(String, Instant)>>,
    /// The broker's clock, against which JWT expiry is checked.
    broker_clock: BrokerClock,
}

impl Authenticator {
    pub(super) fn new(client: HttpClient, url: &str, credentials: Option<IbkrCredentials>) -> Self {
        Self {
            client,
            token_endpoint_origin: url.trim_end_matches("/v1/api").to_owned(),
            credentials,
            bearer_token: Mutex::default(),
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
        let mut token = self.bearer_token.lock().await;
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
        let key = parse_private_key(&credentials.private_key).map_err(BrokerError::Unauthorized)?;
        let now = self.broker_clock.now_ms() / 1_000;
        let sign = |claims: Value| {
            sign_jwt(&key, &credentials.key_id, &claims).map_err(BrokerError::Unauthorized)
        };
        let assertion = sign(json!({
            "iss": credentials.client_id, "sub": credentials.client_id, "aud": "/token", "iat": now, "exp": now + JWT_LIFETIME_SECS,
        }))?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("scope", "sso-sessions.write")
            .append_pair("client_id", &credentials.client_id)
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
            "ip": credentials.source_ip, "credential": credentials.username, "iss": credentials.client_id, "iat": now, "exp": now + JWT_LIFETIME_SECS,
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
        let mut request = Request::post(format!("{}{path}", self.token_endpoint_origin));
        request = request.header(header::CONTENT_TYPE, kind);
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(Bytes::from(body)));
        let request = request.map_err(|error| BrokerError::OutcomeUnknown(error.to_string()))?;
        let sent_at = now_ms();
        let response = self.client.execute(request).await?;
        self.broker_clock
            .update_from_date_header(&response.headers, sent_at);
        let payload = response.json();
        let token = payload["access_token"].as_str().map(str::to_owned);
        token.ok_or_else(|| {
            let reason = payload["error"].as_str().unwrap_or("no reason given");
            BrokerError::Unauthorized(format!("{} ({reason})", response.status))
        })
    }
}

fn parse_private_key(pem: &str) -> Result<RsaKeyPair, String> {
    let rsa_key =
        tidings_common::pem::parse_private_key(pem).map_err(|error| format!("secret: {error}"))?;
    let pair = match &rsa_key {
        PrivateKeyDer::Pkcs1(rsa_key) => RsaKeyPair::from_der(rsa_key.secret_pkcs1_der()),
        rsa_key => RsaKeyPair::from_pkcs8(rsa_key.secret_der()),
    };
    pair.map_err(|error| format!("secret is not an RSA key of 2048 to 4096 bits ({error})"))
}

/// Signs `claims` as an RS256 JSON Web Token.
fn sign_jwt(key: &RsaKeyPair, key_id: &str, claims: &Value) -> Result<String, String> {
    let head = json!({"alg": "RS256", "typ": "JWT", "kid": key_id});
    let parts = [&head, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let text = parts.join(".");
    let mut signature = vec![0; key.public().modulus_len()];
    let random = SystemRandom::new();
    key.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature)
        .map_err(|_| "failed to sign the token request".to_owned())?;
    Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

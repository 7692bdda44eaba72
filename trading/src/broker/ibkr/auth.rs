//! The login of a program that proves who it is by a key of its own.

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

use super::Failure;
use crate::{client::Client, clock::Clock, timestamp::now_ms};

/// A signed text holds so long, in s.
const SIGNED: u64 = 60;
/// A login is renewed after this.
const LASTS: Duration = Duration::from_secs(20 * 3_600);

/// What the broker has agreed with a program.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) id: String,
    /// The private key, in PEM.
    pub(crate) key: String,
    pub(crate) key_id: String,
    /// The user's name at the broker.
    pub(crate) user: String,
    /// The address that the program's requests come from.
    pub(crate) ip: String,
}

pub(super) struct Session {
    client: Client,
    /// Where both kinds of tokens are had.
    origin: String,
    /// Without one, a person logs in at the gateway.
    program: Option<Program>,
    token: Mutex<Option<(String, Instant)>>,
    /// Signed texts hold for a minute of the broker's time.
    clock: Clock,
}

impl Session {
    pub(super) fn new(client: Client, url: &str, program: Option<Program>) -> Self {
        Self {
            client,
            origin: url.trim_end_matches("/v1/api").to_owned(),
            program,
            token: Mutex::default(),
            clock: Clock::default(),
        }
    }

    /// What requests carry, if they carry anything; another one, if the broker has refused this.
    pub(super) async fn token(&self, refused: Option<&str>) -> Result<Option<String>, Failure> {
        let Some(program) = &self.program else {
            return Ok(None);
        };
        let mut token = self.token.lock().await;
        if let Some((token, until)) = &*token
            && *until > Instant::now()
            && refused != Some(token)
        {
            return Ok(Some(token.clone()));
        }
        let knew = self.clock.differs();
        let new = match self.log_in(program).await {
            // Its answer has shown that our clock is wrong.
            Err(Failure::Login(_)) if !knew && self.clock.differs() => self.log_in(program).await?,
            new => new?,
        };
        *token = Some((new.clone(), Instant::now() + LASTS));
        Ok(Some(new))
    }

    async fn log_in(&self, program: &Program) -> Result<String, Failure> {
        let key = key(&program.key).map_err(Failure::Login)?;
        let now = self.clock.now() / 1_000;
        let sign = |claims: Value| signed(&key, &program.key_id, &claims).map_err(Failure::Login);
        let proof = sign(json!({
            "iss": program.id, "sub": program.id, "aud": "/token", "iat": now, "exp": now + SIGNED,
        }))?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("scope", "sso-sessions.write")
            .append_pair("client_id", &program.id)
            .append_pair(
                "client_assertion_type",
                "urn:ietf:params:oauth:client-assertion-type:jwt-bearer",
            )
            .append_pair("client_assertion", &proof)
            .finish();
        let kind = "application/x-www-form-urlencoded";
        let first = self.trade("/oauth2/api/v1/token", kind, form, None).await?;
        let user = sign(json!({
            "ip": program.ip, "credential": program.user, "iss": program.id, "iat": now, "exp": now + SIGNED,
        }))?;
        let path = "/gw/api/v1/sso-sessions";
        self.trade(path, "application/jwt", user, Some(&first))
            .await
    }

    async fn trade(
        &self,
        path: &str,
        kind: &str,
        body: String,
        token: Option<&str>,
    ) -> Result<String, Failure> {
        let mut request = Request::post(format!("{}{path}", self.origin));
        request = request.header(header::CONTENT_TYPE, kind);
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::new(Bytes::from(body)));
        let request = request.map_err(|error| Failure::Unclear(error.to_string()))?;
        let left = now_ms();
        let answer = self.client.ask(request).await?;
        self.clock.hear(&answer.headers, left);
        let said = answer.json();
        let token = said["access_token"].as_str().map(str::to_owned);
        token.ok_or_else(|| {
            let why = said["error"].as_str().unwrap_or("it gives no reason");
            Failure::Login(format!("{} ({why})", answer.status))
        })
    }
}

fn key(pem: &str) -> Result<RsaKeyPair, String> {
    let key = tidings_base::pem::private_key(pem).map_err(|error| format!("secret: {error}"))?;
    let pair = match &key {
        PrivateKeyDer::Pkcs1(key) => RsaKeyPair::from_der(key.secret_pkcs1_der()),
        key => RsaKeyPair::from_pkcs8(key.secret_der()),
    };
    pair.map_err(|error| format!("secret is no RSA key of 2048 to 4096 bits ({error})"))
}

/// A JSON Web Token.
fn signed(key: &RsaKeyPair, key_id: &str, claims: &Value) -> Result<String, String> {
    let head = json!({"alg": "RS256", "typ": "JWT", "kid": key_id});
    let parts = [&head, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let text = parts.join(".");
    let mut signature = vec![0; key.public().modulus_len()];
    let random = SystemRandom::new();
    key.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature)
        .map_err(|_| "it cannot be signed".to_owned())?;
    Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

//! Settings of `[auth.jwt]` and `[auth.forward]`: logins that the application already has.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use hyper::header::{HeaderName, HeaderValue};

use super::keys::settings;
use super::problem::ProblemCollector;
use super::source::RawSetting;
use super::value_type::{self, units::format_duration};
use super::{AuthMode, AuthSettings, Config, RedactedUrl, RequiredClaims, Secret};
use crate::tls;

/// Largest tolerance for the difference between the clocks of a token's issuer and the node.
const MAX_LEEWAY: Duration = Duration::from_secs(30);

/// Minimum size of a decoded secret.
const MIN_SECRET_BYTES: usize = 16;

/// Size of key that HS256 calls for (RFC 7518, 3.2).
const RECOMMENDED_SECRET_BYTES: usize = 32;

settings! {
    /// One issuer of JSON Web Tokens.
    JwtSettings {
        /// Shared secret of tokens that are signed with HS256, HS384 or HS512.
        secret: Option<Secret> = None, OPTIONAL_SECRET_TYPE, secret;
        /// File that contains the shared secret.
        secret_file: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Whether the secret is the base64 encoding of the key.
        secret_base64: bool = false, BOOLEAN_TYPE;
        /// RSA, ECDSA or Ed25519 key that verifies the tokens.
        public_key: Option<String> = None, PUBLIC_KEY_TYPE;
        /// URL of the issuer's key set (JWKS). Without this, secret or public_key, the key set is
        /// found by OpenID discovery at the issuer.
        jwks_url: Option<RedactedUrl> = None, OPTIONAL_URL_TYPE, secret;
        /// Exact value that the claim `iss` must have. Required with a key set.
        issuer: Option<String> = None, OPTIONAL_TEXT_TYPE;
        /// Values of which the claim `aud` must have one. A key set needs this or `require`.
        audience: Vec<String> = Vec::new(), TEXT_OR_LIST_TYPE;
        /// Other claims that a token must have.
        require: RequiredClaims = RequiredClaims::default(), REQUIRED_CLAIMS_TYPE;
        /// Claim with the user id, which is a string or an integer. The default is "sub".
        user_claim: String = "sub".into(), CLAIM_NAME_TYPE;
        /// Claim that identifies a device, for a logout of that device alone. The default is "sid".
        device_claim: String = "sid".into(), CLAIM_NAME_TYPE;
        /// Text that is put before each user id, to keep apart the users of several issuers. The ids
        /// of other issuers and of [auth.forward] cannot begin with it, unless shared_users is set.
        user_prefix: Option<String> = None, OPTIONAL_TEXT_TYPE;
        /// Whether equal ids are the same user as in other tables with this setting, as for an old
        /// and a new secret. Tables with the same issuer, or the same user_prefix, do not need it.
        shared_users: bool = false, BOOLEAN_TYPE;
        /// Algorithms to accept. By default, all that suit the key.
        algorithms: Vec<String> = Vec::new(), ALGORITHM_LIST_TYPE;
        /// Value that the header `typ` must have, such as "at+jwt".
        token_type: Option<String> = None, OPTIONAL_TEXT_TYPE;
        /// Cookie that holds the token, for clients that send none in `auth.token` or the
        /// Authorization header.
        cookie: Option<String> = None, OPTIONAL_COOKIE_NAME_TYPE;
        /// Tolerance for `exp` and `nbf`. The default is 5s, and the maximum 30s.
        leeway: Duration = Duration::from_secs(5), DURATION_OR_OFF_TYPE;
        /// Lifetime of tokens that have no claim `iat`. Without it, such tokens of a user who was
        /// ever logged out everywhere are all rejected, because their age is unknown.
        lifetime: Duration = Duration::ZERO, DURATION_OR_OFF_TYPE;
        /// Interval at which the key set is fetched. The default is 10m.
        jwks_refresh: Duration = Duration::from_secs(600), POSITIVE_DURATION_TYPE;
        /// Minimum time between two fetches, after a failure or for an unknown key id. The default
        /// is 10s.
        jwks_cooldown: Duration = Duration::from_secs(10), POSITIVE_DURATION_TYPE;
        /// PEM file with the CA certificates used to verify the issuer's server. Defaults to the
        /// bundled and the system's root certificates.
        ca: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Proxy through which the keys are fetched. By default, HTTPS_PROXY and the like apply.
        proxy: Option<Secret> = None, OPTIONAL_PROXY_TYPE, secret;
    }
}

settings! {
    /// A URL of the application that identifies a client by its cookies or token.
    ForwardAuthSettings {
        /// URL that gets a GET request with the client's credentials, and responds with a JSON
        /// object: the user's claims.
        url: RedactedUrl = RedactedUrl::default(), HTTP_OR_HTTPS_URL_TYPE, secret;
        /// Cookies to forward. By default, all.
        cookies: Vec<String> = Vec::new(), COOKIE_NAME_LIST_TYPE;
        /// Headers to add to each request.
        headers: Vec<(HeaderName, HeaderValue)> = Vec::new(), HEADER_TABLE_TYPE, secret;
        /// Field of the response with the user id. The default is "id".
        user_claim: String = "id".into(), CLAIM_NAME_TYPE;
        /// Field of the response that identifies a device, for a logout of that device alone. The
        /// default is "sid".
        device_claim: String = "sid".into(), CLAIM_NAME_TYPE;
        /// Field of the response with the end of the login, if it has one, in seconds since 1970 or
        /// RFC 3339. The default is "expires".
        expires_claim: String = "expires".into(), CLAIM_NAME_TYPE;
        /// Whether a redirect, as to a login page, rejects the client like 401 and 403.
        reject_on_redirect: bool = false, BOOLEAN_TYPE;
        /// Whether the application gets the Host of the client's handshake as X-Forwarded-Host.
        forward_host: bool = false, BOOLEAN_TYPE;
        /// How long an accepted login is cached. The default is 5s.
        cache: Duration = Duration::from_secs(5), DURATION_OR_OFF_TYPE;
        /// Interval at which the logins of connected clients are checked again. The default is 1m.
        recheck: Duration = Duration::from_secs(60), POSITIVE_DURATION_TYPE;
        /// How long a client stays connected while those checks fail. The default is 10m.
        grace: Duration = Duration::from_secs(600), POSITIVE_DURATION_TYPE;
        /// Maximum number of concurrent requests from this node. The default is 32.
        concurrency: usize = 32, POSITIVE_INTEGER_TYPE;
        /// Time limit of one request. The default is 3s.
        timeout: Duration = Duration::from_secs(3), POSITIVE_DURATION_TYPE;
        /// PEM file with the CA certificates used to verify the application's server. Defaults to
        /// the bundled and the system's root certificates.
        ca: Option<PathBuf> = None, OPTIONAL_FILE_PATH_TYPE;
        /// Proxy through which the application is reached. HTTPS_PROXY and the like do not apply.
        proxy: Option<Secret> = None, OPTIONAL_PROXY_TYPE, secret;
    }
}

impl AuthSettings {
    /// Returns whether clients may log in with tokens or through the application.
    pub fn has_external_logins(&self) -> bool {
        !self.jwt.is_empty() || self.forward.is_some()
    }

    /// Returns the prefixes that the ids from `[auth.forward]` must not begin with.
    pub fn exclusive_prefixes(&self) -> Vec<String> {
        let exclusive = self.jwt.iter().filter(|it| !it.shared_users);
        exclusive.filter_map(|it| it.user_prefix.clone()).collect()
    }
}

impl JwtSettings {
    /// Returns whether the keys are fetched from the issuer.
    pub fn uses_key_set(&self) -> bool {
        self.secret.is_none() && self.secret_file.is_none() && self.public_key.is_none()
    }

    /// Returns the HMAC key, if there is a secret.
    pub fn secret_bytes(&self) -> Option<Result<Vec<u8>, String>> {
        let secret = self.secret.as_ref()?.expose();
        if !self.secret_base64 {
            return Some(Ok(secret.into()));
        }
        // `openssl rand -base64` wraps its lines.
        let text = String::from_iter(secret.split_whitespace())
            .replace('-', "+")
            .replace('_', "/");
        let key = BASE64_STANDARD_NO_PAD
            .decode(text.trim_end_matches('='))
            .ok();
        Some(key.filter(|it| it.len() >= MIN_SECRET_BYTES).ok_or_else(|| format!("with secret_base64, it must be the base64 of at least {MIN_SECRET_BYTES} bytes")))
    }

    /// Returns the prefixes of other tables with which this one's ids could begin. Such an id would
    /// name another's user.
    pub fn foreign_prefixes(&self, all: &[Self]) -> Vec<String> {
        let own = self.user_prefix.as_deref().unwrap_or_default();
        all.iter()
            .filter(|other| !(self.shared_users && other.shared_users))
            .filter_map(|other| other.user_prefix.clone())
            .filter(|prefix| prefix != own && prefix.starts_with(own))
            .collect()
    }

    /// Returns whether the settings say that equal ids of two tables are one user.
    pub(super) fn shares_users_with(&self, other: &Self) -> bool {
        self.shared_users && other.shared_users
            || self.issuer.is_some() && self.issuer == other.issuer
            || self.user_prefix.is_some() && self.user_prefix == other.user_prefix
    }

    /// Returns the URL that is fetched first for a key set.
    fn key_set_source(&self) -> Option<&str> {
        let url = self.jwks_url.as_ref().map(RedactedUrl::expose);
        url.or(self.issuer.as_deref())
            .filter(|_| self.uses_key_set())
    }
}

/// Validates `[auth.jwt]` and `[auth.forward]`.
pub(super) fn check_logins(config: &Config, problems: &mut ProblemCollector) {
    let auth = &config.auth;
    if auth.mode == AuthMode::None && auth.has_external_logins() {
        let message = "turns authentication off, so [auth.jwt] and [auth.forward] would be ignored";
        problems.add_conflict("auth.mode", "\"none\"", &[], message);
    }
    for jwt in &auth.jwt {
        check_key_source(jwt, problems);
        check_ca_file("auth.jwt.ca", jwt.ca.as_deref(), problems);
        if let Some(prefix) = &jwt.user_prefix
            && !auth.user_id_rule().allows(prefix)
        {
            let message = "is outside auth.user_id_chars or auth.user_id_max, so none of this \
                           issuer's users could connect";
            problems.add_conflict("auth.jwt.user_prefix", format!("{prefix:?}"), &[], message);
        }
        if jwt.leeway > MAX_LEEWAY {
            let value = format!("{:?}", format_duration(jwt.leeway));
            problems.add_conflict("auth.jwt.leeway", value, &[], "must be at most 30s");
        }
    }
    if let Some(forward) = &auth.forward {
        check_ca_file("auth.forward.ca", forward.ca.as_deref(), problems);
        if forward.url.expose().is_empty() {
            let message = "required: the application's route for the current user";
            problems.add_conflict("auth.forward.url", "\"\"", &[], message);
        }
    }
}

fn check_key_source(jwt: &JwtSettings, problems: &mut ProblemCollector) {
    let sources = [
        "auth.jwt.secret",
        "auth.jwt.secret_file",
        "auth.jwt.public_key",
        "auth.jwt.jwks_url",
    ];
    let mut reject = |key: &str, value: &str, message: &str| {
        problems.add_conflict(key, value, &sources, message);
    };
    let is_set = [
        jwt.secret.is_some(),
        jwt.public_key.is_some(),
        jwt.jwks_url.is_some(),
    ];
    if is_set.into_iter().filter(|is_set| *is_set).count() > 1 {
        let message = "set only one of secret, public_key and jwks_url; for several keys, write \
                       one [[auth.jwt]] table for each";
        return reject("auth.jwt", "{…}", message);
    }
    if !jwt.uses_key_set() {
        return;
    }
    let is_url = |text| (value_type::HTTP_OR_HTTPS_URL_TYPE.parse_raw)(RawSetting::EnvString(text));
    match (&jwt.issuer, &jwt.jwks_url) {
        (None, None) => {
            let message = "needs secret, public_key, jwks_url, or issuer for OpenID discovery";
            reject("auth.jwt", "{…}", message);
        }
        (None, Some(_)) => {
            let message = "required with a key set, whose keys may sign for other issuers too";
            reject("auth.jwt.issuer", "\"\"", message);
        }
        (Some(issuer), None) if is_url(issuer).is_err() => {
            let message =
                "must be a URL for OpenID discovery; or set secret, public_key or jwks_url";
            reject("auth.jwt.issuer", &format!("{issuer:?}"), message);
        }
        _ if jwt.audience.is_empty() && jwt.require.is_empty() => {
            let message = "a key set needs audience or require, or else the issuer's tokens for \
                           other applications would be accepted";
            reject("auth.jwt.audience", "[]", message);
        }
        _ => {}
    }
}

fn check_ca_file(key: &str, file: Option<&Path>, problems: &mut ProblemCollector) {
    if let Some(file) = file
        && let Err(message) = tls::load_root_store(file)
    {
        problems.add_conflict(key, format!("{:?}", file.display()), &[], message);
    }
}

/// Returns warnings about weak secrets, likely mistakes, and keys that are fetched without TLS.
pub(super) fn login_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    for jwt in &config.auth.jwt {
        let secret = jwt.secret_bytes().and_then(Result::ok);
        if secret.is_some_and(|secret| secret.len() < RECOMMENDED_SECRET_BYTES) {
            warnings.push(format!(
                "auth.jwt.secret is shorter than {RECOMMENDED_SECRET_BYTES} bytes: anyone with a \
                 token can try to guess it offline"
            ));
        }
        if let Some(kind) = jwt.token_type.as_ref().filter(|it| !is_jose_media_type(it)) {
            warnings.push(format!(
                "auth.jwt.token_type checks the header typ, which is usually \"JWT\"; to check a \
                 claim, write require = {{ token_type = {kind:?} }}"
            ));
        }
        if let Some(url) = jwt
            .key_set_source()
            .filter(|url| is_plain_http_to_other_host(url))
        {
            warnings.push(format!(
                "auth.jwt fetches keys from {} without TLS: whoever can alter that traffic can log \
                 in as any user",
                RedactedUrl::new(url)
            ));
        }
    }
    warnings
}

fn is_jose_media_type(name: &str) -> bool {
    ["jwt", "jws", "jose"]
        .iter()
        .any(|it| name.to_ascii_lowercase().contains(it))
}

fn is_plain_http_to_other_host(url: &str) -> bool {
    let is_loopback = |host: &str| {
        let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
        host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
    };
    let url = url.parse::<hyper::Uri>();
    url.is_ok_and(|url| url.scheme_str() == Some("http") && !url.host().is_some_and(is_loopback))
}

/// Describes each kind of login for `tidings check`.
pub(super) fn describe_logins(config: &Config) -> Vec<String> {
    let describe_issuer = |jwt: &JwtSettings| {
        let keys = match (jwt.key_set_source(), &jwt.secret) {
            (Some(url), _) => format!("keys from {}", RedactedUrl::new(url)),
            (None, Some(_)) => "a secret (***)".to_owned(),
            (None, None) => "a public key".to_owned(),
        };
        let issuer = jwt.issuer.as_ref().map(|issuer| format!(" from {issuer}"));
        let issuer = issuer.unwrap_or_default();
        let prefix = jwt.user_prefix.as_ref();
        let prefix = prefix.map(|it| format!(", after the prefix {it:?}"));
        format!(
            "or a JWT{issuer}, verified with {keys}; the user is in {}{}",
            jwt.user_claim,
            prefix.unwrap_or_default()
        )
    };
    let describe_forward = |forward: &ForwardAuthSettings| {
        let interval = format_duration(forward.recheck);
        format!(
            "or a login that {} accepts, checked every {interval}",
            forward.url
        )
    };
    let issuers = config.auth.jwt.iter().map(describe_issuer);
    issuers
        .chain(config.auth.forward.iter().map(describe_forward))
        .collect()
}

#[cfg(test)]
mod tests;

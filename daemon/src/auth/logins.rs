//! Authenticates a socket by a session, a token or the application, whichever its client presents.

use std::sync::Arc;

use serde_json::value::RawValue;
use tidings_common::{
    clock::now_ms,
    cookies,
    prometheus::MetricsPage,
    rejection_log::{Cause, log_rejection},
};
use tidings_config::{AuthSettings, ParamRule};
use tidings_dataplane::{
    handler::{AdmittedClient, ConnectRequest, Handshake},
    ids::{ANONYMOUS_USER_NAME, generate_anonymous_user, is_anonymous},
    login::{ExternalLogin, Login},
};
use tidings_storage::{Store, json};

use super::{
    forward_auth::{ForwardAuth, ForwardError, ForwardedCredentials, RemovalClock, RemovedUsers},
    jwt::{JwtVerifier, MAX_TOKEN_BYTES, TokenError, VerifiedToken, strip_bearer_scheme},
};
use crate::auth::sessions::{
    AuthError, Authenticator, Credentials, Identity, RejectionCode, rejection_error,
};

/// The header that may hold a token.
const AUTHORIZATION_HEADER: &str = "authorization";

/// The schemes of that header that count. Browsers add others, such as `Basic`, by themselves, and
/// also for a foreign page.
const TOKEN_SCHEMES: [&str; 2] = ["bearer", "token"];

/// Maximum number of a client's cookies that are verified as tokens.
const MAX_COOKIE_TOKENS: usize = 4;

/// All ways to log in that a node accepts. Cheap to clone.
#[derive(Clone)]
pub struct Logins(Arc<LoginMethods>);

struct LoginMethods {
    sessions: Authenticator,
    jwt: JwtVerifier,
    forward: Option<Arc<ForwardAuth>>,
    /// Knows when users have logged out.
    store: Store,
    user_id_rule: ParamRule,
    /// Prefixes that only the users of token issuers may have.
    exclusive_prefixes: Vec<String>,
}

/// How a client's credentials are checked.
enum Method {
    Session,
    /// An event stream's only credential, which may be a session id or the application's token.
    SessionOrToken(String),
    Jwt(String),
    Forward(ForwardedCredentials),
    /// The cookies may hold tokens, a session, or a login of the application. The first valid one
    /// counts, because browsers also send outdated ones.
    Cookies {
        tokens: Vec<String>,
        forwarded: Option<ForwardedCredentials>,
    },
}

/// The outcome of checking a connected client's login again.
pub(crate) enum RecheckOutcome {
    Confirmed(ExternalLogin),
    /// The credentials now belong to another user, or there are none.
    Ended,
    /// The user has logged out, or has newer credentials. A new connect will tell.
    Doubtful,
    /// The application cannot be reached.
    Unknown,
}

impl Logins {
    /// Loads the configured keys. Fetches nothing yet.
    pub fn new(
        sessions: Authenticator,
        settings: &AuthSettings,
        store: Store,
    ) -> Result<Self, String> {
        Ok(Self(Arc::new(LoginMethods {
            sessions,
            jwt: JwtVerifier::new(&settings.jwt, Some(&store))?,
            forward: settings
                .forward
                .as_ref()
                .map(|forward| ForwardAuth::new(forward, store.clone()))
                .transpose()?,
            store,
            user_id_rule: settings.user_id_rule(),
            exclusive_prefixes: settings.exclusive_prefixes(),
        })))
    }

    /// Keeps the issuers' key sets up to date. Drop the future at shutdown, to end pending rechecks.
    pub async fn refresh_key_sets(self) {
        let _shutdown = self
            .0
            .forward
            .as_ref()
            .map(|it| it.shutdown.clone().drop_guard());
        self.0.jwt.refresh_key_sets().await;
        std::future::pending().await
    }

    /// Adds the metrics of key sets and of requests to the application.
    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        // Several tables may name one issuer.
        let key_sets: std::collections::BTreeMap<_, _> = self.0.jwt.key_set_health().collect();
        if !key_sets.is_empty() {
            let help = "1 if the last fetch of the issuer's key set succeeded, else 0.";
            let up = key_sets
                .into_iter()
                .map(|(issuer, is_up)| ([issuer], f64::from(is_up)));
            page.add_family("auth_key_set_up", help, ["issuer"], up);
        }
        if let Some(forward) = &self.0.forward {
            let help = "Requests to the application about a client's login.";
            let counts = forward
                .outcome_counts()
                .map(|(name, count)| ([name], count as f64));
            page.add_family("auth_forward_requests_total", help, ["outcome"], counts);
        }
    }

    /// Returns whether clients may present a token.
    pub(crate) fn accepts_tokens(&self) -> bool {
        self.0.jwt.is_enabled() || self.0.forward.is_some()
    }

    /// Returns the order of answers and removals, if the node asks the application about logins.
    pub(crate) fn removal_clock(&self) -> Option<&RemovalClock> {
        Some(&self.0.forward.as_ref()?.removals)
    }

    /// Returns the queues of removed users, if the node asks the application about logins.
    pub(crate) fn removed_users(&self) -> Option<&RemovedUsers> {
        Some(&self.0.forward.as_ref()?.removed_users)
    }

    /// Returns whether a cookie of the application can log a client in.
    pub(crate) fn accepts_cookies(&self) -> bool {
        self.0.forward.is_some() || self.0.jwt.cookie_names().next().is_some()
    }

    /// Returns the request headers that a connection must retain for its login.
    pub(crate) fn header_names(&self) -> Vec<String> {
        let token = self
            .accepts_tokens()
            .then(|| AUTHORIZATION_HEADER.to_owned());
        let forwarded = self.0.forward.iter().flat_map(|it| it.header_names());
        token.into_iter().chain(forwarded).collect()
    }

    /// Returns whether the application has deleted a session from MongoDB.
    pub(crate) async fn has_shared_session_ended(&self, id: String) -> Result<bool, AuthError> {
        self.0
            .sessions
            .has_shared_session_ended(&id)
            .await
            .map_err(AuthError::SessionLookupFailed)
    }

    /// Asks MongoDB in the background whether the application has extended a session.
    pub(crate) fn request_expiry_check(&self, id: &str) {
        self.0.sessions.request_expiry_check(id);
    }

    pub(crate) fn user_id_rule(&self) -> &ParamRule {
        &self.0.user_id_rule
    }

    /// Authenticates a CONNECT without waiting and without public keys. Returns `None` if that is
    /// not possible.
    pub(crate) fn try_authenticate(
        &self,
        request: &ConnectRequest,
    ) -> Option<Result<AdmittedClient, AuthError>> {
        let result = match self.choose_method(request) {
            Method::Session => {
                let (auth, cookie) = (auth_json(request), request.handshake.cookie.as_deref());
                self.admit_session(self.0.sessions.authenticate_from_cache(
                    auth,
                    cookie,
                    now_ms(),
                )?)
            }
            Method::Jwt(token) => {
                let verified = self.0.jwt.verify_with_secret(&token, now_ms())?;
                self.check_token(verified).map(admit_external)
            }
            Method::Cookies { tokens, .. } => {
                let verified = self.0.jwt.verify_with_secret(tokens.first()?, now_ms())?;
                Ok(admit_external(self.check_token(verified).ok()?))
            }
            Method::Forward(_) | Method::SessionOrToken(_) => return None,
        };
        Some(result.and_then(|client| self.check_user_id(client)))
    }

    /// Authenticates a CONNECT. The result has no rooms yet.
    pub(crate) async fn authenticate(
        &self,
        request: &ConnectRequest,
    ) -> Result<AdmittedClient, AuthError> {
        let client = match self.choose_method(request) {
            Method::Session => self.authenticate_session(request).await?,
            Method::SessionOrToken(token) => {
                self.authenticate_session_or_token(request, &token).await?
            }
            Method::Jwt(token) => admit_external(self.verify_token(&token).await?),
            Method::Forward(credentials) => {
                admit_external(self.ask_application(request, credentials).await?)
            }
            Method::Cookies { tokens, forwarded } => {
                self.authenticate_cookies(request, &tokens, forwarded)
                    .await?
            }
        };
        self.check_user_id(client)
    }

    async fn authenticate_session(
        &self,
        request: &ConnectRequest,
    ) -> Result<AdmittedClient, AuthError> {
        let (auth, cookie) = (auth_json(request), request.handshake.cookie.clone());
        self.admit_session(self.0.sessions.authenticate(auth, cookie, now_ms()).await)
    }

    /// Tries the session first, so that a valid session id does not reach the application.
    async fn authenticate_session_or_token(
        &self,
        request: &ConnectRequest,
        token: &str,
    ) -> Result<AdmittedClient, AuthError> {
        let credentials = Credentials {
            session_id: Some(strip_bearer_scheme(token).to_owned()),
            is_bearer: true,
            ..Credentials::parse(auth_json(request), None)?
        };
        let session = self.0.sessions.verify_credentials(&credentials, now_ms());
        let (session_error, forwarded) = match (
            session.await,
            self.method_for_token(token, &request.handshake),
        ) {
            (Err(error), Method::Forward(forwarded)) => (error, forwarded),
            (session, _) => return self.admit_session(session),
        };
        match (
            self.ask_application(request, forwarded).await,
            session_error,
        ) {
            // The session may be valid, so the client must not be rejected for good.
            (Err(_), error @ AuthError::SessionLookupFailed(_)) => Err(error),
            (result, _) => result.map(admit_external),
        }
    }

    async fn authenticate_cookies(
        &self,
        request: &ConnectRequest,
        tokens: &[String],
        forwarded: Option<ForwardedCredentials>,
    ) -> Result<AdmittedClient, AuthError> {
        let mut token_error = None;
        for token in tokens {
            match self.verify_token(token).await {
                Err(error @ AuthError::Rejected { .. }) => {
                    token_error = token_error.or(Some(error))
                }
                // The token may be valid, so the client must not be rejected for good.
                Err(error) => token_error = Some(error),
                Ok(login) => return Ok(admit_external(login)),
            }
        }
        let result = match (self.authenticate_session(request).await, forwarded) {
            (Err(AuthError::Rejected { .. }), Some(credentials)) => self
                .ask_application(request, credentials)
                .await
                .map(admit_external),
            (result, _) => result,
        };
        match (result, token_error) {
            (Err(AuthError::Rejected { .. }), Some(error)) => Err(error),
            (result, _) => result,
        }
    }

    /// Checks the new token of a connected client, and returns its user and login.
    pub(crate) async fn authenticate_renewal(
        &self,
        token: &str,
        handshake: &Handshake,
    ) -> Result<(String, ExternalLogin), AuthError> {
        match self.method_for_token(token, handshake) {
            Method::Forward(credentials) => {
                let forward = self.0.forward.as_ref().ok_or(AuthError::Unavailable)?;
                let now = forward.removals.next_number();
                forward
                    .recheck(credentials, now)
                    .await
                    .map_err(to_auth_error)
            }
            _ => self.verify_token(strip_bearer_scheme(token)).await,
        }
    }

    /// Asks the application whether a connected client is still logged in as `user`. A recent answer
    /// is reused if its request's number is above `newer_than`.
    pub(crate) async fn recheck(
        &self,
        user: &str,
        handshake: &Handshake,
        authorization: Option<Arc<str>>,
        newer_than: u64,
    ) -> RecheckOutcome {
        let Some(forward) = &self.0.forward else {
            return RecheckOutcome::Unknown;
        };
        let Some(credentials) = self.forwarded_credentials(handshake, authorization) else {
            return RecheckOutcome::Ended;
        };
        match forward
            .recheck(credentials, newer_than)
            .await
            .inspect_err(log_forward_failure)
        {
            Ok((current, login)) if current == user => RecheckOutcome::Confirmed(login),
            Ok(_) => RecheckOutcome::Ended,
            Err(ForwardError::Rejected(_) | ForwardError::Redirected(_)) => {
                RecheckOutcome::Doubtful
            }
            Err(ForwardError::Unavailable(_)) => RecheckOutcome::Unknown,
        }
    }

    fn choose_method(&self, request: &ConnectRequest) -> Method {
        let may_be_jwt = |token: &str| self.accepts_tokens() && token.split('.').count() == 3;
        if request.handshake.is_sse
            && self.0.sessions.requires_session()
            && let (_, Some(token)) = explicit_credentials(request)
            && !may_be_jwt(&token)
        {
            return Method::SessionOrToken(token);
        }
        if !self.accepts_tokens() {
            return Method::Session;
        }
        let handshake = &*request.handshake;
        match explicit_credentials(request) {
            (true, _) => return Method::Session,
            (false, Some(token)) => return self.method_for_token(&token, handshake),
            (false, None) => {}
        }
        let cookie = handshake.cookie.as_deref().unwrap_or_default();
        let values = self
            .0
            .jwt
            .cookie_names()
            .flat_map(|name| cookies::cookie_values_by_name(cookie, name));
        let tokens: Vec<_> = values
            .filter(|it| !it.is_empty())
            .take(MAX_COOKIE_TOKENS)
            // Express percent-encodes the space in `Bearer TOKEN`.
            .map(|it| strip_bearer_scheme(&it.replace("%20", " ")).to_owned())
            .collect();
        match self.forwarded_credentials(handshake, None) {
            None if tokens.is_empty() => Method::Session,
            forwarded => Method::Cookies { tokens, forwarded },
        }
    }

    fn forwarded_credentials(
        &self,
        handshake: &Handshake,
        authorization: Option<Arc<str>>,
    ) -> Option<ForwardedCredentials> {
        let forward = self.0.forward.as_ref()?;
        // Without a token, the node has rejected these cookies, and the application must not overrule it.
        let rejected = self
            .0
            .jwt
            .cookie_names()
            .filter(|_| authorization.is_none());
        let rejected = Vec::from_iter(rejected);
        forward.credentials(handshake, authorization, &rejected)
    }

    /// Sends a token to the application only if it is not from a configured issuer.
    fn method_for_token(&self, token: &str, handshake: &Handshake) -> Method {
        let bare = strip_bearer_scheme(token);
        let forward = self.0.forward.as_ref();
        let forward =
            forward.filter(|_| token.len() <= MAX_TOKEN_BYTES && !self.0.jwt.recognizes(bare));
        let forwarded = forward.and_then(|forward| {
            // A token may bring another scheme, such as Django REST framework's `Token`.
            let authorization = match bare.contains(' ') {
                true => bare.into(),
                false => format!("Bearer {bare}").into(),
            };
            forward.credentials(handshake, Some(authorization), &[])
        });
        forwarded.map_or_else(|| Method::Jwt(bare.to_owned()), Method::Forward)
    }

    fn admit_session(
        &self,
        result: Result<Identity, AuthError>,
    ) -> Result<AdmittedClient, AuthError> {
        let identity = result.map_err(|error| match error {
            AuthError::Rejected {
                code: code @ RejectionCode::MissingCredentials,
                ..
            } if self.accepts_tokens() => rejection_error(code, self.describe_missing_login()),
            error => error,
        })?;
        let has_session = !identity.session_id.is_empty();
        let user = match &*identity.user_id {
            // Give each anonymous client its own id, so that they do not share limits.
            ANONYMOUS_USER_NAME if !has_session => generate_anonymous_user(),
            _ => identity.user_id,
        };
        Ok(AdmittedClient {
            user: Some(user),
            session_id: has_session.then_some(identity.session_id),
            session_expires_at_ms: has_session.then_some(identity.session_expires_at_ms),
            is_session_shared: identity.is_session_shared,
            login: Login::for_session(identity.claims),
            initial_rooms: Vec::new(),
        })
    }

    fn describe_missing_login(&self) -> String {
        let others = "auth needs the string token, or sessionID and userId";
        if !self.accepts_cookies() {
            return format!("no login: {others}");
        }
        let forwarded = self.0.forward.iter().flat_map(|it| it.cookie_names());
        let names: Vec<_> = (self.0.jwt.cookie_names())
            .chain(forwarded.map(String::as_str))
            .collect();
        let cookie = match names.is_empty() {
            true => "no cookie".to_owned(),
            false => format!("no cookie named {}", names.join(" or ")),
        };
        format!("no login: the request has {cookie}; without one, {others}")
    }

    async fn verify_token(&self, token: &str) -> Result<(String, ExternalLogin), AuthError> {
        self.check_token(self.0.jwt.verify(token, now_ms()).await)
    }

    /// Checks a verified token against the last logout of its user and device, and converts any error.
    fn check_token(
        &self,
        verified: Result<VerifiedToken, TokenError>,
    ) -> Result<(String, ExternalLogin), AuthError> {
        let checked = verified.and_then(|token| {
            token.check_logout(
                token
                    .login
                    .last_logout_ms(&token.user, |key| self.0.store.user_revoked_at_ms(key)),
            )?;
            Ok((token.user, token.login))
        });
        checked.map_err(|error| {
            let code = match error {
                TokenError::KeysUnavailable(reason) => {
                    log_rejection(Cause::KeysUnavailable, || reason);
                    return AuthError::Unavailable;
                }
                TokenError::NotYetValid { .. } => {
                    log_rejection(Cause::TokenNotYetValid, || error.to_string());
                    return AuthError::Unavailable;
                }
                TokenError::Expired => RejectionCode::ExpiredToken,
                TokenError::Revoked | TokenError::UnknownAge => RejectionCode::RevokedToken,
                _ => RejectionCode::InvalidToken,
            };
            rejection_error(code, error.to_string())
        })
    }

    async fn ask_application(
        &self,
        request: &ConnectRequest,
        credentials: ForwardedCredentials,
    ) -> Result<(String, ExternalLogin), AuthError> {
        let forward = self.0.forward.as_ref().ok_or(AuthError::Unavailable)?;
        let result = match has_recovery_id(request) {
            true => forward.authenticate_recovery(credentials).await,
            false => forward.authenticate(credentials, 0).await,
        };
        let (user, login) = result.map_err(to_auth_error)?;
        let mut prefixes = self.0.exclusive_prefixes.iter();
        if prefixes.any(|it| user.starts_with(it)) {
            let message = "this user id begins with the user_prefix of a token issuer";
            return Err(rejection_error(RejectionCode::InvalidUser, message));
        }
        Ok((user, login))
    }

    /// Rejects a user whose id is outside the rule on which the ownership of rooms relies.
    fn check_user_id(&self, client: AdmittedClient) -> Result<AdmittedClient, AuthError> {
        let is_generated = client.session_id.is_none() && client.login.is_none();
        let is_allowed =
            |user| self.0.user_id_rule.allows(user) || is_generated && is_anonymous(user);
        match client.user.as_deref().is_none_or(is_allowed) {
            true => Ok(client),
            false => Err(rejection_error(
                RejectionCode::InvalidUser,
                "this user id is not allowed",
            )),
        }
    }
}

/// Returns whether a client means to log in. Cookies do not show that, because browsers add them.
pub(crate) fn has_explicit_credentials(request: &ConnectRequest) -> bool {
    explicit_credentials(request) != (false, None)
}

/// Returns whether `auth` has a session id, and the token in `auth` or in the header.
fn explicit_credentials(request: &ConnectRequest) -> (bool, Option<String>) {
    let members =
        json::extract_object_members(auth_json(request).unwrap_or("null"), ["sessionID", "token"]);
    let [session_id, token] = members.unwrap_or_default();
    let token = token.and_then(|token| serde_json::from_str::<String>(token.get()).ok());
    let header = || {
        let mut headers = request.handshake.auth_headers.iter();
        let (_, value) = headers.find(|(name, _)| name == AUTHORIZATION_HEADER)?;
        has_token_scheme(value).then(|| value.clone())
    };
    let has_session = session_id.is_some_and(|id| id.get() != "null");
    (
        has_session,
        token.filter(|token| !token.is_empty()).or_else(header),
    )
}

/// Returns whether the value of an `Authorization` header holds a token.
pub(crate) fn has_token_scheme(value: &str) -> bool {
    let (scheme, _) = value.split_once(' ').unwrap_or_default();
    TOKEN_SCHEMES
        .iter()
        .any(|it| scheme.eq_ignore_ascii_case(it))
}

fn has_recovery_id(request: &ConnectRequest) -> bool {
    let members = json::extract_object_members(auth_json(request).unwrap_or("null"), ["pid"]);
    let [pid] = members.unwrap_or_default();
    pid.is_some_and(|it| it.get() != "null")
}

fn auth_json(request: &ConnectRequest) -> Option<&str> {
    request.auth_payload.as_deref().map(RawValue::get)
}

fn admit_external((user, login): (String, ExternalLogin)) -> AdmittedClient {
    AdmittedClient {
        user: Some(user.into()),
        login: Some(Box::new(Login::External(login))),
        ..AdmittedClient::default()
    }
}

fn to_auth_error(error: ForwardError) -> AuthError {
    log_forward_failure(&error);
    match error {
        ForwardError::Rejected(message) => rejection_error(RejectionCode::Unauthorized, message),
        ForwardError::Unavailable(_) | ForwardError::Redirected(_) => AuthError::Unavailable,
    }
}

fn log_forward_failure(error: &ForwardError) {
    match error {
        ForwardError::Rejected(_) => {}
        ForwardError::Unavailable(reason) => {
            log_rejection(Cause::ApplicationUnavailable, || reason.clone())
        }
        ForwardError::Redirected(status) => log_rejection(Cause::ApplicationUnavailable, || {
            format!("it returned {status}; if that means \"not logged in\", set reject_on_redirect")
        }),
    }
}

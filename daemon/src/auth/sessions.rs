//! Checks the session that a client presents at Socket.IO CONNECT.
//!
//! A client presents `auth {sessionID, userId}`, or the session cookie from an `express-session`
//! login or from `/auth/login`. `socket.io-client` does not reconnect after a CONNECT_ERROR, so
//! only a permanent [`AuthError::Rejected`] may be sent as one.

use std::sync::Arc;

use serde_json::value::RawValue;
use tidings_common::{claims::Claims, cookies, reloadable::Reloadable};
use tidings_dataplane::{
    ids::ANONYMOUS_USER_NAME,
    ingress::relay::{SessionLookup, SessionLookupError},
};
use tidings_storage::{EXPIRED_SESSION_RETENTION_MS, Session, Store, json};

use super::{
    accounts::{is_valid_session_id, is_valid_user_id},
    cookie::CookieKeyring,
    mongo_sessions::MongoSessionCache,
};

/// Credentials presented by a client.
#[derive(Clone, Default)]
pub struct Credentials {
    /// Session id from `auth.sessionID` in the CONNECT packet.
    pub session_id: Option<String>,
    /// User id from `auth.userId` in the CONNECT packet.
    pub user_id: Option<String>,
    /// Raw `Cookie` header of the handshake.
    pub cookie_header: Option<String>,
    /// Whether `session_id` came as a bearer token, which needs no user id.
    pub is_bearer: bool,
}

/// The authenticated user and session of a socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Session id. Empty if authentication is disabled.
    pub session_id: Arc<str>,
    /// User id.
    pub user_id: Arc<str>,
    /// Session expiry in Unix milliseconds, or `u64::MAX` without a session.
    pub session_expires_at_ms: u64,
    /// Whether the session is one of the application's in MongoDB.
    pub is_session_shared: bool,
    /// The session's claims.
    pub claims: Claims,
}

/// Error from authenticating a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The credentials are permanently invalid. Sent as a CONNECT_ERROR.
    #[error("{message}")]
    Rejected {
        /// Sent to the client as `data.code`.
        code: RejectionCode,
        /// Explanation for the client.
        message: String,
    },
    /// The session lookup failed. The transport is closed, so that the client reconnects.
    #[error("sessions cannot be checked: {0}")]
    SessionLookupFailed(SessionLookupError),
    /// An issuer's keys or the application cannot be reached. The cause has been logged.
    #[error("the login cannot be checked now; try again")]
    Unavailable,
}

/// Reason for a permanent rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionCode {
    /// The session id or user id is missing or not a string.
    MissingCredentials,
    /// The session does not exist, or the cookie's signature is invalid.
    InvalidSession,
    /// The session has expired.
    ExpiredSession,
    /// The session belongs to another user.
    UserMismatch,
    /// The token is malformed, has a wrong signature or lacks a claim.
    InvalidToken,
    /// The token has expired.
    ExpiredToken,
    /// The user has logged out since the token was issued.
    RevokedToken,
    /// The application does not accept the credentials.
    Unauthorized,
    /// The user's id is outside the configured rule.
    InvalidUser,
}

/// Verifies client credentials. Cheap to clone.
#[derive(Clone)]
pub struct Authenticator(Arc<AuthenticatorMode>);

enum AuthenticatorMode {
    /// No authentication: the claimed user id is trusted.
    TrustClaimedUser,
    /// A valid session is required.
    RequireSession(SessionSources),
}

/// Stores in which sessions are looked up.
struct SessionSources {
    store: Store,
    cookie_name: String,
    cookie_keyring: Reloadable<CookieKeyring>,
    /// Looks up sessions on other nodes.
    session_lookup: Option<Arc<SessionLookup>>,
    /// Looks up the application's sessions in MongoDB.
    mongo_sessions: Option<MongoSessionCache>,
}

impl Authenticator {
    /// Creates an authenticator that requires a session in `store`, on another node (if
    /// `session_lookup` is given) or in MongoDB (if `mongo_sessions` is given). `cookie` is the
    /// name of the session cookie.
    pub fn requiring_sessions(
        store: Store,
        cookie: impl Into<String>,
        cookie_keyring: Reloadable<CookieKeyring>,
        session_lookup: Option<Arc<SessionLookup>>,
        mongo_sessions: Option<MongoSessionCache>,
    ) -> Self {
        Self(Arc::new(AuthenticatorMode::RequireSession(
            SessionSources {
                store,
                cookie_name: cookie.into(),
                cookie_keyring,
                session_lookup,
                mongo_sessions,
            },
        )))
    }

    /// Creates an authenticator that trusts the claimed user id (`auth.mode = "none"`).
    pub fn allow_all() -> Self {
        Self(Arc::new(AuthenticatorMode::TrustClaimedUser))
    }

    /// Returns whether clients need a session, rather than being trusted.
    pub(super) fn requires_session(&self) -> bool {
        matches!(*self.0, AuthenticatorMode::RequireSession(_))
    }

    /// Authenticates a CONNECT from its raw JSON `auth` object and the handshake's `Cookie` header.
    pub async fn authenticate(
        &self,
        auth: Option<&str>,
        cookie: Option<String>,
        now_ms: u64,
    ) -> Result<Identity, AuthError> {
        let credentials = Credentials::parse(auth, cookie);
        match &*self.0 {
            AuthenticatorMode::TrustClaimedUser => {
                Ok(unverified_identity(&credentials.unwrap_or_default()))
            }
            AuthenticatorMode::RequireSession(_) => {
                self.verify_credentials(&credentials?, now_ms).await
            }
        }
    }

    /// Fast path of `authenticate` that uses only cached sessions. Returns `None` if a lookup is
    /// needed.
    pub fn authenticate_from_cache(
        &self,
        auth: Option<&str>,
        cookie: Option<&str>,
        now_ms: u64,
    ) -> Option<Result<Identity, AuthError>> {
        let credentials = Credentials::parse(auth, cookie.map(str::to_owned));
        let AuthenticatorMode::RequireSession(sources) = &*self.0 else {
            return Some(Ok(unverified_identity(&credentials.unwrap_or_default())));
        };
        let found = credentials.and_then(|credentials| {
            let id = sources.resolve_session_id(&credentials)?;
            Ok((id, credentials.user_id))
        });
        match found {
            Ok((id, user)) => {
                let Some(session) = sources.store.cached_session(&id) else {
                    let session = sources.mongo_sessions.as_ref()?.get_cached(&id, now_ms)?;
                    if user.as_ref().is_some_and(|user| *user != session.user) {
                        // The session may have been reassigned to another user.
                        return None;
                    }
                    return Some(validate_shared_session(session, user.as_deref(), now_ms));
                };
                // Another node may have extended the session.
                let lookup = sources.session_lookup.as_ref();
                let is_clustered = lookup.is_some_and(|it| it.is_clustered());
                // The store may have purged the session by now.
                let is_gone = session
                    .expires_ms
                    .saturating_add(EXPIRED_SESSION_RETENTION_MS)
                    <= now_ms;
                if is_gone || is_clustered && session.expires_ms <= now_ms {
                    return None;
                }
                Some(validate_session(Some(session), user.as_deref(), now_ms))
            }
            Err(AuthError::SessionLookupFailed(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Verifies parsed credentials. Also called when a connection recovers.
    pub async fn verify_credentials(
        &self,
        credentials: &Credentials,
        now_ms: u64,
    ) -> Result<Identity, AuthError> {
        let AuthenticatorMode::RequireSession(sources) = &*self.0 else {
            return Ok(unverified_identity(credentials));
        };
        let id = sources.resolve_session_id(credentials)?;
        let session = match &sources.mongo_sessions {
            None => find_session_in_embedded_store(sources, &id).await,
            Some(mongo_sessions) => match sources.store.get_session(&id).await {
                Ok(Some(own)) if own.expires_ms > now_ms => Ok(Some(own)),
                _ => match mongo_sessions
                    .get_or_fetch(&id, credentials.user_id.as_deref())
                    .await
                {
                    Ok(Some(session)) => {
                        let user = credentials.user_id.as_deref();
                        return validate_shared_session(session, user, now_ms);
                    }
                    found => match find_session_in_embedded_store(sources, &id).await {
                        // If the MongoDB lookup failed, it is unknown whether the session exists.
                        Ok(None) => found.map_err(SessionLookupError::Mongo),
                        session => session,
                    },
                },
            },
        };
        let session = session.map_err(AuthError::SessionLookupFailed)?;
        validate_session(session, credentials.user_id.as_deref(), now_ms)
    }

    /// Asks MongoDB in the background whether the application has extended a session.
    pub(super) fn request_expiry_check(&self, id: &str) {
        if let AuthenticatorMode::RequireSession(sources) = &*self.0
            && let Some(mongo) = &sources.mongo_sessions
        {
            mongo.request_expiry_check(id);
        }
    }

    /// Returns whether a session that may have been in MongoDB is gone. No stored command records
    /// such a logout.
    pub(super) async fn has_shared_session_ended(
        &self,
        id: &str,
    ) -> Result<bool, SessionLookupError> {
        let AuthenticatorMode::RequireSession(sources) = &*self.0 else {
            return Ok(false);
        };
        let Some(mongo) = &sources.mongo_sessions else {
            return Ok(false);
        };
        Ok(!matches!(sources.store.get_session(id).await, Ok(Some(_)))
            && !mongo.exists(id).await.map_err(SessionLookupError::Mongo)?)
    }
}

impl SessionSources {
    /// Returns the id of the session that a client presents.
    fn resolve_session_id(&self, credentials: &Credentials) -> Result<String, AuthError> {
        let keyring = self.cookie_keyring.load();
        let id = credentials.presented_session_id(&self.cookie_name, &keyring);
        let is_unsigned = credentials.session_id.is_none()
            && matches!(
                id,
                Err(AuthError::Rejected {
                    code: RejectionCode::InvalidSession,
                    ..
                })
            );
        // An unreachable node may have generated the secret that signed the cookie.
        let is_isolated = || {
            self.session_lookup
                .as_ref()
                .is_some_and(|it| !it.is_miss_conclusive())
        };
        if is_unsigned && keyring.has_generated_secrets() && is_isolated() {
            return Err(AuthError::SessionLookupFailed(
                SessionLookupError::NodeIsolated,
            ));
        }
        id
    }
}

/// Looks up a session in the embedded store of this node or another.
async fn find_session_in_embedded_store(
    sources: &SessionSources,
    id: &str,
) -> Result<Option<Session>, SessionLookupError> {
    match &sources.session_lookup {
        Some(lookup) => lookup.look_up(id).await,
        None => sources
            .store
            .get_session(id)
            .await
            .map_err(SessionLookupError::Store),
    }
}

impl Credentials {
    /// Parses the `auth` object of a CONNECT. `null` values are treated as absent.
    pub fn parse(auth: Option<&str>, cookie_header: Option<String>) -> Result<Self, AuthError> {
        let no_object = || invalid_payload_error("auth must be an object with");
        let [session_id, user_id] = match auth {
            None => [None; 2],
            // Clients may add other fields, which are ignored.
            Some(auth) if auth.trim_ascii_start().starts_with('{') => {
                json::extract_object_members(auth, ["sessionID", "userId"])
                    .map_err(|_| no_object())?
            }
            Some(_) => return Err(no_object()),
        };
        Ok(Self {
            session_id: parse_optional_string("sessionID", session_id)?,
            user_id: parse_optional_string("userId", user_id)?,
            cookie_header,
            is_bearer: false,
        })
    }

    /// Returns the session id from `auth` or from the cookie. Does not check that the session
    /// exists.
    fn presented_session_id(
        &self,
        cookie: &str,
        keyring: &CookieKeyring,
    ) -> Result<String, AuthError> {
        let id = match &self.session_id {
            Some(_) if self.user_id.is_none() && !self.is_bearer => {
                return Err(missing_credentials_error("userId is"));
            }
            Some(id) => id.clone(),
            None => self.session_id_from_cookie(cookie, keyring)?,
        };
        is_valid_session_id(&id)
            .then_some(id)
            .ok_or_else(unknown_session_error)
    }

    /// Returns the session id from the first cookie called `name` that has a valid signature.
    fn session_id_from_cookie(
        &self,
        name: &str,
        keyring: &CookieKeyring,
    ) -> Result<String, AuthError> {
        let mut values =
            cookies::cookie_values_by_name(self.cookie_header.as_deref().unwrap_or_default(), name);
        let first = values.next().ok_or_else(|| match self.user_id {
            Some(_) => missing_credentials_error("sessionID is"),
            None => missing_credentials_error("sessionID and userId are"),
        })?;
        let signed = std::iter::once(first)
            .chain(values)
            .find_map(|value| keyring.verify(value));
        signed.ok_or_else(|| {
            let message = format!("the cookie {name} is not signed with a secret of this server");
            rejection_error(RejectionCode::InvalidSession, message)
        })
    }
}

fn parse_optional_string(
    name: &str,
    value: Option<&RawValue>,
) -> Result<Option<String>, AuthError> {
    let text = value
        .filter(|value| value.get() != "null")
        .map(|value| tidings_common::id::from_json(value).ok_or(()))
        .transpose();
    text.map_err(|()| invalid_payload_error(&format!("{name} is not a string: auth needs")))
}

fn validate_session(
    session: Option<Session>,
    user: Option<&str>,
    now_ms: u64,
) -> Result<Identity, AuthError> {
    let session = session.ok_or_else(unknown_session_error)?;
    if user.is_some_and(|user| user != session.user) {
        let message = "the session belongs to another user";
        return Err(rejection_error(RejectionCode::UserMismatch, message));
    }
    if session.expires_ms <= now_ms {
        let message = "the session has expired, log in again";
        return Err(rejection_error(RejectionCode::ExpiredSession, message));
    }
    Ok(Identity {
        session_id: session.id.into(),
        user_id: session.user.into(),
        session_expires_at_ms: session.expires_ms,
        is_session_shared: false,
        claims: Claims::from_json(session.claims),
    })
}

fn validate_shared_session(
    session: Session,
    user: Option<&str>,
    now_ms: u64,
) -> Result<Identity, AuthError> {
    Ok(Identity {
        is_session_shared: true,
        ..validate_session(Some(session), user, now_ms)?
    })
}

fn unverified_identity(credentials: &Credentials) -> Identity {
    let user = credentials
        .user_id
        .as_deref()
        .filter(|user| is_valid_user_id(user))
        .unwrap_or(ANONYMOUS_USER_NAME);
    Identity {
        session_id: "".into(),
        user_id: user.into(),
        session_expires_at_ms: u64::MAX,
        is_session_shared: false,
        claims: Claims::default(),
    }
}

fn missing_credentials_error(prefix: &str) -> AuthError {
    invalid_payload_error(&format!("{prefix} missing: auth needs"))
}

fn invalid_payload_error(prefix: &str) -> AuthError {
    let message = format!("{prefix} the strings sessionID and userId");
    rejection_error(RejectionCode::MissingCredentials, message)
}

pub(crate) fn rejection_error(code: RejectionCode, message: impl Into<String>) -> AuthError {
    let message = message.into();
    AuthError::Rejected { code, message }
}

fn unknown_session_error() -> AuthError {
    let message = "there is no such session, log in again";
    rejection_error(RejectionCode::InvalidSession, message)
}

impl RejectionCode {
    /// Returns the code as sent to clients.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MissingCredentials => "missing_credentials",
            Self::InvalidSession => "invalid_session",
            Self::ExpiredSession => "expired_session",
            Self::UserMismatch => "user_mismatch",
            Self::InvalidToken => "invalid_token",
            Self::ExpiredToken => "expired_token",
            Self::RevokedToken => "revoked_token",
            Self::Unauthorized => "unauthorized",
            Self::InvalidUser => "invalid_user",
        }
    }
}

#[cfg(test)]
mod tests;

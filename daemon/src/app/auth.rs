//! Who a socket belongs to: the check at Socket.IO CONNECT.
//!
//! A client shows `auth {sessionID, userId}`, or the session cookie that an `express-session` login
//! or `/auth/login` gave it. What it shows decides for good or not at all: `socket.io-client` stays
//! away after a CONNECT_ERROR, so only a [`AuthRefusal::Final`] may become one.

use super::{
    accounts::{is_valid_session_id, is_valid_user_id},
    cookie::Keyring,
    mongo_sessions::MongoSessionCache,
};
use crate::{
    cookies,
    ids::ANONYMOUS,
    relay::{Relay, SessionLookupError},
    reloadable::Reloadable,
};
use serde_json::value::RawValue;
use std::sync::Arc;
use tidings_storage::{EXPIRED_SESSION_RETENTION_MS, Session, Store, json};

/// What a client shows.
#[derive(Clone, Default)]
pub struct Credentials {
    /// `auth.sessionID`.
    pub session_id: Option<String>,
    /// `auth.userId`.
    pub user_id: Option<String>,
    /// The `Cookie` header of the handshake, as sent.
    pub cookie: Option<String>,
}

/// Whom a socket belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The session's id; empty where nobody is asked for one.
    pub session: Arc<str>,
    /// The user's id.
    pub user: Arc<str>,
    /// When the session ends, in unix milliseconds; never where there is none.
    pub expires_ms: u64,
}

/// Why a client is not let in. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// What was shown is no good and will not become good: CONNECT_ERROR.
    #[error("{message}")]
    Rejected {
        /// What `data.code` says.
        code: RejectionCode,
        /// What was wrong and what is allowed.
        message: String,
    },
    /// It could not be told: the transport closes, and the client comes again.
    #[error("sessions cannot be checked: {0}")]
    Unavailable(SessionLookupError),
}

/// The codes of a final refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionCode {
    /// Session id or user id is not there, or not a string.
    MissingCredentials,
    /// There is no such session, or nobody here signed the cookie.
    InvalidSession,
    /// There was such a session.
    ExpiredSession,
    /// The session is another user's.
    UserMismatch,
}

/// Checks what clients show; a cheap handle.
#[derive(Clone)]
pub struct Authenticator(Arc<Mode>);

enum Mode {
    /// Everyone is who they say.
    Open,
    /// A session is asked for.
    Sessions(SessionSources),
}

/// Where sessions are found.
struct SessionSources {
    store: Store,
    cookie_name: String,
    keyring: Reloadable<Keyring>,
    /// Finds sessions of other nodes.
    relay: Option<Arc<Relay>>,
    /// Finds sessions that an application keeps in MongoDB.
    mongo_sessions: Option<MongoSessionCache>,
}

impl Authenticator {
    /// Lets in whoever has a session in `store`. `cookie` is the name of the session cookie.
    /// With a relay, sessions that other nodes made count as well; with shared ones, those too.
    pub fn with_sessions(
        store: Store,
        cookie: impl Into<String>,
        keyring: Reloadable<Keyring>,
        relay: Option<Arc<Relay>>,
        mongo_sessions: Option<MongoSessionCache>,
    ) -> Self {
        Self(Arc::new(Mode::Sessions(SessionSources {
            store,
            cookie_name: cookie.into(),
            keyring,
            relay,
            mongo_sessions,
        })))
    }

    /// Lets everyone in, as the user they say they are (`auth.mode = "none"`).
    pub fn allow_all() -> Self {
        Self(Arc::new(Mode::Open))
    }

    /// Judges a CONNECT by its `auth` object, as raw JSON, and the handshake's `Cookie` header.
    pub async fn authenticate(
        &self,
        auth: Option<&str>,
        cookie: Option<String>,
        now_ms: u64,
    ) -> Result<Identity, AuthError> {
        let credentials = Credentials::parse(auth, cookie);
        match &*self.0 {
            Mode::Open => Ok(unverified_identity(&credentials.unwrap_or_default())),
            Mode::Sessions(_) => self.check(&credentials?, now_ms).await,
        }
    }

    /// The same without waiting; `None` where the store has to be asked.
    pub fn try_authenticate(
        &self,
        auth: Option<&str>,
        cookie: Option<&str>,
        now_ms: u64,
    ) -> Option<Result<Identity, AuthError>> {
        let credentials = Credentials::parse(auth, cookie.map(str::to_owned));
        let Mode::Sessions(sources) = &*self.0 else {
            return Some(Ok(unverified_identity(&credentials.unwrap_or_default())));
        };
        let found = credentials.and_then(|credentials| {
            let id = sources.session_id(&credentials)?;
            Ok((id, credentials.user_id))
        });
        match found {
            Ok((id, user)) => {
                let Some(session) = sources.store.cached_session(&id) else {
                    let session = sources.mongo_sessions.as_ref()?.get_cached(&id, now_ms)?;
                    if user.as_ref().is_some_and(|user| *user != session.user) {
                        // It may have become another's.
                        return None;
                    }
                    return Some(validate_session(Some(session), user.as_deref(), now_ms));
                };
                // Another node may have given it another end.
                let relay = sources.relay.as_ref();
                let is_clustered = relay.is_some_and(|it| it.cluster().is_some());
                // The store may have forgotten it.
                let is_gone = session
                    .expires_ms
                    .saturating_add(EXPIRED_SESSION_RETENTION_MS)
                    <= now_ms;
                if is_gone || is_clustered && session.expires_ms <= now_ms {
                    return None;
                }
                Some(validate_session(Some(session), user.as_deref(), now_ms))
            }
            Err(AuthError::Unavailable(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Judges credentials. Also asked again of a connection that recovers.
    pub async fn check(
        &self,
        credentials: &Credentials,
        now_ms: u64,
    ) -> Result<Identity, AuthError> {
        let Mode::Sessions(sources) = &*self.0 else {
            return Ok(unverified_identity(credentials));
        };
        let id = sources.session_id(credentials)?;
        let session = match &sources.mongo_sessions {
            None => find_embedded_session(sources, &id).await,
            Some(mongo_sessions) => match sources.store.session(&id).await {
                Ok(Some(own)) if own.expires_ms > now_ms => Ok(Some(own)),
                _ => match mongo_sessions
                    .session(&id, credentials.user_id.as_deref())
                    .await
                {
                    Ok(Some(session)) => Ok(Some(session)),
                    found => match find_embedded_session(sources, &id).await {
                        // Whether it is in MongoDB is not known.
                        Ok(None) => found.map_err(SessionLookupError::Mongo),
                        session => session,
                    },
                },
            },
        };
        let session = session.map_err(AuthError::Unavailable)?;
        validate_session(session, credentials.user_id.as_deref(), now_ms)
    }
}

impl SessionSources {
    /// Returns the id of the session that a client presents.
    fn session_id(&self, credentials: &Credentials) -> Result<String, AuthError> {
        let keyring = self.keyring.load();
        let id = credentials.presented_session_id(&self.cookie_name, &keyring);
        let is_unsigned = credentials.session_id.is_none()
            && matches!(
                id,
                Err(AuthError::Rejected {
                    code: RejectionCode::InvalidSession,
                    ..
                })
            );
        // A node out of reach may have generated the secret that signed it.
        let is_isolated = || self.relay.as_ref().is_some_and(|it| !it.is_authoritative());
        if is_unsigned && keyring.is_generated() && is_isolated() {
            return Err(AuthError::Unavailable(SessionLookupError::Isolated));
        }
        id
    }
}

/// An embedded session, of this node or another.
async fn find_embedded_session(
    sources: &SessionSources,
    id: &str,
) -> Result<Option<Session>, SessionLookupError> {
    match &sources.relay {
        Some(relay) => relay.session(id).await,
        None => sources
            .store
            .session(id)
            .await
            .map_err(SessionLookupError::Store),
    }
}

impl Credentials {
    /// Takes the `auth` object of a CONNECT apart. `null` counts as not there.
    pub fn parse(auth: Option<&str>, cookie: Option<String>) -> Result<Self, AuthError> {
        let no_object = || invalid_auth_payload("auth must be an object with");
        let [session_id, user_id] = match auth {
            None => [None; 2],
            // Clients put others in as well.
            Some(auth) if auth.trim_ascii_start().starts_with('{') => {
                json::members(auth, ["sessionID", "userId"]).map_err(|_| no_object())?
            }
            Some(_) => return Err(no_object()),
        };
        Ok(Self {
            session_id: optional_string("sessionID", session_id)?,
            user_id: optional_string("userId", user_id)?,
            cookie,
        })
    }

    /// The id of the session that is shown, which may not exist.
    fn presented_session_id(&self, cookie: &str, keyring: &Keyring) -> Result<String, AuthError> {
        let id = match &self.session_id {
            Some(_) if self.user_id.is_none() => return Err(missing_credentials("userId is")),
            Some(id) => id.clone(),
            None => self.session_id_from_cookie(cookie, keyring)?,
        };
        is_valid_session_id(&id)
            .then_some(id)
            .ok_or_else(unknown_session)
    }

    /// The session id of the first cookie of this name that is signed.
    fn session_id_from_cookie(&self, name: &str, keyring: &Keyring) -> Result<String, AuthError> {
        let mut values = cookies::values(self.cookie.as_deref().unwrap_or_default(), name);
        let first = values.next().ok_or_else(|| match self.user_id {
            Some(_) => missing_credentials("sessionID is"),
            None => missing_credentials("sessionID and userId are"),
        })?;
        let signed = std::iter::once(first)
            .chain(values)
            .find_map(|value| keyring.verify(value));
        signed.ok_or_else(|| {
            let message = format!("the cookie {name} is not signed with a secret of this server");
            rejected(RejectionCode::InvalidSession, message)
        })
    }
}

fn optional_string(name: &str, value: Option<&RawValue>) -> Result<Option<String>, AuthError> {
    let text = value
        .filter(|value| value.get() != "null")
        .map(|value| tidings_base::id::from_json(value).ok_or(()))
        .transpose();
    text.map_err(|()| invalid_auth_payload(&format!("{name} is not a string: auth needs")))
}

fn validate_session(
    session: Option<Session>,
    user: Option<&str>,
    now_ms: u64,
) -> Result<Identity, AuthError> {
    let session = session.ok_or_else(unknown_session)?;
    if user.is_some_and(|user| user != session.user) {
        let message = "the session belongs to another user";
        return Err(rejected(RejectionCode::UserMismatch, message));
    }
    if session.expires_ms <= now_ms {
        let message = "the session has expired, log in again";
        return Err(rejected(RejectionCode::ExpiredSession, message));
    }
    Ok(Identity {
        session: session.id.into(),
        user: session.user.into(),
        expires_ms: session.expires_ms,
    })
}

fn unverified_identity(credentials: &Credentials) -> Identity {
    let user = credentials
        .user_id
        .as_deref()
        .filter(|user| is_valid_user_id(user))
        .unwrap_or(ANONYMOUS);
    Identity {
        session: "".into(),
        user: user.into(),
        expires_ms: u64::MAX,
    }
}

fn missing_credentials(prefix: &str) -> AuthError {
    invalid_auth_payload(&format!("{prefix} missing: auth needs"))
}

fn invalid_auth_payload(prefix: &str) -> AuthError {
    let message = format!("{prefix} the strings sessionID and userId");
    rejected(RejectionCode::MissingCredentials, message)
}

fn rejected(code: RejectionCode, message: impl Into<String>) -> AuthError {
    let message = message.into();
    AuthError::Rejected { code, message }
}

fn unknown_session() -> AuthError {
    let message = "there is no such session, log in again";
    rejected(RejectionCode::InvalidSession, message)
}

impl RejectionCode {
    /// The code as clients see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::MissingCredentials => "missing_credentials",
            Self::InvalidSession => "invalid_session",
            Self::ExpiredSession => "expired_session",
            Self::UserMismatch => "user_mismatch",
        }
    }
}

#[cfg(test)]
mod tests;

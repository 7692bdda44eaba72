//! Who a socket belongs to: the check at Socket.IO CONNECT.
//!
//! A client shows `auth {sessionID, userId}`, or the session cookie that an `express-session` login
//! or `/auth/login` gave it. What it shows decides for good or not at all: `socket.io-client` stays
//! away after a CONNECT_ERROR, so only a [`AuthRefusal::Final`] may become one.

use super::{
    accounts::{is_session_id, is_user},
    cookie::Keyring,
    mongo_sessions::SharedSessions,
};
use crate::{
    cookies,
    ids::ANONYMOUS,
    relay::{LookError, Relay},
    reloadable::Live,
};
use serde_json::value::RawValue;
use std::sync::Arc;
use tidings_storage::{SESSION_KEPT_MS, Session, Store, json};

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
pub struct Login {
    /// The session's id; empty where nobody is asked for one.
    pub session: Arc<str>,
    /// The user's id.
    pub user: Arc<str>,
    /// When the session ends, in unix milliseconds; never where there is none.
    pub expires_ms: u64,
}

/// Why a client is not let in. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthRefusal {
    /// What was shown is no good and will not become good: CONNECT_ERROR.
    #[error("{message}")]
    Final {
        /// What `data.code` says.
        code: FinalCode,
        /// What was wrong and what is allowed.
        message: String,
    },
    /// It could not be told: the transport closes, and the client comes again.
    #[error("sessions cannot be checked: {0}")]
    Unavailable(LookError),
}

/// The codes of a final refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalCode {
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
    Sessions(Sources),
}

/// Where sessions are found.
struct Sources {
    store: Store,
    cookie: String,
    keyring: Live<Keyring>,
    /// Finds sessions of other nodes.
    relay: Option<Arc<Relay>>,
    /// Finds sessions that an application keeps in MongoDB.
    shared: Option<SharedSessions>,
}

impl Authenticator {
    /// Lets in whoever has a session in `store`. `cookie` is the name of the session cookie.
    /// With a relay, sessions that other nodes made count as well; with shared ones, those too.
    pub fn sessions(
        store: Store,
        cookie: impl Into<String>,
        keyring: Live<Keyring>,
        relay: Option<Arc<Relay>>,
        shared: Option<SharedSessions>,
    ) -> Self {
        Self(Arc::new(Mode::Sessions(Sources {
            store,
            cookie: cookie.into(),
            keyring,
            relay,
            shared,
        })))
    }

    /// Lets everyone in, as the user they say they are (`auth.mode = "none"`).
    pub fn open() -> Self {
        Self(Arc::new(Mode::Open))
    }

    /// Judges a CONNECT by its `auth` object, as raw JSON, and the handshake's `Cookie` header.
    pub async fn connect(
        &self,
        auth: Option<&str>,
        cookie: Option<String>,
        now_ms: u64,
    ) -> Result<Login, AuthRefusal> {
        let credentials = Credentials::parse(auth, cookie);
        match &*self.0 {
            Mode::Open => Ok(anyone(&credentials.unwrap_or_default())),
            Mode::Sessions(_) => self.check(&credentials?, now_ms).await,
        }
    }

    /// The same without waiting; `None` where the store has to be asked.
    pub fn connect_now(
        &self,
        auth: Option<&str>,
        cookie: Option<&str>,
        now_ms: u64,
    ) -> Option<Result<Login, AuthRefusal>> {
        let credentials = Credentials::parse(auth, cookie.map(str::to_owned));
        let Mode::Sessions(sources) = &*self.0 else {
            return Some(Ok(anyone(&credentials.unwrap_or_default())));
        };
        let found = credentials.and_then(|credentials| {
            let id = sources.session_id(&credentials)?;
            Ok((id, credentials.user_id))
        });
        match found {
            Ok((id, user)) => {
                let Some(session) = sources.store.recent_session(&id) else {
                    let session = sources.shared.as_ref()?.recent(&id, now_ms)?;
                    if user.as_ref().is_some_and(|user| *user != session.user) {
                        // It may have become another's.
                        return None;
                    }
                    return Some(judge(Some(session), user.as_deref(), now_ms));
                };
                // Another node may have given it another end.
                let relay = sources.relay.as_ref();
                let is_shared = relay.is_some_and(|it| it.cluster().is_some());
                // The store may have forgotten it.
                let is_gone = session.expires_ms.saturating_add(SESSION_KEPT_MS) <= now_ms;
                if is_gone || is_shared && session.expires_ms <= now_ms {
                    return None;
                }
                Some(judge(Some(session), user.as_deref(), now_ms))
            }
            Err(AuthRefusal::Unavailable(_)) => None,
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Judges credentials. Also asked again of a connection that recovers.
    pub async fn check(
        &self,
        credentials: &Credentials,
        now_ms: u64,
    ) -> Result<Login, AuthRefusal> {
        let Mode::Sessions(sources) = &*self.0 else {
            return Ok(anyone(credentials));
        };
        let id = sources.session_id(credentials)?;
        let session = match &sources.shared {
            None => elsewhere(sources, &id).await,
            Some(shared) => match sources.store.session(&id).await {
                Ok(Some(own)) if own.expires_ms > now_ms => Ok(Some(own)),
                _ => match shared.session(&id, credentials.user_id.as_deref()).await {
                    Ok(Some(session)) => Ok(Some(session)),
                    found => match elsewhere(sources, &id).await {
                        // Whether it is in MongoDB is not known.
                        Ok(None) => found.map_err(LookError::Shared),
                        session => session,
                    },
                },
            },
        };
        let session = session.map_err(AuthRefusal::Unavailable)?;
        judge(session, credentials.user_id.as_deref(), now_ms)
    }
}

impl Sources {
    /// Returns the id of the session that a client presents.
    fn session_id(&self, credentials: &Credentials) -> Result<String, AuthRefusal> {
        let keyring = self.keyring.now();
        let id = credentials.session(&self.cookie, &keyring);
        let is_unsigned = credentials.session_id.is_none()
            && matches!(
                id,
                Err(AuthRefusal::Final {
                    code: FinalCode::InvalidSession,
                    ..
                })
            );
        // A node out of reach may have generated the secret that signed it.
        let is_isolated = || self.relay.as_ref().is_some_and(|it| !it.is_authoritative());
        if is_unsigned && keyring.is_generated() && is_isolated() {
            return Err(AuthRefusal::Unavailable(LookError::Isolated));
        }
        id
    }
}

/// An embedded session, of this node or another.
async fn elsewhere(sources: &Sources, id: &str) -> Result<Option<Session>, LookError> {
    match &sources.relay {
        Some(relay) => relay.session(id).await,
        None => sources.store.session(id).await.map_err(LookError::Store),
    }
}

impl Credentials {
    /// Takes the `auth` object of a CONNECT apart. `null` counts as not there.
    pub fn parse(auth: Option<&str>, cookie: Option<String>) -> Result<Self, AuthRefusal> {
        let no_object = || not_strings("auth must be an object with");
        let [session_id, user_id] = match auth {
            None => [None; 2],
            // Clients put others in as well.
            Some(auth) if auth.trim_ascii_start().starts_with('{') => {
                json::members(auth, ["sessionID", "userId"]).map_err(|_| no_object())?
            }
            Some(_) => return Err(no_object()),
        };
        Ok(Self {
            session_id: string("sessionID", session_id)?,
            user_id: string("userId", user_id)?,
            cookie,
        })
    }

    /// The id of the session that is shown, which may not exist.
    fn session(&self, cookie: &str, keyring: &Keyring) -> Result<String, AuthRefusal> {
        let id = match &self.session_id {
            Some(_) if self.user_id.is_none() => return Err(missing("userId is")),
            Some(id) => id.clone(),
            None => self.cookie_session(cookie, keyring)?,
        };
        is_session_id(&id).then_some(id).ok_or_else(unknown_session)
    }

    /// The session id of the first cookie of this name that is signed.
    fn cookie_session(&self, name: &str, keyring: &Keyring) -> Result<String, AuthRefusal> {
        let mut values = cookies::values(self.cookie.as_deref().unwrap_or_default(), name);
        let first = values.next().ok_or_else(|| match self.user_id {
            Some(_) => missing("sessionID is"),
            None => missing("sessionID and userId are"),
        })?;
        let signed = std::iter::once(first)
            .chain(values)
            .find_map(|value| keyring.verify(value));
        signed.ok_or_else(|| {
            let message = format!("the cookie {name} is not signed with a secret of this server");
            refused(FinalCode::InvalidSession, message)
        })
    }
}

fn string(name: &str, value: Option<&RawValue>) -> Result<Option<String>, AuthRefusal> {
    let text = value
        .filter(|value| value.get() != "null")
        .map(|value| tidings_base::id::text(value).ok_or(()))
        .transpose();
    text.map_err(|()| not_strings(&format!("{name} is not a string: auth needs")))
}

fn judge(session: Option<Session>, user: Option<&str>, now_ms: u64) -> Result<Login, AuthRefusal> {
    let session = session.ok_or_else(unknown_session)?;
    if user.is_some_and(|user| user != session.user) {
        let message = "the session belongs to another user";
        return Err(refused(FinalCode::UserMismatch, message));
    }
    if session.expires_ms <= now_ms {
        let message = "the session has expired, log in again";
        return Err(refused(FinalCode::ExpiredSession, message));
    }
    Ok(Login {
        session: session.id.into(),
        user: session.user.into(),
        expires_ms: session.expires_ms,
    })
}

fn anyone(credentials: &Credentials) -> Login {
    let user = credentials
        .user_id
        .as_deref()
        .filter(|user| is_user(user))
        .unwrap_or(ANONYMOUS);
    Login {
        session: "".into(),
        user: user.into(),
        expires_ms: u64::MAX,
    }
}

fn missing(what: &str) -> AuthRefusal {
    not_strings(&format!("{what} missing: auth needs"))
}

fn not_strings(what: &str) -> AuthRefusal {
    let message = format!("{what} the strings sessionID and userId");
    refused(FinalCode::MissingCredentials, message)
}

fn refused(code: FinalCode, message: impl Into<String>) -> AuthRefusal {
    let message = message.into();
    AuthRefusal::Final { code, message }
}

fn unknown_session() -> AuthRefusal {
    let message = "there is no such session, log in again";
    refused(FinalCode::InvalidSession, message)
}

impl FinalCode {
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

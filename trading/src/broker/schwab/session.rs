//! State that the accounts of one Schwab login share. A login has one access token, which a refresh
//! may invalidate, and one stream connection.

use std::{
    mem,
    sync::{Arc, Weak},
    time::Instant,
};

use parking_lot::Mutex;

use super::stream::Connection;
use crate::broker::Credentials;

/// Sessions in use. They are found by refresh token, because an account can change its login.
static SESSIONS: Mutex<Vec<Weak<LoginSession>>> = Mutex::new(Vec::new());

pub(super) struct LoginSession {
    /// Base URL, key and secret of the application that the login belongs to.
    application: [String; 3],
    /// The current refresh token and the previous one, which an account may have just read.
    refresh_tokens: Mutex<[String; 2]>,
    /// The access token, and the time at which to refresh it. Locked during a refresh.
    pub(super) access_token: tokio::sync::Mutex<Option<(String, Instant)>>,
    /// The stream connection, while one of the accounts runs it.
    pub(super) connection: Mutex<Weak<Connection>>,
}

impl LoginSession {
    /// Returns the session of a login, and creates it if no other account uses the login.
    pub(super) fn join(url: &str, credentials: &Credentials, refresh_token: &str) -> Arc<Self> {
        let application = [url, &credentials.key, &credentials.secret];
        let mut sessions = SESSIONS.lock();
        sessions.retain(|session| session.strong_count() > 0);
        let existing = sessions.iter().filter_map(Weak::upgrade).find(|session| {
            session.application == application && session.has_refresh_token(refresh_token)
        });
        existing.unwrap_or_else(|| {
            let session = Arc::new(Self {
                application: application.map(str::to_owned),
                refresh_tokens: Mutex::new([refresh_token; 2].map(str::to_owned)),
                access_token: tokio::sync::Mutex::default(),
                connection: Mutex::default(),
            });
            sessions.push(Arc::downgrade(&session));
            session
        })
    }

    pub(super) fn has_refresh_token(&self, token: &str) -> bool {
        self.refresh_tokens.lock().iter().any(|own| own == token)
    }

    pub(super) fn rotate_refresh_token(&self, new: &str) {
        let [current, previous] = &mut *self.refresh_tokens.lock();
        *previous = mem::replace(current, new.to_owned());
    }
}

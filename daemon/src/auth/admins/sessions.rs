//! In-memory sessions of the admin page. Pure except for token generation.
//!
//! Only the SHA-256 of each token is stored. Tokens have 256 random bits, so the hash cannot be
//! reversed and lookup timing reveals nothing.

use std::{collections::HashMap, sync::Arc};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tidings_common::random;

/// Maximum lifetime of a session, regardless of activity.
pub const MAX_SESSION_LIFETIME_MS: u64 = 8 * 60 * 60_000;

/// Inactivity after which a session expires. The page's automatic polling is not activity.
const IDLE_TIMEOUT_MS: u64 = 30 * 60_000;

/// Maximum concurrent sessions per admin. Opening another one evicts the oldest.
const MAX_SESSIONS_PER_ADMIN: usize = 8;

/// Length of a token: 256 bits in base64.
const TOKEN_LEN: usize = 43;

type TokenHash = [u8; 32];

/// Open sessions, by token hash.
#[derive(Debug, Default)]
pub(super) struct AdminSessionTable(HashMap<TokenHash, SessionEntry>);

#[derive(Debug)]
struct SessionEntry {
    admin_name: Arc<str>,
    csrf_token: Arc<str>,
    opened_at_ms: u64,
    /// Time of the admin's last activity.
    last_active_at_ms: u64,
}

/// A newly opened session with its secret token.
pub struct NewAdminSession {
    /// Session token. Must only be sent in the cookie.
    pub token: String,
    /// Details of the session.
    pub session: AdminSession,
}

/// An authenticated admin's session.
#[derive(Clone)]
pub struct AdminSession {
    /// The admin's name.
    pub admin_name: Arc<str>,
    /// Token that the page must send with each request in addition to the cookie.
    csrf_token: Arc<str>,
    /// Expiry if there is no further activity, in Unix milliseconds.
    pub idle_expires_at_ms: u64,
    /// Expiry regardless of activity, in Unix milliseconds.
    pub absolute_expires_at_ms: u64,
}

impl AdminSession {
    /// Returns the session's CSRF token.
    pub fn csrf_token(&self) -> &str {
        &self.csrf_token
    }

    /// Compares `given` with the session's CSRF token in constant time.
    pub fn verify_csrf_token(&self, given: &str) -> bool {
        self.csrf_token.as_bytes().ct_eq(given.as_bytes()).into()
    }
}

impl AdminSessionTable {
    pub(super) fn open_session(&mut self, name: &str, now_ms: u64) -> NewAdminSession {
        self.0.retain(|_, session| session.is_unexpired(now_ms));
        let belongs_to_admin = |session: &SessionEntry| *session.admin_name == *name;
        if self.0.values().filter(|it| belongs_to_admin(it)).count() >= MAX_SESSIONS_PER_ADMIN {
            let own = self.0.iter().filter(|(_, it)| belongs_to_admin(it));
            let oldest = own
                .min_by_key(|(_, it)| it.opened_at_ms)
                .map(|(key, _)| *key);
            oldest.and_then(|key| self.0.remove(&key));
        }
        let (token, csrf_token) = (random_token(), random_token());
        let session = SessionEntry {
            admin_name: name.into(),
            csrf_token: csrf_token.into(),
            opened_at_ms: now_ms,
            last_active_at_ms: now_ms,
        };
        let info = session.to_admin_session();
        self.0.insert(hash_token(&token), session);
        NewAdminSession {
            token,
            session: info,
        }
    }

    pub(super) fn find(&mut self, token: &str, now_ms: u64) -> Option<AdminSession> {
        if token.len() != TOKEN_LEN {
            return None;
        }
        let key = hash_token(token);
        let session = self.0.get(&key)?;
        if session.is_unexpired(now_ms) {
            return Some(session.to_admin_session());
        }
        self.0.remove(&key);
        None
    }

    pub(super) fn renew(&mut self, token: &str, now_ms: u64) -> Option<AdminSession> {
        self.find(token, now_ms)?;
        let session = self.0.get_mut(&hash_token(token))?;
        session.last_active_at_ms = session.last_active_at_ms.max(now_ms);
        Some(session.to_admin_session())
    }

    pub(super) fn end_session(&mut self, token: &str) -> Option<Arc<str>> {
        let ended = self.0.remove(&hash_token(token))?;
        Some(ended.admin_name)
    }

    pub(super) fn end_sessions_of_admin(&mut self, name: &str) -> usize {
        let before = self.0.len();
        self.0.retain(|_, session| *session.admin_name != *name);
        before - self.0.len()
    }
}

impl SessionEntry {
    fn to_admin_session(&self) -> AdminSession {
        AdminSession {
            admin_name: self.admin_name.clone(),
            csrf_token: self.csrf_token.clone(),
            idle_expires_at_ms: self.idle_expires_at_ms(),
            absolute_expires_at_ms: self.opened_at_ms + MAX_SESSION_LIFETIME_MS,
        }
    }

    fn idle_expires_at_ms(&self) -> u64 {
        (self.last_active_at_ms + IDLE_TIMEOUT_MS).min(self.opened_at_ms + MAX_SESSION_LIFETIME_MS)
    }

    fn is_unexpired(&self, now_ms: u64) -> bool {
        now_ms < self.idle_expires_at_ms()
    }
}

fn random_token() -> String {
    BASE64_URL_SAFE_NO_PAD.encode(random::bytes::<32>())
}

fn hash_token(token: &str) -> TokenHash {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_expires_when_idle_and_at_max_lifetime() {
        let mut sessions = AdminSessionTable::default();
        let idle = sessions.open_session("root", 0);
        assert_eq!(idle.token.len(), TOKEN_LEN);
        // A lookup does not count as activity.
        assert!(sessions.find(&idle.token, IDLE_TIMEOUT_MS - 1).is_some());
        assert!(sessions.find(&idle.token, IDLE_TIMEOUT_MS).is_none());
        assert!(
            sessions.renew(&idle.token, IDLE_TIMEOUT_MS - 1).is_none(),
            "gone"
        );

        let busy = sessions.open_session("root", 0);
        let mut now = 0;
        while now < MAX_SESSION_LIFETIME_MS - IDLE_TIMEOUT_MS {
            now += IDLE_TIMEOUT_MS - 1;
            let info = sessions.renew(&busy.token, now).unwrap();
            assert!(info.idle_expires_at_ms <= info.absolute_expires_at_ms);
        }
        assert!(
            sessions
                .find(&busy.token, MAX_SESSION_LIFETIME_MS - 1)
                .is_some()
        );
        assert!(
            sessions
                .renew(&busy.token, MAX_SESSION_LIFETIME_MS)
                .is_none()
        );
    }

    #[test]
    fn tokens_are_unique_per_session() {
        let mut sessions = AdminSessionTable::default();
        let (one, other) = (
            sessions.open_session("root", 0),
            sessions.open_session("root", 0),
        );
        assert_ne!(one.token, other.token);
        assert!(one.session.verify_csrf_token(one.session.csrf_token()));
        assert!(!one.session.verify_csrf_token(other.session.csrf_token()));
        assert!(!one.session.verify_csrf_token("") && !one.session.verify_csrf_token(&one.token));
        assert_eq!(sessions.end_session(&one.token).as_deref(), Some("root"));
        assert!(sessions.find(&one.token, 0).is_none());
        assert!(sessions.find(&other.token, 0).is_some());
        for token in ["", "x", &"A".repeat(TOKEN_LEN)] {
            assert!(sessions.find(token, 0).is_none());
        }
    }

    #[test]
    fn sessions_per_admin_are_capped_and_revoked_together() {
        let mut sessions = AdminSessionTable::default();
        let eve = sessions.open_session("eve", 0);
        let tokens: Vec<_> = (0..MAX_SESSIONS_PER_ADMIN as u64 + 1)
            .map(|now| sessions.open_session("root", now).token)
            .collect();
        assert!(
            sessions.find(&tokens[0], 9).is_none(),
            "the oldest session is evicted"
        );
        assert!(sessions.find(&tokens[1], 9).is_some());
        assert_eq!(
            sessions.end_sessions_of_admin("root"),
            MAX_SESSIONS_PER_ADMIN
        );
        assert!(sessions.find(&tokens[MAX_SESSIONS_PER_ADMIN], 9).is_none());
        assert!(sessions.find(&eve.token, 9).is_some());
    }
}

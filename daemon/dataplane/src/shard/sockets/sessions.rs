//! The sessions of a shard's sockets: their expiry, and those that have recently ended.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

use super::SocketTable;
use crate::handler::AdmittedClient;

/// How long an ended session is remembered; longer than any admission takes after its session
/// lookup.
const ENDED_SESSION_TTL: std::time::Duration = std::time::Duration::from_secs(60);

impl SocketTable {
    /// Returns the sessions that have sockets.
    pub(crate) fn live_sessions(&self) -> HashSet<Arc<str>> {
        let sessions = self.iter().filter_map(|(_, it)| it.session.clone());
        sessions.collect()
    }

    /// Updates the expiry of a user's sockets in a session, which no longer counts as ended.
    pub(crate) fn renew_session(&mut self, user: &str, session: &str, expires_ms: u64) {
        let mut renewed = Vec::from_iter(self.keys_of_session(session));
        renewed.retain(|key| self[key.index].user.as_deref() == Some(user));
        for key in renewed {
            self.update_login(key.index, |it| it.session_expires_at_ms = Some(expires_ms));
        }
        self.ended_sessions.remove(session);
    }

    /// Updates the expiry of all sockets in the given sessions, regardless of their user. These
    /// sessions no longer count as ended.
    pub(crate) fn renew_sessions(&mut self, new_expiries: &HashMap<String, u64>) {
        for (session, expires_ms) in new_expiries {
            for key in Vec::from_iter(self.keys_of_session(session)) {
                self.update_login(key.index, |it| it.session_expires_at_ms = Some(*expires_ms));
            }
            self.ended_sessions.remove(session);
        }
    }

    /// Remembers that sessions have ended, each with its new user, if any.
    pub(crate) fn remember_ended_sessions(
        &mut self,
        ended: impl Iterator<Item = (String, Option<String>)>,
    ) {
        let now = Instant::now();
        self.ended_sessions
            .extend(ended.map(|(session, user)| (session, (now, user))));
    }

    /// Returns whether a client's session ended while it was being admitted.
    pub(crate) fn has_session_ended(&self, admission: &AdmittedClient) -> bool {
        let session = admission.session_id.as_deref();
        let ended = session.and_then(|session| self.ended_sessions.get(session));
        ended
            .is_some_and(|(_, user)| user.is_none() || user.as_deref() != admission.user.as_deref())
    }

    /// Returns whether any ended session is still remembered.
    pub(crate) fn has_ended_sessions(&self) -> bool {
        !self.ended_sessions.is_empty()
    }

    /// Forgets the sessions that ended at least `ENDED_SESSION_TTL` ago.
    pub(crate) fn expire_ended_sessions(&mut self, now: Instant) {
        self.ended_sessions
            .retain(|_, (at, _)| now < *at + ENDED_SESSION_TTL);
    }
}

//! Applies the end or renewal of sessions to a shard's sockets.

use std::collections::{HashMap, HashSet};

use tidings_common::clock::now_ms;
use tidings_storage::{Revocation, Session};

use super::ShardState;
use crate::shard::{keys::SocketKey, target::NewUserByEndedSession};

/// Time for which a socket outlives its shared session while it is unknown whether the application
/// has extended it.
const EXPIRY_CHECK_TIMEOUT_MS: u64 = 5000;

impl ShardState {
    /// Disconnects a user's sockets in the given sessions.
    pub(crate) fn disconnect_session_sockets(&mut self, user: &str, sessions: &[String]) {
        let ended: HashSet<_> = sessions
            .iter()
            .flat_map(|session| self.sockets.keys_of_session(session))
            .filter(|key| self.sockets[key.index].user.as_deref() == Some(user))
            .collect();
        for key in &ended {
            self.disconnect_logged_out_socket(*key);
        }
        let sessions = sessions.iter().map(|session| (session.clone(), None));
        self.sockets.remember_ended_sessions(sessions);
    }

    /// Disconnects the sockets of shared sessions that connected before a logout. Later ones stay,
    /// because applications reuse session ids at login.
    pub(crate) fn disconnect_shared_sessions(&mut self, logout: &Revocation) {
        let mut keys: Vec<SocketKey> = match &logout.session_id {
            Some(id) => Vec::from_iter(self.sockets.keys_of_session(id)),
            None => Vec::from_iter(self.sockets.keys_of_user(&logout.user)),
        };
        keys.retain(|key| {
            let socket = &self.sockets[key.index];
            socket.is_session_shared && socket.join_log.connected_ms() <= logout.revoked_ms
        });
        for key in keys {
            self.disconnect_logged_out_socket(key);
        }
    }

    /// Disconnects a socket whose session has expired. A shared session is checked first, because
    /// the news of an extension can be late.
    pub(super) fn handle_session_expiry(&mut self, key: SocketKey, now_ms: u64) {
        let socket = &self.sockets[key.index];
        let shared = socket
            .session
            .as_deref()
            .filter(|_| socket.is_session_shared);
        match shared.zip(socket.session_expires_at_ms) {
            None => self.disconnect_logged_out_socket(key),
            Some((session, at_ms)) if now_ms < at_ms.saturating_add(EXPIRY_CHECK_TIMEOUT_MS) => {
                self.data_plane
                    .client_handler
                    .on_shared_session_expired(session);
            }
            // The session may be valid, so the client must try again.
            Some(_) => self.expire_login(key),
        }
    }

    /// Extends or disconnects the sockets that are past the expiry of the session `id`, given its
    /// `current` state.
    pub(crate) fn resolve_expired_session(&mut self, id: &str, current: Option<&Session>) {
        let now_ms = now_ms();
        for key in Vec::from_iter(self.sockets.keys_of_session(id)) {
            let Some(socket) = self.sockets.get(key) else {
                continue;
            };
            if socket
                .session_expires_at_ms
                .is_none_or(|at_ms| at_ms > now_ms)
            {
                continue;
            }
            match current.filter(|it| socket.user.as_deref() == Some(it.user.as_str())) {
                Some(session) => self
                    .sockets
                    .renew_session(&session.user, id, session.expires_ms),
                None => self.disconnect_logged_out_socket(key),
            }
        }
    }

    /// Applies `new_expiries`, and disconnects the sockets of `ended` sessions unless they belong
    /// to the session's new user.
    pub(crate) fn apply_session_changes(
        &mut self,
        ended: &NewUserByEndedSession,
        new_expiries: &HashMap<String, u64>,
    ) {
        self.sockets.renew_sessions(new_expiries);
        for (session, user) in ended {
            let mut gone = Vec::from_iter(self.sockets.keys_of_session(session));
            gone.retain(|key| {
                user.is_none() || user.as_deref() != self.sockets[key.index].user.as_deref()
            });
            for key in gone {
                self.disconnect_logged_out_socket(key);
            }
        }
        let ended = ended
            .iter()
            .map(|(session, user)| (session.clone(), user.clone()));
        self.sockets.remember_ended_sessions(ended);
    }
}

//! Applies the end or renewal of sessions to a shard's sockets.

use std::{collections::HashMap, sync::Arc};

use super::ShardState;
use crate::shard::{sockets::Socket, target::NewUserByEndedSession};

impl ShardState {
    /// Disconnects a user's sockets in the given sessions, and returns their number.
    pub(crate) fn disconnect_session_sockets(&mut self, user: &str, sessions: &[String]) -> usize {
        let has_ended = |session: &Arc<str>| sessions.iter().any(|ended| **ended == **session);
        let ended = self.sockets.keys_matching(|_, socket| {
            socket.user.as_deref() == Some(user) && socket.session.as_ref().is_some_and(has_ended)
        });
        for key in &ended {
            self.disconnect_logged_out_socket(*key);
        }
        let sessions = sessions.iter().map(|session| (session.clone(), None));
        self.sockets.remember_ended_sessions(sessions);
        ended.len()
    }

    /// Applies `new_expiries`, and disconnects the sockets of `ended` sessions unless they belong
    /// to the session's new user.
    pub(crate) fn apply_session_changes(
        &mut self,
        ended: &NewUserByEndedSession,
        new_expiries: &HashMap<String, u64>,
    ) {
        self.sockets.renew_sessions(new_expiries);
        let is_gone = |_, socket: &Socket| {
            let session = socket.session.as_deref();
            let owner = session.and_then(|session| ended.get(session));
            owner.is_some_and(|user| user.is_none() || user.as_deref() != socket.user.as_deref())
        };
        for key in self.sockets.keys_matching(is_gone) {
            self.disconnect_logged_out_socket(key);
        }
        let ended = ended
            .iter()
            .map(|(session, user)| (session.clone(), user.clone()));
        self.sockets.remember_ended_sessions(ended);
    }
}

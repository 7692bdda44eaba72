//! Applies the end or renewal of sessions to a shard's sockets.

use std::collections::{HashMap, HashSet};

use super::ShardState;
use crate::shard::target::NewUserByEndedSession;

impl ShardState {
    /// Disconnects a user's sockets in the given sessions, and returns their number.
    pub(crate) fn disconnect_session_sockets(&mut self, user: &str, sessions: &[String]) -> usize {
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

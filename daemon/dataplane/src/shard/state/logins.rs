//! Expires, rechecks, renews and revokes the logins of a shard's sockets.

use std::collections::HashMap;

use tidings_common::claims::Claims;
use tidings_protocol::reason::Reason;

use super::ShardState;
use crate::{login::Login, shard::keys::SocketKey};

impl ShardState {
    /// Disconnects the sockets whose external login precedes a logout of their user or device.
    pub(crate) fn disconnect_revoked_logins(&mut self, logout_ms_by_user: &HashMap<String, u64>) {
        let revoked = self.sockets.keys_matching(|_, socket| {
            let (login, user) = (socket.login.as_deref(), socket.user.as_deref());
            login.is_some_and(|it| it.is_revoked(user, |key| logout_ms_by_user.get(key).copied()))
        });
        for key in revoked {
            self.disconnect_logged_out_socket(key);
        }
    }

    /// Gives the sockets of these sessions their new claims.
    pub(crate) fn replace_session_claims(&mut self, claims_by_session: &HashMap<String, Claims>) {
        let handler = self.data_plane.client_handler.clone();
        let is_listed = |session: &str| claims_by_session.contains_key(session);
        let sockets = &self.sockets;
        for key in sockets.keys_matching(|_, it| it.session.as_deref().is_some_and(is_listed)) {
            if let Some(socket) = self.sockets.get_mut(key)
                && let Some(claims) = socket.session.as_deref().map(|it| &claims_by_session[it])
                && socket.set_login(Login::for_session(claims.clone()), &*handler)
            {
                self.write_recovery_record(key);
            }
            // A failure to write the record closes the socket.
            if self.sockets.get_mut(key).is_some() {
                self.call_handler(key.index, |context| handler.on_claims_changed(context));
            }
        }
    }

    /// Closes the transports of expired logins, and starts the checks that are due.
    pub(super) fn sweep_external_logins(&mut self, now_ms: u64) {
        let due = self.sockets.keys_matching(|_, socket| {
            socket.external_login().is_some_and(|login| {
                let recheck_ms = login.recheck.as_ref().map(|it| it.due_at_ms);
                login
                    .expires_at_ms
                    .into_iter()
                    .chain(recheck_ms)
                    .any(|at| at <= now_ms)
            })
        });
        let handler = self.data_plane.client_handler.clone();
        for key in due {
            let Some(socket) = self.sockets.get_mut(key) else {
                continue;
            };
            let Some(Login::External(login)) = socket.login.as_deref_mut() else {
                continue;
            };
            if login.expires_at_ms.is_some_and(|at| at <= now_ms) {
                self.expire_login(key);
            } else if let Some(recheck) = &mut login.recheck {
                recheck.due_at_ms = now_ms.saturating_add(recheck.retry_delay_ms);
                self.call_handler(key.index, |context| handler.on_login_recheck_due(context));
            }
        }
    }

    /// Replaces a socket's login, or disconnects it if the user has logged out since the check.
    pub(super) fn renew_login(&mut self, key: SocketKey, login: Box<Login>) {
        let socket = &mut self.sockets[key.index];
        let store = self.data_plane.recovery_service.store();
        if login.is_revoked(socket.user.as_deref(), |key| store.user_revoked_at_ms(key)) {
            return self.disconnect_logged_out_socket(key);
        }
        if socket.set_login(Some(login), &*self.data_plane.client_handler) {
            self.write_recovery_record(key);
        }
    }

    /// Closes a socket's transport. Unlike after a DISCONNECT, the client reconnects by itself, and
    /// recovers.
    pub(super) fn expire_login(&mut self, key: SocketKey) {
        self.close_connection(self.sockets[key.index].connection_key, Reason::LoginExpired);
    }
}

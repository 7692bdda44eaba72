//! Expires, rechecks, renews and revokes the logins of a shard's sockets.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use tidings_common::{claims::Claims, clock::now_ms};
use tidings_protocol::{frame::Frame, reason::Reason};

use super::ShardState;
use crate::{
    login::{Login, user_of_logout_key},
    shard::keys::SocketKey,
    transport::sse::LOGOUT_PACKET,
};

impl ShardState {
    /// Disconnects the sockets whose external login precedes a logout of their user or device.
    pub(crate) fn disconnect_revoked_logins(&mut self, logout_ms_by_user: &HashMap<String, u64>) {
        let mut revoked: HashSet<_> = logout_ms_by_user
            .keys()
            .flat_map(|key| self.sockets.keys_of_user(user_of_logout_key(key)))
            .collect();
        revoked.retain(|key| {
            let socket = &self.sockets[key.index];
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
        let changed: Vec<_> = claims_by_session
            .keys()
            .flat_map(|session| self.sockets.keys_of_session(session))
            .collect();
        for key in changed {
            if let Some(socket) = self.sockets.get_mut(key)
                && let Some(claims) = socket.session.as_deref().map(|it| &claims_by_session[it])
                && self
                    .sockets
                    .set_login(key.index, Login::for_session(claims.clone()), &*handler)
            {
                self.write_recovery_record(key);
            }
            // A failure to write the record closes the socket.
            if self.sockets.get_mut(key).is_some() {
                self.call_handler(key.index, |context| handler.on_claims_changed(context));
            }
        }
    }

    /// Ends the sessions and logins that have expired, and starts the checks that are due.
    pub(super) fn handle_due_logins(&mut self, now_ms: u64) {
        let has_passed = |at_ms: Option<u64>| at_ms.is_some_and(|at| at <= now_ms);
        let handler = self.data_plane.client_handler.clone();
        for key in self.sockets.due_logins(now_ms) {
            let Some(socket) = self.sockets.get(key) else {
                continue;
            };
            if has_passed(socket.session_expires_at_ms) {
                self.handle_session_expiry(key, now_ms);
            } else if has_passed(socket.external_login().and_then(|it| it.expires_at_ms)) {
                self.expire_login(key);
            } else {
                self.sockets.postpone_login_recheck(key.index, now_ms);
                self.call_handler(key.index, |context| handler.on_login_recheck_due(context));
            }
        }
    }

    /// Checks the logins of these users' sockets now, as far as the application has confirmed them.
    pub(crate) fn recheck_logins(&mut self, users: &[Arc<str>]) {
        let handler = self.data_plane.client_handler.clone();
        let keys = users.iter().flat_map(|it| self.sockets.keys_of_user(it));
        for key in Vec::from_iter(keys) {
            let login = self.sockets.get(key).and_then(|it| it.external_login());
            if login.is_some_and(|it| it.recheck.is_some()) {
                self.sockets.advance_login_recheck(key.index, now_ms());
                self.call_handler(key.index, |context| handler.on_login_recheck_due(context));
            }
        }
    }

    /// Replaces a socket's login, or disconnects it if the user has logged out since the check.
    pub(super) fn renew_login(&mut self, key: SocketKey, login: Box<Login>) {
        let socket = &self.sockets[key.index];
        let store = self.data_plane.recovery_service.store();
        if login.is_revoked(socket.user.as_deref(), |key| store.user_revoked_at_ms(key)) {
            return self.disconnect_logged_out_socket(key);
        }
        if self
            .sockets
            .set_login(key.index, Some(login), &*self.data_plane.client_handler)
        {
            self.write_recovery_record(key);
        }
    }

    /// Disconnects a socket whose login has ended. A client that is still connecting retries
    /// instead, and so learns why it is refused. A stream whose session has expired may resume.
    pub(super) fn disconnect_logged_out_socket(&mut self, key: SocketKey) {
        let Some(socket) = self.sockets.get(key) else {
            return;
        };
        if !socket.is_connected() {
            self.close_connection(socket.connection_key, Reason::Unavailable);
        } else if !socket.is_sse {
            self.disconnect_socket(key, false);
        } else if socket
            .session_expires_at_ms
            .is_some_and(|at| at <= now_ms())
        {
            self.expire_login(key);
        } else {
            self.log_out_stream(key);
        }
    }

    /// Ends a stream, and exempts the one retry of its `EventSource` from the address's limit.
    fn log_out_stream(&mut self, key: SocketKey) {
        if let Some(connection) = self.connections.get(self.sockets[key.index].connection_key) {
            let recovery = &self.data_plane.recovery_service;
            recovery
                .reconnect_limit_exemptions()
                .grant_exemption(connection.handshake().ip, recovery.recovery_window());
        }
        self.send_disconnect(key, Frame::text(LOGOUT_PACKET));
    }

    /// Closes a socket's transport. Unlike after a DISCONNECT, the client reconnects by itself, and
    /// recovers.
    pub(super) fn expire_login(&mut self, key: SocketKey) {
        self.close_connection(self.sockets[key.index].connection_key, Reason::LoginExpired);
    }
}

//! Expires, rechecks, renews and revokes the logins of a shard's sockets.

use std::{collections::HashMap, sync::Arc};

use super::ShardState;
use crate::{
    claims::Claims, clock::now_ms, handler::AdmittedClient, login::Login, protocol::reason::Reason,
    shard::keys::SocketKey,
};

impl ShardState {
    /// Disconnects the sockets whose external login precedes a logout of their user or device.
    pub(crate) fn disconnect_revoked_logins(&mut self, logout_ms_by_user: &HashMap<String, u64>) {
        let revoked = self.sockets.keys_matching(|_, socket| {
            let login = socket.external_login().zip(socket.user.as_deref());
            login.is_some_and(|(it, user)| {
                it.is_revoked_by(it.last_logout_ms(user, |key| logout_ms_by_user.get(key).copied()))
            })
        });
        for key in revoked {
            self.disconnect_socket(key, false);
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
            {
                self.set_login(key, Login::for_session(claims.clone()));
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
        if self.is_login_revoked(self.sockets[key.index].user.as_deref(), &login) {
            return self.disconnect_socket(key, false);
        }
        self.set_login(key, Some(login));
    }

    fn set_login(&mut self, key: SocketKey, login: Option<Box<Login>>) {
        let (socket, handler) = (
            &mut self.sockets[key.index],
            &self.data_plane.client_handler,
        );
        socket.login = login;
        let user = socket.logged_in_user().map(str::to_owned);
        let (namespace, login) = (&socket.namespace_name, socket.login.as_deref());
        if socket.join_log.end_assignments(|room| {
            handler.is_room_permitted(namespace, user.as_deref(), login, room)
        }) {
            self.write_recovery_record(key);
        }
    }

    /// Closes a socket's transport. Unlike after a DISCONNECT, the client reconnects by itself, and
    /// recovers.
    pub(super) fn expire_login(&mut self, key: SocketKey) {
        self.close_connection(self.sockets[key.index].connection_key, Reason::LoginExpired);
    }

    /// Returns whether a client's login ended, or lost claims, while it was being admitted.
    pub(super) fn is_admission_outdated(&self, admission: &AdmittedClient) -> bool {
        let store = self.data_plane.recovery_service.store();
        let has_changed = match admission.login.as_deref() {
            Some(Login::Session(claims)) => {
                let session = admission.session_id.as_deref();
                let session = session.and_then(|id| store.cached_session(id));
                session.is_some_and(|it| Claims::from_json(it.claims) != *claims)
            }
            Some(login) => self.is_login_revoked(admission.user.as_deref(), login),
            None => false,
        };
        has_changed || self.sockets.has_session_ended(admission)
    }

    /// Notes a join in the socket's log, if a recovery or a renewal will need it.
    pub(super) fn log_join(&mut self, key: SocketKey, room: &Arc<str>) {
        let Some(socket) = self.sockets.get_mut(key) else {
            return;
        };
        let can_recover = socket.has_recovery_record();
        if !can_recover && socket.login.is_none() && socket.session.is_none() {
            return;
        }
        let (user, login) = (socket.logged_in_user(), socket.login.as_deref());
        let handler = &self.data_plane.client_handler;
        let is_assigned = !handler.is_room_permitted(&socket.namespace_name, user, login, room);
        if can_recover || is_assigned {
            socket.join_log.record_join(room, now_ms(), is_assigned);
        }
    }

    fn is_login_revoked(&self, user: Option<&str>, login: &Login) -> bool {
        let store = self.data_plane.recovery_service.store();
        login.as_external().zip(user).is_some_and(|(it, user)| {
            it.is_revoked_by(it.last_logout_ms(user, |key| store.user_revoked_at_ms(key)))
        })
    }
}

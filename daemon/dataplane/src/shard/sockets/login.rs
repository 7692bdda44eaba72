//! The logins of sockets, and the log of the rooms that they have joined and lost.

use std::{sync::Arc, time::Duration};

use tidings_common::{claims::Claims, clock::now_ms};
use tidings_storage::Store;

use super::{Socket, SocketTable};
use crate::{
    handler::{AdmittedClient, ApplicationHandler},
    login::Login,
    shard::keys::SocketKey,
};

/// How much longer than the recovery window a loss is kept. The window starts only when a dead
/// connection is noticed.
const RETENTION_MARGIN: Duration = Duration::from_secs(5 * 60);

impl Socket {
    /// Replaces the login. Returns whether the recovery record must be rewritten.
    pub(crate) fn set_login(
        &mut self,
        login: Option<Box<Login>>,
        handler: &dyn ApplicationHandler,
    ) -> bool {
        self.login = login;
        let user = self.logged_in_user().map(str::to_owned);
        let (namespace, login) = (&self.namespace_name, self.login.as_deref());
        self.join_log.end_assignments(|room| {
            handler.is_room_permitted(namespace, user.as_deref(), login, room)
        })
    }
}

impl SocketTable {
    /// Returns whether a client's login ended, or lost claims, while it was being admitted.
    pub(crate) fn is_admission_outdated(&self, admission: &AdmittedClient, store: &Store) -> bool {
        let has_changed = match admission.login.as_deref() {
            Some(Login::Session(claims)) => {
                let session = admission.session_id.as_deref();
                let session = session.and_then(|id| store.cached_session(id));
                session.is_some_and(|it| Claims::from_json(it.claims) != *claims)
            }
            Some(login) => login.is_revoked(admission.user.as_deref(), |key| {
                store.user_revoked_at_ms(key)
            }),
            None => false,
        };
        has_changed || self.has_session_ended(admission)
    }

    /// Notes a join in the socket's log, if a recovery or a renewal will need it.
    pub(crate) fn log_join(
        &mut self,
        key: SocketKey,
        room: &Arc<str>,
        handler: &dyn ApplicationHandler,
    ) {
        let Some(socket) = self.get_mut(key) else {
            return;
        };
        let can_recover = socket.has_recovery_record();
        if !can_recover && socket.login.is_none() && socket.session.is_none() {
            return;
        }
        let (user, login) = (socket.logged_in_user(), socket.login.as_deref());
        let is_assigned = !handler.is_room_permitted(&socket.namespace_name, user, login, room);
        if can_recover || is_assigned {
            socket.join_log.record_join(room, now_ms(), is_assigned);
        }
    }

    /// Forgets the losses of rooms that no recovery can need any more.
    pub(crate) fn forget_old_losses(&mut self, key: SocketKey, recovery_window: Duration) {
        let retention_ms = (recovery_window + RETENTION_MARGIN).as_millis() as u64;
        if let Some(socket) = self.get_mut(key) {
            socket
                .join_log
                .forget_losses_before(now_ms().saturating_sub(retention_ms));
        }
    }
}

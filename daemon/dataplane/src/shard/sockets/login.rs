//! The logins of sockets, and the log of the rooms that they have joined and lost.

use std::{collections::BTreeSet, time::Duration};

use tidings_common::{claims::Claims, clock::now_ms, random};
use tidings_storage::Store;

use super::{Socket, SocketTable};
use crate::{
    handler::{AdmittedClient, ApplicationHandler},
    login::Login,
    shard::keys::{SocketIndex, SocketKey},
};

/// How much longer than the recovery window a loss is kept. The window starts only when a dead
/// connection is noticed.
const RETENTION_MARGIN: Duration = Duration::from_secs(5 * 60);

impl Socket {
    /// Returns when the session or login next expires or must be checked, in Unix milliseconds.
    pub(super) fn login_deadline_ms(&self) -> Option<u64> {
        let login = self.external_login();
        let deadlines = [
            self.session_expires_at_ms,
            login.and_then(|it| it.expires_at_ms),
            login.and_then(|it| Some(it.recheck.as_ref()?.due_at_ms)),
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl SocketTable {
    /// Replaces a socket's login. Returns whether the recovery record must be rewritten.
    pub(crate) fn set_login(
        &mut self,
        index: SocketIndex,
        login: Option<Box<Login>>,
        handler: &dyn ApplicationHandler,
    ) -> bool {
        let has_other_device = self[index].login.as_deref().and_then(Login::device_key)
            != login.as_deref().and_then(Login::device_key);
        self.update_login(index, |socket| socket.login = login);
        let socket = &mut self[index];
        let user = socket.logged_in_user().map(str::to_owned);
        let (namespace, login) = (&socket.namespace_name, socket.login.as_deref());
        socket.join_log.end_assignments(|room| {
            handler.is_room_permitted(namespace, user.as_deref(), login, room, None)
        }) || has_other_device
    }

    /// Schedules another check of a login, in case the one that starts now has no result.
    pub(crate) fn postpone_login_recheck(&mut self, index: SocketIndex, now_ms: u64) {
        self.update_login(index, |socket| {
            if let Some(Login::External(login)) = socket.login.as_deref_mut()
                && let Some(recheck) = &mut login.recheck
            {
                recheck.due_at_ms = now_ms.saturating_add(recheck.retry_delay_ms);
            }
        });
    }

    /// Brings a login's next check forward, in case an extra one that starts now has no result. The
    /// random delay spreads the retries after the removal of many users.
    pub(crate) fn advance_login_recheck(&mut self, index: SocketIndex, now_ms: u64) {
        self.update_login(index, |socket| {
            if let Some(Login::External(login)) = socket.login.as_deref_mut()
                && let Some(recheck) = &mut login.recheck
            {
                let delay_ms = u64::from_ne_bytes(random::bytes()) % (recheck.retry_delay_ms + 1);
                recheck.due_at_ms = recheck.due_at_ms.min(now_ms + delay_ms);
            }
        });
    }

    /// Returns the sockets whose session or login has expired or must be checked.
    pub(crate) fn due_logins(&self, now_ms: u64) -> Vec<SocketKey> {
        debug_assert_eq!(self.login_deadlines, self.scan_login_deadlines());
        let due = self.login_deadlines.range(..=(now_ms, SocketIndex::MAX));
        due.map(|(_, index)| self.key_of(*index)).collect()
    }

    /// Changes a socket's login or the expiry of its session.
    pub(super) fn update_login(&mut self, index: SocketIndex, update: impl FnOnce(&mut Socket)) {
        let before = self[index].login_deadline_ms();
        update(&mut self[index]);
        self.move_login_deadline(index, before, self[index].login_deadline_ms());
    }

    pub(super) fn move_login_deadline(
        &mut self,
        index: SocketIndex,
        from: Option<u64>,
        to: Option<u64>,
    ) {
        if let Some(at_ms) = from {
            self.login_deadlines.remove(&(at_ms, index));
        }
        if let Some(at_ms) = to {
            self.login_deadlines.insert((at_ms, index));
        }
    }

    fn scan_login_deadlines(&self) -> BTreeSet<(u64, SocketIndex)> {
        self.iter()
            .filter_map(|(index, it)| Some((it.login_deadline_ms()?, index)))
            .collect()
    }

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

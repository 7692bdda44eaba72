//! Applies an address's limit to guests and sessions on a node that also takes token logins.

use std::time::Duration;

use tidings_protocol::reason::Reason;

use super::AdmissionResult;
use crate::{
    handler::AdmittedClient,
    recovery::socket_state::RecoveryStartMode,
    shard::{
        keys::ConnectionKey,
        metrics::ConnectOutcome,
        state::{ShardState, cell::ShardStateCell},
    },
};

/// Time for which a client above its address's limit waits, and counts against the flood limit.
const REJECTION_DELAY: Duration = Duration::from_secs(10);

impl ShardState {
    /// Restores the deadline of a connection that has cancelled its CONNECT before any login.
    pub(super) fn close_soon_if_awaiting_login(&mut self, key: ConnectionKey) {
        let (connection, limits) = (self.connections.get_mut(key), &self.data_plane.limits);
        if connection.is_some_and(|it| it.handshake_quota(limits).is_awaiting_login()) {
            self.connections
                .schedule_close_after_rejection(key, &mut self.timers);
        }
    }

    /// Counts a new guest or session against its address, and returns whether that has failed.
    pub(super) fn exceeds_address_limit(
        &mut self,
        key: ConnectionKey,
        outcome: &AdmissionResult,
    ) -> bool {
        let (Ok((admission, start)), Some(connection)) = (outcome, self.connections.get_mut(key))
        else {
            return false;
        };
        external_user(admission).is_none()
            && !matches!(start, RecoveryStartMode::ResumeFromRecord(_))
            && !connection
                .handshake_quota(&self.data_plane.limits)
                .try_move_to_address()
    }
}

/// Waits, and then closes a connection unless another namespace has admitted it.
/// Returns `None` if it has closed.
///
/// Clients reset their backoff after a successful handshake. If they were rejected at once, the
/// retries of a few guests would exhaust the flood limit, and lock out the address's users.
pub(super) async fn delay_rejection(state: &ShardStateCell, key: ConnectionKey) -> Option<()> {
    state
        .borrow_mut()
        .connections
        .get_mut(key)?
        .on_admission_started();
    tokio::time::sleep(REJECTION_DELAY).await;
    let state = &mut *state.borrow_mut();
    let connection = state.connections.get_mut(key)?;
    let mut quota = connection.handshake_quota(&state.data_plane.limits);
    if !quota.is_awaiting_login() {
        return Some(());
    }
    quota.mark_over_limit();
    state
        .metrics
        .record_connect_outcome(ConnectOutcome::Deferred);
    state.close_connection(key, Reason::RateLimited);
    None
}

/// Returns the user of a token or forward login.
pub(super) fn external_user(admission: &AdmittedClient) -> Option<&str> {
    admission
        .login
        .as_ref()?
        .as_external()
        .and(admission.user.as_deref())
}

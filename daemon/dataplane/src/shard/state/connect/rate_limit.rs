//! Applies an address's limit to a CONNECT, once its login is known.

use std::time::Duration;

use tidings_protocol::reason::Reason;

use super::AdmissionResult;
use crate::{
    handler::AdmittedClient,
    ids::is_anonymous,
    recovery::socket_state::RecoveryStartMode,
    shard::{
        keys::ConnectionKey,
        metrics::ConnectOutcome,
        state::{ShardState, cell::ShardStateCell},
    },
};

/// Time for which a client above its address's limit waits, and counts against the flood limit.
const REJECTION_DELAY: Duration = Duration::from_secs(10);

/// Takes a valid login off its address's limit after a restart, as if the client had recovered.
pub(super) fn exempt_login_after_restart(
    state: &mut ShardState,
    key: ConnectionKey,
    outcome: &AdmissionResult,
) {
    let Ok((admission, start)) = outcome else {
        return;
    };
    let plane = &state.data_plane;
    let exemptions = plane.recovery_service.reconnect_limit_exemptions();
    if let Some(user) = admission.user.as_ref().filter(|it| !is_anonymous(it))
        && !matches!(start, RecoveryStartMode::ResumeFromRecord(_))
        && !(external_user(admission).is_some() && plane.limits.has_flood_limit())
        && let Some(connection) = state.connections.get_mut(key)
        && !connection.is_exempt_from_handshake_limit()
        && exemptions.try_exempt_login(user)
    {
        connection.refund_handshake_quota(&plane.limits);
    }
}

/// Returns whether a CONNECT has admitted a new guest or session, which counts against its address.
pub(super) fn counts_against_address(outcome: &AdmissionResult) -> bool {
    outcome.as_ref().is_ok_and(|(admission, start)| {
        external_user(admission).is_none()
            && !matches!(start, RecoveryStartMode::ResumeFromRecord(_))
    })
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

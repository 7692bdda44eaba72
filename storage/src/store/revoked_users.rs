//! The time of each user's last logout from all sessions, readable without a call to the storage
//! thread. Tokens are not stored, so this is what a connecting client's token is checked against.

use std::collections::HashMap;

use parking_lot::RwLock;

use crate::embedded::revocations::Revocation;

/// Estimated memory of one user, with an id of typical length.
const ENTRY_BYTES: usize = 128;

/// A copy of the user-wide revocations.
pub(super) struct RevokedUsers(RwLock<HashMap<String, Logout>>);

/// The latest times among a user's revocations.
#[derive(Default)]
struct Logout {
    revoked_ms: u64,
    expires_ms: u64,
}

impl RevokedUsers {
    pub(super) fn new(stored: impl Iterator<Item = Revocation>) -> Self {
        let users = Self(RwLock::default());
        stored.for_each(|revocation| users.record(&revocation));
        users
    }

    /// Records a revocation, if it is user-wide. Called before the row is written, so that access
    /// is withdrawn even if the write fails.
    pub(super) fn record(&self, revocation: &Revocation) {
        if revocation.session_id.is_none() {
            let mut users = self.0.write();
            let logout = users.entry(revocation.user.clone()).or_default();
            logout.revoked_ms = logout.revoked_ms.max(revocation.revoked_ms);
            logout.expires_ms = logout.expires_ms.max(revocation.expires_ms);
        }
    }

    /// Forgets a user whose row has expired, unless a later revocation is about to be written.
    pub(super) fn remove_if_expired(&self, user: &str, now_ms: u64) {
        let mut users = self.0.write();
        if users.get(user).is_some_and(|it| it.expires_ms <= now_ms) {
            users.remove(user);
            let capacity = 2 * users.len();
            users.shrink_to(capacity);
        }
    }

    pub(super) fn revoked_at_ms(&self, user: &str) -> Option<u64> {
        let users = self.0.read();
        users.get(user).map(|logout| logout.revoked_ms)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.0.read().len() * ENTRY_BYTES
    }
}

//! The time of each user's last logout from all sessions, readable without a call to the storage
//! thread. Tokens are not stored, so this is what a connecting client's token is checked against.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

use crate::embedded::revocations::Revocation;

/// A copy of the user-wide revocations.
pub(super) struct RevokedUsers(RwLock<HashMap<String, u64>>);

impl RevokedUsers {
    pub(super) fn new(stored: impl Iterator<Item = (String, u64)>) -> Self {
        Self(RwLock::new(stored.collect()))
    }

    /// Records a revocation, if it is user-wide. Called before the row is written, so that access
    /// is withdrawn even if the write fails.
    pub(super) fn record(&self, revocation: &Revocation) {
        if revocation.session_id.is_none() {
            let mut users = self.0.write().unwrap_or_else(PoisonError::into_inner);
            let revoked_ms = users.entry(revocation.user.clone()).or_default();
            *revoked_ms = revocation.revoked_ms.max(*revoked_ms);
        }
    }

    pub(super) fn revoked_at_ms(&self, user: &str) -> Option<u64> {
        let users = self.0.read().unwrap_or_else(PoisonError::into_inner);
        users.get(user).copied()
    }
}

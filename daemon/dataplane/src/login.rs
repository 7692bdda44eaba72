//! PURE: what a socket's login says beyond its user and session: its claims and its lifetime.

mod grants;
mod join_log;
mod member_states;
mod past_rooms;
mod removal_log;

use std::{fmt, sync::Arc};

pub use grants::Grantor;
pub(crate) use join_log::JoinRow;
pub use join_log::{JoinLog, LossReason};
pub(crate) use member_states::MemberState;
pub use member_states::MemberStates;
pub(crate) use past_rooms::ReceivedRange;
pub(crate) use removal_log::RemovalLog;
pub use removal_log::RequestTicket;
use tidings_common::claims::Claims;

/// The event with which a client presents a new token.
pub const REFRESH_EVENT_NAME: &str = "auth:refresh";

/// The login of a socket. A session without claims needs none, which keeps its socket small.
#[derive(Clone, Debug)]
pub enum Login {
    /// The client has not logged in.
    Guest,
    /// A session with these claims.
    Session(Claims),
    /// A token, or a login that the application has confirmed.
    External(ExternalLogin),
}

/// A login that the node does not store.
#[derive(Clone, Debug)]
pub struct ExternalLogin {
    /// The claims of the token, or the application's response.
    pub claims: Claims,
    /// When the login was issued or confirmed, in Unix milliseconds. A later logout revokes it.
    pub issued_at_ms: u64,
    /// The [`device_logout_key`] of a login that names its device.
    pub device_key: Option<Arc<str>>,
    /// When the transport is closed, so that the client returns with a new login.
    pub expires_at_ms: Option<u64>,
    /// Set if the application must confirm the login again from time to time.
    pub recheck: Option<Recheck>,
}

/// The schedule on which a login is checked again.
#[derive(Clone)]
pub struct Recheck {
    /// Time of the next check, in Unix milliseconds.
    pub due_at_ms: u64,
    /// Delay before another check, if one has no result.
    pub retry_delay_ms: u64,
    /// The `Authorization` header to send. A secret: `Debug` does not print it.
    pub authorization: Option<Arc<str>>,
    /// The place of the last check's request among this node's checks and removals.
    pub request_number: u64,
}

impl Login {
    /// Returns the login of a session, if it has claims.
    pub fn for_session(claims: Claims) -> Option<Box<Self>> {
        (!claims.is_absent()).then(|| Box::new(Self::Session(claims)))
    }

    /// Returns the claims, which a guest lacks.
    pub fn claims(&self) -> Option<&Claims> {
        match self {
            Self::Guest => None,
            Self::Session(claims) | Self::External(ExternalLogin { claims, .. }) => Some(claims),
        }
    }

    /// Returns whether the client is a guest.
    pub fn is_guest(&self) -> bool {
        matches!(self, Self::Guest)
    }

    /// Returns the details of an external login.
    pub fn as_external(&self) -> Option<&ExternalLogin> {
        match self {
            Self::External(login) => Some(login),
            Self::Guest | Self::Session(_) => None,
        }
    }

    /// Returns the schedule of a login that the application has confirmed, and can confirm again.
    pub fn recheck(&self) -> Option<&Recheck> {
        self.as_external()?.recheck.as_ref()
    }

    /// Returns the [`device_logout_key`] of a login that names its device.
    pub(crate) fn device_key(&self) -> Option<&str> {
        self.as_external()?.device_key.as_deref()
    }

    /// Returns whether this is an external login that precedes a logout of `user` or of its device.
    /// `look_up` returns the last logout by key.
    pub(crate) fn is_revoked(
        &self,
        user: Option<&str>,
        look_up: impl FnMut(&str) -> Option<u64>,
    ) -> bool {
        let login = self.as_external().zip(user);
        login.is_some_and(|(it, user)| it.is_revoked_by(it.last_logout_ms(user, look_up)))
    }
}

impl ExternalLogin {
    /// Returns the last logout of the user or of this login's device, given the last one by key.
    pub fn last_logout_ms(
        &self,
        user: &str,
        mut look_up: impl FnMut(&str) -> Option<u64>,
    ) -> Option<u64> {
        look_up(user).max(self.device_key.as_deref().and_then(look_up))
    }

    /// Returns whether the last logout, if any, revokes this login.
    pub fn is_revoked_by(&self, logout_ms: Option<u64>) -> bool {
        logout_ms.is_some_and(|logout_ms| self.issued_at_ms <= logout_ms)
    }
}

/// Returns the key under which the logout of one device is stored.
///
/// It is a user id that no user can have, so the logout is replicated, merged and swept like that of
/// a user.
pub fn device_logout_key(user: &str, device: &str) -> Arc<str> {
    format!("{user}\u{1}{device}").into()
}

/// Returns whether a revocation's user is a [`device_logout_key`].
pub(crate) fn is_device_logout_key(user: &str) -> bool {
    user.contains('\u{1}')
}

/// Returns the user of a [`device_logout_key`], or `key` itself if it is a user.
pub(crate) fn user_of_logout_key(key: &str) -> &str {
    key.split_once('\u{1}').map_or(key, |(user, _)| user)
}

impl fmt::Debug for Recheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recheck")
            .field("due_at_ms", &self.due_at_ms)
            .finish_non_exhaustive()
    }
}

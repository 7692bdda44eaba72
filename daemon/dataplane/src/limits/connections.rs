//! Decides which rate limit a new connection counts against.
//!
//! A handshake precedes its credentials. If token logins are limited per user, it first counts
//! against its address's flood limit. A token or forward login then moves it to the user's limit,
//! and a guest or session to the address's ordinary limit. A failed login stays where it is.
//!
//! The flood limit also counts a connection's further CONNECTs until one succeeds.

use std::net::IpAddr;

use tidings_common::rejection_log::{Cause, log_rejection};

use super::{LimitKind, RateLimiter, RetryAfter, try_count_request, window::WINDOW_MS};

/// Attempts per address and window that have failed, or are still logging in.
const FLOOD_LIMIT: u32 = 500;
/// Rejected connections per user and window that do not count against their address.
const MAX_REFUNDED_REJECTIONS: u32 = 600;

/// Whether a connection counts against a rate limit of its IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeLimitStatus {
    /// The handshake, and each CONNECT after the first, count against the flood limit.
    AwaitingLogin {
        /// Number of CONNECTs so far.
        connect_count: u8,
    },
    /// The handshake counts against the ordinary limit.
    Counted,
    /// The handshake does not count, because it was refunded or there is no limit.
    Exempt,
    /// The limit was reached; the connection may stay only if it recovers or counts for a user.
    OverLimitUnlessRecovering,
}

/// A connection's handshake, borrowed to move it between the limits.
pub(crate) struct HandshakeQuota<'a> {
    pub(crate) limits: &'a RateLimiter,
    pub(crate) status: &'a mut HandshakeLimitStatus,
    pub(crate) ip: IpAddr,
    /// Time since the handshake.
    pub(crate) age_ms: u64,
    pub(crate) now_ms: u64,
}

impl RateLimiter {
    /// Returns whether handshakes count against the flood limit, and token logins against their user.
    pub fn has_flood_limit(&self) -> bool {
        self.rules().connections_per_user.is_some()
    }

    /// Counts a handshake whose credentials are not known yet.
    pub fn try_admit_handshake(
        &self,
        ip: IpAddr,
        now_ms: u64,
    ) -> Result<HandshakeLimitStatus, RetryAfter> {
        if !self.has_flood_limit() {
            self.try_count_handshake(ip, now_ms)?;
            return Ok(HandshakeLimitStatus::Counted);
        }
        self.try_count_attempt(ip, now_ms)?;
        Ok(HandshakeLimitStatus::AwaitingLogin { connect_count: 0 })
    }

    fn try_count_attempt(&self, ip: IpAddr, now_ms: u64) -> Result<(), RetryAfter> {
        try_count_request(&self.0.flood_windows_by_ip, &ip.into(), now_ms, FLOOD_LIMIT)
            .inspect_err(|_| self.record_rejection(LimitKind::Handshakes))
    }
}

impl HandshakeQuota<'_> {
    /// Counts a CONNECT, and returns whether it may be checked. Otherwise, every connection of a
    /// flood could try many tokens.
    pub(crate) fn try_count_connect(&mut self) -> bool {
        let HandshakeLimitStatus::AwaitingLogin { connect_count } = self.status else {
            return true;
        };
        let is_allowed =
            *connect_count == 0 || self.limits.try_count_attempt(self.ip, self.now_ms).is_ok();
        *connect_count = connect_count.saturating_add(is_allowed.into());
        is_allowed
    }

    /// Moves the handshake to its final limit, and returns whether the connection may stay.
    /// `external_user` is the user of a token or forward login.
    pub(crate) fn settle(&mut self, external_user: Option<&str>) -> bool {
        match (
            *self.status,
            external_user.zip(self.limits.rules().connections_per_user),
        ) {
            (HandshakeLimitStatus::Exempt, _) => true,
            (_, Some((user, limit))) => self.try_move_to_user(user, limit),
            (HandshakeLimitStatus::OverLimitUnlessRecovering, None) => false,
            (_, None) => self.try_move_to_address(),
        }
    }

    /// Moves the handshake to the ordinary limit if it awaits a login. Returns `false` if that
    /// limit is reached.
    pub(crate) fn try_move_to_address(&mut self) -> bool {
        if self.is_awaiting_login() {
            if self
                .limits
                .try_count_handshake(self.ip, self.now_ms)
                .is_err()
            {
                return false;
            }
            self.refund();
            *self.status = HandshakeLimitStatus::Counted;
        }
        true
    }

    /// Returns whether no CONNECT has been admitted, so that the flood limit applies.
    pub(crate) fn is_awaiting_login(&self) -> bool {
        matches!(self.status, HandshakeLimitStatus::AwaitingLogin { .. })
    }

    /// Takes a handshake that the ordinary limit has rejected off the flood limit. Its further
    /// CONNECTs keep counting.
    pub(crate) fn mark_over_limit(&mut self) {
        if let HandshakeLimitStatus::AwaitingLogin { connect_count } = self.status {
            *connect_count = 0;
        }
        self.refund();
        *self.status = HandshakeLimitStatus::OverLimitUnlessRecovering;
    }

    /// Takes the connection off its address's limits.
    pub(crate) fn refund(&mut self) {
        match std::mem::replace(self.status, HandshakeLimitStatus::Exempt) {
            // After one window the hit has expired, and a refund would remove another client's.
            _ if self.age_ms >= WINDOW_MS => {}
            HandshakeLimitStatus::Counted => self.limits.refund_handshake(self.ip, self.now_ms),
            HandshakeLimitStatus::AwaitingLogin { connect_count } => {
                let windows = &self.limits.0.flood_windows_by_ip;
                windows.update_window(&self.ip.into(), |window, _| {
                    (0..connect_count.max(1)).for_each(|_| window.refund_hit(self.now_ms));
                    ((), true)
                });
            }
            HandshakeLimitStatus::Exempt | HandshakeLimitStatus::OverLimitUnlessRecovering => {}
        }
    }

    fn try_move_to_user(&mut self, user: &str, limit: u32) -> bool {
        let (state, now_ms) = (&*self.limits.0, self.now_ms);
        if try_count_request(&state.connection_windows_by_user, user, now_ms, limit).is_ok() {
            self.refund();
            return true;
        }
        self.limits.record_rejection(LimitKind::UserConnections);
        log_rejection(Cause::UserConnectionRate, || user.to_owned());
        // Refund a rejected user too, or one page in a loop would lock out the whole office.
        let rejections = &state.rejected_connection_windows;
        if try_count_request(rejections, user, now_ms, MAX_REFUNDED_REJECTIONS).is_ok() {
            self.refund();
        }
        false
    }
}

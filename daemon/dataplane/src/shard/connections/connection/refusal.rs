//! Keeps a connection open after the node has refused its client, which would otherwise reconnect.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_protocol::{client_library::Retry, frame::Frame, reason::Reason};

use super::Connection;
use crate::shard::{connections::ConnectionTable, keys::ConnectionKey, timers::Timers};

/// Time that a refused client has to read its error, even on a crowded node.
const REFUSAL_GRACE: Duration = Duration::from_secs(2);

/// Minimum time between the handshakes of a client whose close is delayed.
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a connection that stays open only because its client would reconnect.
pub(in crate::shard::connections) struct Refusal {
    /// The time from which a crowded node may close the connection.
    grace_end: Instant,
    /// The CONNECT_ERROR to send at a delayed close.
    final_error: Option<Frame>,
}

impl Connection {
    /// Returns the reaction of the client's library to a close before the reply to its CONNECT.
    pub(crate) fn retry(&self) -> Retry {
        self.handshake.library.retry
    }

    pub(crate) fn is_close_delayed(&self) -> bool {
        self.state_machine.is_close_delayed()
    }

    /// Returns whether the client has let its connect timeout pass without sending a CONNECT.
    pub(crate) fn has_timed_out_without_connect(&self, now: Instant) -> bool {
        self.state_machine.awaits_first_connect() && self.state_machine.has_connect_timed_out(now)
    }

    /// Returns a namespace whose CONNECT is being decided, or `/` if the first CONNECT is to come.
    pub(crate) fn undecided_namespace(&self) -> Option<Arc<str>> {
        let pending = self.connecting_namespaces.first().cloned();
        pending.or_else(|| {
            self.state_machine
                .awaits_first_connect()
                .then(|| "/".into())
        })
    }
}

impl ConnectionTable {
    /// Keeps a connection without any namespace until its refusal timeout.
    pub(crate) fn hold_refused(&mut self, key: ConnectionKey, timers: &mut Timers) {
        self.hold_unused(key, Duration::MAX, timers);
    }

    /// Closes a connection without any namespace soon. Its client has withdrawn its login, and does
    /// not wait for an answer.
    pub(crate) fn close_abandoned(&mut self, key: ConnectionKey, timers: &mut Timers) {
        self.hold_unused(key, REFUSAL_GRACE, timers);
    }

    fn hold_unused(&mut self, key: ConnectionKey, max_timeout: Duration, timers: &mut Timers) {
        let is_unused = |it: &&mut Connection| {
            it.sockets.is_empty() && it.connecting_namespaces.is_empty() && !it.is_close_delayed()
        };
        let Some(connection) = self.get_mut(key).filter(is_unused) else {
            return;
        };
        let timeout = connection
            .options
            .timeouts
            .refusal_timeout()
            .min(max_timeout);
        // Otherwise a client could stay by being refused again and again.
        let grace = match std::mem::replace(&mut connection.was_refused, true) {
            true => Duration::ZERO,
            false => REFUSAL_GRACE.min(timeout),
        };
        let grace_end = Instant::now() + grace;
        let deadline = grace_end.max(connection.opened_at + timeout);
        connection.state_machine.restart_connect_timeout(deadline);
        connection.rearm_timer(key, timers);
        self.refusals.insert(
            key,
            Refusal {
                grace_end,
                final_error: None,
            },
        );
    }

    /// Cancels a young connection's CONNECTs, and closes it once it has reached the minimum age.
    /// Returns `false` if it has that age. The caller must tear down its sockets.
    pub(crate) fn try_delay_close(
        &mut self,
        key: ConnectionKey,
        reason: Reason,
        final_error: Option<Frame>,
        timers: &mut Timers,
    ) -> bool {
        let Some(connection) = self.get_mut(key).filter(|it| it.age() < MIN_RETRY_INTERVAL) else {
            return false;
        };
        let deadline = connection.opened_at + MIN_RETRY_INTERVAL;
        connection.connecting_namespaces = Vec::new();
        connection.state_machine.delay_close(reason, deadline);
        connection.rearm_timer(key, timers);
        self.refusals.insert(
            key,
            Refusal {
                grace_end: deadline,
                final_error,
            },
        );
        true
    }

    pub(crate) fn take_final_error(&mut self, key: ConnectionKey) -> Option<Frame> {
        self.refusals.get_mut(&key)?.final_error.take()
    }

    /// Counts a connection as an ordinary one again, because its client tries another CONNECT.
    pub(crate) fn unmark_refused(&mut self, key: ConnectionKey) {
        self.refusals.remove(&key);
    }

    pub(crate) fn is_refused(&self, key: ConnectionKey) -> bool {
        self.refusals.contains_key(&key)
    }

    pub(crate) fn refused_count(&self) -> usize {
        self.refusals.len()
    }

    /// Returns the refused connections whose clients have had time to read their errors.
    pub(crate) fn refused_past_grace(&self, now: Instant) -> Vec<ConnectionKey> {
        let expired = self.refusals.iter().filter(|(_, it)| it.grace_end <= now);
        expired.map(|(key, _)| *key).collect()
    }
}

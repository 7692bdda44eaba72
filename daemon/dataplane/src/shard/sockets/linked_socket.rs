//! The additional state of a socket in a linked namespace.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;

use crate::{admin_events::TokenBucket, linked_servers::LinkedServers};

/// State of a socket in a linked namespace.
pub(crate) struct LinkedSocket {
    /// The server's `socket.data`.
    pub(crate) server_socket_data: Option<Bytes>,
    /// Whether `data` was restored for a recovered socket.
    pub(super) is_data_restored: bool,
    /// The `pid` that the server issued for its own recovery.
    pub(crate) server_recovery_id: Option<Arc<str>>,
    /// Rate limiter for the client's events, if they are limited.
    rate_limiter: Option<TokenBucket>,
}

impl LinkedSocket {
    /// Creates the state of a new socket. An `events_per_second` of 0 means no limit.
    pub(crate) fn new(events_per_second: u32) -> Self {
        Self {
            server_socket_data: None,
            is_data_restored: false,
            server_recovery_id: None,
            rate_limiter: (events_per_second > 0)
                .then(|| TokenBucket::new(events_per_second, events_per_second, Instant::now())),
        }
    }

    /// Creates the state of a recovered socket, restoring its retained data.
    pub(crate) fn new_recovered(events_per_second: u32, servers: &LinkedServers, id: &str) -> Self {
        let retained = servers.take_retained_socket_data(id);
        Self {
            is_data_restored: retained.is_some(),
            server_socket_data: retained.flatten(),
            ..Self::new(events_per_second)
        }
    }

    /// Counts an event from the client. At the rate limit, returns until when reading must pause.
    pub(crate) fn apply_event_rate_limit(&mut self) -> Option<Instant> {
        self.rate_limiter.as_mut()?.take_one(Instant::now())
    }
}

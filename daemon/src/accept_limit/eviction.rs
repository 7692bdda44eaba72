//! Tracks connections that have not sent anything yet, and evicts the oldest when the
//! listener is full. This keeps idle connections from locking out real callers.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Minimum time that a connection gets to send its first byte before it can be evicted.
const MIN_IDLE_BEFORE_EVICTION: Duration = Duration::from_secs(1);

/// The idle connections of one listener. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub(super) struct IdleConnections(Arc<Mutex<IdleConnectionTable>>);

#[derive(Debug, Default)]
struct IdleConnectionTable {
    last_id: u64,
    /// Accept time and eviction signal of each connection, oldest first.
    connections_by_id: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
}

/// Keeps a connection registered as idle until it is dropped.
#[derive(Debug)]
pub(super) struct IdleConnectionGuard {
    connections: IdleConnections,
    id: u64,
    evict_rx: oneshot::Receiver<()>,
}

impl IdleConnections {
    /// Registers a newly accepted connection.
    pub(super) fn register(&self, now: Instant) -> IdleConnectionGuard {
        let (evict_tx, evict_rx) = oneshot::channel();
        let mut state = self.0.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.connections_by_id.insert(id, (now, evict_tx));
        drop(state);
        IdleConnectionGuard {
            connections: self.clone(),
            id,
            evict_rx,
        }
    }

    /// Evicts the oldest connection, unless it was accepted only recently. Returns whether one was
    /// evicted.
    pub(super) fn evict_oldest(&self, now: Instant) -> bool {
        let mut state = self.0.lock();
        let oldest = state.connections_by_id.first_entry();
        let oldest = oldest.filter(|oldest| {
            now.saturating_duration_since(oldest.get().0) >= MIN_IDLE_BEFORE_EVICTION
        });
        oldest.is_some_and(|oldest| oldest.remove().1.send(()).is_ok())
    }
}

impl IdleConnectionGuard {
    /// Completes when this connection is evicted. Cancel-safe.
    pub(super) async fn wait_for_eviction(&mut self) {
        if (&mut self.evict_rx).await.is_err() {
            std::future::pending().await
        }
        tracing::debug!("closing an idle connection, because its port is at the connection limit");
    }
}

impl Drop for IdleConnectionGuard {
    fn drop(&mut self) {
        self.connections.0.lock().connections_by_id.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn evicts_oldest_idle_connection() {
        let connections = IdleConnections::default();
        let start = Instant::now();
        let (one, mut two) = (connections.register(start), connections.register(start));
        let mut three = connections.register(start + MIN_IDLE_BEFORE_EVICTION);
        drop(one);
        assert!(!connections.evict_oldest(start), "too recent to evict");
        assert!(
            connections.evict_oldest(start + MIN_IDLE_BEFORE_EVICTION)
                && !connections.evict_oldest(start + MIN_IDLE_BEFORE_EVICTION)
        );
        assert!(two.wait_for_eviction().now_or_never().is_some());
        assert!(three.wait_for_eviction().now_or_never().is_none());
        assert!(connections.evict_oldest(start + 2 * MIN_IDLE_BEFORE_EVICTION));
    }
}

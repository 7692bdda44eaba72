//! Counts a socket's numbered requests against the rate limit, by the batch.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tidings_common::clock::now_ms;
use tidings_dataplane::limits::RetryAfter;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of requests that count as one event.
const MAX_BATCH_SIZE: u32 = 100;

/// Number of requests that may arrive during a pause, such as those that were already under way.
const MAX_LATE_REQUESTS: u32 = 200;

/// Number of replayed events that count as one event.
const REPLAYED_EVENTS_PER_UNIT: usize = 500;

/// Number of replays that a socket reads at once. They are counted only afterwards.
const MAX_CONCURRENT_REPLAYS: usize = 4;

/// The state of each connected socket that has sent a numbered request. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Batches(Arc<Mutex<HashMap<Arc<str>, SocketBatch>>>);

#[derive(Default)]
struct SocketBatch {
    number: Option<u32>,
    /// Number of further requests that the batch has paid for.
    credit: u32,
    paused_until_ms: u64,
    /// Number of requests that arrived during the pause.
    late_count: u32,
    /// Replayed events that have not been counted yet.
    replayed_count: usize,
    replay_permits: Option<Arc<Semaphore>>,
    /// Set when a replay exceeds the limit, to stop those that were admitted with it.
    replays_paused_until_ms: u64,
}

impl Batches {
    /// Admits a request, and calls `count` unless its batch has paid for it. Returns `None` if the
    /// client ignores a pause.
    pub(super) fn admit(
        &self,
        socket: &Arc<str>,
        number: Option<u32>,
        now_ms: u64,
        count: impl FnOnce() -> Result<(), RetryAfter>,
    ) -> Option<Result<(), RetryAfter>> {
        let mut sockets = self.0.lock();
        let batch = sockets.entry(socket.clone()).or_default();
        if now_ms < batch.paused_until_ms {
            batch.late_count = batch.late_count.saturating_add(1);
            let remaining = RetryAfter(Duration::from_millis(batch.paused_until_ms - now_ms));
            return (batch.late_count <= MAX_LATE_REQUESTS).then_some(Err(remaining));
        }
        if number.is_some() && number == batch.number && batch.credit > 0 {
            batch.credit -= 1;
            return Some(Ok(()));
        }
        let counted = count();
        match counted {
            Ok(()) if number.is_none() => {}
            Ok(()) => (batch.number, batch.credit) = (number, MAX_BATCH_SIZE - 1),
            Err(wait) => {
                (batch.paused_until_ms, batch.late_count) = (now_ms + wait.seconds() * 1000, 0)
            }
        }
        Some(counted)
    }

    /// Returns the number of events that a replay counts as. Those of numbered requests add up.
    pub(super) fn units_of_replay(&self, socket: &str, mut event_count: usize) -> usize {
        if let Some(batch) = self.0.lock().get_mut(socket) {
            event_count += batch.replayed_count;
            batch.replayed_count = event_count % REPLAYED_EVENTS_PER_UNIT;
        }
        event_count / REPLAYED_EVENTS_PER_UNIT
    }

    /// Waits until the socket may read earlier events.
    pub(super) async fn acquire_replay_permit(
        &self,
        socket: &str,
    ) -> Result<OwnedSemaphorePermit, RetryAfter> {
        let create = || Arc::new(Semaphore::new(MAX_CONCURRENT_REPLAYS));
        let permits = self.0.lock().get_mut(socket).map_or_else(create, |it| {
            it.replay_permits.get_or_insert_with(create).clone()
        });
        let permit = permits
            .acquire_owned()
            .await
            .expect("the semaphore is never closed");
        let until_ms = self
            .0
            .lock()
            .get(socket)
            .map_or(0, |it| it.replays_paused_until_ms);
        match until_ms.saturating_sub(now_ms()) {
            0 => Ok(permit),
            wait_ms => Err(RetryAfter(Duration::from_millis(wait_ms))),
        }
    }

    pub(super) fn pause_replays(&self, socket: &str, wait: RetryAfter) {
        if let Some(batch) = self.0.lock().get_mut(socket) {
            batch.credit = 0;
            batch.replays_paused_until_ms = now_ms() + wait.seconds() * 1000;
        }
    }

    pub(super) fn remove_socket(&self, socket: &str) {
        self.0.lock().remove(socket);
    }
}

//! Write queue in front of the `HistoryStore`. At most one flushed write and one fsynced write are
//! in flight at a time; changes that arrive meanwhile are batched into the next one.
//!
//! The two kinds do not wait for each other, and the simulation checks the core with both
//! completing in any order. The membership is written before any promise that was queued after it,
//! because the node's replies report the roster's size.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tidings_cluster::BoxFuture;
use tidings_util::backoff::Backoff;

use super::store::{HistoryStore, HistoryStoreError};
use crate::slots::{
    EpochId, LogWrite, Membership, NodeId, ReplicaAssignment, SlotNo, WriteToken,
    rows::{EpochPromiseTable, RowChanges, encode_membership},
};

/// Delays between retries of a failed write.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Number of queued entries that triggers a write even if nothing waits for it. Smaller batches are
/// written at the next tick.
const FLUSH_THRESHOLD_ENTRIES: usize = 4096;

/// Maximum size of the queued changes. Above it, requests and messages that would add writes are
/// rejected.
const MAX_QUEUED_BYTES: usize = 64 << 20;

/// Estimated memory overhead of one queued change.
const ROW_OVERHEAD_BYTES: usize = 128;

/// An ongoing failure to write to the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageFailure {
    /// Time of the first failed write.
    pub failing_since: Instant,
    /// The store's latest error message.
    pub error: String,
}

/// Current failures of the two kinds of write: flushed rows (index 0) and fsynced state (index 1).
#[derive(Debug, Default)]
pub(super) struct DiskHealth(Mutex<[Option<StorageFailure>; 2]>);

impl DiskHealth {
    /// Returns the failure that has lasted longest, if any.
    pub(super) fn oldest_failure(&self) -> Option<StorageFailure> {
        let failure = self.0.lock();
        let force = failure.iter().flatten();
        force.min_by_key(|it| it.failing_since).cloned()
    }

    fn record_write_result(&self, index: usize, error: Option<&HistoryStoreError>) {
        let mut failures = self.0.lock();
        let old = failures[index].take();
        failures[index] = error.map(|error| StorageFailure {
            failing_since: old.map_or_else(Instant::now, |old| old.failing_since),
            error: error.to_string(),
        });
    }
}

/// The driver's queue of writes to the store.
pub(super) struct DiskWriteQueue {
    store: Arc<dyn HistoryStore>,
    health: Arc<DiskHealth>,
    queued_row_changes: RowChanges,
    queued_bytes: usize,
    queued_row_write_tokens: Vec<WriteToken>,
    row_write_in_flight: Option<BoxFuture<'static, Vec<WriteToken>>>,
    epoch_promise_table: EpochPromiseTable,
    unwritten_membership: Option<Vec<u8>>,
    is_promise_table_dirty: bool,
    queued_fsync_tokens: Vec<WriteToken>,
    /// The running fsync, and the tokens that wait for it.
    fsync_in_flight: Option<(BoxFuture<'static, ()>, Vec<WriteToken>)>,
}

impl DiskWriteQueue {
    pub(super) fn new(
        store: Arc<dyn HistoryStore>,
        health: Arc<DiskHealth>,
        epoch_promise_table: EpochPromiseTable,
    ) -> Self {
        Self {
            store,
            health,
            queued_row_changes: RowChanges::default(),
            queued_bytes: 0,
            queued_row_write_tokens: Vec::new(),
            row_write_in_flight: None,
            epoch_promise_table,
            unwritten_membership: None,
            is_promise_table_dirty: false,
            queued_fsync_tokens: Vec::new(),
            fsync_in_flight: None,
        }
    }

    /// Queues changes to a slot's log.
    pub(super) fn queue_log_writes(
        &mut self,
        slot: SlotNo,
        writes: &[LogWrite],
        token: Option<WriteToken>,
    ) {
        self.queued_bytes += writes
            .iter()
            .map(|write| ROW_OVERHEAD_BYTES + estimated_log_write_bytes(write))
            .sum::<usize>();
        self.queued_row_changes.add_log_writes(slot, writes);
        self.queued_row_write_tokens.extend(token);
    }

    /// Queues a slot's promise and epoch assignment for an fsynced write.
    pub(super) fn queue_epoch_promise(
        &mut self,
        slot: SlotNo,
        promise: EpochId,
        assignment: Option<ReplicaAssignment>,
        token: WriteToken,
    ) {
        // A resent request must not cost a slow disk another write, which the next step would wait for.
        if let Some((_, tokens)) = &mut self.fsync_in_flight
            && !self.is_promise_table_dirty
            && self.unwritten_membership.is_none()
            && self
                .epoch_promise_table
                .has_slot_promise(slot, promise, assignment.as_ref())
        {
            return tokens.push(token);
        }
        self.epoch_promise_table
            .set_slot_promise(slot, promise, assignment);
        self.is_promise_table_dirty = true;
        self.queued_fsync_tokens.push(token);
    }

    /// Queues the membership for an fsynced write.
    pub(super) fn queue_membership(&mut self, membership: &Membership, token: Option<WriteToken>) {
        self.unwritten_membership = Some(encode_membership(membership));
        self.queued_fsync_tokens.extend(token);
    }

    /// Waits until everything queued is on disk. Discards the write tokens.
    pub(super) async fn flush(&mut self) {
        self.start_writes(true);
        while !self.is_idle() {
            self.next_completed_write().await;
            self.start_writes(true);
        }
    }

    /// Persists this node's new id and the writes queued by `Slots::reset_node_identity`, in
    /// crash-safe order: log changes, the id, the promises, the membership.
    pub(super) async fn persist_new_node_id(&mut self, id: NodeId) {
        let roster = self.unwritten_membership.take();
        let is_table_dirty = std::mem::take(&mut self.is_promise_table_dirty);
        self.flush().await;
        let (backend, health) = (self.store.clone(), self.health.clone());
        retry_with_backoff(&health, 1, || backend.store_node_id(id)).await;
        self.is_promise_table_dirty = is_table_dirty;
        self.flush().await;
        self.unwritten_membership = roster;
        self.flush().await;
    }

    /// Returns the size of the changes whose write has not started.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns whether the queue exceeds `MAX_QUEUED_BYTES`.
    pub(super) fn is_full(&self) -> bool {
        self.queued_bytes > MAX_QUEUED_BYTES
    }

    /// Returns whether no write is queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        let has_rows =
            !self.queued_row_changes.is_empty() || !self.queued_row_write_tokens.is_empty();
        let has_table = self.is_promise_table_dirty || self.unwritten_membership.is_some();
        self.row_write_in_flight.is_none()
            && self.fsync_in_flight.is_none()
            && !has_rows
            && !has_table
    }

    /// Starts queued writes unless one of the same kind is in flight. With `force`, also starts
    /// writes that nothing waits for.
    pub(super) fn start_writes(&mut self, force: bool) {
        let has_waiters = !self.queued_row_write_tokens.is_empty()
            || self.queued_row_changes.entry_rows.len() >= FLUSH_THRESHOLD_ENTRIES;
        if self.row_write_in_flight.is_none()
            && (has_waiters || (force && !self.queued_row_changes.is_empty()))
        {
            self.row_write_in_flight = Some(self.start_row_write());
        }
        if self.fsync_in_flight.is_none()
            && (self.is_promise_table_dirty || self.unwritten_membership.is_some())
        {
            let tokens = std::mem::take(&mut self.queued_fsync_tokens);
            self.fsync_in_flight = Some((self.start_fsync(), tokens));
        }
    }

    fn start_row_write(&mut self) -> BoxFuture<'static, Vec<WriteToken>> {
        let changes = Arc::new(std::mem::take(&mut self.queued_row_changes));
        let tokens = std::mem::take(&mut self.queued_row_write_tokens);
        self.queued_bytes = 0;
        let (backend, health) = (self.store.clone(), self.health.clone());
        Box::pin(async move {
            // Without changes the tokens only wait for a flush, and every earlier write was flushed
            // already.
            if !changes.is_empty() {
                retry_with_backoff(&health, 0, || backend.store_rows(changes.clone())).await;
            }
            tokens
        })
    }

    fn start_fsync(&mut self) -> BoxFuture<'static, ()> {
        let roster: Option<Arc<[u8]>> = self.unwritten_membership.take().map(Into::into);
        let table = std::mem::take(&mut self.is_promise_table_dirty)
            .then(|| self.epoch_promise_table.encode().into());
        let table: Option<Arc<[u8]>> = table;
        let (backend, health) = (self.store.clone(), self.health.clone());
        Box::pin(async move {
            if let Some(roster) = roster {
                retry_with_backoff(&health, 1, || backend.persist_membership(roster.clone())).await;
            }
            if let Some(table) = table {
                retry_with_backoff(&health, 1, || backend.persist_epoch_promises(table.clone()))
                    .await;
            }
        })
    }

    /// Waits for an in-flight write to complete and returns its tokens. Cancel-safe, as the write's
    /// future is stored in `self`.
    pub(super) async fn next_completed_write(&mut self) -> Vec<WriteToken> {
        poll_fn(|context| self.poll_completed_write(context)).await
    }

    pub(super) fn poll_completed_write(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Vec<WriteToken>> {
        if let Some(write) = &mut self.row_write_in_flight
            && let Poll::Ready(tokens) = write.as_mut().poll(context)
        {
            self.row_write_in_flight = None;
            return Poll::Ready(tokens);
        }
        let completed = self
            .fsync_in_flight
            .take_if(|(fsync, _)| fsync.as_mut().poll(context).is_ready());
        completed.map_or(Poll::Pending, |(_, tokens)| Poll::Ready(tokens))
    }
}

/// Retries a write with exponential backoff until it succeeds. Nothing that depends on the write
/// has been sent yet, and writes are idempotent.
async fn retry_with_backoff<'a>(
    health: &DiskHealth,
    index: usize,
    attempt: impl Fn() -> BoxFuture<'a, Result<(), HistoryStoreError>>,
) {
    for failures in 0.. {
        match attempt().await {
            Ok(()) => {
                if failures > 0 {
                    tracing::info!("writes to the history of recoverable rooms succeed again");
                    health.record_write_result(index, None);
                }
                return;
            }
            Err(error) => {
                if failures == 0 {
                    tracing::error!(%error, "failed to store the history of recoverable rooms; retrying");
                }
                health.record_write_result(index, Some(&error));
                tokio::time::sleep(RETRY_BACKOFF.nth_delay(failures)).await;
            }
        }
    }
}

fn estimated_log_write_bytes(write: &LogWrite) -> usize {
    match write {
        LogWrite::PutEvent(entry) | LogWrite::AppendRecordChange(entry, _) => {
            entry.row.encoded_len()
        }
        LogWrite::SetRecoveryRecord(_, Some(stored)) => stored.record.opaque_session_data.len(),
        _ => 0,
    }
}

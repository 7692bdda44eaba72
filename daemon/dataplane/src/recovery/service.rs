//! The recovery API for shards and emitters: appends to the log, and sockets' recovery records.

mod append;
mod claim;
mod command_store;
mod commit;
mod missed_events;
mod past_rooms;
mod release;

use std::{
    collections::HashSet,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidings_history::{
    History,
    slots::{NodeId, PrivateSessionId},
};
use tidings_storage::Store;

use super::{
    metrics::RecoveryMetrics, reconnect_allowance::ReconnectLimitExemptions, replay::ReplayCache,
    socket_state::RecoveryRecordRelease, stalls::ReplayStalls, throttle::ReplayThrottle,
};

pub(crate) use append::{AppendPolicy, EntryDraft};

/// Connection state recovery for shards and emitters: appends events to the log, and manages
/// sockets' recovery records.
pub struct RecoveryService {
    store: Store,
    event_log: History,
    /// Identifies this boot of the node in records.
    boot_number: u64,
    connection_counter: AtomicU64,
    /// Maximum time for which a disconnected client can recover.
    recovery_window: Duration,
    replay_cache: ReplayCache,
    replay_throttle: ReplayThrottle,
    replay_stalls: ReplayStalls,
    command_writes: command_store::CommandWrites,
    /// The `pid`s of permanently ended sockets whose records are about to be deleted.
    ended_private_session_ids: Mutex<HashSet<Arc<str>>>,
    /// Releases of recovery records that did not reach the slot's owner. They are retried, because
    /// a record that appears to be in use never expires.
    record_releases_to_retry: Mutex<Vec<RecoveryRecordRelease>>,
    reconnect_limit_exemptions: ReconnectLimitExemptions,
    pub(super) dropped_patterns: std::sync::OnceLock<super::classes::DroppedPatterns>,
    pub(super) command_replicator: std::sync::OnceLock<super::unrecorded::CommandReplicator>,
    /// Counts clients' attempts to recover.
    pub metrics: RecoveryMetrics,
}

impl RecoveryService {
    /// Creates the service over an open store and log. `boot_number` identifies this boot of the
    /// node.
    pub fn new(
        store: Store,
        event_log: History,
        boot_number: u64,
        recovery_window: Duration,
    ) -> Self {
        Self {
            store,
            event_log,
            boot_number,
            connection_counter: AtomicU64::new(0),
            recovery_window,
            replay_cache: ReplayCache::default(),
            replay_throttle: ReplayThrottle::new(),
            replay_stalls: ReplayStalls::new(),
            command_writes: Default::default(),
            ended_private_session_ids: Mutex::default(),
            record_releases_to_retry: Mutex::default(),
            reconnect_limit_exemptions: ReconnectLimitExemptions::default(),
            dropped_patterns: Default::default(),
            command_replicator: Default::default(),
            metrics: RecoveryMetrics::default(),
        }
    }

    /// Returns the node's store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns this node's id in the log.
    pub fn node_id(&self) -> NodeId {
        self.event_log.node_id()
    }

    /// Returns the log.
    pub fn event_log(&self) -> &History {
        &self.event_log
    }

    /// Returns the rate-limit allowance for reconnecting clients.
    pub fn reconnect_limit_exemptions(&self) -> &ReconnectLimitExemptions {
        &self.reconnect_limit_exemptions
    }

    /// Returns whether recovery is enabled.
    pub fn is_enabled(&self) -> bool {
        !self.recovery_window.is_zero()
    }

    /// Returns the maximum time for which a disconnected client can recover.
    pub fn recovery_window(&self) -> Duration {
        self.recovery_window
    }

    /// Returns the memory limit in bytes for the history of all rooms.
    pub fn history_memory_limit_bytes(&self) -> usize {
        self.event_log.memory_limit_bytes() as usize
    }

    fn ended_private_session_ids(&self) -> MutexGuard<'_, HashSet<Arc<str>>> {
        self.ended_private_session_ids.lock()
    }
}

fn private_session_id_to_bytes(pid: &str) -> PrivateSessionId {
    Bytes::copy_from_slice(pid.as_bytes())
}

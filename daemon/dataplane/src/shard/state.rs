//! `ShardState`, which holds everything that a shard owns, and the operations that span its parts.
//!
//! The state needs no locks, because only the shard's thread uses it.
//!
//! The submodules add methods to `ShardState` and form one layer, because they call each other:
//! queueing output may close a connection, and closing one may handle its buffered input. An
//! operation that cannot close a connection belongs to the part that it changes, or to a view of a
//! few parts, such as `Outboxes`.
//!
//! | module | operations |
//! |---|---|
//! | `open`, `close` | start and end of connections; end of sockets |
//! | `options` | looks up a connection's options for its HTTP requests |
//! | `input` | WebSocket messages, polls and POSTs, upgrades, and backpressure |
//! | `connect` | a CONNECT, from the packet to the reply |
//! | `refusal` | refusals for good and for now, as each client library needs them |
//! | `effects` | calls to the handler, and the effects that it requests |
//! | `membership` | what follows a join: the interest barrier, snapshots and earlier events |
//! | `deliver` | emits from the mailbox |
//! | `output` | flushing outboxes, and closing the connections whose output fails |
//! | `backlog` | limits on queued output, slow readers, and shedding |
//! | `records` | feeds and records of recoverable sockets |
//! | `linked` | commands from linked servers, and failover |
//! | `eviction` | taking rooms from a socket, and telling its client |
//! | `disconnect` | disconnects that a backend or a logout causes |
//! | `sessions`, `logins` | the end, renewal and expiry of sessions and of other logins |
//! | `reload` | applies new settings to the sockets |
//! | `query` | queries and actions of operators and the Admin UI |
//! | `control_plane` | jobs that must not block the shard |
//! | `cell` | access to the state from the shard's tasks |
//!
//! **Invariant:** only `ShardState::close_connection` removes a connection, and only `ShardState::tear_down_socket`
//! removes a socket.

mod backlog;
mod cell;
mod close;
mod connect;
mod control_plane;
mod deliver;
mod disconnect;
mod effects;
mod eviction;
mod input;
mod linked;
mod logins;
mod membership;
mod open;
mod options;
mod output;
mod query;
mod records;
mod refusal;
mod reload;
mod sessions;

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use tidings_protocol::reason::Reason;
use tokio::sync::Notify;

use crate::{
    login::RemovalLog,
    shard::{
        admin::AdminReporter,
        connections::{ConnectionTable, OutboxLimits},
        context::DataPlane,
        delivery::DeliveryState,
        jobs::JobBacklog,
        linked::LinkedServerClients,
        loop_status::EventLoopStatus,
        metrics::{LocalCounters, ShardMetrics},
        overtaking_commands::OvertakingCommands,
        recovery::RecoveryTracker,
        rooms::{PeerAckBarrier, Rooms},
        sockets::SocketTable,
        timers::{TimerKey, Timers},
    },
};

pub use self::cell::ShardStateCell;

/// Everything a shard owns.
pub struct ShardState {
    /// State shared with the other shards.
    pub data_plane: Arc<DataPlane>,
    /// This shard's index.
    pub(crate) index: usize,
    /// Metrics that the rest of the node can read.
    pub metrics: Arc<ShardMetrics>,
    /// Counters since startup; published to `metrics` at the end of each turn.
    pub(super) counters: LocalCounters,
    pub(super) connections: ConnectionTable,
    pub(crate) sockets: SocketTable,
    rooms: Rooms,
    removal_log: RemovalLog,
    pub(crate) overtaking_commands: OvertakingCommands,
    peer_ack_barrier: PeerAckBarrier,
    pub(super) delivery: DeliveryState,
    pub(super) recovery_tracker: RecoveryTracker,
    linked_clients: LinkedServerClients,
    admin_reporter: AdminReporter,
    pub(super) job_backlog: JobBacklog,
    pub(super) timers: Timers,
    pub(super) loop_status: EventLoopStatus,
    /// Tells a CONNECT whether the settings have changed during its admission.
    reload_count: u32,
}

impl ShardState {
    /// Creates the state. Must be called on the shard's thread, inside its runtime.
    pub(super) fn new(
        data_plane: Arc<DataPlane>,
        index: usize,
        metrics: Arc<ShardMetrics>,
        wake: Arc<Notify>,
    ) -> Self {
        let settings = &data_plane.settings;
        let limits = OutboxLimits::new(settings.max_outbox_bytes, settings.max_backlog_bytes);
        Self {
            connections: ConnectionTable::new(settings.max_payload_bytes, limits),
            sockets: SocketTable::new(data_plane.room_index.shards_by_socket_id.clone(), index),
            recovery_tracker: RecoveryTracker::new(data_plane.clone()),
            job_backlog: JobBacklog::new(data_plane.control_plane_job_tx.clone(), wake.clone()),
            data_plane,
            index,
            metrics,
            counters: LocalCounters::default(),
            rooms: Rooms::default(),
            removal_log: RemovalLog::default(),
            overtaking_commands: OvertakingCommands::default(),
            peer_ack_barrier: PeerAckBarrier::default(),
            delivery: DeliveryState::new(Instant::now()),
            linked_clients: LinkedServerClients::default(),
            admin_reporter: AdminReporter::default(),
            timers: Timers::default(),
            loop_status: EventLoopStatus::new(wake),
            reload_count: 0,
        }
    }

    /// Returns the shard's connections.
    pub fn connections(&self) -> &ConnectionTable {
        &self.connections
    }

    /// Returns the shard's rooms.
    pub fn rooms(&self) -> &Rooms {
        &self.rooms
    }

    /// Returns whether earlier commands are still waiting to run.
    pub(crate) fn has_pending_commands(&self) -> bool {
        let mailbox = &self.data_plane.shards[self.index].mailbox;
        self.loop_status.has_dequeued_commands() || mailbox.capacity() < mailbox.max_capacity()
    }

    /// Runs `act` outside the loop and flushes its output at once. Wakes the loop only if work
    /// remains.
    pub fn run_step_and_flush<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.loop_status.set_running_step(true);
        let done = act(self);
        self.flush_replies();
        self.loop_status.set_running_step(false);
        let is_due = |at| self.loop_status.would_sleep_past(at);
        if self.delivery.has_unflushed_output()
            || self.recovery_tracker.has_pending_record_releases()
            || self.timers.next_deadline().is_some_and(is_due)
        {
            self.loop_status.wake();
        }
        self.publish_metrics();
        done
    }

    /// Handles all expired timers, and returns the next deadline.
    pub(super) fn handle_expired_timers(&mut self, now: Instant) -> Option<Instant> {
        while let Some(due) = self.timers.pop_expired(now) {
            match due {
                TimerKey::ConnectionDeadline(key) => {
                    if let Some(connection) = self.connections.get_mut(key) {
                        connection.on_timer_fired();
                    }
                    self.handle_connection_timers(key, now);
                }
                TimerKey::ResumeReading(key) => self.try_resume_reading(key, now),
                TimerKey::ConflationIntervalEnd(room) => {
                    self.deliver_due_conflated_value(room, now)
                }
            }
        }
        self.timers.next_deadline()
    }

    /// Returns whether `sweep_expired` could have work. If not, the loop sleeps until it is woken.
    pub(super) fn needs_expiry_sweep(&self) -> bool {
        !self.connections.is_empty()
            || !self.removal_log.is_empty()
            || !self.overtaking_commands.is_empty()
            || self.sockets.has_ended_sessions()
    }

    /// Housekeeping, once a second: expires sessions, final responses and waits for servers, and
    /// closes slow readers.
    pub(super) fn sweep_expired(&mut self, now: Instant, now_ms: u64) {
        self.connections.closing.expire_final_responses(now);
        self.sockets.expire_ended_sessions(now);
        self.removal_log.sweep();
        self.overtaking_commands.sweep(now_ms);
        self.write_lasting_skips();
        let servers = &self.data_plane.linked_servers;
        let late = self.linked_clients.connections_past_wait_timeout(
            now,
            &self.connections,
            &self.sockets,
            servers,
        );
        for key in late {
            self.close_connection(key, Reason::Unavailable);
        }
        self.close_slow_readers(now);
        self.close_refused_if_crowded(now);
        self.metrics.lagging_rooms.clear();
        self.sockets.drop_abandoned_acks();
        self.sockets.drop_idle_page_index(now);
        self.handle_due_logins(now_ms);
    }

    /// Publishes the shard's counters to the rest of the node.
    pub(super) fn publish_metrics(&self) {
        if !self.metrics.are_most_clients_lagging(&self.counters) {
            self.metrics.lagging_rooms.clear();
        }
        self.metrics
            .membership_count
            .store(self.rooms.membership_count(), Relaxed);
        self.metrics
            .refused_connection_count
            .store(self.connections.refused_count(), Relaxed);
        self.metrics
            .publish_counters(&self.counters, self.admin_reporter.dropped_event_count());
    }
}

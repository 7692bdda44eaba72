//! `ShardState`, which holds everything that a shard owns, and the operations that span its parts.
//!
//! It needs no locks, because only one thread has it at a time: the shard's own, or an emitter's
//! during `inline_delivery`.
//!
//! The submodules add methods to `ShardState` and form one layer, because they call each other:
//! queueing output may close a connection, and closing one may handle its buffered input.
//!
//! | module | operations |
//! |---|---|
//! | `open`, `close` | start and end of connections; end of sockets |
//! | `input` | WebSocket messages, polls and POSTs, upgrades, and backpressure |
//! | `connect` | a CONNECT, from the packet to the reply |
//! | `effects` | calls to the handler, and the effects that it requests |
//! | `membership` | joins and leaves, the interest barrier, and snapshots |
//! | `deliver`, `inline_delivery` | emits from the mailbox, or on the emitter's thread |
//! | `output` | queueing frames and flushing outboxes |
//! | `records` | feeds and records of recoverable sockets |
//! | `linked` | traffic to and from linked servers, and failover |
//! | `sessions`, `query` | session changes; queries and actions of operators and the Admin UI |
//! | `control_plane` | jobs that must not block the shard |
//! | `cell` | access to the state from the shard's tasks |
//!
//! **Invariant:** only `ShardState::close` removes a connection, and only `ShardState::end_socket`
//! removes a socket.

mod cell;
mod close;
mod connect;
mod control_plane;
mod deliver;
mod effects;
mod inline_delivery;
mod input;
mod linked;
mod membership;
mod open;
mod output;
mod query;
mod records;
mod sessions;

use std::{sync::Arc, time::Instant};

use tokio::sync::Notify;

use crate::{
    protocol::reason::Reason,
    shard::{
        admin::AdminReporter,
        connections::ConnectionTable,
        context::DataPlane,
        delivery::DeliveryState,
        jobs::JobBacklog,
        linked::LinkedClients,
        loop_status::LoopStatus,
        metrics::{LocalCounters, ShardMetrics},
        recovery::RecoveryTracker,
        rooms::{InterestBarrier, Rooms},
        sockets::{Socket, SocketTable},
        timers::{TimerKey, Timers},
    },
};

pub use self::{cell::StateCell, inline_delivery::ParkedState};

/// Everything a shard owns.
pub struct ShardState {
    pub(crate) plane: Arc<DataPlane>,
    /// This shard's index.
    pub(crate) index: usize,
    /// Metrics that the rest of the node can read.
    pub metrics: Arc<ShardMetrics>,
    /// Counters since startup; published to `metrics` at the end of each turn.
    pub(super) counters: LocalCounters,
    pub(super) connections: ConnectionTable,
    sockets: SocketTable,
    rooms: Rooms,
    barrier: InterestBarrier,
    pub(super) delivery: DeliveryState,
    recovery: RecoveryTracker,
    linked: LinkedClients,
    admin: AdminReporter,
    pub(super) jobs: JobBacklog,
    timers: Timers,
    pub(super) event_loop: LoopStatus,
}

impl ShardState {
    /// Creates the state. Must be called on the shard's thread, inside its runtime.
    pub(super) fn new(
        plane: Arc<DataPlane>,
        index: usize,
        metrics: Arc<ShardMetrics>,
        wake: Arc<Notify>,
    ) -> Self {
        Self {
            connections: ConnectionTable::new(plane.settings.max_payload_bytes),
            plane,
            index,
            metrics,
            counters: LocalCounters::default(),
            sockets: SocketTable::default(),
            rooms: Rooms::default(),
            barrier: InterestBarrier::default(),
            delivery: DeliveryState::new(Instant::now()),
            recovery: RecoveryTracker::default(),
            linked: LinkedClients::default(),
            admin: AdminReporter::default(),
            jobs: JobBacklog::default(),
            timers: Timers::default(),
            event_loop: LoopStatus::new(wake),
        }
    }

    /// Returns whether earlier commands are still waiting to run.
    pub(crate) fn has_commands(&self) -> bool {
        let mailbox = &self.plane.shards[self.index].mailbox;
        self.event_loop.holds_commands() || mailbox.capacity() < mailbox.max_capacity()
    }

    /// Runs `act` outside the loop and flushes its output at once. Wakes the loop only if work
    /// remains.
    pub fn step<T>(&mut self, act: impl FnOnce(&mut Self) -> T) -> T {
        self.event_loop.set_in_step(true);
        let done = act(self);
        self.flush_replies();
        self.event_loop.set_in_step(false);
        let is_due = |at| self.event_loop.sleeps_past(at);
        if self.delivery.is_dirty()
            || self.recovery.has_releases()
            || self.timers.next().is_some_and(is_due)
        {
            self.event_loop.wake();
        }
        self.publish_metrics();
        done
    }

    /// Handles all expired timers, and returns the next deadline.
    pub(super) fn tick(&mut self, now: Instant) -> Option<Instant> {
        while let Some(due) = self.timers.pop(now) {
            match due {
                TimerKey::Connection(key) => {
                    if let Some(connection) = self.connections.get_mut(key) {
                        connection.timer_at = None;
                    }
                    self.tick_connection(key, now);
                }
                TimerKey::ResumeReading(key) => self.try_resume(key, now),
                TimerKey::Room(room) => self.deliver_due_value(room, now),
            }
        }
        self.timers.next()
    }

    /// Returns whether `sweep` could have work. If not, the loop sleeps until it is woken.
    pub(super) fn needs_sweep(&self) -> bool {
        !self.connections.is_empty()
            || self.sockets.has_ended_sessions()
            || self.recovery.has_releases()
    }

    /// Housekeeping, once a second: expires sessions, final responses and waits for servers, and
    /// closes slow readers.
    pub(super) fn sweep(&mut self, now: Instant, now_ms: u64) {
        self.connections.expire_final_responses(now);
        self.sockets.expire_ended_sessions(now);
        let servers = &self.plane.linked_servers;
        let late = self
            .linked
            .expired_waiters(now, &self.connections, &self.sockets, servers);
        for key in late {
            self.close(key, Reason::Unavailable);
        }
        for key in self.connections.slow_readers(now) {
            self.after_enqueue(key, Some(Reason::SlowReader));
        }
        self.sockets.drop_abandoned_acks();
        let has_expired = |_, socket: &Socket| socket.expires_ms.is_some_and(|at| at <= now_ms);
        for key in self.sockets.keys_where(has_expired) {
            self.disconnect(key, false);
        }
    }

    /// Publishes the shard's counters to the rest of the node.
    pub(super) fn publish_metrics(&self) {
        self.metrics
            .publish(&self.counters, self.admin.dropped_events());
    }
}

//! Chooses the recipients of emits, and reports them. Nothing here changes a socket or sends
//! output.

use std::sync::Arc;

use super::{
    admin::AdminReporter,
    connections::ConnectionTable,
    delivery::DeliveryState,
    keys::{SocketIndex, SocketKey},
    metrics::{LocalCounters, ShardMetrics},
    rooms::Rooms,
    sockets::SocketTable,
};
use crate::{event::EncodedEmit, room_index::RoomIndex};

/// The parts of a shard that choose and report recipients.
pub(super) struct Recipients<'a> {
    pub(super) room_index: &'a RoomIndex,
    pub(super) metrics: &'a ShardMetrics,
    pub(super) counters: &'a LocalCounters,
    pub(super) connections: &'a ConnectionTable,
    pub(super) sockets: &'a SocketTable,
    pub(super) rooms: &'a Rooms,
    pub(super) delivery: &'a mut DeliveryState,
    pub(super) admin_reporter: &'a mut AdminReporter,
}

impl Recipients<'_> {
    /// Returns the recipients that `emits` share, and reports the delivery to the Admin UI.
    #[inline]
    pub(super) fn select_and_report(&mut self, emits: &[Arc<EncodedEmit>]) -> Vec<SocketIndex> {
        let targets = self.select(&emits[0]);
        self.report(&targets, emits);
        targets
    }

    /// Returns the recipients of an emit. Pass the list to `recycle_recipient_list` afterwards.
    #[inline]
    pub(super) fn select(&mut self, emit: &EncodedEmit) -> Vec<SocketIndex> {
        let targets = self
            .delivery
            .select_recipients(emit, self.rooms, self.sockets);
        if self.metrics.are_most_clients_lagging(self.counters)
            && self.sockets.are_most_lagging(&targets, self.connections)
        {
            // Slow down further emits to these rooms.
            self.metrics.lagging_rooms.insert_rooms_of(emit);
        }
        targets
    }

    /// Reports a delivery to the Admin UI and to `tidings tail`.
    #[inline]
    pub(super) fn report(&mut self, targets: &[SocketIndex], emits: &[Arc<EncodedEmit>]) {
        self.admin_reporter
            .report_sent_emits(targets, emits, self.sockets, self.room_index);
    }

    /// Returns the excluded sockets that wait for a snapshot, unless they have had the emit.
    pub(super) fn find_pending_members(
        &self,
        emit: &EncodedEmit,
        is_served: impl Fn(SocketIndex) -> bool,
    ) -> Vec<SocketKey> {
        let mut waiting: Vec<SocketKey> = Vec::new();
        for room in emit.exclusions.iter() {
            for index in self.rooms.members(emit.namespace_id, room) {
                let socket = self.sockets.get_by_index(*index);
                let socket = socket.filter(|it| !(emit.is_broadcast() && it.is_guest()));
                if socket.is_some_and(|it| it.held.for_snapshots.is_some()) && !is_served(*index) {
                    waiting.push(self.sockets.key_of(*index));
                }
            }
        }
        waiting.sort_unstable_by_key(|key| key.index);
        waiting.dedup_by_key(|key| key.index);
        waiting
    }
}

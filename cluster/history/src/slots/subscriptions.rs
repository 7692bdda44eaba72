//! This node's feeds from slot owners, and its reaction to a change of owner.

use super::entry::RECORD_RENEWAL_INTERVAL_EPOCHS;
use super::subscriber::FeedSubscriber;
use super::{Action, NodeId, Position, Room, SlotMessage, SlotNo, SlotProtocol};

impl SlotProtocol {
    /// Reacts to a change of a slot's owner without waiting for the next tick: notifies the driver,
    /// moves the feed, and resends pending requests.
    pub(super) fn handle_owner_change(&mut self, slot: SlotNo) {
        let replica = &self.replicas[usize::from(slot)];
        let owner = replica
            .presumed_owner(&self.node_context)
            .map(|(epoch, _)| epoch);
        let announced = &mut self.announced_epochs[usize::from(slot)];
        // Any different epoch counts, not only a higher one: that of a dropped branch may be
        // higher.
        let Some(epoch) = owner.filter(|epoch| *announced != Some(*epoch)) else {
            return;
        };
        *announced = Some(epoch);
        self.node_context
            .queued_actions
            .push(Action::EpochChanged { slot, epoch });
        let renewed =
            self.last_record_renewal_epochs[usize::from(slot)].get_or_insert(epoch.counter);
        if epoch.counter.abs_diff(*renewed) >= RECORD_RENEWAL_INTERVAL_EPOCHS {
            *renewed = epoch.counter;
            self.node_context
                .queued_actions
                .push(Action::RenewRecoveryRecords { slot });
        }
        if let Some(subscriber) = self.feed_subscribers.get_mut(&slot) {
            subscriber.reopen_if_owner_changed(
                replica,
                &mut self.id_generator,
                &mut self.node_context,
            );
        }
        self.requests.requeue_slot(slot);
        self.send_queued_requests();
    }

    /// Must precede a request. If that goes to an unannounced epoch, a return to the announced one
    /// before the next tick is a change too, because it can drop what the request wrote.
    pub(super) fn forget_outdated_announcement(&mut self, slot: SlotNo) {
        let owner = self.replicas[usize::from(slot)].presumed_owner(&self.node_context);
        self.announced_epochs[usize::from(slot)]
            .take_if(|announced| owner.is_some_and(|(epoch, _)| epoch != *announced));
    }

    /// Subscribes to a room for a local socket. [`Action::RoomJoined`] reports the start position,
    /// unless the room is left or interrupted first.
    pub(crate) fn join_room(
        &mut self,
        request_id: u64,
        slot: SlotNo,
        room: &Room,
        now: super::ClockReading,
    ) {
        self.node_context.advance_clock(now);
        self.send_emits_before_join(slot, room);
        let Some(replica) = self.replicas.get(usize::from(slot)) else {
            return;
        };
        let subscriber = self.feed_subscribers.entry(slot).or_default();
        subscriber.join_room(slot, room, request_id, &mut self.node_context);
        subscriber.reopen_if_owner_changed(replica, &mut self.id_generator, &mut self.node_context);
    }

    /// Unsubscribes from a room that has no local sockets any more.
    pub(crate) fn leave_room(&mut self, slot: SlotNo, room: &Room, now: super::ClockReading) {
        self.node_context.advance_clock(now);
        if let Some(subscriber) = self.feed_subscribers.get_mut(&slot) {
            subscriber.leave_room(slot, room, &mut self.node_context);
            self.remove_subscriber_if_no_rooms(slot);
        }
    }

    fn remove_subscriber_if_no_rooms(&mut self, slot: SlotNo) {
        if self
            .feed_subscribers
            .get(&slot)
            .is_some_and(FeedSubscriber::is_empty)
        {
            self.feed_subscribers.remove(&slot);
        }
    }

    /// Returns the position up to which a room has been delivered here, or `None` if its feed is
    /// not running.
    pub(crate) fn room_feed_position(&self, slot: SlotNo, room: &Room) -> Option<Position> {
        let subscriber = self.feed_subscribers.get(&slot)?;
        subscriber
            .delivered_position()
            .filter(|_| subscriber.is_room_feed_running(room))
    }

    pub(super) fn handle_feed_data(&mut self, from: NodeId, slot: SlotNo, data: SlotMessage) {
        let SlotMessage::FeedData { stream_id, .. } = &data else {
            return;
        };
        let stream_id = *stream_id;
        let Some(subscriber) = self.feed_subscribers.get_mut(&slot) else {
            return self.node_context.send_message(
                from,
                slot,
                SlotMessage::FeedClose { stream_id },
            );
        };
        let is_gap = subscriber.on_feed_data(slot, data, &mut self.node_context);
        let is_empty = subscriber.is_empty();
        if is_gap {
            self.reopen_feed(slot);
        } else if is_empty {
            self.node_context
                .send_message(from, slot, SlotMessage::FeedClose { stream_id });
            self.feed_subscribers.remove(&slot);
        }
    }

    fn reopen_feed(&mut self, slot: SlotNo) {
        if let Some(subscriber) = self.feed_subscribers.get_mut(&slot) {
            subscriber.reopen_stream(slot, &mut self.id_generator, &mut self.node_context);
        }
    }

    pub(super) fn on_feed_heartbeat(&mut self, from: NodeId, streams: Vec<(SlotNo, u64, u64)>) {
        for (slot, stream_id, sent) in streams {
            let subscriber = self.feed_subscribers.get_mut(&slot);
            match subscriber.and_then(|it| it.on_heartbeat(from, stream_id, sent)) {
                Some(true) => self.reopen_feed(slot),
                Some(false) => {}
                None => {
                    self.node_context
                        .send_message(from, slot, SlotMessage::FeedClose { stream_id })
                }
            }
        }
    }
}

//! This node's requests and subscriptions to slot owners, with retries until an owner responds.

use super::entry::RECORD_RENEWAL_INTERVAL_EPOCHS;
use super::subscriber::FeedSubscriber;
use super::{
    Action, NodeId, Position, Room, SlotMessage, SlotNo, SlotProtocol, SlotRequest, SlotResponse,
};

/// Time after which a request fails as unavailable.
pub(super) const REQUEST_TIMEOUT_MS: u64 = 3000;
/// Interval at which an unanswered request is resent, to the same owner or a new one.
const RESEND_INTERVAL_MS: u64 = 500;
/// Retry delay when no owner is known or the node replied `NotOwner`.
const NO_OWNER_RETRY_DELAY_MS: u64 = 100;

/// A request that has no response yet.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    /// The driver's id for the request, which differs from its id on the wire.
    driver_request_id: u64,
    slot: SlotNo,
    request: SlotRequest,
    deadline_ms: u64,
    retry_at_ms: u64,
}

impl SlotProtocol {
    /// Sends a request to a slot's owner, with retries. [`Action::CompleteRequest`] follows within
    /// three seconds.
    ///
    /// Room positions in a written record may be very old. They are first replaced with equivalent
    /// positions in the current epoch, so that they stay verifiable after many more epochs.
    pub(crate) fn submit_request(
        &mut self,
        request_id: u64,
        slot: SlotNo,
        mut request: SlotRequest,
        now: super::ClockReading,
    ) {
        self.node_context.advance_clock(now);
        if let SlotRequest::PutRecoveryRecord { record, .. } = &mut request {
            for (room, (slot, start)) in &mut record.room_positions {
                let subscriber = self.feed_subscribers.get(slot);
                let renewed = subscriber.and_then(|it| it.position_in_current_epoch(room, *start));
                *start = renewed.unwrap_or(*start);
            }
        }
        let pending = PendingRequest {
            driver_request_id: request_id,
            slot,
            request,
            deadline_ms: now.monotonic_ms + REQUEST_TIMEOUT_MS,
            retry_at_ms: now.monotonic_ms,
        };
        // Use an id that is unique across boots, as a late response may be meant for an earlier
        // boot.
        let request_id = self.id_generator.next_id();
        self.pending_requests.insert(request_id, pending);
        self.send_request(request_id);
    }

    fn send_request(&mut self, request_id: u64) {
        let Some(pending) = self.pending_requests.get(&request_id) else {
            return;
        };
        let slot = pending.slot;
        let replica = self.replicas.get(usize::from(slot));
        let owner = replica.and_then(|replica| replica.presumed_owner(&self.node_context));
        let Some((_, owner)) = owner else {
            return self.schedule_retry(
                request_id,
                self.node_context.now.monotonic_ms + NO_OWNER_RETRY_DELAY_MS,
            );
        };
        let request = pending.request.clone();
        self.schedule_retry(
            request_id,
            self.node_context.now.monotonic_ms + RESEND_INTERVAL_MS,
        );
        self.node_context.send_message(
            owner,
            slot,
            SlotMessage::Request {
                request_id,
                request,
            },
        );
    }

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
        let pending = self
            .pending_requests
            .iter()
            .filter(|(_, pending)| pending.slot == slot);
        let request_ids: Vec<u64> = pending.map(|(request_id, _)| *request_id).collect();
        request_ids
            .into_iter()
            .for_each(|request_id| self.send_request(request_id));
    }

    /// Schedules a request's next retry, no later than its deadline.
    fn schedule_retry(&mut self, request_id: u64, ms: u64) {
        if let Some(pending) = self.pending_requests.get_mut(&request_id) {
            pending.retry_at_ms = ms.min(pending.deadline_ms);
        }
    }

    /// Removes a pending request and returns the driver's id for it.
    fn remove_request(&mut self, request_id: u64) -> Option<u64> {
        let pending = self.pending_requests.remove(&request_id)?;
        Some(pending.driver_request_id)
    }

    /// Resends the requests that are due, and fails those that have timed out.
    pub(super) fn retry_due_requests(&mut self) {
        let now_ms = self.node_context.now.monotonic_ms;
        let due = self
            .pending_requests
            .iter()
            .filter(|(_, it)| it.retry_at_ms <= now_ms);
        let mut due: Vec<_> = due
            .map(|(wire_id, it)| (it.retry_at_ms, *wire_id))
            .collect();
        due.sort_unstable();
        for (_, wire_id) in due {
            let is_expired = |pending: &PendingRequest| now_ms >= pending.deadline_ms;
            if !self.pending_requests.get(&wire_id).is_some_and(is_expired) {
                self.send_request(wire_id);
            } else if let Some(request_id) = self.remove_request(wire_id) {
                let response = SlotResponse::Unavailable;
                self.node_context
                    .queued_actions
                    .push(Action::CompleteRequest {
                        request_id,
                        response,
                    });
            }
        }
    }

    pub(super) fn handle_response(&mut self, request_id: u64, response: SlotResponse) {
        let Some(pending) = self.pending_requests.get(&request_id) else {
            return;
        };
        if response == SlotResponse::NotOwner {
            let retry_ms = self.node_context.now.monotonic_ms + NO_OWNER_RETRY_DELAY_MS;
            return self.schedule_retry(request_id, pending.retry_at_ms.min(retry_ms));
        }
        if let Some(request_id) = self.remove_request(request_id) {
            self.node_context
                .queued_actions
                .push(Action::CompleteRequest {
                    request_id,
                    response,
                });
        }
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

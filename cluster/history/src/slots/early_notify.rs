//! Early notification: a fast path that saves the follower one round trip to the owner.
//!
//! Once the owner has stored entries, it sends the follower's responses and feed data along with
//! them, before they are committed. The follower applies the notification as soon as it has stored
//! the entries too, because both replicas then have them.

use std::collections::VecDeque;

use super::context::NodeContext;
use super::replica::{ReplicaRole, SlotReplica};
use super::rules::Rule;
use super::{Action, EpochId, NodeId, Position, SlotMessage, SlotNo, SlotProtocol, SlotResponse};

/// Number of replicas of a slot that has a follower.
const REPLICA_COUNT: u8 = 2;

/// The owner's record of early notifications whose entries the follower has not acknowledged yet.
#[derive(Clone, Debug, Default)]
pub(super) struct SentNotifications {
    /// Sequence number up to which the follower's requests have been notified.
    notified_seq: u64,
    /// Notifications that may need retransmission, each with the sequence number that it depends
    /// on.
    unacked_notifications: VecDeque<(u64, SlotMessage)>,
}

impl SentNotifications {
    /// Drops the notifications that an acknowledgement up to `seq` covers.
    pub(super) fn on_acked(&mut self, seq: u64) {
        while self
            .unacked_notifications
            .front()
            .is_some_and(|(up_to, _)| *up_to <= seq)
        {
            self.unacked_notifications.pop_front();
        }
    }
}

/// Notifications that the follower queues, in order, until it has stored the entries that they
/// depend on.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingNotifications {
    slot_owner: NodeId,
    epoch: EpochId,
    /// Sequence number up to which this node has stored the owner's entries.
    stored_seq: u64,
    queue: VecDeque<(u64, SlotMessage)>,
}

impl PendingNotifications {
    /// Discards the queue if the epoch is newer. Requests that were waiting in it are retried.
    fn switch_epoch(&mut self, slot_owner: NodeId, epoch: EpochId) {
        if self.epoch < epoch {
            *self = Self {
                slot_owner,
                epoch,
                ..Self::default()
            };
        }
    }

    /// Removes and returns the first message if its entries are at or below `stored`.
    fn pop_ready(&mut self, stored: u64) -> Option<SlotMessage> {
        let first = self.queue.front();
        let is_due = first.is_some_and(|(up_to, _)| *up_to <= stored);
        let first = is_due.then(|| self.queue.pop_front());
        first.flatten().map(|(_, message)| message)
    }

    /// Returns the sequence number that the last queued message depends on.
    fn last_awaited_seq(&self) -> Option<u64> {
        self.queue.back().map(|(up_to, _)| *up_to)
    }

    /// Returns whether a queued message belongs to the feed stream `stream_id`.
    fn has_message_for_stream(&self, stream_id: u64) -> bool {
        self.queue.iter().any(|(_, message)| match message {
            SlotMessage::EarlyNotify { feed_data, .. } => feed_data
                .as_ref()
                .is_some_and(|(stream, ..)| *stream == stream_id),
            SlotMessage::FeedData {
                stream_id: stream, ..
            } => *stream == stream_id,
            _ => false,
        })
    }

    /// Returns the lowest sequence number that a queued notification still has to read from the
    /// log.
    pub(super) fn lowest_referenced_seq(&self) -> Option<u64> {
        let feed_data = self.queue.iter().filter_map(|(_, message)| match message {
            SlotMessage::EarlyNotify { feed_data, .. } => feed_data.as_ref()?.2.first().copied(),
            _ => None,
        });
        feed_data.min()
    }
}

impl SlotReplica {
    /// Returns whether the follower waits for an entry above `after`, as a requester or a subscriber.
    pub(super) fn needs_early_notify(&self, after: u64) -> bool {
        let ReplicaRole::Owner(owner_state) = &self.role else {
            return false;
        };
        let Some(follower) = owner_state.follower() else {
            return false;
        };
        let mut entries = self.log.entries.range(after, self.log.end_seq);
        owner_state
            .commit_waiters
            .has_request_after(follower, after)
            || entries.any(|(_, it)| owner_state.subscriber_feeds.will_send_entry(follower, it))
    }

    /// Sends the follower its responses and feed data for all entries that this node has stored and
    /// sent.
    pub(super) fn send_early_notify(&mut self, context: &mut NodeContext) {
        let ReplicaRole::Owner(owner_state) = &mut self.role else {
            return;
        };
        let Some(follower) = owner_state.follower() else {
            return;
        };
        let (epoch, up_to_seq) = (
            owner_state.epoch,
            owner_state.sent_and_stored_seq(context.enabled_rules),
        );
        if up_to_seq <= owner_state.follower_acked_seq {
            // The follower has acknowledged everything, so the regular commit path notifies it.
            return;
        }
        let position = Position {
            epoch,
            seq: up_to_seq,
        };
        let feed_data = owner_state
            .subscriber_feeds
            .take_early_notify_chunk(follower, &self.log, position);
        let before = std::mem::replace(
            &mut owner_state.sent_early_notifications.notified_seq,
            up_to_seq,
        );
        let completed_requests = owner_state
            .commit_waiters
            .take_requests(follower, before, up_to_seq);
        if feed_data.is_some() || !completed_requests.is_empty() {
            let quorum_committed = owner_state.quorum_committed;
            let message = SlotMessage::EarlyNotify {
                epoch,
                up_to_seq,
                quorum_committed,
                feed_data,
                completed_requests,
            };
            owner_state
                .sent_early_notifications
                .unacked_notifications
                .push_back((up_to_seq, message.clone()));
            context.send_message(follower, self.slot, message);
        }
    }

    /// Resends the notifications for entries that are being retransmitted.
    pub(super) fn resend_early_notify(&self, context: &mut NodeContext) {
        if let ReplicaRole::Owner(owner_state) = &self.role
            && let Some(follower) = owner_state.follower()
        {
            for (_, message) in &owner_state.sent_early_notifications.unacked_notifications {
                context.send_message(follower, self.slot, message.clone());
            }
        }
    }
}

impl SlotProtocol {
    /// Queues the owner's notification until this node has stored the entries that it depends on.
    pub(super) fn on_early_notify(
        &mut self,
        from: NodeId,
        slot: SlotNo,
        notification: SlotMessage,
    ) {
        let SlotMessage::EarlyNotify {
            epoch, up_to_seq, ..
        } = notification
        else {
            return;
        };
        let replica = &mut self.replicas[usize::from(slot)];
        if matches!(replica.role, ReplicaRole::Following(own) if own == epoch) {
            replica.pending_notifications.switch_epoch(from, epoch);
            replica
                .pending_notifications
                .queue
                .push_back((up_to_seq, notification));
            self.apply_ready_notifications(slot);
        }
    }

    /// Handles feed data, which must not overtake queued notifications of the same stream.
    pub(super) fn on_feed_data(&mut self, from: NodeId, slot: SlotNo, feed_data: SlotMessage) {
        let pending = &mut self.replicas[usize::from(slot)].pending_notifications;
        match (&feed_data, pending.last_awaited_seq()) {
            (SlotMessage::FeedData { stream_id, .. }, Some(up_to))
                if pending.has_message_for_stream(*stream_id) =>
            {
                pending.queue.push_back((up_to, feed_data));
            }
            _ => self.handle_feed_data(from, slot, feed_data),
        }
    }

    /// Handles a response, which must not overtake the delivery of its event.
    pub(super) fn on_response(&mut self, slot: SlotNo, request_id: u64, response: SlotResponse) {
        let pending = self
            .replicas
            .get_mut(usize::from(slot))
            .map(|it| &mut it.pending_notifications);
        if let (SlotResponse::Committed { position, .. }, Some(pending)) = (&response, pending)
            && let Some(up_to) = pending.last_awaited_seq()
            && position.epoch == pending.epoch
            && position.seq <= up_to
        {
            let message = SlotMessage::Response {
                request_id,
                response,
            };
            return pending.queue.push_back((up_to, message));
        }
        self.handle_response(request_id, response);
    }

    /// Acknowledges the entries that this follower has stored up to `seq`, and applies the
    /// notifications that waited for them.
    pub(super) fn on_follower_log_flushed(
        &mut self,
        owner: NodeId,
        slot: SlotNo,
        epoch: EpochId,
        seq: u64,
    ) {
        self.node_context
            .send_message(owner, slot, SlotMessage::ReplicateAck { epoch, seq });
        let pending = &mut self.replicas[usize::from(slot)].pending_notifications;
        pending.switch_epoch(owner, epoch);
        if pending.epoch == epoch {
            pending.stored_seq = pending.stored_seq.max(seq);
            self.apply_ready_notifications(slot);
        }
    }

    /// Applies the queued messages whose entries are stored.
    fn apply_ready_notifications(&mut self, slot: SlotNo) {
        loop {
            let replica = &mut self.replicas[usize::from(slot)];
            let stored = match self
                .node_context
                .enabled_rules
                .is_enabled(Rule::StoreBeforeApplyingNotify)
            {
                true => replica.pending_notifications.stored_seq,
                false => replica.log.end_seq,
            };
            let next = replica.pending_notifications.pop_ready(stored);
            let owner = replica.pending_notifications.slot_owner;
            match next {
                None => return,
                Some(SlotMessage::Response {
                    request_id,
                    response,
                }) => self.handle_response(request_id, response),
                Some(notification @ SlotMessage::EarlyNotify { .. }) => {
                    self.apply_early_notify(owner, slot, notification)
                }
                Some(feed_data) => self.handle_feed_data(owner, slot, feed_data),
            }
        }
    }

    fn apply_early_notify(&mut self, owner: NodeId, slot: SlotNo, notification: SlotMessage) {
        let SlotMessage::EarlyNotify {
            epoch,
            up_to_seq,
            quorum_committed,
            feed_data,
            completed_requests,
        } = notification
        else {
            return;
        };
        let sent_up_to = Position {
            epoch,
            seq: up_to_seq,
        };
        let applied = &mut self.replicas[usize::from(slot)].early_notified_position;
        *applied = applied.filter(|it| it.epoch == epoch).max(Some(sent_up_to));
        self.node_context.queued_actions.push(Action::LogCommitted {
            slot,
            position: sent_up_to,
            quorum_committed,
        });
        // Deliver before responding: a requester may rely on its own node's subscribers having the
        // event.
        let log = &self.replicas[usize::from(slot)].log;
        let feed_data = feed_data.and_then(|(stream, nth, entries)| {
            let readable = |seq: &u64| {
                let row = log.entries.get(*seq)?;
                row.readable_event().map(|_| row.to_entry(*seq))
            };
            let entries = entries.iter().map(readable);
            Some((stream, nth, entries.collect::<Option<_>>()?))
        });
        // An entry that was trimmed meanwhile leaves a gap in the stream, which the subscriber
        // detects.
        if let Some((stream_id, message_index, entries)) = feed_data {
            let feed_data = SlotMessage::FeedData {
                stream_id,
                message_index,
                interrupted_rooms: Vec::new(),
                entries,
                added_room: None,
                sent_up_to,
                has_more: false,
            };
            self.handle_feed_data(owner, slot, feed_data);
        }
        for (request_id, seq) in completed_requests {
            let log = &self.replicas[usize::from(slot)].log;
            let epoch = log.epoch_chain.epoch_for_seq(seq).unwrap_or(epoch);
            let response = SlotResponse::Committed {
                position: Position { epoch, seq },
                replica_count: REPLICA_COUNT,
                quorum_committed,
            };
            self.handle_response(request_id, response);
        }
    }
}

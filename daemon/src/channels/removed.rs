//! Applies a backend's removals to the subscriptions that were pending at the time.

use std::{collections::HashSet, sync::Arc};

use tidings_dataplane::{
    handler::{Effect, SocketContext},
    login::RequestTicket,
};

use super::{
    ChannelHandler,
    history::HistoryOption,
    params::{RejectedParamValue, Subscription, ValidatedSubscriptions},
    pending::PendingSubscriptionGuard,
    reply::{SubscribeReply, serialize_with_extra_field, to_raw_json},
    requests::RequestOptions,
    snapshot::SnapshotReplyField,
    stored::{ReplyMode, send_subscription_reply},
    subscribe::channel_removed_error,
};

/// The acknowledgement of a subscription that waits for a snapshot or for earlier events.
pub(super) struct DeferredAck {
    pub(super) id: u64,
    pub(super) handler: ChannelHandler,
    pub(super) channel_name: String,
    /// The subscriptions that were joined.
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) history: Option<HistoryOption>,
    pub(super) request: RequestOptions,
    pub(super) ticket: RequestTicket,
    pub(super) pending: PendingSubscriptionGuard,
}

impl DeferredAck {
    /// Returns the effect that sends `reply`, without any data of rooms that are lost by then.
    pub(super) fn into_effect(
        self,
        reply: SubscribeReply,
        snapshot: Option<SnapshotReplyField>,
    ) -> Effect {
        Effect::RunCallback(Box::new(move |context| self.send(context, reply, snapshot)))
    }

    fn send(
        self,
        context: &mut SocketContext<'_>,
        mut reply: SubscribeReply,
        snapshot: Option<SnapshotReplyField>,
    ) {
        let rooms = || self.subscriptions.iter().flat_map(|it| &it.rooms);
        let was_removed = rooms().any(|room| context.was_removed_since(&self.ticket, room));
        if was_removed
            && snapshot.is_some()
            && self
                .subscriptions
                .iter()
                .any(|it| self.is_intact(context, it))
        {
            return self.read_snapshot_again(context, reply.rejected_values);
        }
        if was_removed || reply.rooms.is_some() {
            // The client could not match an earlier `rooms:lost` with this subscription.
            let mut seen: HashSet<_> = context.rooms.iter().collect();
            if reply.states.is_some() {
                // After a rejoin, the room's position would precede a gap.
                seen.retain(|room| !context.was_removed_since(&self.ticket, room));
            }
            reply
                .lost_rooms
                .extend(rooms().filter(|room| seen.insert(*room)).cloned());
        }
        let reply = match snapshot.filter(|_| !was_removed) {
            Some((name, snapshot)) => serialize_with_extra_field(&reply, name, &snapshot),
            None => to_raw_json(&reply),
        };
        context.ack(self.id, reply);
    }

    /// Repeats the request for the remaining subscriptions, because a snapshot cannot be split.
    fn read_snapshot_again(
        &self,
        context: &mut SocketContext<'_>,
        rejected_values: Vec<RejectedParamValue>,
    ) {
        let mut selection = ValidatedSubscriptions {
            history: self.history.clone(),
            request: self.request.clone(),
            accepted_subscriptions: self.subscriptions.clone(),
            rejected_values,
        };
        reject_where(&mut selection, |it| !self.is_intact(context, it));
        let name = &self.channel_name;
        let outcome = match self.handler.channels.load().get(name) {
            Some(channel) => {
                self.handler
                    .subscribe(context, name, channel, selection, Some(self.id))
            }
            None => Err(channel_removed_error(name)),
        };
        send_subscription_reply(context, name, outcome, ReplyMode::Ack(self.id));
    }

    fn is_intact(&self, context: &SocketContext<'_>, subscription: &Subscription) -> bool {
        let is_kept = |room: &Arc<str>| {
            context.rooms.contains(room) && !self.pending.has_unsubscribed_from(room)
        };
        subscription.rooms.iter().all(is_kept)
    }
}

/// Rejects the subscriptions that a removal has cancelled since their request began.
pub(super) fn reject_cancelled(
    context: &SocketContext<'_>,
    ticket: &RequestTicket,
    selection: &mut ValidatedSubscriptions,
) {
    reject_where(selection, |it| {
        it.rooms
            .iter()
            .any(|room| context.is_join_cancelled(ticket, room))
    });
}

fn reject_where(
    selection: &mut ValidatedSubscriptions,
    is_removed: impl Fn(&Subscription) -> bool,
) {
    let removed = selection
        .accepted_subscriptions
        .extract_if(.., |it| is_removed(it));
    selection
        .rejected_values
        .extend(removed.map(|it| RejectedParamValue {
            value: to_raw_json(&it.client_facing_id),
            code: "forbidden",
            message: "removed from the room while the subscription was pending".to_owned(),
        }));
}

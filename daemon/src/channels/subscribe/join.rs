//! Joins the rooms of an authorized request, and loads its snapshot and earlier events.

use std::{collections::HashSet, sync::Arc};

use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_config::Channel;
use tidings_dataplane::{
    handler::{BoxFuture, Effect, LoadRequest, LogEnds, SocketContext},
    login::{Grantor, LossReason},
};

use super::{ReplyMode, StepResult, SubscribeRequest};
use crate::channels::{
    ChannelHandler, access::socket_user_id, params::EventError, snapshot::SnapshotReplyField, tail,
};

impl ChannelHandler {
    pub(super) fn join(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        mut request: SubscribeRequest,
    ) -> StepResult {
        if request.history.is_some() && !channel.history {
            let name = &request.channel_name;
            return Err(EventError::new(
                "forbidden",
                format!("earlier events need history = true in the channel {name:?}"),
            ));
        }
        let assigned = self.assigned_rooms(context);
        if self.needs_peer_rooms(context, &request, &assigned) {
            self.wait_for_peer_rooms(context, request);
            return Ok(());
        }
        if let Some(mut removed) = request.known_removals.take() {
            removed.extend(context.socket.join_log.lost_rooms(LossReason::Removed));
            request.lost_rooms = request.take_rooms(|room| removed.contains(room));
        }
        self.reserve_rooms(context, &mut request, &assigned)?;
        report_rejected_values(context, &request);
        request.ticket = context.request_ticket();

        let rooms = request.rooms();
        if request.starts_listener_with_history() && request.log_ends.is_none() {
            request.log_ends = Some(Box::new(LogEnds::of_joined_rooms(context, &rooms)));
        }
        let Some(reading) = self.prepare_snapshot(context, channel, &request) else {
            return self.grant_and_load(context, request, rooms, None);
        };
        let mut log_ends = request.log_ends.take();
        let suspended = self.suspend(context, request);
        context.push_effect(Effect::ReadAndSendSnapshot {
            buffered_rooms: rooms.clone(),
            read_snapshot: Box::pin(async move {
                // An event that the snapshot may lack must follow the acknowledgement.
                if let Some(ends) = &mut log_ends {
                    ends.read().await;
                }
                let snapshot = reading.await;
                suspended.into_effects(|this, context, mut request| {
                    request.log_ends = log_ends;
                    this.on_snapshot(context, request, snapshot?)
                })
            }),
        });
        grant(context, rooms, &Grantor::Pending);
        Ok(())
    }

    /// Returns the channels' rooms that a backend, a hook or the login has given a socket. They never
    /// count against the subscription limit.
    fn assigned_rooms<'a>(&self, context: &SocketContext<'a>) -> HashSet<&'a Arc<str>> {
        let socket = &context.socket;
        let is_assigned = |room: &&Arc<str>| {
            socket.join_log.granting_channels(room).is_none()
                && self.is_channel_room(socket.namespace, room)
        };
        context.rooms.iter().filter(is_assigned).collect()
    }

    /// Counts a request's new rooms against the subscription limit and the memory budget.
    fn reserve_rooms(
        &self,
        context: &mut SocketContext<'_>,
        request: &mut SubscribeRequest,
        assigned: &HashSet<&Arc<str>>,
    ) -> StepResult {
        let (budget, own_rooms, mut added) = (context.memory_budget, context.rooms, Vec::new());
        let subscriber = self.subscriber(context);
        let (quota, lookup) = (&mut subscriber.quota, &subscriber.peer_lookup);
        let peers = lookup.as_ref().and_then(|it| it.response.as_ref());
        request.reject("subscription_limit", |rooms| {
            quota
                .try_add(rooms, |room| assigned.contains(room), peers)
                .map(|new| added.extend(new))
                .err()
                .map(|it| it.to_string())
        });
        if !added.iter().all(|it| own_rooms.contains(it))
            && !budget.try_admit_subscriptions(added.len())
        {
            quota.remove(&added);
            return Err(EventError::new(
                "unavailable",
                "the node has no memory for more subscriptions; try again later",
            ));
        }
        request.require_accepted_value()
    }

    /// Returns the read of a channel's snapshot. A hook takes precedence over MongoDB, and is asked
    /// even if no acknowledgement will carry its data, because it may refuse.
    fn prepare_snapshot(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        request: &SubscribeRequest,
    ) -> Option<BoxFuture<Result<SnapshotReplyField, EventError>>> {
        if request.accepted.is_empty() && !request.lost_rooms.is_empty() {
            return None;
        }
        self.request_hook_snapshot(context, request).or_else(|| {
            let reader = request
                .reply_mode
                .ack_id()
                .and(self.snapshot_reader.as_ref())?;
            Some(Box::pin(
                reader
                    .prepare_queries(channel, &socket_user_id(context), &request.accepted)?
                    .execute(),
            ))
        })
    }

    /// Continues with the rooms that the socket has neither left nor lost during the snapshot.
    fn on_snapshot(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
        snapshot: SnapshotReplyField,
    ) -> StepResult {
        let forbidden = self.find_forbidden_pending_rooms(&context.socket, &request);
        let gone: HashSet<_> = forbidden
            .iter()
            .chain(&request.unsubscribed_rooms)
            .collect();
        let mut rooms = request.rooms();
        rooms.retain(|room| {
            !gone.contains(room)
                && !context.was_removed_since(&request.ticket, room)
                && self.subscriber(context).quota.contains(room)
        });
        context.push_effect(Effect::EvictFromRooms(forbidden, LossReason::Forbidden));
        self.grant_and_load(context, request, rooms, Some(snapshot))
    }

    fn grant_and_load(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
        rooms: Vec<Arc<str>>,
        snapshot: Option<SnapshotReplyField>,
    ) -> StepResult {
        let name = request.channel_name.clone();
        let hook_events = self.hooks.guarding_events(context.socket.namespace, &name);
        let grantor = Grantor::Channel { name, hook_events };
        let (number, history) = (request.number, request.history.as_ref());
        // An acknowledgement waits for its joins by itself, but an event does not.
        if snapshot.is_none()
            && history.is_none()
            && number.is_none()
            && request.reply_mode != ReplyMode::SubscribedEvent
        {
            grant(context, rooms, &grantor);
            return self.acknowledge(context, request, None, None);
        }
        let ranges = rooms
            .iter()
            .map(|room| (room.clone(), history.map(|it| it.range_in(room, &rooms))))
            .collect();
        let replay_permit = number.and(history).map(|_| {
            let (limits, user) = (self.limits.clone(), context.socket.limit_key.to_owned());
            let check_budget =
                move || limits.check_replay_budget(&user, tidings_common::clock::now_ms());
            self.subscriber(context).batch().replay_permit(check_budget)
        });
        let (received, log_ends) = (request.received.clone(), request.log_ends.clone());
        let suspended = self.suspend(context, request);
        context.push_effect(Effect::Load(LoadRequest {
            rooms: ranges,
            number,
            received,
            log_ends,
            has_snapshot: snapshot.is_some(),
            replay_permit,
            on_loaded: Box::new(|context, loaded| {
                suspended.resume(context, |this, context, request| {
                    this.on_loaded(context, request, snapshot, loaded)
                })
            }),
        }));
        grant(context, rooms, &grantor);
        Ok(())
    }
}

fn grant(context: &mut SocketContext<'_>, rooms: Vec<Arc<str>>, grantor: &Grantor) {
    let effects = rooms
        .into_iter()
        .map(|room| Effect::GrantRoom(room, grantor.clone()));
    context.requested_effects.extend(effects);
}

fn report_rejected_values(context: &SocketContext<'_>, request: &SubscribeRequest) {
    let Some(first) = request.rejected.first() else {
        return;
    };
    let event = format!("subscribe:{}", request.channel_name);
    for rejected in &request.rejected {
        tail::report_refusal(&context.socket, &event, rejected.code, &rejected.message);
    }
    if request.reply_mode.ack_id().is_none() {
        // The message would put the client's payload into the log.
        log_rejection(Cause::PartialSubscription, || {
            format!("{} in {event} for {}", first.code, socket_user_id(context))
        });
    }
}
